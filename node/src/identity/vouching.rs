//! What whoever can read a node's key may ask of it without being an operator: to open a claim, which is the way back for a cluster that
//! nobody is operator of, and to drain.
//!
//! The running node is asked at its operations port, which everybody on its machine reaches. So what it is asked is marked with
//! the file by which group 0 knows the node. Neither that file nor the secret of the claim is sent.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_config::Claim;
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::{CLAIM_TTL, Identity, IdentityError, draw_secret, print};
use crate::clock::{Clock, Entropy};
use crate::config::Config;

/// Tells this mark from whatever else the key may be used for.
const DOMAIN: &[u8] = b"synod/claim/1";
/// The same for a drain.
const DRAIN_DOMAIN: &[u8] = b"synod/drain/1";
/// How long a wish to drain is good: whoever saw it cannot drain the next process with it. Both ends have one clock.
const DRAIN_TTL: Duration = Duration::from_secs(10);

/// A claim that a node shall open, marked with the node's key: the body of `POST /claim` at its operations port.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Vouched {
    claim: Claim,
    /// Base64url.
    mark: String,
}

/// A secret that makes its holder an operator, once the node of `config` has opened the claim for it.
///
/// # Errors
/// When there is no node in the data folder, or its key cannot be read.
pub fn vouch(
    config: &Config,
    clock: &dyn Clock,
    entropy: &dyn Entropy,
) -> Result<(String, Vouched), IdentityError> {
    let key = read_key(config)?;
    let secret = draw_secret(entropy);
    let claim = Claim { secret: print(secret.as_bytes()), expires_at_ms: clock.after(CLAIM_TTL) };
    let mark = mark(&key, &said(&claim));
    Ok((secret, Vouched { claim, mark }))
}

/// The wish that a node drain, marked with its key: the body of `POST /drain` at its operations port.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VouchedDrain {
    expires_at_ms: u64,
    /// Base64url.
    mark: String,
}

/// What has the node of `config` drain, if it hears of it within seconds.
///
/// # Errors
/// As [`vouch`].
pub fn vouch_for_drain(config: &Config, clock: &dyn Clock) -> Result<VouchedDrain, IdentityError> {
    let expires_at_ms = clock.after(DRAIN_TTL);
    Ok(VouchedDrain {
        expires_at_ms,
        mark: mark(&read_key(config)?, &said_of_drain(expires_at_ms)),
    })
}

fn read_key(config: &Config) -> Result<Vec<u8>, IdentityError> {
    if !config.is_formed_by_file() && Identity::load(&config.data)?.is_none() {
        return Err(IdentityError::Nobody(config.data.clone()));
    }
    let path = key_file(config);
    fs::read(&path).map_err(|source| IdentityError::File { path, source })
}

/// The file that makes this node the one that it is: whoever has it could pose as the node.
pub(crate) fn key_file(config: &Config) -> PathBuf {
    match config.is_formed_by_file() {
        true => config.data.join("disk.key"),
        false => config.tls.peer_key.clone(),
    }
}

fn marker(key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, key)
}

fn mark(key: &[u8], said: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(hmac::sign(&marker(key), said))
}

fn is_marked(key: &[u8], said: &[u8], mark: &str) -> bool {
    URL_SAFE_NO_PAD.decode(mark).is_ok_and(|mark| hmac::verify(&marker(key), said, &mark).is_ok())
}

fn said_of_drain(expires_at_ms: u64) -> Vec<u8> {
    [DRAIN_DOMAIN, &expires_at_ms.to_be_bytes()].concat()
}

fn said(claim: &Claim) -> Vec<u8> {
    [DOMAIN, &claim.secret.0, &claim.expires_at_ms.to_be_bytes()].concat()
}

impl Vouched {
    /// The claim, if whoever made this could read `key`.
    pub(crate) fn claim(self, key: &[u8]) -> Option<Claim> {
        is_marked(key, &said(&self.claim), &self.mark).then_some(self.claim)
    }
}

impl VouchedDrain {
    /// Whether whoever made this could read `key`, a moment before `now_ms`.
    pub(crate) fn holds(&self, key: &[u8], now_ms: u64) -> bool {
        now_ms < self.expires_at_ms
            && is_marked(key, &said_of_drain(self.expires_at_ms), &self.mark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{ManualClock, SeededEntropy};

    #[test]
    fn only_whoever_could_read_the_key_vouches_and_for_this_wish_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        let text = "node = 1\ndata = \"d\"\n[cluster]\nreplication = 1\n[[cluster.nodes]]\nid = 1\n\
                    client = \"127.0.0.1:1\"\npeer = \"127.0.0.1:2\"\noperations = \"127.0.0.1:3\"\n";
        let config = Config::parse(text, folder.path()).expect("a valid file");
        let make = || vouch(&config, &ManualClock::at(7), &SeededEntropy::new(5));
        assert!(matches!(make(), Err(IdentityError::File { .. })), "it was never started");
        fs::create_dir(&config.data).expect("a folder");
        fs::write(key_file(&config), "its key").expect("writable");
        let (secret, vouched) = make().expect("there is a key");
        let claim = vouched.clone().claim(b"its key").expect("its own mark");
        assert_eq!((claim.secret, claim.expires_at_ms), (print(secret.as_bytes()), 7 + 86_400_000));
        assert_eq!(vouched.clone().claim(b"another key"), None);
        let later = Claim { expires_at_ms: claim.expires_at_ms + 1, ..claim.clone() };
        let other = Claim { secret: print(b"known to somebody"), ..claim.clone() };
        let bare = Vouched { claim, mark: String::new() };
        let marked = |claim| Vouched { claim, mark: vouched.mark.clone() };
        for forged in [marked(later), marked(other), bare] {
            assert_eq!(forged.claim(b"its key"), None);
        }

        let drain = vouch_for_drain(&config, &ManualClock::at(7)).expect("there is a key");
        assert!(drain.holds(b"its key", 8) && !drain.holds(b"another key", 8));
        assert!(!drain.holds(b"its key", drain.expires_at_ms), "it is shown again later");
        let prolonged = VouchedDrain { expires_at_ms: u64::MAX, ..drain };
        assert!(!prolonged.holds(b"its key", 8));
    }
}
