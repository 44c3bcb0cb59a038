//! Maintains the index of each thread's replies, and their number in its first message's patch. Both
//! are derived from the messages that have content.

use bytes::Bytes;
use chat::{ConversationHead, Message};
use proto::keys;
use raft::FatalError;
use store::tables::Tables;

use super::pending_batch::PendingBatch;
use super::prefetch::read_patch;

/// Records that `message` was stored if `exists`, and otherwise that its content was erased.
pub(super) fn record_reply(
    tables: &dyn Tables,
    pending: &mut PendingBatch,
    head: &ConversationHead,
    message: &Message,
    exists: bool,
) -> Result<(), FatalError> {
    let id = message.conversation;
    let Some(root) = message.body.thread else { return Ok(()) };
    pending.uncached_rows.insert(keys::reply(id, root, message.seq), exists.then(Bytes::new));
    // An expired message has no patch.
    if root > head.expired {
        let mut patch = read_patch(tables, pending, id, root)?;
        patch.replies = patch.replies.saturating_add_signed(if exists { 1 } else { -1 });
        pending.put_patch(id, root, patch);
    }
    Ok(())
}
