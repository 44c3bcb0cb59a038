//! The REST API for users and for an application's backend.
//!
//! It consists of the users' routes (`user`), the admin API for an application's backend
//! (`backend`, under `/v1/admin`), file transfer (`files`), the API documents (`docs`) and the
//! embedded web pages (`web_app`). The cluster API, `/v1/cluster`, is in the `operator` crate.
//!
//! The same rules must apply whether a request arrives by REST or over a client's real-time
//! connection. Handlers therefore only turn requests into commands and shard queries; the business
//! rules are in the `chat` crate. One table, `ROUTES`, defines routing, rate limit classes, scopes
//! and the OpenAPI document.
//!
//! # One request
//!
//! Before the body of a request is read, `throttle` authenticates the request and counts it against
//! its caller's limits. The handler parses the request into a type of `api-types`, and then runs a
//! query or proposes a command. A message passes the same `SendPipeline` as one from a session.
//!
//! # Invariants
//!
//! * Every error, including an unknown route or method, is an RFC 9457 problem.
//! * A query that returns a conversation's data also checks the caller's access to it.
//!
//! # Adding a REST route
//!
//! 1. Define the request and response types in `proto/api/src`. Their doc comments become the
//!    OpenAPI descriptions.
//! 2. Write an axum handler with a `#[utoipa::path]` attribute, which declares the method, path,
//!    responses and problem codes; `search_all` in `user/search.rs` is an example. A `Caller`
//!    argument requires a user's token, or an API key that acts as a user. Under `/v1/admin`, take
//!    a `Backend` instead, and call `state.audit` before any change.
//! 3. Add `Route::new(routes!(module::handler))` to `ROUTES`. The rate limit class follows the HTTP
//!    method unless you call `with_class`. A route under `/v1/admin` needs `with_scopes`;
//!    `with_session` refuses API keys. The OpenAPI security follows from these.
//! 4. Add a rule to `tests/integration/tests/authorisation/route_rules.rs` that says which
//!    credentials the route accepts. For a user route, also state which roles may call it, in
//!    `rest.rs` in the same directory. Then add an input for the route to
//!    `cli/tests/abuse/expensive_inputs.rs`. The tests fail if a route lacks its rule or its input.
//! 5. Regenerate the OpenAPI document:
//!    `SYNOD_REWRITE=1 cargo test -p synod-api -p synod-operator docs`.

mod backend;
pub mod caller;
mod compression;
pub mod cors;
mod docs;
pub mod extract;
mod files;
pub mod problems;
pub mod proposals;
mod route;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod throttle;
mod user;
mod web_app;
pub mod web_transport;

use std::sync::{Arc, LazyLock};

use assets::AssetService;
use auth::api_keys::ApiKeys;
use auth::authenticator::Authenticator;
use auth::display_name;
use auth::passwords::PasswordService;
use auth::rate_limits::{RateLimits, RequestClass};
use auth::tokens::TokenService;
use axum::Router;
use axum::handler::Handler;
use axum::http::Uri;
use axum::middleware;
use cluster_config::ApiScope;
use delivery::partial::PartialBroadcaster;
use delivery::presence::Presence;
use proto::{Problem, ProblemCode};
use runtime::background::{self, BackgroundRuntime};
use runtime::clock::{Clock, Entropy};
use runtime::config::SupportedTargets;
use runtime::stats::EndpointMetrics;
use search::SearchCoordinator;
use session::send::SendPipeline;
use shard::meta::MetaGroup;
use shard::meta::cluster_view::ClusterView;
use shard::read::conversation_lists::ConversationLists;
use shard::read::history::HistoryReader;
use shard::read::history::batch::Batch;
use shard::read::query::{QueryServer, Shards};
use shard::routing::router;
use shard::trace::MessageTracer;
use utoipa_axum::routes;
use workers::feed::EventFeed;
use workers::push::VapidKeySource;

pub use self::caller::bearer_token;
pub use self::docs::ExtraPaths;
use self::problems::ApiError;
use self::route::Route;
pub use self::user::link_previews::LinkPreviewFetcher;
use self::web_transport::WebTransportInfo;

/// The handles that the REST handlers use.
pub struct ApiState {
    /// This node's id.
    pub node: u64,
    /// Low-priority runtime on which requests are handled.
    pub background: BackgroundRuntime,
    /// Routes commands and linearizable reads to the shards.
    pub router: router::Router,
    /// Reads any shard.
    pub shards: Shards,
    /// Reads pages of history.
    pub history: HistoryReader,
    /// Checks and reads users' conversation lists.
    pub lists: Arc<ConversationLists>,
    /// Stores files and controls access to them.
    pub assets: AssetService,
    /// Checks and submits messages, edits and confirmations.
    pub pipeline: Arc<SendPipeline>,
    /// Fetches the pages that senders link to.
    pub link_previews: LinkPreviewFetcher,
    /// Sends partial messages, which are not stored.
    pub partials: PartialBroadcaster,
    /// Records when messages passed each stage on this node.
    pub trace: MessageTracer,
    /// Verifies tokens and their sessions.
    pub authenticator: Arc<Authenticator>,
    /// Verifies API keys.
    pub api_keys: ApiKeys,
    /// Reads and changes the cluster config.
    pub meta: Arc<dyn MetaGroup>,
    /// Signs and verifies the cluster's own tokens.
    pub tokens: TokenService,
    /// Hashes and verifies passwords.
    pub passwords: PasswordService,
    /// Rate limits and admission control.
    pub limits: Arc<RateLimits>,
    /// The sessions connected to this node, which tests add to.
    #[cfg(test)]
    session_registry: delivery::fanout::SessionRegistry,
    /// Knows who is online, on any node.
    pub presence: Presence,
    /// The source of wall time.
    pub clock: Arc<dyn Clock>,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
    /// Reads the event feed.
    pub feed: EventFeed,
    /// Changes when this node starts to drain or to stop.
    pub drain_period: tokio::sync::watch::Receiver<Option<std::time::Duration>>,
    /// The kinds of push target that this node is configured for.
    pub push_kinds: SupportedTargets,
    /// The key that identifies the cluster to Web Push services (VAPID).
    pub push_key: VapidKeySource,
    /// Full-text search; `None` if disabled in the node's config.
    pub search: Option<SearchCoordinator>,
    /// The cluster's settings, placement and leaders.
    pub cluster: ClusterView,
    /// What browsers need to connect over WebTransport.
    pub web_transport: WebTransportInfo,
}

/// The route table of the REST API. Methods and paths come from the `#[utoipa::path]` attribute of
/// each handler, so a route cannot be undocumented.
static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    vec![
        Route::new(routes!(user::accounts::register)).with_class(RequestClass::Register),
        Route::new(routes!(user::accounts::login)).with_class(RequestClass::SignIn),
        Route::new(routes!(user::accounts::refresh)),
        Route::new(routes!(user::accounts::logout)).with_session(),
        Route::new(routes!(user::sessions::list)),
        Route::new(routes!(user::encryption::upload_key_package)).with_session(),
        Route::new(routes!(user::sessions::revoke)),
        Route::new(routes!(user::sessions::change_password))
            .with_session()
            .with_class(RequestClass::SignIn),
        Route::new(routes!(backend::users::list)).compressed().with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::users::put)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::users::show)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::users::reset_password)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::users::mint_session)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::users::sign_out)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::users::remove_avatar)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::users::suspend)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::users::unsuspend)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::groups::list)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::managed_groups::create)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(files::group_avatars::admin_set)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(files::group_avatars::admin_remove)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(files::group_avatars::admin_show)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::groups::show)).compressed().with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::groups::update)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::groups::delete)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::groups::list_members))
            .compressed()
            .with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::groups::add_members)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::groups::set_role)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::groups::remove_member)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::import::import))
            .with_scopes(&[ApiScope::Users, ApiScope::Messages]),
        Route::new(routes!(user::users::set_profile)),
        Route::new(routes!(backend::erasure::delete_own_account))
            .with_class(RequestClass::SignIn)
            .with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::erasure::delete_user)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(backend::erasure::delete_conversation))
            .with_scopes(&[ApiScope::Moderation]),
        Route::new(routes!(backend::erasure::delete_message)).with_scopes(&[ApiScope::Moderation]),
        Route::new(routes!(backend::erasure::remove_reaction)).with_scopes(&[ApiScope::Moderation]),
        Route::new(routes!(backend::erasure::remove_reaction_in_group)),
        Route::new(routes!(backend::export::export_user)).with_scopes(&[ApiScope::Users]),
        Route::new(routes!(user::users::profile)),
        Route::new(routes!(user::user_search::find)).compressed().with_class(RequestClass::Write),
        Route::new(routes!(files::avatars::set)).with_class(RequestClass::Upload),
        Route::new(routes!(files::avatars::remove)),
        Route::new(routes!(files::avatars::show)),
        Route::new(routes!(user::encryption::list_key_packages)),
        Route::new(routes!(user::groups::create)),
        Route::new(routes!(user::settings::show)),
        Route::new(routes!(user::settings::set)),
        Route::new(routes!(user::settings::policies)),
        Route::new(routes!(user::groups::show)).compressed(),
        Route::new(routes!(user::groups::update)),
        Route::new(routes!(files::group_avatars::set)).with_class(RequestClass::Upload),
        Route::new(routes!(files::group_avatars::remove)),
        Route::new(routes!(files::group_avatars::show)),
        Route::new(routes!(user::groups::set_role)),
        Route::new(routes!(user::members::list)).compressed(),
        Route::new(routes!(user::groups::add)),
        Route::new(routes!(user::groups::remove)),
        Route::new(routes!(user::invitations::create)),
        Route::new(routes!(user::invitations::show)),
        Route::new(routes!(user::invitations::accept)),
        Route::new(routes!(user::invitations::revoke)),
        Route::new(routes!(user::groups::delete)),
        Route::new(routes!(user::bans::ban)),
        Route::new(routes!(user::bans::unban)),
        Route::new(routes!(user::bans::list)).compressed(),
        Route::new(routes!(user::blocks::block)),
        Route::new(routes!(user::blocks::unblock)),
        Route::new(routes!(user::blocks::list)).compressed(),
        Route::new(routes!(user::list_flags::set_notifications)),
        Route::new(routes!(user::list_flags::mark_unread)),
        Route::new(routes!(user::list_flags::unmark_unread)),
        Route::new(routes!(user::list_flags::clear_history)),
        Route::new(routes!(user::list_flags::mute)),
        Route::new(routes!(user::list_flags::unmute)),
        Route::new(routes!(user::list_flags::pin)),
        Route::new(routes!(user::list_flags::unpin)),
        Route::new(routes!(user::list_flags::archive)),
        Route::new(routes!(user::list_flags::unarchive)),
        Route::new(routes!(backend::reports::create)),
        Route::new(routes!(backend::reports::list)).with_scopes(&[ApiScope::Moderation]),
        Route::new(routes!(backend::reports::download)).with_scopes(&[ApiScope::Moderation]),
        Route::new(routes!(backend::reports::delete)).with_scopes(&[ApiScope::Moderation]),
        Route::new(routes!(user::retention::set_for_group)),
        Route::new(routes!(user::retention::set_for_conversation)),
        Route::new(routes!(user::encryption::group_info)),
        Route::new(routes!(user::messages::list)).compressed(),
        Route::new(routes!(user::messages::show)).compressed(),
        Route::new(routes!(user::threads::list)).compressed(),
        Route::new(routes!(user::messages::list_by_conversation)).compressed(),
        Route::new(routes!(user::sends::send)).inline(),
        Route::new(routes!(user::sends::send_partial)).inline(),
        Route::new(routes!(user::sends::withdraw_partial)),
        Route::new(routes!(user::sends::mark_read)),
        Route::new(routes!(backend::hooks::set)).with_scopes(&[ApiScope::Moderation]),
        Route::new(routes!(backend::hooks::show)).with_scopes(&[ApiScope::Moderation]),
        Route::new(routes!(backend::hooks::remove)).with_scopes(&[ApiScope::Moderation]),
        Route::new(routes!(user::changes::edit)),
        Route::new(routes!(user::changes::delete)),
        Route::new(routes!(user::changes::react)),
        Route::new(routes!(user::changes::unreact)),
        Route::new(routes!(user::pins::pin)),
        Route::new(routes!(user::pins::unpin)),
        Route::new(routes!(user::pins::list)).compressed(),
        Route::new(routes!(user::link_previews::create)),
        Route::new(routes!(user::changes::list)).compressed(),
        Route::new(routes!(files::assets::upload)).with_class(RequestClass::Upload),
        Route::new(routes!(files::uploads::options)),
        Route::new(routes!(files::uploads::create)).with_class(RequestClass::Upload),
        Route::new(routes!(files::uploads::progress)),
        Route::new(routes!(files::uploads::append)).with_class(RequestClass::Upload),
        Route::new(routes!(files::uploads::cancel)),
        Route::new(routes!(files::assets::download)),
        Route::new(routes!(files::assets::download_by_uri)),
        Route::new(routes!(files::assets::delete)),
        Route::new(routes!(files::assets::delete_by_uri)),
        Route::new(routes!(files::asset_links::create))
            .with_session()
            .with_class(RequestClass::Read),
        Route::new(routes!(files::asset_links::download)),
        Route::new(routes!(user::settings::storage)),
        Route::new(routes!(user::conversations::list)),
        Route::new(routes!(user::conversations::show)).compressed(),
        Route::new(routes!(user::conversations::unread)),
        Route::new(routes!(user::search::search_all)).with_class(RequestClass::Write),
        Route::new(routes!(user::search::search_conversation))
            .compressed()
            .with_class(RequestClass::Write),
        Route::new(routes!(user::users::presence)),
        Route::new(routes!(user::push_registrations::add)).with_session(),
        Route::new(routes!(user::push_registrations::list)),
        Route::new(routes!(user::push_registrations::remove)),
        Route::new(routes!(user::push_registrations::replay)),
        Route::new(routes!(backend::events::list)).with_scopes(&[ApiScope::Events]),
        Route::new(routes!(backend::events::create_webhook)).with_scopes(&[ApiScope::Events]),
        Route::new(routes!(backend::events::list_webhooks)).with_scopes(&[ApiScope::Events]),
        Route::new(routes!(backend::events::delete_webhook)).with_scopes(&[ApiScope::Events]),
        Route::new(routes!(user::key_backup::show)).with_session(),
        Route::new(routes!(user::key_backup::create)).with_session(),
        Route::new(routes!(user::key_backup::delete)).with_session(),
        Route::new(routes!(user::key_backup::update_entries)).with_session(),
        Route::new(routes!(user::key_backup::list_entries)).with_session(),
        Route::new(routes!(web_transport::show)),
        Route::new(routes!(docs::handlers::openapi)).compressed(),
        Route::new(routes!(docs::handlers::asyncapi)),
        Route::new(routes!(docs::handlers::docs_page)),
    ]
});

/// Registers the handlers' shard queries with `server`, so that this node answers them for other
/// nodes.
pub fn register_queries(server: &QueryServer) {
    server.register::<user::accounts::ReadLastSeen>();
    server.register::<backend::users::IdSearch>();
    server.register::<user::bans::ReadBans>();
    server.register::<user::pins::ReadPins>();
    server.register::<Batch<user::blocks::ReadHasBlocked>>();
    server.register::<user::encryption::ReadEncryptionState>();
    server.register::<Batch<backend::export::ReadAssets>>();
    server.register::<user::groups::ReadGroup>();
    server.register::<Batch<user::groups::ReadDepartures>>();
    server.register::<user::invitations::AuthorizeInvitation>();
    server.register::<user::invitations::PreviewInvitation>();
    server.register::<user::key_backup::ReadBackupEntries>();
    server.register::<user::key_backup::ReadKeyBackup>();
    server.register::<user::members::ReadMemberPage>();
    server.register::<user::messages::ReadMessage>();
    server.register::<proposals::ReadRoster>();
    server.register::<backend::reports::FindOpenReport>();
    server.register::<backend::reports::ReadReportedMessage>();
    server.register::<backend::reports::ReadReports>();
    server.register::<user::sessions::ReadSessions>();
    server.register::<user::threads::ReadThread>();
    server.register::<Batch<backend::groups::ReadGroupSummary>>();
    server.register::<backend::export::ReadOwnChanges>();
    server.register::<backend::export::ReadOwnReports>();
    backend::import::register_queries(server);
    server.register::<user::user_search::ScanAccounts>();
    server.register::<Batch<user::users::ReadAccounts>>();
}

/// Returns the method and path of every endpoint, for tests and documents that must cover all of
/// them.
pub fn methods_and_paths() -> Vec<(&'static str, &'static str)> {
    ROUTES.iter().map(|route| (route.method, route.path.as_str())).collect()
}

/// Builds the router for the REST API and the web application. The client listener adds `/chat`.
pub fn router(state: Arc<ApiState>) -> Router {
    // This layer moves a request to the background runtime. It runs inside the rate limiting layer,
    // which has two effects:
    // - A request that the rate limiter refuses never queues on the background runtime.
    // - The latency that the rate limiting layer measures includes the time spent in that queue.
    let in_background =
        middleware::from_fn_with_state(state.background.clone(), background::run_in_background);
    let api = ROUTES.iter().fold(Router::new(), |router, route| {
        let metrics = EndpointMetrics::new(&format!("{} {}", route.method, route.path));
        let throttle_state = (Arc::clone(&state), route.class, Arc::new(metrics));
        let throttle_layer =
            middleware::from_fn_with_state(throttle_state, throttle::limit_request);
        let handler = if route.is_inline {
            route.handler.clone()
        } else {
            route.handler.clone().route_layer(in_background.clone())
        };
        router.route(route.mount_path(), handler.route_layer(throttle_layer))
    });
    // All static files are counted as one endpoint, and so are all requests that match no route.
    let [static_layer, unmatched_layer] = ["GET /", "unmatched"].map(|endpoint| {
        let metrics = Arc::new(EndpointMetrics::new(endpoint));
        let throttle_state = (Arc::clone(&state), RequestClass::Read, metrics);
        middleware::from_fn_with_state(throttle_state, throttle::limit_request)
    });
    web_app::routes()
        .into_iter()
        .fold(api, |router, (path, handler)| {
            router.route(&path, handler.route_layer(static_layer.clone()))
        })
        .method_not_allowed_fallback(method_not_allowed.layer(unmatched_layer.clone()))
        .fallback(not_found.layer(unmatched_layer))
        .layer(middleware::from_fn(cors::allow_any_origin))
        .with_state(state)
}

/// Answers a request for a known path with another method.
pub async fn method_not_allowed() -> ApiError {
    ApiError(Problem::from_code(ProblemCode::MethodNotAllowed))
}

async fn not_found(uri: Uri) -> ApiError {
    let detail = if uri.path().ends_with('/') {
        "no such path; remove the trailing slash"
    } else {
        "no such path"
    };
    ApiError(Problem::new(ProblemCode::NotFound, detail))
}

#[cfg(test)]
mod tests;
