//! Converts the beginning of a message to plain text by removing its formatting.
//!
//! It does the same as `plainText` in the web client. Both are tested with
//! `clients/web/src/app/message/previews.json`.
//!
//! The syntax is stricter than `CommonMark`: emphasis starts and ends only at the edge of a word,
//! and there are no escapes, entities or HTML. A `CommonMark` parser would alter texts such as
//! `2*3*4`, `__init__` and `C:\*`.

use std::collections::BTreeSet;

use chat::UserId;
use icu_properties::props::{
    BidiControl, GeneralCategory, QuotationMark, Script, TerminalPunctuation,
};
use icu_properties::script::ScriptWithExtensions;
use icu_properties::{CodePointMapData, CodePointSetData};
use serde::{Deserialize, Serialize};
use url::{Position, Url};

/// How many bytes at the start of a text are parsed. This is more than a preview shows, because the
/// text may contain long ids and URLs, which the preview omits.
const PARSED_BYTES_MAX: usize = 2048;
const FENCE: &str = "```";

/// A part of a text.
#[derive(Serialize, Deserialize)]
pub(super) enum Span {
    Text(String),
    Mention(UserId),
}

/// Returns the text of `spans`, with `@` and a name for each mention.
pub(super) fn join<'a>(spans: &'a [Span], name_of: impl Fn(&'a UserId) -> &'a str) -> String {
    let parts = spans.iter().flat_map(|span| match span {
        Span::Text(text) => ["", text],
        Span::Mention(user) => ["@", name_of(user)],
    });
    parts.collect()
}

/// Returns the start of `text` without its formatting. `@id` is a mention only for the users in
/// `mentions`.
pub(super) fn plain_text(text: &str, mentions: &BTreeSet<UserId>) -> Vec<Span> {
    let text = text.trim();
    let (start, cut) = text.split_at(text.floor_char_boundary(PARSED_BYTES_MAX));
    let mut lines: Vec<&str> = start.lines().collect();
    if cut.contains(FENCE) && start.matches(FENCE).count() % 2 == 1 {
        lines.push(FENCE);
    }
    let mut spans = Vec::new();
    let mut index = 0;
    while let Some(line) = lines.get(index) {
        if index > 0 {
            spans.push(Span::Text("\n".to_owned()));
        }
        if let Some((code, line_count)) = code_block(&lines[index..]) {
            spans.push(Span::Text(code));
            index += line_count;
            continue;
        }
        if let Some((table, line_count)) = table(&lines[index..], mentions) {
            spans.extend(table);
            index += line_count;
            continue;
        }
        if let Some(title) = heading(line) {
            spans.extend(LineParser::default().parse(title, mentions));
            index += 1;
            continue;
        }
        // A single line such as "- me" is not a list.
        let neighbours = lines[index.saturating_sub(1)..lines.len().min(index + 2)].iter();
        let is_list = neighbours.filter_map(|line| list_item(line)).count() > 1;
        let item = list_item(line).filter(|_| is_list);
        spans.extend(item.map(|_| Span::Text("• ".to_owned())));
        spans.extend(LineParser::default().parse(item.unwrap_or(line), mentions));
        index += 1;
    }
    spans.extend((!cut.is_empty()).then(|| Span::Text("…".to_owned())));
    spans
}

/// Returns the text of a line such as `## Title`.
fn heading(line: &str) -> Option<&str> {
    let rest = line.trim_start_matches('#');
    let title = rest.strip_prefix(' ')?.trim();
    ((1..=6).contains(&(line.len() - rest.len())) && !title.is_empty()).then_some(title)
}

/// If `lines` start with a table, returns the table's text and the number of lines that it takes.
/// In the text, cells are separated by a dot. A table's second line has dashes for each column.
fn table(lines: &[&str], mentions: &BTreeSet<UserId>) -> Option<(Vec<Span>, usize)> {
    let rows: Vec<Vec<&str>> = lines.iter().map_while(|line| table_cells(line)).collect();
    let [head, dashes, body @ ..] = rows.as_slice() else { return None };
    let is_dashes = |cell: &&str| {
        let cell = cell.trim_matches(':');
        !cell.is_empty() && cell.bytes().all(|byte| byte == b'-')
    };
    if head.len() < 2 || head.len() != dashes.len() || !dashes.iter().all(is_dashes) {
        return None;
    }
    let mut spans = Vec::new();
    for row in std::iter::once(head).chain(body) {
        for (column, cell) in row.iter().enumerate() {
            let separator = if column > 0 { " · " } else { "\n" };
            spans.extend((!spans.is_empty()).then(|| Span::Text(separator.to_owned())));
            spans.extend(LineParser::default().parse(cell, mentions));
        }
    }
    Some((spans, rows.len()))
}

fn table_cells(line: &str) -> Option<Vec<&str>> {
    let line = Some(line.trim()).filter(|line| line.contains('|'))?;
    let line = line.strip_prefix('|').unwrap_or(line);
    Some(line.strip_suffix('|').unwrap_or(line).split('|').map(str::trim).collect())
}

fn list_item(line: &str) -> Option<&str> {
    line.trim_start().strip_prefix(['-', '*', '•'])?.strip_prefix(' ')
}

/// Returns the code of the block that `lines` start with, and how many lines it takes.
fn code_block(lines: &[&str]) -> Option<(String, usize)> {
    let head = lines[0].strip_prefix(FENCE).filter(|head| !head.contains('`'))?.trim();
    let end = 1 + lines[1..].iter().position(|line| line.trim_end().ends_with(FENCE))?;
    let tail = lines[end].trim_end().strip_suffix(FENCE)?;
    let is_word = head.chars().all(|it| it.is_ascii_alphanumeric() || "_+#-".contains(it));
    let is_language = tail.is_empty() && end > 1 && is_word && head.len() <= 20;
    let code =
        [&[if is_language { "" } else { head }], &lines[1..end], &[tail]].concat().join("\n");
    let code = code.trim_matches('\n');
    (!code.trim().is_empty()).then(|| (code.to_owned(), end + 1))
}

/// A run of `*`, `_` or `~` that may start emphasis.
struct Opener {
    marker: char,
    /// How many of the markers in this run are not closed yet.
    count: usize,
    /// The index of its span.
    span: usize,
    /// The offset in the line just after this run of markers.
    end: usize,
}

#[derive(Default)]
struct LineParser {
    spans: Vec<Span>,
    openers: Vec<Opener>,
}

impl LineParser {
    fn parse(mut self, line: &str, mentions: &BTreeSet<UserId>) -> Vec<Span> {
        let mut offset = 0;
        while let Some(first) = line[offset..].chars().next() {
            let (before, rest) = line.split_at(offset);
            let parsed = match first {
                '*' | '_' | '~' => Some(self.emphasis(before, rest, first)),
                '`' => Some(inline_code(rest)),
                '@' => mention(before, rest, mentions),
                '[' => labelled_link(rest),
                _ => self.bare_link(rest),
            };
            let (span, len) = parsed.unwrap_or_else(|| literal(rest));
            self.spans.push(span);
            offset += len;
        }
        self.spans
    }

    /// Handles the repeated `marker` characters (such as `**`) at the start of `rest`, which may
    /// open or close emphasis.
    ///
    /// Like the other parsing rules, this returns the span to show and the number of bytes that it
    /// has read.
    fn emphasis(&mut self, before: &str, rest: &str, marker: char) -> (Span, usize) {
        let after = rest.trim_start_matches(marker);
        let len = rest.len() - after.len();
        let previous = before.chars().next_back().unwrap_or(' ');
        let next = after.chars().next().unwrap_or(' ');
        // These markers are literal text, as in `__init__`, `~5` and `*.txt`.
        let is_literal = marker == '_' && len > 1
            || marker == '~' && len == 1
            || after.strip_prefix('.').is_some_and(starts_with_alphanumeric);
        let can_close = !is_literal && !previous.is_whitespace() && may_follow_emphasis(next);
        let mut count = len;
        while can_close
            && count > 0
            && let Some(index) = self.openers.iter().rposition(|it| it.marker == marker)
        {
            self.openers.truncate(index + 1);
            let mut opener = self.openers.remove(index);
            // If there is only punctuation between the markers, this is an emoticon such as `*_*`,
            // not emphasis.
            if before[opener.end..].chars().all(|it| it.is_ascii_punctuation()) {
                break;
            }
            let paired = count.min(opener.count);
            count -= paired;
            opener.count -= paired;
            self.spans[opener.span] = Span::Text(marker.to_string().repeat(opener.count));
            self.openers.extend((opener.count > 0).then_some(opener));
        }
        if count > 0 && !is_literal && !next.is_whitespace() && may_precede_emphasis(previous) {
            let end = before.len() + len;
            self.openers.push(Opener { marker, count, span: self.spans.len(), end });
        }
        (Span::Text(rest[..count].to_owned()), len)
    }

    fn bare_link(&self, rest: &str) -> Option<(Span, usize)> {
        // Markers that close an open emphasis are not part of the URL, as in
        // `**https://example.org**`.
        let is_open = |marker| self.openers.iter().any(|opener| opener.marker == marker);
        let url = leading_url(leading_url(rest)?.trim_end_matches(is_open))?;
        Some((link(url, url), url.len()))
    }
}

/// Reads plain text: at least one character, and then everything up to the next position at which
/// another rule may match.
fn literal(rest: &str) -> (Span, usize) {
    let is_markup =
        |(at, it): &(usize, char)| "*_~`@[".contains(*it) || starts_with_url(&rest[*at..]);
    let len = rest.char_indices().skip(1).find(is_markup).map_or(rest.len(), |(at, _)| at);
    (Span::Text(rest[..len].to_owned()), len)
}

fn inline_code(rest: &str) -> (Span, usize) {
    let ticks_at = |at: usize| rest[at..].bytes().take_while(|byte| *byte == b'`').count();
    let ticks = ticks_at(0);
    let mut offset = ticks;
    while let Some(distance) = rest[offset..].find('`') {
        let end = offset + distance;
        offset = end + ticks_at(end);
        if offset - end == ticks {
            return (Span::Text(rest[ticks..end].to_owned()), offset);
        }
    }
    (Span::Text(rest[..ticks].to_owned()), ticks)
}

/// Matches a mention. It takes the longest user id that is not part of a longer id, an e-mail
/// address or a path.
fn mention(before: &str, rest: &str, mentions: &BTreeSet<UserId>) -> Option<(Span, usize)> {
    if before.ends_with(|it: char| it.is_ascii_alphanumeric() || "@/".contains(it)) {
        return None;
    }
    let ends_id = |after: &str| {
        !starts_with_alphanumeric(after.trim_start_matches(|it| "._-=+/|@".contains(it)))
    };
    let fits = |user: &&UserId| rest[1..].strip_prefix(user.as_str()).is_some_and(ends_id);
    let user = mentions.iter().filter(fits).max_by_key(|user| user.as_str().len())?;
    Some((Span::Mention(user.clone()), 1 + user.as_str().len()))
}

/// Matches `[label](URL)`.
fn labelled_link(rest: &str) -> Option<(Span, usize)> {
    let (label, after) = rest[1..].split_at(rest[1..].find(['[', ']'])?);
    let target = after.strip_prefix("](").filter(|_| !label.is_empty())?;
    let url = leading_url(target)?;
    let after = target[url.len()..].strip_prefix(')')?;
    Some((link(label.replace(is_bidi_control, "").trim(), url), rest.len() - after.len()))
}

/// Returns a link's text together with the host that the link opens. The host is omitted if the
/// text already starts with it.
fn link(text: &str, url: &str) -> Span {
    let Ok(url) = Url::parse(url) else { return Span::Text(text.to_owned()) };
    let lowercase = text.to_lowercase();
    let path = lowercase.strip_prefix(&url.origin().ascii_serialization());
    Span::Text(if path.is_some_and(|path| path.is_empty() || path.starts_with(['/', '?', '#'])) {
        text.to_owned()
    } else {
        format!("{text} ({})", &url[Position::BeforeHost..Position::AfterPort])
    })
}

/// Returns the URL that `text` starts with. Trailing punctuation and unmatched closing brackets are
/// left out, because they belong to the surrounding sentence.
fn leading_url(text: &str) -> Option<&str> {
    if !starts_with_url(text) {
        return None;
    }
    let mut depth = 0;
    let is_end = |it: char| {
        depth += i32::from("([{".contains(it)) - i32::from(")]}".contains(it));
        depth < 0 || ends_url(it)
    };
    Some(text.split(is_end).next()?.trim_end_matches(|it| ".,;:!?'([{".contains(it)))
}

fn starts_with_url(text: &str) -> bool {
    let has =
        |scheme: &str| text.get(..scheme.len()).is_some_and(|it| it.eq_ignore_ascii_case(scheme));
    has("https://") || has("http://")
}

fn starts_with_alphanumeric(text: &str) -> bool {
    text.starts_with(|it: char| it.is_ascii_alphanumeric())
}

fn ends_url(it: char) -> bool {
    let is_punctuation = || {
        CodePointSetData::new::<TerminalPunctuation>().contains(it)
            || CodePointSetData::new::<QuotationMark>().contains(it)
            || matches!(
                category(it),
                GeneralCategory::OpenPunctuation | GeneralCategory::ClosePunctuation
            )
    };
    it.is_whitespace()
        || "<>\"…".contains(it)
        || !it.is_ascii() && (is_bidi_control(it) || is_punctuation())
}

fn may_precede_emphasis(it: char) -> bool {
    is_word_edge(it) || "¿¡".contains(it) || category(it) == GeneralCategory::OpenPunctuation
}

fn may_follow_emphasis(it: char) -> bool {
    is_word_edge(it)
        || it == '…'
        || CodePointSetData::new::<TerminalPunctuation>().contains(it)
        || matches!(
            category(it),
            GeneralCategory::ClosePunctuation | GeneralCategory::FinalPunctuation
        )
}

/// Returns whether `it` can be at the edge of a word. In scripts without spaces between words,
/// every character can.
fn is_word_edge(it: char) -> bool {
    let unspaced = [Script::Han, Script::Hiragana, Script::Katakana, Script::Hangul, Script::Thai];
    it.is_whitespace()
        || "*_~\"'—，：；！？（）".contains(it)
        || category(it) == GeneralCategory::InitialPunctuation
        || unspaced.into_iter().any(|script| ScriptWithExtensions::new().has_script(it, script))
}

fn category(it: char) -> GeneralCategory {
    CodePointMapData::<GeneralCategory>::new().get(it)
}

/// Returns whether `it` is a control character that changes the direction of text. Such characters
/// can be used to disguise a name.
pub(super) fn is_bidi_control(it: char) -> bool {
    CodePointSetData::new::<BidiControl>().contains(it)
}

#[cfg(test)]
mod tests {
    use runtime::clock::{Entropy as _, SeededEntropy};

    use super::*;

    fn preview(text: &str) -> String {
        let mentions = ["_al_", "u1", "u1.b"].map(shard::testing::user).into();
        join(&plain_text(text, &mentions), |_| "*Ann*")
    }

    #[test]
    fn previews_match_those_of_the_web_client() {
        let cases = include_str!("../../../../clients/web/src/app/message/previews.json");
        for case in proto::json::from_str::<Vec<Vec<String>>>(cases).expect("JSON") {
            assert_eq!(Some(&preview(&case[0])), case.last());
        }
    }

    #[test]
    fn random_markup_loses_no_letter() {
        let parts = ["*", "_", "~~", "`", "```", "\n", " ", "- ", "@u1", "[", "](", ")", "é", "語"];
        let entropy = SeededEntropy::new(1);
        for _ in 0..2000 {
            let part = |_| parts[entropy.next_u64() as usize % parts.len()];
            let text: String = (0..16).map(part).collect();
            assert_eq!(preview(&text).matches('é').count(), text.matches('é').count(), "{text}");
            assert!(preview(&text.replace('é', "http://").repeat(3)).len() < PARSED_BYTES_MAX);
        }
        assert!(preview(&format!("```\n{}```", "語".repeat(20_000))).starts_with('語'));
    }
}
