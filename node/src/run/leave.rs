//! How a node goes: what it leads and whom it serves are elsewhere before it ends. In a hurry when it is told to stop, at ease when it
//! is told beforehand. Neither changes the cluster, so nothing is left to take back when the node starts again.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::Running;
use crate::operated::Node;
use crate::operations::Clients;
use crate::plane::condition;

/// Over how much time the links of a stopping node go elsewhere.
pub(super) const STOP_OVER: Duration = Duration::from_secs(1);
/// How long a stopping node waits for its leaderships and links to have gone.
const LEAVE_WITHIN: Duration = Duration::from_secs(2);
/// How often it looks who is still there.
const LOOK_WHO_IS_THERE: Duration = Duration::from_millis(20);
const _: () = assert!(STOP_OVER.as_millis() < LEAVE_WITHIN.as_millis());

impl Running {
    /// Gives what this node leads to others and has its clients go there, while everything still serves. Not for long, and
    /// not where there is nobody to go to.
    pub(super) async fn leave(&self) {
        self.node.clients.send_replace(Clients::Leaving);
        if !self.node.has_others() {
            return;
        }
        self.leaving.send_replace(Some(STOP_OVER));
        let gone = async {
            step_back(&self.node).await;
            while self.node.directory.sessions() > 0 {
                tokio::time::sleep(LOOK_WHO_IS_THERE).await;
            }
            // What came to it meanwhile.
            self.node.raft.hand_over_all().await;
        };
        if tokio::time::timeout(LEAVE_WITHIN, gone).await.is_err() {
            tracing::info!(left = self.node.directory.sessions(), "links are ended");
        }
    }
}

/// Gives away what a node leads once it is drained for as long as it runs. Its links go as those of any drained node do.
pub(super) async fn drain(node: Node, stop: CancellationToken) {
    let drained = async {
        let mut clients = node.clients.subscribe();
        if clients.wait_for(|clients| *clients == Clients::Drained).await.is_ok() {
            step_back(&node).await;
        }
    };
    stop.run_until_cancelled(drained).await;
}

/// From now on the node leads nothing that another one could.
async fn step_back(node: &Node) {
    node.raft.prepare_to_stop();
    // Others may stop at the same moment, and should not hand it their groups.
    node.peers.say(condition(&node.raft));
    node.raft.hand_over_all().await;
}
