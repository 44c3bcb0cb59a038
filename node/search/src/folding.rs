//! Text folding: normalizes text so that a search ignores differences such as case and accents.
//!
//! The folding is `NFKC_Casefold` (Unicode Standard, section 3.13) plus the removal of accents.
//! Marks that turn a word into a different word are kept: vowel signs, viramas, Thai tone marks and
//! kana voicing marks.

use icu_casemap::CaseMapper;
use icu_normalizer::properties::CanonicalCombiningClassMap;
use icu_normalizer::{ComposingNormalizer, DecomposingNormalizer};
use icu_properties::props::{
    BinaryProperty as _, DefaultIgnorableCodePoint, EnumeratedProperty as _, GeneralCategory,
    GeneralCategoryGroup, LineBreak, Script,
};
use unicode_segmentation::UnicodeSegmentation as _;

/// The character that separates two tokens of the same word in folded text.
pub(crate) const TOKEN_BOUNDARY: char = '\u{1F}';
/// The Arabic tatweel, a character that visually stretches a word without changing its meaning.
const TATWEEL: char = '\u{640}';

/// Folds `text`. The result has a space in place of each character that separates words.
pub(crate) fn fold(text: &str) -> String {
    fold_with(text, |_, folded| folded.push(' '))
}

/// Like [`fold`], but each punctuation mark and symbol is kept, as a token of its own.
pub(crate) fn fold_keeping_punctuation(text: &str) -> String {
    fold_with(text, |ch, folded| match ch {
        _ if ch.is_whitespace() || ch.is_control() => folded.push(' '),
        // Treat curly quotes as a plain apostrophe, because keyboards substitute them for it as the
        // user types.
        '‘' | '’' => folded.extend([TOKEN_BOUNDARY, '\'', TOKEN_BOUNDARY]),
        _ => folded.extend([TOKEN_BOUNDARY, ch, TOKEN_BOUNDARY]),
    })
}

/// Folds `text`, and passes each character that separates words to `push_separator`.
fn fold_with(text: &str, push_separator: impl Fn(char, &mut String)) -> String {
    let mut folded = String::with_capacity(text.len());
    let push = |ch: char, folded: &mut String| match ch {
        _ if ch.is_ascii_alphanumeric() => folded.push(ch.to_ascii_lowercase()),
        _ if ch.is_ascii() => push_separator(ch, folded),
        // The Tibetan tsheg separates syllables, not words.
        '\u{F0B}' => folded.push(TOKEN_BOUNDARY),
        _ if ch.is_alphanumeric() || is_mark(ch) => push_letter(ch, folded),
        _ => push_separator(ch, folded),
    };
    for word in text.split_inclusive(' ') {
        // Splitting text into graphemes is slow. Check each word separately, so that one emoji does
        // not force the slow path for the whole text.
        if word.is_ascii() {
            word.chars().for_each(|ch| push(ch, &mut folded));
            continue;
        }
        // Normalize each grapheme separately. Normalizing the word as a whole would compose
        // separate Korean letters, such as ㅋㅠ, into one syllable.
        for grapheme in word.graphemes(true) {
            if grapheme.is_ascii() {
                grapheme.chars().for_each(|ch| push(ch, &mut folded));
                continue;
            }
            // A symbol such as ™ decomposes into letters. Put token boundaries around it, so that
            // these letters do not become part of the adjacent token.
            let boundary = grapheme.starts_with(is_symbol).then_some(TOKEN_BOUNDARY);
            folded.extend(boundary);
            normalize(grapheme).chars().for_each(|ch| push(ch, &mut folded));
            folded.extend(boundary);
        }
    }
    folded
}

fn normalize(grapheme: &str) -> String {
    let decomposed = DecomposingNormalizer::new_nfkd().normalize_iter(grapheme.chars());
    // U+0338 is a combining stroke. On a symbol, as in `≠`, it means negation and is not a
    // decoration, so it is kept.
    let is_negation = |ch: char| ch == '\u{338}' && !grapheme.starts_with(char::is_alphanumeric);
    let unaccented: String = decomposed.filter(|ch| is_negation(*ch) || !is_ignored(*ch)).collect();
    let caseless = CaseMapper::new().fold_string(&unaccented);
    ComposingNormalizer::new_nfc().normalize(&caseless).into_owned()
}

/// Whether `ch` is an accent, a decoration or invisible.
fn is_ignored(ch: char) -> bool {
    // Canonical combining classes (UAX #44, section 5.7.4): overlays (1), nuktas (7), the vowel
    // points of Hebrew, Arabic and Syriac (10 to 36), and accents (from 200). In Southeast Asian
    // scripts (`ComplexContext`), these classes hold tone marks and vowels instead.
    let is_accent = matches!(CanonicalCombiningClassMap::new().get_u8(ch), 1 | 7 | 10..=36 | 200..)
        && LineBreak::for_char(ch) != LineBreak::ComplexContext;
    is_accent
        || ch == TATWEEL
        || DefaultIgnorableCodePoint::for_char(ch)
        || GeneralCategory::for_char(ch) == GeneralCategory::EnclosingMark
}

/// Appends the letter `ch` to `folded`. Letters that people use interchangeably are mapped to the
/// same letter, even though Unicode does not treat them as equivalent.
fn push_letter(ch: char, folded: &mut String) {
    folded.push(match ch {
        // Unify the Arabic letters that people type differently depending on their keyboard: alef
        // wasla, alef maksura, Farsi yeh, keheh and teh marbuta.
        '\u{671}' => '\u{627}',
        '\u{649}' | '\u{6CC}' => '\u{64A}',
        '\u{6A9}' => '\u{643}',
        '\u{629}' => '\u{647}',
        // Katakana to hiragana.
        'ァ'..='ヶ' => char::from_u32(u32::from(ch) - 0x60).unwrap_or(ch),
        // Transliterate Latin letters such as ø, ł, đ and ı to ASCII. Unicode does not decompose
        // them into a base letter and an accent, so removing accents has left them unchanged.
        _ if Script::for_char(ch) == Script::Latin => {
            let ascii = any_ascii::any_ascii_char(ch).chars().filter(char::is_ascii_alphanumeric);
            return folded.extend(ascii.map(|ch| ch.to_ascii_lowercase()));
        }
        _ => ch,
    });
}

fn is_symbol(ch: char) -> bool {
    GeneralCategoryGroup::Symbol.contains(GeneralCategory::for_char(ch)) && !ch.is_alphabetic()
}

/// Whether `ch` is a combining mark.
pub(crate) fn is_mark(ch: char) -> bool {
    GeneralCategoryGroup::Mark.contains(GeneralCategory::for_char(ch))
}
