//! Generates message text whose statistics resemble natural language, so that compression and
//! search indexing cost what they would in production.
//!
//! Words come from a fixed vocabulary, with frequencies that follow the Zipf-Mandelbrot law. Every
//! text is generated separately, because slices of one long text would compress too well.

use std::sync::LazyLock;

use common::random::seeded_rng;
use rand::RngExt as _;

const VOCABULARY_WORDS: u32 = 100_000;
/// The frequency of a word is proportional to `1 / (rank + RANK_OFFSET)`, as in English.
const RANK_OFFSET: f32 = 2.7;
/// Letters are repeated roughly in proportion to their frequency in English.
const CONSONANTS: &[u8] = b"tttttnnnnsssshhhrrrrdddlllccmmwwffggyppbvk";
const VOWELS: &[u8] = b"eeeeeaaaoooiiiu";

/// The words by descending frequency. Frequent words are short.
static VOCABULARY: LazyLock<Vec<Box<str>>> = LazyLock::new(|| {
    let mut rng = seeded_rng(0, 1);
    let word = |rank: u32| {
        let length = 2 + (rank + 1).ilog2() / 3 + rng.random_range(0..3u32);
        let first = rng.random_range(0..2u32);
        let letter = |position: u32| {
            let letters = if position.is_multiple_of(2) { CONSONANTS } else { VOWELS };
            char::from(letters[rng.random_range(0..letters.len())])
        };
        (first..first + length).map(letter).collect::<String>().into_boxed_str()
    };
    (0..VOCABULARY_WORDS).map(word).collect()
});

/// Builds the vocabulary now, so that the first message does not wait for it.
pub(super) fn prepare() {
    LazyLock::force(&VOCABULARY);
}

/// Appends words until `text` has `size` bytes. The same seed gives the same words.
pub(super) fn fill(text: &mut String, size: usize, seed: u64) {
    let words = &*VOCABULARY;
    let mut rng = seeded_rng(seed, 0);
    let log_range = (1.0 + words.len() as f32 / RANK_OFFSET).ln();
    while text.len() < size {
        let random: u32 = rng.random();
        // The high 24 bits of `random` choose the word, by inverse transform sampling. The
        // remaining bits choose the punctuation.
        let uniform = (random >> 8) as f32 / (1 << 24) as f32;
        let rank = (RANK_OFFSET * ((uniform * log_range).exp() - 1.0)) as usize;
        let separator = match random % 16 {
            0 => ". ",
            1 => ", ",
            _ => " ",
        };
        for part in [separator, &words[rank.min(words.len() - 1)]] {
            text.push_str(&part[..part.len().min(size - text.len())]);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn text(size: usize, seed: u64) -> String {
        let mut text = String::new();
        fill(&mut text, size, seed);
        text
    }

    #[test]
    fn text_depends_only_on_its_seed() {
        assert_eq!(text(300, 1), text(300, 1));
        assert_ne!(text(300, 1), text(300, 2));
    }

    #[test]
    fn few_words_are_frequent_and_most_are_rare() {
        let texts: String = (0..1000).map(|seed| text(300, seed)).collect();
        let mut counts = BTreeMap::<&str, usize>::new();
        for word in texts.split([' ', ',', '.']).filter(|word| !word.is_empty()) {
            *counts.entry(word).or_default() += 1;
        }
        let total: usize = counts.values().sum();
        let most_frequent = counts.values().copied().max().unwrap_or(0);
        assert!((total / 50..total / 10).contains(&most_frequent), "{most_frequent} of {total}");
        let used_once = counts.values().filter(|count| **count == 1).count();
        assert!(used_once > total / 10, "{used_once} of {total}");
    }
}
