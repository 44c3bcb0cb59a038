//! HTTP endpoints for what a client otherwise does over its real-time connection: sending a message
//! and confirming that it has read messages.
//!
//! Further endpoints stream the text of a message that is still being written.

use std::sync::Arc;

use api_types::frames::{self, Recipient};
use api_types::scalars;
use api_types::sends::{
    MarkReadRequest, MessageEcho, OutgoingMessage, PartialMessageQuery, PartialMessageRequest,
    SentMessage,
};
use auth::rate_limits::SendPermits;
use auth::tokens::Identity;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use chat::limits::TEXT_BYTES_MAX;
use chat::{
    CanonicalId, Command, ConversationId, ConversationKind, MessageId, Outcome, Permission,
    Permissions, Seq, UnreadableRanges, UserId,
};
use delivery::fanout::PartialMessage;
use proto::{DeliveryStatus, Problem, ProblemCode};
use runtime::cost::Payer;
use session::send::{
    Proposal, ProposalError, SubmittedMessage, acknowledged_status, catch_up_for_duplicate,
    commit_or_problem, record_stored, refuse_overloaded, send_counter,
};
use shard::routing::router::CommandOrder;
use tokio::time::Instant;

use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{self, ApiJson, JsonObject, PathParam, invalid_field};
use crate::problems::ApiError;
use crate::proposals::require_accepted;

/// Send a message.
///
/// A message is stored once per device and `messageId`, so the same request can be repeated on any
/// node until it is answered.
#[utoipa::path(
    post,
    path = "/v1/messages",
    operation_id = "sendMessage",
    tag = "Messages",
    request_body = OutgoingMessage,
    responses(
        (status = 201, description = "The message is durable on a quorum.", body = SentMessage),
        (status = 200, description = "An earlier request stored it.", body = SentMessage),
    ),
    extensions(("x-problem-codes" = json!([
        "no_such_user",
        "no_such_conversation",
        "no_such_message",
        "not_a_member",
        "not_allowed",
        "posting_not_allowed",
        "conflict",
        "blocked",
        "out_of_order",
        "too_large",
        "too_many_attachments",
        "too_many_mentions",
        "too_many_conversations",
        "asset_not_accessible",
        "encrypted_only",
        "message_rejected",
        "policy_denied",
        "quota_exceeded",
    ]))),
)]
pub(crate) async fn send(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    Extension(payer): Extension<Payer>,
    body: JsonObject,
) -> Result<(StatusCode, Json<SentMessage>), ApiError> {
    let received_at = Instant::now();
    let item = frames::parse_message_item(body.into_fields());
    let item = item.map_err(|error| Problem::from(&error))?;
    let to = item.to.clone();
    let message_id = item.message_id.clone();
    let proposal = SubmittedMessage::from_item(0, item).into_proposal(&caller)?;
    state.charge_send(&caller)?;
    let conversation = proposal.conversation;
    let mut permits = state.limits.send_permits(payer);
    let result = if permits.try_acquire(received_at) {
        state.propose_message(proposal, permits).await
    } else {
        Err(refuse_overloaded())
    };
    send_counter(&result).increment(1);
    let is_duplicate = matches!(result, Ok(Outcome::Duplicate(_)));
    let commit = commit_or_problem(result)?;
    let id = CanonicalId { conversation, seq: commit.seq };
    let known = DeliveryStatus {
        delivered: commit.seq <= commit.delivered,
        read: commit.seq <= commit.read,
        counts: matches!(to, Recipient::Group(_)).then_some((0, 0)),
    };
    let (code, status) = if is_duplicate {
        (StatusCode::OK, acknowledged_status(&state.shards, id, &caller.user, known).await?)
    } else {
        record_stored(&state.trace, id, received_at.elapsed(), state.clock.now_us());
        (StatusCode::CREATED, known)
    };
    let sender = caller.user.as_str();
    let message_id = message_id.as_str();
    let echo = MessageEcho { sender, to: to.destination(), message_id };
    Ok((code, Json(SentMessage::new(echo, id, commit.order, commit.at, status))))
}

/// Stream the text of an unfinished message.
///
/// Shows the text so far to the members who are connected. It is not stored, and may be skipped in
/// favour of a later one. Finish by sending a message with the same `messageId`. The conversation
/// must exist, be unencrypted and not be a channel. While a before-send hook is set, only an API
/// key may stream.
#[utoipa::path(
    post,
    path = "/v1/messages/partial",
    operation_id = "sendPartialMessage",
    tag = "Messages",
    request_body = PartialMessageRequest,
    responses((status = 204, description = "The text was passed on.")),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "blocked",
        "not_allowed",
        "posting_not_allowed",
        "too_large",
        "encrypted_only",
    ]))),
)]
pub(crate) async fn send_partial(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiJson(request): ApiJson<PartialMessageRequest>,
) -> Result<StatusCode, ApiError> {
    if request.message_text.len() > TEXT_BYTES_MAX {
        let detail = format!("messageText must be at most {TEXT_BYTES_MAX} bytes");
        let problem = Problem::new(ProblemCode::TooLarge, detail).with_field("messageText");
        return Err(problem.with_expected(TEXT_BYTES_MAX as u64).into());
    }
    if !caller.is_backend() && state.pipeline.hook.is_set() {
        let detail = "while a before-send hook is set, only an API key may send partial messages";
        return Err(Problem::new(ProblemCode::NotAllowed, detail).into());
    }
    broadcast_partial(&state, caller, request).await
}

/// Withdraw an unfinished message.
///
/// Connected members get a `partial` with an empty text, and remove the text that they have shown.
/// A reader may also call this endpoint, with the writer's `messageId`, to ask the writer to stop.
#[utoipa::path(
    delete,
    path = "/v1/messages/partial",
    operation_id = "withdrawPartialMessage",
    tag = "Messages",
    params(PartialMessageQuery),
    responses((status = 204, description = "The withdrawal was passed on.")),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "not_allowed",
        "encrypted_only",
    ]))),
)]
pub(crate) async fn withdraw_partial(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    extract::ApiQuery(query): extract::ApiQuery<PartialMessageQuery>,
) -> Result<StatusCode, ApiError> {
    let PartialMessageQuery { message_id, receiver_id, group_id } = query;
    let message_text = String::new();
    let request = PartialMessageRequest { receiver_id, group_id, message_id, message_text };
    broadcast_partial(&state, caller, request).await
}

async fn broadcast_partial(
    state: &ApiState,
    caller: Identity,
    request: PartialMessageRequest,
) -> Result<StatusCode, ApiError> {
    let conversation = partial_conversation(&caller.user, &request)?;
    let message_id =
        MessageId::parse(&request.message_id).map_err(|error| invalid_field("messageId", error))?;
    state.charge_send(&caller)?;
    proto::text::check_graphemes("messageText", &request.message_text)?;
    // An empty text withdraws the partial message. That needs no permission, so a writer who has
    // just been blocked, or has lost the permission to post, can still withdraw it.
    let has_text = !request.message_text.is_empty();
    let required = if has_text { Permission::Post.into() } else { Permissions::NONE };
    let head = state.pipeline.authorize(conversation, &caller.user, required).await?;
    if has_text {
        state.pipeline.check_not_blocked_in_group(conversation, &head, &caller.user).await?;
    }
    if head.encryption.is_some() {
        return Err(Problem::from_code(ProblemCode::EncryptedOnly).into());
    }
    if head.is_channel() {
        let detail = "a channel has no partial messages; send the finished message";
        return Err(Problem::new(ProblemCode::NotAllowed, detail).into());
    }
    if has_text && let ConversationKind::Direct { low, high } = &head.kind {
        let peer = if *low == caller.user { high } else { low };
        if state.shards.blocks(conversation).await?.has_blocked(peer, &caller.user) {
            return Err(Problem::from_code(ProblemCode::Blocked).into());
        }
    }
    let partial =
        PartialMessage { conversation, user: caller.user, message_id, text: request.message_text };
    state.partials.broadcast(partial).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn partial_conversation(
    sender: &UserId,
    request: &PartialMessageRequest,
) -> Result<ConversationId, Problem> {
    match (&request.receiver_id, &request.group_id) {
        (Some(receiver), None) => {
            Ok(ConversationId::direct(sender, &extract::parse_user_id("receiverId", receiver)?))
        }
        (None, Some(group)) => {
            Ok(ConversationId::group(&extract::parse_group_id("groupId", group)?))
        }
        (None, None) => Err(invalid_field("receiverId", "or groupId is required")),
        (Some(_), Some(_)) => Err(invalid_field("groupId", "cannot be combined with receiverId")),
    }
}

/// Mark a conversation as read.
///
/// Covers all messages up to `sequence`, and implies that this device has received them. The read
/// position never moves back.
#[utoipa::path(
    put,
    path = "/v1/conversations/{conversation}/read",
    operation_id = "markRead",
    tag = "Conversations",
    params(("conversation" = scalars::ConversationId, Path, description = "The conversation id.")),
    request_body = MarkReadRequest,
    responses((status = 204, description = "The messages are read.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member", "beyond_end"]))),
)]
pub(crate) async fn mark_read(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiJson(request): ApiJson<MarkReadRequest>,
) -> Result<StatusCode, ApiError> {
    let id: ConversationId = id.parse().map_err(|error| invalid_field("conversationId", error))?;
    let user = caller.user;
    let device = caller.device;
    let seq = Seq(request.sequence);
    let ranges = request.unreadable.iter().map(|range| (Seq(range.first), Seq(range.last)));
    let unreadable =
        UnreadableRanges::parse(ranges).map_err(|error| invalid_field("unreadable", error))?;
    let command = Command::Confirm { user, device, seq, read: true, hidden: false, unreadable };
    let mut proposal = Proposal::new(id, command);
    state.pipeline.prepare(&mut proposal).await?;
    require_accepted(&state.propose_to_conversation(id, &proposal.command).await?.outcome)?;
    Ok(StatusCode::NO_CONTENT)
}

impl ApiState {
    /// Charges a message to its user's send rate limit. A message sent with an API key is not
    /// charged here, because the key has a rate limit of its own.
    fn charge_send(&self, caller: &Identity) -> Result<(), Problem> {
        if !caller.is_backend() {
            self.limits.send_bucket(&caller.user).take(Instant::now())?;
        }
        Ok(())
    }

    /// Proposes a message that admission control has accepted. `permits` holds the message's
    /// admission slot. On a failure, `permits` is dropped, which frees the slot.
    async fn propose_message(
        &self,
        mut proposal: Proposal,
        mut permits: SendPermits,
    ) -> Result<Outcome, ProposalError> {
        self.pipeline.prepare(&mut proposal).await.map_err(ProposalError::NotProposed)?;
        let slot = proposal.conversation.slot();
        let submitted_at = Instant::now();
        let routed = self.pipeline.submit(&CommandOrder::default(), proposal);
        let outcome = routed.await.map_err(ProposalError::Route)?;
        permits.release(Instant::now(), Some(submitted_at.elapsed()));
        if matches!(outcome, Outcome::Duplicate(_)) {
            catch_up_for_duplicate(&self.router, slot).await.map_err(ProposalError::Route)?;
        }
        Ok(outcome)
    }
}
