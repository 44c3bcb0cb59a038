//! `POST /v1/admin/import`: stores the users, groups and messages of another system (decision
//! 0082).
//!
//! The body is read one batch at a time. A batch consists of consecutive lines of one type, limited
//! by [`BATCH_LINES_MAX`] and [`BATCH_BYTES_MAX`]. Each batch is checked against linearizable reads
//! and cut off at its first bad line. The remaining lines are then stored concurrently.
//!
//! Every line is idempotent, so the caller resumes an import by sending it again. No node keeps any
//! state about an import.

mod groups;
mod line;
mod members;
mod messages;
mod plan;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_types::import::ImportCounts;
use axum::Json;
use axum::extract::{Request, State};
use chat::limits::{FILE_NAME_BYTES_MAX, MEDIA_TYPE_BYTES_MAX};
use chat::{AccountState, ConversationId, GroupId, UserId};
use futures::TryStreamExt as _;
use proto::row::Account;
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history::batch::{Batch, KeyRead, read_keys};
use shard::read::query::{QueryServer, Recency};
use shard::state::ShardReader;
use store::StoreError;
use transport::client_listener::REQUEST_BODY_BYTES_MAX as LINE_BYTES_MAX;

use self::line::{GroupLine, Line, MessageLine, UserLine};
use crate::ApiState;
use crate::caller::Backend;
use crate::extract::{body_chunks, invalid_field};
use crate::problems::ApiError;

const BATCH_LINES_MAX: usize = 1000;
/// A batch is closed as soon as its lines add up to this many bytes. This also limits the size of
/// the batch's Raft log entries.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// The maximum number of proposals in flight.
///
/// Each proposal covers one conversation. If the messages of different conversations are
/// interleaved, almost every line needs its own proposal. Raft batches concurrent proposals into
/// one log entry, so many must then be in flight to fill an entry.
const CONCURRENCY: usize = 512;
/// The reason reported for the field `groupId` when history cannot be imported into a group because
/// a user created it.
const TAKEN_BY_USER: &str = "belongs to a group that a user created; choose another id";
const DELETED_GROUP: &str = "belongs to a deleted group, and is never used again; choose another id, or leave its lines out";
const NO_SUCH_GROUP: &str = "is not a group; put its `group` line first";

/// Registers the handlers with which this node answers the queries that an import on another node
/// sends.
pub(crate) fn register_queries(server: &QueryServer) {
    server.register::<Batch<ReadName>>();
    server.register::<groups::ReadGroup>();
    server.register::<Batch<plan::PlanImport>>();
}

/// Import users, groups and messages.
///
/// The body has one JSON object per line, and can be of any size. Imported messages keep their
/// senders, times and replies, and count as read. They cause no delivery, push, hook call or
/// `message.created` event. They must be imported before the conversation's first live message.
///
/// Lines that were imported before are skipped, so after any error the same body can be sent again.
/// A line that differs from what is already stored changes nothing, and is counted as `changed`. An
/// API key needs the scopes `users` and `messages`.
#[utoipa::path(
    post,
    path = "/v1/admin/import",
    operation_id = "importLines",
    tag = "Messages",
    request_body(
        description = "JSON lines (`application/x-ndjson`), each an `ImportLine`. `Content-Type` is ignored.",
        content((api_types::assets::FileContent = "application/octet-stream")),
    ),
    responses((status = 200, description = "Every line was stored, skipped or counted as changed.", body = ImportCounts)),
    extensions(("x-problem-codes" = json!(["invalid_line"]))),
)]
pub(crate) async fn import(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    request: Request,
) -> Result<Json<ImportCounts>, ApiError> {
    state.audit(&backend, "import users, groups and messages").await?;
    let mut import = Import::new(&state);
    let mut chunks = body_chunks(request.into_body());
    let mut text = Vec::new();
    while let Some(chunk) = chunks.try_next().await? {
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            text.extend_from_slice(part);
            if part.ends_with(b"\n") || text.len() > LINE_BYTES_MAX {
                import.add(&text).await?;
                text.clear();
            }
        }
    }
    import.add(&text).await?;
    Ok(Json(import.finish().await?))
}

/// Wraps `problem`, the reason why line `number` was refused, in an `invalid_line` problem.
/// Retryable and internal errors are returned unchanged.
fn bad_line(number: u64, problem: Problem) -> Problem {
    if problem.code.retryable() || problem.code == ProblemCode::Internal {
        return problem;
    }
    Problem { code: ProblemCode::InvalidLine, expected: Some(number), ..problem }
}

/// Takes pairs of a field name and whether that field is equal, and returns the name of the first
/// field that differs.
fn first_difference<const N: usize>(fields: [(&'static str, bool); N]) -> Option<&'static str> {
    fields.into_iter().find(|(_, is_same)| !is_same).map(|(name, _)| name)
}

/// Lines that can be stored concurrently, each with its line number. At most one of the lists is
/// non-empty.
#[derive(Default)]
struct LineBatch {
    users: Vec<(u64, UserLine)>,
    groups: Vec<(u64, GroupLine)>,
    messages: Vec<(u64, MessageLine)>,
    /// The ids of the users or groups in this batch. A second line with the same id must go in a
    /// later batch, so that it sees the effect of the first.
    ids: BTreeSet<UserId>,
    bytes: usize,
}

impl LineBatch {
    fn is_continued_by(&self, line: &Line) -> bool {
        match line {
            Line::User(line) => !self.users.is_empty() && !self.ids.contains(&line.user),
            Line::Group(line) => {
                !self.groups.is_empty() && !self.ids.contains(&UserId::from(&line.group))
            }
            Line::Members(_) => false,
            Line::Message(_) => !self.messages.is_empty(),
        }
    }

    fn is_full(&self) -> bool {
        self.ids.len() + self.messages.len() >= BATCH_LINES_MAX || self.bytes >= BATCH_BYTES_MAX
    }
}

struct Import<'a> {
    state: &'a ApiState,
    counts: ImportCounts,
    /// The number of the last line that was read.
    number: u64,
    batch: LineBatch,
    /// The `group` lines that list different members than the stored group has. Maps each group to
    /// its line's number.
    ///
    /// Such a line is counted as `changed`, unless a `members` line for the same group follows. A
    /// `members` line explains the difference: the `group` line listed only some of the members.
    other_members: BTreeMap<GroupId, u64>,
}

impl<'a> Import<'a> {
    fn new(state: &'a ApiState) -> Self {
        Self {
            state,
            counts: ImportCounts::default(),
            number: 0,
            batch: LineBatch::default(),
            other_members: BTreeMap::new(),
        }
    }

    /// Adds the next line to the batch. Stores the batch when it is full, or when this line cannot
    /// be part of it.
    async fn add(&mut self, text: &[u8]) -> Result<(), Problem> {
        self.number += 1;
        if text.len() <= LINE_BYTES_MAX && text.trim_ascii().is_empty() {
            return Ok(());
        }
        let number = self.number;
        let line = Line::parse(text, self.state.clock.now());
        if !line.as_ref().is_ok_and(|line| self.batch.is_continued_by(line)) {
            self.store_batch().await?;
        }
        let batch = &mut self.batch;
        batch.bytes += text.len();
        match line.map_err(|problem| bad_line(number, problem))? {
            Line::User(line) => {
                batch.ids.insert(line.user.clone());
                batch.users.push((number, line));
            }
            Line::Group(line) => {
                batch.ids.insert(UserId::from(&line.group));
                batch.groups.push((number, line));
            }
            Line::Members(line) => {
                self.counts.skipped += u64::from(self.other_members.remove(&line.group).is_some());
                let stored = Box::pin(members::store(self.state, number, line)).await;
                self.counts += stored.map_err(|problem| bad_line(number, problem))?;
            }
            Line::Message(line) => {
                // The log entry also contains the description of each asset, so count those bytes
                // too.
                batch.bytes +=
                    line.body.assets().count() * (FILE_NAME_BYTES_MAX + MEDIA_TYPE_BYTES_MAX);
                batch.messages.push((number, *line));
            }
        }
        if self.batch.is_full() {
            self.store_batch().await?;
        }
        Ok(())
    }

    async fn store_batch(&mut self) -> Result<(), Problem> {
        let batch = std::mem::take(&mut self.batch);
        self.counts += Box::pin(users::store(self.state, batch.users)).await?;
        self.counts +=
            Box::pin(groups::store(self.state, batch.groups, &mut self.other_members)).await?;
        self.counts += Box::pin(messages::store(self.state, batch.messages)).await?;
        Ok(())
    }

    async fn finish(mut self) -> Result<ImportCounts, Problem> {
        self.store_batch().await?;
        for number in self.other_members.into_values() {
            self.counts.count_existing(number, Some("members"));
        }
        self.counts.changed_lines.sort();
        Ok(self.counts)
    }
}

/// The result of looking up a set of ids with a linearizable read: whether each id belongs to a
/// user, to a group or to nobody.
struct Names<'a> {
    owners: BTreeMap<UserId, NameOwner>,
    /// Used to determine which accounts belong to the application.
    issuers: &'a auth::issuers::Issuers,
}

impl<'a> Names<'a> {
    async fn read(state: &'a ApiState, ids: BTreeSet<UserId>) -> Result<Self, Problem> {
        let ids = Vec::from_iter(ids);
        let owners = read_keys(&state.shards, Recency::Linearizable, &ReadName {}, &ids).await?;
        let issuers = &state.authenticator.issuers;
        Ok(Self { owners: ids.into_iter().zip(owners).collect(), issuers })
    }

    fn has_state(&self, user: &UserId, state: AccountState) -> bool {
        matches!(&self.owners[user], NameOwner::User(account) if account.state == state)
    }

    /// Checks that `user`, the value of `field`, is an account of the application and is not
    /// deleted.
    ///
    /// An account that does not belong to the application is refused, because an unrelated person
    /// may have registered that id for themselves. That person must not get the history of the user
    /// who had the id in the other system.
    fn check_user(&self, field: &str, user: &UserId) -> Result<(), Problem> {
        let reason = match &self.owners[user] {
            NameOwner::User(account) if account.state == AccountState::Deleted => {
                "a deleted user; leave them out"
            }
            NameOwner::User(account) if self.issuers.is_application(&account.origin) => {
                return Ok(());
            }
            NameOwner::User(_) => "an account that is not the application's; choose another id",
            NameOwner::Nobody | NameOwner::Group => {
                "who is not a user; put their `user` line first"
            }
        };
        Err(invalid_field(field, format!("names {user}, {reason}")))
    }
}

/// The owner of an id. Deleted users and groups still count as owners.
#[derive(Serialize, Deserialize)]
enum NameOwner {
    Nobody,
    User(Box<Account>),
    Group,
}

#[derive(Clone, Serialize, Deserialize)]
struct ReadName {}

impl KeyRead for ReadName {
    const NAME: &'static str = "import_names";
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = 256;
    type Key = UserId;
    type Value = NameOwner;

    fn slot(&self, name: &UserId) -> u16 {
        name.slot()
    }

    fn read(&self, replica: &ShardReader, name: &UserId) -> Result<NameOwner, StoreError> {
        if let Some(account) = replica.user(name)? {
            return Ok(NameOwner::User(Box::new(account)));
        }
        let group = replica.head(ConversationId::group(&GroupId::from(name)))?;
        Ok(group.map_or(NameOwner::Nobody, |_| NameOwner::Group))
    }
}
