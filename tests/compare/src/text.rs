//! Generates message texts. They consist of words with the frequencies of natural language (Zipf's
//! law), because repetitive filler would favour a system that compresses.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

const VOCABULARY_WORDS: usize = 100_000;

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
static WORDS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let mut random = fastrand::Rng::with_seed(1);
    // Frequent words are short.
    let word = |rank: usize| (0..2 + rank.ilog2() / 2).map(|_| random.lowercase()).collect();
    (1..=VOCABULARY_WORDS).map(word).collect()
});

/// Builds the vocabulary and starts the clock, before anything is timed.
pub fn prepare() {
    LazyLock::force(&WORDS);
    LazyLock::force(&EPOCH);
}

/// Returns a text of `bytes` bytes that starts with `due`, the time at which the message is
/// scheduled to be sent. It has only digits, letters and spaces, so no protocol has to escape it.
pub fn generate(bytes: usize, due: Instant) -> String {
    let mut text = due.duration_since(*EPOCH).as_micros().to_string();
    while text.len() < bytes {
        // Pick a word by Zipf's law. If the logarithm of the rank is uniformly distributed, then
        // each rank has a probability proportional to 1 / rank.
        let rank = (VOCABULARY_WORDS as f64).powf(fastrand::f64()) as usize;
        text.push(' ');
        text.push_str(&WORDS[rank - 1]);
    }
    text.truncate(bytes);
    text
}

/// Returns the scheduled send time that a generated text starts with.
pub fn due(text: &str) -> anyhow::Result<Instant> {
    Ok(*EPOCH + Duration::from_micros(text.split(' ').next().unwrap_or(text).parse()?))
}
