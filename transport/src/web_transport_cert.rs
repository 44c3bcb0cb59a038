//! Self-signed certificates for WebTransport, which browsers pin by hash.
//!
//! A page can trust a certificate by its hash, without a CA, if it uses P-256 and is valid for less
//! than two weeks (W3C WebTransport, "custom certificate requirements"). The node generates such
//! certificates itself. It presents each for [`ROTATION_PERIOD`] and publishes the hash of the next
//! one in advance. Nothing is persisted, and the caller supplies the time.

use std::{sync::Arc, time::Duration};

use parking_lot::RwLock;
use rcgen::{
    CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256,
};
use rustls::{pki_types::PrivatePkcs8KeyDer, sign::CertifiedKey};

use crate::{
    ca::CaError,
    tls::{CertificateHash, certificate_hash, provider},
};

/// How long the node presents each certificate before it switches to the next one.
///
/// A web page that knows the hashes of both the current and the next certificate can reconnect for
/// at least this long.
pub const ROTATION_PERIOD: Duration = Duration::from_secs(10 * 24 * 60 * 60);
/// Tolerated error of a browser's clock, in either direction.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The longest validity that browsers accept for a certificate pinned by hash.
const VALIDITY_MAX: Duration = Duration::from_secs(14 * 24 * 60 * 60);
const _: () =
    assert!(ROTATION_PERIOD.as_secs() + 2 * CLOCK_SKEW_MAX.as_secs() < VALIDITY_MAX.as_secs());

/// A node's current and next WebTransport certificates. Clones share them.
#[derive(Debug, Clone)]
pub struct BrowserIdentity {
    certificates: Arc<RwLock<[SelfSignedCertificate; 2]>>,
}

#[derive(Debug, Clone)]
struct SelfSignedCertificate {
    key: Arc<CertifiedKey>,
    hash: CertificateHash,
    /// When the node starts presenting this certificate, in milliseconds since the Unix epoch.
    active_from_ms: u64,
}

impl BrowserIdentity {
    /// Generates the current and the next certificate. `now_ms` is in milliseconds since the Unix
    /// epoch.
    ///
    /// # Errors
    /// If the system random number generator fails.
    pub fn generate(now_ms: u64) -> Result<Self, CaError> {
        let certificates = [
            SelfSignedCertificate::new(now_ms)?,
            SelfSignedCertificate::new(now_ms + millis(ROTATION_PERIOD))?,
        ];
        Ok(Self { certificates: Arc::new(RwLock::new(certificates)) })
    }

    /// Switches to the next certificate if the current one's period is over, and generates a new
    /// next one. Returns whether the certificates changed. Call it periodically.
    ///
    /// # Errors
    /// If the system random number generator fails. The current certificate stays in use.
    pub fn rotate_if_due(&self, now_ms: u64) -> Result<bool, CaError> {
        let [current, next] = self.certificates.read().clone();
        if current.is_active_at(now_ms) {
            return Ok(false);
        }
        // Normally the next certificate replaces the current one. But after a large clock jump in
        // either direction, the next certificate is not valid for the present time either. In that
        // case, generate a new one.
        let current =
            if next.is_active_at(now_ms) { next } else { SelfSignedCertificate::new(now_ms)? };
        let next = SelfSignedCertificate::new(current.active_from_ms + millis(ROTATION_PERIOD))?;
        *self.certificates.write() = [current, next];
        Ok(true)
    }

    /// Returns the hashes of the current and the next certificate.
    #[must_use]
    pub fn hashes(&self) -> [CertificateHash; 2] {
        let certificates = self.certificates.read();
        [certificates[0].hash, certificates[1].hash]
    }

    pub(crate) fn current_key(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.certificates.read()[0].key)
    }
}

impl SelfSignedCertificate {
    fn new(active_from_ms: u64) -> Result<Self, CaError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new(vec!["localhost".to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, "synod web transport");
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let at = |ms| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(ms);
        params.not_before = at(active_from_ms.saturating_sub(millis(CLOCK_SKEW_MAX)));
        params.not_after = at(active_from_ms + millis(ROTATION_PERIOD + CLOCK_SKEW_MAX));
        let certificate = params.self_signed(&key)?.der().clone();
        let hash = certificate_hash(&certificate);
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let key = CertifiedKey::from_der(vec![certificate], key.into(), &provider());
        let key = key.map_err(crate::TlsError::from)?;
        Ok(Self { key: Arc::new(key), hash, active_from_ms })
    }

    /// Returns whether this certificate should be presented at `now_ms`. Its period is extended
    /// backwards by [`CLOCK_SKEW_MAX`], so that a small backward clock step causes no rotation.
    fn is_active_at(&self, now_ms: u64) -> bool {
        (self.active_from_ms.saturating_sub(millis(CLOCK_SKEW_MAX))
            ..self.active_from_ms + millis(ROTATION_PERIOD))
            .contains(&now_ms)
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).expect("days")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::expiry::not_after;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    /// Some day in 2026.
    const NOW_MS: u64 = 1_790_000_000_000;

    #[test]
    fn published_hashes_stay_usable_for_ten_days() {
        let identity = BrowserIdentity::generate(NOW_MS).expect("generated");
        let mut known = Vec::new();
        for day in 0..40 {
            identity.rotate_if_due(NOW_MS + day * DAY_MS).expect("renewed");
            let current_hash = certificate_hash(&identity.current_key().cert[0]);
            known.push(identity.hashes());
            assert!(
                known.iter().rev().take(11).all(|known| known.contains(&current_hash)),
                "day {day}"
            );
        }
        assert!(!known[0].contains(&known[39][0]), "the certificates rotate");
    }

    #[test]
    fn current_certificate_always_meets_browser_validity_rules() {
        let identity = BrowserIdentity::generate(NOW_MS).expect("generated");
        for hour in 0..24 * 30 {
            let now = NOW_MS + hour * DAY_MS / 24;
            identity.rotate_if_due(now).expect("renewed");
            let from = identity.certificates.read()[0].active_from_ms;
            let until = not_after(&identity.current_key().cert[0]).expect("an expiry time") * 1000;
            assert!(until >= now + DAY_MS, "hour {hour}");
            assert!(until - (from - DAY_MS) < 14 * DAY_MS, "valid for less than two weeks");
        }
    }

    #[test]
    fn large_clock_jump_generates_a_valid_certificate() {
        let identity = BrowserIdentity::generate(NOW_MS).expect("generated");
        let first = identity.hashes();
        assert!(!identity.rotate_if_due(NOW_MS - DAY_MS / 2).expect("stored"), "half a day back");
        for now in [NOW_MS + 400 * DAY_MS, NOW_MS - 400 * DAY_MS] {
            assert!(identity.rotate_if_due(now).expect("renewed"));
            assert!(identity.certificates.read()[0].is_active_at(now));
            assert!(!identity.hashes().contains(&first[0]));
        }
    }
}
