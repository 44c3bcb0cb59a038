//! Streams everything that is stored about one user as JSON lines. It holds one page of messages at
//! a time, and reads no further until the client has taken it.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use api_types::admin_users::User;
use api_types::groups::Role;
use api_types::scalars;
use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use chat::{Conversation, ConversationId, ConversationKind, UserId};
use futures::channel::mpsc;
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use proto::spec_json::{self, MessageDetail, MessageView};
use proto::{Destination, Problem, ProblemCode};
use serde_json::{Value, json};

use super::ApiState;
use super::caller::Backend;
use super::extract::{PathParam, parse_user_id};
use super::problems::{self, ApiError};
use crate::shard::history::{self, DeliveryStatuses, SentMessages};

/// Export a user's data.
///
/// Each line is a JSON object with a `type`: first `profile`; then a `membership` for each
/// conversation that the user is or was in, followed by a `message` for each of their own messages
/// there; then a `file` for each upload; and last `end`. An export without that line has failed.
#[utoipa::path(
    get,
    path = "/v1/admin/users/{user}/export",
    operation_id = "exportUser",
    tag = "Users",
    params(("user" = scalars::Name, Path, description = "The user id.")),
    responses(
        (status = 200, description = "JSON lines.", content_type = "application/x-ndjson", body = String),
    ),
    extensions(("x-problem-codes" = json!(["no_such_user"]))),
)]
pub(super) async fn export_user(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(user): PathParam,
) -> Result<Response, ApiError> {
    let user = parse_user_id("userId", &user)?;
    let account = state.require_account(&user).await?;
    state.audit(&backend, format!("export user {user}")).await?;
    let profile = serde_json::to_string(&User::new(&user, account)).expect("a user serializes");
    let (chunks, received) = mpsc::channel(0);
    let writer = stream::once(async move {
        let mut export = Export { state, user, chunks };
        let problem = export.write_all(&profile).await.err()?;
        tracing::warn!(user = %export.user, code = %problem.code, "aborting the export of a user's data");
        Some(Err(std::io::Error::other(problem.detail)))
    });
    let body = Body::from_stream(stream::select(received.map(Ok), writer.filter_map(ready)));
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

struct Export {
    state: Arc<ApiState>,
    user: UserId,
    chunks: mpsc::Sender<String>,
}

impl Export {
    async fn write_all(&mut self, profile: &str) -> Result<(), Problem> {
        self.write(line("profile", profile)).await?;
        let (state, user) = (Arc::clone(&self.state), self.user.clone());
        let mut ids = pin!(history::conversations_ever_joined(&*state.replica, &user));
        while let Some(id) = ids.try_next().await? {
            let found = history::current_conversation(&*state.replica, &state.router, id).await?;
            if let Some(conversation) = found {
                self.write_conversation(id, conversation).await?;
            }
        }
        for id in state.assets.uploads_of(&user).await? {
            state
                .router
                .linearize(id.slot())
                .await
                .map_err(|error| problems::from_route(&error))?;
            let asset = state.replica.asset(id).map_err(|error| problems::from_store(&error))?;
            let Some(asset) = asset else { continue };
            let file = json!({
                "assetId": id.to_string(),
                "uri": format!("/v1.0/asset/{id}"),
                "name": asset.name,
                "mediaType": asset.media_type,
                "size": asset.size,
                "sha256": hex::encode(asset.sha256.0),
                "createdAt": scalars::DateTime::from(asset.created_at),
            });
            self.write(line("file", &file.to_string())).await?;
        }
        self.write("{\"type\":\"end\"}\n".to_owned()).await
    }

    async fn write_conversation(
        &mut self,
        id: ConversationId,
        conversation: Conversation,
    ) -> Result<(), Problem> {
        let membership = membership(id, &conversation, &self.user).to_string();
        self.write(line("membership", &membership)).await?;
        let mut messages = SentMessages::new(id, &conversation, &self.user);
        let head = conversation.head.clone();
        let statuses = DeliveryStatuses::new(Some(conversation.view([&self.user])));
        while let Some(page) = messages.next_page(&*self.state.replica).await? {
            let overlays = history::overlays(&*self.state.replica, id, &head, &page);
            let overlays = overlays.map_err(|error| problems::from_store(&error))?;
            let mut lines = String::new();
            for message in &page {
                let view = MessageView {
                    message,
                    overlay: overlays.get(&message.seq),
                    to: Destination::for_sender(&head.kind, &message.sender),
                    status: statuses.status_of(message),
                };
                let detail = MessageDetail { view, trail: None, receipts: None };
                lines += &line("message", &spec_json::message_detail(&detail));
            }
            self.write(lines).await?;
        }
        Ok(())
    }

    async fn write(&mut self, chunk: String) -> Result<(), Problem> {
        // The response body owns both ends of the channel, so they are dropped together.
        self.chunks.send(chunk).await.map_err(|_| Problem::from_code(ProblemCode::Internal))
    }
}

fn membership(id: ConversationId, conversation: &Conversation, user: &UserId) -> Value {
    let mut membership = match &conversation.head.kind {
        ConversationKind::Direct { .. } => {
            json!({ "kind": "direct", "userId": conversation.peer_of(user).map(UserId::as_str) })
        }
        ConversationKind::Group { group, name, .. } => {
            // The name may have been changed since the user left.
            let name = conversation.is_member(user).then_some(name);
            json!({ "kind": "group", "groupId": group.as_str(), "name": name })
        }
    };
    membership["conversationId"] = id.to_string().into();
    membership["role"] =
        json!(conversation.members.get(user).map(|member| Role::from(member.role)));
    membership
}

/// Puts `type` before the fields of `object`, which is a non-empty JSON object. It works on the text
/// to leave `custom` data unchanged.
fn line(kind: &str, object: &str) -> String {
    format!("{{\"type\":\"{kind}\",{}\n", &object[1..])
}
