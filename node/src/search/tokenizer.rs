//! The tokenizer for messages and search queries.
//!
//! Both are tokenized by the same rule. Index hits are tokenized and matched again, so that every
//! result contains the query words in its current text.
//!
//! A word is a run of letters and digits of any script, lowercased. In scripts without spaces
//! between words (Han, Kana), each character is a word. There is no accent folding or Unicode
//! normalization.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::str::Chars;

/// Longer words are truncated to this many characters.
const WORD_CHARS_MAX: usize = 64;
/// Minimum length of a prefix, in characters. A shorter one would match a large part of the index.
const PREFIX_CHARS_MIN: usize = 2;
/// Maximum number of words in a query.
pub(crate) const WORDS_MAX: usize = 16;

/// A parsed query. A message matches if it contains every word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SearchQuery {
    /// Words that must match exactly.
    pub(super) exact: BTreeSet<String>,
    /// The last word of the query if no separator follows it, matched as a prefix.
    pub(super) prefix: Option<String>,
}

/// Why a query is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueryError {
    /// The query contains no word.
    NoWords,
    /// The query has more than [`WORDS_MAX`] words.
    TooManyWords,
}

impl SearchQuery {
    /// Parses a query.
    ///
    /// # Errors
    /// If it has no words, or too many.
    pub(crate) fn parse(input: &str) -> Result<Self, QueryError> {
        let mut words: Vec<String> = tokenize(input).take(WORDS_MAX + 1).collect();
        if words.len() > WORDS_MAX {
            return Err(QueryError::TooManyWords);
        }
        let last = words.last().ok_or(QueryError::NoWords)?;
        let is_terminated = input.chars().next_back().is_none_or(|ch| !is_word_char(ch));
        let is_cjk_word = last.chars().all(is_cjk);
        let long_enough = last.chars().count() >= PREFIX_CHARS_MIN;
        let prefix = if is_terminated || is_cjk_word || !long_enough { None } else { words.pop() };
        Ok(Self { exact: words.into_iter().collect(), prefix })
    }

    /// Whether `text` contains every word of the query.
    pub(crate) fn matches(&self, text: &str) -> bool {
        let found: BTreeSet<String> = tokenize(text).collect();
        let has_prefix = |prefix: &String| {
            found
                .range(prefix.clone()..)
                .next()
                .is_some_and(|word| word.starts_with(prefix.as_str()))
        };
        self.exact.is_subset(&found) && self.prefix.as_ref().is_none_or(has_prefix)
    }
}

/// Returns the words of `text`, each followed by a space: the input format of the index.
pub(super) fn join_words(text: &str) -> String {
    let mut joined = String::with_capacity(text.len() + 1);
    let mut rest = text.chars().peekable();
    while push_next_word(&mut rest, &mut joined) {
        joined.push(' ');
    }
    joined
}

/// Splits `text` into words.
pub(super) fn tokenize(text: &str) -> impl Iterator<Item = String> {
    let mut rest = text.chars().peekable();
    std::iter::from_fn(move || {
        let mut word = String::new();
        push_next_word(&mut rest, &mut word).then_some(word)
    })
}

/// Appends the next word of `rest` to `text`. Returns `false` if there is none.
fn push_next_word(rest: &mut Peekable<Chars<'_>>, text: &mut String) -> bool {
    while rest.next_if(|ch| !is_word_char(*ch)).is_some() {}
    let Some(first) = rest.next() else { return false };
    push_lowercase(first, text);
    let mut char_count = 1;
    while !is_cjk(first)
        && let Some(ch) = rest.next_if(|ch| is_word_char(*ch) && !is_cjk(*ch))
    {
        if char_count < WORD_CHARS_MAX {
            push_lowercase(ch, text);
        }
        char_count += 1;
    }
    true
}

/// Letters, digits and combining accents.
fn is_word_char(ch: char) -> bool {
    ch.is_alphanumeric() || ('\u{300}'..='\u{36F}').contains(&ch)
}

/// Kana and Han characters, which are written without spaces between words.
fn is_cjk(ch: char) -> bool {
    matches!(u32::from(ch), 0x3040..=0x30FF | 0x3400..=0x4DBF | 0x4E00..=0x9FFF | 0xF900..=0xFAFF | 0x20000..=0x3FFFF)
}

/// Appends `ch` in lower case to `text`. A final sigma is folded to the ordinary one.
fn push_lowercase(ch: char, text: &mut String) {
    match ch.is_ascii() {
        true => text.push(ch.to_ascii_lowercase()),
        false => text.extend(ch.to_lowercase().map(|ch| if ch == 'ς' { 'σ' } else { ch })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(text: &str) -> Vec<String> {
        tokenize(text).collect()
    }

    #[test]
    fn text_is_split_at_non_alphanumeric_characters() {
        assert_eq!(tokens("Hello, WORLD-wide  2nd!"), ["hello", "world", "wide", "2nd"]);
        assert_eq!(tokens("Straße ΟΔΟΣ öde"), ["straße", "οδοσ", "öde"]);
        assert_eq!(tokens("東京へ go"), ["東", "京", "へ", "go"]);
        assert_eq!(tokens("?! …"), Vec::<String>::new());
        assert_eq!(tokens(&"x".repeat(100)), ["x".repeat(WORD_CHARS_MAX)]);
        assert_eq!(join_words("Hello, WORLD-wide 東京!"), "hello world wide 東 京 ");
    }

    #[test]
    fn last_word_is_a_prefix_unless_followed_by_separator() {
        let query = |input| SearchQuery::parse(input).expect("a valid query");
        assert!(query("lunch tom").matches("Tomorrow we lunch"));
        assert!(!query("lunch tom ").matches("Tomorrow we lunch"), "finished");
        assert!(
            !query("lun tomorrow").matches("Tomorrow we lunch"),
            "only the last word is a prefix"
        );
        assert!(query("LUNCH").matches("lunch"));
        assert!(!query("t").matches("tomorrow"), "one letter is too short for a prefix");
        assert!(query("京").matches("東京"));
    }

    #[test]
    fn query_without_words_or_with_too_many_is_rejected() {
        assert_eq!(SearchQuery::parse("  !? "), Err(QueryError::NoWords));
        assert_eq!(
            SearchQuery::parse(&"word ".repeat(WORDS_MAX + 1)),
            Err(QueryError::TooManyWords)
        );
        assert!(SearchQuery::parse(&"word ".repeat(WORDS_MAX)).is_ok());
    }
}
