//! Endpoints of the key backup: a per-user store of entries that the user's devices encrypt. The
//! node treats the entries as opaque bytes. All reads are linearizable.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_types::key_backup::{
    BackupKeyId, CreateKeyBackupRequest, KeyBackup, KeyBackupEntry, KeyBackupPage, KeyBackupQuery,
    UpdateKeyBackupRequest,
};
use api_types::scalars;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chat::limits::{BACKUP_BATCH_BYTES_MAX, BACKUP_BATCH_ENTRIES_MAX, BACKUP_ID_BYTES_MAX};
use chat::{BackupEntryId, Conflict, KeyBackupCommand, Refusal, UserId};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::query::{LocalShard, Query, QueryError, Recency};
use shard::routing::proposals::propose_to_key_backup;
use shard::state::BackupEntryPage;
use transport::client_listener::REQUEST_BODY_BYTES_MAX;

use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiJson, ApiQuery, invalid_field};
use crate::problems::ApiError;

const _: () = assert!(
    REQUEST_BODY_BYTES_MAX
        > BACKUP_BATCH_BYTES_MAX.div_ceil(3) * 4
            + BACKUP_BATCH_ENTRIES_MAX * (BACKUP_ID_BYTES_MAX + 32),
    "the largest update must fit in one request, with its data in base64"
);

/// Get your key backup.
#[utoipa::path(
    get,
    path = "/v1/users/me/key-backup",
    operation_id = "getKeyBackup",
    tag = "Encryption",
    responses((status = 200, description = "The backup, without its entries.", body = KeyBackup)),
    extensions(("x-problem-codes" = json!(["not_found"]))),
)]
pub(crate) async fn show(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
) -> Result<Json<KeyBackup>, ApiError> {
    let backup = read_backup(&state, &caller.user).await?;
    let backup = backup.ok_or_else(|| Problem::from(Refusal::NoKeyBackup))?;
    Ok(Json(KeyBackup::from(backup)))
}

/// Create or replace your key backup.
///
/// Has no effect if your backup already has this `keyId`. To replace a backup with a different
/// `keyId`, set `replaces` to that `keyId`. The old backup's entries are then deleted.
#[utoipa::path(
    put,
    path = "/v1/users/me/key-backup",
    operation_id = "createKeyBackup",
    tag = "Encryption",
    request_body = CreateKeyBackupRequest,
    responses((status = 200, description = "The backup with this key.", body = KeyBackup)),
    extensions(("x-problem-codes" = json!(["conflict"]))),
)]
pub(crate) async fn create(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiJson(request): ApiJson<CreateKeyBackupRequest>,
) -> Result<Json<KeyBackup>, ApiError> {
    let key_id = parse_key_id("keyId", &request.key_id)?;
    let replaces = request.replaces.map(|id| parse_key_id("replaces", &id)).transpose()?;
    let command = KeyBackupCommand::Create { key_id, replaces };
    propose_to_key_backup(&state.router, &caller.user, command).await?;
    // Read the new backup for the response. Another device may already have replaced or deleted it,
    // which is reported as a conflict.
    let backup = read_backup(&state, &caller.user).await?.filter(|backup| backup.key_id == key_id);
    let backup = backup.ok_or_else(|| Problem::from(Conflict::OtherBackupKey))?;
    Ok(Json(KeyBackup::from(backup)))
}

/// Delete your key backup.
///
/// Deletes all its entries. Also succeeds if there is no backup.
#[utoipa::path(
    delete,
    path = "/v1/users/me/key-backup",
    operation_id = "deleteKeyBackup",
    tag = "Encryption",
    responses((status = 204, description = "Backup deleted.")),
)]
pub(crate) async fn delete(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
) -> Result<StatusCode, ApiError> {
    // Read the backup first, so that the command can name the backup's key id. A delayed command
    // then cannot delete a backup that was created later.
    if let Some(backup) = read_backup(&state, &caller.user).await? {
        let command = KeyBackupCommand::Delete { key_id: backup.key_id };
        propose_to_key_backup(&state.router, &caller.user, command).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Store and delete entries of your key backup.
///
/// Applies all changes or none. The entries count against the storage quota, but a request that
/// does not enlarge the backup is accepted even above the quota.
#[utoipa::path(
    patch,
    path = "/v1/users/me/key-backup/entries",
    operation_id = "updateKeyBackupEntries",
    tag = "Encryption",
    request_body = UpdateKeyBackupRequest,
    responses((status = 204, description = "Entries stored and deleted.")),
    extensions(("x-problem-codes" = json!(["not_found", "conflict", "quota_exceeded"]))),
)]
pub(crate) async fn update_entries(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiJson(request): ApiJson<UpdateKeyBackupRequest>,
) -> Result<StatusCode, ApiError> {
    let command = parse_update(request, state.cluster.settings().storage_quota_bytes)?;
    propose_to_key_backup(&state.router, &caller.user, command).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List the entries of your key backup.
#[utoipa::path(
    get,
    path = "/v1/users/me/key-backup/entries",
    operation_id = "listKeyBackupEntries",
    tag = "Encryption",
    params(KeyBackupQuery),
    responses((status = 200, description = "A page of entries.", body = KeyBackupPage)),
    extensions(("x-problem-codes" = json!(["not_found", "limit_out_of_range"]))),
)]
pub(crate) async fn list_entries(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiQuery(query): ApiQuery<KeyBackupQuery>,
) -> Result<Json<KeyBackupPage>, ApiError> {
    let limit = query.limit.map_or(BACKUP_BATCH_ENTRIES_MAX, |limit| limit as usize);
    if !(1..=BACKUP_BATCH_ENTRIES_MAX).contains(&limit) {
        let detail = format!("limit must be from 1 to {BACKUP_BATCH_ENTRIES_MAX}");
        return Err(Problem::new(ProblemCode::LimitOutOfRange, detail).with_field("limit").into());
    }
    let prefix = query.prefix.map(|prefix| parse_entry_id("prefix", &prefix)).transpose()?;
    let after = query.after.map(|after| parse_entry_id("after", &after)).transpose()?;
    let query = ReadBackupEntries { user: caller.user.clone(), prefix, after, limit };
    let StoredEntries { key_id, page } =
        state.shards.query_with(Recency::Linearizable, query).await?;
    let entries = page.entries.iter().map(|(id, data)| KeyBackupEntry {
        id: id.as_str().to_owned(),
        data: scalars::Base64(STANDARD.encode(data)),
    });
    Ok(Json(KeyBackupPage {
        key_id: BackupKeyId(key_id.to_string()),
        entries: entries.collect(),
        next: page.next.as_ref().map(|id| id.as_str().to_owned()),
    }))
}

/// Returns the key backup of `user`, if they have one.
pub(crate) async fn read_backup(
    state: &ApiState,
    user: &UserId,
) -> Result<Option<chat::KeyBackup>, Problem> {
    state.shards.query_with(Recency::Linearizable, ReadKeyBackup { user: user.clone() }).await
}

fn parse_key_id(field: &str, id: &BackupKeyId) -> Result<chat::BackupKeyId, Problem> {
    id.0.parse().map_err(|_| invalid_field(field, "must be 32 lowercase hexadecimal digits"))
}

fn parse_entry_id(field: &str, id: &str) -> Result<BackupEntryId, Problem> {
    BackupEntryId::parse(id).map_err(|_| {
        invalid_field(field, format!("must use entry ids of 1 to {BACKUP_ID_BYTES_MAX} bytes"))
    })
}

fn parse_update(request: UpdateKeyBackupRequest, quota: u64) -> Result<KeyBackupCommand, Problem> {
    let too_large = |limit: usize, unit: &str| {
        let detail = format!("one request may have at most {limit} {unit}; split it");
        Problem::new(ProblemCode::TooLarge, detail).with_expected(limit as u64)
    };
    let key_id = parse_key_id("keyId", &request.key_id)?;
    if request.put.len() + request.delete.len() > BACKUP_BATCH_ENTRIES_MAX {
        return Err(too_large(BACKUP_BATCH_ENTRIES_MAX, "puts and deletes"));
    }
    let mut entries = BTreeMap::new();
    let mut bytes = 0;
    for entry in &request.put {
        let data = STANDARD
            .decode(&entry.data.0)
            .map_err(|_| invalid_field("put", "must have its data in standard base64"))?;
        bytes += data.len();
        entries.insert(parse_entry_id("put", &entry.id)?, Some(data));
    }
    if bytes > BACKUP_BATCH_BYTES_MAX {
        return Err(too_large(BACKUP_BATCH_BYTES_MAX, "bytes of decoded data"));
    }
    for id in &request.delete {
        entries.insert(parse_entry_id("delete", id)?, None);
    }
    Ok(KeyBackupCommand::Update { key_id, entries, quota })
}

/// Reads a user's key backup, without its entries.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadKeyBackup {
    user: UserId,
}

impl Query for ReadKeyBackup {
    const NAME: &'static str = "key_backup";
    type Output = Option<chat::KeyBackup>;

    fn slot(&self) -> u16 {
        self.user.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        Ok(shard.key_backup(&self.user)?.current)
    }
}

/// Reads a page of a user's key backup, and the id of its key.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadBackupEntries {
    user: UserId,
    prefix: Option<BackupEntryId>,
    after: Option<BackupEntryId>,
    limit: usize,
}

/// The answer to [`ReadBackupEntries`].
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredEntries {
    key_id: chat::BackupKeyId,
    page: BackupEntryPage,
}

impl Query for ReadBackupEntries {
    const NAME: &'static str = "key_backup_entries";
    const IS_BACKGROUND: bool = true;
    type Output = StoredEntries;

    fn slot(&self) -> u16 {
        self.user.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let user = &self.user;
        let state = shard.key_backup(user)?;
        let backup = state.current.ok_or_else(|| Problem::from(Refusal::NoKeyBackup))?;
        let prefix = self.prefix.as_ref().map_or("", BackupEntryId::as_str);
        let after = self.after.as_ref();
        let page = shard.key_backup_entries(user, state.generation, prefix, after, self.limit)?;
        Ok(StoredEntries { key_id: backup.key_id, page })
    }
}
