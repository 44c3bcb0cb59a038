//! Applies `RaiseLevel`. The feature level rises only if every node that is in the config when the
//! command is applied has reported support for the new level.

use std::collections::BTreeMap;

use super::check_bound;
use crate::level::RELEASE_BYTES_MAX;
use crate::{ClusterConfig, Event, FeatureLevel, NodeId, RaisedLevel, Refusal};

/// Raises the feature level. Returns `None` if the cluster is already at `to`.
pub(super) fn raise_level(
    config: &mut ClusterConfig,
    from: FeatureLevel,
    to: FeatureLevel,
    release: &str,
    max_levels: &BTreeMap<NodeId, FeatureLevel>,
) -> Result<Option<Event>, Refusal> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._+-".contains(c);
    check_bound((1..=RELEASE_BYTES_MAX).contains(&release.len()), "release")?;
    check_bound(release.chars().all(is_allowed), "release")?;
    let level = config.level();
    if level == to {
        return Ok(None);
    }
    if level != from || to < level {
        return Err(Refusal::LevelMismatch { planned_at: from, level });
    }
    let nodes = config.nodes_not_supporting(to, max_levels);
    if !nodes.is_empty() {
        return Err(Refusal::LevelNotSupported { level: to, nodes });
    }
    config.raised = Some(RaisedLevel { level: to, release: release.to_owned() });
    assert!(config.level() > level, "the level only increases");
    Ok(Some(Event::LevelRaised { level: to }))
}
