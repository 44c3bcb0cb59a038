//! Axum extractors for JSON bodies, path parameters and query parameters.
//!
//! Bodies and query strings are deserialized into the types of `api_types`. An error names the
//! invalid field.

use std::error::Error as _;

use api_types::frames::whole_number;
use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts as RequestParts;
use bytes::Bytes;
use chat::{GroupId, UserId};
use futures::stream::{BoxStream, StreamExt as _, TryStreamExt as _};
use proto::{Problem, ProblemCode};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use serde_path_to_error::Segment;
use transport::client_listener::REQUEST_BODY_BYTES_MAX as BODY_BYTES_MAX;

use super::problems::ApiError;

const _: () = assert!(
    BODY_BYTES_MAX > chat::limits::MEMBERS_MAX * (chat::limits::ID_BYTES_MAX + 4) + (16 << 10),
    "the largest group must fit in one request, with room for its other fields"
);

/// Builds an `invalid_request` problem for `field`, with the detail `"{field} {reason}"`.
pub fn invalid_field(field: &str, reason: impl std::fmt::Display) -> Problem {
    Problem::new(ProblemCode::InvalidRequest, format!("{field} {reason}")).with_field(field)
}

pub(crate) fn parse_user_id(field: &str, text: &str) -> Result<UserId, Problem> {
    UserId::parse(text).map_err(|error| invalid_field(field, error))
}

/// Parses an id that a person chose for a new user or group.
pub(crate) fn parse_chosen_id(field: &str, text: &str) -> Result<UserId, Problem> {
    UserId::parse_chosen(text).map_err(|error| invalid_field(field, error))
}

pub(crate) fn parse_group_id(field: &str, text: &str) -> Result<GroupId, Problem> {
    GroupId::parse(text).map_err(|error| invalid_field(field, error))
}

/// A request body as a stream of chunks.
pub(crate) type BodyChunks = BoxStream<'static, Result<Bytes, Problem>>;

/// Carries the reason why a request was refused while its body was being read.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.detail)]
pub(crate) struct BodyError(pub(crate) Problem);

/// Streams `body`.
///
/// If the body breaks off or stalls, the stream ends with an `invalid_request` problem. If it
/// exceeds a limit, or its credential stops being valid while it is read, the stream ends with the
/// corresponding problem.
pub(crate) fn body_chunks(body: Body) -> BodyChunks {
    let to_problem = |error: axum::Error| {
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        if let Some(BodyError(refusal)) = causes.find_map(|cause| cause.downcast_ref()) {
            return refusal.clone();
        }
        let detail = format!("the request body is incomplete: {error}");
        Problem::new(ProblemCode::InvalidRequest, detail)
    };
    body.into_data_stream().map_err(to_problem).boxed()
}

pub(crate) fn body_too_large(bytes_max: usize) -> Problem {
    let detail = format!("the request body must be at most {bytes_max} bytes");
    Problem::new(ProblemCode::TooLarge, detail).with_expected(bytes_max as u64)
}

/// Reads a whole body.
///
/// # Errors
/// `too_large` above `bytes_max`, or as for [`body_chunks`].
pub(crate) async fn read_body(body: Body, bytes_max: usize) -> Result<Vec<u8>, Problem> {
    let mut bytes = Vec::new();
    read_body_into(body, bytes_max, &mut bytes).await.map(|()| bytes)
}

/// Reads the body into `bytes`. The chunks are copied, because keeping a chunk may keep a much
/// larger connection buffer allocated.
async fn read_body_into(body: Body, bytes_max: usize, bytes: &mut Vec<u8>) -> Result<(), Problem> {
    let mut chunks = body_chunks(body);
    while let Some(chunk) = chunks.try_next().await? {
        if bytes.len() + chunk.len() > bytes_max {
            return Err(body_too_large(bytes_max));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(())
}

const BODY: &str = "the request body";

fn not_an_object(subject: &str) -> Problem {
    Problem::new(ProblemCode::InvalidRequest, format!("{subject} must be a JSON object"))
}

/// A request body as an untyped JSON object. Use it if the body's type depends on one of its
/// fields, and use [`ApiJson`] otherwise.
#[derive(Debug)]
pub(crate) struct JsonObject(Map<String, Value>);

impl JsonObject {
    /// Parses `text` as a JSON object. Error messages refer to the text as `subject`.
    pub(crate) fn from_slice(subject: &str, text: &[u8]) -> Result<Self, Problem> {
        match proto::json::parse(text) {
            Ok(Value::Object(mut fields)) => {
                // Replace the parsed `custom` field with its original JSON text, because it must be
                // returned unchanged. See `api_types::scalars::Custom`.
                if let Some(custom) = fields.get_mut("custom").filter(|custom| !custom.is_null()) {
                    *custom = proto::json::raw_field(text, "custom").unwrap_or_default().into();
                }
                Ok(Self(fields))
            }
            Ok(_) => Err(not_an_object(subject)),
            Err(error) => {
                let detail = format!("{subject} is not valid JSON: {error}");
                Err(Problem::new(ProblemCode::InvalidRequest, detail))
            }
        }
    }

    /// Returns a field if it is a string.
    pub(crate) fn text(&self, field: &str) -> Option<&str> {
        self.0.get(field)?.as_str()
    }

    /// Returns whether a field is present and not null.
    pub(crate) fn has(&self, field: &str) -> bool {
        self.0.get(field).is_some_and(|value| !value.is_null())
    }

    /// Returns the fields, for a body that has a parser of its own.
    pub(crate) fn into_fields(self) -> Map<String, Value> {
        self.0
    }

    /// Deserializes the body into `T`, as [`ApiJson`] does.
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        deserialize_fields(self.0.clone())
    }

    /// Like [`Self::parse`], without a copy.
    pub(crate) fn into_type<T: DeserializeOwned>(self) -> Result<T, Problem> {
        deserialize_fields(self.0)
    }
}

impl<S: Send + Sync> FromRequest<S> for JsonObject {
    type Rejection = ApiError;

    async fn from_request(request: Request, _state: &S) -> Result<Self, ApiError> {
        let mut body = Vec::new();
        let read = read_body_into(request.into_body(), BODY_BYTES_MAX, &mut body).await;
        // If the body is a JSON array, report that even if the body is also too large. Reporting
        // `too_large` would mislead the client, because a shorter array would be rejected too.
        if body.trim_ascii_start().starts_with(b"[") {
            return Err(not_an_object(BODY).into());
        }
        read?;
        // An empty body is equivalent to `{}`.
        Ok(if body.is_empty() { Self(Map::new()) } else { Self::from_slice(BODY, &body)? })
    }
}

/// A JSON object body, deserialized into `T`. An empty body is equivalent to `{}`, and a missing or
/// mistyped field is reported with its name.
#[derive(Debug)]
pub struct ApiJson<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for ApiJson<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let JsonObject(fields) = JsonObject::from_request(request, state).await?;
        Ok(Self(deserialize_fields(fields)?))
    }
}

/// Query parameters, deserialized into `T`. If a parameter is repeated, its first value is used.
///
/// Every value arrives as a string, so fields of other types must be deserialized with the
/// functions in [`api_types::query`].
#[derive(Debug)]
pub struct ApiQuery<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for ApiQuery<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut RequestParts, state: &S) -> Result<Self, ApiError> {
        let query = Query::<Vec<(String, String)>>::from_request_parts(parts, state).await;
        let Query(pairs) = query.map_err(|error| {
            Problem::new(ProblemCode::InvalidRequest, format!("invalid query string: {error}"))
        })?;
        let fields = pairs.into_iter().rev().map(|(name, value)| (name, Value::String(value)));
        Ok(Self(deserialize_fields(fields.collect())?))
    }
}

/// Deserializes the fields of a request. The problem names the top-level field that is invalid.
fn deserialize_fields<T: DeserializeOwned>(fields: Map<String, Value>) -> Result<T, Problem> {
    let mut object = Value::Object(fields);
    normalize_integers(&mut object);
    serde_path_to_error::deserialize(object).map_err(|error| {
        let message = error.inner().to_string();
        let missing = message.strip_prefix("missing field `").and_then(|it| it.strip_suffix('`'));
        let mut path = error.path().iter();
        match (path.next(), missing) {
            (Some(Segment::Map { key }), _) if path.next().is_some() => {
                let reason = type_error_reason(&message);
                invalid_field(&error.path().to_string(), reason).with_field(key.as_str())
            }
            (Some(Segment::Map { key }), _) => invalid_field(key, type_error_reason(&message)),
            (_, Some(field)) => invalid_field(field, "is required"),
            (_, None) => Problem::new(ProblemCode::InvalidRequest, message),
        }
    })
}

/// Replaces numbers such as `5.0` with integers, which JSON Schema considers them to be.
fn normalize_integers(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(normalize_integers),
        Value::Array(items) => items.iter_mut().for_each(normalize_integers),
        _ => {
            if let Some(integer) = whole_number(value) {
                *value = integer.into();
            }
        }
    }
}

/// Rewords a serde error so that it can follow a field name. Leaves out the rejected value, which
/// may be a secret.
fn type_error_reason(message: &str) -> String {
    if message.starts_with("invalid type: null") {
        return "is required".to_owned();
    }
    if message.starts_with("unknown field") {
        return "is not a known field".to_owned();
    }
    let Some((_, expected)) = message.rsplit_once(", expected ") else { return message.to_owned() };
    let expected = match expected {
        "a boolean" => "true or false",
        "string or map" => "a string",
        "a sequence" => "an array",
        "u64" | "usize" => "a non-negative integer",
        "u32" => "an integer from 0 to 2^32 - 1",
        "u16" => "an integer from 0 to 65535",
        "u8" => "an integer from 0 to 255",
        other if other.starts_with("struct ") => "an object",
        other => other,
    };
    format!("must be {}", expected.replace('`', ""))
}

/// Extracts the route's only path parameter, percent-decoded.
pub struct PathParam(pub String);

impl<S: Send + Sync> FromRequestParts<S> for PathParam {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut RequestParts, state: &S) -> Result<Self, ApiError> {
        let path = Path::<String>::from_request_parts(parts, state).await;
        let Path(segment) = path.map_err(|error| {
            Problem::new(ProblemCode::InvalidRequest, format!("invalid path: {error}"))
        })?;
        Ok(Self(segment))
    }
}

/// Extracts the route's two path parameters, percent-decoded.
pub(crate) struct PathParams(pub(crate) String, pub(crate) String);

impl<S: Send + Sync> FromRequestParts<S> for PathParams {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut RequestParts, state: &S) -> Result<Self, ApiError> {
        let path = Path::<(String, String)>::from_request_parts(parts, state).await;
        let Path((first, second)) = path.map_err(|error| {
            Problem::new(ProblemCode::InvalidRequest, format!("invalid path: {error}"))
        })?;
        Ok(Self(first, second))
    }
}
