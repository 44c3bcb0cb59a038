//! The tokenizer for messages and search queries.
//!
//! Text is [folded](super::folding) and split into *words* at spaces and punctuation. Most words
//! are one *token*. In scripts without spaces, a word may be a whole sentence, so each character
//! with its marks is a token. A word of a query matches where its tokens occur consecutively. A
//! quoted *phrase* matches where its words, punctuation and spaces occur consecutively.
//!
//! The index does not record where in a message a token occurs. Its *terms* are the tokens and the
//! pairs of adjacent characters (bigrams). The terms only select candidate messages.
//! [`SearchQuery::matches`] then checks each candidate's current text.

use std::borrow::Cow;
use std::collections::BTreeSet;

use icu_properties::props::{EnumeratedProperty as _, LineBreak};
use serde::{Deserialize, Serialize};

use super::folding::{TOKEN_BOUNDARY, fold, fold_keeping_punctuation, is_mark};

/// The quotation marks that enclose a phrase. Keyboards replace a typed `"` with one of the others.
const QUOTES: [char; 7] = ['"', '“', '”', '„', '«', '»', '＂'];
/// Longer tokens are truncated to this many bytes.
const TOKEN_BYTES_MAX: usize = 256;
/// Minimum length of a prefix, in characters. A shorter one would match a large part of the index.
const PREFIX_CHARS_MIN: usize = 2;
/// The zero-width space and the zero-width non-joiner. Where a text has one of them, a person who
/// searches for the text may type either a space or nothing.
const OPTIONAL_SPACES: [char; 2] = ['\u{200B}', '\u{200C}'];

/// A parsed query. A message matches if it contains every word and phrase.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchQuery {
    /// Index terms that every match has.
    pub(crate) exact: BTreeSet<String>,
    /// The last token of the query if no separator follows it, matched as a prefix.
    pub prefix: Option<String>,
    /// The words, in the format of [`join_tokens`].
    words: Vec<String>,
    /// The quoted phrases, including their punctuation, in the format of `join_tokens`.
    phrases: Vec<String>,
}

impl SearchQuery {
    /// Parses a query. Returns `None` if it contains no word.
    pub fn parse(input: &str) -> Option<Self> {
        let folded = fold(input);
        let last = split_words(&folded).flat_map(split_tokens).last()?;
        let is_prefix = !folded.ends_with([' ', TOKEN_BOUNDARY])
            && !last.starts_with(is_unspaced)
            && last.chars().count() >= PREFIX_CHARS_MIN;
        let mut words: Vec<String> = split_words(&folded).map(join_tokens).collect();
        let mut terms: Vec<String> =
            join_terms(&folded).split_whitespace().map(str::to_owned).collect();
        let prefix = terms.pop_if(|_| is_prefix);
        if is_prefix {
            // Remove the space after the last word, so that it also matches longer words that start
            // with it.
            words.last_mut()?.pop();
        }
        // Splitting at the quotation marks makes every second part a phrase. The part after the
        // last quotation mark is never a phrase, so an unclosed quote has no effect.
        let parts: Vec<&str> = input.split(QUOTES).collect();
        let quoted = parts[..parts.len() - 1].iter().skip(1).step_by(2);
        let phrases = quoted.map(|phrase| join_tokens(&fold_keeping_punctuation(phrase))).collect();
        Some(Self { exact: terms.into_iter().collect(), prefix, words, phrases })
    }

    /// Whether `text` contains every word and phrase of the query.
    pub fn matches(&self, text: &str) -> bool {
        let tokens = join_tokens(&fold_message(text));
        let has_phrases = || {
            let tokens = join_tokens(&fold_keeping_punctuation(&both_readings(text)));
            self.phrases.iter().all(|phrase| tokens.contains(phrase))
        };
        self.words.iter().all(|word| tokens.contains(word))
            && (self.phrases.is_empty() || has_phrases())
    }
}

/// Returns the folded words of a query for [`name_matches`].
pub fn name_prefixes(query: &str) -> BTreeSet<String> {
    let folded = fold(query);
    folded.split([' ', TOKEN_BOUNDARY]).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// Whether each of `prefixes` starts a word of a person's name. In scripts without spaces, a word
/// may start at any character, and the space between family name and given name is optional.
pub fn name_matches(name: &str, prefixes: &BTreeSet<String>) -> bool {
    let name = fold_message(name);
    let ends_word = |ch: char| ch == ' ' || ch == TOKEN_BOUNDARY || is_unspaced(ch);
    prefixes.iter().all(|prefix| {
        if prefix.starts_with(is_unspaced) {
            return name.replace(' ', "").contains(prefix.as_str());
        }
        name.match_indices(prefix.as_str())
            .any(|(at, _)| at == 0 || name[..at].ends_with(ends_word))
    })
}

/// Returns the terms of a message, each followed by a space: the input format of the index.
pub(crate) fn index_terms(text: &str) -> String {
    if text.is_ascii() { ascii_terms(text) } else { join_terms(&fold_message(text)) }
}

/// The fast path of `index_terms` for ASCII text. It returns the same terms as the general path,
/// but in one pass and with one allocation.
fn ascii_terms(text: &str) -> String {
    let mut terms = Vec::with_capacity(text.len() + 1);
    for word in text.as_bytes().split(|byte| !byte.is_ascii_alphanumeric()) {
        if !word.is_empty() {
            terms.extend_from_slice(&word[..word.len().min(TOKEN_BYTES_MAX)]);
            terms.push(b' ');
        }
    }
    terms.make_ascii_lowercase();
    String::from_utf8(terms).expect("ASCII is UTF-8")
}

fn fold_message(text: &str) -> String {
    fold(&both_readings(text))
}

/// If `text` contains [`OPTIONAL_SPACES`], returns it twice: once unchanged, and once with ordinary
/// spaces in their place. Both spellings can then be found.
fn both_readings(text: &str) -> Cow<'_, str> {
    if !text.is_ascii() && text.contains(OPTIONAL_SPACES) {
        format!("{text} {}", text.replace(OPTIONAL_SPACES, " ")).into()
    } else {
        text.into()
    }
}

/// Returns each token and each bigram of `folded`, followed by a space: `東京` gives `東 東京 京 `.
fn join_terms(folded: &str) -> String {
    let mut joined = String::with_capacity(folded.len() + 1);
    for word in split_words(folded) {
        let mut previous = None;
        for token in split_tokens(word) {
            let character = token.starts_with(is_unspaced).then_some(token);
            if let (Some(first), Some(second)) = (previous, character) {
                joined.extend([first, second, " "]);
            }
            joined.extend([token, " "]);
            previous = character;
        }
    }
    joined
}

/// Returns the tokens with a space around each, so that a substring search matches only whole
/// tokens.
///
/// Words are separated by a second space, which keeps a match from spanning two words. That second
/// space is omitted between a script that uses spaces and one that does not, because people write
/// both `3 月` and `3月`.
fn join_tokens(folded: &str) -> String {
    let mut joined = String::from(" ");
    let mut was_unspaced = None;
    for (position, token) in split_words(folded).flat_map(|word| split_tokens(word).enumerate()) {
        let unspaced = Some(token.starts_with(is_unspaced));
        if position == 0 && unspaced == was_unspaced {
            joined.push(' ');
        }
        joined.extend([token, " "]);
        was_unspaced = unspaced;
    }
    joined
}

fn split_words(folded: &str) -> impl Iterator<Item = &str> {
    folded.split_ascii_whitespace()
}

fn split_tokens(mut word: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        word = word.trim_start_matches(TOKEN_BOUNDARY);
        let mut chars = word.char_indices();
        let unspaced = is_unspaced(chars.next()?.1);
        let ends_token = |ch| (unspaced || ch == TOKEN_BOUNDARY || is_unspaced(ch)) && !is_mark(ch);
        let end = chars.find(|(_, ch)| ends_token(*ch)).map_or(word.len(), |(at, _)| at);
        let (token, rest) = word.split_at(end);
        word = rest;
        token.get(..token.floor_char_boundary(TOKEN_BYTES_MAX))
    })
}

/// Returns whether the letter `ch` belongs to a script in which a line may break where there is no
/// space (UAX #14). That includes Korean, which attaches particles to words.
fn is_unspaced(ch: char) -> bool {
    !ch.is_ascii()
        && matches!(
            LineBreak::for_char(ch),
            LineBreak::Ideographic
                | LineBreak::ConditionalJapaneseStarter
                | LineBreak::Nonstarter
                | LineBreak::ComplexContext
                | LineBreak::Aksara
                | LineBreak::AksaraStart
                | LineBreak::H2
                | LineBreak::H3
                | LineBreak::JL
                | LineBreak::JV
                | LineBreak::JT
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether `query` finds `text`. Also checks that the index would select a matching text.
    fn finds(query: &str, text: &str) -> bool {
        let query = SearchQuery::parse(query).expect("a valid query");
        let terms: BTreeSet<_> = index_terms(text).split(' ').map(str::to_owned).collect();
        let is_candidate = query.exact.is_subset(&terms)
            && query.prefix.iter().all(|prefix| terms.iter().any(|term| term.starts_with(prefix)));
        assert!(is_candidate || !query.matches(text), "{query:?} is not in {terms:?}");
        query.matches(text)
    }

    #[test]
    fn name_is_found_by_any_of_its_words_in_every_script() {
        let found = [
            ("小明", "王小明"),
            ("민수", "김민수"),
            ("山田花子", "山田 花子"),
            ("山田 太郎", "山田太郎"),
            ("bo", "王Bob"),
            ("luna", "✨Luna✨"),
        ];
        for (query, name) in found {
            assert!(name_matches(name, &name_prefixes(query)), "{query} in {name}");
        }
        for (query, name) in [("明小", "王小明"), ("una", "✨Luna✨")] {
            assert!(!name_matches(name, &name_prefixes(query)), "{query} in {name}");
        }
    }

    #[test]
    fn text_is_split_at_non_alphanumeric_characters() {
        assert_eq!(index_terms("Hello, WORLD-wide  2nd!"), "hello world wide 2nd ");
        assert_eq!(index_terms("東京へ go"), "東 東京 京 京へ へ go ");
        assert_eq!(index_terms("?! …"), "");
        assert_eq!(index_terms(&"x".repeat(1000)).trim(), "x".repeat(TOKEN_BYTES_MAX));
    }

    #[test]
    fn ascii_fast_path_gives_the_same_terms() {
        for ch in (0..128_u8).map(char::from) {
            let text = format!("{ch}Ab{ch}{ch}9 {}{ch}", "Z".repeat(TOKEN_BYTES_MAX));
            assert_eq!(ascii_terms(&text), join_terms(&fold_message(&text)), "{ch:?}");
        }
    }

    #[test]
    fn last_word_is_a_prefix_unless_followed_by_separator() {
        assert!(finds("lunch tom", "Tomorrow we lunch"));
        assert!(!finds("lunch tom ", "Tomorrow we lunch"), "finished");
        assert!(!finds("lun tomorrow", "Tomorrow we lunch"), "only the last word is a prefix");
        assert!(!finds("t", "tomorrow"), "one letter is too short for a prefix");
    }

    #[test]
    fn quoted_phrase_matches_only_with_its_order_and_punctuation() {
        for (query, found, not_found) in [
            (
                r#""10.0.1.5""#,
                "ping 10.0.1.5.",
                &["10.0.5.1", "10.0.1.50", "110.0.1.5", "10 0 1 5"][..],
            ),
            (
                r#""red fox" hen"#,
                "hens: a RED\n fóx!",
                &["fox red hen", "red foxes hen", "red fox"],
            ),
            ("“c++” «a@b.org»", "C++, says a@b.org", &["c# a@b.org", "c++ a.b@org"]),
            (r#""it's  here""#, "it’s here", &["its here", "it s here"]),
            ("＂a≠b＂", "a ≠ c, a≠b", &["a=b", "b≠a"]),
            (r#""a a""#, "aa a a", &["aa a"]),
            (r#""上海，北京""#, "去上海,北京了", &["北京，上海", "上海北京"]),
            (r#"5" dis"#, "disk of 5 inches", &["disk"]),
            (r#""" fox"#, "foxes", &["hen"]),
        ] {
            assert!(finds(query, found), "{query} in {found}");
            for text in not_found {
                assert!(!finds(query, text), "{query} in {text}");
            }
        }
    }

    #[test]
    fn query_without_words_is_rejected() {
        for query in ["", "  !? ", "\u{301}", "\u{200B}", "❤\u{FE0F}"] {
            assert_eq!(SearchQuery::parse(query), None, "{query}");
        }
    }

    #[test]
    fn accents_case_and_unicode_form_are_ignored() {
        for (one, other) in [
            ("résumé", "RE\u{301}SUME\u{301}"),
            ("Straße GROẞ", "STRASSE gross"),
            ("İstanbul ışık", "istanbul ISIK"),
            ("οδός τῷ", "ΟΔΟΣ τω"),
            ("Søren Łódź cœur", "soren lodz coeur"),
            ("Đường Việt", "duong viet"),
            ("Ｗｉｆｉ５ ﬁle 𝐁𝐨𝐥𝐝 1\u{FE0F}\u{20E3}", "wifi5 file bold 1"),
            ("Ёлка", "елка"),
            ("ᲗᲑᲘᲚᲘᲡᲘ", "თბილისი"),
            ("أَحْمَد مرحـــبا ٱلله مدرسة", "احمد مرحبا الله مدرسه"),
            ("کتابی", "كتابي"),
            ("שָׁלוֹם", "שלום"),
            ("\u{95B}रूर", "जरूर"),
            ("한글", "\u{1112}\u{1161}\u{11AB}\u{1100}\u{1173}\u{11AF}"),
            ("ｶﾞｲﾄﾞ", "カ\u{3099}イド"),
            ("ラーメン", "らーめん"),
            ("葛\u{E0100}城 \u{2F24}学", "葛城 大学"),
            ("co\u{AD}op\u{200D}er\u{200B}ate\u{200F}", "cooperate"),
        ] {
            assert!(finds(&format!("{one} "), other), "{one} in {other}");
            assert!(finds(&format!("{other} "), one), "{other} in {one}");
        }
    }

    #[test]
    fn words_match_only_as_consecutive_characters_with_their_marks() {
        for (query, found, not_found) in [
            ("上海", "我下周去上海出差", "晚上，海上 海"),
            ("上海 出差", "出差去上海", "上海出了差错"),
            ("上海大学", "在上海大学", "上海的海大和大学"),
            ("哈哈哈", "哈哈哈哈", "哈哈"),
            ("猫", "我的猫很好", "狗"),
            ("3月", "在 3 月见", "5月3日"),
            ("买iph", "想买iPhone手机", "iPhone不买"),
            ("人々", "多くの人々が", "時々人が"),
            ("ビール", "生ビールを", "ヒールとビル"),
            ("서울 학교", "서울에서 대학교를", "서울 교학"),
            ("하", "하고", "한국"),
            ("ㅋㅋ", "아ㅋㅋㅠㅠ", "크크"),
            ("กาแฟ", "ไปกินกาแฟกันไหม", "แฟนกา"),
            ("ข้าว", "กินข้าวกัน", "สีขาว"),
            ("น้ำ", "ดื่มน้ำเย็น", "น้า"),
            ("ກາເຟ", "ໄປກິນກາເຟບໍ", "ເຟກາ"),
            ("ផឹកកាហ្វេ", "ខ្ញុំផឹក\u{200B}កាហ្វេ", "កាហ្វេផឹក"),
            ("ကော်ဖီ", "မနက်ကော်ဖီသောက်", "ကောဖီ"),
            ("བོད་སྐད", "ང་བོད་སྐད་ཤེས།", "སྐད་བོད"),
            ("काम", "मेरा काम", "कम"),
            ("क्या", "यह क्या है", "क या"),
            ("می خواهم", "می\u{200C}خواهم", "خواهم"),
            ("synod 👍", "Synod™", "synods"),
        ] {
            assert!(finds(query, found), "{query} in {found}");
            assert!(!finds(query, not_found), "{query} in {not_found}");
        }
    }
}
