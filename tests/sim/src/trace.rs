//! The trace of a run: a running hash of all events, which shows whether two runs were identical.
//! Events can also be printed.

pub(crate) struct Trace {
    hash: u64,
    print_events: bool,
    pub(crate) events: u64,
}

const FNV_PRIME: u64 = 0x0100_0000_01b3;

impl Trace {
    /// Creates an empty trace.
    pub(crate) fn new(print_events: bool) -> Self {
        Self { hash: 0xcbf2_9ce4_8422_2325, print_events, events: 0 }
    }

    /// Adds a network event to the trace.
    pub(crate) fn record_message(
        &mut self,
        now: u64,
        label: &str,
        from: u64,
        to: u64,
        bytes: &[u8],
    ) {
        let body = hash(bytes);
        for part in [now, hash(label.as_bytes()), from, to, body] {
            self.mix(part);
        }
        self.events += 1;
        if self.print_events {
            println!(
                "{:>10.3} {label:<12} {from:>3} -> {to:<3} {:>6} bytes {body:016x}",
                now as f64 / 1000.0,
                bytes.len()
            );
        }
    }

    /// Adds a line of text to the trace.
    pub(crate) fn record_text(&mut self, now: u64, text: &str) {
        self.mix(now);
        self.mix(hash(text.as_bytes()));
        if self.print_events {
            println!("{:>10.3} {text}", now as f64 / 1000.0);
        }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    fn mix(&mut self, part: u64) {
        self.hash = (self.hash ^ part).wrapping_mul(FNV_PRIME).rotate_left(23);
    }
}

/// An FNV-style hash that takes eight bytes at a time, because a run hashes about ten megabytes.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325 ^ bytes.len() as u64;
    for chunk in bytes.chunks(8) {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(FNV_PRIME).rotate_left(29);
    }
    hash
}
