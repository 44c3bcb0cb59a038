//! Endpoints that delete a user, and endpoints with which a moderator deletes a conversation,
//! message or reaction.
//!
//! A deleted user also has data in shards other than that of their account. The background
//! `cleanup` removes that data.

use std::sync::Arc;
use std::time::Duration;

use api_types::admin_users::User;
use api_types::erasure::{
    ConversationQuery, DeleteAccountRequest, DeleteUserQuery, DeletedMessage, MessagePolicy,
};
use api_types::scalars;
use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use chat::{
    AccountState, CanonicalId, CleanupCommand, Command, ConversationId, ConversationKind, Outcome,
    Refusal, UserCommand, UserId,
};
use proto::row::Account;
use proto::{Problem, ProblemCode};
use shard::read::history::Consistency;
use tokio::time::{Instant, sleep};
use workers::cleanup::erase_reactions;

use crate::ApiState;
use crate::caller::{Backend, Caller, ClientIp};
use crate::extract::{
    ApiJson, ApiQuery, PathParam, PathParams, invalid_field, parse_group_id, parse_user_id,
};
use crate::problems::{self, ApiError};
use crate::proposals::require_accepted;
use crate::user::accounts::parse_password;

/// How long a request to delete a user waits for the background cleanup. Most accounts are then
/// fully removed by the time the response is sent.
const CLEANUP_WAIT: Duration = Duration::from_secs(2);
const CLEANUP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Delete a user.
///
/// Ends the user's sessions and empties the account. The user id is never given out again. In the
/// background, the user is then removed from their conversations, and their content is erased if
/// requested. That work is done when `deletion.finished` is true. A user who was deleted with
/// `keep` can be deleted again with `erase`.
#[utoipa::path(
    delete,
    path = "/v1/admin/users/{user}",
    operation_id = "deleteUser",
    tag = "Users",
    params(("user" = scalars::Name, Path, description = "The user id."), DeleteUserQuery),
    responses((status = 200, description = "The deleted user.", body = User)),
    extensions(("x-problem-codes" = json!(["no_such_user"]))),
)]
pub(crate) async fn delete_user(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(user): PathParam,
    ApiQuery(query): ApiQuery<DeleteUserQuery>,
) -> Result<Json<User>, ApiError> {
    let user = parse_user_id("userId", &user)?;
    let account = state.require_account(&user).await?;
    let erase = query.messages == Some(MessagePolicy::Erase);
    state.audit(&backend, describe_deletion(&user, erase)).await?;
    Ok(Json(state.delete_account(&user, &account, erase).await?))
}

fn describe_deletion(user: &UserId, erase: bool) -> String {
    let messages = if erase { "erase" } else { "keep" };
    format!("delete user {user} and {messages} their messages")
}

/// Delete your account.
///
/// This cannot be undone. Wrong passwords delay further attempts, as they do when signing in.
#[utoipa::path(
    delete,
    path = "/v1/users/me",
    operation_id = "deleteOwnAccount",
    tag = "Accounts",
    params(DeleteUserQuery),
    request_body = DeleteAccountRequest,
    responses((status = 200, description = "The deleted account.", body = User)),
    extensions(("x-problem-codes" = json!(["wrong_credentials"]))),
)]
pub(crate) async fn delete_own_account(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ClientIp(address): ClientIp,
    headers: HeaderMap,
    PathParam(name): PathParam,
    ApiQuery(query): ApiQuery<DeleteUserQuery>,
    ApiJson(request): ApiJson<DeleteAccountRequest>,
) -> Result<Response, ApiError> {
    // This handler is mounted for every user id, not only for `me` (see `Route::mount_path`). Any
    // other id gets a 405 response, which must have an `Allow` header (RFC 9110, section 15.5.6).
    if name != "me" {
        return Ok(
            ([(header::ALLOW, "GET,HEAD")], crate::method_not_allowed().await).into_response()
        );
    }
    if query.messages.zip(request.messages).is_some_and(|(query, body)| query != body) {
        return Err(invalid_field("messages", "differs between the query and the body").into());
    }
    let account = state.require_account(&caller.user).await?;
    if !account.password_hash.is_empty() && !caller.is_backend() {
        let password = request.password.ok_or_else(|| invalid_field("password", "is required"))?;
        let password = parse_password("password", &password)?;
        state.verify_own_password(&caller, address, password, &account.password_hash).await?;
    }
    let erase = query.messages.or(request.messages) == Some(MessagePolicy::Erase);
    if caller.is_backend() {
        let backend = Backend::of_user_route(&state, &headers).await?;
        state.audit(&backend, describe_deletion(&caller.user, erase)).await?;
    }
    tracing::info!(user = %caller.user, erase, "deleting an account at its user's request");
    Ok(Json(state.delete_account(&caller.user, &account, erase).await?).into_response())
}

/// Delete any conversation.
///
/// Identify the conversation by `conversationId`, by `groupId`, or by `userId` and `peerId`. Its
/// members immediately lose access to it, including its MLS handshakes and GroupInfo. Its messages
/// are erased in the background. This cannot be undone: the two users of a deleted direct
/// conversation can never start another.
#[utoipa::path(
    delete,
    path = "/v1/admin/conversations",
    operation_id = "moderateConversation",
    tag = "Moderation",
    params(ConversationQuery),
    responses((status = 204, description = "The conversation is deleted, now or since earlier.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_allowed"]))),
)]
pub(crate) async fn delete_conversation(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    ApiQuery(query): ApiQuery<ConversationQuery>,
) -> Result<StatusCode, ApiError> {
    let id = parse_conversation(query)?;
    state.router.read_barrier(id.slot()).await.map_err(|error| problems::from_route(&error))?;
    let head = state.shards.head(id).await?;
    let head = head.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchConversation))?;
    let command = match &head.kind {
        ConversationKind::Group { group, .. } => {
            state.audit(&backend, format!("delete group {group}")).await?;
            Command::DeleteGroup { by: group.into() }
        }
        ConversationKind::Direct { low, high } => {
            state.audit(&backend, format!("delete the conversation of {low} and {high}")).await?;
            Command::Cleanup(CleanupCommand::DeleteDirect)
        }
    };
    match state.propose_to_conversation(id, &command).await?.outcome {
        // The group was deleted earlier.
        Outcome::Refused(Refusal::NoSuchConversation) => {}
        outcome => require_accepted(&outcome)?,
    }
    Ok(StatusCode::NO_CONTENT)
}

fn parse_conversation(query: ConversationQuery) -> Result<ConversationId, Problem> {
    match (query.conversation_id, query.group_id, query.user_id, query.peer_id) {
        (Some(id), None, None, None) => {
            id.parse().map_err(|error| invalid_field("conversationId", error))
        }
        (None, Some(group), None, None) => {
            Ok(ConversationId::group(&parse_group_id("groupId", &group)?))
        }
        (None, None, Some(user), Some(peer)) => {
            let user = parse_user_id("userId", &user)?;
            Ok(ConversationId::direct(&user, &parse_user_id("peerId", &peer)?))
        }
        _ => {
            let reason = "or groupId, or userId with peerId, is required, but only one of them";
            Err(invalid_field("conversationId", reason))
        }
    }
}

/// Delete any message.
///
/// To members, it looks as if the sender had deleted the message. If the message was reported, the
/// report keeps its copy. MLS handshakes are deleted only together with their conversation.
#[utoipa::path(
    delete,
    path = "/v1/admin/messages/{id}",
    operation_id = "moderateMessage",
    tag = "Messages",
    params(("id" = scalars::CanonicalId, Path, description = "The message's canonical id.")),
    responses(
        (status = 200, description = "The message is deleted, now or since earlier.", body = DeletedMessage),
    ),
    extensions(("x-problem-codes" = json!(["no_such_message", "message_expired", "not_allowed"]))),
)]
pub(crate) async fn delete_message(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(id): PathParam,
) -> Result<Json<DeletedMessage>, ApiError> {
    let id @ CanonicalId { conversation, seq } = state.existing_message(&id).await?;
    state.audit(&backend, format!("delete message {id}")).await?;
    let command = Command::Cleanup(CleanupCommand::DeleteMessage { seq });
    let outcome = state.propose_to_conversation(conversation, &command).await?.outcome;
    require_accepted(&outcome)?;
    let (Outcome::Accepted(info) | Outcome::Duplicate(info)) = outcome else {
        unreachable!("all other outcomes returned an error above")
    };
    Ok(Json(DeletedMessage {
        canonical_id: id.into(),
        conversation_id: conversation.into(),
        sequence: seq.0,
        change: info.change.0,
    }))
}

/// Remove any reaction.
///
/// To members, it looks as if the author had removed the reaction. Its text is erased, and so is
/// the text of the same user's earlier reactions to the message.
#[utoipa::path(
    delete,
    path = "/v1/admin/messages/{id}/reactions/{user}",
    operation_id = "moderateReaction",
    tag = "Moderation",
    params(
        ("id" = scalars::CanonicalId, Path, description = "The message's canonical id."),
        ("user" = scalars::Name, Path, description = "The user who reacted."),
    ),
    responses((status = 204, description = "The user has no reaction to the message.")),
    extensions(("x-problem-codes" = json!(["no_such_message"]))),
)]
pub(crate) async fn remove_reaction(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParams(id, user): PathParams,
) -> Result<StatusCode, ApiError> {
    let user = parse_user_id("userId", &user)?;
    let id = state.existing_message(&id).await?;
    state.audit(&backend, format!("remove the reaction of {user} to message {id}")).await?;
    erase_reactions(&state.shards, &user, id.conversation, Some(id.seq)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove another user's reaction.
///
/// A group's owners and admins can do this, even if the reaction's author is no longer a member. To
/// members, it looks as if the author had removed the reaction. Its text is erased.
#[utoipa::path(
    delete,
    path = "/v1/messages/{id}/reactions/{user}",
    operation_id = "removeReaction",
    tag = "Moderation",
    params(
        ("id" = scalars::CanonicalId, Path, description = "The message's canonical id."),
        ("user" = scalars::Name, Path, description = "The user who reacted."),
    ),
    responses((status = 204, description = "The user has no reaction to the message.")),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "no_such_message",
        "not_a_member",
        "not_allowed",
    ]))),
)]
pub(crate) async fn remove_reaction_in_group(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParams(id, user): PathParams,
) -> Result<StatusCode, ApiError> {
    let user = parse_user_id("userId", &user)?;
    let CanonicalId { conversation, seq } =
        id.parse().map_err(|it| invalid_field("canonicalId", it))?;
    // This read is linearizable. As a side effect, the check of the caller's role below also sees
    // up-to-date data.
    let visible = state
        .history
        .visible_history(&caller.user, conversation, Consistency::Linearizable)
        .await?;
    state.pipeline.authorize(conversation, &caller.user, chat::Permission::Moderate).await?;
    if !visible.is_some_and(|visible| visible.contains(seq)) {
        return Err(Problem::from_code(ProblemCode::NoSuchMessage).into());
    }
    erase_reactions(&state.shards, &user, conversation, Some(seq)).await?;
    Ok(StatusCode::NO_CONTENT)
}

impl ApiState {
    /// Parses a message id, and checks with a linearizable read that the message exists.
    async fn existing_message(&self, id: &str) -> Result<CanonicalId, Problem> {
        let id: CanonicalId = id.parse().map_err(|error| invalid_field("canonicalId", error))?;
        let barrier = self.router.read_barrier(id.conversation.slot()).await;
        barrier.map_err(|error| problems::from_route(&error))?;
        match self.shards.head(id.conversation).await? {
            Some(head) if (1..=head.last_seq.0).contains(&id.seq.0) => Ok(id),
            _ => Err(Problem::from_code(ProblemCode::NoSuchMessage)),
        }
    }

    /// Deletes `user` and waits briefly for the background cleanup that this starts. `before` is
    /// the account as it was before the deletion.
    async fn delete_account(
        &self,
        user: &UserId,
        before: &Account,
        erase: bool,
    ) -> Result<User, Problem> {
        require_accepted(
            &self.propose_to_user(user, &UserCommand::Delete { erase }).await?.outcome,
        )?;
        let is_repeat = before.state == AccountState::Deleted && (before.cleanup.erase || !erase);
        let deadline = Instant::now() + CLEANUP_WAIT;
        loop {
            let deleted = self.user_after_write(user).await?;
            let is_finished = deleted.deletion.is_some_and(|deletion| deletion.finished);
            if is_repeat || is_finished || Instant::now() >= deadline {
                return Ok(deleted);
            }
            sleep(CLEANUP_POLL_INTERVAL).await;
        }
    }

    /// Returns the account of `user` as of a linearizable read, or `no_such_user`.
    pub(crate) async fn require_account(&self, user: &UserId) -> Result<Account, Problem> {
        self.current_account(user).await?.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchUser))
    }
}
