//! How long the messages of a conversation are retained.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use chat::limits::RETENTION_SECONDS_MAX;

use crate::scalars::ConversationId;

/// The number of seconds in a day.
pub const DAY_SECONDS: u64 = 24 * 3600;
/// Longest retention in days.
pub const RETENTION_DAYS_MAX: u64 = RETENTION_SECONDS_MAX / DAY_SECONDS;

/// How long messages are retained, in either days or seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Retention {
    /// Present if the period is a whole number of days.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 3660, nullable = false)]
    pub days: Option<u64>,
    /// The period in seconds. Present if it is not a whole number of days.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 316224000, nullable = false)]
    pub seconds: Option<u64>,
}

impl From<chat::Retention> for Retention {
    fn from(chat::Retention(seconds): chat::Retention) -> Self {
        if seconds.is_multiple_of(DAY_SECONDS) {
            Self { days: Some(seconds / DAY_SECONDS), seconds: None }
        } else {
            Self { days: None, seconds: Some(seconds) }
        }
    }
}

/// Sets the retention period in either `days` or `seconds`. The other field may be absent or
/// `null`.
///
/// To keep messages forever, give no period, and set at least one of the two fields to `null`
/// explicitly.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
pub struct SetRetentionRequest {
    /// The period in days.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 3660)]
    pub days: Option<Option<u64>>,
    /// The period in seconds.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 316224000)]
    pub seconds: Option<Option<u64>>,
}

/// Distinguishes a field that is `null` from one that is absent.
fn present<'de, D: serde::Deserializer<'de>>(field: D) -> Result<Option<Option<u64>>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// The retention of a conversation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RetentionSetting {
    /// The conversation.
    pub conversation_id: ConversationId,
    /// Null if messages are kept forever.
    #[schema(required)]
    pub retention: Option<Retention>,
}
