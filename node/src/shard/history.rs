//! Reads pages of conversation history from the local replica, at the consistency that the caller
//! requests.
//!
//! `linearizable` waits until this node has applied everything acknowledged before the request,
//! `at_least` waits until a given message is applied, and `local` does not wait. Access is checked
//! at the time of the read: a removed member can read nothing, not even older history.

pub(crate) mod contacts;
mod delivery_status;
mod lookup;
mod moderation;
mod replica;
mod send_counters;
mod seq_ranges;
mod unread;
mod user_content;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chat::{
    CanonicalId, Change, ChangeNumber, ConversationHead, ConversationId, ConversationKind, Message,
    MessageId, Overlay, Seq, UserId,
};
use proto::{Problem, ProblemCode};
use store::StoreError;
use tokio::time::Instant;

#[cfg(test)]
pub(crate) use replica::MessageLocation;
pub(crate) use replica::{
    MessageRange, Order as Direction, Replica, changes_visible_from, visible_from,
};

pub(crate) use delivery_status::DeliveryStatuses;
pub(crate) use lookup::{SESSION_STALENESS_MAX, catch_up, check_session, find_account};
pub(crate) use moderation::ModerationReplica;
pub(crate) use send_counters::SendCounters;
pub(crate) use seq_ranges::SeqRanges;
pub(crate) use unread::{delivered_up_to, unread_count};
pub(crate) use user_content::{SentMessages, conversations_ever_joined, current_conversation};

use crate::shard::problems;
use crate::shard::router::Router;

/// Smallest page size.
pub(crate) const LIMIT_MIN: u32 = 1;
/// Largest page size.
pub(crate) const LIMIT_MAX: u32 = 100;
/// Page size if the caller gives none.
pub(crate) const LIMIT_DEFAULT: u32 = 50;
/// How long an `at_least` read waits for its message to be applied locally.
const AT_LEAST_TIMEOUT: Duration = Duration::from_secs(2);
const AT_LEAST_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// Sees every message acknowledged before the request began.
    Linearizable,
    /// Sees at least this sequence.
    AtLeast(Seq),
    /// Sees whatever the local replica has applied.
    Local,
}

/// The conversation whose history is requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HistoryScope {
    /// The direct conversation with this user, or the group with this id. Users and groups share
    /// one namespace.
    Name(UserId),
    /// A conversation by its id.
    Conversation(ConversationId),
}

/// A caller's reference to a message in a conversation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MessageRef {
    /// By sequence.
    Seq(Seq),
    /// By canonical id or by the sender's message id.
    Id(String),
}

/// Where a page is located in the conversation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PagePosition {
    /// The page just after this message, or the first page.
    After(Option<MessageRef>),
    /// The page just before this message.
    Before(MessageRef),
    /// This message and those before and after it.
    Around(MessageRef),
}

/// A request for a page of history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HistoryQuery {
    pub(crate) target: HistoryScope,
    pub(crate) position: PagePosition,
    pub(crate) limit: u32,
    pub(crate) consistency: Consistency,
    /// Size limit for responses that must fit a frame. The page is shortened to fit, but has at
    /// least one message.
    pub(crate) bytes_max: Option<usize>,
}

/// A page of messages in ascending order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HistoryPage {
    pub(crate) conversation: ConversationId,
    /// `None` for a direct conversation that has no message yet.
    pub(crate) kind: Option<Arc<ConversationKind>>,
    pub(crate) messages: Vec<Message>,
    /// Edits, deletions and reactions that apply to these messages.
    pub(crate) overlays: BTreeMap<Seq, Overlay>,
    /// The conversation's last sequence as this read saw it.
    pub(crate) last_seq: Seq,
    /// The first sequence that the caller may see.
    pub(crate) visible_from: Seq,
    /// Messages up to and including this sequence have expired.
    pub(crate) expired: Seq,
}

impl HistoryPage {
    /// Returns the cursor for the following page, if there is one.
    pub(crate) fn next_after(&self) -> Option<CanonicalId> {
        self.messages.last().filter(|last| last.seq < self.last_seq).map(Message::canonical_id)
    }

    /// Returns the cursor for the preceding page, if there is one.
    pub(crate) fn next_before(&self) -> Option<CanonicalId> {
        self.messages
            .first()
            .filter(|first| first.seq > self.visible_from)
            .map(Message::canonical_id)
    }
}

/// The part of a conversation that a user may read, as of one read.
#[derive(Debug, Clone)]
pub(crate) struct VisibleHistory {
    pub(crate) id: ConversationId,
    pub(crate) kind: Arc<ConversationKind>,
    pub(crate) last_seq: Seq,
    pub(crate) visible_from: Seq,
    /// The inclusive range of sequences that the user could have read but that have expired; may be
    /// empty.
    pub(crate) expired: (Seq, Seq),
    /// The first change that the user may see.
    pub(crate) changes_from: ChangeNumber,
    pub(crate) last_change: ChangeNumber,
}

impl VisibleHistory {
    /// Fails with `message_expired` if the user could have read the message at `seq` but it has
    /// expired.
    pub(crate) fn check_not_expired(&self, seq: Seq) -> Result<(), Problem> {
        let (from, up_to) = self.expired;
        match (from..=up_to).contains(&seq) {
            true => Err(Problem::from_code(ProblemCode::MessageExpired)),
            false => Ok(()),
        }
    }

    /// Returns whether the user may read the message at `seq`.
    pub(crate) fn contains(&self, seq: Seq) -> bool {
        (self.visible_from..=self.last_seq).contains(&seq)
    }
}

/// Loads the overlays of `messages`, which belong to one conversation. Skips the lookup if the
/// conversation has no changes.
pub(crate) fn overlays(
    replica: &dyn Replica,
    id: ConversationId,
    head: &ConversationHead,
    messages: &[Message],
) -> Result<BTreeMap<Seq, Overlay>, StoreError> {
    load_overlays(replica, id, head.last_change, messages)
}

fn load_overlays(
    replica: &dyn Replica,
    id: ConversationId,
    last_change: ChangeNumber,
    messages: &[Message],
) -> Result<BTreeMap<Seq, Overlay>, StoreError> {
    let seqs = messages.iter().map(|message| message.seq);
    let has_changes =
        last_change > ChangeNumber(0) && !planted::bug(planted::Bug::HistoryOmitsEdits);
    match (seqs.clone().min(), seqs.max()) {
        (Some(from), Some(to)) if has_changes => replica.overlays(id, from, to),
        _ => Ok(BTreeMap::new()),
    }
}

/// The refusal of a cursor above `last`. After a restore from backup, an empty page instead would
/// make a polling client skip every new entry up to its old cursor.
fn beyond_end(field: &str, last: u64) -> Problem {
    let detail = format!(
        "{field} is beyond the end ({last}); the cluster may have been restored from a backup: \
         discard the cursor and read the conversation again"
    );
    Problem::new(ProblemCode::BeyondEnd, detail).with_field(field).with_expected(last)
}

/// Reads history for users. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HistoryReader {
    replica: Arc<dyn Replica>,
    router: Router,
}

impl HistoryReader {
    /// Creates a reader of `replica` that uses `router` for linearizable reads.
    pub(crate) fn new(replica: Arc<dyn Replica>, router: Router) -> Self {
        Self { replica, router }
    }

    /// Reads a page of history for `user`.
    ///
    /// # Errors
    /// If the user is not a member, the name does not exist, the cursor is ambiguous or unknown, or
    /// the shard is unavailable. `beyond_end` for a page after or around a sequence that was never
    /// assigned.
    pub(crate) async fn page(
        &self,
        user: &UserId,
        query: &HistoryQuery,
    ) -> Result<HistoryPage, Problem> {
        if !(LIMIT_MIN..=LIMIT_MAX).contains(&query.limit) {
            let detail = format!("limit must be from {LIMIT_MIN} to {LIMIT_MAX}");
            return Err(Problem::new(ProblemCode::LimitOutOfRange, detail).with_field("limit"));
        }
        let id = match &query.target {
            HistoryScope::Name(name) => self.resolve_name(user, name, query.consistency).await?,
            HistoryScope::Conversation(id) => *id,
        };
        self.catch_up_for(user, id, query.consistency).await?;
        self.read_confirming_end(id, query.consistency, || {
            match self.visible_history(user, id)? {
                Some(visible) => self.read_page(&visible, query),
                None if matches!(query.target, HistoryScope::Name(_)) => {
                    Self::empty_page(id, &query.position)
                }
                None => Err(Problem::from_code(ProblemCode::NoSuchConversation)),
            }
        })
        .await
    }

    /// Runs `read`. A cursor beyond the end of a lagging replica may be valid, so `beyond_end` is
    /// returned only if it still holds after a linearizable read.
    pub(crate) async fn read_confirming_end<T>(
        &self,
        id: ConversationId,
        consistency: Consistency,
        read: impl Fn() -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let may_lag = consistency != Consistency::Linearizable;
        match read() {
            Err(problem) if may_lag && problem.code == ProblemCode::BeyondEnd => {}
            result => return result,
        }
        self.linearize(id).await?;
        read()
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

    /// Resolves `name` to the direct conversation of `user` with that user, or to the group with
    /// that id.
    async fn resolve_name(
        &self,
        user: &UserId,
        name: &UserId,
        consistency: Consistency,
    ) -> Result<ConversationId, Problem> {
        // Names are never released, so a match on the local replica is authoritative.
        if let Some(id) = self.resolve_name_locally(user, name)? {
            return Ok(id);
        }
        if consistency != Consistency::Local {
            self.router
                .linearize(name.slot())
                .await
                .map_err(|error| problems::from_route(&error))?;
        }
        self.resolve_name_locally(user, name)?
            .ok_or_else(|| Problem::new(ProblemCode::NoSuchUser, "no user or group has this name"))
    }

    fn resolve_name_locally(
        &self,
        user: &UserId,
        name: &UserId,
    ) -> Result<Option<ConversationId>, Problem> {
        if self.replica.user(name).map_err(|error| problems::from_store(&error))?.is_some() {
            return Ok(Some(ConversationId::direct(user, name)));
        }
        let group =
            chat::GroupId::parse(name.as_str()).expect("user and group ids have the same syntax");
        let id = ConversationId::group(&group);
        let head = self.replica.head(id).map_err(|error| problems::from_store(&error))?;
        Ok(head.map(|_| id))
    }

    /// Waits until the local replica of `id` satisfies `consistency`.
    pub(crate) async fn catch_up(
        &self,
        id: ConversationId,
        consistency: Consistency,
    ) -> Result<(), Problem> {
        match consistency {
            Consistency::Local => Ok(()),
            Consistency::Linearizable => self.linearize(id).await,
            Consistency::AtLeast(seq) => self.wait_for_seq(id, seq).await,
        }
    }

    async fn wait_for_seq(&self, id: ConversationId, seq: Seq) -> Result<(), Problem> {
        let deadline = Instant::now() + AT_LEAST_TIMEOUT;
        while self.last_seq(id)? < seq {
            if Instant::now() >= deadline {
                // After a linearizable read, every acknowledged message is applied here. If `seq`
                // is still missing it was never assigned, and waiting longer is pointless.
                self.linearize(id).await?;
                let last = self.last_seq(id)?;
                let beyond = Problem::from_code(ProblemCode::BeyondEnd).with_field("at_least");
                return if last >= seq { Ok(()) } else { Err(beyond.with_expected(last.0)) };
            }
            tokio::time::sleep(AT_LEAST_POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn linearize(&self, id: ConversationId) -> Result<(), Problem> {
        self.router.linearize(id.slot()).await.map_err(|error| problems::from_route(&error))
    }

    /// Returns the last sequence of a conversation on the local replica.
    fn last_seq(&self, id: ConversationId) -> Result<Seq, Problem> {
        let head = self.replica.head(id).map_err(|error| problems::from_store(&error))?;
        Ok(head.map_or(Seq(0), |head| head.last_seq))
    }

    /// Like [`Self::catch_up`], for a reader whose membership has not been checked yet. A
    /// non-member never waits for a sequence, which would reveal how long the conversation is; only
    /// the membership is confirmed with a linearizable read.
    pub(crate) async fn catch_up_for(
        &self,
        user: &UserId,
        id: ConversationId,
        consistency: Consistency,
    ) -> Result<(), Problem> {
        if matches!(consistency, Consistency::AtLeast(_)) && !self.is_member(user, id)? {
            self.catch_up(id, Consistency::Linearizable).await?;
            if !self.is_member(user, id)? {
                return Ok(());
            }
        }
        self.catch_up(id, consistency).await
    }

    /// Returns whether `user` is a member of `id` on the local replica.
    pub(crate) fn is_member(&self, user: &UserId, id: ConversationId) -> Result<bool, Problem> {
        let member = self.replica.member(id, user).map_err(|error| problems::from_store(&error))?;
        Ok(member.is_some())
    }

    /// Returns the part of `id` that `user` may read now. Returns `None` if the conversation does
    /// not exist or is a direct conversation between two other users.
    ///
    /// # Errors
    /// `not_a_member` for a group, `no_such_conversation` for a deleted one, or a storage error.
    pub(crate) fn visible_history(
        &self,
        user: &UserId,
        id: ConversationId,
    ) -> Result<Option<VisibleHistory>, Problem> {
        let store_error = |error| problems::from_store(&error);
        let Some(head) = self.replica.head(id).map_err(store_error)? else { return Ok(None) };
        let Some(member) = self.replica.member(id, user).map_err(store_error)? else {
            return match head.kind {
                _ if head.deleted => Err(Problem::from_code(ProblemCode::NoSuchConversation)),
                ConversationKind::Direct { .. } => Ok(None),
                ConversationKind::Group { .. } => Err(Problem::from_code(ProblemCode::NotAMember)),
            };
        };
        let visible_from = replica::visible_from(&head, &member);
        let expired = (replica::permitted_from(&head.kind, &member), head.expired);
        let changes_from = replica::changes_visible_from(&head.kind, &member);
        let (last_seq, last_change) = (head.last_seq, head.last_change);
        let kind = Arc::new(head.kind);
        Ok(Some(VisibleHistory {
            id,
            kind,
            last_seq,
            visible_from,
            expired,
            changes_from,
            last_change,
        }))
    }

    /// Loads the overlays of `messages`, which belong to the conversation of `visible`.
    pub(crate) fn overlays(
        &self,
        visible: &VisibleHistory,
        messages: &[Message],
    ) -> Result<BTreeMap<Seq, Overlay>, Problem> {
        let found = load_overlays(&*self.replica, visible.id, visible.last_change, messages);
        found.map_err(|error| problems::from_store(&error))
    }

    /// Returns up to `limit` changes after `after` that the reader may see, and the cursor for the
    /// next page.
    ///
    /// # Errors
    /// `beyond_end` if `after` is above the last change, or a storage error.
    pub(crate) fn changes(
        &self,
        visible: &VisibleHistory,
        after: ChangeNumber,
        limit: usize,
    ) -> Result<(Vec<Change>, Option<ChangeNumber>), Problem> {
        if after > visible.last_change {
            return Err(beyond_end("after", visible.last_change.0));
        }
        let after = after.max(ChangeNumber(visible.changes_from.0.saturating_sub(1)));
        let changes = self.replica.changes(visible.id, after, limit);
        let mut changes = changes.map_err(|error| problems::from_store(&error))?;
        // Membership was checked against the head, so drop changes applied since: the reader may
        // have been removed by then.
        changes.retain(|change| change.number <= visible.last_change);
        let last = changes.last().map(|change| change.number);
        let next = last.filter(|last| *last < visible.last_change);
        changes.retain(|change| change.kind.seq().is_none_or(|seq| seq >= visible.visible_from));
        Ok((changes, next))
    }

    fn read_page(
        &self,
        visible: &VisibleHistory,
        query: &HistoryQuery,
    ) -> Result<HistoryPage, Problem> {
        let end = visible.last_seq.next();
        let (after, before, direction) = match &query.position {
            PagePosition::After(None) => (Seq(0), end, Direction::OldestFirst),
            PagePosition::After(Some(message_ref)) => (
                self.resolve_existing_seq(visible, message_ref, "after_id")?,
                end,
                Direction::OldestFirst,
            ),
            PagePosition::Around(message_ref) => {
                let seq = self.resolve_existing_seq(visible, message_ref, "around_id")?;
                visible
                    .check_not_expired(seq)
                    .map_err(|problem| problem.with_field("around_id"))?;
                return self.read_around(visible, seq, query);
            }
            PagePosition::Before(message_ref) => {
                let seq = self.resolve_seq(visible, message_ref, "before_id")?;
                if let MessageRef::Id(_) = message_ref {
                    visible
                        .check_not_expired(seq)
                        .map_err(|problem| problem.with_field("before_id"))?;
                }
                (Seq(0), seq.min(end), Direction::NewestFirst)
            }
        };
        let after = after.max(Seq(visible.visible_from.0.saturating_sub(1)));
        let limit = query.limit as usize;
        let span = MessageRange { after, before: Some(before), limit, direction };
        let mut messages = self
            .replica
            .messages(visible.id, span)
            .map_err(|error| problems::from_store(&error))?;
        if let Some(bytes_max) = query.bytes_max {
            self.truncate_to_bytes(visible, &mut messages, bytes_max)?;
        }
        if direction == Direction::NewestFirst {
            messages.reverse();
        }
        self.build_page(visible, messages)
    }

    /// Reads the message at `seq` with half a page on each side. If one side has fewer messages,
    /// the other side fills the page.
    fn read_around(
        &self,
        visible: &VisibleHistory,
        seq: Seq,
        query: &HistoryQuery,
    ) -> Result<HistoryPage, Problem> {
        let limit = query.limit as usize;
        let read = |after: Seq, before: Seq, direction: Direction| {
            let span = MessageRange { after, before: Some(before), limit, direction };
            self.replica.messages(visible.id, span).map_err(|error| problems::from_store(&error))
        };
        let hidden = Seq(visible.visible_from.0.saturating_sub(1));
        let from = Seq(seq.0.saturating_sub(1)).max(hidden);
        let end = visible.last_seq.next();
        let mut older = read(hidden, from.next().min(end), Direction::NewestFirst)?;
        let mut newer = read(from, end, Direction::OldestFirst)?;
        if let Some(bytes_max) = query.bytes_max {
            self.truncate_to_bytes(visible, &mut older, bytes_max / 2)?;
            self.truncate_to_bytes(visible, &mut newer, bytes_max / 2)?;
        }
        let half = limit / 2;
        let older_count = older.len().min(half.max(limit.saturating_sub(newer.len())));
        let mut messages: Vec<Message> = older.into_iter().take(older_count).collect();
        messages.reverse();
        messages.extend(newer.into_iter().take(limit - older_count));
        self.build_page(visible, messages)
    }

    /// Truncates `messages` to at most `bytes_max` bytes including overlays, but keeps at least
    /// one.
    fn truncate_to_bytes(
        &self,
        visible: &VisibleHistory,
        messages: &mut Vec<Message>,
        bytes_max: usize,
    ) -> Result<(), Problem> {
        let overlays = self.overlays(visible, messages)?;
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

    fn build_page(
        &self,
        visible: &VisibleHistory,
        messages: Vec<Message>,
    ) -> Result<HistoryPage, Problem> {
        let overlays = self.overlays(visible, &messages)?;
        Ok(HistoryPage {
            conversation: visible.id,
            kind: Some(Arc::clone(&visible.kind)),
            messages,
            overlays,
            last_seq: visible.last_seq,
            visible_from: visible.visible_from,
            expired: visible.expired.1,
        })
    }

    /// Like [`Self::resolve_seq`], but rejects a sequence that was never assigned.
    fn resolve_existing_seq(
        &self,
        visible: &VisibleHistory,
        message_ref: &MessageRef,
        field: &str,
    ) -> Result<Seq, Problem> {
        let seq = self.resolve_seq(visible, message_ref, field)?;
        if seq > visible.last_seq { Err(beyond_end(field, visible.last_seq.0)) } else { Ok(seq) }
    }

    /// Resolves a message reference to its sequence. `field` names the parameter in errors.
    fn resolve_seq(
        &self,
        visible: &VisibleHistory,
        message_ref: &MessageRef,
        field: &str,
    ) -> Result<Seq, Problem> {
        let name = match message_ref {
            MessageRef::Seq(seq) => return Ok(*seq),
            MessageRef::Id(name) => name,
        };
        if let Ok(canonical) = name.parse::<CanonicalId>()
            && canonical.conversation == visible.id
        {
            return Ok(canonical.seq);
        }
        let invalid =
            |detail: String| Problem::new(ProblemCode::InvalidRequest, detail).with_field(field);
        let id = MessageId::parse(name).map_err(|error| invalid(format!("{field} {error}")))?;
        let matches = self
            .replica
            .locate_message(visible.id, &id)
            .map_err(|error| problems::from_store(&error))?;
        // Expired messages still resolve, so that a client that read up to one can continue after
        // it.
        let mut candidates = matches.iter().filter(|found| found.seq >= visible.expired.0);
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

#[cfg(test)]
mod tests;
