//! Streams everything that is stored about one user as JSON lines. It holds one page of messages at
//! a time, and reads no further until the client has taken it.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use api_types::admin_users::User;
use api_types::conversations::ConversationKind as Kind;
use api_types::export::ExportLine;
use api_types::groups::Role;
use api_types::messages::Message;
use api_types::scalars;
use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use chat::{Asset, AssetId, ConversationId, ConversationKind, ConversationView, UserId};
use futures::channel::mpsc;
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use proto::{Destination, Problem, ProblemCode};
use serde::{Deserialize, Serialize};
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
    let profile = ExportLine::Profile(Box::new(User::new(&user, account)));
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
    async fn write_all(&mut self, profile: &ExportLine) -> Result<(), Problem> {
        self.write(line(profile)).await?;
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
            self.write(line(&ExportLine::KeyBackup(backup.into()))).await?;
        }
        self.write(line(&ExportLine::End)).await
    }

    async fn write_files(&mut self, ids: &[AssetId]) -> Result<(), Problem> {
        let assets = read_keys(&self.state.shards, Recency::Linearizable, &ReadAssets, ids).await?;
        for (id, asset) in ids.iter().zip(assets) {
            let Some(asset) = asset else { continue };
            let file = ExportLine::File {
                asset_id: (*id).into(),
                uri: format!("/v1.0/asset/{id}"),
                name: asset.name,
                media_type: asset.media_type,
                size: asset.size,
                sha256: hex::encode(asset.sha256.0),
                created_at: asset.created_at.into(),
            };
            self.write(line(&file)).await?;
        }
        Ok(())
    }

    async fn write_conversation(
        &mut self,
        id: ConversationId,
        participation: Participation,
    ) -> Result<(), Problem> {
        self.write(line(&membership(id, &participation.view, &self.user))).await?;
        let mut messages = SentMessages::new(id, &participation, &self.user);
        let kind = participation.view.head.kind.clone();
        let statuses = DeliveryStatuses::new(Some(participation.view));
        while let Some(page) = messages.next_page(&self.state.shards).await? {
            let mut lines = String::new();
            for message in &page.messages {
                let to = Destination::for_sender(&kind, &message.sender);
                let patch = page.patches.get(&message.seq);
                let message = Message::new(message, patch, to, statuses.status_of(message));
                lines += &line(&ExportLine::Message(Box::new(message)));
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

fn membership(id: ConversationId, view: &ConversationView, user: &UserId) -> ExportLine {
    let role = view.members.get(user).map(|(member, _)| Role::from(member.role));
    let conversation_id = id.into();
    match &view.head.kind {
        ConversationKind::Direct { low, high } => {
            let user_id = if user == low { high } else { low }.into();
            ExportLine::Direct { conversation_id, kind: Kind::Direct, user_id, role }
        }
        ConversationKind::Group { group, name, .. } => ExportLine::Group {
            conversation_id,
            kind: if view.head.is_channel() { Kind::Channel } else { Kind::Group },
            group_id: group.into(),
            // The name may have been changed since the user left.
            name: role.is_some().then(|| name.clone()),
            role,
        },
    }
}

fn line(line: &ExportLine) -> String {
    serde_json::to_string(line).expect("an export serializes") + "\n"
}
