//! Sets up a session: authenticates the access token, and loads the device's position in each
//! conversation on the user's [list](super::reads::list).
//!
//! A position says which of a conversation's messages the device still needs. The shards of the
//! conversations are read concurrently.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use auth::tokens::Identity;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chat::{ConversationId, InstallationId, Seq};
use delivery::fanout::Mailbox;
use delivery::resume::{AppliedIndexes, ResumeToken};
use futures::future::join;
use proto::{Problem, ProblemCode};
use runtime::cost::{self, Payer};
use shard::read::history::DeviceStart;
use shard::read::query::Recency;
use tokio::time::{Instant, sleep, timeout};
use transport::ConnectionPermit;

use super::core::{AuthenticatedClient, TokenExpiry};
use super::deliveries::DevicePosition;
use super::protocol::Credentials;
use super::reads::batch::read_conversations;
use super::reads::is_permanent;
use super::reads::list::{Candidate, ConversationList, read_list};
use super::reads::positions::{self, PositionRequest, ReadLastSeqs, ReadPositions};
use crate::SessionContext;

/// Random bytes in a connection id, matching the length of the example in
/// `docs/design/specification.md`.
const CONNECTION_ID_BYTES: usize = 20;
/// The pause between attempts to reach a shard. It is long enough that the attempts cost almost
/// nothing.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a connection waits to learn whether a suspension has been lifted, before it closes.
const SUSPENSION_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of most recent conversations whose status is sent when a connection opens.
pub(crate) const RECENT_CONVERSATIONS_MAX: usize = 64;

/// Authenticates `token` and evaluates the resume token.
///
/// The session's mailbox is registered and subscribed to events before the reads that the session
/// relies on. The session therefore cannot miss an event that happens after those reads, such as a
/// sign-out.
///
/// With `skip_own`, also reads the [`InitialHeads`].
///
/// # Errors
/// The problem to send to the client before closing the connection.
#[tracing::instrument(name = "authenticate", level = "debug", skip_all)]
pub(crate) async fn authenticate(
    context: Arc<SessionContext>,
    Credentials { token, device, resume }: Credentials,
    skip_own: bool,
    is_background: bool,
    permit: Option<ConnectionPermit>,
) -> Result<SessionSetup, Problem> {
    let installation =
        device.as_deref().map(InstallationId::parse).transpose().map_err(|error| {
            Problem::new(ProblemCode::InvalidRequest, format!("device {error}"))
                .with_field("device")
        })?;
    let claimed = context.authenticator.verify_token(&token, installation.as_ref()).await?;
    let lifetime = claimed.lifetime(context.clock.now());
    let expiry = lifetime.map(|left| TokenExpiry::new(&token, installation, Instant::now() + left));
    let identity = claimed.identity().clone();
    // The reads below are charged to the user's budget. Check the session first, so that a revoked
    // token cannot spend that budget.
    context.authenticator.ensure_request_session(&claimed).await?;
    cost::set_budget(context.limits.budgets.of(&Payer::User(identity.user.clone())));
    permit.iter().try_for_each(|permit| permit.authenticate(identity.user.as_str()))?;
    let mailbox = context.session_registry.register(&identity);
    mailbox.set_background(is_background);
    context.remote_events.subscribe(identity.user.slot()).await;
    // The mailbox may already hold a sign-out or a suspension that has since been undone. It is
    // safe to discard that notice, because `ensure_session` below reads the current state.
    mailbox.clear_session_end();
    // The following reads only need to see the writes that were acknowledged up to this moment, so
    // pin their recency here. The mailbox is notified of any write that is acknowledged later.
    let recency = Recency::Linearizable.pinned();
    // Read the initial heads and check the resume token. Both may wait for other nodes, so they run
    // before `ensure_session`, which must be the last step before the connection opens.
    let heads =
        if skip_own { Some(read_initial_heads(&context, &identity, recency).await?) } else { None };
    let (initial_heads, unreadable_slots) = heads.unzip();
    let presented = resume.as_deref().filter(|presented| !presented.is_empty());
    let resume_from = usable_resume_token(&context, &identity, presented).await?;
    context.authenticator.ensure_session(&claimed).await?;
    let mut id = [0; CONNECTION_ID_BYTES];
    context.entropy.fill(&mut id);
    let rate_limiter = context.limits.send_bucket(&identity.user);
    let reset = presented.is_some() && resume_from.is_none();
    let next_token = match (&resume_from, presented) {
        // The client's resume token stays valid until the node issues a newer one, so send the same
        // token back.
        (Some(_), Some(presented)) => presented.to_owned(),
        _ => {
            let empty = ResumeToken {
                indexes: AppliedIndexes::new(),
                unacked: None,
                has_channels: false,
                has_heads: false,
            };
            empty.encode(&identity, &context.tokens).unwrap_or_default()
        }
    };
    let connection_id = STANDARD.encode(id);
    let client =
        AuthenticatedClient { identity, connection_id, rate_limiter, resume: next_token, reset };
    Ok(SessionSetup {
        client,
        mailbox,
        recency,
        resume_from,
        initial_heads,
        unreadable_slots: unreadable_slots.unwrap_or_default(),
        wants_resume_tokens: resume.is_some(),
        expiry,
    })
}

/// Decodes the resume token that the client `presented`. Returns it only if it is valid and the
/// user's shard still knows what has changed since it was issued.
async fn usable_resume_token(
    context: &SessionContext,
    identity: &Identity,
    presented: Option<&str>,
) -> Result<Option<ResumeToken>, Problem> {
    let token = presented.and_then(|token| ResumeToken::decode(token, identity, &context.tokens));
    let Some(token) = token.filter(|token| token.unacked.is_some()) else { return Ok(None) };
    let is_tracked = positions::is_tracked(context, identity.user.slot(), token.indexes.clone());
    Ok(is_tracked.await?.then_some(token))
}

/// Verifies a new access token that the client has presented on an open connection of `identity`.
/// The token is from an external issuer, such as an OpenID provider.
///
/// # Errors
/// If the token is invalid, or names another user or device.
pub(crate) async fn reauthenticate(
    context: Arc<SessionContext>,
    identity: Identity,
    installation: Option<InstallationId>,
    token: String,
) -> Result<TokenExpiry, Problem> {
    let claimed = context.authenticator.verify_token(&token, installation.as_ref()).await?;
    context.authenticator.check_not_revoked(&claimed).await?;
    match claimed.lifetime(context.clock.now()).filter(|_| *claimed.identity() == identity) {
        Some(lifetime) => {
            let at = Instant::now() + lifetime;
            context.authenticator.apply_name_claim(&claimed).await;
            Ok(TokenExpiry::new(&token, installation, at))
        }
        None => {
            let detail = "a fresh token must name this connection's issuer, user and device";
            Err(Problem::new(ProblemCode::Unauthenticated, detail))
        }
    }
}

/// The last seq of each conversation just before the client was welcomed.
///
/// The device's own messages up to that seq were sent on earlier connections, so they are not
/// delivered back to it. Its later messages may come from a concurrent connection, so they are
/// delivered. In a channel, delivery starts from that seq.
pub(crate) type InitialHeads = BTreeMap<ConversationId, Seq>;

/// Reads the last seq of each conversation. Also returns the slots of the conversations that could
/// not be read.
async fn read_initial_heads(
    context: &SessionContext,
    identity: &Identity,
    recency: Recency,
) -> Result<(InitialHeads, BTreeSet<u16>), Problem> {
    let list = read_list(context, identity, recency, None, BTreeSet::new()).await?;
    let all = list.conversations.into_keys().map(|id| (id, ())).collect();
    // A monotonic read is not enough here. It could miss a message of this device that was just
    // acknowledged, and that message would later be delivered as new.
    let read = read_conversations(context, recency, &ReadLastSeqs {}, all).await?;
    let heads = read.outputs.into_iter().filter_map(|(id, last)| Some((id, last?))).collect();
    Ok((heads, read.unavailable))
}

/// The state with which an authenticated session starts.
pub(crate) struct SessionSetup {
    pub(crate) client: AuthenticatedClient,
    pub(crate) mailbox: Mailbox,
    /// How up to date the reads of the first call to [`load_positions`] must be.
    pub(crate) recency: Recency,
    /// The client's resume token, if it is usable.
    pub(crate) resume_from: Option<ResumeToken>,
    /// The last seq of each conversation when the connection opened. It is set only for a
    /// connection that does not get the device's own earlier messages delivered back to it.
    pub(crate) initial_heads: Option<InitialHeads>,
    /// The slots whose initial heads could not be read.
    pub(crate) unreadable_slots: BTreeSet<u16>,
    /// The client asked for resume tokens.
    pub(crate) wants_resume_tokens: bool,
    /// When the access token expires and no longer keeps the connection open. Only set for a token
    /// from a token issuer.
    pub(crate) expiry: Option<TokenExpiry>,
}

/// Which conversations were loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoadMode {
    /// All conversations in the user's conversation list.
    Full,
    /// Only the conversations that the resume token lists as unconfirmed, or that have changed
    /// since it was issued.
    Resumed,
    /// The same conversations as for `Resumed`, plus all conversations in some of the shards. Those
    /// are the shards that no longer know what has changed since the resume token was issued.
    PartlyResumed,
    /// All conversations are loaded, because the user's shard no longer knows what has changed
    /// since the resume token was issued.
    Reset,
}

/// The result of [`load_positions`].
pub(crate) struct LoadedPositions {
    /// The slots that were read linearizably.
    pub(crate) fresh: BTreeSet<u16>,
    /// The slots of the conversations that could not be read.
    pub(crate) unavailable: BTreeSet<u16>,
    /// The device's position in each loaded conversation that is not a channel.
    pub(crate) positions: Vec<(ConversationId, DevicePosition)>,
    /// The channels that were found. The session must subscribe to them and read them again.
    pub(crate) channels: Vec<ConversationId>,
    /// The conversations with the newest messages, newest first.
    pub(crate) recent: Vec<ConversationId>,
    pub(crate) mode: LoadMode,
    /// See [`ConversationList::is_whole_list`].
    pub(crate) is_whole_list: bool,
    /// See [`ConversationList::confirms_changes`].
    pub(crate) confirms_changes: bool,
}

/// Loads the device's positions in its conversations.
///
/// If the resume token `resume_from` is usable, loads only the conversations that have changed
/// since it was issued, or that it lists as unconfirmed. Otherwise loads all conversations on the
/// user's list. The device's own messages up to the seqs in `initial_heads` are skipped.
///
/// The reads are at `recency` where possible, so that they include everything that was acknowledged
/// before the client connected. If a conversation is added to the list later, the session learns of
/// it from a hint.
///
/// # Errors
/// On a storage error.
pub(crate) async fn load_positions(
    context: Arc<SessionContext>,
    identity: Identity,
    recency: Recency,
    resume_from: Option<ResumeToken>,
    initial_heads: Option<InitialHeads>,
) -> Result<LoadedPositions, Problem> {
    let with_channels = resume_from.as_ref().is_some_and(|token| token.has_channels);
    let (since, unacked) = resume_from.map(|it| (Arc::new(it.indexes), it.unacked)).unzip();
    let unacked = unacked.flatten().unwrap_or_default();
    // Register the session before it catches up, so that other nodes can find it from then on. The
    // registration runs concurrently with the read of the conversation list, so it adds no round
    // trip.
    let registered = context.other_nodes.register(&identity.user);
    let list = wait_for_list(&context, &identity, recency, since.clone(), unacked);
    let list = join(list, registered).await.0?;
    let is_fresh = list.is_fresh;
    let is_reset = since.is_some() && !list.is_tracked;
    let since = since.filter(|_| list.is_tracked);
    let user_slot = identity.user.slot();
    let read = ReadPositions { identity, since, with_channels };
    let mut loaded = read_positions(&context, recency, &read, list, initial_heads.as_ref()).await?;
    loaded.fresh.extend(is_fresh.then_some(user_slot));
    if is_reset {
        loaded.mode = LoadMode::Reset;
    }
    Ok(loaded)
}

/// Describes which conversations a connection must load again after it has missed the events of
/// some slots.
pub(crate) struct ReloadScope {
    pub(crate) slots: Vec<Range<u16>>,
    /// The conversations in which the connection already has a position. If this is set, the reload
    /// also covers every conversation on the user's list that is not in this set.
    ///
    /// It is set only if the session has missed events of the user's own slot. Conversations may
    /// then have been added to the user's list without the session noticing.
    pub(crate) tracked: Option<BTreeSet<ConversationId>>,
}

impl ReloadScope {
    fn includes(&self, id: ConversationId) -> bool {
        let is_new = self.tracked.as_ref().is_some_and(|tracked| !tracked.contains(&id));
        is_new || self.slots.iter().any(|slots| slots.contains(&id.slot()))
    }
}

/// Like [`load_positions`] without a resume token, for the conversations in `scope`.
pub(crate) async fn reload_positions(
    context: Arc<SessionContext>,
    identity: Identity,
    scope: &ReloadScope,
    initial_heads: Option<InitialHeads>,
) -> Result<LoadedPositions, Problem> {
    let recency = Recency::Linearizable.pinned();
    let mut list = wait_for_list(&context, &identity, recency, None, BTreeSet::new()).await?;
    list.conversations.retain(|id, _| scope.includes(*id));
    let read = ReadPositions { identity, since: None, with_channels: true };
    read_positions(&context, recency, &read, list, initial_heads.as_ref()).await
}

/// Reads the user's conversation list, retrying while their shard is unavailable.
async fn wait_for_list(
    context: &SessionContext,
    identity: &Identity,
    recency: Recency,
    since: Option<Arc<AppliedIndexes>>,
    required: BTreeSet<ConversationId>,
) -> Result<ConversationList, Problem> {
    loop {
        match read_list(context, identity, recency, since.clone(), required.clone()).await {
            Err(problem) if !is_permanent(&problem) => sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}

/// Reads the device's position in each conversation in `list`, using the query `read`.
async fn read_positions(
    context: &SessionContext,
    recency: Recency,
    read: &ReadPositions,
    list: ConversationList,
    initial_heads: Option<&InitialHeads>,
) -> Result<LoadedPositions, Problem> {
    let mut requests = Vec::new();
    for (id, Candidate { start, may_be_new: is_required }) in list.conversations {
        let start = DeviceStart::new(start, list.signed_in_at);
        let head = initial_heads.and_then(|heads| heads.get(&id));
        let skip_own_until = head.copied().unwrap_or_default();
        requests.push((id, PositionRequest { is_required, start, skip_own_until }));
    }
    let result = read_conversations(context, recency, read, requests).await?;
    let mode = match read.since {
        None => LoadMode::Full,
        Some(_) if result.outputs.iter().all(|(_, it)| it.is_tracked) => LoadMode::Resumed,
        Some(_) => LoadMode::PartlyResumed,
    };
    let found = result.outputs.into_iter().filter_map(|(id, it)| Some((id, it.position?)));
    let (channels, mut found): (Vec<_>, Vec<_>) = found.partition(|(_, (it, _))| it.is_channel);
    let channels = channels.into_iter().map(|(id, _)| id).collect();
    found.sort_unstable_by_key(|(id, (_, last_at))| Reverse((*last_at, *id)));
    let positions = Vec::from_iter(found.into_iter().map(|(id, (position, _))| (id, position)));
    let loaded_ids = || positions.iter().map(|(id, _)| *id);
    let fresh =
        loaded_ids().map(|id| id.slot()).filter(|slot| result.fresh.contains(slot)).collect();
    let recent = loaded_ids().take(RECENT_CONVERSATIONS_MAX).collect();
    Ok(LoadedPositions {
        fresh,
        unavailable: result.unavailable,
        is_whole_list: list.is_whole_list,
        confirms_changes: list.confirms_changes,
        positions,
        channels,
        recent,
        mode,
    })
}

/// Waits until a read barrier on `slot` succeeds, retrying until the future is dropped.
pub(crate) async fn wait_until_fresh(context: Arc<SessionContext>, slot: u16) {
    while context.router.read_barrier(slot).await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }
}

/// Waits until a replica of each of `slots` answers, retrying until the future is dropped.
pub(crate) async fn wait_until_readable(context: Arc<SessionContext>, slots: [u16; 2]) {
    for slot in slots {
        loop {
            sleep(RETRY_INTERVAL).await;
            if positions::is_tracked(&context, slot, AppliedIndexes::new()).await.is_ok() {
                break;
            }
        }
    }
}

/// Returns why the connection must end, or `None` if its session is still active. If the check
/// fails for another reason, it is retried until there is an answer.
pub(crate) async fn end_reason(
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

/// Like [`end_reason`], for use after this node has learned that the user was suspended.
///
/// The user is treated as suspended unless a linearizable read shows that the suspension was
/// lifted. That read has a timeout.
pub(crate) async fn end_reason_after_suspension(
    context: &Arc<SessionContext>,
    identity: &Identity,
) -> Option<ProblemCode> {
    let check = async {
        // Wait for a read barrier first. Otherwise a replica that has not applied the suspension
        // yet could report that the user is not suspended.
        wait_until_fresh(Arc::clone(context), identity.user.slot()).await;
        end_reason(context, identity).await
    };
    timeout(SUSPENSION_CHECK_TIMEOUT, check).await.unwrap_or(Some(ProblemCode::Suspended))
}
