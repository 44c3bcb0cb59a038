//! Text folding: removes the differences that a search ignores.
//!
//! This is `NFKC_Casefold` (Unicode Standard, section 3.13) plus the removal of accents. Marks that
//! spell a different word are kept: vowel signs, viramas, Thai tone marks and kana voicing marks.

use icu_casemap::CaseMapper;
use icu_normalizer::properties::CanonicalCombiningClassMap;
use icu_normalizer::{ComposingNormalizer, DecomposingNormalizer};
use icu_properties::props::{
    BinaryProperty as _, DefaultIgnorableCodePoint, EnumeratedProperty as _, GeneralCategory,
    GeneralCategoryGroup, LineBreak,
};
use tantivy::tokenizer::{
    AsciiFoldingFilter, RawTokenizer, TokenFilter as _, TokenStream as _, Tokenizer as _,
};
use unicode_segmentation::UnicodeSegmentation as _;

/// In folded text, separates two tokens of the same word.
pub(crate) const TOKEN_BOUNDARY: char = '-';
/// Stretches an Arabic word without changing it.
const TATWEEL: char = '\u{640}';

/// Folds `text`. The result has a space in place of each character that separates words.
pub(crate) fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.chars().map(fold_ascii).collect();
    }
    let mut folded = String::with_capacity(text.len());
    for word in text.split_inclusive(' ') {
        // Finding graphemes is slow, and one emoji must not make it necessary for the whole text.
        if word.is_ascii() {
            folded.extend(word.chars().map(fold_ascii));
            continue;
        }
        // Normalizing the word as a whole would compose the separate letters of ㅋㅠ into a syllable.
        word.graphemes(true).for_each(|grapheme| fold_grapheme(grapheme, &mut folded));
    }
    // Latin letters such as ø, ł, đ and ı have no decomposition.
    let mut filter = AsciiFoldingFilter.transform(RawTokenizer::default());
    let mut stream = filter.token_stream(&folded);
    stream.next().map(|token| token.text.to_ascii_lowercase()).unwrap_or_default()
}

fn fold_ascii(ch: char) -> char {
    if ch.is_ascii_alphanumeric() { ch.to_ascii_lowercase() } else { ' ' }
}

fn fold_grapheme(grapheme: &str, folded: &mut String) {
    if grapheme.is_ascii() {
        return folded.extend(grapheme.chars().map(fold_ascii));
    }
    let decomposed = DecomposingNormalizer::new_nfkd().normalize_iter(grapheme.chars());
    let unaccented: String = decomposed.filter(|ch| !is_ignored(*ch)).collect();
    let caseless = CaseMapper::new().fold_string(&unaccented);
    // The letters that a symbol such as ™ decomposes into must not extend the token next to it.
    let boundary = grapheme.starts_with(is_symbol).then_some(TOKEN_BOUNDARY);
    folded.extend(boundary);
    folded.extend(ComposingNormalizer::new_nfc().normalize(&caseless).chars().map(fold_variant));
    folded.extend(boundary);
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

/// Unifies separators, and letters that people interchange although Unicode does not equate them.
fn fold_variant(ch: char) -> char {
    match ch {
        // Alef wasla, alef maksura, Farsi yeh, keheh and teh marbuta, which vary with the keyboard.
        '\u{671}' => '\u{627}',
        '\u{649}' | '\u{6CC}' => '\u{64A}',
        '\u{6A9}' => '\u{643}',
        '\u{629}' => '\u{647}',
        // Katakana to hiragana.
        'ァ'..='ヶ' => char::from_u32(u32::from(ch) - 0x60).unwrap_or(ch),
        // The Tibetan tsheg separates syllables, not words.
        '\u{F0B}' => TOKEN_BOUNDARY,
        _ if ch.is_alphanumeric() || is_mark(ch) => ch,
        _ => ' ',
    }
}

fn is_symbol(ch: char) -> bool {
    GeneralCategoryGroup::Symbol.contains(GeneralCategory::for_char(ch)) && !ch.is_alphabetic()
}

/// Whether `ch` is a combining mark.
pub(crate) fn is_mark(ch: char) -> bool {
    GeneralCategoryGroup::Mark.contains(GeneralCategory::for_char(ch))
}
