//! Finds the messages that a user needs to be notified of, with queries to the shards of the user's
//! conversations. It reads only applied state and does the cheap checks first.

use std::collections::{BTreeMap, VecDeque};

use chat::limits::NOTIFICATIONS_OUTSTANDING_MAX;
use chat::{
    ConversationHead, ConversationId, ConversationKind, DeviceId, PushId, PushRegistration, Seq,
    Timestamp, UserId,
};
use futures::future::join_all;
use proto::Problem;
use serde::{Deserialize, Serialize};
use shard::read::conversation_lists::{ListEntry, notifiable_entries};
use shard::read::history::scan::find_message;
use shard::read::history::{self, Direction, MessageRange};
use shard::read::query::{LocalShard, Query, QueryError, Recency, Shards};
use shard::state::ShardReader;
use store::StoreError;

use super::content::{MessagePreview, PushContent};

/// How many of the newest messages are searched for one from another user. A user who has sent this
/// many since then has seen the conversation.
const SCAN_MESSAGES_MAX: usize = 1000;
/// The same for a channel, where the search is repeated for every member.
const SCAN_POSTS_MAX: usize = 8;
/// A query ends once it has read this many rows, and a scan then yields to other tasks.
const QUERY_ROWS_MAX: usize = 256;

/// The notifications to commit for one registration.
pub(super) struct PendingBatch {
    pub(super) push: PushId,
    /// The number of the registration's last notification.
    pub(super) after: u64,
    /// For each conversation, the newest message that the registration was not notified of.
    pub(super) items: Vec<(ConversationId, Seq)>,
}

impl PendingBatch {
    fn is_full(&self) -> bool {
        self.items.len() as u64 >= NOTIFICATIONS_OUTSTANDING_MAX
    }
}

/// Which messages of one conversation a registration needs no notification of.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct PushMark {
    notified: Seq,
    registered_at: Timestamp,
}

impl PushMark {
    /// `list_marks` has the marks of the list entries, which hold for all registrations.
    fn new(
        push: &PushRegistration,
        id: ConversationId,
        list_marks: &BTreeMap<ConversationId, Seq>,
    ) -> Self {
        let notified =
            push.notified_seqs.get(&id).max(list_marks.get(&id)).copied().unwrap_or_default();
        Self { notified, registered_at: push.created_at }
    }

    fn needs(&self, seq: Seq, at: Timestamp) -> bool {
        seq > self.notified && at >= self.registered_at
    }
}

/// Finds one user's pending messages, for the registrations without outstanding notifications.
///
/// It reads the local shards first and no further than its caller needs, and then the remote ones
/// concurrently. It reads each conversation once, however many registrations there are.
pub(super) struct PendingScan<'a> {
    shards: &'a Shards,
    user: &'a UserId,
    devices: Vec<DeviceId>,
    /// Whether the scan is limited to one channel. Otherwise, no post is added to a batch.
    is_of_channel: bool,
    /// The unmuted conversations that have not been read yet, by shard. No list is empty.
    remaining: VecDeque<Vec<ConversationId>>,
    list_marks: BTreeMap<ConversationId, Seq>,
    batches: Vec<(&'a PushRegistration, PendingBatch)>,
    recency: Recency,
    /// Rows read since the last yield to other tasks.
    rows: usize,
    /// Whether a shard could not be read. The scan goes on with the others.
    pub(super) has_skipped_shard: bool,
    /// The channels read so far whose pending posts were left out of the batches.
    pub(super) skipped_channels: Vec<ConversationId>,
}

impl<'a> PendingScan<'a> {
    /// Reads the user's devices and candidate conversations, unless no registration can be notified. With
    /// `channel`, the scan reads no other conversation.
    pub(super) async fn new(
        shards: &'a Shards,
        user: &'a UserId,
        pushes: &'a BTreeMap<PushId, PushRegistration>,
        channel: Option<ConversationId>,
    ) -> Result<Self, Problem> {
        let mut batches = Vec::new();
        for (id, push) in pushes {
            if push.outstanding() == 0 {
                let batch = PendingBatch { push: *id, after: push.last, items: Vec::new() };
                batches.push((push, batch));
            }
        }
        let mut devices = Vec::new();
        let mut entries = Vec::new();
        let mut has_skipped_shard = false;
        if !batches.is_empty() {
            devices.extend(shards.devices(user).await?.into_iter().map(|(id, _)| id));
            match channel {
                Some(id) => {
                    let entry = shards.list_entry(user, id).await?.filter(|entry| !entry.muted);
                    entries.extend(entry.map(|entry| ListEntry::new(id, entry)));
                }
                None => (entries, has_skipped_shard) = notifiable_entries(shards, user).await?,
            }
        }
        let list_marks: BTreeMap<_, _> = entries.iter().map(|it| (it.id, it.notified)).collect();
        let remaining = group_by_shard(shards, list_marks.keys().copied().collect());
        Ok(Self {
            shards,
            user,
            devices,
            is_of_channel: channel.is_some(),
            remaining,
            list_marks,
            batches,
            recency: Recency::Monotonic,
            rows: 0,
            has_skipped_shard,
            skipped_channels: Vec::new(),
        })
    }

    /// Returns whether any message is pending. Stops reading at the first.
    pub(super) async fn has_pending(&mut self) -> bool {
        while self.batches.iter().all(|(_, batch)| batch.items.is_empty()) {
            if self.remaining.is_empty() {
                return false;
            }
            self.read_next(1).await;
        }
        true
    }

    /// Forgets the messages found so far, and reads all that is acknowledged from now on.
    pub(super) fn restart_linearizable(&mut self) {
        let found = self.batches.iter_mut().flat_map(|(_, batch)| batch.items.drain(..));
        let mut ids: Vec<ConversationId> = found.map(|(id, _)| id).collect();
        ids.extend(self.remaining.drain(..).flatten());
        ids.sort_unstable();
        ids.dedup();
        self.remaining = group_by_shard(self.shards, ids);
        self.recency = Recency::Linearizable;
    }

    /// Returns the batches that are not empty. Stops reading once all are full; the other pending
    /// messages are left for a later scan.
    pub(super) async fn take_batches(&mut self) -> Vec<PendingBatch> {
        while !self.remaining.is_empty() {
            let shortest = self.batches.iter().map(|(_, batch)| batch.items.len()).min();
            match shortest.map_or(0, |len| NOTIFICATIONS_OUTSTANDING_MAX as usize - len) {
                0 => break,
                missing => self.read_next(missing).await,
            }
        }
        let batches = self.batches.drain(..).map(|(_, batch)| batch);
        batches.filter(|batch| !batch.items.is_empty()).collect()
    }

    /// Asks one local shard, or else all remote ones, for up to `limit` pending messages each.
    async fn read_next(&mut self, limit: usize) {
        if self.rows >= QUERY_ROWS_MAX {
            self.rows = 0;
            tokio::task::yield_now().await;
        }
        let shards = self.shards;
        let local =
            self.remaining.iter().position(|ids| shards.local_shard(ids[0].slot()).is_some());
        let asked: Vec<Vec<ConversationId>> = match local {
            Some(index) => self.remaining.remove(index).into_iter().collect(),
            None => self.remaining.drain(..).collect(),
        };
        let mut queries = Vec::new();
        for ids in &asked {
            queries.push(shards.query_with(self.recency, self.build_query(ids, limit)));
        }
        let results = join_all(queries).await;
        for (mut ids, result) in asked.into_iter().zip(results) {
            let Ok(PendingMessages { conversations_read, rows, found, skipped_channels }) = result
            else {
                self.has_skipped_shard = true;
                continue;
            };
            self.rows = self.rows.saturating_add(rows);
            found.into_iter().for_each(|(id, seq, at)| self.add(id, seq, at));
            self.skipped_channels.extend(skipped_channels);
            ids.drain(..conversations_read.clamp(1, ids.len()));
            if !ids.is_empty() {
                self.remaining.push_front(ids);
            }
        }
    }

    fn build_query(&self, ids: &[ConversationId], limit: usize) -> FindPending {
        let with_marks = |id: &ConversationId| {
            let open = self.batches.iter().filter(|(_, batch)| !batch.is_full());
            (
                *id,
                open.map(|(push, _)| PushMark::new(push, *id, &self.list_marks))
                    .collect::<Vec<_>>(),
            )
        };
        let conversations = ids.iter().take(QUERY_ROWS_MAX).map(with_marks).collect();
        FindPending {
            user: self.user.clone(),
            devices: self.devices.clone(),
            conversations,
            limit,
            wants_posts: self.is_of_channel,
        }
    }

    /// Adds a conversation's newest pending message to each batch that needs it and is not full.
    fn add(&mut self, id: ConversationId, seq: Seq, at: Timestamp) {
        for (push, batch) in &mut self.batches {
            if !batch.is_full() && PushMark::new(push, id, &self.list_marks).needs(seq, at) {
                batch.items.push((id, seq));
            }
        }
    }
}

fn group_by_shard(shards: &Shards, mut ids: Vec<ConversationId>) -> VecDeque<Vec<ConversationId>> {
    ids.sort_by_key(ConversationId::slot);
    let mut groups = VecDeque::new();
    let mut rest = &ids[..];
    while let Some(first) = rest.first() {
        let end = match shards.local_shard(first.slot()) {
            Some(shard) => shard.slots().end,
            None => shards.router().shard_end(first.slot()),
        };
        let (group, later) = rest.split_at(rest.partition_point(|id| id.slot() < end));
        groups.push_back(group.to_vec());
        rest = later;
    }
    groups
}

/// Finds a user's newest pending message in each of `conversations`, in order. Ends after `limit`
/// messages, after [`QUERY_ROWS_MAX`] rows, or at a conversation of another shard.
#[derive(Serialize, Deserialize)]
pub(super) struct FindPending {
    user: UserId,
    devices: Vec<DeviceId>,
    /// Each conversation with the marks of the registrations.
    conversations: Vec<(ConversationId, Vec<PushMark>)>,
    limit: usize,
    /// Whether a channel's post counts as found.
    wants_posts: bool,
}

/// The output of [`FindPending`].
#[derive(Default, Serialize, Deserialize)]
pub(super) struct PendingMessages {
    conversations_read: usize,
    rows: usize,
    found: Vec<(ConversationId, Seq, Timestamp)>,
    /// The channels with a pending post that is not in `found`.
    skipped_channels: Vec<ConversationId>,
}

impl Query for FindPending {
    const NAME: &'static str = "find_pending_pushes";
    const IS_BACKGROUND: bool = true;
    type Output = PendingMessages;

    fn slot(&self) -> u16 {
        self.conversations.first().map_or(0, |(id, _)| id.slot())
    }

    fn run(&self, shard: &LocalShard) -> Result<PendingMessages, QueryError> {
        let slots = shard.slots();
        let mut output = PendingMessages::default();
        let in_shard = self.conversations.iter().take_while(|(id, _)| slots.contains(&id.slot()));
        for (id, marks) in in_shard {
            output.rows += 1;
            if let Some(head) = shard.head(*id)?
                && let Some((seq, at)) =
                    self.newest_pending(shard, *id, &head, marks, &mut output.rows)?
            {
                match head.is_channel() && !self.wants_posts {
                    true => output.skipped_channels.push(*id),
                    false => output.found.push((*id, seq, at)),
                }
            }
            output.conversations_read += 1;
            if output.found.len() >= self.limit || output.rows >= QUERY_ROWS_MAX {
                break;
            }
        }
        Ok(output)
    }
}

impl FindPending {
    /// Returns a conversation's newest pending message, if a registration needs it.
    fn newest_pending(
        &self,
        replica: &ShardReader,
        id: ConversationId,
        head: &ConversationHead,
        marks: &[PushMark],
        rows: &mut usize,
    ) -> Result<Option<(Seq, Timestamp)>, StoreError> {
        let behind = marks.iter().filter(|mark| mark.needs(head.last_seq, head.last_at));
        let Some(mut covered_seq) = behind.map(|mark| mark.notified).min() else { return Ok(None) };
        if !head.is_channel() {
            for device in &self.devices {
                *rows += 1;
                if let Some(cursor) = replica.cursor(id, *device)? {
                    covered_seq = covered_seq.max(cursor.foreground);
                }
            }
        }
        if head.last_seq <= covered_seq.max(head.imported) {
            return Ok(None);
        }
        let newest = self.newest_from_others(replica, id, covered_seq, rows)?;
        Ok(newest.filter(|(seq, at)| marks.iter().any(|mark| mark.needs(*seq, *at))))
    }

    /// Returns the newest message from another user that is visible to this user, is after
    /// `covered_seq`, and was not delivered to any of the user's current or former devices in the
    /// foreground. In a channel, only reading counts as delivery.
    fn newest_from_others(
        &self,
        replica: &ShardReader,
        id: ConversationId,
        covered_seq: Seq,
        rows: &mut usize,
    ) -> Result<Option<(Seq, Timestamp)>, StoreError> {
        let Some(conversation) = replica.view(id, &[&self.user])? else { return Ok(None) };
        let Some(news_after) = conversation.news_after(&self.user) else { return Ok(None) };
        let best = conversation.user_progress(&self.user).foreground;
        let after = covered_seq.max(best).max(news_after);
        let before = Some(conversation.head.last_seq.next());
        let span = MessageRange {
            after,
            before,
            limit: if conversation.head.is_channel() { SCAN_POSTS_MAX } else { SCAN_MESSAGES_MAX },
            direction: Direction::NewestFirst,
        };
        let found = find_message(replica, id, span, |message| {
            *rows += 1;
            message.notifies(&self.user)
        })?;
        Ok(found.map(|message| (message.seq, message.at)))
    }
}

/// Reads what a notification of `user` says of a conversation, or `None` if it is obsolete.
#[derive(Serialize, Deserialize)]
pub(super) struct CheckNotification {
    pub(super) user: UserId,
    pub(super) conversation: ConversationId,
    /// If set, the notification is obsolete if this message has been delivered to the user in the
    /// foreground, if it is no longer visible to them, or if no undelivered message is left.
    pub(super) while_pending: Option<Seq>,
    /// If set, the preview is of the newest undelivered message up to this one. A later message may
    /// still be deleted before it is notified.
    pub(super) preview_up_to: Option<Seq>,
}

impl Query for CheckNotification {
    const NAME: &'static str = "check_push_notification";
    const IS_BACKGROUND: bool = true;
    type Output = Option<PushContent>;

    fn slot(&self) -> u16 {
        self.conversation.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let user = &self.user;
        let id = self.conversation;
        let view = shard.view(id, &[user])?;
        let Some((news_after, view)) = view.and_then(|view| Some((view.news_after(user)?, view)))
        else {
            return Ok(self.while_pending.is_none().then(PushContent::default));
        };
        let after = news_after.max(view.user_progress(user).foreground);
        let before = Some(view.head.last_seq.next());
        let direction = Direction::NewestFirst;
        let range = MessageRange { after, before, limit: SCAN_MESSAGES_MAX, direction };
        let newest = find_message(shard, id, range, |message| message.notifies(user))?;
        if self.while_pending.is_some_and(|seq| seq <= after || newest.is_none()) {
            return Ok(None);
        }
        let unread = history::unread_messages(shard, id, &view, user)?.unread.count;
        let mut content = PushContent { unread, ..PushContent::default() };
        if let Some(before) = self.preview_up_to.map(Seq::next)
            && let range =
                (MessageRange { after, before: Some(before), limit: SCAN_MESSAGES_MAX, direction })
            && let Some(message) = find_message(shard, id, range, |message| message.notifies(user))?
        {
            let mut patches =
                history::patches(shard, id, &view.head, std::slice::from_ref(&message))?;
            let group_name = match view.head.kind {
                ConversationKind::Group { name, .. } => Some(name),
                ConversationKind::Direct { .. } => None,
            };
            let patch = patches.remove(&message.seq);
            content.message = Some(MessagePreview::new(message, patch, group_name));
        }
        Ok(Some(content))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use futures::TryFutureExt as _;

    use super::*;
    use delivery::testing::fake_delivery_node;
    use shard::testing::user;

    fn one_registration() -> BTreeMap<PushId, PushRegistration> {
        let target = chat::PushTarget::Fcm { token: "t".to_owned() };
        [(PushId(1), PushRegistration::new(DeviceId(1), target, Timestamp(0)))].into()
    }

    #[tokio::test]
    async fn scan_stops_at_the_first_pending_message_and_then_at_a_full_batch() {
        let (fake, state) = fake_delivery_node();
        let bob = fake.create_user("bob", 2);
        let pushes = one_registration();
        for number in 0..2 * NOTIFICATIONS_OUTSTANDING_MAX {
            fake.send_direct(&fake.create_user(&format!("anna{number}"), 1), "bob", "hello");
        }
        fake.tables.heads_read.store(0, Ordering::Relaxed);
        let mut scan =
            PendingScan::new(&state.shards, &bob.user, &pushes, None).await.expect("memory");
        assert!(scan.has_pending().await);
        assert_eq!(fake.tables.heads_read.load(Ordering::Relaxed), 1);
        let batches = scan.take_batches().await;
        assert_eq!(batches[0].items.len() as u64, NOTIFICATIONS_OUTSTANDING_MAX);
        assert_eq!(fake.tables.heads_read.load(Ordering::Relaxed), NOTIFICATIONS_OUTSTANDING_MAX);
    }

    #[tokio::test]
    async fn handshakes_and_silent_messages_do_not_trigger_notifications() {
        let (fake, state) = fake_delivery_node();
        let alice = fake.create_user("alice", 1);
        let bob = fake.create_user("bob", 2);
        let id = ConversationId::direct(&alice.user, &bob.user);
        let pushes = one_registration();
        let pending_items = async || {
            let mut scan =
                PendingScan::new(&state.shards, &bob.user, &pushes, None).await.expect("memory");
            let batches = scan.take_batches().await;
            batches.into_iter().flat_map(|batch| batch.items).collect::<Vec<_>>()
        };
        fake.rekey(id, &alice, Some(user("bob")), 0);
        assert_eq!(pending_items().await, []);
        fake.rekey(id, &bob, Some(user("alice")), 1);
        fake.rekey(id, &alice, Some(user("bob")), 2);
        let epoch = chat::Epoch(3);
        let content = chat::MlsContent::Message(vec![1]);
        let payload = chat::EncryptedPayload { epoch, content, silent: true };
        let body = chat::Body { encrypted: Some(payload.into()), ..Default::default() };
        assert_eq!(fake.send_body(id, &alice, None, "reaction", body), Seq(4));
        assert_eq!(pending_items().await, []);
        let unencrypted = ConversationId::direct(&user("carol"), &bob.user);
        let seq = fake.send_direct(&fake.create_user("carol", 3), "bob", "hello");
        assert_eq!(pending_items().await, [(unencrypted, seq)]);
    }

    #[tokio::test]
    async fn unread_count_is_exact_despite_many_own_messages() {
        let (fake, state) = fake_delivery_node();
        let alice = fake.create_user("alice", 1);
        let bob = fake.create_user("bob", 2);
        let id = ConversationId::direct(&alice.user, &bob.user);
        let send = |from: &shard::read::profiles::Identity, to: &str, count: u64, prefix: &str| {
            (0..count).for_each(|n| {
                fake.send_direct(from, to, &format!("{prefix}{n}"));
            });
        };
        send(&bob, "alice", 3, "before");
        send(&alice, "bob", 1200, "much");
        send(&bob, "alice", 2, "after");
        let unread = |name: &str| {
            let query = CheckNotification {
                user: user(name),
                conversation: id,
                while_pending: None,
                preview_up_to: None,
            };
            state.shards.query(query).map_ok(|content| content.map(|content| content.unread))
        };
        assert_eq!(unread("alice").await, Ok(Some(5)));
        assert_eq!(unread("carol").await, Ok(Some(0)), "carol is not a member");
    }
}
