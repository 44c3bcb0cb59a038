//! Extracts the expiry time from X.509 certificates (RFC 5280, 4.1).
//!
//! This minimal DER parser reads only as far as `notAfter`. It does not validate the certificate,
//! and returns `None` for malformed input.

use rustls::pki_types::{CertificateDer, pem::PemObject as _};

/// DER tags.
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// Returns the earliest expiry time in a PEM certificate chain, in milliseconds since the Unix
/// epoch. Returns `None` if the chain is empty or a certificate cannot be parsed.
#[must_use]
pub fn expires_at_ms(pem: &[u8]) -> Option<u64> {
    let chain = CertificateDer::pem_slice_iter(pem)
        .map(|certificate| not_after(certificate.ok()?.as_ref()));
    let expiries: Option<Vec<u64>> = chain.collect();
    expiries?.into_iter().min().map(|seconds| seconds * 1000)
}

/// Returns the `notAfter` time of a DER certificate, in seconds since the Unix epoch.
pub(crate) fn not_after(certificate: &[u8]) -> Option<u64> {
    let (certificate, _) = read_tagged(certificate, SEQUENCE)?;
    let (mut rest, _) = read_tagged(certificate, SEQUENCE)?;
    if rest.first() == Some(&VERSION) {
        (_, rest) = read_element(rest)?;
    }
    // Skip the serial number, signature algorithm and issuer.
    for _ in 0..3 {
        (_, rest) = read_element(rest)?;
    }
    let (validity, _) = read_tagged(rest, SEQUENCE)?;
    let (_, rest) = read_element(validity)?;
    let tag = *rest.first()?;
    let (time, _) = read_element(rest)?;
    parse_time(tag, std::str::from_utf8(time).ok()?)
}

/// Reads a DER element that must have `tag`. Returns its contents and the remaining bytes.
fn read_tagged(bytes: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    if bytes.first() == Some(&tag) { read_element(bytes) } else { None }
}

fn read_element(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length_byte = usize::from(*bytes.get(1)?);
    let (length, start) = if length_byte < 0x80 {
        (length_byte, 2)
    } else {
        let digits = bytes.get(2..2 + (length_byte & 0x7f))?;
        // No certificate needs more than four length bytes.
        if digits.len() > 4 {
            return None;
        }
        let length = digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit));
        (length, 2 + digits.len())
    };
    let end = start.checked_add(length)?;
    Some((bytes.get(start..end)?, bytes.get(end..)?))
}

/// Parses `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ` into seconds since the Unix epoch.
fn parse_time(tag: u8, text: &str) -> Option<u64> {
    let digits = text.strip_suffix('Z')?;
    let number = |part: &str| -> Option<u64> {
        part.bytes().all(|byte| byte.is_ascii_digit()).then(|| part.parse().ok())?
    };
    let (year, rest) = match tag {
        UTC_TIME => {
            let year = number(digits.get(..2)?)?;
            // RFC 5280, 4.1.2.5.1.
            (if year < 50 { 2000 + year } else { 1900 + year }, digits.get(2..)?)
        }
        GENERALIZED_TIME => (number(digits.get(..4)?)?, digits.get(4..)?),
        _ => return None,
    };
    let part = |at: usize| number(rest.get(at..at + 2)?);
    let (month, day) = (part(0)?, part(2)?);
    let seconds_of_day = part(4)? * 3600 + part(6)? * 60 + part(8)?;
    if rest.len() != 10 || !(1..=12).contains(&month) || !(1..=31).contains(&day) {
        return None;
    }
    Some(days_since_epoch(year, month, day)?.checked_mul(86_400)? + seconds_of_day)
}

/// Counts in years that start in March, so that the leap day is the last day of a year.
fn days_since_epoch(year: u64, month: u64, day: u64) -> Option<u64> {
    let (year, month) =
        if month > 2 { (year, month - 3) } else { (year.checked_sub(1)?, month + 9) };
    let year_days = year * 365 + year / 4 - year / 100 + year / 400;
    let days = year_days + (153 * month + 2) / 5 + day;
    // Days from 1 March of year 0 to 1 January 1970, plus one because `day` is 1-based.
    days.checked_sub(719_469)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_time_handles_leap_years_and_rejects_invalid_input() {
        assert_eq!(parse_time(UTC_TIME, "700101000000Z"), Some(0));
        assert_eq!(parse_time(GENERALIZED_TIME, "20000229235959Z"), Some(951_868_799));
        assert_eq!(parse_time(UTC_TIME, "261123040720Z"), Some(1_795_406_840));
        assert_eq!(parse_time(GENERALIZED_TIME, "21000301000000Z"), Some(4_107_542_400));
        for invalid in ["", "700101000000", "70010100000Z", "701301000000Z", "7001010000x0Z"] {
            assert_eq!(parse_time(UTC_TIME, invalid), None, "{invalid}");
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
