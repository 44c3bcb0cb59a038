//! Applies sends: each message gets the next seq exactly once, in the sender's order. Each device
//! counts its own messages; that count is a message's order number.
//!
//! The order of the checks must not change, because replicas of every version must reach the same
//! outcome:
//!
//! 1. A retry gets its original seq, even if the sender has since been removed. A refusal would
//!    wrongly promise that nothing was written.
//! 2. A non-member is refused, without learning whether a direct conversation exists. A user whom
//!    the receiver has blocked is also refused. If one user of a direct conversation was deleted,
//!    both users are refused. A member needs the [permissions](Permissions::to_send) for the
//!    message.
//! 3. A reused order number is a conflict. An order number that leaves a gap is refused as out of
//!    order.
//! 4. A reused message id is a conflict.
//! 5. A reply or thread reference to a message that does not exist is refused. The sender need not
//!    be able to see the referenced message: only its seq is stored, which reveals nothing.
//! 6. An unencrypted conversation refuses encrypted messages. An encrypted one refuses plaintext
//!    and stale epochs (see the `encryption` module).
//! 7. A message that relies on an asset grant older than the conversation's grant epoch is refused,
//!    because the asset may have been deleted.
//! 8. A send that names a predecessor is refused unless the predecessor is the device's last stored
//!    message. A delayed attempt is thus refused once the device has stored any other message.
//!
//! Mentions of users who are not members at that point are dropped from the stored message.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::blocks::check_not_blocked;
use super::encryption;
use super::result::{outcome_only, refused};
use crate::command::{PrefetchedRows, SendDedupRecord, SendMessage};
use crate::event::{ApplyResult, Event, OutboxOp, WriteSet};
use crate::fingerprint::Fingerprint;
use crate::id::{DeviceId, UserId};
use crate::message::{Body, Message};
use crate::number::{OrderNumber, Seq, Timestamp};
use crate::outcome::{CommitInfo, Conflict, Outcome, Refusal};
use crate::permission::Permissions;
use crate::slot::ConversationId;
use crate::state::{
    Adder, Conversation, ConversationHead, ConversationKind, ListTarget, Member, Role, SenderState,
};

pub(super) fn send(
    state: &mut Option<Conversation>,
    id: ConversationId,
    at: Timestamp,
    command: SendMessage,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    if let Some(info) = find_duplicate(state.as_ref(), &command, prefetched) {
        return outcome_only(Outcome::Duplicate(info));
    }
    match state {
        Some(conversation) => match check_send(conversation, &command, prefetched) {
            Ok(order) => accept(conversation, id, at, command, order),
            Err(outcome) => outcome_only(outcome),
        },
        None => send_first_direct(state, id, at, command, prefetched),
    }
}

/// Returns the original commit info if the command is a retry of a stored message.
///
/// A retry has the same device, message id and body, and either the same order number or none. If
/// the stored body has been erased, it cannot be compared, so any body matches it.
fn find_duplicate(
    conversation: Option<&Conversation>,
    command: &SendMessage,
    prefetched: &PrefetchedRows,
) -> Option<CommitInfo> {
    let prior = prefetched.prior_send?;
    // When the first attempt was stored, its mentions of non-members were dropped. A true retry may
    // therefore mention more users than the stored message does, so drop these extra mentions
    // before comparing the bodies.
    //
    // The exception is an extra mention of a user who is known to have been a member at the first
    // attempt. That attempt would have stored the mention, so this is a real difference, and the
    // mention is kept.
    let mut body = command.body.clone();
    body.mentions.retain(|user| {
        let member = conversation.and_then(|it| it.members.get(user));
        prefetched.prior_mentions.contains(user)
            || member.is_some_and(|it| it.joined_at < prior.seq)
    });
    let same_order = command.order.is_none_or(|order| order == prior.order);
    let same = same_order && prior.digest.is_none_or(|digest| digest == body.digest());
    same.then(|| CommitInfo {
        seq: prior.seq,
        at: prior.at,
        order: prior.order,
        ..CommitInfo::default()
    })
}

/// Runs the checks for a send to an existing conversation and returns the order to assign.
fn check_send(
    conversation: &Conversation,
    command: &SendMessage,
    prefetched: &PrefetchedRows,
) -> Result<OrderNumber, Outcome> {
    check_sender(conversation, command).map_err(Outcome::Refused)?;
    if command.receiver.is_some()
        && command.receiver.as_ref() != conversation.peer_of(&command.sender)
    {
        return Err(Outcome::Refused(Refusal::NotTheReceiver));
    }
    if let Some(peer) = conversation.peer_of(&command.sender)
        && (conversation.is_closed_for(peer) || conversation.is_closed_for(&command.sender))
    {
        return Err(Outcome::Refused(Refusal::UserDeleted));
    }
    check_not_blocked(conversation, &command.sender, prefetched).map_err(Outcome::Refused)?;
    let (last, last_message) = match conversation.sender_states.get(&command.device) {
        Some(sender_state) if sender_state.user != command.sender => {
            return Err(Outcome::Refused(Refusal::NoSuchDevice));
        }
        Some(sender_state) => (sender_state.last_order, sender_state.last_message),
        None => (OrderNumber(0), Fingerprint::NONE),
    };
    let order = check_order(last, command.order)?;
    if prefetched.prior_send.is_some() {
        return Err(Outcome::Conflict(Conflict::MessageIdUsed));
    }
    let exists = |seq| (Seq(1)..=conversation.head.last_seq).contains(&seq);
    if !referenced_seqs(&command.body).all(exists) {
        return Err(Outcome::Refused(Refusal::NoSuchMessage));
    }
    encryption::check_body(conversation, &command.sender, &command.body)
        .map_err(Outcome::Refused)?;
    check_grants(command, prefetched).map_err(Outcome::Refused)?;
    check_predecessor(last_message, command).map_err(Outcome::Refused)?;
    Ok(order)
}

/// Checks that the sender is a member, and has the permissions that the message needs.
fn check_sender(conversation: &Conversation, command: &SendMessage) -> Result<(), Refusal> {
    let SendMessage { sender, body, .. } = command;
    planted::bug!(MembershipNotChecked if !conversation.is_member(sender) => return Ok(()));
    conversation.check_member(sender)?;
    // In a managed group, a system message needs no permission. The backend can thus send one even
    // if it has forbidden the members to post.
    if body.system && conversation.head.is_managed() {
        return Ok(());
    }
    planted::bug!(ChannelMemberPosts => return Ok(()));
    conversation.authorize(sender, Permissions::to_send(body))
}

fn check_predecessor(last: Fingerprint, command: &SendMessage) -> Result<(), Refusal> {
    planted::bug!(PredecessorIgnored => return Ok(()));
    match command.predecessor {
        Some(predecessor) if predecessor != last => Err(Refusal::WrongPredecessor { last: last.0 }),
        _ => Ok(()),
    }
}

pub(super) fn check_grants(
    command: &SendMessage,
    prefetched: &PrefetchedRows,
) -> Result<(), Refusal> {
    if command.body.references_assets() && command.grant_epoch < prefetched.grant_epoch {
        Err(Refusal::StaleGrant)
    } else {
        Ok(())
    }
}

fn check_order(last: OrderNumber, order: Option<OrderNumber>) -> Result<OrderNumber, Outcome> {
    let expected = last.next();
    match order {
        None => Ok(expected),
        Some(order) if order == expected => Ok(order),
        // Order numbers start at 1, so 0 is refused as invalid instead of being reported as a
        // reused number.
        Some(order) if order == OrderNumber(0) || order > expected => {
            Err(Outcome::Refused(Refusal::OutOfOrder { expected }))
        }
        Some(_) => Err(Outcome::Conflict(Conflict::OrderUsed)),
    }
}

fn referenced_seqs(body: &Body) -> impl Iterator<Item = Seq> {
    body.reply_to.into_iter().chain(body.thread)
}

/// Creates a direct conversation with its first message. If the message is refused, nothing is
/// created.
fn send_first_direct(
    state: &mut Option<Conversation>,
    id: ConversationId,
    at: Timestamp,
    command: SendMessage,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    let Some(receiver) = &command.receiver else {
        return refused(Refusal::NoSuchConversation);
    };
    if id != ConversationId::direct(&command.sender, receiver) {
        return refused(Refusal::NotTheReceiver);
    }
    if prefetched.blocks.has_blocked(receiver, &command.sender) {
        return refused(Refusal::Blocked);
    }
    let order = match check_order(OrderNumber(0), command.order) {
        Ok(order) => order,
        Err(outcome) => return outcome_only(outcome),
    };
    if referenced_seqs(&command.body).next().is_some() {
        return refused(Refusal::NoSuchMessage);
    }
    let new = new_direct(&command.sender, receiver, at);
    let checked = new
        .authorize(&command.sender, Permissions::to_send(&command.body))
        .and_then(|_| encryption::check_body(&new, &command.sender, &command.body));
    if let Err(refusal) = checked.and_then(|()| check_grants(&command, prefetched)) {
        return refused(refusal);
    }
    if let Err(refusal) = check_predecessor(Fingerprint::NONE, &command) {
        return refused(refusal);
    }
    let conversation = state.insert(new);
    for (user, member) in &mut conversation.members {
        member.passive = *user != command.sender;
    }
    let is_backend = command.device == DeviceId::backend(&command.sender);
    let adder = (!is_backend).then(|| Adder::new(&command.sender, false));
    let outbox = add_to_list_ops(id, &command.sender, receiver, adder);
    let mut applied = accept(conversation, id, at, command, order);
    applied.writes.members = conversation.members.keys().cloned().collect();
    applied.outbox = outbox;
    applied
}

pub(super) fn new_direct(one: &UserId, other: &UserId, at: Timestamp) -> Conversation {
    let (low, high) = if one <= other { (one, other) } else { (other, one) };
    let member = Member::initial(Role::Member);
    let members: BTreeMap<_, _> = [(low.clone(), member), (high.clone(), member)].into();
    let kind = ConversationKind::Direct { low: low.clone(), high: high.clone() };
    let head = ConversationHead::new(kind, at);
    let mut conversation = Conversation {
        head,
        members,
        sender_states: BTreeMap::new(),
        cursors: BTreeMap::new(),
        member_histories: BTreeMap::new(),
        usage: BTreeMap::new(),
        progress: Default::default(),
    };
    conversation.progress.members_changed(&conversation.members);
    conversation
}

/// Returns the outbox operations that add a direct conversation to the conversation lists of both
/// users. A conversation with oneself is added to only one list.
///
/// There is a limit on how many conversations other people may add to a user's list. To count this
/// conversation against the limit of `other`, pass an `adder` that identifies `one`. Otherwise pass
/// `None`.
pub(super) fn add_to_list_ops(
    conversation: ConversationId,
    one: &UserId,
    other: &UserId,
    adder: Option<Adder>,
) -> Vec<OutboxOp> {
    let add = |user: &UserId, peer: &UserId, adder| OutboxOp::AddToList {
        user: user.clone(),
        conversation,
        to: ListTarget::Peer(peer.clone()),
        adder,
    };
    let mut outbox = vec![add(one, other, None)];
    if one != other {
        outbox.push(add(other, one, adder));
    }
    outbox
}

/// Appends a message that has passed all checks.
pub(super) fn accept(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    command: SendMessage,
    order: OrderNumber,
) -> ApplyResult {
    let mut message = Message {
        conversation: id,
        seq: conversation.head.last_seq.next(),
        sender: command.sender,
        device: command.device,
        order,
        message_id: command.message_id,
        at: at.max(conversation.head.last_at),
        body: command.body,
        chain: conversation.head.chain,
        erased: None,
    };
    // An imported message keeps all its mentions, because it may mention someone who was a member
    // when it was written.
    if message.seq > conversation.head.imported {
        message.body.mentions.retain(|user| conversation.is_member(user));
    }
    let digest = message.body.digest();
    let salted = digest.salted(&message.body.salt);
    message.chain = conversation.head.chain.extend_with_digest(&message, &salted);
    conversation.head.last_seq = message.seq;
    conversation.head.last_at = message.at;
    conversation.head.chain = message.chain;
    conversation.head.has_threads |= message.body.thread.is_some();
    if message.body.handshake().is_some() {
        encryption::advance_epoch(&mut conversation.head);
    }
    let members = activate_sender(conversation, &message);
    advance_sender_state(conversation, &message);
    // If the sender is the only member, the message counts as delivered and read immediately.
    let is_alone = conversation.members.len() == 1;
    let reached = if is_alone { conversation.head.last_receipt_seq() } else { Seq(0) };
    let seq = message.seq;
    let at = message.at;
    let info =
        CommitInfo { seq, at, order, delivered: reached, read: reached, ..CommitInfo::default() };
    let dedup = SendDedupRecord { seq: message.seq, at: message.at, order, digest: Some(digest) };
    let message = Arc::new(message);
    ApplyResult {
        outcome: Outcome::Accepted(info),
        event: Some(Event::MessageSent(message.clone())),
        writes: WriteSet {
            head: true,
            message: Some(message),
            dedup: Some(dedup),
            sender_state: Some(command.device),
            members,
            ..WriteSet::default()
        },
        outbox: Vec::new(),
    }
}

/// Records `message` as the last one of its device.
fn advance_sender_state(conversation: &mut Conversation, message: &Message) {
    let order = message.order;
    let last_message = Fingerprint::from_id(&message.message_id);
    match conversation.sender_states.get_mut(&message.device) {
        Some(sender_state) => {
            assert_eq!(order, sender_state.last_order.next(), "orders have no gaps");
            sender_state.last_order = order;
            sender_state.last_message = last_message;
        }
        None => {
            assert_eq!(order, OrderNumber(1), "a sender state starts at order 1");
            let user = message.sender.clone();
            conversation.sender_states.insert(
                message.device,
                SenderState { user, last_order: order, last_message, usage: Default::default() },
            );
        }
    }
}

/// Clears the sender's `passive` flag, because they have now written a message, and returns the
/// members whose rows changed.
///
/// A handshake does not clear the flag, because clients send handshakes automatically.
fn activate_sender(conversation: &mut Conversation, message: &Message) -> BTreeSet<UserId> {
    match conversation.members.get_mut(&message.sender) {
        Some(member) if member.passive && message.body.handshake().is_none() => {
            member.passive = false;
            [message.sender.clone()].into()
        }
        _ => BTreeSet::new(),
    }
}
