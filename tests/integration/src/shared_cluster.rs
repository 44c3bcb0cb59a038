//! A cluster shared by all concurrent tests that inject no faults.
//!
//! Each test creates its own users, so that tests do not interfere. The first test starts the
//! cluster; the last one stops it and removes its directory.

use std::ops::Deref;
use std::sync::{Arc, Weak};

use tokio::runtime::{Builder, Runtime};
use tokio::sync::Mutex;
use tokio::task::block_in_place;

use crate::{Cluster, ClusterOptions, ExternalClient};

/// The cluster that tests are currently using, if any.
static CURRENT: Mutex<Weak<SharedCluster>> = Mutex::const_new(Weak::new());

/// A cluster on its own runtime, because each test shuts down the runtime that it ran on.
pub struct SharedCluster {
    cluster: Option<Cluster>,
    runtime: Option<Runtime>,
}

impl SharedCluster {
    /// Returns the cluster shared within this test binary, starting it if necessary. It has three
    /// nodes, or more with [`ClusterOptions::from_env`].
    ///
    /// Tests must not disrupt it, and must use user and group names that are unique across all test
    /// files. Requires a multi-threaded runtime.
    ///
    /// # Panics
    /// If the cluster fails to start.
    pub async fn acquire() -> Arc<Self> {
        let mut current = CURRENT.lock().await;
        if let Some(shared) = current.upgrade() {
            return shared;
        }
        let shared = Arc::new(block_in_place(|| {
            let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build();
            let runtime = runtime.expect("threads can be started");
            let cluster = runtime.block_on(Cluster::start(ClusterOptions::from_env()));
            Self { cluster: Some(cluster), runtime: Some(runtime) }
        }));
        *current = Arc::downgrade(&shared);
        shared
    }

    /// Registers a user at `node` and logs in.
    pub async fn create_user(&self, node: u64, name: &str) -> ExternalClient {
        ExternalClient::register(self.plain_address(node), name).await
    }
}

impl Deref for SharedCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        self.cluster.as_ref().expect("the cluster is only taken on drop")
    }
}

impl Drop for SharedCluster {
    fn drop(&mut self) {
        let (Some(cluster), Some(runtime)) = (self.cluster.take(), self.runtime.take()) else {
            return;
        };
        block_in_place(|| {
            runtime.block_on(cluster.stop());
            drop(runtime);
        });
    }
}
