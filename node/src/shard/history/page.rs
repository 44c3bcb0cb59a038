//! The queries that read a page of messages or of changes on a replica of the conversation.
//!
//! A page can be larger than a response between nodes. The replica then returns its first part, and
//! the [`HistoryReader`](super::HistoryReader) asks for the rest.

use std::collections::BTreeMap;
use std::sync::Arc;

use chat::{
    CanonicalId, Change, ChangeNumber, ConversationId, Message, MessageId, Overlay, Seq, UserId,
};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};

use super::batch::part_len;
use super::{
    DeliveryStatuses, Direction, HistoryPage, MessageRange, MessageRef, PagePosition, Replica,
    VisibleHistory, beyond_end, visible_history,
};
use crate::shard::problems;
use crate::shard::query::{HeldShard, Query, QueryError};

/// Reads a page of history for a user.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadPage {
    pub(super) user: UserId,
    pub(super) id: ConversationId,
    /// Whether the user named a peer or a group. A missing conversation is then an empty one.
    pub(super) is_named: bool,
    pub(super) position: PagePosition,
    pub(super) limit: usize,
    pub(super) bytes_max: Option<usize>,
    pub(super) with_statuses: bool,
}

/// A page, or as many of its first messages as fit a response.
#[derive(Serialize, Deserialize)]
pub(super) struct PagePart {
    pub(super) page: HistoryPage,
    /// The number of messages at the end of the page that were left out.
    pub(super) omitted: usize,
    /// Covers the omitted messages too. Empty unless it was asked for.
    pub(super) statuses: DeliveryStatuses,
}

impl Query for ReadPage {
    const NAME: &'static str = "history_page";
    type Output = PagePart;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &HeldShard) -> Result<PagePart, QueryError> {
        let replica: &dyn Replica = &**shard;
        let mut page = match visible_history(replica, &self.user, self.id)? {
            Some(visible) => PageReader { replica, visible: &visible, query: self }.read_page()?,
            None if self.is_named => empty_page(self.id, &self.position)?,
            None => return Err(Problem::from_code(ProblemCode::NoSuchConversation).into()),
        };
        let statuses = match self.with_statuses {
            true => DeliveryStatuses::read(replica, &page.messages)?,
            false => DeliveryStatuses::default(),
        };
        let omitted = truncate_to_part(&mut page.messages, &mut page.overlays);
        Ok(PagePart { page, omitted, statuses })
    }
}

/// Keeps the first of `messages`, which are ascending, that fit a response with their overlays.
/// Returns how many were dropped.
pub(super) fn truncate_to_part(
    messages: &mut Vec<Message>,
    overlays: &mut BTreeMap<Seq, Overlay>,
) -> usize {
    let kept = part_len(messages.iter().map(|message| (message, overlays.get(&message.seq))));
    let dropped = messages.len() - kept;
    if let Some(first_dropped) = messages.get(kept) {
        overlays.retain(|seq, _| *seq < first_dropped.seq);
    }
    messages.truncate(kept);
    dropped
}

/// Reads a page of the changes that a user may see.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadChanges {
    pub(super) user: UserId,
    pub(super) id: ConversationId,
    pub(super) after: ChangeNumber,
    pub(super) limit: usize,
}

/// A page of changes, or as many of its first changes as fit a response.
#[derive(Serialize, Deserialize)]
pub(super) struct ChangesPart {
    pub(super) changes: Vec<Change>,
    /// The number of changes at the end of the page that were left out.
    pub(super) omitted: usize,
    /// The cursor for the page after the whole one.
    pub(super) next: Option<ChangeNumber>,
}

impl Query for ReadChanges {
    const NAME: &'static str = "history_changes";
    type Output = ChangesPart;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &HeldShard) -> Result<ChangesPart, QueryError> {
        let visible = visible_history(&**shard, &self.user, self.id)?
            .ok_or_else(|| Problem::from_code(ProblemCode::NoSuchConversation))?;
        if self.after > visible.last_change {
            return Err(beyond_end("after", visible.last_change.0).into());
        }
        let after = self.after.max(ChangeNumber(visible.changes_from.0.saturating_sub(1)));
        let mut changes = shard.changes(self.id, after, self.limit)?;
        // Membership was checked against the head, so drop changes applied since: the reader may
        // have been removed by then.
        changes.retain(|change| change.number <= visible.last_change);
        let last = changes.last().map(|change| change.number);
        let next = last.filter(|last| *last < visible.last_change);
        changes.retain(|change| change.kind.seq().is_none_or(|seq| seq >= visible.visible_from));
        let kept = part_len(changes.iter());
        let omitted = changes.len() - kept;
        changes.truncate(kept);
        Ok(ChangesPart { changes, omitted, next })
    }
}

/// The page of a direct conversation that has no message yet. No cursor into it is valid.
fn empty_page(id: ConversationId, position: &PagePosition) -> Result<HistoryPage, Problem> {
    match position {
        PagePosition::After(None | Some(MessageRef::Seq(Seq(0)))) | PagePosition::Before(_) => {
            Ok(HistoryPage {
                conversation: id,
                kind: None,
                messages: Vec::new(),
                overlays: BTreeMap::new(),
                last_seq: Seq(0),
                visible_from: Seq(1),
                expired: Seq(0),
            })
        }
        PagePosition::After(Some(_)) => Err(beyond_end("after_id", 0)),
        PagePosition::Around(_) => Err(beyond_end("around_id", 0)),
    }
}

/// Reads one page of the history that a user may see.
struct PageReader<'a> {
    replica: &'a dyn Replica,
    visible: &'a VisibleHistory,
    query: &'a ReadPage,
}

impl PageReader<'_> {
    fn read_page(&self) -> Result<HistoryPage, Problem> {
        let end = self.visible.last_seq.next();
        let (after, before, direction) = match &self.query.position {
            PagePosition::After(None) => (Seq(0), end, Direction::OldestFirst),
            PagePosition::After(Some(message_ref)) => {
                (self.resolve_existing_seq(message_ref, "after_id")?, end, Direction::OldestFirst)
            }
            PagePosition::Around(message_ref) => {
                let seq = self.resolve_existing_seq(message_ref, "around_id")?;
                self.visible
                    .check_not_expired(seq)
                    .map_err(|problem| problem.with_field("around_id"))?;
                return self.read_around(seq);
            }
            PagePosition::Before(message_ref) => {
                let seq = self.resolve_seq(message_ref, "before_id")?;
                if let MessageRef::Id(_) = message_ref {
                    self.visible
                        .check_not_expired(seq)
                        .map_err(|problem| problem.with_field("before_id"))?;
                }
                (Seq(0), seq.min(end), Direction::NewestFirst)
            }
        };
        let after = after.max(Seq(self.visible.visible_from.0.saturating_sub(1)));
        let limit = self.query.limit;
        let span = MessageRange { after, before: Some(before), limit, direction };
        let mut messages = self
            .replica
            .messages(self.visible.id, span)
            .map_err(|error| problems::from_store(&error))?;
        if let Some(bytes_max) = self.query.bytes_max {
            self.truncate_to_bytes(&mut messages, bytes_max)?;
        }
        if direction == Direction::NewestFirst {
            messages.reverse();
        }
        self.build_page(messages)
    }

    /// Reads the message at `seq` with half a page on each side. If one side has fewer messages,
    /// the other side fills the page.
    fn read_around(&self, seq: Seq) -> Result<HistoryPage, Problem> {
        let limit = self.query.limit;
        let read = |after: Seq, before: Seq, direction: Direction| {
            let span = MessageRange { after, before: Some(before), limit, direction };
            self.replica
                .messages(self.visible.id, span)
                .map_err(|error| problems::from_store(&error))
        };
        let hidden = Seq(self.visible.visible_from.0.saturating_sub(1));
        let from = Seq(seq.0.saturating_sub(1)).max(hidden);
        let end = self.visible.last_seq.next();
        let mut older = read(hidden, from.next().min(end), Direction::NewestFirst)?;
        let mut newer = read(from, end, Direction::OldestFirst)?;
        if let Some(bytes_max) = self.query.bytes_max {
            self.truncate_to_bytes(&mut older, bytes_max / 2)?;
            self.truncate_to_bytes(&mut newer, bytes_max / 2)?;
        }
        let half = limit / 2;
        let older_count = older.len().min(half.max(limit.saturating_sub(newer.len())));
        let mut messages: Vec<Message> = older.into_iter().take(older_count).collect();
        messages.reverse();
        messages.extend(newer.into_iter().take(limit - older_count));
        self.build_page(messages)
    }

    /// Truncates `messages` to at most `bytes_max` bytes including overlays, but keeps at least
    /// one.
    fn truncate_to_bytes(
        &self,
        messages: &mut Vec<Message>,
        bytes_max: usize,
    ) -> Result<(), Problem> {
        let overlays = self.visible.overlays(self.replica, messages)?;
        let mut bytes = 0;
        let fits = |message: &Message| {
            bytes +=
                message.body.byte_len() + overlays.get(&message.seq).map_or(0, Overlay::byte_len);
            bytes <= bytes_max
        };
        let count = messages.iter().map(fits).take_while(|fits| *fits).count();
        messages.truncate(count.max(1));
        Ok(())
    }

    fn build_page(&self, messages: Vec<Message>) -> Result<HistoryPage, Problem> {
        let overlays = self.visible.overlays(self.replica, &messages)?;
        Ok(HistoryPage {
            conversation: self.visible.id,
            kind: Some(Arc::clone(&self.visible.kind)),
            messages,
            overlays,
            last_seq: self.visible.last_seq,
            visible_from: self.visible.visible_from,
            expired: self.visible.expired.1,
        })
    }

    /// Like [`Self::resolve_seq`], but rejects a sequence that was never assigned.
    fn resolve_existing_seq(&self, message_ref: &MessageRef, field: &str) -> Result<Seq, Problem> {
        let seq = self.resolve_seq(message_ref, field)?;
        if seq > self.visible.last_seq {
            Err(beyond_end(field, self.visible.last_seq.0))
        } else {
            Ok(seq)
        }
    }

    /// Resolves a message reference to its sequence. `field` names the parameter in errors.
    fn resolve_seq(&self, message_ref: &MessageRef, field: &str) -> Result<Seq, Problem> {
        let name = match message_ref {
            MessageRef::Seq(seq) => return Ok(*seq),
            MessageRef::Id(name) => name,
        };
        if let Ok(canonical) = name.parse::<CanonicalId>()
            && canonical.conversation == self.visible.id
        {
            return Ok(canonical.seq);
        }
        let invalid =
            |detail: String| Problem::new(ProblemCode::InvalidRequest, detail).with_field(field);
        let id = MessageId::parse(name).map_err(|error| invalid(format!("{field} {error}")))?;
        let matches = self
            .replica
            .locate_message(self.visible.id, &id)
            .map_err(|error| problems::from_store(&error))?;
        // Expired messages still resolve, so that a client that read up to one can continue after
        // it.
        let mut candidates = matches.iter().filter(|found| found.seq >= self.visible.expired.0);
        match (candidates.next(), candidates.next()) {
            (Some(found), None) => Ok(found.seq),
            (Some(_), Some(_)) => {
                let detail = "several devices used this messageId in this conversation; use the \
                     canonicalId";
                Err(Problem::new(ProblemCode::AmbiguousId, detail).with_field(field))
            }
            (None, _) => {
                let detail = format!("{field} does not match any message in this conversation");
                Err(Problem::new(ProblemCode::NotFound, detail).with_field(field))
            }
        }
    }
}
