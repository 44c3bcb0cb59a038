//! Starts the client listener, which serves the sessions, the client API and the operator API.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use api::problems::ApiError;
use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use control::identity::{AcmeRenewer, CertificateRenewer, TlsEndpoints};
use operator::cluster_api::is_allowed_without_shards;
use operator::telemetry;
use proto::{Problem, ProblemCode};
use shard::meta::MetaClient;
use transport::client_listener::{self, Limits, MemoryListener, serve_in_memory};
use transport::{CloseReason, ConnectionHandler, FramedConnection};

use super::client_setup::ClientServices;
use super::{Error, RunningNode, configured};
use crate::systemd::SystemdNotifier;

/// Where a node listens for clients and operators.
pub(super) enum ClientPort {
    /// The addresses in the config file.
    Sockets,
    /// The listener of an embedded node.
    Memory(MemoryListener),
}

/// What a node has to offer on its client port.
pub(super) struct Frontend {
    /// The routes of the client API and the operator API.
    pub(super) rest: Router,
    pub(super) services: ClientServices,
}

/// Where a listener passes its requests and connections.
pub(super) struct Routes {
    rest: Router,
    on_connection: ConnectionHandler,
}

impl Frontend {
    pub(super) fn routes(&self) -> Routes {
        Routes {
            rest: self.rest.clone(),
            on_connection: self.services.sessions.connection_handler(),
        }
    }

    /// Like [`Self::routes`], but sends clients to other nodes until `has_started` is set.
    pub(super) fn routes_for_operators_until(&self, has_started: Arc<OnceLock<()>>) -> Routes {
        let guard = middleware::from_fn_with_state(Arc::clone(&has_started), refuse_until_started);
        let rest = self.rest.clone().layer(guard);
        let serve = self.services.sessions.connection_handler();
        let on_connection: ConnectionHandler = Arc::new(move |mut connection: FramedConnection| {
            if has_started.get().is_some() {
                return serve(connection);
            }
            Box::pin(async move { connection.writer.close(CloseReason::TryAgainLater).await })
        });
        Routes { rest, on_connection }
    }
}

async fn refuse_until_started(
    State(has_started): State<Arc<OnceLock<()>>>,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    let is_for_operators = path == "/readyz" || is_allowed_without_shards(request.method(), path);
    if is_for_operators || has_started.get().is_some() {
        return next.run(request).await;
    }
    let detail = "this node waits for the cluster's feature level to rise; an operator sees why with \
                  `synod upgrade status`";
    ApiError(Problem::new(ProblemCode::Unavailable, detail)).into_response()
}

impl RunningNode {
    /// Serves `routes` on `port` until the node stops. Returns the address, if the port has one.
    pub(super) async fn listen(
        &mut self,
        port: ClientPort,
        meta: &MetaClient,
        frontend: &Frontend,
        routes: Routes,
    ) -> Result<Option<SocketAddr>, Error> {
        let ClientPort::Memory(listener) = port else {
            return self.listen_on_sockets(meta, frontend, routes).await.map(Some);
        };
        let server = serve_in_memory(
            listener,
            self.connection_limits(),
            self.config.listen.proxies().map_err(Error::Config)?,
            frontend.services.api_state.limits.budgets.clone(),
            routes.rest,
            routes.on_connection,
            self.stop.clone(),
        );
        self.tasks.spawn_critical("client listener", server);
        Ok(None)
    }

    async fn listen_on_sockets(
        &mut self,
        meta: &MetaClient,
        frontend: &Frontend,
        routes: Routes,
    ) -> Result<SocketAddr, Error> {
        let api_state = &frontend.services.api_state;
        let tls = &self.config.tls;
        let identity = configured::load_client_identity(&self.config).await?;
        let identities = TlsEndpoints {
            tls: Arc::new(tls.clone()),
            peers: self.node.peers.clone(),
            clients: identity.clone(),
            browsers: api_state.web_transport.identity.clone(),
            certificates: self.node.certificates.clone(),
        };
        let settings = self.config.acme.clone();
        let clock = Arc::clone(&self.clock);
        let acme = AcmeRenewer { settings, meta: meta.clone(), clock };
        self.tasks.spawn_finite("public certificates", acme.run(self.stop.clone()));
        self.start_trace_export();
        let config = self.config.clone();
        let clock = Arc::clone(&self.clock);
        let renewer =
            CertificateRenewer { config, meta: meta.clone(), clock, endpoints: identities };
        self.tasks.spawn_critical("certificates", renewer.run(self.stop.clone()));
        let config = client_listener::Config {
            listen: self.config.listen.client,
            plain_listen: self.config.listen.plain,
            tls: identity,
            browser_identity: api_state.web_transport.identity.clone(),
            limits: self.connection_limits(),
            proxies: self.config.listen.proxies().map_err(Error::Config)?,
            meters: Some(api_state.limits.budgets.clone()),
            background_runtime: self.background.handle(),
        };
        let Routes { rest, on_connection } = routes;
        let listener =
            client_listener::serve(config, rest, on_connection, self.stop.clone()).await?;
        let address = listener.address();
        let notify = SystemdNotifier::from_environment();
        self.tasks.spawn_critical("watchdog", notify.run(address, self.stop.clone()));
        // Track the listener as a task, so that shutdown waits until all connections have been
        // notified and released.
        self.tasks.spawn_critical("client listener", listener.stopped());
        Ok(address)
    }

    /// Returns the configured connection limits, reduced to what the open file limit allows.
    fn connection_limits(&self) -> Limits {
        let listen = &self.config.listen;
        let connections_max = listen.connections_max.min(self.descriptors.connections);
        if connections_max < listen.connections_max {
            tracing::warn!(
                connections_max,
                configured = listen.connections_max,
                "the limit of open files reduces listen.connections_max; raise the hard limit \
                 (LimitNOFILE, `ulimit -Hn`) to serve more clients"
            );
        }
        let defaults = Limits::default();
        // After a restart, all clients reconnect at once. Make the burst limit on handshakes large
        // enough for one address to open each of its connections twice.
        let reconnects = listen.connections_per_address_max.saturating_mul(2);
        let reconnects = u32::try_from(reconnects).unwrap_or(u32::MAX);
        Limits {
            connections_max,
            connections_per_address_max: listen.connections_per_address_max,
            handshakes_per_second: listen.handshakes_per_second,
            handshake_burst: defaults.handshake_burst.max(reconnects),
            ..defaults
        }
    }

    /// Starts exporting traces, if a collector is configured.
    fn start_trace_export(&mut self) {
        let settings = self.config.telemetry.clone();
        let node = self.config.node;
        let cluster = self.config.cluster.id.clone();
        let trace = self.node.trace.clone();
        let clock = Arc::clone(&self.clock);
        let stop = self.stop.clone();
        let task = telemetry::export(settings, node, cluster, trace, clock, stop);
        self.tasks.spawn_finite("traces", task);
    }
}
