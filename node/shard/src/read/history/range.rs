//! Ranges of messages, and the part of a conversation's history that a member may see.

use chat::{ChangeNumber, ConversationKind, HistoryVisibility, Member, Seq};

/// The order in which messages are read, which also decides from which end the limit counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// By ascending sequence number.
    OldestFirst,
    /// By descending sequence number.
    NewestFirst,
}

/// A range of messages to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageRange {
    /// The exclusive lower bound.
    pub after: Seq,
    /// The exclusive upper bound.
    ///
    /// A read on behalf of a user first checks that the user is a member. It must then stop at the
    /// message that was the last one at the time of that check, for two reasons:
    ///
    /// - Later messages may have been sent after the user was removed.
    /// - Installing a snapshot writes the messages before the other rows, so the stored messages
    ///   may be newer than the membership that was checked.
    pub before: Option<Seq>,
    /// The most messages to read.
    pub limit: usize,
    /// From which end they are read.
    pub direction: Direction,
}

impl MessageRange {
    /// Returns the range of the first `limit` messages after `after`.
    pub fn after(after: Seq, limit: usize) -> Self {
        Self { after, before: None, limit, direction: Direction::OldestFirst }
    }

    /// Returns the range that contains only `seq`.
    pub fn single(seq: Seq) -> Self {
        let after = Seq(seq.0.saturating_sub(1));
        let before = Some(seq.next());
        Self { after, before, limit: 1, direction: Direction::OldestFirst }
    }
}

/// Returns the number of the first change (such as an edit or a new member) that `member` may see.
///
/// In a group that hides the history from before a member joined, that is the change that added
/// `member`. A later change may still concern a message from before they joined. The caller must
/// hide such changes itself.
pub fn changes_visible_from(kind: &ConversationKind, member: &Member) -> ChangeNumber {
    match kind {
        ConversationKind::Group { history: HistoryVisibility::SinceJoin, .. } => {
            member.joined_change
        }
        ConversationKind::Group { history: HistoryVisibility::All, .. }
        | ConversationKind::Direct { .. } => ChangeNumber(0),
    }
}
