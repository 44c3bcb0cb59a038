//! Forwards resumable upload steps to the node that stores the upload, and handles steps forwarded
//! by peers.

use std::time::Duration;

use bytes::Bytes;
use chat::{AssetId, Timestamp, UserId};
use proto::peer::{Empty, UploadChunk, UploadRequest, UploadState, upload_request};
use proto::{Problem, ProblemCode};
use transport::peer::PeerError;

use super::super::{AssetService, CHUNK_BYTES_MAX};
use super::{UploadProgress, UploadStep};

/// Retry delay suggested to the client when the upload's node does not respond.
const RETRY_AFTER: Duration = Duration::from_millis(500);

impl AssetService {
    /// Executes one step of an upload that is stored on `node`, locally or by forwarding it.
    ///
    /// # Errors
    /// As for [`AssetService::handle_step`]. Also `unavailable` while `node` is unreachable, and
    /// `unknown_outcome` if its response was lost.
    pub(crate) async fn route_step(
        &self,
        node: u64,
        user: &UserId,
        id: AssetId,
        step: UploadStep,
    ) -> Result<UploadProgress, Problem> {
        if node == self.deps.node {
            return self.handle_step(user, id, step).await;
        }
        let call = UploadRequest {
            upload: Bytes::copy_from_slice(id.as_bytes()),
            user: user.as_str().to_owned(),
            step: Some(match step {
                UploadStep::Status => upload_request::Step::Status(Empty {}),
                UploadStep::Append { offset, bytes } => {
                    upload_request::Step::Append(UploadChunk { offset, bytes })
                }
                UploadStep::Cancel => upload_request::Step::Cancel(Empty {}),
            }),
        };
        match self.deps.peers.forward_upload_step(node, call).await {
            Ok(state) => decode_result(state),
            // An upload that has become an asset no longer needs that node.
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

    /// Handles a step forwarded by a peer.
    pub(crate) async fn handle_forwarded_step(
        &self,
        call: UploadRequest,
    ) -> Result<UploadState, String> {
        let malformed = || transport::peer::code::MALFORMED.to_owned();
        let id = AssetId::from_bytes(&call.upload).map_err(|_| malformed())?;
        let user = UserId::parse(&call.user).map_err(|_| malformed())?;
        let step = match call.step.ok_or_else(malformed)? {
            upload_request::Step::Status(Empty {}) => UploadStep::Status,
            upload_request::Step::Append(UploadChunk { offset, bytes })
                if bytes.len() <= CHUNK_BYTES_MAX =>
            {
                UploadStep::Append { offset, bytes }
            }
            upload_request::Step::Append(_) => return Err(malformed()),
            upload_request::Step::Cancel(Empty {}) => UploadStep::Cancel,
        };
        Ok(encode_result(self.handle_step(&user, id, step).await))
    }
}

fn encode_result(result: Result<UploadProgress, Problem>) -> UploadState {
    match result {
        Ok(UploadProgress { offset, size, expires }) => {
            let expires_at_ms = expires.map(|at| at.0);
            UploadState { offset, size, expires_at_ms, ..UploadState::default() }
        }
        Err(problem) => UploadState {
            problem: problem.code.as_str().to_owned(),
            detail: problem.detail,
            expected: problem.expected,
            retry_after_ms: problem
                .retry_after
                .map(|after| u64::try_from(after.as_millis()).unwrap_or(u64::MAX)),
            ..UploadState::default()
        },
    }
}

fn decode_result(state: UploadState) -> Result<UploadProgress, Problem> {
    if state.problem.is_empty() {
        let expires = state.expires_at_ms.map(Timestamp);
        return Ok(UploadProgress { offset: state.offset, size: state.size, expires });
    }
    // An unknown code, sent by a newer node, is treated as an internal error.
    let code = ProblemCode::from_code(&state.problem).unwrap_or(ProblemCode::Internal);
    let mut problem = Problem::new(code, state.detail);
    problem.expected = state.expected;
    problem.retry_after = state.retry_after_ms.map(Duration::from_millis);
    Err(problem)
}

fn node_unreachable() -> Problem {
    let detail = "the node that stores this upload is unreachable";
    Problem::new(ProblemCode::Unavailable, detail).with_retry_after(RETRY_AFTER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_results_round_trip() {
        for expires in [None, Some(Timestamp(7))] {
            let progress = UploadProgress { offset: 3, size: 9, expires };
            assert_eq!(decode_result(encode_result(Ok(progress))), Ok(progress));
        }
        for problem in [
            Problem::new(ProblemCode::OffsetMismatch, "elsewhere").with_expected(7),
            Problem::from_code(ProblemCode::Overloaded).with_retry_after(Duration::from_millis(70)),
            Problem::from_code(ProblemCode::NotFound),
        ] {
            assert_eq!(decode_result(encode_result(Err(problem.clone()))), Err(problem));
        }
    }
}
