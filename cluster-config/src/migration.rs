//! The feature levels of earlier releases, which still occur in stored configs, logs and backups.

use crate::FeatureLevel;

impl FeatureLevel {
    /// The level of a config to which no `RaiseLevel` has been applied.
    ///
    /// `Bootstrap` names no level, and must replay to the config that it produced in version 0.1.
    /// So even a new cluster begins here, and is raised before it serves.
    pub const INITIAL: FeatureLevel = FeatureLevel::FIRST;
    /// The level of version 0.1.
    pub const FIRST: FeatureLevel = FeatureLevel(1);
    /// The level of version 0.3. Shard log entries record their level from this one on.
    pub const THIRD: FeatureLevel = FeatureLevel(3);
}
