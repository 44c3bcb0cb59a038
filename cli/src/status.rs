//! `status`, `health`, `node ls`, `shard ls`: what the nodes say, put side by side.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    address::Address,
    args::{Desk, Operations},
    context,
    doctor::{SET_CLOCKS, SKEW_BEARABLE_MS},
    exit::{Exit, Failure, Outcome},
    nodes::{Nodes, missing},
    operations::{self, DiskStatus, NodeStatus, Standing},
};

/// What to do about nodes that do not hear each other.
const LOOK_AT_NETWORK: &str = "synod doctor --config FILE, on that node";

/// How long nodes may take that others hear, after those were asked: with [`operations::GLANCE`] less than a second.
const SECOND_GLANCE: Duration = Duration::from_millis(150);

/// How long a group may be without a leader while it is handed over, or its voters elect one.
const ELECTED_WITHIN: Duration = Duration::from_millis(200);
/// No second look is waited for beyond this, from the beginning of the first.
const LOOKS_WITHIN: Duration = Duration::from_millis(900);

/// Every node that was asked, and what it said.
pub(crate) struct Answers {
    pub(crate) nodes: Vec<Standing>,
    /// So many were asked at their operations ports, the others after them at their client addresses.
    ports: usize,
}

/// How a cluster is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    Healthy,
    /// Serves, but a node is away, its disk or its clock is not what it should be, or a shard has one voter.
    Degraded,
    /// A shard has no leader that anybody hears, or messages are refused.
    Unhealthy,
}

impl Health {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Health::Healthy => "healthy",
            Health::Degraded => "degraded",
            Health::Unhealthy => "unhealthy",
        }
    }

    fn exit(self) -> Exit {
        match self {
            Health::Healthy => Exit::Ok,
            Health::Degraded => Exit::Degraded,
            Health::Unhealthy => Exit::Unhealthy,
        }
    }
}

/// The operations ports that the command line or the context names. `None`: neither does, so that an operator asks the nodes
/// at their client ports.
pub(crate) fn ports(args: &Operations) -> Result<Option<Vec<Address>>, Failure> {
    if !args.operations.is_empty() {
        return Ok(Some(args.operations.clone()));
    }
    let (place, _) = context::meant(&args.desk.place)?;
    Ok(Some(place.operations).filter(|ports| !ports.is_empty()))
}

/// What the nodes say, and not of the moment in which a leadership changes hands.
async fn look(args: &Operations) -> Result<Answers, Failure> {
    past_an_election(async || look_once(args).await).await
}

/// Looks a second time if the first look may have met an election: nobody is to be woken for a handover.
async fn past_an_election(
    look: impl AsyncFn() -> Result<Answers, Failure>,
) -> Result<Answers, Failure> {
    let until = Instant::now() + LOOKS_WITHIN;
    let first = look().await?;
    if first.headless() == 0 || !first.living().any(hears_most) {
        return Ok(first);
    }
    let again = async {
        sleep(ELECTED_WITHIN).await;
        look().await
    };
    timeout_at(until, again).await.unwrap_or(Ok(first))
}

/// Whether a node hears half of the cluster at least.
fn hears_most(node: &NodeStatus) -> bool {
    node.nodes.iter().filter(|other| other.alive).count() * 2 >= node.nodes.len()
}

/// Asks the operations ports that are named. Where none are, those of the context, and as an operator whoever else is there.
async fn look_once(args: &Operations) -> Result<Answers, Failure> {
    Ok(match ports(args)? {
        Some(ports) => {
            let told = join_all(ports.iter().map(operations::glance)).await;
            let mut answers = Answers::of_ports(ports.into_iter().zip(told).collect());
            // Nodes come and go, and a context goes on to name those that were there first.
            if args.operations.is_empty() {
                answers.ask_others(&args.desk).await;
                answers.forget_the_gone();
            }
            answers
        }
        None => Answers::of_cluster(Nodes::of(&args.desk)?.standings().await?),
    })
}

/// The same, for those who have nothing to say when nobody answers.
async fn ask(args: &Operations) -> Result<Answers, Failure> {
    let answers = look(args).await?;
    if answers.living().next().is_none() {
        let why: Vec<String> = answers
            .nodes
            .iter()
            .filter_map(|(_, answer)| Some(answer.as_ref().err()?.to_string()))
            .collect();
        let advice = "if all moved, say one address with --addr and --ca; --ctx has it kept";
        return Err(Failure::unavailable(format!("{}; {advice}", why.join("; "))));
    }
    Ok(answers)
}

impl Answers {
    /// Of these operations ports alone.
    pub(crate) fn of_ports(nodes: Vec<Standing>) -> Answers {
        Answers { ports: nodes.len(), nodes }
    }

    /// Of the whole cluster. Nodes come and go, and whoever named these may not know.
    pub(crate) fn of_cluster(nodes: Vec<Standing>) -> Answers {
        let mut answers = Answers { ports: 0, nodes };
        answers.forget_the_gone();
        answers
    }

    /// Asks those of whom no port told, as an operator. Whoever is none, or gets no answer, sees what the ports say.
    async fn ask_others(&mut self, desk: &Desk) {
        let Ok(nodes) = Nodes::of(desk) else { return };
        let until = Instant::now() + SECOND_GLANCE;
        let asked = self.unasked().into_iter().map(|node| nodes.standing(node, until));
        let told = join_all(asked).await.into_iter();
        self.nodes.extend(told.filter(|(_, answer)| answer.is_ok()));
    }

    /// When the whole cluster has answered, a place that does not is nobody's.
    fn forget_the_gone(&mut self) {
        if self.living().next().is_none() || !missing(self.nodes.iter()).is_empty() {
            return;
        }
        let ports = self.nodes.iter().take(self.ports);
        self.ports = ports.filter(|(_, answer)| answer.is_ok()).count();
        self.nodes.retain(|(_, answer)| answer.is_ok());
    }

    /// The client addresses of those who are heard by the others and have not answered.
    fn unasked(&self) -> BTreeSet<Address> {
        let living: BTreeSet<u64> = self.living().map(|node| node.node).collect();
        let heard = self.living().flat_map(|node| &node.nodes).filter(|other| other.alive);
        let others = heard.filter(|other| !living.contains(&other.id));
        others.filter_map(|other| other.client.parse().ok()).collect()
    }

    pub(crate) fn living(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes.iter().filter_map(|(_, answer)| answer.as_ref().ok())
    }

    /// Per shard the leader that the node with the highest term tells, and who carries it.
    pub(crate) fn shards(&self) -> BTreeMap<u32, (u64, Option<u64>, Vec<u64>)> {
        let mut shards: BTreeMap<u32, (u64, Option<u64>, Vec<u64>)> = BTreeMap::new();
        for node in self.living() {
            for shard in &node.shards {
                let entry = shards.entry(shard.group).or_default();
                entry.2.push(node.node);
                let leader = shard.led_by();
                if (shard.term, leader.is_some()) > (entry.0, entry.1.is_some()) {
                    (entry.0, entry.1) = (shard.term, leader);
                }
            }
        }
        shards
    }

    /// How many groups nobody leads who answers, or is heard by somebody who does. One node can tell for all; but a leader that
    /// less than half of the cluster hears commits nothing, and the others may have another by now.
    fn headless(&self) -> usize {
        let heard = self.living().filter(|node| hears_most(node)).flat_map(|node| {
            let others = node.nodes.iter().filter(|other| other.alive);
            others.map(|other| other.id).chain([node.node])
        });
        let heard: BTreeSet<u64> = heard.collect();
        let is_led = |leader: Option<u64>| leader.is_some_and(|leader| heard.contains(&leader));
        self.shards().values().filter(|(_, leader, _)| !is_led(*leader)).count()
    }

    /// Whether so many disks are nearly full that new messages are refused.
    fn is_full(&self) -> bool {
        let low = self.living().filter(|node| node.disk.low).count();
        let all = self.living().map(|node| node.nodes.len()).max().unwrap_or(0);
        low > 0 && low * 2 >= all
    }

    /// Who knows of most shards that one node alone votes on, where more should: they go with its disk.
    fn single_voters(&self) -> Option<&NodeStatus> {
        self.living().filter(|node| node.single_voters > 0).max_by_key(|node| node.single_voters)
    }

    /// The two clocks that are furthest apart, if that is too far: whose is ahead, whose is behind, and by how many seconds. All were
    /// asked within one.
    fn clocks_apart(&self) -> Option<(u64, u64, u64)> {
        let told = || self.living().filter(|node| node.now_ms > 0);
        let ahead = told().max_by_key(|node| node.now_ms)?;
        let behind = told().min_by_key(|node| node.now_ms)?;
        let apart_ms = ahead.now_ms - behind.now_ms;
        (apart_ms > SKEW_BEARABLE_MS).then_some((ahead.node, behind.node, apart_ms / 1000))
    }

    pub(crate) fn health(&self) -> Health {
        if self.shards().is_empty() || self.headless() > 0 || self.is_full() {
            return Health::Unhealthy;
        }
        let away = self.nodes.iter().any(|(_, answer)| answer.is_err());
        let missed = self.living().any(|node| node.nodes.iter().any(|other| !other.alive));
        let is_sound =
            |node: &NodeStatus| node.damaged.is_empty() && node.disk == DiskStatus::default();
        let damaged = !self.living().all(is_sound) || self.clocks_apart().is_some();
        let has_spare = !away && !missed && self.single_voters().is_none();
        if has_spare && !damaged { Health::Healthy } else { Health::Degraded }
    }

    /// Nodes that answer here and are not heard by others that do: the network between them is to blame. Whoever hears nobody
    /// says nothing of those who hear somebody.
    fn apart(&self) -> Vec<String> {
        let hears_any =
            |node: &NodeStatus| node.nodes.iter().any(|other| other.id != node.node && other.alive);
        let apart = self.living().filter_map(|one| {
            let misses = |other: &&NodeStatus| {
                let missed = other.nodes.iter().any(|seen| seen.id == one.node && !seen.alive);
                missed && (hears_any(other) || !hears_any(one))
            };
            let deaf: Vec<String> =
                self.living().filter(misses).map(|n| n.node.to_string()).collect();
            let what =
                || format!("node {} runs, and is not heard by {}", one.node, deaf.join(", "));
            (!deaf.is_empty()).then(what)
        });
        apart.collect()
    }

    /// Why it is not healthy: what, and the command that tells more.
    fn reasons(&self) -> Vec<(String, String)> {
        let mut reasons = Vec::new();
        for error in self.nodes.iter().filter_map(|(_, answer)| answer.as_ref().err()) {
            reasons.push((error.to_string(), "synod node ls".to_owned()));
        }
        let living: BTreeSet<u64> = self.living().map(|node| node.node).collect();
        let missed: BTreeSet<u64> = self
            .living()
            .flat_map(|node| &node.nodes)
            .filter(|other| !other.alive && !living.contains(&other.id))
            .map(|other| other.id)
            .collect();
        let missed = missed.iter().map(|node| format!("node {node} is not heard"));
        reasons.extend(missed.map(|what| (what, "synod node ls".to_owned())));
        reasons.extend(self.apart().into_iter().map(|what| (what, LOOK_AT_NETWORK.to_owned())));
        let low = match self.is_full() {
            true => "little of its disk is free, as of most: new messages are refused",
            false => "little of its disk is free: it leads nothing",
        };
        let slow = "its disk is slow: it leads nothing";
        for node in self.living() {
            let disk = [(node.disk.low, low), (node.disk.slow, slow)].into_iter();
            let disk = disk.filter(|(holds, _)| *holds).map(|(_, what)| what);
            let told = node.damaged.iter().map(String::as_str).chain(disk);
            let next = || format!("synod node show {}", node.node);
            reasons.extend(told.map(|what| (format!("node {}: {what}", node.node), next())));
        }
        if let Some((ahead, behind, seconds)) = self.clocks_apart() {
            let what = format!("the clock of node {ahead} is {seconds} s ahead of node {behind}'s");
            reasons.push((what, SET_CLOCKS.to_owned()));
        }
        if let Some(node) = self.single_voters() {
            let single = node.single_voters;
            let what = format!("{single} shards have one voter: they are lost with its disk");
            reasons.push((what, node.single_voters_next.clone()));
        }
        let (headless, groups) = (self.headless(), self.shards().len());
        if headless > 0 {
            let what = format!("{headless} of {groups} groups have no leader that is heard");
            reasons.push((what, "synod shard ls".to_owned()));
        }
        if groups == 0 && !living.is_empty() {
            reasons.push(("no node runs any group".to_owned(), "synod status".to_owned()));
        }
        reasons
    }

    /// Which address of a node was asked.
    pub(crate) fn at(&self, index: usize) -> &'static str {
        if index < self.ports { "operations" } else { "client" }
    }

    fn json(&self) -> Value {
        let nodes: Vec<Value> = self
            .nodes
            .iter()
            .enumerate()
            .map(|(index, (address, answer))| (self.at(index), address, answer))
            .map(|(at, address, answer)| match answer {
                Ok(status) => json!({
                    at: address, "serves": true, "node": status.node,
                    "links": status.links, "leads": status.leads(), "shards": status.shards,
                    "sees": status.nodes,
                }),
                Err(error) => json!({
                    at: address, "serves": false, "why": error.to_string(),
                }),
            })
            .collect();
        let cluster = self.living().next().map(|node| node.cluster.clone());
        json!({
            "schema": "synod/cluster-status/v1",
            "cluster": cluster,
            "health": self.health().word(),
            "nodes": nodes,
        })
    }
}

/// `synod status`.
pub(crate) async fn status(args: Operations) -> Outcome {
    let answers = ask(&args).await?;
    if args.desk.json {
        say!("{}", answers.json());
        return Ok(Exit::Ok);
    }
    let shards = answers.shards();
    let cluster = answers.living().next().map_or("", |node| node.cluster.as_str());
    say!("cluster {cluster}: {}, {} groups", answers.health().word(), shards.len());
    print_nodes(&answers);
    Ok(Exit::Ok)
}

/// `synod health`.
pub(crate) async fn health(args: Operations) -> Outcome {
    let answers = look(&args).await?;
    let (health, reasons) = (answers.health(), answers.reasons());
    if args.desk.json {
        let reasons: Vec<Value> =
            reasons.iter().map(|(what, next)| json!({ "what": what, "next": next })).collect();
        let health = health.word();
        say!("{}", json!({ "schema": "synod/health/v1", "health": health, "reasons": reasons }));
    } else {
        say!("{}", health.word());
        for (what, next) in reasons {
            say!("  {what}  → {next}");
        }
    }
    Ok(health.exit())
}

/// `synod node ls`.
pub(crate) async fn nodes(args: Operations) -> Outcome {
    let answers = ask(&args).await?;
    if args.desk.json {
        let nodes = answers.json()["nodes"].take();
        say!("{}", json!({ "schema": "synod/nodes/v1", "nodes": nodes }));
    } else {
        print_nodes(&answers);
    }
    Ok(Exit::Ok)
}

fn print_nodes(answers: &Answers) {
    say!("{:<6} {:<10} {:>6} {:>7} {:>6}  address", "node", "state", "leads", "groups", "links");
    for (address, answer) in &answers.nodes {
        match answer {
            Ok(node) => say!(
                "{:<6} {:<10} {:>6} {:>7} {:>6}  {address}",
                node.node,
                "serves",
                node.leads(),
                node.shards.len(),
                node.links
            ),
            Err(_) => say!("{:<6} {:<10} {:>6} {:>7} {:>6}  {address}", "?", "away", "", "", ""),
        }
    }
}

/// `synod shard ls`.
pub(crate) async fn shards(args: Operations) -> Outcome {
    let answers = ask(&args).await?;
    let shards = answers.shards();
    if args.desk.json {
        let list: Vec<Value> = shards
            .iter()
            .map(|(group, (term, leader, nodes))| {
                json!({ "group": group, "term": term, "leader": leader, "nodes": nodes })
            })
            .collect();
        say!("{}", json!({ "schema": "synod/shards/v1", "shards": list }));
        return Ok(Exit::Ok);
    }
    say!("{:<6} {:>6} {:>7}  carried by", "group", "term", "leader");
    for (group, (term, leader, nodes)) in shards {
        let leader = leader.map_or("none".to_owned(), |leader| leader.to_string());
        let nodes: Vec<String> = nodes.iter().map(u64::to_string).collect();
        say!("{group:<6} {term:>6} {leader:>7}  {}", nodes.join(" "));
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::AskError;
    use crate::operations::{SeenNode, ShardStatus};

    fn node(id: u64, shards: &[(u32, u64, Option<u64>)], alive: bool) -> NodeStatus {
        let shard = |&(group, term, leader): &(u32, u64, Option<u64>)| ShardStatus {
            group,
            leader,
            quorum: true,
            role: "follower".into(),
            term,
            applied: 1,
            last: 1,
        };
        let seen = |id, alive| SeenNode { id, alive, client: String::new() };
        NodeStatus {
            cluster: "c".into(),
            node: id,
            links: 0,
            now_ms: 0,
            nodes: vec![seen(id, true), seen(9, alive)],
            shards: shards.iter().map(shard).collect(),
            single_voters: 0,
            single_voters_next: String::new(),
            damaged: Vec::new(),
            disk: DiskStatus::default(),
        }
    }

    fn answers(nodes: Vec<NodeStatus>, away: bool) -> Answers {
        let address: Address = "127.0.0.1:1".parse().expect("an address");
        let mut nodes: Vec<_> = nodes.into_iter().map(|node| (address.clone(), Ok(node))).collect();
        if away {
            nodes.push((address.clone(), Err(AskError::Status(address, 503))));
        }
        Answers::of_ports(nodes)
    }

    #[test]
    fn the_newest_term_tells_who_leads() {
        let told = answers(
            vec![
                node(1, &[(0, 3, Some(1)), (1, 5, None)], true),
                node(2, &[(0, 4, Some(2)), (1, 5, Some(2))], true),
            ],
            false,
        );
        let shards = told.shards();
        assert_eq!(shards[&0], (4, Some(2), vec![1, 2]));
        assert_eq!(shards[&1].1, Some(2));
    }

    #[test]
    fn a_leader_without_a_quorum_leads_nothing_though_others_are_heard() {
        let five = [(0, 4, Some(1)), (1, 4, Some(1))];
        let told = |decides: bool| {
            let mut nodes = [1, 2].map(|id| node(id, &five, true));
            nodes.iter_mut().for_each(|node| node.shards[1].quorum = decides);
            answers(nodes.into(), false).health()
        };
        assert_eq!((told(true), told(false)), (Health::Healthy, Health::Unhealthy));
    }

    #[test]
    fn whoever_came_later_is_asked_too_and_the_place_of_whoever_went_is_forgotten() {
        let seen = |id: u64, alive| SeenNode { id, alive, client: format!("127.0.0.1:{id}") };
        let sees = |id, others: &[SeenNode]| NodeStatus {
            nodes: others.to_vec(),
            ..node(id, &[(0, 1, Some(1))], true)
        };
        let all = [seen(1, true), seen(2, true), seen(4, true)];
        let mut told = answers(vec![sees(1, &all), sees(2, &all)], true);
        let fourth: Address = "127.0.0.1:4".parse().expect("an address");
        assert_eq!(told.unasked(), BTreeSet::from([fourth.clone()]));
        told.forget_the_gone();
        assert_eq!(told.health(), Health::Degraded, "that place may be the fourth node's");
        told.nodes.push((fourth, Ok(sees(4, &all))));
        told.forget_the_gone();
        assert_eq!(told.health(), Health::Healthy);
        assert_eq!([told.at(1), told.at(2)], ["operations", "client"]);
        let silent = [seen(1, true), seen(4, false)];
        assert_eq!(answers(vec![sees(1, &silent)], true).unasked(), BTreeSet::new());
    }

    #[test]
    fn one_node_tells_for_all_whom_it_hears_until_it_is_cut_off() {
        let told = |leader, heard: [bool; 3]| {
            let seen = |(id, alive)| SeenNode { id, alive, client: String::new() };
            let nodes = (1..).zip(heard).map(seen).collect();
            let only = NodeStatus { nodes, ..node(1, &[(0, 7, leader)], true) };
            answers(vec![only], false).health()
        };
        assert_eq!(told(Some(3), [true, true, true]), Health::Healthy);
        // Its leader is killed, and another one elected.
        assert_eq!(told(Some(3), [true, true, false]), Health::Unhealthy);
        assert_eq!(told(None, [true, true, false]), Health::Unhealthy);
        assert_eq!(told(Some(2), [true, true, false]), Health::Degraded);
        // It led before it was cut off, and does not know of another.
        assert_eq!(told(Some(1), [true, false, false]), Health::Unhealthy);
    }

    #[tokio::test(start_paused = true)]
    async fn a_handover_is_no_illness_and_a_second_look_is_not_waited_for_beyond_a_second() {
        let health = async |led_after_ms, look_takes_ms| {
            let begun = Instant::now();
            let look = async || {
                let leader = (begun.elapsed().as_millis() >= led_after_ms).then_some(1);
                sleep(Duration::from_millis(look_takes_ms)).await;
                Ok(answers(vec![node(1, &[(0, 1, leader)], true)], false))
            };
            let told = past_an_election(look).await.expect("it answers");
            assert!(begun.elapsed() < Duration::from_secs(1));
            told.health()
        };
        assert_eq!(health(50, 10).await, Health::Healthy);
        assert_eq!(health(5_000, 10).await, Health::Unhealthy);
        assert_eq!(health(50, 800).await, Health::Unhealthy);
    }

    #[test]
    fn health_tells_a_missing_spare_from_a_missing_leader() {
        let good = || vec![node(1, &[(0, 1, Some(1))], true), node(2, &[(0, 1, Some(1))], true)];
        assert_eq!(answers(good(), false).health(), Health::Healthy);
        assert_eq!(answers(good(), true).health(), Health::Degraded);
        let missing = vec![node(1, &[(0, 1, Some(1))], false)];
        assert_eq!(answers(missing, false).health(), Health::Degraded);
        let mut damaged = good();
        damaged[1].damaged = vec!["slot 7: a row is missing".to_owned()];
        let damaged = answers(damaged, false);
        assert_eq!(damaged.health(), Health::Degraded);
        assert_eq!(damaged.reasons()[0].0, "node 2: slot 7: a row is missing");
        let headless = vec![node(1, &[(0, 1, Some(3))], true)];
        assert_eq!(answers(headless, true).health(), Health::Unhealthy);
        assert_eq!(answers(vec![node(1, &[], true)], false).health(), Health::Unhealthy);
    }

    #[test]
    fn health_names_a_node_that_answers_the_operator_and_is_cut_off_from_the_others() {
        let hearing = |id, heard: &[u64]| {
            let seen = |id| SeenNode { id, alive: heard.contains(&id), client: String::new() };
            NodeStatus { nodes: (1..=3).map(seen).collect(), ..node(id, &[(0, 1, Some(1))], true) }
        };
        let told = answers(vec![hearing(1, &[1, 2]), hearing(2, &[1, 2]), hearing(3, &[3])], false);
        let reasons: Vec<String> = told.reasons().into_iter().map(|(what, _)| what).collect();
        assert_eq!(told.health(), Health::Degraded);
        assert_eq!(reasons, ["node 3 runs, and is not heard by 1, 2"]);
    }

    #[test]
    fn a_cluster_that_could_lose_no_node_is_degraded_though_all_are_there() {
        let shards = [(0, 1, Some(1)), (1, 1, Some(1))];
        let with = |single_voters| {
            let single_voters_next = "synod rebalance pause --off".to_owned();
            let told = NodeStatus { single_voters, single_voters_next, ..node(1, &shards, true) };
            answers(vec![told], false)
        };
        assert_eq!(with(0).health(), Health::Healthy);
        let told = with(1);
        assert_eq!(told.health(), Health::Degraded);
        assert_eq!(told.reasons()[0].1, "synod rebalance pause --off", "as the node says it");
    }

    #[test]
    fn clocks_that_are_far_apart_are_told_and_by_how_much() {
        let with = |clocks: [u64; 3]| {
            let node = |(id, now_ms)| NodeStatus { now_ms, ..node(id, &[(0, 1, Some(1))], true) };
            answers((1..).zip(clocks).map(node).collect(), false)
        };
        // One of them is of a release that does not tell.
        assert_eq!(with([100_000, 0, 100_900]).health(), Health::Healthy);
        let told = with([100_000, 100_200, 39_000]);
        assert_eq!(told.health(), Health::Degraded);
        let (what, next) = &told.reasons()[0];
        assert_eq!(what, "the clock of node 2 is 61 s ahead of node 3's");
        assert!(next.contains("time service"), "{next}");
    }

    #[test]
    fn one_slow_or_full_disk_is_told_and_where_most_are_full_nothing_is_healthy() {
        let with = |disks: [DiskStatus; 3]| {
            let seen = |id| SeenNode { id, alive: true, client: String::new() };
            let nodes: Vec<SeenNode> = (1..=3).map(seen).collect();
            let node = |(id, disk)| {
                let nodes = nodes.clone();
                NodeStatus { nodes, disk, ..node(id, &[(0, 1, Some(1))], true) }
            };
            answers((1..).zip(disks).map(node).collect(), false)
        };
        let (well, slow) = (DiskStatus::default(), DiskStatus { low: false, slow: true });
        let full = DiskStatus { low: true, slow: false };
        for one in [slow, full] {
            let told = with([well, one, well]);
            assert_eq!(told.health(), Health::Degraded);
            assert_eq!(told.reasons()[0].1, "synod node show 2");
        }
        let told = with([well, full, full]);
        assert_eq!(told.health(), Health::Unhealthy);
        assert!(told.reasons()[0].0.contains("messages are refused"), "{:?}", told.reasons());
    }
}
