//! Maintains the index of each thread's replies, and the reply count in the patch of the thread's
//! first message. Both include only the replies whose content has not been erased.

use bytes::Bytes;
use chat::{ConversationHead, Message};
use proto::keys;
use raft::FatalError;
use store::tables::Tables;

use super::pending_batch::PendingBatch;
use super::prefetch::read_patch;

/// Updates the thread of `message`. If `exists` is set, the message has just been stored. Otherwise
/// its content has just been erased.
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
    // Update the reply count only if the thread's first message has not expired. An expired message
    // has no patch to store the count in.
    if root > head.expired {
        let mut patch = read_patch(tables, pending, id, root)?;
        patch.replies = patch.replies.saturating_add_signed(if exists { 1 } else { -1 });
        pending.put_patch(id, root, patch);
    }
    Ok(())
}
