//! The queries that read a page of a conversation's messages, or of its changes (such as edits and
//! reactions). They run on a replica of the conversation.

use std::collections::BTreeMap;
use std::sync::Arc;

use chat::{
    CanonicalId, Change, ChangeNumber, ConversationId, Message, MessageId, MessagePatch, Seq,
    UserId,
};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};

use super::scan::{MessageScan, read_change_page};
use super::{
    DeliveryStatuses, Direction, HistoryPage, MessageRange, MessageRef, PagePosition,
    VisibleHistory, beyond_end, visible_history,
};
use crate::problems;
use crate::read::query::{LocalShard, Query, QueryError};
use crate::state::ShardReader;

/// Reads a page of history for a user.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadPage {
    pub(super) user: UserId,
    pub(super) id: ConversationId,
    /// Whether the request identified the conversation by the name of a peer or a group. If so, a
    /// conversation that does not exist is treated as empty.
    pub(super) is_named: bool,
    pub(super) position: PagePosition,
    pub(super) limit: usize,
    pub(super) bytes_max: usize,
    pub(super) with_statuses: bool,
}

/// The answer to [`ReadPage`].
#[derive(Serialize, Deserialize)]
pub(super) struct PageWithStatuses {
    pub(super) page: HistoryPage,
    /// The delivery statuses of the page's messages. Empty unless the query asked for them.
    pub(super) statuses: DeliveryStatuses,
}

impl Query for ReadPage {
    const NAME: &'static str = "history_page";
    const IS_BACKGROUND: bool = true;
    type Output = PageWithStatuses;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let replica: &ShardReader = shard;
        let page = match visible_history(replica, &self.user, self.id)? {
            Some(visible) => PageReader { replica, visible: &visible, query: self }.read_page()?,
            None if self.is_named => empty_page(self.id, &self.position)?,
            None => return Err(Problem::from_code(ProblemCode::NoSuchConversation).into()),
        };
        let statuses = if self.with_statuses {
            DeliveryStatuses::read(replica, &page.messages)?
        } else {
            DeliveryStatuses::default()
        };
        Ok(PageWithStatuses { page, statuses })
    }
}

/// Reads a page of the changes that a user may see.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadChanges {
    pub(super) user: UserId,
    pub(super) id: ConversationId,
    pub(super) after: ChangeNumber,
    pub(super) limit: usize,
}

/// The answer to [`ReadChanges`].
#[derive(Serialize, Deserialize)]
pub(super) struct ChangePage {
    pub(super) changes: Vec<Change>,
    /// The cursor of the next page.
    pub(super) next: Option<ChangeNumber>,
}

impl Query for ReadChanges {
    const NAME: &'static str = "history_changes";
    const IS_BACKGROUND: bool = true;
    type Output = ChangePage;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let visible = visible_history(shard, &self.user, self.id)?
            .ok_or_else(|| Problem::from_code(ProblemCode::NoSuchConversation))?;
        if self.after > visible.last_change {
            return Err(beyond_end("after", visible.last_change.0).into());
        }
        let after = self.after.max(ChangeNumber(visible.changes_from.0.saturating_sub(1)));
        let mut changes = read_change_page(shard, self.id, after, self.limit)?;
        // The reader's membership was checked when the conversation's head was read. Drop the
        // changes that were applied after that, because the reader may have been removed before
        // they happened.
        changes.retain(|change| change.number <= visible.last_change);
        let last = changes.last().map(|change| change.number);
        let next = last.filter(|last| *last < visible.last_change);
        changes.retain(|change| change.kind.seq().is_none_or(|seq| seq >= visible.visible_from));
        Ok(ChangePage { changes, next })
    }
}

/// Returns the page of a direct conversation that has no message yet. A request for the page after
/// or around a message fails with `beyond_end`.
fn empty_page(id: ConversationId, position: &PagePosition) -> Result<HistoryPage, Problem> {
    match position {
        PagePosition::After(None | Some(MessageRef::Seq(Seq(0)))) | PagePosition::Before(_) => {
            Ok(HistoryPage {
                conversation: id,
                kind: None,
                messages: Vec::new(),
                patches: BTreeMap::new(),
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
    replica: &'a ShardReader,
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
                let seq = self.visible.resolve(self.replica, message_ref, "before_id")?;
                if let MessageRef::Id(_) = message_ref {
                    self.visible
                        .check_not_expired(seq)
                        .map_err(|problem| problem.with_field("before_id"))?;
                }
                (Seq(0), seq.min(end), Direction::NewestFirst)
            }
        };
        let after = after.max(Seq(self.visible.visible_from.0.saturating_sub(1)));
        let MessageScan { mut messages, patches, .. } =
            self.scan(after, before, direction, self.query.bytes_max)?;
        if direction == Direction::NewestFirst {
            messages.reverse();
        }
        self.page_of(messages, patches, after)
    }

    /// Reads the message at `seq` with half a page on each side. If one side has fewer messages,
    /// the other side fills the page.
    fn read_around(&self, seq: Seq) -> Result<HistoryPage, Problem> {
        let limit = self.query.limit;
        let bytes_max = self.query.bytes_max / 2;
        let hidden = Seq(self.visible.visible_from.0.saturating_sub(1));
        let from = Seq(seq.0.saturating_sub(1)).max(hidden);
        let end = self.visible.last_seq.next();
        let older = self.scan(hidden, from.next().min(end), Direction::NewestFirst, bytes_max)?;
        let newer = self.scan(from, end, Direction::OldestFirst, bytes_max)?;
        let older_count = older.messages.len().min((limit / 2).max(limit - newer.messages.len()));
        let mut messages: Vec<Message> = older.messages.into_iter().take(older_count).collect();
        messages.reverse();
        messages.extend(newer.messages.into_iter().take(limit - older_count));
        // Messages may have expired between the two scans, leaving a gap. A page must not skip any
        // message, so keep only the messages after the gap.
        if let Some(gap) = messages.windows(2).position(|pair| pair[0].seq.next() != pair[1].seq) {
            messages.drain(..=gap);
        }
        let patches = older.patches.into_iter().chain(newer.patches);
        let patches = patches
            .filter(|(seq, _)| messages.binary_search_by_key(seq, |kept| kept.seq).is_ok())
            .collect();
        self.page_of(messages, patches, hidden)
    }

    /// Builds the page of `messages`, which are in ascending order and above `after`.
    ///
    /// There may be a gap between `after` and the first message, because messages may have expired
    /// since the conversation's head was read. The page then reports the messages in the gap as
    /// expired too.
    fn page_of(
        &self,
        messages: Vec<Message>,
        patches: BTreeMap<Seq, MessagePatch>,
        after: Seq,
    ) -> Result<HistoryPage, Problem> {
        let mut page = HistoryPage { messages, patches, ..self.visible.empty_page() };
        let preceding = page.messages.first().map_or(page.last_seq, |first| Seq(first.seq.0 - 1));
        if preceding > after {
            let expired = self.replica.expired_up_to(self.visible.id);
            let expired = expired.map_err(|error| problems::from_store(&error))?.min(preceding);
            page.expired = page.expired.max(expired);
            page.visible_from = page.visible_from.max(expired.next());
        }
        Ok(page)
    }

    /// Reads up to a page of the messages between `after` and `before`, both exclusive.
    fn scan(
        &self,
        after: Seq,
        before: Seq,
        direction: Direction,
        bytes_max: usize,
    ) -> Result<MessageScan, Problem> {
        let range =
            MessageRange { after, before: Some(before), limit: self.query.limit, direction };
        let VisibleHistory { id, has_patches, .. } = *self.visible;
        MessageScan::read_page(self.replica, id, range, has_patches, bytes_max)
            .map_err(|error| problems::from_store(&error))
    }

    /// Like [`VisibleHistory::resolve`], but rejects a sequence that was never assigned.
    fn resolve_existing_seq(&self, message_ref: &MessageRef, field: &str) -> Result<Seq, Problem> {
        let seq = self.visible.resolve(self.replica, message_ref, field)?;
        if seq > self.visible.last_seq {
            Err(beyond_end(field, self.visible.last_seq.0))
        } else {
            Ok(seq)
        }
    }
}

impl VisibleHistory {
    /// Returns a page of this history without messages.
    pub fn empty_page(&self) -> HistoryPage {
        HistoryPage {
            conversation: self.id,
            kind: Some(Arc::clone(&self.kind)),
            messages: Vec::new(),
            patches: BTreeMap::new(),
            last_seq: self.last_seq,
            visible_from: self.visible_from,
            expired: self.expired.1,
        }
    }

    /// Resolves a message reference to its sequence. `field` names the parameter in errors.
    pub fn resolve(
        &self,
        replica: &ShardReader,
        message_ref: &MessageRef,
        field: &str,
    ) -> Result<Seq, Problem> {
        let name = match message_ref {
            MessageRef::Seq(seq) => return Ok(*seq),
            MessageRef::Id(name) => name,
        };
        if let Ok(canonical) = name.parse::<CanonicalId>()
            && canonical.conversation == self.id
        {
            return Ok(canonical.seq);
        }
        let invalid =
            |detail: String| Problem::new(ProblemCode::InvalidRequest, detail).with_field(field);
        let id = MessageId::parse(name).map_err(|error| invalid(format!("{field} {error}")))?;
        let matches =
            replica.dedup_records(self.id, &id).map_err(|error| problems::from_store(&error))?;
        // Also accept the id of a message that has expired. A client that had read up to that
        // message can then continue after it.
        let mut candidates = matches.iter().filter(|(_, found)| found.seq() >= self.expired.0);
        match (candidates.next(), candidates.next()) {
            (Some((_, found)), None) => Ok(found.seq()),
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
