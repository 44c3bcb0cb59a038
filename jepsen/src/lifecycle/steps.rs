//! What happens to the cluster, in order. Each step ends when the cluster is at rest again.

use std::ops::Range;
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::load::Load;
use super::site::Cluster;
use super::{FILL_SECONDS, Hostile, Kind, Lifecycle, Only, Step, looks};
use crate::cluster::time::rest;

/// How long after a kill sends are watched, and the shortest that any step is.
const AFTERMATH: Duration = Duration::from_secs(3);
/// How long a node stays cut off once a step has begun: what can be done without it is, and the rest has to go on when it is back.
const CUT_FOR: Duration = Duration::from_secs(3);
/// What a node has whose replacement is a large one, mebibytes.
const LARGE_MIB: u64 = 2048;
/// How long after a change leaderships have gone where they stay.
const QUIET_AFTER: Duration = Duration::from_secs(12);
/// Rounds of restarts when nothing else is done.
const ROUNDS: u32 = 3;
/// Times that somebody hostile comes: the median of an odd number is one of them, and that of five differs by more than is asked.
const ATTACKS: u32 = 15;
/// In which somebody hostile makes connections and begins to spend a fair share: until then a node cannot tell them from anybody else.
const ONSET: Duration = Duration::from_secs(2);
/// In which the connections of somebody who has gone are closed: that is no calm yet.
const EBB: Duration = Duration::from_secs(1);

/// Measures one step after the other.
struct Watch<'a, T: FnMut(Step)> {
    load: &'a Load,
    calm: Duration,
    tell: T,
    /// Nodes that were cut off so far: all have their turn.
    cuts: usize,
}

impl<T: FnMut(Step)> Watch<'_, T> {
    /// A change that is `about` these nodes.
    fn step(
        &mut self,
        cluster: &mut Cluster,
        (name, about): (&str, &[u64]),
        act: impl FnOnce(&mut Cluster) -> Result<(), String>,
    ) -> Result<(), String> {
        self.measure(cluster, (name, about), Kind::Change, act)
    }

    /// Waits as long as a step will be compared with, then takes it. Where there are wires, a node that it is not `about` is cut off
    /// before, which has a measure of its own, and is heard again [`CUT_FOR`] after the step began, be that over or not.
    fn measure(
        &mut self,
        cluster: &mut Cluster,
        (name, about): (&str, &[u64]),
        kind: Kind,
        act: impl FnOnce(&mut Cluster) -> Result<(), String>,
    ) -> Result<(), String> {
        let Some(wires) = cluster.wires.clone() else {
            rest(self.calm);
            return self.at_once(name, kind, || act(cluster));
        };
        let others: Vec<u64> =
            cluster.numbers().into_iter().filter(|n| !about.contains(n)).collect();
        let node = others[self.cuts % others.len()];
        self.cuts += 1;
        self.at_once(format!("  node {node} is cut off"), Kind::Cut, || cluster.cut(node))?;
        looks::cut_off(cluster, node)?;
        rest(self.calm);
        std::thread::scope(|scope| {
            let healed = scope.spawn(|| {
                rest(CUT_FOR);
                wires.heal()
            });
            self.at_once(name, kind, || act(cluster))?;
            healed.join().expect("healing does not panic")
        })?;
        self.at_once(format!("  node {node} is heard again"), Kind::Cut, || back(cluster, node))
    }

    fn at_once(
        &mut self,
        name: impl Into<String>,
        kind: Kind,
        act: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        let begun = Instant::now();
        act()?;
        let took = begun.elapsed();
        rest(AFTERMATH.saturating_sub(took));
        self.compare((name.into(), kind), (begun, took), begun..begun + took.max(AFTERMATH))
    }

    /// Somebody hostile comes, and stays after the onset for as long as it was calm.
    fn attack(&mut self, cluster: &Cluster, who: &Hostile) -> Result<(), String> {
        rest(EBB + self.calm);
        let begun = Instant::now();
        cluster.attack(who)?;
        let stays = begun + ONSET;
        self.compare(("somebody hostile comes".into(), Kind::Onset), (begun, ONSET), begun..stays)?;
        let lasting = stays..stays + self.calm;
        self.compare(("  and stays".into(), Kind::Attack), (begun, self.calm), lasting)?;
        let whole = ONSET + self.calm;
        self.compare(
            ("  from first to last".into(), Kind::Visit),
            (begun, whole),
            begun..begun + whole,
        )
    }

    /// Tells how messages fared that were due `during` a step, beside those of the calm before it had `begun`.
    fn compare(
        &mut self,
        (name, kind): (String, Kind),
        (begun, took): (Instant, Duration),
        during: Range<Instant>,
    ) -> Result<(), String> {
        let before = self.load.seen(begun - self.calm, begun);
        self.load.answered(during.end)?;
        let during = self.load.seen(during.start, during.end);
        (self.tell)(Step {
            name,
            took,
            acknowledged: during.acknowledged,
            before_ms: before.p99_ms,
            before_longest_ms: before.longest_ms,
            during_ms: during.p99_ms,
            longest_ms: during.longest_ms,
            longest_after: during.longest_at - begun,
            kind,
        });
        Ok(())
    }
}

/// The whole life. `tell` is given each step when it is over.
pub(super) fn run(
    plan: &Lifecycle,
    cluster: &mut Cluster,
    load: &Load,
    tell: impl FnMut(Step),
) -> Result<(), String> {
    let calm = Duration::from_secs(plan.seconds);
    let mut watch = Watch { load, calm, tell, cuts: 0 };
    match plan.only {
        None => {}
        Some(Only::Handovers) => return hand_over(plan, cluster, &mut watch),
        Some(Only::Replacements) => {
            fill(cluster)?;
            return [3, 2]
                .into_iter()
                .try_for_each(|node| replace(cluster, &mut watch, node, Kind::Change));
        }
        Some(Only::LargeReplacement) => {
            cluster.grow()?;
            cluster.store(LARGE_MIB)?;
            return replace(cluster, &mut watch, 3, Kind::Large);
        }
        Some(Only::Restarts) => {
            fill(cluster)?;
            return (0..ROUNDS).try_for_each(|_| restart_all(cluster, &mut watch));
        }
        Some(Only::Idle) => {
            rest(calm);
            return Ok(());
        }
        Some(Only::Attacks) => {
            let plot = |number| cluster.plot(number, &plan.attacks, ONSET + calm);
            let attackers = if plan.afresh { ATTACKS } else { 1 };
            let all: Vec<Hostile> = (0..attackers).map(plot).collect::<Result<_, _>>()?;
            let mut turns = all.iter().cycle().zip(0..ATTACKS);
            return turns.try_for_each(|(who, _)| watch.attack(cluster, who));
        }
    }
    watch.step(cluster, ("grow from three to five", &[]), Cluster::grow)?;
    hand_over(plan, cluster, &mut watch)?;
    watch.step(cluster, ("drain node 1", &[1]), |cluster| drain(cluster))?;
    watch.step(cluster, ("undrain node 1", &[1]), |cluster| {
        cluster.ask(&["node", "undrain", "1"])?;
        cluster.settle()
    })?;
    replace(cluster, &mut watch, 3, Kind::Change)?;
    // Four nodes do not survive that one is cut off while another one is away.
    if !plan.partitions {
        decommission(cluster, &mut watch)?;
    }
    watch.step(cluster, ("split shard 1", &[]), |cluster| {
        cluster.ask(&["shard", "split", "1"])?;
        cluster.until("the halves are led", |cluster| {
            let groups = cluster.ask(&["shard", "show", "5"])?;
            Ok(groups["leader"].is_u64())
        })?;
        cluster.settle()
    })?;
    watch.step(cluster, ("another authority signs", &[]), |cluster| rotate(cluster))?;
    restart_all(cluster, &mut watch)?;
    kill_in_turn(plan, cluster, &mut watch)?;
    if plan.partitions {
        decommission(cluster, &mut watch)?;
    }
    Ok(())
}

/// Five nodes that nobody asks for anything; where there are wires, also while one is cut off. The most of a core that one took.
pub(super) fn idle(cluster: &mut Cluster, mut tell: impl FnMut(&str)) -> Result<f64, String> {
    cluster.grow()?;
    let mut watch = |cluster: &Cluster, how: &str| {
        rest(QUIET_AFTER);
        let busiest = looks::busiest(cluster)?;
        tell(&format!("five idle nodes, {how}: {:.1} % of a core at most", busiest * 100.0));
        Ok::<_, String>(busiest)
    };
    let whole = watch(cluster, "all heard")?;
    let Some(wires) = cluster.wires.clone() else { return Ok(whole) };
    cluster.cut(1)?;
    let apart = watch(cluster, "one cut off")?;
    wires.heal()?;
    back(cluster, 1)?;
    Ok(whole.max(apart))
}

/// Each node that is killed is started again, and catches up by log before the next fault.
fn kill_in_turn<T: FnMut(Step)>(
    plan: &Lifecycle,
    cluster: &mut Cluster,
    watch: &mut Watch<'_, T>,
) -> Result<(), String> {
    for node in cluster.numbers().into_iter().cycle().take(plan.kills as usize) {
        looks::caught_up_by_log(cluster, node)?;
        let name = format!("kill node {node}");
        watch.measure(cluster, (&name, &[node]), Kind::Kill, |cluster| cluster.kill(node))?;
        cluster.revive(node)?;
        back(cluster, node)?;
        looks::caught_up(cluster, node)?;
        cluster.settle()?;
    }
    cluster.numbers().into_iter().try_for_each(|node| looks::caught_up_by_log(cluster, node))
}

fn decommission<T: FnMut(Step)>(
    cluster: &mut Cluster,
    watch: &mut Watch<'_, T>,
) -> Result<(), String> {
    watch.step(cluster, ("decommission node 2: four are left", &[2]), |cluster| {
        cluster.ask(&["node", "decommission", "2"])?;
        gone(cluster, 2)
    })?;
    cluster.stop(2)?;
    cluster.sites.retain(|site| site.node != 2);
    Ok(())
}

fn rotate(cluster: &Cluster) -> Result<(), String> {
    let mut done = Value::Null;
    // It is refused while a node is not heard.
    cluster.until("another authority comes", |cluster| {
        done = cluster.ask(&["cert", "rotate-ca"])?;
        Ok(true)
    })?;
    match done["rotation"].is_null() {
        true => cluster.settle(),
        false => Err(format!("the authority has not changed: {done}")),
    }
}

/// Five nodes that have much stored: what changes then has something to send, and to write before it stops.
fn fill(cluster: &mut Cluster) -> Result<(), String> {
    cluster.grow()?;
    cluster.capacity(FILL_SECONDS).map(drop)
}

/// A node and its disk are lost, and another one takes its place.
fn replace<T: FnMut(Step)>(
    cluster: &mut Cluster,
    watch: &mut Watch<'_, T>,
    node: u64,
    kind: Kind,
) -> Result<(), String> {
    // The kill has a measure of its own; the replacement is compared with the time after it.
    let lost = format!("node {node} and its disk are gone");
    watch.at_once(lost, Kind::Kill, || cluster.destroy(node))?;
    watch.measure(cluster, (&format!("replace node {node}"), &[]), kind, |cluster| {
        let token = cluster.token(&["node", "replace", &node.to_string()])?;
        cluster.join(&token)?;
        gone(cluster, node)
    })
}

fn restart_all<T: FnMut(Step)>(
    cluster: &mut Cluster,
    watch: &mut Watch<'_, T>,
) -> Result<(), String> {
    let name = match cluster.upgrade() {
        true => "upgrade every node in turn",
        false => "restart every node in turn",
    };
    let all = cluster.numbers();
    watch.step(cluster, (name, &all[..1]), |cluster| {
        for node in all.iter().copied() {
            cluster.ask(&["node", "drain", &node.to_string()])?;
            leads_nothing(cluster, node)?;
            cluster.stop(node)?;
            cluster.revive(node)?;
            back(cluster, node)?;
            cluster.ask(&["node", "undrain", &node.to_string()])?;
            cluster.settle()?;
            // The clients of the next one go to the others.
            all.iter().try_for_each(|node| looks::caught_up(cluster, *node))?;
        }
        Ok(())
    })
}

/// Waits until the cluster has forgotten a node and is at rest.
fn gone(cluster: &Cluster, node: u64) -> Result<(), String> {
    cluster.until("the node is forgotten", |cluster| {
        Ok(cluster.nodes()?.iter().all(|listed| listed["node"] != node))
    })?;
    cluster.settle()
}

/// Waits until a node that was started again serves.
fn back(cluster: &Cluster, node: u64) -> Result<(), String> {
    cluster.until("the node is heard again", |cluster| {
        let listed = cluster.nodes()?;
        let found = listed.iter().find(|listed| listed["node"] == node);
        Ok(found.is_some_and(|found| found["alive"] == true))
    })
}

fn leader(cluster: &Cluster, shard: &str) -> Result<u64, String> {
    let shown = cluster.ask(&["shard", "show", shard])?;
    shown["leader"].as_u64().ok_or_else(|| format!("nobody leads shard {shard}"))
}

/// Hands shard 1 over from voter to voter, as often as is planned.
fn hand_over<T: FnMut(Step)>(
    plan: &Lifecycle,
    cluster: &mut Cluster,
    watch: &mut Watch<'_, T>,
) -> Result<(), String> {
    cluster.ask(&["shard", "freeze", "1"])?;
    for _ in 0..plan.handovers {
        let shown = cluster.ask(&["shard", "show", "1"])?;
        let voters: Vec<u64> = shown["votersInForce"]
            .as_array()
            .map(|voters| voters.iter().filter_map(Value::as_u64).collect())
            .unwrap_or_default();
        let now = leader(cluster, "1")?;
        // In turn, so that each hands over to each other one.
        let next = voters.iter().find(|voter| **voter > now).or(voters.first());
        let to = *next.filter(|to| **to != now).ok_or("nobody to hand over to")?;
        let name = format!("node {now} hands over to node {to}");
        watch.measure(cluster, (&name, &[now, to]), Kind::Handover, |cluster| {
            cluster.ask(&["shard", "transfer", "1", "--to", &to.to_string()])?;
            cluster.until("it leads", |cluster| Ok(leader(cluster, "1")? == to))
        })?;
    }
    cluster.ask(&["shard", "freeze", "1", "--off"])?;
    cluster.settle()
}

fn drain(cluster: &Cluster) -> Result<(), String> {
    cluster.ask(&["node", "drain", "1"])?;
    leads_nothing(cluster, 1)
}

fn leads_nothing(cluster: &Cluster, node: u64) -> Result<(), String> {
    cluster.until("it leads nothing", |cluster| {
        for shard in 0..=4 {
            if leader(cluster, &shard.to_string())? == node {
                return Ok(false);
            }
        }
        Ok(true)
    })
}
