//! Endpoints with which the application's backend and operators manage users (decision 0060).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use api_types::accounts::SessionTokens;
use api_types::admin_users::{
    MintSessionRequest, PutUserRequest, ResetPasswordRequest, User, UserListQuery, UserPage,
};
use api_types::scalars;
use auth::tokens::{Identity, RefreshToken};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::limits::{ID_BYTES_MAX, NAME_BYTES_MAX};
use chat::{
    AccountState, AccountUpdate, CustomData, OrderNumber, Outcome, Refusal, SLOTS, UserCommand,
    UserId,
};
use proto::row::Account;
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::conversation_lists::DeviceStarts;
use shard::read::history::batch::read_keys;
use shard::read::query::{LocalShard, Query, QueryError, Recency, Shards};
use shard::state::ShardReader;
use store::StoreError;

use crate::ApiState;
use crate::caller::{Backend, ClientIp};
use crate::display_name;
use crate::extract::{ApiJson, ApiQuery, PathParam, invalid_field, parse_user_id};
use crate::problems::{self, ApiError};
use crate::proposals::require_accepted;
use crate::user::accounts::parse_new_password;
use crate::user::users::ReadAccounts;

/// The number of users per page if the request gives no limit.
const LIMIT_DEFAULT: u32 = 100;
/// The maximum number of users per page. A full page is about 9 MiB if every user has custom data
/// of the maximum size.
const LIMIT_MAX: u32 = 1000;
/// How many slots a listing searches on this node's own replicas before it yields to other tasks.
const SLOTS_PER_LOCAL_STEP: u16 = 128;
/// Most slots that a listing searches with one query to another node.
const SLOTS_PER_REMOTE_STEP: u16 = 512;

/// Create or update a user.
///
/// The account belongs to the application, so the user can also sign in with tokens from the
/// application's issuer. Fails with `name_taken` if the id belongs to a group, a deleted account,
/// an account that a person registered, or an account of another issuer.
#[utoipa::path(
    put,
    path = "/v1/admin/users/{user}",
    operation_id = "putUser",
    tag = "Users",
    params(("user" = scalars::Name, Path, description = "The user id.")),
    request_body = PutUserRequest,
    responses(
        (status = 200, description = "The existing user, updated.", body = User),
        (status = 201, description = "The new user.", body = User),
    ),
    extensions(("x-problem-codes" = json!(["name_taken"]))),
)]
pub(crate) async fn put(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    ClientIp(address): ClientIp,
    PathParam(user): PathParam,
    ApiJson(request): ApiJson<PutUserRequest>,
) -> Result<(StatusCode, Json<User>), ApiError> {
    let user = parse_user_id("userId", &user)?;
    let name = |name: Option<String>| parse_name("displayName", &name.unwrap_or_default());
    let display_name = request.display_name.map(name).transpose()?;
    let custom =
        |custom: Option<scalars::Custom>| custom.map(|text| CustomData::parse(&text)).transpose();
    let custom = request.custom.map(custom).transpose().map_err(Problem::from)?;
    let password_hash = match request.password {
        Some(Some(password)) => {
            Some(state.hash_password(address, parse_new_password("password", &password)?).await?)
        }
        // An empty hash disables password sign-in, because no password matches it.
        Some(None) => Some(String::new()),
        None => None,
    };
    let issuers = &state.authenticator.issuers;
    let before = state.current_account(&user).await?;
    let taken = |detail: &str| Err(Problem::new(ProblemCode::NameTaken, detail).into());
    match &before {
        Some(account) if account.state == AccountState::Deleted => {
            return taken("this user was deleted, and the id is never given out again");
        }
        Some(account) if !issuers.is_application(&account.origin) => {
            return taken("a person registered this id, or another issuer's token created it");
        }
        _ => {}
    }
    let what =
        if password_hash.is_some() { "put user and set the password of" } else { "put user" };
    state.audit(&backend, format!("{what} {user}")).await?;
    if before.is_none() {
        state.authenticator.names.reserve(&user).await?;
    }
    let known_as =
        |issuer| before.as_ref().map_or(issuer, |it| issuers.name_for(issuer, &it.origin));
    let command = UserCommand::Provision {
        application_issuer: issuers.application().map(known_as).map(str::to_owned),
        update: AccountUpdate { display_name, custom, password_hash },
    };
    let proposed = state.propose_to_user(&user, &command).await?;
    let is_new = match &proposed.outcome {
        Outcome::Accepted(info) => {
            info.order == OrderNumber(1) || proposed.retried && before.is_none()
        }
        Outcome::Refused(Refusal::NameTaken | Refusal::UserDeleted) => {
            return taken("a group, or an account that is not the application's, has this id");
        }
        outcome => require_accepted(outcome).map(|()| false)?,
    };
    let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    Ok((status, Json(state.user_after_write(&user).await?)))
}

/// Get a user.
#[utoipa::path(
    get,
    path = "/v1/admin/users/{user}",
    operation_id = "getUser",
    tag = "Users",
    params(("user" = scalars::Name, Path, description = "The user id.")),
    responses((status = 200, description = "The user.", body = User)),
    extensions(("x-problem-codes" = json!(["no_such_user"]))),
)]
pub(crate) async fn show(
    State(state): State<Arc<ApiState>>,
    _: Backend,
    PathParam(user): PathParam,
) -> Result<Json<User>, ApiError> {
    Ok(Json(state.current_user(&parse_user_id("userId", &user)?).await?))
}

/// List users.
///
/// Includes accounts of every origin and state that were created before the request.
#[utoipa::path(
    get,
    path = "/v1/admin/users",
    operation_id = "listUsers",
    tag = "Users",
    params(UserListQuery),
    responses((status = 200, description = "A page of users.", body = UserPage)),
    extensions(("x-problem-codes" = json!(["limit_out_of_range"]))),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    _: Backend,
    ApiQuery(query): ApiQuery<UserListQuery>,
) -> Result<Json<UserPage>, ApiError> {
    let (ids, next) = IdSearch::new(IdKind::User, query)?.find_page(&state.shards).await?;
    let accounts = read_keys(&state.shards, Recency::Monotonic, &ReadAccounts {}, &ids).await?;
    let users = ids.iter().zip(accounts).filter_map(|(id, account)| Some(User::new(id, account?)));
    Ok(Json(UserPage { users: users.collect(), next }))
}

/// The kind of id that a search finds.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum IdKind {
    User,
    Group,
    /// The groups that have this tag.
    TaggedGroup(chat::Tag),
}

/// A search for the lowest ids that match a list request.
///
/// Ids are sorted only within a slot, so the search must visit every slot. It does so in steps,
/// each of which covers a range of slots. Running this struct as a shard query performs one step.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct IdSearch {
    kind: IdKind,
    prefix: String,
    /// The lower bound of the search: no matching id sorts before this text.
    from: String,
    limit: usize,
    /// At most `limit + 1` ids; the extra one shows that there is another page.
    found: BTreeSet<UserId>,
    /// The slots of the next step.
    slots: Range<u16>,
}

/// The answer to [`IdSearch`].
#[derive(Serialize, Deserialize)]
pub(crate) struct FoundIds {
    /// The ids found so far.
    found: BTreeSet<UserId>,
    /// The first slot that was not visited.
    end: u16,
}

impl Query for IdSearch {
    const NAME: &'static str = "user_search";
    const IS_BACKGROUND: bool = true;
    type Output = FoundIds;

    fn slot(&self) -> u16 {
        self.slots.start
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let end = self.slots.end.min(shard.slots().end);
        let mut search = self.clone();
        for slot in shard.occupied_slots(self.slots.start..end) {
            search.visit(shard, slot)?;
        }
        Ok(FoundIds { found: search.found, end })
    }
}

impl IdSearch {
    pub(super) fn new(kind: IdKind, query: UserListQuery) -> Result<Self, Problem> {
        let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
        if !(1..=LIMIT_MAX).contains(&limit) {
            let detail = format!("limit must be from 1 to {LIMIT_MAX}");
            return Err(Problem::new(ProblemCode::LimitOutOfRange, detail).with_field("limit"));
        }
        let prefix = query.prefix.unwrap_or_default();
        if prefix.len() > ID_BYTES_MAX || !prefix.bytes().all(|byte| byte.is_ascii_graphic()) {
            let reason =
                format!("must be at most {ID_BYTES_MAX} printable ASCII characters without spaces");
            return Err(invalid_field("prefix", reason));
        }
        let after = query.after.map(|after| parse_user_id("after", &after)).transpose()?;
        let from = after.as_ref().map(just_after).unwrap_or_default().max(prefix.clone());
        Ok(Self { kind, prefix, from, limit: limit as usize, found: BTreeSet::new(), slots: 0..0 })
    }

    /// Returns the user ids on the page, and the cursor for the next page if there is one.
    pub(super) async fn find_page(
        mut self,
        shards: &Shards,
    ) -> Result<(Vec<UserId>, Option<scalars::Name>), Problem> {
        self.visit_all_shards(shards).await?;
        let ids: Vec<UserId> = self.found.iter().take(self.limit).cloned().collect();
        let next = ids.last().filter(|_| self.found.len() > self.limit).map(Into::into);
        Ok((ids, next))
    }

    /// Searches the shards one after another, each after a read barrier.
    ///
    /// The ids found in earlier shards shorten the search in later ones. Once there are enough ids
    /// to fill the page, any id that sorts after all of them can be skipped, and most ids do.
    async fn visit_all_shards(&mut self, shards: &Shards) -> Result<(), Problem> {
        let mut start = 0;
        while start < SLOTS {
            shards
                .router()
                .read_barrier(start)
                .await
                .map_err(|error| problems::from_route(&error))?;
            let shard_end = shards.router().shard_end(start);
            while start < shard_end {
                let is_local = shards.local_shard(start).is_some();
                let step = if is_local { SLOTS_PER_LOCAL_STEP } else { SLOTS_PER_REMOTE_STEP };
                self.slots = start..shard_end.min(start + step);
                let FoundIds { found, end } = shards.query(self.clone()).await?;
                if end <= start {
                    tracing::error!(slot = start, "a replica searched no slot for users");
                    return Err(Problem::from_code(ProblemCode::Internal));
                }
                self.found = found;
                start = end;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Reads the ids of one slot in ascending order, and stops at the first id that does not belong
    /// on the page.
    fn visit(&mut self, replica: &ShardReader, slot: u16) -> Result<(), StoreError> {
        let first = |from: &str| match &self.kind {
            IdKind::User => replica.first_user(slot, from),
            IdKind::Group => replica.first_group(slot, from),
            IdKind::TaggedGroup(tag) => replica.first_tagged_group(slot, tag, from),
        };
        let mut next = first(&self.from)?;
        while let Some(id) = next.filter(|id| id.as_str().starts_with(&self.prefix)) {
            self.found.insert(id.clone());
            if self.found.len() > self.limit + 1 && self.found.pop_last().as_ref() == Some(&id) {
                break;
            }
            next = first(&just_after(&id))?;
        }
        Ok(())
    }
}

/// Returns a text that sorts after `id` and before every greater id. This works because a space
/// sorts before every character that an id can contain.
pub(crate) fn just_after(id: &UserId) -> String {
    format!("{id} ")
}

/// Reset a user's password and sign all of their devices out.
///
/// Works for an account of any origin.
#[utoipa::path(
    put,
    path = "/v1/admin/users/{user}/password",
    operation_id = "resetPassword",
    tag = "Users",
    params(("user" = scalars::Name, Path, description = "The user id.")),
    request_body = ResetPasswordRequest,
    responses((status = 204, description = "Password replaced.")),
    extensions(("x-problem-codes" = json!(["no_such_user", "user_deleted"]))),
)]
pub(crate) async fn reset_password(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    ClientIp(address): ClientIp,
    PathParam(user): PathParam,
    ApiJson(request): ApiJson<ResetPasswordRequest>,
) -> Result<StatusCode, ApiError> {
    let password = parse_new_password("password", &request.password)?;
    let user = state.existing_user(&user).await?;
    let password_hash = Some(state.hash_password(address, password).await?);
    let command = UserCommand::SignOut { password_hash };
    state.administer(&backend, "reset the password of user", &user, &command).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Open a session for a user, without their password.
///
/// Each call adds a device. If the user already has ten, the least recently seen one is signed out.
#[utoipa::path(
    post,
    path = "/v1/admin/users/{user}/sessions",
    operation_id = "mintSession",
    tag = "Users",
    params(("user" = scalars::Name, Path, description = "The user id.")),
    request_body = MintSessionRequest,
    responses((status = 201, description = "The new session.", body = SessionTokens)),
    extensions(("x-problem-codes" = json!(["no_such_user", "user_deleted", "suspended"]))),
)]
pub(crate) async fn mint_session(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(user): PathParam,
    ApiJson(request): ApiJson<MintSessionRequest>,
) -> Result<(StatusCode, Json<SessionTokens>), ApiError> {
    let name = parse_name("deviceName", &request.device_name.unwrap_or_default())?;
    let user = state.existing_user(&user).await?;
    let device = state.generate_device_id();
    let refresh = RefreshToken::generate(&*state.entropy, Identity { user: user.clone(), device });
    let DeviceStarts { start_seqs, list_start } = state.lists.device_starts(&user).await?;
    let command = UserCommand::MintSession {
        device,
        name,
        refresh_digest: refresh.digest(),
        start_seqs,
        list_start,
    };
    state.administer(&backend, "open a session for user", &user, &command).await?;
    Ok((StatusCode::CREATED, Json(state.session_tokens(&refresh)?)))
}

/// Sign all of a user's devices out.
///
/// Within 5 s, all nodes reject the devices' tokens and close their connections. Tokens that an
/// issuer created before this request remain invalid.
#[utoipa::path(
    delete,
    path = "/v1/admin/users/{user}/sessions",
    operation_id = "signOutUser",
    tag = "Users",
    params(("user" = scalars::Name, Path, description = "The user id.")),
    responses((status = 204, description = "All sessions ended.")),
    extensions(("x-problem-codes" = json!(["no_such_user", "user_deleted"]))),
)]
pub(crate) async fn sign_out(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(user): PathParam,
) -> Result<StatusCode, ApiError> {
    let user = state.existing_user(&user).await?;
    let command = UserCommand::SignOut { password_hash: None };
    state.administer(&backend, "sign out user", &user, &command).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a user's avatar.
///
/// Also works while the user is suspended.
#[utoipa::path(
    delete,
    path = "/v1/admin/users/{user}/avatar",
    operation_id = "removeUserAvatar",
    tag = "Users",
    params(("user" = scalars::Name, Path, description = "The user id.")),
    responses((status = 204, description = "The user has no avatar.")),
    extensions(("x-problem-codes" = json!(["no_such_user", "user_deleted"]))),
)]
pub(crate) async fn remove_avatar(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(user): PathParam,
) -> Result<StatusCode, ApiError> {
    let user = state.existing_user(&user).await?;
    let command = UserCommand::SetAvatar { image: Vec::new() };
    state.administer(&backend, "remove the avatar of user", &user, &command).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Suspend a user.
///
/// Within 5 s, all nodes close the user's connections and refuse every credential that acts as
/// them. Their push notifications stop. Their sessions are kept.
#[utoipa::path(
    put,
    path = "/v1/admin/users/{user}/suspension",
    operation_id = "suspendUser",
    tag = "Users",
    params(("user" = scalars::Name, Path, description = "The user id.")),
    responses((status = 200, description = "The suspended user.", body = User)),
    extensions(("x-problem-codes" = json!(["no_such_user", "user_deleted"]))),
)]
pub(crate) async fn suspend(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(user): PathParam,
) -> Result<Json<User>, ApiError> {
    let user = state.existing_user(&user).await?;
    let command = UserCommand::Suspend { suspended: true };
    state.administer(&backend, "suspend user", &user, &command).await?;
    Ok(Json(state.user_after_write(&user).await?))
}

/// Lift a user's suspension.
///
/// Their sessions work again.
#[utoipa::path(
    delete,
    path = "/v1/admin/users/{user}/suspension",
    operation_id = "unsuspendUser",
    tag = "Users",
    params(("user" = scalars::Name, Path, description = "The user id.")),
    responses((status = 200, description = "The active user.", body = User)),
    extensions(("x-problem-codes" = json!(["no_such_user", "user_deleted"]))),
)]
pub(crate) async fn unsuspend(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(user): PathParam,
) -> Result<Json<User>, ApiError> {
    let user = state.existing_user(&user).await?;
    let command = UserCommand::Suspend { suspended: false };
    state.administer(&backend, "unsuspend user", &user, &command).await?;
    Ok(Json(state.user_after_write(&user).await?))
}

/// Normalises the display name in `field` and checks its length.
pub(super) fn parse_name(field: &str, name: &str) -> Result<String, Problem> {
    let name = display_name::normalize(name);
    if name.len() <= NAME_BYTES_MAX {
        Ok(name)
    } else {
        Err(invalid_field(field, format!("must be at most {NAME_BYTES_MAX} bytes")))
    }
}

impl ApiState {
    /// Reads an account linearizably.
    pub(crate) async fn current_account(&self, user: &UserId) -> Result<Option<Account>, Problem> {
        self.router
            .read_barrier(user.slot())
            .await
            .map_err(|error| problems::from_route(&error))?;
        self.shards.user(user).await
    }

    async fn current_user(&self, user: &UserId) -> Result<User, Problem> {
        let account = self.current_account(user).await?;
        Ok(User::new(user, account.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchUser))?))
    }

    /// Like [`Self::current_user`], for use after a write. A failure is reported as an unknown
    /// outcome, so that the client does not conclude that nothing was written.
    pub(crate) async fn user_after_write(&self, user: &UserId) -> Result<User, Problem> {
        self.current_user(user).await.map_err(|_| Problem::from_code(ProblemCode::UnknownOutcome))
    }

    /// Parses the id of a user who exists and was not deleted.
    async fn existing_user(&self, id: &str) -> Result<UserId, Problem> {
        let user = parse_user_id("userId", id)?;
        match self.current_account(&user).await?.map(|account| account.state) {
            None => Err(Problem::from_code(ProblemCode::NoSuchUser)),
            Some(AccountState::Deleted) => Err(Problem::from_code(ProblemCode::UserDeleted)),
            Some(AccountState::Active | AccountState::Suspended) => Ok(user),
        }
    }

    /// Records `act` in the audit log, and then applies `command`.
    async fn administer(
        &self,
        backend: &Backend,
        act: &str,
        user: &UserId,
        command: &UserCommand,
    ) -> Result<(), Problem> {
        self.audit(backend, format!("{act} {user}")).await?;
        require_accepted(&self.propose_to_user(user, command).await?.outcome)
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::RwLock;

    use super::*;
    use crate::testing::fake_node;
    use shard::read::query::TestPlacement;

    #[tokio::test]
    async fn user_search_covers_remote_shards_and_fails_if_one_is_unavailable() {
        let (fake, state) = fake_node();
        let create = |number: u64| fake.create_user(&format!("user-{number:02}"), number + 1).user;
        let users: Vec<UserId> = (0..60).map(create).collect();
        let shard = |group, slots| fake.new_local_shard(group, slots);
        // The router knows neither of the two slot boundaries between these three shards. That is
        // the situation shortly after a split.
        let placement = Arc::new(RwLock::new(TestPlacement {
            local: vec![shard(1, 0..5000)],
            remote: vec![shard(2, 5000..11_000), shard(3, 11_000..SLOTS)],
        }));
        let shards = Shards::with_test_placement(Arc::clone(&placement), state.router.clone());
        let query = UserListQuery { limit: Some(40), ..UserListQuery::default() };
        let mut search = IdSearch::new(IdKind::User, query).expect("a valid query");
        search.visit_all_shards(&shards).await.expect("all shards answer");
        assert_eq!(Vec::from_iter(search.found.clone()), &users[..41]);

        placement.write().remote.remove(0);
        let problem = search.visit_all_shards(&shards).await.expect_err("a shard is missing");
        assert_eq!(problem.code, ProblemCode::Unavailable);
    }
}
