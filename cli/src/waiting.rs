//! What the cluster carries out by itself, watched: a line for each step, until it is done or the time is over.

use std::time::Duration;

use client::Operations;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::address::Address;
use crate::args::{Desk, Wait};
use crate::desk::{ask, text};
use crate::exit::{Exit, Failure, Outcome};
use crate::nodes::Nodes;
use crate::status::Answers;
use crate::{operations, talk};

/// The pause between two looks.
const PAUSE: Duration = Duration::from_millis(300);

/// Looks until nothing is open, and tells each change of what is. Whoever does not answer may be the node that goes.
///
/// # Errors
/// When the time is over, or the cluster refuses to be looked at.
pub(crate) async fn watch<T>(
    patience: Duration,
    mut look: impl AsyncFnMut() -> Result<(T, Option<String>), Failure>,
) -> Result<T, Failure> {
    let (until, mut told) = (Instant::now() + patience, None);
    loop {
        let waiting = match look().await {
            Ok((seen, None)) => return Ok(seen),
            Ok((_, Some(waiting))) => waiting,
            Err(failure) if failure.exit == Exit::Unavailable => failure.message,
            Err(failure) => return Err(failure),
        };
        if told.as_ref() != Some(&waiting) {
            eprintln!("{waiting}");
        }
        if Instant::now() > until {
            let problem = format!("the time is over, and it is not done yet: {waiting}");
            return Err(Failure::unavailable(problem));
        }
        told = Some(waiting);
        sleep(PAUSE).await;
    }
}

/// Until a node leads nothing and has no clients.
pub(crate) async fn until_drained(desk: &Desk, node: u64, wait: Wait) -> Outcome {
    let Some(patience) = wait.wait else { return Ok(Exit::Ok) };
    let (cluster, mut nodes) = (ask(desk)?, Nodes::of(desk)?);
    let mut wish = Wish { node, state: "draining", was_seen: false };
    let look = async || -> Result<((), Option<String>), Failure> {
        let known = cluster.get(&["nodes", &node.to_string()]).await;
        known.map_or(Ok(()), |known| wish.must_stand(text(&known, "state")))?;
        let answers = Answers::of_cluster(nodes.standings().await?);
        if answers.living().next().is_none() {
            return Err(Failure::unavailable("no node answers"));
        }
        let shards = answers.shards();
        let led = shards.iter().filter(|(_, (_, leader, _))| *leader == Some(node));
        let led: Vec<u64> = led.map(|(group, _)| u64::from(*group)).collect();
        let itself = answers.living().find(|one| one.node == node);
        let is_heard = answers.living().any(|one| one.sees(node));
        let waits = match (led.is_empty(), itself.map(|one| one.links)) {
            (true, Some(0)) => return Ok(((), None)),
            (true, None) if !is_heard => return Ok(((), None)),
            (true, None) => format!("node {node} does not answer"),
            (true, Some(links)) => format!("node {node} leads nothing and has {links} links"),
            (false, _) => format!("node {node} leads groups {}", list(&led)),
        };
        Ok(((), Some(held(&cluster, waits, &led).await)))
    };
    watch(patience, look).await?;
    eprintln!("done: node {node} leads nothing and has no clients");
    Ok(Exit::Ok)
}

/// The same of the node with this operations port, by its own word. One that hears no other has nobody to wait for.
pub(crate) async fn until_empty(address: &Address, wait: Wait) -> Outcome {
    let Some(patience) = wait.wait else { return Ok(Exit::Ok) };
    let look = async || -> Result<(String, Option<String>), Failure> {
        let status = operations::status(address).await.map_err(Failure::unavailable)?;
        let (node, leads, links) = (status.node, status.leads(), status.links);
        if !status.nodes.iter().any(|other| other.id != node && other.alive) {
            return Ok((format!("node {node} hears no other to send anybody to"), None));
        }
        let waits = format!("node {node} leads {leads} groups and has {links} links");
        let done = format!("node {node} leads nothing and has no clients");
        Ok((done, (leads > 0 || links > 0).then_some(waits)))
    };
    eprintln!("done: {}", watch(patience, look).await?);
    Ok(Exit::Ok)
}

/// Until a node that leaves, or is replaced, is forgotten.
pub(crate) async fn until_forgotten(desk: &Desk, node: u64, wait: Wait) -> Outcome {
    let Some(patience) = wait.wait else { return Ok(Exit::Ok) };
    let cluster = ask(desk)?;
    let mut wish = Wish { node, state: "leaving", was_seen: false };
    let look = async || -> Result<((), Option<String>), Failure> {
        let all = cluster.get(&["nodes"]).await.map_err(|e| talk::call(&e))?;
        let mut nodes = all["nodes"].as_array().into_iter().flatten();
        let Some(known) = nodes.find(|one| one["node"] == node) else { return Ok(((), None)) };
        wish.must_stand(text(known, "state"))?;
        let shards: Vec<u64> =
            known["votes"].as_array().into_iter().flatten().filter_map(Value::as_u64).collect();
        let votes = shards.len() + usize::from(known["council"] == true);
        let waits = match (text(known, "state"), votes) {
            ("leaving", 0) => format!("node {node} goes when its clients and files are elsewhere"),
            ("leaving", votes) => format!("node {node} votes in {votes} groups"),
            (state, _) => format!("node {node} is {state}: it does not leave yet"),
        };
        Ok(((), Some(held(&cluster, waits, &shards).await)))
    };
    watch(patience, look).await?;
    eprintln!("done: node {node} is forgotten");
    Ok(Exit::Ok)
}

/// Until `node` leads a shard.
pub(crate) async fn until_led(desk: &Desk, shard: u32, node: u64, wait: Wait) -> Outcome {
    let Some(patience) = wait.wait else { return Ok(Exit::Ok) };
    let (cluster, name) = (ask(desk)?, shard.to_string());
    let look = async || -> Result<((), Option<String>), Failure> {
        let shown = cluster.get(&["shards", &name]).await.map_err(|e| talk::call(&e))?;
        let waits = match shown["leader"].as_u64() {
            Some(leader) if leader == node => None,
            Some(leader) => Some(format!("node {leader} leads shard {shard}")),
            None => Some(format!("nobody leads shard {shard}")),
        };
        Ok(((), waits))
    };
    watch(patience, look).await?;
    eprintln!("done: node {node} leads shard {shard}");
    Ok(Exit::Ok)
}

/// The state that a node was to have.
struct Wish {
    node: u64,
    state: &'static str,
    /// Not every node hears of it at once.
    was_seen: bool,
}

impl Wish {
    /// Ends the waiting when another operator has taken the wish back: nothing would ever come of it.
    fn must_stand(&mut self, now: &str) -> Result<(), Failure> {
        self.was_seen |= now == self.state;
        if !self.was_seen || now != "ready" {
            return Ok(());
        }
        let Wish { node, state, .. } = self;
        let why = format!("node {node} was {state} and is ready again: `synod audit ls` says who");
        Err(Failure::new(Exit::Rejected, why))
    }
}

/// What is waited for, and what an operator has to do first if moves are paused, or one of `shards` is frozen.
async fn held(cluster: &Operations, mut waits: String, shards: &[u64]) -> String {
    if let Some(paused) = paused(cluster).await {
        waits = format!("{waits}; {paused}");
    }
    let all = cluster.get(&["shards"]).await.unwrap_or_default();
    let frozen = all["shards"].as_array().into_iter().flatten().filter(|one| one["frozen"] == true);
    let groups = frozen.filter_map(|one| one["group"].as_u64());
    match groups.filter(|group| shards.contains(group)).min() {
        Some(group) => {
            format!("{waits}; shard {group} is frozen: synod shard freeze {group} --off")
        }
        None => waits,
    }
}

fn list(groups: &[u64]) -> String {
    groups.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

/// Why nothing moves, if an operator holds it. Whoever cannot find out says nothing of it.
pub(crate) async fn paused(cluster: &Operations) -> Option<&'static str> {
    let settings = cluster.get(&["settings"]).await.ok()?;
    (settings["rebalance"] == false).then_some("moves are paused: synod rebalance pause --off")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_waits_for_what_somebody_else_has_taken_back() {
        let wish = || Wish { node: 3, state: "leaving", was_seen: false };
        let mut replaced = wish();
        for state in ["lost", "ready", "leaving", "leaving"] {
            assert_eq!(replaced.must_stand(state), Ok(()), "nobody has come for it before");
        }
        let kept = replaced.must_stand("ready").expect_err("it stays");
        assert_eq!(kept.exit, Exit::Rejected, "{kept}");
        assert_eq!(wish().must_stand("draining"), Ok(()));
    }
}
