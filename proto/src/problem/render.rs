//! Encodes a problem for HTTP, for the JSON protocol and for the binary protocol.

use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::{Problem, ProblemCode};
use crate::frames;

impl Problem {
    /// Media type of [`Problem::to_json`].
    pub const MEDIA_TYPE: &'static str = "application/problem+json";

    /// Returns the RFC 9457 body: `type`, `title`, `status`, `detail`, `code`, `retryable`, and any
    /// optional fields that are set.
    pub fn to_json(&self) -> Bytes {
        let mut body = self.common_fields();
        body.insert("type".into(), self.code.uri().into());
        body.insert("title".into(), self.code.title().into());
        body.insert("status".into(), self.code.status().into());
        Bytes::from(Value::Object(body).to_string())
    }

    /// Returns the `error` object for a payload item of the JSON protocol.
    pub fn to_error_object(&self) -> Value {
        Value::Object(self.common_fields())
    }

    fn common_fields(&self) -> Map<String, Value> {
        let mut fields = Map::new();
        fields.insert("code".into(), self.code.as_str().into());
        fields.insert("detail".into(), self.detail.as_str().into());
        fields.insert("retryable".into(), self.code.retryable().into());
        if let Some(after) = self.retry_after_ms() {
            fields.insert("retry_after_ms".into(), after.into());
        }
        if let Some(expected) = self.expected {
            fields.insert("expected".into(), expected.into());
        }
        if let Some(field) = &self.field {
            fields.insert("field".into(), json!(field));
        }
        fields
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
                assert_eq!(problem.to_error_object()["retry_after_ms"], 1000, "{code}");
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
