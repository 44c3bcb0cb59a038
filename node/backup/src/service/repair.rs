//! Lets the repair of lost shards restore them from this node's newest backup.

use std::collections::BTreeMap;
use std::fs;
use std::iter;
use std::ops::Range;
use std::sync::Arc;

use cluster_config::{ClusterConfig, GroupId};
use runtime::blocking::blocking;
use runtime::config::Config;
use runtime::disk::{self, DataDir, NodeStorage};
use serde::{Deserialize, Serialize};
use shard::state::offline;
use store::BlobStore;
use store::tables::Tables;

use super::BackupService;
use crate::restore::{RestorePlan, RestoreSource, plan_with_repository};
use crate::{Error, default_key_path};

/// The subdirectory of the data directory in which the backup is rebuilt.
const SCRATCH_DIR: &str = "repair-scratch";

/// The latest state that can be restored from a backup together with its log archive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupExtent {
    /// The backup and its archive contain everything that was acknowledged by this time, in Unix
    /// milliseconds.
    pub at_ms: u64,
    /// The cluster's history epoch when the backup was taken.
    pub history_epoch: u64,
    /// The term and index of each group's last entry.
    pub positions: BTreeMap<GroupId, (u64, u64)>,
}

impl BackupService {
    /// Returns how far this node's newest backup reaches: its time, its history epoch, and its log
    /// position in each group. Returns `None` if the node has no backup.
    ///
    /// # Errors
    /// If that backup is unreadable or belongs to another cluster.
    pub async fn extent(&self) -> Result<Option<BackupExtent>, Error> {
        let plan = match self.plan_newest().await {
            Err(Error::NotFound { .. }) => return Ok(None),
            plan => plan?,
        };
        let mut positions = BTreeMap::new();
        let last_segment = plan.replay.last_segment().map(|segment| segment.manifest);
        for section in iter::once(&plan.manifest).chain(last_segment).flat_map(|it| &it.groups) {
            let position: &mut (u64, u64) = positions.entry(GroupId(section.group)).or_default();
            *position = (section.term, section.users_index).max(*position);
        }
        let at_ms = plan.at_ms();
        let history_epoch = plan.manifest.history_epoch;
        Ok(Some(BackupExtent { at_ms, history_epoch, positions }))
    }

    /// Replaces the rows of `shards` with their rows from the newest backup, and writes the data of
    /// their assets into `blobs`.
    ///
    /// The caller must first stop every replica that holds any of these shards' slots. Nothing is
    /// replaced until all of the backup's rows have been read. The restore needs enough disk space
    /// for all rows in the backup.
    ///
    /// # Errors
    /// If the backup is missing or damaged, or the disk fails. It is safe to retry.
    pub async fn restore_shards(
        &self,
        shards: BTreeMap<GroupId, Range<u16>>,
        blobs: BlobStore,
    ) -> Result<(), Error> {
        let plan = self.plan_newest().await?;
        let deps = &self.0.deps;
        let cluster = deps.configured.borrow().clone().expect("the repository was opened with it");
        let config = deps.config.clone();
        let tables = Arc::clone(&deps.tables);
        blocking(move || {
            copy_shards(&plan, &config, &cluster, &shards, &*tables)?;
            let is_lost = |slot: u16| shards.values().any(|slots| slots.contains(&slot));
            let mut readers = iter::once(plan.reader()).chain(plan.replay.segments());
            readers.try_for_each(|reader| reader.restore_assets(Some(&blobs), is_lost))
        })
        .await
    }

    async fn plan_newest(&self) -> Result<RestorePlan, Error> {
        let repo = self.open_repository().await?;
        let config = &self.0.deps.config;
        let dir = config.backup.dir(&config.data);
        let source = RestoreSource { key: default_key_path(&dir), dir, backup: None, to_ms: None };
        let plan = blocking(move || plan_with_repository(&source, repo)).await?;
        match &plan.manifest.cluster {
            name if *name == config.cluster.id => Ok(plan),
            name => Err(Error::Refused(format!("the newest backup is of cluster {name}"))),
        }
    }
}

fn copy_shards(
    plan: &RestorePlan,
    config: &Config,
    cluster: &ClusterConfig,
    shards: &BTreeMap<GroupId, Range<u16>>,
    target: &dyn Tables,
) -> Result<(), Error> {
    let path = config.data.join(SCRATCH_DIR);
    if path.exists() {
        fs::remove_dir_all(&path).map_err(Error::io(&path))?;
    }
    let NodeStorage { journal, tables, .. } = disk::open_data_dir(&DataDir {
        path: &path,
        storage: &config.storage,
        cluster: &config.cluster.id,
        node: config.node,
        has_peers: false,
        started_marker: None,
    })?;
    let copied = plan.reader().restore_shards(&tables, &plan.replay, cluster).and_then(|()| {
        for (group, slots) in shards {
            offline::delete_replica(target, *group, slots.clone())?;
            offline::copy_rows(&*tables, target, *group, slots.clone())?;
        }
        Ok(())
    });
    journal.close();
    drop(tables);
    copied.and(fs::remove_dir_all(&path).map_err(Error::io(&path)))
}
