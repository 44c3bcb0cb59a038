//! The body of every error response. The node writes it with `proto::Problem::to_json`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An error, as defined by RFC 9457.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// A URI that identifies the kind of problem.
    #[schema(max_length = 128)]
    pub r#type: String,
    /// A short description of the kind of problem.
    #[schema(max_length = 256)]
    pub title: String,
    /// The HTTP status.
    #[schema(minimum = 400, maximum = 599)]
    pub status: u16,
    /// What went wrong in this case.
    pub detail: String,
    /// A stable identifier of the kind of problem.
    pub code: String,
    /// Whether the same request may succeed later.
    pub retryable: bool,
    /// How long to wait before a retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub retry_after_ms: Option<u64>,
    /// The limit or position that the request should have respected. For example, it is the next
    /// order number for `out_of_order`, the last sequence for `beyond_end`, and the quota for
    /// `quota_exceeded`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub expected: Option<u64>,
    /// If an import was refused, the number of the line that caused it, counting from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub line: Option<u64>,
    /// The field or parameter that is invalid.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256, nullable = false)]
    pub field: Option<String>,
    /// The value of the response's `X-Request-Id` header.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 128, nullable = false)]
    pub request_id: Option<String>,
}
