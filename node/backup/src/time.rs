//! Formats and parses the timestamps in backup names and operator output. Numeric times are
//! milliseconds since the Unix epoch.

use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, UtcOffset};

/// Formats a time for use in a name that sorts chronologically: `20261123T034009Z`.
pub(crate) fn compact(at_ms: u64) -> String {
    let at = to_datetime(at_ms);
    let year = at.year();
    let month = u8::from(at.month());
    let day = at.day();
    let hour = at.hour();
    let minute = at.minute();
    let second = at.second();
    format!("{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z")
}

/// Formats milliseconds since the Unix epoch as RFC 3339, truncated to seconds.
#[must_use]
pub fn rfc3339(at_ms: u64) -> String {
    to_datetime(at_ms).format(&Rfc3339).expect("the time is within the range of RFC 3339")
}

/// Formats a time as RFC 3339 with milliseconds, so that it round-trips through [`parse`].
pub(crate) fn rfc3339_millis(at_ms: u64) -> String {
    format!("{}.{:03}Z", rfc3339(at_ms).trim_end_matches('Z'), at_ms % 1000)
}

/// Parses an RFC 3339 time into milliseconds since the Unix epoch. Returns `None` if it is
/// malformed or before 1970.
#[must_use]
pub fn parse(text: &str) -> Option<u64> {
    let at = OffsetDateTime::parse(text, &Rfc3339).ok()?.to_offset(UtcOffset::UTC);
    u64::try_from(at.unix_timestamp_nanos() / 1_000_000).ok()
}

/// Truncates to seconds. A time that is out of range becomes the Unix epoch.
fn to_datetime(at_ms: u64) -> OffsetDateTime {
    let seconds = i64::try_from(at_ms / 1000).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_and_parsed() {
        assert_eq!(compact(1_795_405_209_999), "20261123T034009Z");
        assert_eq!(rfc3339(1_795_405_209_999), "2026-11-23T03:40:09Z");
        assert_eq!(rfc3339_millis(1_795_405_209_099), "2026-11-23T03:40:09.099Z");
        assert_eq!(parse(&rfc3339_millis(1_795_405_209_099)), Some(1_795_405_209_099));
        assert_eq!(parse("2026-11-23T04:40:09.5+01:00"), Some(1_795_405_209_500));
        for invalid in ["", "yesterday", "2026-11-23", "1960-01-01T00:00:00Z"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
