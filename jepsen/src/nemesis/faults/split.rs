//! Splits a shard under load: the upper half of its slots becomes a new shard. Splits are never
//! undone, so the number of shards is capped.

use crate::cluster::{Cluster, HarnessError};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

/// No split happens once there are this many shards. More would not add coverage.
const SHARDS_MAX: usize = 12;

#[derive(Debug)]
pub(in crate::nemesis) struct SplitFault {
    /// The new shard's id and its half-open slot range.
    new_shard: Option<(u32, u64, u64)>,
}

impl SplitFault {
    pub(in crate::nemesis) fn new() -> Self {
        Self { new_shard: None }
    }
}

/// Returns a shard's half-open slot range.
fn slot_range(cluster: &mut Cluster, shard: u32) -> Result<Option<(u64, u64)>, HarnessError> {
    let output = cluster.admin(&["shard", "show", &shard.to_string()])?;
    Ok(output["slots"][0].as_u64().zip(output["slots"][1].as_u64()))
}

impl Fault for SplitFault {
    fn spec(&self) -> FaultSpec {
        FaultSpec { name: "shard-split", impact: FaultImpact::Degraded, targets_leader: false }
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        _: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        let leaders = cluster.leaders();
        let shards: Vec<u32> = leaders.into_keys().filter(|group| *group > 0).collect();
        if shards.is_empty() || shards.len() >= SHARDS_MAX {
            return Err(SkippedFault::new(format!(
                "cannot split with {} shards that have a leader",
                shards.len()
            )));
        }
        let shard = *rng.pick(&shards);
        let Some((first, end)) = slot_range(cluster, shard)?.filter(|(first, end)| end - first > 1)
        else {
            return Err(SkippedFault::new(format!("shard {shard} has only one slot")));
        };
        let middle = first + (end - first) / 2;
        let half = format!("{middle}-{}", end - 1);
        // `admin` may retry the command. Passing the slots explicitly makes the command idempotent.
        let output = cluster.admin(&["shard", "split", &shard.to_string(), "--slots", &half])?;
        let to = output["to"].as_u64().and_then(|to| u32::try_from(to).ok());
        let to = to.ok_or_else(|| SkippedFault::new("the output does not name the new shard"))?;
        self.new_shard = Some((to, middle, end));
        Ok(InstalledFault::new(format!("slots {half} move from shard {shard} to shard {to}")))
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        let (to, first, end) = self.new_shard.ok_or("no split was started")?;
        // First check that the new shard has a leader. If the shard does not exist yet,
        // `shard show` fails and would be retried for a long time.
        if !cluster.leaders().contains_key(&to) {
            return Err(format!("shard {to} has no leader"));
        }
        match slot_range(cluster, to).map_err(|error| error.to_string())? {
            Some(range) if range == (first, end) => {
                Ok(format!("shard {to} has a leader and owns its slots"))
            }
            range => Err(format!("shard {to} owns slots {range:?}")),
        }
    }

    fn heal(&mut self, _: &mut Cluster) -> Result<(), HarnessError> {
        Ok(())
    }
}
