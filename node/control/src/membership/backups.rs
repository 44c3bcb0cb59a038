//! Lets the metadata group's leader ask nodes about their backups.
//!
//! The leader needs this for two rules: a split must wait for a running backup to finish, and a
//! node must not leave the cluster while it has the newest backup.

use std::collections::BTreeMap;
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use raft::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use shard::routing::rpc::{PeerRequest, RpcHandlers};

use super::MembershipController;

/// The timeout for asking a node about its backups. The node answers from memory.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of one node's backups.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct BackupState {
    /// Whether the node is taking a backup.
    pub is_running: bool,
    /// When the newest backup in the node's backup directory was started, in Unix milliseconds.
    pub newest_at_ms: Option<u64>,
}

/// This node's backup service.
pub trait LocalBackups: Send + Sync {
    /// Returns the current state, without reading the disk.
    fn state(&self) -> BackupState;
    /// Starts a backup, unless one is running or has just failed.
    fn start(&self);
    /// Restores the rows and assets of the lost `shards` from the newest backup. Each shard is
    /// given with its slots.
    fn restore_shards(
        &self,
        shards: BTreeMap<GroupId, Range<u16>>,
    ) -> BoxFuture<'_, Result<(), String>>;
}

#[derive(Serialize, Deserialize)]
struct BackupStateRequest {}

impl PeerRequest for BackupStateRequest {
    const NAME: &'static str = "backup_state";
    type Response = BackupState;
}

impl MembershipController {
    /// Registers the RPC handlers that answer backup requests from the metadata group's leader.
    pub fn register_handlers(&self, handlers: &RpcHandlers) {
        let backups = Arc::clone(&self.backups);
        handlers.register(move |_from, _: BackupStateRequest| ready(backups.state()));
    }

    /// Returns the backups of `node`, or `None` if it does not answer.
    pub(super) async fn backup_state(&self, node: NodeId) -> Option<BackupState> {
        if node == self.node {
            return Some(self.backups.state());
        }
        self.peers.request(node, &BackupStateRequest {}, QUERY_TIMEOUT).await.ok()
    }

    /// Returns whether the reachable node `leaving` can be removed without the cluster losing its
    /// newest backup. If not, starts a backup on this node.
    ///
    /// `newest_before` is the start time of the backup that was this node's newest when `leaving`
    /// first became ready for removal. If this node's newest backup is a different one now, it was
    /// taken after that moment. It is then new enough to replace the backups of `leaving`, even if
    /// the clocks of the two nodes disagree.
    pub(super) async fn secure_backup(&self, leaving: NodeId, newest_before: Option<u64>) -> bool {
        let Some(theirs) = self.backup_state(leaving).await else { return false };
        let own = self.backups.state();
        if own.newest_at_ms >= theirs.newest_at_ms || own.newest_at_ms != newest_before {
            return !theirs.is_running;
        }
        if !own.is_running {
            self.backups.start();
        }
        false
    }
}
