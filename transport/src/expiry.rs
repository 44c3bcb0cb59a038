//! Extracts the validity period from X.509 certificates (RFC 5280, 4.1) without validating them.

use rustls::pki_types::{CertificateDer, pem::PemObject as _};

use crate::ca::Validity;

/// Returns the earliest expiry time in a PEM certificate chain, in milliseconds since the Unix
/// epoch. Returns `None` if the chain is empty or a certificate cannot be parsed.
#[must_use]
pub fn expires_at_ms(pem: &[u8]) -> Option<u64> {
    validity_periods(pem)?.into_iter().map(|validity| validity.until_ms).min()
}

/// Returns the validity period of each certificate in a PEM file, in the file's order. Returns
/// `None` if a certificate cannot be parsed.
#[must_use]
pub fn validity_periods(pem: &[u8]) -> Option<Vec<Validity>> {
    let certificates = CertificateDer::pem_slice_iter(pem);
    certificates.map(|certificate| validity_period(certificate.ok()?.as_ref())).collect()
}

fn validity_period(certificate: &[u8]) -> Option<Validity> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    // A start before the Unix epoch counts as the epoch.
    let from_seconds = u64::try_from(parsed.validity().not_before.timestamp()).unwrap_or(0);
    Some(Validity { from_ms: from_seconds * 1000, until_ms: not_after(certificate)? * 1000 })
}

/// Returns the `notAfter` time of a DER certificate, in seconds since the Unix epoch.
pub(crate) fn not_after(certificate: &[u8]) -> Option<u64> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    certificate.validity().not_after.timestamp().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_read_from_both_time_formats() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut parameters = rcgen::CertificateParams::default();
        // One of these times is on a leap day. They also cover both encodings: years from 2050 use
        // `GeneralizedTime`, and earlier ones use `UTCTime`.
        for seconds in [0, 951_868_799, 1_795_406_840, 4_107_542_400] {
            parameters.not_after =
                rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs(seconds);
            let certificate = parameters.self_signed(&key).expect("signed");
            assert_eq!(not_after(certificate.der()), Some(seconds));
        }
    }

    #[test]
    fn chain_expires_with_its_earliest_certificate() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut parameters = rcgen::CertificateParams::new(vec!["a".to_owned()]).expect("valid");
        parameters.not_after = rcgen::date_time_ymd(2031, 5, 17);
        let one = parameters.self_signed(&key).expect("signed").pem();
        parameters.not_after = rcgen::date_time_ymd(2030, 1, 1);
        let other = parameters.self_signed(&key).expect("signed").pem();
        assert_eq!(expires_at_ms(one.as_bytes()), Some(1_936_742_400_000));
        let chain = format!("{one}{other}");
        assert_eq!(expires_at_ms(chain.as_bytes()), Some(1_893_456_000_000), "the earliest expiry");
    }

    #[test]
    fn malformed_certificate_has_no_expiry() {
        assert_eq!(expires_at_ms(b""), None);
        assert_eq!(
            expires_at_ms(b"-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n"),
            None
        );
        for length in 0..64 {
            assert_eq!(not_after(&vec![0x30; length]), None, "{length}");
            assert_eq!(not_after(&vec![0x84; length]), None, "{length}");
        }
    }
}
