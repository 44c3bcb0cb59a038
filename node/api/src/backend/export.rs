//! Streams everything that is stored about one user as JSON lines.
//!
//! The export holds one page of messages at a time, and does not read the next page until the
//! client has consumed it.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use api_types::admin_users::User;
use api_types::conversations::ConversationKind as Kind;
use api_types::export::{ExportLine, MembershipState};
use api_types::groups::Role;
use api_types::messages::Message;
use api_types::scalars;
use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chat::{
    Asset, AssetId, CanonicalId, Change, ChangeKind, ChangeNumber, ConversationId,
    ConversationKind, ConversationListEntry, ConversationView, Timestamp, UserId,
};
use futures::channel::mpsc;
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use proto::row::{Account, Settings};
use proto::{Destination, Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history::batch::{KeyRead, read_keys};
use shard::read::history::scan::read_change_page;
use shard::read::history::{self, DeliveryStatuses, Participation, SentMessages};
use shard::read::query::{LocalShard, Query, QueryError, Recency};
use shard::state::ShardReader;
use store::StoreError;

use crate::ApiState;
use crate::caller::Backend;
use crate::extract::{PathParam, parse_user_id};
use crate::problems::ApiError;
use crate::user::key_backup::read_backup;
use crate::user::push_registrations::registration_response;
use crate::user::sessions;

/// How many records of uploaded files are read at once.
const FILES_PER_PAGE: usize = 128;
const CHANGES_PER_PAGE: usize = 256;

/// Export a user's data.
///
/// Each line is a JSON object with a `type`. The lines come in this order:
///
/// 1. `profile` and `settings`.
/// 2. `avatar`, `device`, `push`, `block` and `report` lines.
/// 3. A `membership` for each conversation that the user is or was in, followed by the user's own
///    `message`, `edit` and `reaction` lines in that conversation.
/// 4. A `file` for each upload.
/// 5. A `keyBackup`, without its encrypted entries, if the user has one.
/// 6. `end`. An export without this line has failed.
#[utoipa::path(
    get,
    path = "/v1/admin/users/{user}/export",
    operation_id = "exportUser",
    tag = "Users",
    params(("user" = scalars::Name, Path, description = "The user id.")),
    responses(
        (status = 200, description = "JSON lines.", content_type = "application/x-ndjson"),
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
    let (chunks, received) = mpsc::channel(0);
    let writer = stream::once(async move {
        let mut export = Export { state, user, chunks };
        let problem = export.write_all(account).await.err()?;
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
    async fn write_all(&mut self, account: Account) -> Result<(), Problem> {
        let state = Arc::clone(&self.state);
        let user = self.user.clone();
        Box::pin(self.write_account(account)).await?;
        let mut ids = pin!(history::conversations_ever_joined(&state.shards, &user));
        while let Some(id) = ids.try_next().await? {
            if let Some(participation) = Participation::read(&state.shards, id, &user).await? {
                let entry = state.shards.list_entry(&user, id).await?;
                self.write(line(&membership(id, &participation.view, entry.as_ref(), &user)))
                    .await?;
                self.write_messages(id, participation).await?;
                self.write_changes(id).await?;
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

    /// Writes the user's data that is not part of any conversation.
    async fn write_account(&mut self, account: Account) -> Result<(), Problem> {
        let shards = &self.state.shards;
        let user = &self.user;
        let Settings { hide_read, hide_presence } = shards.settings(user).await?;
        let last_seen = (account.last_seen > Timestamp(0)).then(|| account.last_seen.into());
        let mut lines = vec![
            ExportLine::Profile(Box::new(User::new(user, account.clone()))),
            ExportLine::Settings { hide_read, hide_presence, last_seen },
        ];
        let avatar =
            shards.avatar(user).await?.map(|image| scalars::Base64(STANDARD.encode(image)));
        lines.extend(avatar.map(|data| ExportLine::Avatar { data }));
        lines.extend(shards.devices(user).await?.into_iter().map(|(id, device)| {
            ExportLine::Device {
                device_id: id.into(),
                created_at: device.created_at.into(),
                last_seen: sessions::last_seen(&account.devices_last_seen, id, &device).into(),
                device_name: device.name,
            }
        }));
        lines.extend(shards.push_registrations(user).await?.iter().map(|(id, push)| {
            let address = push.target.address().to_owned();
            ExportLine::Push { registration: registration_response(*id, push), address }
        }));
        let blocked = shards.blocked_users(user).await?;
        lines.extend(blocked.iter().map(|other| ExportLine::Block { user_id: other.into() }));
        let reports =
            shards.query_with(Recency::Linearizable, ReadOwnReports { user: user.clone() }).await?;
        lines.extend(reports.into_iter().map(|(number, message, reason, at)| ExportLine::Report {
            id: number.to_string(),
            canonical_id: message.into(),
            reason,
            created_at: at.into(),
        }));
        self.write(lines.iter().map(line).collect()).await
    }

    /// Writes the user's edits and reactions that have not been erased.
    async fn write_changes(&mut self, id: ConversationId) -> Result<(), Problem> {
        let mut next = Some(ChangeNumber(0));
        while let Some(after) = next {
            tokio::task::yield_now().await;
            let OwnChanges { changes, last } = self
                .state
                .shards
                .query(ReadOwnChanges { id, user: self.user.clone(), after })
                .await?;
            let lines = changes.iter().filter_map(|change| match &change.kind {
                ChangeKind::Edited { text: Some(_), .. } => {
                    Some(ExportLine::Edit(Box::new(change.into())))
                }
                ChangeKind::Reacted { seq, reaction } if !reaction.is_empty() => {
                    Some(ExportLine::Reaction {
                        canonical_id: CanonicalId { conversation: id, seq: *seq }.into(),
                        reaction: reaction.clone(),
                        timestamp: change.at.into(),
                    })
                }
                _ => None,
            });
            self.write(lines.map(|it| line(&it)).collect()).await?;
            next = last;
        }
        Ok(())
    }

    async fn write_files(&mut self, ids: &[AssetId]) -> Result<(), Problem> {
        let assets =
            read_keys(&self.state.shards, Recency::Linearizable, &ReadAssets {}, ids).await?;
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

    async fn write_messages(
        &mut self,
        id: ConversationId,
        participation: Participation,
    ) -> Result<(), Problem> {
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
        if chunk.is_empty() {
            return Ok(());
        }
        // This send is not expected to fail: the response body owns both ends of the channel, so
        // they are dropped together.
        self.chunks.send(chunk).await.map_err(|_| Problem::from_code(ProblemCode::Internal))
    }
}

/// A query for the changes (edits, deletions and reactions) that `user` made, within one page of a
/// conversation's log of changes.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadOwnChanges {
    id: ConversationId,
    user: UserId,
    after: ChangeNumber,
}

/// The answer to [`ReadOwnChanges`].
#[derive(Serialize, Deserialize)]
pub(crate) struct OwnChanges {
    changes: Vec<Change>,
    /// The number of the last change that was read from the log, if any.
    last: Option<ChangeNumber>,
}

impl Query for ReadOwnChanges {
    const NAME: &'static str = "exported_changes";
    const IS_BACKGROUND: bool = true;
    type Output = OwnChanges;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let mut page = read_change_page(shard, self.id, self.after, CHANGES_PER_PAGE)?;
        let last = page.last().map(|last| last.number);
        page.retain(|change| change.by == self.user);
        Ok(OwnChanges { changes: page, last })
    }
}

/// A query for the open reports of `user`. For each, it returns the report's number, the reported
/// message, the reason and the time.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadOwnReports {
    user: UserId,
}

impl Query for ReadOwnReports {
    const NAME: &'static str = "exported_reports";
    const IS_BACKGROUND: bool = true;
    type Output = Vec<(u64, CanonicalId, String, Timestamp)>;

    fn slot(&self) -> u16 {
        chat::REPORTS_SLOT
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let mut own = Vec::new();
        for number in shard.open_reports(&self.user)?.into_values() {
            let found = shard.reports(number - 1, 1)?.pop().filter(|(its, ..)| *its == number);
            own.extend(found.map(|(_, report, at)| (number, report.message, report.reason, at)));
        }
        Ok(own)
    }
}

/// Reads the record of an asset.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadAssets {}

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

fn membership(
    id: ConversationId,
    view: &ConversationView,
    entry: Option<&ConversationListEntry>,
    user: &UserId,
) -> ExportLine {
    let (muted, pinned, archived) =
        entry.map(|it| (it.muted, it.pinned, it.archived)).unwrap_or_default();
    let notifications = entry.map(ConversationListEntry::notifications).unwrap_or_default().into();
    let state = MembershipState {
        muted,
        notifications,
        pinned,
        archived,
        read: view.user_progress(user).read.0,
    };
    let role = view.members.get(user).map(|(member, _)| Role::from(member.role));
    let conversation_id = id.into();
    match &view.head.kind {
        ConversationKind::Direct { low, high } => {
            let user_id = if user == low { high } else { low }.into();
            ExportLine::Direct { conversation_id, kind: Kind::Direct, user_id, role, state }
        }
        ConversationKind::Group { group, name, .. } => ExportLine::Group {
            conversation_id,
            kind: if view.head.is_channel() { Kind::Channel } else { Kind::Group },
            group_id: group.into(),
            // Omit the group's name if the user is no longer a member, because the group may have
            // been renamed since the user left.
            name: role.is_some().then(|| name.clone()),
            role,
            state,
        },
    }
}

fn line(line: &ExportLine) -> String {
    serde_json::to_string(line).expect("an export serializes") + "\n"
}
