//! Normalizes the display names of users, groups and devices.
//!
//! Clients put these names into lists, sentences and window titles. Normalizing them before they
//! are proposed protects every client.

use icu_properties::props::{
    BidiClass, BidiControl, BinaryProperty as _, DefaultIgnorableCodePoint, EnumeratedProperty as _,
};

/// Only this many characters are looked at, which is far more than any name may have.
const CHARS_MAX: usize = 4096;

/// Returns `name` as one trimmed line that cannot override the writing direction of the text after
/// it.
///
/// A name without a visible character becomes empty, so that clients show their fallback. A
/// grapheme cluster that is too long is cut.
pub fn normalize(name: &str) -> String {
    let line: String = name
        .chars()
        .take(CHARS_MAX)
        .filter(|c| !is_explicit_bidi_control(*c))
        .map(|c| if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') { ' ' } else { c })
        .collect();
    let is_blank =
        line.chars().all(|c| c.is_whitespace() || DefaultIgnorableCodePoint::for_char(c));
    if is_blank { String::new() } else { proto::text::limit_graphemes(line.trim().to_owned()) }
}

/// Returns whether `c` starts or ends a bidirectional embedding, override or isolate (UAX #9,
/// section 2).
///
/// The implicit directional marks are not included. A left-to-right mark, for example, has no more
/// effect on the surrounding text than any left-to-right letter.
fn is_explicit_bidi_control(c: char) -> bool {
    let marks = [BidiClass::LeftToRight, BidiClass::RightToLeft, BidiClass::ArabicLetter];
    BidiControl::for_char(c) && !marks.contains(&BidiClass::for_char(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_name_is_cut_but_stays_too_long() {
        let length = normalize(&"a".repeat(440_000)).len();
        assert!((chat::limits::NAME_BYTES_MAX + 1..=CHARS_MAX).contains(&length));
    }

    #[test]
    fn controls_and_blank_names_are_removed() {
        assert_eq!(normalize("\u{2069}a\u{202e}b\u{2067}"), "ab");
        assert_eq!(normalize(" a\0b\nc\u{2028}d\r\n"), "a b c d");
        assert_eq!(normalize("\u{a0}\u{200b}\u{3164}\u{feff}\u{200f}"), "");
    }

    #[test]
    fn joiners_marks_and_spaces_within_a_name_are_kept() {
        for name in ["می\u{200c}روم", "שלום!\u{200f}", "🏳\u{fe0f}\u{200d}🌈", "山田\u{3000}花子"]
        {
            assert_eq!(normalize(name), name);
        }
    }
}
