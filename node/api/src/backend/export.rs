//! Streams everything that is stored about one user as JSON lines. It holds one page of messages at
//! a time, and reads no further until the client has taken it.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use api_types::admin_users::User;
use api_types::groups::{GroupKind, Role};
use api_types::key_backup::KeyBackup;
use api_types::scalars;
use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use chat::{Asset, AssetId, ConversationId, ConversationKind, ConversationView, UserId};
use futures::channel::mpsc;
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use proto::spec_json::{self, MessageDetail, MessageView};
use proto::{Destination, Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shard::read::history::batch::{KeyRead, read_keys};
use shard::read::history::{self, DeliveryStatuses, Participation, SentMessages};
use shard::read::query::Recency;
use shard::state::ShardReader;
use store::StoreError;

use crate::ApiState;
use crate::caller::Backend;
use crate::extract::{PathParam, parse_user_id};
use crate::problems::ApiError;
use crate::user::key_backup::read_backup;

/// Records of uploads that are read at once.
const FILES_PER_PAGE: usize = 128;

/// Export a user's data.
///
/// Each line is a JSON object with a `type`: first `profile`; then a `membership` for each
/// conversation that the user is or was in, followed by a `message` for each of their own messages
/// there; then a `file` for each upload; then a `keyBackup`, without its encrypted entries, if the
/// user has one; and last `end`. An export without that line has failed.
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
pub(crate) async fn export_user(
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
        let mut ids = pin!(history::conversations_ever_joined(&state.shards, &user));
        while let Some(id) = ids.try_next().await? {
            if let Some(participation) = Participation::read(&state.shards, id, &user).await? {
                self.write_conversation(id, participation).await?;
            }
        }
        let uploads = state.assets.uploads_of(&user).await?;
        for ids in uploads.chunks(FILES_PER_PAGE) {
            self.write_files(ids).await?;
        }
        if let Some(backup) = read_backup(&state, &user).await? {
            let backup = json!(KeyBackup::from(backup)).to_string();
            self.write(line("keyBackup", &backup)).await?;
        }
        self.write("{\"type\":\"end\"}\n".to_owned()).await
    }

    async fn write_files(&mut self, ids: &[AssetId]) -> Result<(), Problem> {
        let assets = read_keys(&self.state.shards, Recency::Linearizable, &ReadAssets, ids).await?;
        for (id, asset) in ids.iter().zip(assets) {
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
        Ok(())
    }

    async fn write_conversation(
        &mut self,
        id: ConversationId,
        participation: Participation,
    ) -> Result<(), Problem> {
        let membership = membership(id, &participation.view, &self.user).to_string();
        self.write(line("membership", &membership)).await?;
        let mut messages = SentMessages::new(id, &participation, &self.user);
        let kind = participation.view.head.kind.clone();
        let statuses = DeliveryStatuses::new(Some(participation.view));
        while let Some(page) = messages.next_page(&self.state.shards).await? {
            let mut lines = String::new();
            for message in &page.messages {
                let view = MessageView {
                    message,
                    patch: page.patches.get(&message.seq),
                    to: Destination::for_sender(&kind, &message.sender),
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

/// Reads the record of an asset.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadAssets;

impl KeyRead for ReadAssets {
    const NAME: &'static str = "exported_assets";
    const KEYS_PER_YIELD: usize = 16;
    const KEYS_PER_QUERY: usize = FILES_PER_PAGE;
    type Key = AssetId;
    type Value = Option<Asset>;

    fn slot(&self, id: &AssetId) -> u16 {
        id.slot()
    }

    fn read(&self, replica: &ShardReader, id: &AssetId) -> Result<Option<Asset>, StoreError> {
        replica.asset(*id)
    }
}

fn membership(id: ConversationId, view: &ConversationView, user: &UserId) -> Value {
    let role = view.members.get(user).map(|(member, _)| Role::from(member.role));
    let mut membership = match &view.head.kind {
        ConversationKind::Direct { low, high } => {
            let peer = if user == low { high } else { low };
            json!({ "kind": "direct", "userId": peer.as_str() })
        }
        ConversationKind::Group { group, name, .. } => {
            // The name may have been changed since the user left.
            let name = role.is_some().then_some(name);
            json!({ "kind": GroupKind::from(&view.head), "groupId": group.as_str(), "name": name })
        }
    };
    membership["conversationId"] = id.to_string().into();
    membership["role"] = json!(role);
    membership
}

/// Puts `type` before the fields of `object`, which is a non-empty JSON object. It works on the text
/// to leave `custom` data unchanged.
fn line(kind: &str, object: &str) -> String {
    format!("{{\"type\":\"{kind}\",{}\n", &object[1..])
}
