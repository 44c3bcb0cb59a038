//! Encodes a problem for HTTP and for the binary protocol.

use bytes::Bytes;
use serde_json::json;

use super::{Problem, ProblemCode};
use crate::frames;

impl Problem {
    /// Media type of [`Problem::to_json`].
    pub const MEDIA_TYPE: &'static str = "application/problem+json";

    /// Returns the RFC 9457 body: `type`, `title`, `status`, `detail`, `code`, `retryable`, and any
    /// optional fields that are set.
    pub fn to_json(&self) -> Bytes {
        let mut body = json!({
            "type": self.code.uri(),
            "title": self.code.title(),
            "status": self.code.status(),
            "code": self.code.as_str(),
            "detail": self.detail,
            "retryable": self.code.retryable(),
        });
        if let Some(after) = self.retry_after_ms() {
            body["retry_after_ms"] = after.into();
        }
        if let Some(expected) = self.expected {
            body["expected"] = expected.into();
            if self.code == ProblemCode::InvalidLine {
                body["line"] = expected.into();
            }
        }
        if let Some(field) = &self.field {
            body["field"] = json!(field);
        }
        Bytes::from(body.to_string())
    }
}

impl From<&Problem> for frames::Problem {
    fn from(problem: &Problem) -> frames::Problem {
        frames::Problem {
            code: problem.code.as_str().to_owned(),
            detail: problem.detail.clone(),
            retryable: problem.code.retryable(),
            retry_after_ms: problem.retry_after_ms().unwrap_or(0),
            unknown: problem.code.is_unknown(),
            expected: problem.expected.unwrap_or(0),
        }
    }
}

impl From<Problem> for frames::Problem {
    fn from(problem: Problem) -> frames::Problem {
        frames::Problem::from(&problem)
    }
}

impl frames::Problem {
    /// Returns the code, or `None` if this build does not know it. A newer node can send unknown
    /// codes; the client then relies on `retryable` and `unknown`.
    pub fn known_code(&self) -> Option<ProblemCode> {
        ProblemCode::from_code(&self.code)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use std::time::Duration;

    use super::*;

    #[test]
    fn problem_renders_as_rfc_9457() {
        let problem =
            Problem::new(ProblemCode::OutOfOrder, "order 9 leaves a gap").with_expected(7);
        let body: Value = serde_json::from_slice(&problem.to_json()).expect("valid JSON");
        let expected = json!({
            "type": "urn:synod:problem:out_of_order", "title": "The order number leaves a gap",
            "status": 409, "detail": "order 9 leaves a gap", "code": "out_of_order",
            "retryable": false, "expected": 7
        });
        assert_eq!(body, expected);
    }

    #[test]
    fn overloaded_and_rate_limited_always_have_a_retry_delay() {
        for code in [ProblemCode::Overloaded, ProblemCode::RateLimited] {
            for problem in [Problem::new(code, "why"), Problem::from_code(code)] {
                let body: Value = serde_json::from_slice(&problem.to_json()).expect("JSON");
                assert_eq!(body["retry_after_ms"], 1000, "{code}");
                assert_eq!(frames::Problem::from(&problem).retry_after_ms, 1000, "{code}");
            }
        }
        assert_eq!(Problem::from_code(ProblemCode::NotAllowed).retry_after, None);
    }

    #[test]
    fn retry_delay_is_rounded_up() {
        let problem = Problem::from_code(ProblemCode::Overloaded)
            .with_retry_after(Duration::from_micros(1_200));
        assert_eq!(problem.retry_after_ms(), Some(2));
        let frame = frames::Problem::from(&problem);
        assert_eq!((frame.retry_after_ms, frame.retryable, frame.unknown), (2, true, false));
        assert_eq!(frame.known_code(), Some(ProblemCode::Overloaded));
    }
}
