//! Session setup: authenticates the access token, and loads the device's position in each of the
//! user's conversations.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chat::{
    ChangeNumber, ConversationHead, ConversationId, Cursor, DeviceId, Member, Seq, Timestamp,
    UserId,
};
use futures::future::join_all;
use proto::{Problem, ProblemCode};
use store::StoreError;
use tokio::time::{Instant, sleep, timeout};

use super::core::{AuthenticatedClient, TokenExpiry};
use super::deliveries::DevicePosition;
use super::protocol::Watermarks;
use crate::auth::tokens::Identity;
use crate::delivery::fanout::Mailbox;
use crate::delivery::resume::{AppliedIndexes, ResumeToken};
use crate::session::SessionContext;
use crate::shard::history::{self, MessageRange, Replica};
use crate::shard::problems;

/// Random bytes in a connection id, matching the length of the example in
/// `docs/design/specification.md`.
const CONNECTION_ID_BYTES: usize = 20;
/// How long setup waits for the local replica to catch up. After that it uses the local state, so
/// that a client in a minority partition still gets what this node has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between attempts to catch up on a partitioned node. Long enough to make their cost
/// negligible.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Limit on the slots that are caught up during setup. With more, only those of the most recent
/// conversations are, and the others follow as the replica advances.
const FRESH_SLOTS_MAX: usize = 64;
/// The number of most recent conversations whose status is sent when a connection opens.
pub(super) const RECENT_CONVERSATIONS_MAX: usize = 64;
/// Conversations to read before yielding to other tasks.
const YIELD_EVERY: usize = 64;

/// Authenticates `token` and evaluates the resume token. The mailbox is registered before the
/// session is looked up, so that an end of the session in between is not missed.
///
/// With `skip_own`, also reads the [`InitialHeads`].
///
/// # Errors
/// The problem to send to the client before closing the connection.
#[tracing::instrument(name = "authenticate", level = "debug", skip_all)]
pub(super) async fn authenticate(
    context: Arc<SessionContext>,
    token: String,
    resume: Option<String>,
    skip_own: bool,
) -> Result<SessionSetup, Problem> {
    let claimed = context.authenticator.verify_token(&token).await?;
    let lifetime = claimed.lifetime(context.clock.now());
    let expiry = lifetime.map(|lifetime| TokenExpiry { token, at: Instant::now() + lifetime });
    let identity = claimed.identity().clone();
    let mailbox = context.session_registry.register(&identity);
    // This may wait for other nodes, so it comes first: the session check must be the last step
    // before the connection opens.
    let initial_heads =
        if skip_own { read_initial_heads(&context, &identity.user).await } else { Ok(None) };
    let initial_heads = initial_heads.map_err(|error| problems::from_store(&error))?;
    context.authenticator.ensure_session(&claimed).await?;
    let mut id = [0; CONNECTION_ID_BYTES];
    context.entropy.fill(&mut id);
    let rate_limiter = context.limits.send_bucket(&identity.user);
    let presented = resume.as_deref().filter(|presented| !presented.is_empty());
    let resume_from =
        presented.and_then(|presented| ResumeToken::decode(presented, &identity, &context.tokens));
    let resume_from = resume_from.filter(|resume_from| {
        resume_from.unacked.is_some()
            && context.recent_activity.covers(&resume_from.indexes, identity.user.slot())
    });
    let reset = presented.is_some() && resume_from.is_none();
    let next_token = match (&resume_from, presented) {
        // The presented token stays valid until a newer one is issued.
        (Some(_), Some(presented)) => presented.to_owned(),
        _ => {
            let empty = ResumeToken { indexes: AppliedIndexes::new(), unacked: None };
            empty.encode(&identity, &context.tokens).unwrap_or_default()
        }
    };
    let connection_id = STANDARD.encode(id);
    let client =
        AuthenticatedClient { identity, connection_id, rate_limiter, resume: next_token, reset };
    Ok(SessionSetup {
        client,
        mailbox,
        resume_from,
        initial_heads,
        wants_resume_tokens: resume.is_some(),
        expiry,
    })
}

/// Verifies a fresh token of an issuer that was presented on an open connection of `identity`.
///
/// # Errors
/// If the token is invalid, or names another user or device.
pub(super) async fn reauthenticate(
    context: Arc<SessionContext>,
    identity: Identity,
    token: String,
) -> Result<TokenExpiry, Problem> {
    let claimed = context.authenticator.verify_token(&token).await?;
    context.authenticator.check_not_revoked(&claimed).await?;
    match claimed.lifetime(context.clock.now()).filter(|_| *claimed.identity() == identity) {
        Some(lifetime) => {
            let at = Instant::now() + lifetime;
            context.authenticator.apply_name_claim(&claimed).await;
            Ok(TokenExpiry { token, at })
        }
        None => {
            let detail = "a fresh token must name this connection's issuer, user and device";
            Err(Problem::new(ProblemCode::Unauthenticated, detail))
        }
    }
}

/// The last seq of each conversation just before the client was welcomed.
///
/// The device's own messages up to there were sent on earlier connections and are skipped. Later
/// ones may come from a concurrent connection and are delivered.
pub(super) type InitialHeads = HashMap<ConversationId, Seq>;

async fn read_initial_heads(
    context: &SessionContext,
    user: &UserId,
) -> Result<Option<InitialHeads>, StoreError> {
    // Catch up first: a just acknowledged message that this replica lacks would later be delivered
    // as new.
    let (_, all) = catch_up_user(context, user).await?;
    let mut heads = InitialHeads::new();
    for (count, id) in all.into_iter().enumerate() {
        heads.extend(context.replica.head(id)?.map(|head| (id, head.last_seq)));
        if count % YIELD_EVERY == YIELD_EVERY - 1 {
            tokio::task::yield_now().await;
        }
    }
    Ok(Some(heads))
}

/// The state with which an authenticated session starts.
pub(super) struct SessionSetup {
    pub(super) client: AuthenticatedClient,
    pub(super) mailbox: Mailbox,
    /// The client's resume token, if it is usable.
    pub(super) resume_from: Option<ResumeToken>,
    /// Set if the device's earlier messages are not sent back to it.
    pub(super) initial_heads: Option<InitialHeads>,
    /// The client asked for resume tokens.
    pub(super) wants_resume_tokens: bool,
    /// When the token stops keeping the connection open, if it is an issuer's.
    pub(super) expiry: Option<TokenExpiry>,
}

/// Which conversations were loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LoadMode {
    /// All conversations.
    Full,
    /// Only those that are unconfirmed in the resume token or have changed since.
    Resumed,
    /// Those, and all conversations in the shards of which this node no longer knows what changed.
    PartlyResumed,
    /// All conversations, because this node no longer knows what changed since the resume token.
    Reset,
}

/// The result of [`load_positions`].
pub(super) struct LoadedPositions {
    /// The slots for which the local replica has caught up.
    pub(super) fresh: BTreeSet<u16>,
    pub(super) positions: Vec<(ConversationId, DevicePosition)>,
    /// The conversations with the newest messages, newest first.
    pub(super) recent: Vec<ConversationId>,
    pub(super) mode: LoadMode,
}

/// Loads the device's positions: in the conversations that changed since `resume_from` if possible,
/// otherwise in all of the user's. Tries to catch up with their shards first. The device's own
/// messages up to `initial_heads` are skipped.
///
/// # Errors
/// If the local replica cannot be read.
pub(super) async fn load_positions(
    context: Arc<SessionContext>,
    identity: Identity,
    resume_from: Option<ResumeToken>,
    initial_heads: Option<InitialHeads>,
) -> Result<LoadedPositions, StoreError> {
    let mut mode = LoadMode::Full;
    if let Some(resume_from) = resume_from {
        match load_changed_positions(&context, &identity, resume_from, initial_heads.as_ref())
            .await?
        {
            Some(loaded) => return Ok(loaded),
            None => mode = LoadMode::Reset,
        }
    }
    let (fresh, all) = catch_up_user(&context, &identity.user).await?;
    let positions =
        read_positions(&*context.replica, &identity, &all, initial_heads.as_ref()).await?;
    let recent = all.into_iter().take(RECENT_CONVERSATIONS_MAX).collect();
    Ok(LoadedPositions { fresh, positions, recent, mode })
}

/// Catches up with the user's conversation list and most recent conversations. Returns the slots
/// that caught up in time, and all conversations, most recent first.
async fn catch_up_user(
    context: &SessionContext,
    user: &UserId,
) -> Result<(BTreeSet<u16>, Vec<ConversationId>), StoreError> {
    let mut fresh = linearize_slots(context, [user.slot()].into()).await;
    let links = context.replica.links(user)?.into_iter().map(|(id, link)| (link.at, id));
    let newest = sort_by_recency(&*context.replica, links.collect()).await?;
    let slots = newest.iter().map(|(_, id)| id.slot()).collect::<BTreeSet<u16>>();
    fresh.extend(match slots.len() <= FRESH_SLOTS_MAX {
        true => linearize_slots(context, slots).await,
        false => {
            linearize_slots(
                context,
                newest.iter().take(FRESH_SLOTS_MAX).map(|(_, id)| id.slot()).collect(),
            )
            .await
        }
    });
    Ok((fresh, newest.into_iter().map(|(_, id)| id).collect()))
}

/// Reads the device's position in each of `conversations` of which the user is a member.
async fn read_positions(
    replica: &dyn Replica,
    identity: &Identity,
    conversations: &[ConversationId],
    initial_heads: Option<&InitialHeads>,
) -> Result<Vec<(ConversationId, DevicePosition)>, StoreError> {
    let device = replica.device(&identity.user, identity.device)?;
    let starts = device.map(|device| device.start_seqs).unwrap_or_default();
    let mut positions = Vec::new();
    for (count, id) in conversations.iter().enumerate() {
        if let Some(mut position) = position_with_starts(replica, identity, *id, &starts)? {
            if let Some(end) = initial_heads.and_then(|initial_heads| initial_heads.get(id)) {
                position.skip_own_until = *end;
                position.next = skip_own_messages(replica, identity.device, *id, &position)?;
            }
            positions.push((*id, position));
        }
        if count % YIELD_EVERY == YIELD_EVERY - 1 {
            tokio::task::yield_now().await;
        }
    }
    Ok(positions)
}

/// Returns the first seq, from `position.next` on, that is not in an unbroken run of the device's
/// own messages.
///
/// Within such a run `seq - order`, the number of earlier messages from others, is constant. A
/// binary search therefore finds its end without reading it all, however long it is.
fn skip_own_messages(
    replica: &dyn Replica,
    device: DeviceId,
    id: ConversationId,
    position: &DevicePosition,
) -> Result<Seq, StoreError> {
    let others_before = |seq: Seq| -> Result<Option<u64>, StoreError> {
        let message = replica.messages(id, MessageRange::single(seq))?.pop();
        let own = message.filter(|message| message.device == device);
        Ok(own.map(|own| own.seq.0 - own.order.0))
    };
    let (mut next, mut end) = (position.next, position.skip_own_until.next());
    if next >= end {
        return Ok(next);
    }
    let Some(others) = others_before(next)? else { return Ok(next) };
    while next < end {
        let middle = Seq(next.0 + (end.0 - next.0) / 2);
        match others_before(middle)? == Some(others) {
            true => next = middle.next(),
            false => end = middle,
        }
    }
    Ok(next)
}

/// Loads the positions in those of the user's conversations that may have changed since the resume
/// token, or that it lists as unconfirmed. Returns `None` if this node no longer knows which
/// conversations joined the user's list.
///
/// Catches up with the list and with the shards of its conversations first, so that everything
/// acknowledged before this connection opened is included. As without a token, a conversation that
/// joins the list later is announced by a hint.
async fn load_changed_positions(
    context: &SessionContext,
    identity: &Identity,
    resume_from: ResumeToken,
    initial_heads: Option<&InitialHeads>,
) -> Result<Option<LoadedPositions>, StoreError> {
    let (user, replica) = (&identity.user, &*context.replica);
    let mut fresh = linearize_slots(context, [user.slot()].into()).await;
    let listed: BTreeSet<_> = replica.links(user)?.into_iter().map(|(id, _)| id).collect();
    let unacked = resume_from.unacked.unwrap_or_default();
    let slots = listed.iter().chain(&unacked).map(|id| id.slot()).collect();
    let caught_up = linearize_shards(context, &slots).await;
    let changed = context.recent_activity.changed_since(&resume_from.indexes, user, &listed);
    let Some(changed) = changed else { return Ok(None) };
    let to_load = changed.ids.union(&unacked).map(|id| (Timestamp(0), *id)).collect();
    let to_load: Vec<_> =
        sort_by_recency(replica, to_load).await?.into_iter().map(|(_, id)| id).collect();
    let positions = read_positions(replica, identity, &to_load, initial_heads).await?;
    let loaded_ids = || positions.iter().map(|(id, _)| *id);
    let is_fresh = |slot: &u16| caught_up.iter().any(|shard| shard.contains(slot));
    fresh.extend(loaded_ids().map(|id| id.slot()).filter(is_fresh));
    let recent = loaded_ids().take(RECENT_CONVERSATIONS_MAX).collect();
    let mode = if changed.has_untracked { LoadMode::PartlyResumed } else { LoadMode::Resumed };
    Ok(Some(LoadedPositions { fresh, positions, recent, mode }))
}

/// Catches up with the shards of `slots`, with one read barrier each. Returns slot ranges that
/// contain those of `slots` that caught up in time.
async fn linearize_shards(context: &SessionContext, slots: &BTreeSet<u16>) -> Vec<Range<u16>> {
    let (mut caught_up, mut timed_out) = (BTreeSet::new(), false);
    // Catching up may apply a split, which adds another shard to catch up with.
    loop {
        let mut shards = context.recent_activity.shard_ranges(slots);
        let starts = shards.iter().map(|shard| shard.start);
        let behind: BTreeSet<u16> = starts.filter(|slot| !caught_up.contains(slot)).collect();
        if behind.is_empty() || timed_out {
            shards.retain(|shard| caught_up.contains(&shard.start));
            return shards;
        }
        let wanted = behind.len();
        let done = linearize_slots(context, behind).await;
        timed_out = done.len() < wanted;
        caught_up.extend(done);
    }
}

/// Sorts conversations by their last activity, newest first. The given time applies to those that
/// the local replica lacks.
async fn sort_by_recency(
    replica: &dyn Replica,
    mut all: Vec<(Timestamp, ConversationId)>,
) -> Result<Vec<(Timestamp, ConversationId)>, StoreError> {
    for (count, (at, id)) in all.iter_mut().enumerate() {
        *at = replica.head(*id)?.map_or(*at, |head| head.last_at);
        if count % YIELD_EVERY == YIELD_EVERY - 1 {
            tokio::task::yield_now().await;
        }
    }
    all.sort_unstable_by(|one, other| other.cmp(one));
    Ok(all)
}

/// Catches up with `slots` concurrently. Returns those that caught up within [`CATCH_UP_TIMEOUT`].
async fn linearize_slots(context: &SessionContext, slots: BTreeSet<u16>) -> BTreeSet<u16> {
    let all = slots.into_iter().map(|slot| async move {
        let caught_up = timeout(CATCH_UP_TIMEOUT, context.router.linearize(slot)).await;
        matches!(caught_up, Ok(Ok(()))).then_some(slot)
    });
    let fresh: Vec<Option<u16>> = join_all(all).await;
    if fresh.contains(&None) {
        tracing::debug!(
            "cannot catch up with all shards in time; starting the session from local state"
        );
    }
    fresh.into_iter().flatten().collect()
}

/// Waits until the local replica has caught up with `slot`, retrying until the future is dropped.
pub(super) async fn wait_until_fresh(context: Arc<SessionContext>, slot: u16) {
    while context.router.linearize(slot).await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns why the connection must end, if it must, retrying until that can be determined.
pub(super) async fn end_reason(
    context: &SessionContext,
    identity: &Identity,
) -> Option<ProblemCode> {
    loop {
        match context.authenticator.check_session_active(identity).await {
            Ok(()) => return None,
            Err(Problem {
                code: code @ (ProblemCode::SessionEnded | ProblemCode::Suspended),
                ..
            }) => {
                return Some(code);
            }
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Reads the device's position in one conversation. Returns `None` if the user is not a member.
///
/// # Errors
/// If the local replica cannot be read.
pub(super) fn read_position(
    replica: &dyn Replica,
    identity: &Identity,
    id: ConversationId,
) -> Result<Option<DevicePosition>, StoreError> {
    let device = replica.device(&identity.user, identity.device)?;
    let starts = device.map(|device| device.start_seqs).unwrap_or_default();
    position_with_starts(replica, identity, id, &starts)
}

fn position_with_starts(
    replica: &dyn Replica,
    identity: &Identity,
    id: ConversationId,
    starts: &BTreeMap<ConversationId, Seq>,
) -> Result<Option<DevicePosition>, StoreError> {
    let Some(member) = replica.member(id, &identity.user)? else { return Ok(None) };
    let Some(head) = replica.head(id)? else { return Ok(None) };
    let visible_from = history::visible_from(&head, &member);
    let cursor = replica.cursor(id, identity.device)?;
    let cursor = cursor.unwrap_or_else(|| Cursor::new(identity.user.clone()));
    let start = starts.get(&id).copied().unwrap_or_default();
    let next_change = match planted::bug(planted::Bug::OfflineChangesSkipped) {
        true => head.last_change.next(),
        false => first_missing_change(replica, id, (&head, &member), (&cursor, start))?,
    };
    // A device starts after its confirmed cursor, and after the messages that existed when it
    // signed in.
    let received = cursor.delivered.max(start);
    let received =
        if planted::bug(planted::Bug::OfflineMessagesSkipped) { head.last_seq } else { received };
    Ok(Some(DevicePosition {
        kind: Arc::new(head.kind),
        visible_from,
        next: received.next().max(visible_from),
        last: head.last_seq,
        skip_own_until: Seq(0),
        cursor: Watermarks { delivered: cursor.delivered, read: cursor.read },
        next_change,
        last_change: head.last_change,
        confirmed_change: cursor.changes,
    }))
}

/// Returns the first change that the device does not have.
///
/// That is the one after the last it confirmed, but not before the change that added the member. A
/// device that has confirmed none also skips the changes made before `start`, the last message at
/// its sign-in. Nothing is read if the conversation has no such changes.
fn first_missing_change(
    replica: &dyn Replica,
    id: ConversationId,
    (head, member): (&ConversationHead, &Member),
    (cursor, start): (&Cursor, Seq),
) -> Result<ChangeNumber, StoreError> {
    let mut next = cursor.changes.next().max(member.joined_change);
    if cursor.changes > ChangeNumber(0) || start == Seq(0) || next > head.last_change {
        return Ok(next);
    }
    // Changes are ordered by the seq that they follow, so a binary search finds the first.
    let mut end = head.last_change.next();
    while next < end {
        let middle = ChangeNumber(next.0 + (end.0 - next.0) / 2);
        let change = replica.changes(id, ChangeNumber(middle.0 - 1), 1)?.pop();
        match change.is_some_and(|change| change.after < start) {
            true => next = middle.next(),
            false => end = middle,
        }
    }
    Ok(next)
}
