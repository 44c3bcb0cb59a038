//! Finds the messages that a user needs to be notified of, with queries to the shards of the user's
//! conversations. It reads only applied state and does the cheap checks first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use chat::limits::NOTIFICATIONS_OUTSTANDING_MAX;
use chat::{
    ConversationHead, ConversationId, ConversationKind, ConversationView, DeviceId, MessagePatch,
    PushAlert, PushId, PushRegistration, Seq, Timestamp, UserHash, UserId,
};
use futures::future::join_all;
use proto::Problem;
use serde::{Deserialize, Serialize};
use shard::read::conversation_lists::{ListEntry, notifiable_entries};
use shard::read::history::batch::KeyRead;
use shard::read::history::{self, MentionSearch, MessageRange};
use shard::read::query::{LocalShard, Query, QueryError, Recency, Shards};
use shard::state::ShardReader;
use store::StoreError;

use super::preview::MessageSummary;

/// A query ends once it has read this many rows. A scan that has read this many rows also yields to
/// other tasks.
const QUERY_ROWS_MAX: usize = 256;

/// A user, with the settings that decide which messages notify them.
///
/// This type also implements [`KeyRead`]. The read takes an alert that the user's phone shows, and
/// returns what that alert should show now.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Recipient {
    user: UserId,
    /// The senders whose messages never notify the user: the user themselves, and everyone whom the
    /// user has blocked.
    ignored_senders: BTreeSet<UserHash>,
    /// The cluster setting `push_content`.
    pub(super) with_content: bool,
    /// The queried conversations in which the user is notified only of mentions.
    mentions_only: BTreeSet<ConversationId>,
}

impl Recipient {
    pub(super) async fn load(
        shards: &Shards,
        user: &UserId,
        with_content: bool,
    ) -> Result<Self, Problem> {
        let blocked = shards.blocked_users(user).await?;
        let ignored_senders = blocked.iter().chain([user]).map(UserHash::new).collect();
        Ok(Self {
            user: user.clone(),
            ignored_senders,
            with_content,
            mentions_only: BTreeSet::new(),
        })
    }

    /// Returns a copy of this recipient for a query about `conversations`. The copy records in
    /// which of those conversations only mentions notify the user.
    pub(super) async fn in_conversations(
        &self,
        shards: &Shards,
        conversations: Vec<ConversationId>,
    ) -> Result<Self, Problem> {
        let mut recipient = self.clone();
        for id in conversations {
            if shards.list_entry(&self.user, id).await?.is_some_and(|entry| entry.mentions_only) {
                recipient.mentions_only.insert(id);
            }
        }
        Ok(recipient)
    }

    /// Returns the newest message in `seqs` that notifies the user.
    fn newest_notifying(
        &self,
        replica: &ShardReader,
        id: ConversationId,
        seqs: RangeInclusive<Seq>,
    ) -> Result<Option<Seq>, StoreError> {
        if self.mentions_only.contains(&id) {
            history::newest_mention(
                replica,
                id,
                seqs,
                &self.ignored_senders,
                UserHash::new(&self.user),
            )
        } else {
            history::newest_notifying(replica, id, seqs, &self.ignored_senders)
        }
    }

    /// Finds the newest unread message up to `up_to` that notifies the user, and returns its alert
    /// and its patch. The patch is empty unless notifications carry message content.
    fn find_alert(
        &self,
        replica: &ShardReader,
        id: ConversationId,
        view: &ConversationView,
        up_to: Seq,
    ) -> Result<Option<(PushAlert, MessagePatch)>, StoreError> {
        let Some(news_after) = view.news_after(&self.user) else { return Ok(None) };
        let seqs = news_after.max(view.user_progress(&self.user).read).next()..=up_to;
        let Some(seq) = self.newest_notifying(replica, id, seqs)? else {
            return Ok(None);
        };
        let patch = if self.with_content && view.head.has_patches() {
            replica.patches(id, seq, seq)?.remove(&seq).unwrap_or_default()
        } else {
            MessagePatch::default()
        };
        Ok(Some((PushAlert { conversation: id, seq, edits: patch.edits.len() as u64 }, patch)))
    }
}

impl KeyRead for Recipient {
    const NAME: &'static str = "check_push_alerts";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 16;
    const KEYS_PER_QUERY: usize = chat::limits::ALERTS_MAX;
    type Key = PushAlert;
    type Value = Option<PushAlert>;

    fn slot(&self, shown: &PushAlert) -> u16 {
        shown.conversation.slot()
    }

    fn read(&self, replica: &ShardReader, shown: &PushAlert) -> Result<Self::Value, StoreError> {
        let Some(view) = replica.view(shown.conversation, &[&self.user])? else { return Ok(None) };
        Ok(self.find_alert(replica, shown.conversation, &view, shown.seq)?.map(|(alert, _)| alert))
    }
}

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

/// How far a push registration has been notified of the messages in one conversation. The mark
/// identifies the messages that need no further notification.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct PushMark {
    notified: Seq,
    registered_at: Timestamp,
}

impl PushMark {
    /// Returns the mark of the registration `push` in conversation `id`: the seq up to which it
    /// needs no notification.
    ///
    /// This is the higher of the registration's own mark and the one in `list_marks`. Those marks
    /// are stored in the user's list entries, and apply to all of the user's registrations.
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

/// Finds one user's pending messages. It covers only the push registrations that have no
/// outstanding notifications.
///
/// The scan reads the shards on this node first, and stops as soon as the caller has enough
/// messages. If more are needed, it reads the remote shards concurrently. Each conversation is read
/// only once, however many registrations there are.
pub(super) struct PendingScan<'a> {
    shards: &'a Shards,
    recipient: &'a Recipient,
    devices: Vec<DeviceId>,
    /// Whether the scan is limited to one channel. Only such a scan adds channel posts to
    /// `batches`.
    is_of_channel: bool,
    /// The unmuted conversations that the scan has not read yet, in one list per shard. None of the
    /// lists is empty.
    remaining: VecDeque<Vec<ConversationId>>,
    list_marks: BTreeMap<ConversationId, Seq>,
    /// The conversations in which only mentions notify the user.
    mentions_only: BTreeSet<ConversationId>,
    batches: Vec<(&'a PushRegistration, PendingBatch)>,
    recency: Recency,
    /// Rows read since the last yield to other tasks.
    rows: usize,
    /// Whether a shard could not be read. The scan goes on with the others.
    pub(super) has_skipped_shard: bool,
    /// The channels that the scan has read so far and found to have pending posts. Those posts were
    /// left out of the batches.
    pub(super) skipped_channels: Vec<ConversationId>,
}

impl<'a> PendingScan<'a> {
    /// Starts a scan by reading the user's devices and candidate conversations. It reads nothing if
    /// no registration can be notified. If `channel` is set, the scan covers only that channel.
    pub(super) async fn new(
        shards: &'a Shards,
        recipient: &'a Recipient,
        pushes: &'a BTreeMap<PushId, PushRegistration>,
        channel: Option<ConversationId>,
    ) -> Result<Self, Problem> {
        let user = &recipient.user;
        let mut batches = Vec::new();
        for (id, push) in pushes {
            if push.outstanding() == 0 {
                let batch = PendingBatch { push: *id, after: push.last, items: Vec::new() };
                batches.push((push, batch));
            }
        }
        let mut devices = Vec::new();
        let mut entries = Vec::new();
        if !batches.is_empty() {
            devices.extend(shards.devices(user).await?.into_iter().map(|(id, _)| id));
            match channel {
                Some(id) => {
                    let entry = shards.list_entry(user, id).await?.filter(|entry| !entry.muted);
                    entries.extend(entry.map(|entry| ListEntry::new(id, entry)));
                }
                None => entries = notifiable_entries(shards, user).await?,
            }
        }
        let list_marks: BTreeMap<_, _> = entries.iter().map(|it| (it.id, it.notified)).collect();
        let remaining = group_by_shard(shards, list_marks.keys().copied().collect());
        Ok(Self {
            shards,
            recipient,
            devices,
            is_of_channel: channel.is_some(),
            remaining,
            list_marks,
            mentions_only: entries.iter().filter(|it| it.mentions_only).map(|it| it.id).collect(),
            batches,
            recency: Recency::Monotonic,
            rows: 0,
            has_skipped_shard: false,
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

    /// Discards the messages found so far, and restarts the scan with reads that see every write
    /// acknowledged before now.
    pub(super) fn restart_linearizable(&mut self) {
        let found = self.batches.iter_mut().flat_map(|(_, batch)| batch.items.drain(..));
        let mut ids: Vec<ConversationId> = found.map(|(id, _)| id).collect();
        ids.extend(self.remaining.drain(..).flatten());
        ids.sort_unstable();
        ids.dedup();
        self.remaining = group_by_shard(self.shards, ids);
        self.recency = Recency::Linearizable;
    }

    /// Continues reading the user's conversations, and returns the non-empty batches of
    /// notifications (one batch per registration).
    ///
    /// Reading stops once all batches are full. Any remaining pending messages are left for a later
    /// scan.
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

    /// Reads the next conversations. If any remain in a local shard, it asks that one shard.
    /// Otherwise it asks all remaining remote shards. Each shard returns up to `limit` pending
    /// messages.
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
        let ids = ids.iter().take(QUERY_ROWS_MAX);
        let mentions_only =
            ids.clone().filter(|id| self.mentions_only.contains(id)).copied().collect();
        let conversations = ids.map(with_marks).collect();
        FindPending {
            recipient: Recipient { mentions_only, ..self.recipient.clone() },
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
    recipient: Recipient,
    devices: Vec<DeviceId>,
    /// Each conversation, with the push mark that each of the user's registrations has in it.
    conversations: Vec<(ConversationId, Vec<PushMark>)>,
    limit: usize,
    /// Whether a channel's pending post is returned in `found`. Otherwise the channel is listed in
    /// `skipped_channels`.
    wants_posts: bool,
}

/// The output of [`FindPending`].
#[derive(Default, Serialize, Deserialize)]
pub(super) struct PendingMessages {
    conversations_read: usize,
    rows: usize,
    found: Vec<(ConversationId, Seq, Timestamp)>,
    /// The channels that have a pending post, but were left out of `found` because the query did
    /// not ask for posts.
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
                if head.is_channel() && !self.wants_posts {
                    output.skipped_channels.push(*id)
                } else {
                    output.found.push((*id, seq, at))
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
    /// Returns a conversation's newest pending message, if at least one registration still has to
    /// be notified of it.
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

    /// Returns the newest message that meets all of these conditions:
    ///
    /// * Its sender is not ignored, and it is visible to the user.
    /// * It is after `covered_seq`.
    /// * It was not delivered in the foreground to any of the user's current or former devices. In
    ///   a channel, only reading counts as delivery.
    fn newest_from_others(
        &self,
        replica: &ShardReader,
        id: ConversationId,
        covered_seq: Seq,
        rows: &mut usize,
    ) -> Result<Option<(Seq, Timestamp)>, StoreError> {
        let user = &self.recipient.user;
        let Some(view) = replica.view(id, &[user])? else { return Ok(None) };
        let Some(news_after) = view.news_after(user) else { return Ok(None) };
        let after = covered_seq.max(view.user_progress(user).foreground).max(news_after);
        let last = view.head.last_seq;
        let newest = self.recipient.newest_notifying(replica, id, after.next()..=last)?;
        let passed = last.0.saturating_sub(newest.unwrap_or(after).0);
        *rows += 1 + (passed / chat::UNREAD_BLOCK_SEQS) as usize;
        let Some(seq) = newest else { return Ok(None) };
        let message = replica.messages(id, MessageRange::single(seq))?.pop();
        Ok(message.map(|message| (seq, message.at)))
    }
}

/// Reads what the notification for the messages up to `seq` should say now.
///
/// Later messages are ignored, because they may still be deleted before their own notification is
/// sent.
#[derive(Serialize, Deserialize)]
pub(super) struct CheckNotification {
    pub(super) recipient: Recipient,
    pub(super) conversation: ConversationId,
    pub(super) seq: Seq,
}

/// The output of [`CheckNotification`].
#[derive(Default, Serialize, Deserialize)]
pub(super) struct NotificationState {
    /// The user's unread messages in the whole conversation.
    pub(super) unread: u64,
    /// The message that the alert should show, or `None` if there is no longer any.
    pub(super) alert: Option<PushAlert>,
    /// Whether the message in `alert` has not yet reached any device that is in the foreground.
    pub(super) is_pending: bool,
    /// Its content, if `push_content` is on.
    pub(super) message: Option<MessageSummary>,
}

impl Query for CheckNotification {
    const NAME: &'static str = "check_push_notification";
    const IS_BACKGROUND: bool = true;
    type Output = NotificationState;

    fn slot(&self) -> u16 {
        self.conversation.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let user = &self.recipient.user;
        let id = self.conversation;
        let mut state = NotificationState::default();
        let Some(view) = shard.view(id, &[user])? else { return Ok(state) };
        let found = history::unread_messages(shard, id, &view, user, MentionSearch::Counted)?;
        let only_mentions_count = self.recipient.mentions_only.contains(&id);
        state.unread = if only_mentions_count { found.mentions } else { found.unread.count };
        let Some((alert, patch)) = self.recipient.find_alert(shard, id, &view, self.seq)? else {
            return Ok(state);
        };
        state.alert = Some(alert);
        state.is_pending = alert.seq > view.user_progress(user).foreground;
        if self.recipient.with_content {
            let group_name = match view.head.kind {
                ConversationKind::Group { name, .. } => Some(name),
                ConversationKind::Direct { .. } => None,
            };
            let message = shard.messages(id, MessageRange::single(alert.seq))?.pop();
            state.message = message.map(|message| MessageSummary::new(message, patch, group_name));
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use delivery::testing::fake_delivery_node;
    use shard::testing::user;

    async fn recipient(shards: &Shards, name: &str) -> Recipient {
        Recipient::load(shards, &user(name), false).await.expect("memory")
    }

    fn one_registration() -> BTreeMap<PushId, PushRegistration> {
        let target = chat::PushTarget::Fcm { token: "t".to_owned() };
        [(PushId(1), PushRegistration::new(DeviceId(1), target, Timestamp(0)))].into()
    }

    #[tokio::test]
    async fn scan_stops_at_the_first_pending_message_and_then_at_a_full_batch() {
        let (fake, state) = fake_delivery_node();
        fake.create_user("bob", 2);
        let pushes = one_registration();
        let recipient = recipient(&state.shards, "bob").await;
        for number in 0..2 * NOTIFICATIONS_OUTSTANDING_MAX {
            fake.send_direct(&fake.create_user(&format!("anna{number}"), 1), "bob", "hello");
        }
        fake.tables.heads_read.store(0, Ordering::Relaxed);
        let mut scan =
            PendingScan::new(&state.shards, &recipient, &pushes, None).await.expect("memory");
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
        let recipient = recipient(&state.shards, "bob").await;
        let pending_items = async || {
            let mut scan =
                PendingScan::new(&state.shards, &recipient, &pushes, None).await.expect("memory");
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
        let unread = async |name: &str| {
            let recipient = recipient(&state.shards, name).await;
            let query = CheckNotification { recipient, conversation: id, seq: Seq(1) };
            state.shards.query(query).await.expect("memory").unread
        };
        assert_eq!(unread("alice").await, 5);
        assert_eq!(unread("carol").await, 0, "carol is not a member");
    }
}
