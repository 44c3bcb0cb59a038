//! A user's block list.

use super::result::{accepted, no_op, refused};
use crate::event::{UserApplyResult, UserWriteSet};
use crate::id::UserId;
use crate::limits::BLOCKS_MAX;
use crate::number::Timestamp;
use crate::outcome::Refusal;
use crate::state::{BlockListEntry, User};

/// Maximum number of entries in a block list.
///
/// The limit that users see is [`BLOCKS_MAX`], which is checked before a block is proposed. This
/// limit is higher, because concurrent blocks can all pass that check, and because a block that was
/// lifted keeps its entry.
const ENTRIES_MAX: usize = 2 * BLOCKS_MAX;

pub(super) fn list_block(
    user: &mut User,
    at: Timestamp,
    other: &UserId,
    entry: BlockListEntry,
) -> UserApplyResult {
    let mut writes = UserWriteSet::default();
    match user.blocks.get(other) {
        Some(listed) if listed.changed_at >= entry.changed_at => return no_op(at),
        None if user.blocks.len() >= ENTRIES_MAX => {
            let lifted = user.blocks.iter().filter(|(_, entry)| !entry.blocked);
            let Some((oldest, _)) = lifted.min_by_key(|(_, entry)| entry.changed_at) else {
                return if entry.blocked {
                    refused(Refusal::TooManyBlocks { limit: BLOCKS_MAX as u64 })
                } else {
                    no_op(at)
                };
            };
            let oldest = oldest.clone();
            user.blocks.remove(&oldest);
            writes.blocks.insert(oldest);
        }
        Some(_) | None => {}
    }
    if entry.blocked {
        user.list.refund_additions_of(other);
    }
    user.blocks.insert(other.clone(), entry);
    writes.blocks.insert(other.clone());
    accepted(at, None, writes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AccountOrigin, Outcome, UserCommand, apply_user};

    #[test]
    fn full_block_list_evicts_only_lifted_blocks() {
        let mut state = None;
        let at = Timestamp(1);
        let origin = AccountOrigin::Password;
        let create = UserCommand::Create { password_hash: String::new(), origin };
        apply_user(&mut state, at, &create, false);
        let mut user = state.expect("created");
        let name = |number: usize| UserId::parse(&format!("u{number}")).expect("valid");
        let mut set = |number, blocked, version| {
            let entry = BlockListEntry { blocked, changed_at: Timestamp(version) };
            list_block(&mut user, at, &name(number), entry)
        };
        (0..ENTRIES_MAX).for_each(|number| drop(set(number, true, 1)));
        let full = Outcome::Refused(Refusal::TooManyBlocks { limit: BLOCKS_MAX as u64 });
        assert_eq!(set(ENTRIES_MAX, true, 1).outcome, full);
        set(5, false, 2);
        assert!(set(5, true, 1).writes.blocks.is_empty(), "a delayed update is ignored");
        assert_eq!(set(ENTRIES_MAX, true, 1).writes.blocks, [name(5), name(ENTRIES_MAX)].into());
    }
}
