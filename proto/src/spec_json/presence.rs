//! Presence in the JSON protocol. A client sends `{"connection_id","watch":{"users":[…]}}` and
//! receives `{"connection_id","presence":[…]}`.

use std::collections::BTreeSet;

use chat::{Timestamp, UserId};
use serde_json::Value;

use super::item::{self, JsonError};
use super::writer::JsonWriter;
use crate::Problem;

/// Parses the list of users to watch. Its length is not checked here.
pub(super) fn parse_watch(value: Value) -> Result<BTreeSet<UserId>, JsonError> {
    let Some(mut fields) = item::fields(value) else {
        return Err(JsonError::new("watch", "must be an object"));
    };
    let Some(Value::Array(users)) = fields.remove("users") else {
        return Err(JsonError::new("users", "must be a list"));
    };
    let user = |value| match value {
        Value::String(name) => item::valid_id("users", UserId::parse(&name)),
        _ => Err(JsonError::new("users", "must be a list of strings")),
    };
    users.into_iter().map(user).collect()
}

/// One user's entry in a presence frame.
#[derive(Debug, Clone, PartialEq)]
pub enum PresenceItem {
    /// Whether the user is online, and the time of the last activity if there was any.
    Status(bool, Option<Timestamp>),
    /// The client may not see this user's presence.
    Refused(Problem),
}

/// Returns
/// `{"connection_id","presence":[{"userId","online","lastSeen"}]}`. A refused user has an `error`
/// object instead of the status.
pub fn presence_frame<'a>(
    connection_id: &str,
    items: impl IntoIterator<Item = (&'a UserId, PresenceItem)>,
) -> String {
    let mut out = JsonWriter::with_capacity(256);
    out.open(b'{');
    out.key("connection_id");
    out.string(connection_id);
    out.key("presence");
    out.open(b'[');
    for (user, item) in items {
        out.open(b'{');
        out.key("userId");
        out.string(user.as_str());
        match item {
            PresenceItem::Status(online, last_seen) => {
                out.key("online");
                out.boolean(online);
                out.key("lastSeen");
                match last_seen {
                    Some(at) => out.timestamp(at),
                    None => out.null(),
                }
            }
            PresenceItem::Refused(problem) => {
                out.key("error");
                out.json(&problem.to_error_object());
            }
        }
        out.close(b'}');
    }
    out.close(b']');
    out.close(b'}');
    out.finish()
}
