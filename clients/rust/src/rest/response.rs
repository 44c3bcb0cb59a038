//! Parses REST response bodies and problem documents (RFC 9457).

use std::time::Duration;

use api_types::groups;
use chat::{DeviceId, GroupId, Timestamp, UserId};
use proto::frames::Problem;
use proto::json::AnyValue;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use transport::http::Response;

use crate::{Credentials, GroupIds, RestError, conversation_ids};

/// A lenient form of [`api_types::accounts::SessionTokens`]; see [`parse_credentials`].
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SessionResponse {
    user_id: String,
    device_id: String,
    access_token: String,
    refresh_token: String,
    expires_at: Option<AnyValue>,
}

/// A lenient form of [`api_types::problem::Problem`], because an error may come from a proxy.
#[derive(Deserialize, Default)]
#[serde(default)]
struct ProblemBody {
    code: String,
    title: String,
    detail: String,
    retryable: bool,
    retry_after_ms: u64,
    expected: u64,
}

/// Returns a 2xx response. Any other status becomes [`RestError::Refused`].
pub(super) fn check_status(response: Response) -> Result<Response, RestError> {
    if (200..300).contains(&response.status) {
        return Ok(response);
    }
    Err(RestError::Refused { status: response.status, problem: parse_problem(&response) })
}

/// Summarizes an error response in one line.
pub(super) fn error_summary(response: &Response) -> String {
    let problem = parse_problem(response);
    format!("{} ({})", problem.detail, problem.code)
}

/// Returns the retry delay of an `overloaded` problem, and `None` for any other response.
pub(super) fn overload_delay(response: &Response) -> Option<Duration> {
    let problem = parse_problem(response);
    let is_overloaded = problem.code == proto::ProblemCode::Overloaded.as_str();
    is_overloaded.then_some(Duration::from_millis(problem.retry_after_ms))
}

fn parse_problem(response: &Response) -> Problem {
    let document: ProblemBody = proto::json::from_slice(&response.body).unwrap_or_default();
    let code =
        if document.code.is_empty() { format!("http_{}", response.status) } else { document.code };
    let detail = [document.detail, document.title].into_iter().find(|text| !text.is_empty());
    Problem {
        unknown: code == proto::ProblemCode::UnknownOutcome.as_str(),
        code,
        detail: detail.unwrap_or_else(|| "the request failed".to_owned()),
        retryable: document.retryable,
        retry_after_ms: document.retry_after_ms,
        expected: document.expected,
    }
}

/// Parses the JSON body of a successful response.
pub(crate) fn parse<T: DeserializeOwned + 'static>(body: &[u8]) -> Result<T, RestError> {
    proto::json::from_slice(body).map_err(invalid_response)
}

/// Parses the response to the login of `user`.
pub(super) fn parse_login(body: &[u8], user: &UserId) -> Result<Credentials, RestError> {
    let credentials = parse_credentials(body, None)?;
    if credentials.user != *user {
        return Err(RestError::SessionMismatch);
    }
    Ok(credentials)
}

/// Parses the response to a login or refresh. For a refresh, `old` is the current session.
///
/// A response to a refresh is rejected if it names a different user or device. The application
/// saves the credentials, so accepting it would make the next start use this device's store and
/// keys for that other user or device.
pub(crate) fn parse_credentials(
    body: &[u8],
    old: Option<&Credentials>,
) -> Result<Credentials, RestError> {
    let session: SessionResponse = parse(body)?;
    let user = UserId::parse(&session.user_id).map_err(invalid_response)?;
    let device: DeviceId = session.device_id.parse().map_err(invalid_response)?;
    if old.is_some_and(|old| old.user != user || old.device != device) {
        return Err(RestError::SessionMismatch);
    }
    Ok(Credentials {
        user,
        device,
        access_token: session.access_token,
        refresh_token: session.refresh_token,
        expires_at: session.expires_at.as_ref().and_then(parse_timestamp),
        installation_id: None,
    })
}

pub(super) fn parse_group(body: &[u8]) -> Result<GroupIds, RestError> {
    let group: groups::GroupIds = parse(body)?;
    Ok(GroupIds {
        group: GroupId::parse(&group.group_id).map_err(invalid_response)?,
        conversation: conversation_ids::check_group(&group.group_id, &group.conversation_id, None)?,
    })
}

pub(super) fn parse_invitation(body: &[u8]) -> Result<String, RestError> {
    let invitation: groups::Invitation = parse(body)?;
    Ok(invitation.token.0)
}

/// Parses an RFC 3339 string, or a number of milliseconds since the Unix epoch.
fn parse_timestamp(AnyValue(value): &AnyValue) -> Option<Timestamp> {
    match value {
        Value::String(text) => proto::time::parse_rfc3339(text),
        Value::Number(number) => number.as_u64().map(Timestamp),
        _ => None,
    }
}

pub(super) fn invalid_response(error: impl std::fmt::Display) -> RestError {
    RestError::InvalidResponse(error.to_string())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn http_response(status: u16, body: &'static str) -> Response {
        Response { status, headers: Default::default(), body: Bytes::from_static(body.as_bytes()) }
    }

    #[test]
    fn refresh_response_replaces_the_tokens() {
        let body = br#"{"userId":"alice","deviceId":"00000000000000ff","accessToken":"a",
            "refreshToken":"r","expiresAt":"2024-02-29T12:34:56.007Z","more":1}"#;
        let first = parse_credentials(body, None).expect("intact");
        assert_eq!(first.device, DeviceId(255));
        assert_eq!(first.expires_at, Some(Timestamp(1_709_210_096_007)));
        let next = br#"{"userId":"alice","deviceId":"00000000000000ff","accessToken":"b",
            "refreshToken":"s","expiresAt":1709210096007}"#;
        let next = parse_credentials(next, Some(&first)).expect("intact");
        let expected = Credentials { access_token: "b".into(), refresh_token: "s".into(), ..first };
        assert_eq!(next, expected);
        assert!(parse_credentials(br#"{"accessToken":"b","refreshToken":"s"}"#, None).is_err());
        assert!(!format!("{next:?}").contains("refresh"), "Debug output must not contain tokens");
    }

    #[test]
    fn response_for_another_user_or_device_is_refused() {
        let session = |user: &str, device: u64| {
            let session = serde_json::json!({
                "userId": user, "deviceId": DeviceId(device).to_string(),
                "accessToken": "a", "refreshToken": "r",
            });
            session.to_string().into_bytes()
        };
        let alice = UserId::parse("alice").expect("valid");
        let old = parse_login(&session("alice", 1), &alice).expect("it is hers");
        assert_eq!(parse_login(&session("eve", 1), &alice), Err(RestError::SessionMismatch));
        for forged in [session("alice", 2), session("eve", 1)] {
            assert_eq!(parse_credentials(&forged, Some(&old)), Err(RestError::SessionMismatch));
        }
        assert!(parse_credentials(&session("alice", 1), Some(&old)).is_ok());
    }

    #[test]
    fn only_an_overloaded_response_has_an_overload_delay() {
        let overloaded = http_response(503, r#"{"code":"overloaded","retry_after_ms":500}"#);
        assert_eq!(overload_delay(&overloaded), Some(Duration::from_millis(500)));
        let limited = http_response(429, r#"{"code":"rate_limited","retry_after_ms":500}"#);
        assert_eq!(overload_delay(&limited), None);
        assert_eq!(overload_delay(&http_response(503, "<html>")), None);
    }

    #[test]
    fn error_response_is_a_refusal_even_without_a_problem_document() {
        let error = check_status(http_response(409, r#"{"code":"name_taken","detail":"taken"}"#));
        let error = error.expect_err("refused");
        assert_eq!(error.code(), Some(proto::ProblemCode::NameTaken));
        let error = check_status(http_response(502, "<html>")).expect_err("refused");
        assert_eq!(error.code(), None);
        assert!(error.to_string().contains("http_502"), "{error}");
        assert!(check_status(http_response(204, "")).is_ok());
    }
}
