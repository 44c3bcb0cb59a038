//! The lifecycle of an embedded node that serves HTTP on in-memory listeners.

use std::sync::Arc;

use control::identity;
use operator::operations::{self, MetricsHandle, OperationsState, ServingState};
use search::Search;
use tokio_util::sync::CancellationToken;
use transport::client_listener::serve_in_memory;

use super::configured::load_push_services;
use super::{Error, RunningNode};
use crate::embedded::HttpEnvironment;

impl RunningNode {
    /// See [`EmbeddedNode::serve_http`](crate::EmbeddedNode::serve_http).
    pub(crate) async fn run_in_memory(
        &mut self,
        environment: HttpEnvironment,
        shutdown: CancellationToken,
    ) -> Result<(), Error> {
        let raft = self.node.raft.clone();
        let result = tokio::select! {
            biased;
            () = shutdown.cancelled() => Ok(()),
            fatal = raft.wait_for_fatal_error() => Err(Error::Fatal(fatal)),
            served = self.serve_in_memory(environment) => served,
        };
        if result.is_ok() {
            self.hand_off().await;
        }
        self.stop_tasks().await;
        raft.shutdown().await;
        result
    }

    async fn serve_in_memory(&mut self, environment: HttpEnvironment) -> Result<(), Error> {
        self.fingerprint = identity::node_fingerprint(&self.config, &*self.entropy)?;
        self.push_services = Arc::new(load_push_services(&self.config.push).await?);
        let search = Search::open(environment.search_index)?;
        self.search = self.config.search.enabled.then_some(search);

        let state = OperationsState::new(Arc::new(self.node.clone()), MetricsHandle::detached());
        let server = operations::serve(environment.operations, state.clone(), self.stop.clone());
        self.tasks.spawn_critical("operations port", server);

        let frontend = self.start_services(state).await?;
        let server = serve_in_memory(
            environment.clients,
            self.connection_limits(),
            self.config.listen.proxies().map_err(Error::Config)?,
            frontend.api_state.limits.budgets.clone(),
            frontend.rest,
            frontend.sessions.connection_handler(),
            self.stop.clone(),
        );
        self.tasks.spawn_critical("client listener", server);
        self.node.serving_state.send_replace(ServingState::Serving);
        self.stop.cancelled().await;
        Ok(())
    }
}
