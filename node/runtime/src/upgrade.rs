//! Feature level checks for rolling upgrades: which levels this build supports, and whether it may
//! run in the cluster.
//!
//! Invariant: nothing that needs a feature level is written before every node has reported support
//! for it, and a build that does not support the cluster's level refuses to start. `cluster-config`
//! defines the levels and decides when to raise them. Nodes are queried over the peer transport,
//! never through a log entry, which an older node could not decode.

pub mod simulated_release;

use cluster_config::{FeatureLevel, RaisedLevel, UnsupportedLevel};
use raft::FatalError;
use store::StoreError;
use store::tables::Tables;

pub use simulated_release::is_simulated_command;

/// The range of feature levels that a build supports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SupportedLevels {
    /// The lowest level at which it serves.
    pub min: FeatureLevel,
    /// The highest supported level.
    pub max: FeatureLevel,
    /// The release version; empty if the node does not report one.
    pub release: String,
}

impl SupportedLevels {
    /// Returns the levels that this build supports.
    pub fn local() -> Self {
        let release = env!("CARGO_PKG_VERSION");
        let min = FeatureLevel::MIN;
        let max = FeatureLevel::MAX;
        match simulated_release::level() {
            Some(next) => Self { min, max: next, release: format!("{release}-next") },
            None => Self { min, max, release: release.to_owned() },
        }
    }

    /// Checks that this build can read the data of the cluster's feature level. `None` means that
    /// the level has never been raised.
    ///
    /// # Errors
    /// If the level is above this range. The data of every lower level can be read.
    pub fn ensure_supported(&self, raised: Option<&RaisedLevel>) -> Result<(), UnsupportedLevel> {
        let Some(raised) = raised.filter(|raised| raised.level > self.max) else { return Ok(()) };
        let release = raised.release.clone();
        Err(UnsupportedLevel { level: raised.level, min: self.min, max: self.max, release })
    }
}

/// Why this build cannot use a data directory.
#[derive(Debug, thiserror::Error)]
pub enum LevelError {
    /// This build does not support the cluster's level.
    #[error(transparent)]
    Unsupported(#[from] UnsupportedLevel),
    /// The stored state cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The stored cluster config cannot be decoded.
    #[error(transparent)]
    Undecodable(#[from] FatalError),
}

/// Checks that this build supports the feature level stored in the data directory. Must be called
/// before anything else is read from it.
///
/// # Errors
/// [`LevelError::Unsupported`] if the level is not supported.
pub fn check_stored_level(tables: &dyn Tables) -> Result<(), LevelError> {
    let Some(row) = tables.get(&proto::keys::cluster_config())? else { return Ok(()) };
    let raised = proto::cluster::decode_cluster_level(&row).map_err(|error| {
        FatalError::new(format!("cannot decode the feature level of the metadata group: {error}"))
    })?;
    Ok(SupportedLevels::local().ensure_supported(raised.as_ref())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raised(level: u32) -> RaisedLevel {
        RaisedLevel { level: FeatureLevel(level), release: "9.9.0".to_owned() }
    }

    #[test]
    fn unsupported_level_is_refused_and_names_the_required_release() {
        let local =
            SupportedLevels { min: FeatureLevel(6), max: FeatureLevel(7), release: "9.8.0".into() };
        for readable in [None, Some(raised(5)), Some(raised(6)), Some(raised(7))] {
            assert_eq!(local.ensure_supported(readable.as_ref()), Ok(()));
        }
        let error = local.ensure_supported(Some(&raised(8))).expect_err("the level is too new");
        assert!(error.to_string().contains("run synod 9.9.0"), "{error}");
    }

    #[test]
    fn unsupported_level_is_refused_before_the_config_is_decoded() {
        let tables = store::MemoryTables::default();
        check_stored_level(&tables).expect("empty tables have no feature level");
        let mut batch = store::tables::Batch::new();
        let row = br#"{"level":77,"release":"9.9.0","config":{"of":"another age"}}"#;
        batch.put(proto::keys::cluster_config(), row.to_vec());
        tables.write(batch).expect("the write succeeds");
        let error = check_stored_level(&tables).expect_err("level 77 is not supported");
        assert!(
            matches!(&error, LevelError::Unsupported(unsupported) if unsupported.level.0 == 77),
            "{error}"
        );
    }
}
