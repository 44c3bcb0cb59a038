//! Conditional and range requests: `If-None-Match`, `Range` and `If-Range` (RFC 9110, sections 13
//! and 14).

use std::ops::Range;

use axum::http::{HeaderMap, header};
use headers::ETag;

/// The part of an asset to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RequestedRange {
    Full,
    Partial(Range<u64>),
    /// The range contains no byte of the asset.
    Unsatisfiable,
}

/// Returns the strong ETag of the content that has this digest.
pub(crate) fn strong_etag(digest: &[u8]) -> ETag {
    format!("\"{}\"", hex::encode(digest)).parse().expect("quoted hex digits are a valid ETag")
}

/// Returns whether `If-None-Match` matches `etag`, meaning that the client's cached copy is
/// current.
pub(crate) fn is_not_modified(headers: &HeaderMap, etag: &ETag) -> bool {
    let matches = |tag: &str| is_same_tag(tag.strip_prefix("W/").unwrap_or(tag), etag);
    let lists = headers.get_all(header::IF_NONE_MATCH);
    let mut lists = lists.iter().filter_map(|list| list.to_str().ok());
    lists.any(|list| list == "*" || list.split(',').map(str::trim).any(matches))
}

/// Compares a client's entity tag with `etag`.
///
/// This does not use `IfNoneMatch` and `IfRange` from the `headers` crate. They must not be given
/// unchecked input, because whitespace in a tag fails one of their debug assertions.
fn is_same_tag(tag: &str, etag: &ETag) -> bool {
    tag.bytes().all(|byte| byte.is_ascii_graphic())
        && tag.parse().is_ok_and(|tag: ETag| tag == *etag)
}

/// Evaluates the `Range` header for an asset of `size` bytes. As the RFC allows, `Range` is ignored
/// if it is malformed or has multiple ranges, or if `If-Range` does not match.
pub(super) fn requested_range(headers: &HeaderMap, etag: &ETag, size: u64) -> RequestedRange {
    let if_range_matches = headers
        .get(header::IF_RANGE)
        .is_none_or(|version| version.to_str().is_ok_and(|tag| is_same_tag(tag, etag)));
    match headers.get(header::RANGE).and_then(|value| value.to_str().ok()) {
        Some(range) if if_range_matches => parse_range(range, size).unwrap_or(RequestedRange::Full),
        _ => RequestedRange::Full,
    }
}

/// Parses a single byte range.
///
/// `headers::Range` is not used, because it drops a suffix range that is longer than the content,
/// and does not distinguish a malformed range from an unsatisfiable one.
fn parse_range(range: &str, size: u64) -> Option<RequestedRange> {
    let (unit, spec) = range.split_once('=')?;
    if !unit.trim().eq_ignore_ascii_case("bytes") || spec.contains(',') {
        return None;
    }
    let (first, last) = spec.trim().split_once('-')?;
    let range = match (parse_bound(first)?, parse_bound(last)?) {
        (None, None) => return None,
        (None, Some(suffix)) => size - suffix.min(size)..size,
        (Some(first), None) => first..size,
        (Some(first), Some(last)) if last < first => return None,
        (Some(first), Some(last)) => first..last.saturating_add(1).min(size),
    };
    Some(if range.start < range.end {
        RequestedRange::Partial(range)
    } else {
        RequestedRange::Unsatisfiable
    })
}

/// Parses one bound of a range: `Some(None)` if it is empty, `None` if it is malformed.
fn parse_bound(text: &str) -> Option<Option<u64>> {
    match text.trim() {
        "" => Some(None),
        digits if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
            // A number that overflows is past the end of any asset.
            Some(Some(digits.parse().unwrap_or(u64::MAX)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn etag() -> ETag {
        "\"t\"".parse().expect("valid")
    }

    fn headers_with(name: header::HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, value.parse().expect("valid"))])
    }

    #[test]
    fn range_header_is_parsed_per_rfc_9110() {
        let evaluate =
            |range: &str| requested_range(&headers_with(header::RANGE, range), &etag(), 100);
        for (range, expected) in [
            ("bytes=0-0", RequestedRange::Partial(0..1)),
            ("bytes=10-19", RequestedRange::Partial(10..20)),
            ("bytes=10-", RequestedRange::Partial(10..100)),
            ("bytes=90-1000", RequestedRange::Partial(90..100)),
            ("bytes=-1", RequestedRange::Partial(99..100)),
            ("bytes=-1000", RequestedRange::Partial(0..100)),
            ("Bytes = 3 - 4 ", RequestedRange::Partial(3..5)),
            ("bytes=0-99999999999999999999999", RequestedRange::Partial(0..100)),
            ("bytes=100-", RequestedRange::Unsatisfiable),
            ("bytes=100-200", RequestedRange::Unsatisfiable),
            ("bytes=-0", RequestedRange::Unsatisfiable),
            ("bytes=99999999999999999999999-", RequestedRange::Unsatisfiable),
            ("bytes=5-4", RequestedRange::Full),
            ("bytes=0-1,3-4", RequestedRange::Full),
            ("lines=0-1", RequestedRange::Full),
            ("bytes=a-b", RequestedRange::Full),
            ("bytes=-", RequestedRange::Full),
            ("bytes", RequestedRange::Full),
        ] {
            assert_eq!(evaluate(range), expected, "{range}");
        }
        assert_eq!(
            requested_range(&headers_with(header::RANGE, "bytes=0-"), &etag(), 0),
            RequestedRange::Unsatisfiable
        );
        assert_eq!(requested_range(&HeaderMap::new(), &etag(), 100), RequestedRange::Full);
    }

    #[test]
    fn if_range_mismatch_returns_full_content() {
        let mut headers = headers_with(header::RANGE, "bytes=0-1");
        for (version, expected) in [
            ("\"t\"", RequestedRange::Partial(0..2)),
            ("\"u\"", RequestedRange::Full),
            ("W/\"t\"", RequestedRange::Full),
            ("\"a b\"", RequestedRange::Full),
            ("Tue, 15 Nov 1994 12:45:26 GMT", RequestedRange::Full),
        ] {
            headers.insert(header::IF_RANGE, version.parse().expect("valid"));
            assert_eq!(requested_range(&headers, &etag(), 100), expected, "{version}");
        }
    }

    #[test]
    fn if_none_match_uses_weak_comparison() {
        for (header_value, expected) in [
            ("\"t\"", true),
            ("W/\"t\"", true),
            ("\"a\", \"t\"", true),
            ("*", true),
            ("\"a\"", false),
            ("t", false),
            ("\"a,*,b\"", false),
            ("\"a b\"", false),
            ("W/\"a\tb\"", false),
            ("\"a, b\", \"t\"", true),
        ] {
            assert_eq!(
                is_not_modified(&headers_with(header::IF_NONE_MATCH, header_value), &etag()),
                expected,
                "{header_value}"
            );
        }
    }
}
