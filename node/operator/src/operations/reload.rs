//! The handler that reloads the config file.

use api_types::cluster::ConfigReload;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use runtime::reload::ReloadReport;

use super::{OperationsState, problem};

/// `POST /reload`: reports which changed keys were applied and which need a restart. An invalid
/// file is rejected with the reason.
pub(super) async fn reload(State(state): State<OperationsState>) -> Response {
    let Some(reloader) = state.node.reloader() else {
        let detail = "this node was started without a config file";
        return problem(StatusCode::CONFLICT, "rejected", detail);
    };
    let result = tokio::task::spawn_blocking(move || reloader.reload()).await;
    match result {
        Ok(Ok(ReloadReport { applied, needs_restart })) => {
            Json(ConfigReload { node: state.node.node_id(), applied, needs_restart })
                .into_response()
        }
        Ok(Err(error)) => problem(StatusCode::CONFLICT, "rejected", &error.to_string()),
        Err(error) => problem(StatusCode::INTERNAL_SERVER_ERROR, "internal", &error.to_string()),
    }
}
