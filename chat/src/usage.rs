//! The bytes that a user stores in a conversation. `conversation/usage.rs` counts them.

use serde::{Deserialize, Serialize};

use crate::limits::{USAGE_STEP_BYTES_MAX, USAGE_STEP_BYTES_MIN};
use crate::number::Timestamp;

/// The bytes that one user stores in one conversation, at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    /// The bytes charged to the user.
    pub bytes: u64,
    /// When `bytes` last changed. This time serves as the version of the report, and increases
    /// strictly.
    ///
    /// A counter would not work as a version: it could repeat a value after a restore from a backup
    /// has rolled the conversation back.
    pub changed_at: Timestamp,
}

/// One user's storage usage in a conversation, and how much of it has been reported to the user's
/// shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The current byte count.
    pub current: UsageReport,
    /// The bytes in the last report to the user's shard.
    pub reported: u64,
}

impl Usage {
    /// Returns whether the count has changed enough since the last report to be reported again.
    ///
    /// The threshold for an increase is a sixteenth of the reported bytes, clamped to a lower and
    /// an upper bound. The threshold for a decrease is always the lower bound, so that a user who
    /// deletes content can soon write again.
    pub(crate) fn is_report_due(&self) -> bool {
        match self.current.bytes.checked_sub(self.reported) {
            Some(up) => {
                up >= (self.reported / 16).clamp(USAGE_STEP_BYTES_MIN, USAGE_STEP_BYTES_MAX)
            }
            None => self.reported - self.current.bytes >= USAGE_STEP_BYTES_MIN,
        }
    }
}
