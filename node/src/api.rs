//! The REST API for accounts, sessions, groups, history and presence.
//!
//! [`throttle`] authenticates each request and charges it to its caller, before its body is
//! read. Every error, including an unknown route or method, is an RFC 9457 problem. Handlers only
//! turn requests into commands and shard queries; the business rules are in the `chat` crate. A
//! query that returns a conversation's data also checks the caller's access to it.

mod accounts;
mod admin_users;
mod api_docs;
mod asset_links;
mod assets;
mod avatars;
mod bans;
mod blocks;
pub(crate) mod caller;
mod changes;
mod conversations;
pub(crate) mod cors;
mod encryption;
mod erasure;
mod events;
mod export;
pub(crate) mod extract;
mod groups;
mod hooks;
mod invitations;
mod key_backup;
mod members;
mod messages;
mod mute;
pub(crate) mod problems;
pub(crate) mod proposals;
mod push_registrations;
mod reports;
mod retention;
mod route;
mod search;
mod sends;
mod sessions;
mod settings;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod throttle;
mod uploads;
pub(crate) mod user_search;
mod users;
mod web_app;
pub(crate) mod web_transport;

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::handler::Handler;
use axum::http::Uri;
use axum::middleware;
use cluster_config::ApiScope;
use proto::{Problem, ProblemCode};
use utoipa_axum::routes;

pub(crate) use self::api_docs::ExtraPaths;
pub(crate) use self::caller::bearer_token;
use self::problems::ApiError;
use self::route::Route;
use self::web_transport::WebTransportInfo;
use crate::assets::AssetService;
use crate::auth::api_keys::ApiKeys;
use crate::auth::authenticator::Authenticator;
use crate::auth::display_name;
use crate::auth::passwords::PasswordService;
use crate::auth::rate_limits::{RateLimits, RequestClass};
use crate::auth::tokens::TokenService;
use crate::delivery::feed::EventFeed;
use crate::delivery::partial::PartialBroadcaster;
use crate::delivery::presence::Presence;
use crate::delivery::push::VapidKeySource;
use crate::runtime::background::{self, BackgroundRuntime};
use crate::runtime::clock::{Clock, Entropy};
use crate::runtime::config::SupportedTargets;
use crate::runtime::stats::EndpointMetrics;
use crate::search::SearchCoordinator;
use crate::send::SendPipeline;
use crate::shard::cluster_view::ClusterView;
use crate::shard::conversation_lists::ConversationLists;
use crate::shard::history::HistoryReader;
use crate::shard::history::batch::Batch;
use crate::shard::meta::MetaGroup;
use crate::shard::query::{QueryServer, Shards};
use crate::shard::router;
use crate::shard::trace::MessageTracer;

/// The handles that the REST handlers use.
pub(crate) struct ApiState {
    /// This node's id.
    pub(crate) node: u64,
    /// Low-priority runtime on which requests are handled.
    pub(crate) background: BackgroundRuntime,
    /// Routes commands and linearizable reads to the shards.
    pub(crate) router: router::Router,
    /// Reads any shard.
    pub(crate) shards: Shards,
    pub(crate) history: HistoryReader,
    pub(crate) lists: Arc<ConversationLists>,
    pub(crate) assets: AssetService,
    /// Checks and submits messages, edits and confirmations.
    pub(crate) pipeline: Arc<SendPipeline>,
    pub(crate) partials: PartialBroadcaster,
    /// Records when messages passed each stage on this node.
    pub(crate) trace: MessageTracer,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) api_keys: ApiKeys,
    /// Reads and changes the cluster config.
    pub(crate) meta: Arc<dyn MetaGroup>,
    pub(crate) tokens: TokenService,
    pub(crate) passwords: PasswordService,
    /// Rate limits and admission control.
    pub(crate) limits: Arc<RateLimits>,
    /// The sessions connected to this node, which tests add to.
    #[cfg(test)]
    pub(crate) session_registry: crate::delivery::fanout::SessionRegistry,
    pub(crate) presence: Presence,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) feed: EventFeed,
    /// Changes when this node starts to drain or to stop.
    pub(crate) drain_period: tokio::sync::watch::Receiver<Option<std::time::Duration>>,
    /// The kinds of push target that this node is configured for.
    pub(crate) push_kinds: SupportedTargets,
    /// The key that identifies the cluster to Web Push services (VAPID).
    pub(crate) push_key: VapidKeySource,
    /// Full-text search; `None` if disabled in the node's config.
    pub(crate) search: Option<SearchCoordinator>,
    /// The cluster's settings, placement and leaders.
    pub(crate) cluster: ClusterView,
    /// What browsers need to connect over WebTransport.
    pub(crate) web_transport: WebTransportInfo,
}

/// The route table of the REST API. Methods and paths come from the `#[utoipa::path]` attribute of
/// each handler, so a route cannot be undocumented.
static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    vec![
        Route::new(routes!(accounts::register)).with_class(RequestClass::Register),
        Route::new(routes!(accounts::login)).with_class(RequestClass::SignIn),
        Route::new(routes!(accounts::refresh)),
        Route::new(routes!(accounts::logout)).with_session(),
        Route::new(routes!(sessions::list)),
        Route::new(routes!(encryption::upload_key_package)).with_session(),
        Route::new(routes!(sessions::revoke)),
        Route::new(routes!(sessions::change_password))
            .with_session()
            .with_class(RequestClass::SignIn),
        Route::new(routes!(admin_users::list)).with_scope(ApiScope::Users),
        Route::new(routes!(admin_users::put)).with_scope(ApiScope::Users),
        Route::new(routes!(admin_users::show)).with_scope(ApiScope::Users),
        Route::new(routes!(admin_users::reset_password)).with_scope(ApiScope::Users),
        Route::new(routes!(admin_users::mint_session)).with_scope(ApiScope::Users),
        Route::new(routes!(admin_users::sign_out)).with_scope(ApiScope::Users),
        Route::new(routes!(admin_users::suspend)).with_scope(ApiScope::Users),
        Route::new(routes!(admin_users::unsuspend)).with_scope(ApiScope::Users),
        Route::new(routes!(users::set_profile)),
        Route::new(routes!(erasure::delete_own_account))
            .with_class(RequestClass::SignIn)
            .with_scope(ApiScope::Users),
        Route::new(routes!(erasure::delete_user)).with_scope(ApiScope::Users),
        Route::new(routes!(erasure::delete_message)).with_scope(ApiScope::Moderation),
        Route::new(routes!(export::export_user)).with_scope(ApiScope::Users),
        Route::new(routes!(users::profile)),
        Route::new(routes!(user_search::find)).with_class(RequestClass::Write),
        Route::new(routes!(avatars::set)).with_class(RequestClass::Upload),
        Route::new(routes!(avatars::remove)),
        Route::new(routes!(avatars::show)),
        Route::new(routes!(encryption::list_key_packages)),
        Route::new(routes!(groups::create)),
        Route::new(routes!(settings::show)),
        Route::new(routes!(settings::set)),
        Route::new(routes!(groups::show)),
        Route::new(routes!(groups::update)),
        Route::new(routes!(groups::set_role)),
        Route::new(routes!(members::list)),
        Route::new(routes!(groups::add)),
        Route::new(routes!(groups::remove)),
        Route::new(routes!(invitations::create)),
        Route::new(routes!(invitations::show)),
        Route::new(routes!(invitations::accept)),
        Route::new(routes!(invitations::revoke)),
        Route::new(routes!(groups::delete)),
        Route::new(routes!(bans::ban)),
        Route::new(routes!(bans::unban)),
        Route::new(routes!(bans::list)),
        Route::new(routes!(blocks::block)),
        Route::new(routes!(blocks::unblock)),
        Route::new(routes!(blocks::list)),
        Route::new(routes!(mute::mute)),
        Route::new(routes!(mute::unmute)),
        Route::new(routes!(reports::create)),
        Route::new(routes!(reports::list)).with_scope(ApiScope::Moderation),
        Route::new(routes!(reports::delete)).with_scope(ApiScope::Moderation),
        Route::new(routes!(retention::set_for_group)),
        Route::new(routes!(retention::set_for_conversation)),
        Route::new(routes!(encryption::group_info)),
        Route::new(routes!(messages::list)),
        Route::new(routes!(messages::show)),
        Route::new(routes!(messages::list_by_conversation)),
        Route::new(routes!(sends::send)).inline(),
        Route::new(routes!(sends::send_partial)).inline(),
        Route::new(routes!(sends::mark_read)),
        Route::new(routes!(hooks::set)).with_scope(cluster_config::ApiScope::Moderation),
        Route::new(routes!(hooks::show)).with_scope(cluster_config::ApiScope::Moderation),
        Route::new(routes!(hooks::remove)).with_scope(cluster_config::ApiScope::Moderation),
        Route::new(routes!(changes::edit)),
        Route::new(routes!(changes::delete)),
        Route::new(routes!(changes::react)),
        Route::new(routes!(changes::unreact)),
        Route::new(routes!(changes::list)),
        Route::new(routes!(assets::upload)).with_class(RequestClass::Upload),
        Route::new(routes!(uploads::options)),
        Route::new(routes!(uploads::create)).with_class(RequestClass::Upload),
        Route::new(routes!(uploads::progress)),
        Route::new(routes!(uploads::append)).with_class(RequestClass::Upload),
        Route::new(routes!(uploads::cancel)),
        Route::new(routes!(assets::download)),
        Route::new(routes!(assets::download_by_uri)),
        Route::new(routes!(assets::delete)),
        Route::new(routes!(assets::delete_by_uri)),
        Route::new(routes!(asset_links::create)).with_session().with_class(RequestClass::Read),
        Route::new(routes!(asset_links::download)),
        Route::new(routes!(settings::storage)),
        Route::new(routes!(conversations::list)),
        Route::new(routes!(search::search_all)).with_class(RequestClass::Write),
        Route::new(routes!(search::search_conversation)).with_class(RequestClass::Write),
        Route::new(routes!(users::presence)),
        Route::new(routes!(push_registrations::add)).with_session(),
        Route::new(routes!(push_registrations::list)),
        Route::new(routes!(push_registrations::remove)),
        Route::new(routes!(push_registrations::replay)),
        Route::new(routes!(events::list)).with_scope(ApiScope::Events),
        Route::new(routes!(events::create_webhook)).with_scope(ApiScope::Events),
        Route::new(routes!(events::list_webhooks)).with_scope(ApiScope::Events),
        Route::new(routes!(events::delete_webhook)).with_scope(ApiScope::Events),
        Route::new(routes!(key_backup::show)).with_session(),
        Route::new(routes!(key_backup::create)).with_session(),
        Route::new(routes!(key_backup::delete)).with_session(),
        Route::new(routes!(key_backup::update_entries)).with_session(),
        Route::new(routes!(key_backup::list_entries)).with_session(),
        Route::new(routes!(web_transport::show)),
        Route::new(routes!(api_docs::handlers::openapi)),
        Route::new(routes!(api_docs::handlers::asyncapi)),
        Route::new(routes!(api_docs::handlers::docs_page)),
    ]
});

/// Answers the queries of the handlers for other nodes.
pub(crate) fn register_queries(server: &QueryServer) {
    server.register::<accounts::ReadLastSeen>();
    server.register::<admin_users::UserSearch>();
    server.register::<avatars::ReadAvatar>();
    server.register::<bans::ReadBans>();
    server.register::<Batch<blocks::ReadHasBlocked>>();
    server.register::<encryption::ReadEncryptionState>();
    server.register::<Batch<export::ReadAssets>>();
    server.register::<groups::ReadGroup>();
    server.register::<Batch<groups::ReadDepartures>>();
    server.register::<invitations::AuthorizeInvitation>();
    server.register::<invitations::PreviewInvitation>();
    server.register::<key_backup::ReadBackupEntries>();
    server.register::<key_backup::ReadKeyBackup>();
    server.register::<members::ReadMemberPage>();
    server.register::<messages::ReadMessage>();
    server.register::<proposals::ReadRoster>();
    server.register::<reports::FindOpenReport>();
    server.register::<reports::ReadReportedMessage>();
    server.register::<reports::ReadReports>();
    server.register::<sessions::ReadSessions>();
    server.register::<user_search::ScanAccounts>();
    server.register::<Batch<users::ReadAccounts>>();
}

/// Returns the method and path of every endpoint, for tests and documents that must cover all of
/// them.
pub(crate) fn methods_and_paths() -> Vec<(&'static str, &'static str)> {
    ROUTES.iter().map(|route| (route.method, route.path.as_str())).collect()
}

/// Builds the router for the REST API and the web application. The client listener adds `/chat`.
pub(crate) fn router(state: Arc<ApiState>) -> Router {
    // This layer is inside the rate limiter, so a rate-limited request never queues on the
    // background runtime, and the measured latency includes the time spent in that queue.
    let in_background =
        middleware::from_fn_with_state(state.background.clone(), background::run_in_background);
    let api = ROUTES.iter().fold(Router::new(), |router, route| {
        let metrics = EndpointMetrics::new(&format!("{} {}", route.method, route.path));
        let throttle_state = (Arc::clone(&state), route.class, Arc::new(metrics));
        let throttle_layer =
            middleware::from_fn_with_state(throttle_state, throttle::limit_request);
        let handler = match route.is_inline {
            true => route.handler.clone(),
            false => route.handler.clone().route_layer(in_background.clone()),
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

pub(crate) async fn method_not_allowed() -> ApiError {
    ApiError(Problem::from_code(ProblemCode::MethodNotAllowed))
}

async fn not_found(uri: Uri) -> ApiError {
    let detail = match uri.path().ends_with('/') {
        true => "no such path; remove the trailing slash",
        false => "no such path",
    };
    ApiError(Problem::new(ProblemCode::NotFound, detail))
}

#[cfg(test)]
mod tests;
