//! Turns away the nodes of version 0.1, whose requests this version cannot decode.

use tonic::{Status, body::Body, service::Routes};

/// What the operator is told when a node of version 0.1 meets a later one (decision 0092).
pub const UPGRADE_FROM_0_1: &str = "Synod 0.1 cannot run in one cluster with a later version. \
    To upgrade: (1) on version 0.1, run `synod backup now`, check the backup with \
    `synod backup verify`, and copy it elsewhere; (2) stop all nodes; (3) install the new version \
    on all of them; (4) start all nodes. The only way back is a backup that a node of 0.1 wrote";

/// Answers every call to the gRPC service of version 0.1 with [`UPGRADE_FROM_0_1`], which the old
/// node writes to its log.
pub(super) fn refuse_calls(routes: Routes) -> Routes {
    let refuse = async || Status::failed_precondition(UPGRADE_FROM_0_1).into_http::<Body>();
    let router = routes.into_axum_router();
    router.route("/synod.peer.v1.Peer/{method}", axum::routing::post(refuse)).into()
}
