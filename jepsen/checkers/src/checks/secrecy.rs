//! Checks that secrets planted in messages and passwords do not appear in files, logs or network
//! captures.
//!
//! The harness reads the data, searches it with [`SecretScanner`], and records the results in the
//! history.

use super::{Checker, IndexedHistory};
use crate::history::OpValue;
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};

pub(super) struct SecrecyChecker;

impl Checker for SecrecyChecker {
    fn name(&self) -> &'static str {
        "secrecy"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let mut findings = Findings::default();
        for op in &history.ops {
            let OpValue::SecretScan { source, secrets, offsets, bytes } = &op.value else {
                continue;
            };
            if *secrets == 0 || *bytes == 0 {
                continue;
            }
            findings.check(offsets.is_empty(), || {
                let description =
                    format!("leak: found {} plaintext secrets in {source}", offsets.len());
                Violation::new(description, [op.index])
            });
        }
        findings.into_verdict()
    }
}

/// Length of the prefix by which secrets are indexed. Shorter secrets are ignored.
const PREFIX_BYTES: usize = 8;

/// Searches bytes for many secrets in one pass.
#[derive(Debug, Default)]
pub struct SecretScanner {
    by_prefix: IntMap<u64, Vec<Vec<u8>>>,
    /// Lookup table of the secrets' first two bytes, which rules out most offsets quickly.
    first_two_bytes: Vec<bool>,
    count: u32,
}

impl SecretScanner {
    /// Creates a scanner for `secrets`. Secrets shorter than eight bytes are ignored, because they
    /// would match by chance.
    pub fn new<'a>(secrets: impl IntoIterator<Item = &'a [u8]>) -> SecretScanner {
        let mut scanner =
            SecretScanner { first_two_bytes: vec![false; 1 << 16], ..SecretScanner::default() };
        for secret in secrets.into_iter().filter(|secret| secret.len() >= PREFIX_BYTES) {
            scanner.by_prefix.entry(prefix_of(secret)).or_default().push(secret.to_vec());
            scanner.first_two_bytes[usize::from(u16::from_be_bytes([secret[0], secret[1]]))] = true;
            scanner.count += 1;
        }
        scanner
    }

    /// Returns the number of secrets searched for.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the offsets in `bytes` at which a secret starts.
    pub fn find(&self, bytes: &[u8]) -> Vec<u64> {
        let is_match = |offset: &usize| {
            let rest = &bytes[*offset..];
            self.first_two_bytes.get(usize::from(u16::from_be_bytes([rest[0], rest[1]])))
                == Some(&true)
                && self
                    .by_prefix
                    .get(&prefix_of(rest))
                    .is_some_and(|secrets| secrets.iter().any(|s| rest.starts_with(s)))
        };
        let offsets = 0..(bytes.len() + 1).saturating_sub(PREFIX_BYTES);
        offsets.filter(is_match).map(|offset| offset as u64).collect()
    }
}

fn prefix_of(bytes: &[u8]) -> u64 {
    bytes.iter().take(PREFIX_BYTES).fold(0, |prefix, byte| (prefix << 8) | u64::from(*byte))
}
