//! Finds the messages that a user needs to be notified of. It reads only applied state and does the
//! cheap checks first.

use chat::limits::NOTIFICATIONS_OUTSTANDING_MAX;
use chat::{ConversationId, DeviceId, PushNotification, PushRegistration, Seq, Timestamp, UserId};
use store::StoreError;

use crate::shard::history::{self, Direction, MessageRange, Replica};

/// How many of the newest messages are searched for one from another user. A user who has sent this
/// many since then has seen the conversation.
const SCAN_MESSAGES_MAX: usize = 1000;
/// Rows read between two yields to other tasks.
const ROWS_PER_YIELD: usize = 256;

/// For one registration, the newest message of each conversation that it has not been notified of.
pub(super) type PendingItems = Vec<(ConversationId, Seq)>;

/// Finds one user's pending messages and counts the rows that it reads.
pub(super) struct PendingScan<'a> {
    replica: &'a dyn Replica,
    user: &'a UserId,
    /// Rows read so far, to yield at regular intervals.
    rows: usize,
}

impl<'a> PendingScan<'a> {
    pub(super) fn new(replica: &'a dyn Replica, user: &'a UserId) -> Self {
        Self { replica, user, rows: 0 }
    }

    /// Returns the pending items of each of `pushes`, in the same order. Items beyond a
    /// registration's limit of outstanding notifications are left for later. Each conversation is
    /// read once, however many registrations there are.
    pub(super) async fn find_pending(
        &mut self,
        pushes: &[&PushRegistration],
    ) -> Result<Vec<PendingItems>, StoreError> {
        let mut results = vec![PendingItems::new(); pushes.len()];
        if pushes.is_empty() {
            return Ok(results);
        }
        let devices = self.replica.devices(self.user)?;
        let devices: Vec<DeviceId> = devices.into_iter().map(|(id, _)| id).collect();
        let mut next_yield = ROWS_PER_YIELD;
        for (id, _) in self.replica.links(self.user)?.into_iter().filter(|(_, link)| !link.muted) {
            if self.rows >= next_yield {
                next_yield = self.rows + ROWS_PER_YIELD;
                tokio::task::yield_now().await;
            }
            self.rows += 1;
            let Some(head) = self.replica.head(id)? else { continue };
            let notified_seq =
                |push: &PushRegistration| push.notified_seqs.get(&id).copied().unwrap_or_default();
            let is_new = |push: &PushRegistration, seq, at| {
                seq > notified_seq(push) && at >= push.created_at
            };
            let behind = pushes.iter().filter(|push| is_new(push, head.last_seq, head.last_at));
            let Some(oldest) = behind.map(|push| notified_seq(push)).min() else { continue };
            let covered_seq = oldest.max(self.delivered_seq(id, &devices)?);
            if head.last_seq <= covered_seq {
                continue;
            }
            let Some((seq, at)) = self.newest_from_others(id, covered_seq)? else { continue };
            for (push, items) in pushes.iter().zip(&mut results) {
                let has_capacity =
                    push.outstanding() + (items.len() as u64) < NOTIFICATIONS_OUTSTANDING_MAX;
                if has_capacity && is_new(push, seq, at) {
                    items.push((id, seq));
                }
            }
        }
        Ok(results)
    }

    /// Returns the highest seq in a conversation that any of `devices` has received.
    fn delivered_seq(
        &mut self,
        id: ConversationId,
        devices: &[DeviceId],
    ) -> Result<Seq, StoreError> {
        self.rows += devices.len();
        devices.iter().try_fold(Seq(0), |delivered, device| {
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
    use super::*;
    use crate::api::fake::{fake_node, user};

    #[tokio::test]
    async fn handshakes_do_not_trigger_notifications() {
        let (fake, _) = fake_node();
        let (alice, bob) = (fake.create_user("alice", 1), fake.create_user("bob", 2));
        let id = ConversationId::direct(&alice.user, &bob.user);
        let target = chat::PushTarget::Fcm { token: "t".to_owned() };
        let push = PushRegistration::new(chat::DeviceId(1), target, chat::Timestamp(0));
        let pending_items = async || {
            PendingScan::new(&*fake, &bob.user)
                .find_pending(&[&push])
                .await
                .expect("the fake replica cannot fail")
                .remove(0)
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
