//! Limits the length of a grapheme cluster (UAX #29), which is what a reader sees as one character.
//!
//! The limit protects browsers: laying out a cluster takes them up to cubic time, whether it is
//! made of combining marks, skin tones or joined emoji.
//!
//! Nodes check the limit before they propose a command. They never check it when they apply one,
//! because the result depends on the version of Unicode and so could differ between replicas.
//! `clients/typescript/src/text.ts` has the same rule.

use unicode_segmentation::UnicodeSegmentation as _;

use crate::{Problem, ProblemCode};

/// Maximum number of code points in a grapheme cluster.
///
/// This is enough for a letter with 30 combining marks, the most that stream-safe text allows (UAX
/// #15, section 13). The longest emoji has 10 code points.
pub const GRAPHEME_CODE_POINTS_MAX: usize = 32;

/// Checks the text of the request field `field`.
///
/// # Errors
/// `invalid_request` if a grapheme cluster exceeds [`GRAPHEME_CODE_POINTS_MAX`].
pub fn check_graphemes(field: &str, text: &str) -> Result<(), Problem> {
    if !has_long_grapheme(text) {
        return Ok(());
    }
    let detail = format!(
        "the text has a character of more than {GRAPHEME_CODE_POINTS_MAX} code points: remove some \
         of its combining marks or modifiers"
    );
    Err(Problem::new(ProblemCode::InvalidRequest, detail).with_field(field))
}

/// Cuts each grapheme cluster that exceeds [`GRAPHEME_CODE_POINTS_MAX`], and marks the cut with
/// U+FFFD. The text never grows.
pub fn limit_graphemes(text: String) -> String {
    if !has_long_grapheme(&text) {
        return text;
    }
    let mut limited = String::new();
    for grapheme in text.graphemes(true) {
        if is_too_long(grapheme) {
            limited.extend(grapheme.chars().take(GRAPHEME_CODE_POINTS_MAX - 1));
            limited.push(char::REPLACEMENT_CHARACTER);
        } else {
            limited.push_str(grapheme);
        }
    }
    limited
}

fn has_long_grapheme(text: &str) -> bool {
    // Do a cheap test before splitting the text into clusters. Apart from CR LF, a cluster has at
    // most one ASCII character, and every other character takes at least two bytes. A cluster that
    // is too long therefore contains a long run of non-ASCII bytes. Most text has no such run.
    !text.is_ascii()
        && text.as_bytes().split(u8::is_ascii).any(|run| run.len() >= GRAPHEME_CODE_POINTS_MAX)
        && text.graphemes(true).any(is_too_long)
}

fn is_too_long(grapheme: &str) -> bool {
    grapheme.len() > GRAPHEME_CODE_POINTS_MAX && grapheme.chars().count() > GRAPHEME_CODE_POINTS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_clusters_of_any_kind_are_refused_or_cut() {
        for unit in ["\u{301}\u{316}", "\u{e33}🏽", "©🏽\u{200d}", "क्", "\u{1100}", "\u{600}"]
        {
            let text = format!("a{}\nend", unit.repeat(1000));
            assert!(check_graphemes("text", &text).is_err(), "{unit:?}");
            let limited = limit_graphemes(text);
            assert!(limited.len() < 140 && limited.ends_with("\u{fffd}\nend"), "{limited:?}");
            assert!(check_graphemes("text", &limited).is_ok(), "{limited:?}");
        }
        assert!(check_graphemes("text", &format!("a{}", "\u{301}".repeat(32))).is_err());
    }

    #[test]
    fn scripts_and_emoji_pass_unchanged() {
        let longest = format!("a{}", "\u{301}".repeat(31));
        let family = "👩🏽\u{200d}👩🏽\u{200d}👧🏽\u{200d}👦🏽";
        for unit in ["कार्त्स्न्य", "ཧྐྵྨླྺྼྻྂ", "น้ำ", "\u{1112}\u{1161}\u{11ab}", "🇩🇪", family, &longest]
        {
            let text = unit.repeat(100);
            assert_eq!(limit_graphemes(text.clone()), text);
        }
    }
}
