//! Forwards resumable upload steps to the node that stores the upload, and handles steps forwarded
//! by peers.

use std::time::Duration;

use chat::{AssetId, UserId};
use proto::{Problem, ProblemCode};
use raft::NodeId;
use serde::{Deserialize, Serialize};
use shard::routing::rpc::{PeerRequest, RpcHandlers};
use transport::peer::PeerError;

use super::super::{AssetService, CHUNK_BYTES_MAX};
use super::{UploadProgress, UploadStep};

/// Retry delay suggested to the client when the upload's node does not respond.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Timeout for a forwarded upload step. It is long because the last step replicates the whole
/// asset.
const UPLOAD_STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// One step of a resumable upload that `user` requested. It is forwarded to the node that holds the
/// upload's partial data.
#[derive(Serialize, Deserialize)]
struct ForwardedStep {
    id: AssetId,
    user: UserId,
    step: UploadStep,
}

impl PeerRequest for ForwardedStep {
    const NAME: &'static str = "upload_step";
    type Response = Result<UploadProgress, Problem>;
}

impl AssetService {
    /// Executes one step of an upload that is stored on `node`, locally or by forwarding it.
    ///
    /// # Errors
    /// As for `AssetService::handle_step`. Also `unavailable` while `node` is unreachable, and
    /// `unknown_outcome` if its response was lost.
    pub async fn route_step(
        &self,
        node: u64,
        user: &UserId,
        id: AssetId,
        step: UploadStep,
    ) -> Result<UploadProgress, Problem> {
        if node == self.deps.node {
            return self.handle_step(user, id, step).await;
        }
        let request = ForwardedStep { id, user: user.clone(), step };
        match self.deps.peers.request(NodeId(node), &request, UPLOAD_STEP_TIMEOUT).await {
            Ok(result) => result,
            // The node that stores the upload is unreachable. But if the upload has already become
            // an asset, this node can answer from the asset's record.
            Err(PeerError::Unreachable) => match self.finished_progress(user, id).await {
                Err(problem) if problem.code == ProblemCode::NotFound => Err(node_unreachable()),
                result => result,
            },
            Err(error) => {
                tracing::info!(node, %id, %error, "no response to a forwarded upload step");
                let detail = "the response was lost; query the upload's offset before continuing";
                Err(Problem::new(ProblemCode::UnknownOutcome, detail).with_retry_after(RETRY_AFTER))
            }
        }
    }

    /// Registers the handler for the steps that peers forward to this node.
    pub(crate) fn serve_forwarded_steps(&self, handlers: &RpcHandlers) {
        let assets = self.downgrade();
        handlers.register(move |_from, ForwardedStep { id, user, step }: ForwardedStep| {
            let assets = assets.upgrade();
            async move {
                if let UploadStep::Append { bytes, .. } = &step
                    && bytes.len() > CHUNK_BYTES_MAX
                {
                    return Err(Problem::from_code(ProblemCode::TooLarge));
                }
                assets.ok_or_else(node_unreachable)?.handle_step(&user, id, step).await
            }
        });
    }
}

fn node_unreachable() -> Problem {
    let detail = "the node that stores this upload is unreachable";
    Problem::new(ProblemCode::Unavailable, detail).with_retry_after(RETRY_AFTER)
}

#[cfg(test)]
mod tests {
    use chat::Timestamp;

    use super::*;
    use shard::routing::rpc::{decode, encode};

    fn round_trip(result: Result<UploadProgress, Problem>) -> Result<UploadProgress, Problem> {
        decode(&encode(&result)).expect("an encoded result decodes")
    }

    #[test]
    fn step_results_round_trip() {
        for expires in [None, Some(Timestamp(7))] {
            let progress = UploadProgress { offset: 3, size: 9, expires };
            assert_eq!(round_trip(Ok(progress)), Ok(progress));
        }
        for problem in [
            Problem::new(ProblemCode::OffsetMismatch, "elsewhere").with_expected(7),
            Problem::from_code(ProblemCode::Overloaded).with_retry_after(Duration::from_millis(70)),
            Problem::from_code(ProblemCode::NotFound),
        ] {
            assert_eq!(round_trip(Err(problem.clone())), Err(problem));
        }
    }
}
