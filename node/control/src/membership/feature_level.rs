//! Raises the cluster's feature level automatically. The metadata group's leader does so once all
//! nodes have supported a higher level for a grace period.

use std::time::Duration;

use cluster_config::{ClusterConfig, Command, FeatureLevel, Outcome};
use raft::GroupId;
use runtime::upgrade::SupportedLevels;
use tokio::time::Instant;

use super::{MembershipController, RECONCILE_INTERVAL};
use crate::upgrade;

/// How long all nodes must have supported a higher level before the cluster's level is raised.
/// Until then, the upgrade can be rolled back to the previous release.
pub(crate) const ROLLBACK_GRACE_PERIOD: Duration = Duration::from_secs(5 * 60);

/// A higher feature level that all nodes support, and the time at which this leader first saw that
/// they do.
///
/// A new leader starts the grace period again. So a leader change can only delay raising the level,
/// and never makes it happen too early.
#[derive(Default)]
struct GraceTimer(Option<(FeatureLevel, Instant)>);

impl GraceTimer {
    /// Updates the timer with `common`, the highest level that all nodes support. Returns `common`
    /// once it has been higher than the cluster's current `level` for the duration `grace`.
    fn observe(
        &mut self,
        level: FeatureLevel,
        common: Option<FeatureLevel>,
        grace: Duration,
        now: Instant,
    ) -> Option<FeatureLevel> {
        let next = common.filter(|common| *common > level);
        self.0 = match (next, self.0) {
            (Some(next), Some((previous, since))) if next == previous => Some((previous, since)),
            (next, _) => next.map(|next| (next, now)),
        };
        let (next, since) = self.0?;
        (now.duration_since(since) >= grace).then_some(next)
    }
}

impl MembershipController {
    /// Raises the feature level whenever possible. Never returns.
    ///
    /// `grace` is [`ROLLBACK_GRACE_PERIOD`], or zero in the process that bootstrapped the cluster,
    /// which has no earlier release to roll back to.
    pub(super) async fn run_level_upgrades(self, grace: Duration) {
        let mut config_watch = self.meta.watch_config();
        let mut timer = GraceTimer::default();
        loop {
            let config = config_watch.borrow_and_update().clone();
            let meta_group = self.raft.group(GroupId::META);
            let is_leader = meta_group.is_some_and(|group| group.status().is_leader);
            match config
                .filter(|config| is_leader && can_auto_raise(config, SupportedLevels::local().max))
            {
                Some(config) => self.try_raise_level(&config, &mut timer, grace).await,
                None => timer = GraceTimer::default(),
            }
            // The watch closes only when the process is stopping.
            let _ = tokio::time::timeout(RECONCILE_INTERVAL, config_watch.changed()).await;
        }
    }

    async fn try_raise_level(
        &self,
        config: &ClusterConfig,
        timer: &mut GraceTimer,
        grace: Duration,
    ) {
        let supported = upgrade::query_supported_levels(self.node, &self.peers, config).await;
        let common = upgrade::max_common_level(config, &supported);
        let Some(to) = timer.observe(config.level(), common, grace, Instant::now()) else { return };
        let release = SupportedLevels::local().release;
        let highest = upgrade::max_levels(config, &supported);
        let command =
            Command::RaiseLevel { from: config.level(), to, release, max_levels: highest };
        match self.propose(&command).await {
            Some(Outcome::Accepted { .. }) => {
                tracing::info!(%to, "raised the cluster's feature level")
            }
            Some(Outcome::Refused(refusal)) => {
                tracing::info!(%refusal, "the feature level was not raised; will check again")
            }
            _ => tracing::info!("the feature level may not be raised yet; will check again"),
        }
    }
}

/// Returns whether automatic upgrades are enabled and this build supports a higher level than the
/// cluster's.
fn can_auto_raise(config: &ClusterConfig, supported: FeatureLevel) -> bool {
    config.settings.upgrade_automatic && config.level() < supported
}

#[cfg(test)]
mod tests {
    use cluster_config::Setting;

    use super::*;

    const CURRENT: FeatureLevel = FeatureLevel(7);
    const NEXT: Option<FeatureLevel> = Some(FeatureLevel(8));

    #[test]
    fn level_rises_after_all_nodes_support_it_for_the_grace_period() {
        let mut timer = GraceTimer::default();
        let start = Instant::now();
        let mut observe = |common, after| {
            timer.observe(
                CURRENT,
                common,
                ROLLBACK_GRACE_PERIOD,
                start + ROLLBACK_GRACE_PERIOD.mul_f64(after),
            )
        };
        assert_eq!(observe(Some(CURRENT), 0.0), None);
        assert_eq!(observe(NEXT, 0.5), None);
        assert_eq!(observe(NEXT, 1.4), None, "the grace period has not passed");
        assert_eq!(observe(NEXT, 1.5), NEXT);
    }

    #[test]
    fn unreachable_node_or_changed_level_restarts_the_grace_period() {
        let mut timer = GraceTimer::default();
        let start = Instant::now();
        let mut observe = |common, after| {
            timer.observe(
                CURRENT,
                common,
                ROLLBACK_GRACE_PERIOD,
                start + ROLLBACK_GRACE_PERIOD.mul_f64(after),
            )
        };
        assert_eq!(observe(NEXT, 0.0), None);
        assert_eq!(observe(None, 0.9), None);
        assert_eq!(observe(NEXT, 1.0), None);
        assert_eq!(
            observe(Some(FeatureLevel(9)), 1.9),
            None,
            "a different level restarts the timer"
        );
        assert_eq!(observe(Some(FeatureLevel(9)), 2.8), None);
        assert_eq!(observe(Some(FeatureLevel(9)), 2.9), Some(FeatureLevel(9)));
    }

    #[test]
    fn level_stays_while_automatic_upgrades_are_off() {
        let first = r#"{"cluster":"c","epoch":1,"nodes":{},"voters":[1],"settings":{},"keys":[],
            "shards":{}}"#;
        let mut config: ClusterConfig = serde_json::from_str(first).expect("a cluster");
        assert!(can_auto_raise(&config, FeatureLevel(8)));
        config.settings.change(Setting::UpgradeAutomatic(false));
        assert!(!can_auto_raise(&config, FeatureLevel(8)));
    }

    #[test]
    fn new_cluster_raises_its_level_without_a_grace_period() {
        let now = Instant::now();
        let next = GraceTimer::default().observe(CURRENT, NEXT, Duration::ZERO, now);
        assert_eq!(next, NEXT);
        let above = GraceTimer::default().observe(FeatureLevel(8), NEXT, Duration::ZERO, now);
        assert_eq!(above, None, "the cluster is already at that level");
    }
}
