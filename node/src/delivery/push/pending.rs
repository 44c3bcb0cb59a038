//! Finds the messages that a user needs to be notified of. It reads only applied state and does the
//! cheap checks first.

use std::collections::BTreeMap;

use chat::limits::NOTIFICATIONS_OUTSTANDING_MAX;
use chat::{
    ConversationId, DeviceId, PushId, PushNotification, PushRegistration, Seq, Timestamp, UserId,
};
use store::StoreError;

use crate::shard::history::{self, Direction, MessageRange, Replica};

/// How many of the newest messages are searched for one from another user. A user who has sent this
/// many since then has seen the conversation.
const SCAN_MESSAGES_MAX: usize = 1000;
/// Rows read between two yields to other tasks.
const ROWS_PER_YIELD: usize = 256;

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

/// Finds one user's pending messages, for the registrations without outstanding notifications.
///
/// It reads no further in the user's conversation list than its caller needs, and reads each
/// conversation once, however many registrations there are.
pub(super) struct PendingScan<'a> {
    replica: &'a dyn Replica,
    user: &'a UserId,
    devices: Vec<DeviceId>,
    /// The unmuted conversations that have not been read yet.
    remaining: std::vec::IntoIter<ConversationId>,
    batches: Vec<(&'a PushRegistration, PendingBatch)>,
    /// Rows read since the last yield to other tasks.
    rows: usize,
}

impl<'a> PendingScan<'a> {
    /// Reads the user's devices and conversation list, unless no registration can be notified.
    pub(super) fn new(
        replica: &'a dyn Replica,
        user: &'a UserId,
        pushes: &'a BTreeMap<PushId, PushRegistration>,
    ) -> Result<Self, StoreError> {
        let idle = pushes.iter().filter(|(_, push)| push.outstanding() == 0);
        let batches: Vec<_> = idle
            .map(|(id, push)| {
                (push, PendingBatch { push: *id, after: push.last, items: Vec::new() })
            })
            .collect();
        let (mut devices, mut unmuted) = (Vec::new(), Vec::new());
        if !batches.is_empty() {
            devices.extend(replica.devices(user)?.into_iter().map(|(id, _)| id));
            let links = replica.links(user)?.into_iter();
            unmuted.extend(links.filter(|(_, link)| !link.muted).map(|(id, _)| id));
        }
        Ok(Self { replica, user, devices, remaining: unmuted.into_iter(), batches, rows: 0 })
    }

    /// Returns whether any message is pending. Stops reading at the first.
    pub(super) async fn has_pending(&mut self) -> Result<bool, StoreError> {
        while self.batches.iter().all(|(_, batch)| batch.items.is_empty()) {
            let Some(id) = self.remaining.next() else { return Ok(false) };
            self.read_conversation(id).await?;
        }
        Ok(true)
    }

    /// Returns the batches that are not empty. Stops reading once all are full; the other pending
    /// messages are left for a later scan.
    pub(super) async fn into_batches(mut self) -> Result<Vec<PendingBatch>, StoreError> {
        while self.batches.iter().any(|(_, batch)| !batch.is_full()) {
            let Some(id) = self.remaining.next() else { break };
            self.read_conversation(id).await?;
        }
        let batches = self.batches.into_iter().map(|(_, batch)| batch);
        Ok(batches.filter(|batch| !batch.items.is_empty()).collect())
    }

    /// Adds a conversation's newest pending message to each batch that needs it and is not full.
    async fn read_conversation(&mut self, id: ConversationId) -> Result<(), StoreError> {
        if self.rows >= ROWS_PER_YIELD {
            self.rows = 0;
            tokio::task::yield_now().await;
        }
        self.rows += 1;
        let Some(head) = self.replica.head(id)? else { return Ok(()) };
        let notified_seq =
            |push: &PushRegistration| push.notified_seqs.get(&id).copied().unwrap_or_default();
        let needs = |push: &PushRegistration, batch: &PendingBatch, seq: Seq, at: Timestamp| {
            !batch.is_full() && seq > notified_seq(push) && at >= push.created_at
        };
        let oldest = self
            .batches
            .iter()
            .filter(|(push, batch)| needs(push, batch, head.last_seq, head.last_at))
            .map(|(push, _)| notified_seq(push))
            .min();
        let Some(oldest) = oldest else { return Ok(()) };
        let covered_seq = oldest.max(self.delivered_seq(id)?);
        if head.last_seq <= covered_seq {
            return Ok(());
        }
        let Some((seq, at)) = self.newest_from_others(id, covered_seq)? else { return Ok(()) };
        for (push, batch) in &mut self.batches {
            if needs(push, batch, seq, at) {
                batch.items.push((id, seq));
            }
        }
        Ok(())
    }

    /// Returns the highest seq in a conversation that any of the user's devices has received.
    fn delivered_seq(&mut self, id: ConversationId) -> Result<Seq, StoreError> {
        self.rows += self.devices.len();
        self.devices.iter().try_fold(Seq(0), |delivered, device| {
            let cursor = self.replica.cursor(id, *device)?;
            Ok(cursor.map_or(delivered, |cursor| cursor.delivered.max(delivered)))
        })
    }

    /// Returns the newest message from another user that is visible to this user, is after
    /// `covered_seq`, and was not delivered to any of the user's current or former devices.
    fn newest_from_others(
        &mut self,
        id: ConversationId,
        covered_seq: Seq,
    ) -> Result<Option<(Seq, Timestamp)>, StoreError> {
        let Some(conversation) = self.replica.view(id, &[self.user])? else { return Ok(None) };
        let Some(visible_from) = conversation.visible_from(self.user) else { return Ok(None) };
        let best = conversation.user_progress(self.user).delivered;
        let after = covered_seq.max(best).max(Seq(visible_from.0 - 1));
        let before = Some(conversation.head.last_seq.next());
        let span = MessageRange {
            after,
            before,
            limit: SCAN_MESSAGES_MAX,
            direction: Direction::NewestFirst,
        };
        let messages = self.replica.messages(id, span)?;
        self.rows += messages.len();
        // MLS handshakes do not trigger notifications.
        let mut chat_messages =
            messages.iter().filter(|message| message.body.handshake().is_none());
        Ok(chat_messages
            .find(|message| message.sender != *self.user)
            .map(|message| (message.seq, message.at)))
    }
}

/// Returns whether the notification's message has since been delivered to the user or is no longer
/// visible to them.
pub(super) fn is_obsolete(
    replica: &dyn Replica,
    user: &UserId,
    notification: &PushNotification,
) -> Result<bool, StoreError> {
    let conversation = replica.view(notification.conversation, &[user])?;
    let is_pending = conversation.is_some_and(|conversation| {
        // The user is still a member, and the message is neither delivered nor expired.
        let is_pending = |from: Seq| from <= notification.seq;
        conversation.visible_from(user).is_some_and(is_pending)
            && conversation.user_progress(user).delivered < notification.seq
    });
    Ok(!is_pending)
}

/// Returns the number of messages from other users that `user` has not read in the conversation.
pub(super) fn unread_count(
    replica: &dyn Replica,
    user: &UserId,
    id: ConversationId,
) -> Result<u64, StoreError> {
    let Some(conversation) = replica.view(id, &[user])? else { return Ok(0) };
    history::unread_count(replica, id, &conversation, user)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::api::fake::{fake_node, user};

    fn one_registration() -> BTreeMap<PushId, PushRegistration> {
        let target = chat::PushTarget::Fcm { token: "t".to_owned() };
        [(PushId(1), PushRegistration::new(DeviceId(1), target, Timestamp(0)))].into()
    }

    #[tokio::test]
    async fn scan_stops_at_the_first_pending_message_and_then_at_a_full_batch() {
        let (fake, _) = fake_node();
        let (bob, pushes) = (fake.create_user("bob", 2), one_registration());
        for number in 0..2 * NOTIFICATIONS_OUTSTANDING_MAX {
            fake.send_direct(&fake.create_user(&format!("anna{number}"), 1), "bob", "hello");
        }
        fake.heads_read.store(0, Ordering::Relaxed);
        let mut scan = PendingScan::new(&*fake, &bob.user, &pushes).expect("memory");
        assert!(scan.has_pending().await.expect("memory"));
        assert_eq!(fake.heads_read.load(Ordering::Relaxed), 1);
        let batches = scan.into_batches().await.expect("memory");
        assert_eq!(batches[0].items.len() as u64, NOTIFICATIONS_OUTSTANDING_MAX);
        assert_eq!(fake.heads_read.load(Ordering::Relaxed), NOTIFICATIONS_OUTSTANDING_MAX);
    }

    #[tokio::test]
    async fn handshakes_do_not_trigger_notifications() {
        let (fake, _) = fake_node();
        let (alice, bob) = (fake.create_user("alice", 1), fake.create_user("bob", 2));
        let id = ConversationId::direct(&alice.user, &bob.user);
        let pushes = one_registration();
        let pending_items = async || {
            let scan = PendingScan::new(&*fake, &bob.user, &pushes).expect("memory");
            let batches = scan.into_batches().await.expect("memory");
            batches.into_iter().flat_map(|batch| batch.items).collect::<Vec<_>>()
        };
        fake.rekey(id, &alice, Some(user("bob")), 0);
        assert_eq!(pending_items().await, []);
        fake.rekey(id, &bob, Some(user("alice")), 1);
        fake.rekey(id, &alice, Some(user("bob")), 2);
        assert_eq!(pending_items().await, []);
        let unencrypted = ConversationId::direct(&user("carol"), &bob.user);
        let seq = fake.send_direct(&fake.create_user("carol", 3), "bob", "hello");
        assert_eq!(pending_items().await, [(unencrypted, seq)]);
    }

    #[test]
    fn unread_count_is_exact_despite_many_own_messages() {
        let (fake, _) = fake_node();
        let (alice, bob) = (fake.create_user("alice", 1), fake.create_user("bob", 2));
        let id = ConversationId::direct(&alice.user, &bob.user);
        let send = |from: &crate::auth::tokens::Identity, to: &str, count: u64, prefix: &str| {
            (0..count).for_each(|n| {
                fake.send_direct(from, to, &format!("{prefix}{n}"));
            });
        };
        send(&bob, "alice", 3, "before");
        send(&alice, "bob", 1200, "much");
        send(&bob, "alice", 2, "after");
        assert_eq!(
            unread_count(&*fake, &user("alice"), id).expect("the fake replica cannot fail"),
            5
        );
        assert_eq!(
            unread_count(&*fake, &user("carol"), id).expect("the fake replica cannot fail"),
            0,
            "carol is not a member"
        );
    }
}
