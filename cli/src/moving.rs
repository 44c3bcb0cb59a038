//! `node drain|undrain|decommission|replace|release-reserve`, `shard show|explain|transfer|freeze|split`, `rebalance …`:
//! who votes where, and what a node makes of its disk. The cluster plans and carries out; these verbs say what is wished
//! and show what comes of it.

use std::path::Path;

use client::CallError;
use node::{SystemClock, identity};
use serde_json::{Value, json};

use crate::args::Desk;
use crate::args::{
    ChangeNode, Decommission, DrainNode, FreezeShard, OneShard, Rebalance, ReleaseReserve,
    ReplaceNode, SplitShard, TransferShard, Wait,
};
use crate::desk::{ask, ask_knowing, fields, show, text};
use crate::exit::{Exit, Failure, Outcome};
use crate::{nodes, operations, start, talk, waiting};

/// `synod node drain`.
pub(crate) async fn drain(args: DrainNode) -> Outcome {
    let DrainNode { desk, node, config, dry_run, wait } = args;
    if let Some(file) = config {
        return drain_here(&desk, &file, wait).await;
    }
    let change = ChangeNode { desk, node: node.expect("required without a file"), dry_run };
    set_state(&change, "draining", None).await?;
    waiting::until_drained(&change.desk, change.node, wait).await
}

/// Drains the node of `file`, which runs here, for as long as it does.
async fn drain_here(desk: &Desk, file: &Path, wait: Wait) -> Outcome {
    let config = start::load(file)?;
    let vouched = identity::vouch_for_drain(&config, &SystemClock);
    let vouched = vouched.map_err(|error| start::unknown(&error))?;
    let address = config.listen.operations.into();
    let done = operations::drain(&address, &vouched).await?;
    show(desk, &done, |done| say!("node {} is draining until it starts again", done["node"]))?;
    waiting::until_empty(&address, wait).await
}

/// `synod node undrain`.
pub(crate) async fn undrain(args: ChangeNode) -> Outcome {
    set_state(&args, "ready", Some("draining")).await
}

/// `synod node decommission`.
pub(crate) async fn decommission(args: Decommission) -> Outcome {
    let Decommission { change, undo, wait } = args;
    if undo {
        return set_state(&change, "ready", Some("leaving")).await;
    }
    set_state(&change, "leaving", None).await?;
    nodes::learn(&change.desk).await;
    waiting::until_forgotten(&change.desk, change.node, wait).await
}

/// Has a node be in another state; with `from` only that is taken back, and not what another operator has begun since.
async fn set_state(args: &ChangeNode, state: &str, from: Option<&str>) -> Outcome {
    let ChangeNode { desk, node, dry_run } = args;
    let body = json!({ "state": state, "from": from, "dryRun": dry_run });
    let (cluster, node) = (ask(desk)?, node.to_string());
    let done = cluster.post(&["nodes", &node, "state"], body).await.map_err(|e| talk::call(&e))?;
    let paused = match done["moves"] == json!([]) {
        true => None,
        false => waiting::paused(&cluster).await,
    };
    show(desk, &done, |done| {
        let would = if *dry_run { "would be" } else { "is" };
        say!("node {node} {would} {}", text(done, "state"));
        moves(&done["moves"]);
        if let Some(paused) = paused {
            say!("{paused}");
        }
        match done["votersAfter"].as_u64() {
            Some(1) => say!(
                "in the end a shard has one voter, and is lost with its disk: bring in another \
                 node (`synod node join-token`)"
            ),
            _ => say!("in the end each shard has {} voters or more", done["votersAfter"]),
        }
    })
}

/// `synod node replace`: a token for the node that takes the place of another.
pub(crate) async fn replace(args: ReplaceNode) -> Outcome {
    let ReplaceNode { desk, node, dry_run, wait } = args;
    let cluster = ask_knowing(&desk, dry_run.then_some("join-tokens.dryRun")).await?;
    let body = json!({ "uses": 1, "replaces": node, "dryRun": dry_run });
    let made = cluster.post(&["join-tokens"], body).await.map_err(|e| talk::call(&e))?;
    show(&desk, &made, |made| {
        if dry_run {
            say!("node {node} can be replaced: it would leave when another has come in for it");
            return;
        }
        say!("On the new machine, with an empty data folder, within 24 hours:");
        say!("   synod start --config node.toml --join {}", text(made, "token"));
        say!("Node {node} leaves when it has come in; its number is not used again.");
    })?;
    nodes::learn(&desk).await;
    waiting::until_forgotten(&desk, node, wait).await
}

/// `synod node release-reserve`.
pub(crate) async fn release_reserve(args: ReleaseReserve) -> Outcome {
    let ReleaseReserve { desk, node, dry_run } = args;
    let cluster = ask_knowing(&desk, dry_run.then_some("reserve.dryRun")).await?;
    let body = json!({ "dryRun": dry_run });
    let done = cluster.post(&["nodes", &node.to_string(), "reserve"], body).await;
    show(&desk, &done.map_err(|e| talk::call(&e))?, |done| {
        if done["wasLow"] == true && dry_run {
            say!("node {node} would have room again, until half of what it keeps free is gone");
        } else if done["wasLow"] == true {
            say!("node {node} has room again, until half of what it kept free is gone");
            say!(
                "make room meanwhile: `synod node show {node}`, and the page of the alert SynodDiskLow"
            );
        } else {
            say!("the disk of node {node} has room: nothing was kept from messages");
        }
    })
}

/// `synod shard show`.
pub(crate) async fn shard(args: OneShard) -> Outcome {
    let shard = args.shard.to_string();
    let shown = ask(&args.desk)?.get(&["shards", &shard]).await.map_err(|e| talk::call(&e))?;
    show(&args.desk, &shown, fields)
}

/// `synod shard explain`.
pub(crate) async fn explain(args: OneShard) -> Outcome {
    let shard = args.shard.to_string();
    let asked = ask(&args.desk)?.get(&["shards", &shard, "explanation"]).await;
    let explained = asked.map_err(|e| talk::call(&e))?;
    show(&args.desk, &explained, |explained| {
        say!("shard {shard} is {}: {}", text(explained, "health"), text(explained, "verdict"));
        for sentence in explained["evidence"].as_array().into_iter().flatten() {
            say!("  {}", sentence.as_str().unwrap_or_default());
        }
        match explained["next"].as_str() {
            Some(next) => say!("next: {next}"),
            None => say!("nothing has to be done"),
        }
    })?;
    Ok(match explained["health"].as_str() {
        Some("down") => Exit::Unhealthy,
        Some("degraded") => Exit::Degraded,
        _ => Exit::Ok,
    })
}

/// `synod shard transfer`.
pub(crate) async fn transfer(args: TransferShard) -> Outcome {
    let TransferShard { desk, shard, to, dry_run, wait } = args;
    change_shard(&desk, shard, json!({ "leader": to, "dryRun": dry_run })).await?;
    waiting::until_led(&desk, shard, to, wait).await
}

/// `synod shard freeze`.
pub(crate) async fn freeze(args: FreezeShard) -> Outcome {
    change_shard(&args.desk, args.shard, json!({ "frozen": !args.off })).await
}

/// `synod shard split`.
pub(crate) async fn split(args: SplitShard) -> Outcome {
    let SplitShard { desk, shard, slots, dry_run } = args;
    let (cluster, shard) = (ask(&desk)?, shard.to_string());
    let path = ["shards", shard.as_str(), "split"];
    let mut wish = json!({ "dryRun": dry_run });
    if let Some((first, last)) = slots {
        (wish["firstSlot"], wish["lastSlot"]) = (first.into(), last.into());
    } else if !dry_run {
        // Slots that are named are split off once, however often that is asked. The upper half is another one each time.
        let foreseen = cluster.post(&path, json!({ "dryRun": true })).await;
        let foreseen = foreseen.map_err(|e| talk::call(&e))?;
        let half = &foreseen["after"][1]["slots"];
        let last = half[1].as_u64().unwrap_or_default().saturating_sub(1);
        (wish["firstSlot"], wish["lastSlot"]) = (half[0].clone(), last.into());
    }
    let asked = cluster.post(&path, wish.clone()).await;
    let split = asked.map_err(|error| match slots.is_none() && !dry_run {
        true => unsettled(&error, &shard, &wish),
        false => talk::call(&error),
    })?;
    show(&desk, &split, |split| {
        let verb = match (split["changed"] == false, dry_run) {
            (true, _) => "was already",
            (false, true) => "would be",
            (false, false) => "is being",
        };
        say!("shard {shard} {verb} split; in the end:");
        for one in split["after"].as_array().into_iter().flatten() {
            let end = one["slots"][1].as_u64().unwrap_or_default();
            let (group, first, last) = (&one["group"], &one["slots"][0], end.saturating_sub(1));
            say!("  shard {group}: slots {first} to {last} on nodes {}", list(&one["voters"]));
        }
    })
}

/// Why the upper half of a shard was not split off. The command that was typed would begin with another half.
fn unsettled(error: &CallError, shard: &str, wish: &Value) -> Failure {
    let CallError::Unknown(_) = error else { return talk::call(error) };
    let (first, last) = (&wish["firstSlot"], &wish["lastSlot"]);
    let again = format!("`synod shard split {shard} --slots {first}-{last}` asks for the same");
    Failure::new(Exit::Partial, format!("{error}; it may have been done: {again}"))
}

async fn change_shard(desk: &Desk, shard: u32, body: Value) -> Outcome {
    let foresees = body["dryRun"] == true;
    let cluster = ask_knowing(desk, foresees.then_some("shards.dryRun")).await?;
    let asked = cluster.patch(&["shards", &shard.to_string()], body).await;
    show(desk, &asked.map_err(|e| talk::call(&e))?, fields)
}

/// `synod rebalance …`.
pub(crate) async fn rebalance(args: Rebalance) -> Outcome {
    match args {
        Rebalance::Plan(desk) => {
            let plan = ask(&desk)?.get(&["plan"]).await.map_err(|e| talk::call(&e))?;
            show(&desk, &plan, |plan| {
                moves(&plan["moves"]);
                if plan["moves"] != json!([]) {
                    say!("to begin with these: synod rebalance apply --epoch {}", plan["epoch"]);
                }
            })
        }
        Rebalance::Apply { desk, epoch } => {
            let cluster = ask_knowing(&desk, epoch.map(|_| "plan.epoch")).await?;
            let asked = cluster.post(&["plan"], json!({ "epoch": epoch })).await;
            show(&desk, &asked.map_err(|e| talk::call(&e))?, |done| moves(&done["moves"]))
        }
        Rebalance::Status(desk) => {
            let plan = ask(&desk)?.get(&["plan"]).await.map_err(|e| talk::call(&e))?;
            show(&desk, &plan, |plan| {
                let goes = plan["rebalance"] == true;
                say!("moves {}", if goes { "begin by themselves" } else { "are paused" });
                say!("under way:");
                moves(&plan["moving"]);
                say!("to come:");
                moves(&plan["moves"]);
            })
        }
        Rebalance::Pause { desk, off } => {
            let asked = ask(&desk)?.patch(&["settings"], json!({ "rebalance": off })).await;
            show(&desk, &asked.map_err(|e| talk::call(&e))?, |settings| {
                let goes = settings["rebalance"] == true;
                say!("moves {}", if goes { "begin by themselves" } else { "are paused" });
            })
        }
    }
}

fn list(nodes: &Value) -> String {
    let nodes = nodes.as_array().into_iter().flatten();
    nodes.map(Value::to_string).collect::<Vec<_>>().join(", ")
}

/// One line for each move.
fn moves(moves: &Value) {
    let moves: Vec<&Value> = moves.as_array().into_iter().flatten().collect();
    if moves.is_empty() {
        say!("  nothing moves");
    }
    for one in moves {
        match one["forget"].as_u64() {
            Some(node) => say!("  node {node} is forgotten"),
            None => {
                say!("  shard {}: {} -> {}", one["group"], list(&one["from"]), list(&one["to"]))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_does_not_know_whether_a_shard_was_halved_is_told_what_may_be_repeated() {
        let wish = json!({ "dryRun": false, "firstSlot": 3584, "lastSlot": 4095 });
        let lost = unsettled(&CallError::Unknown("no answer".to_owned()), "4", &wish);
        assert_eq!(lost.exit, Exit::Partial, "to repeat what was typed is not safe");
        assert!(lost.message.contains("synod shard split 4 --slots 3584-4095"), "{lost}");
        let away = CallError::Unavailable("nobody listens".to_owned());
        assert_eq!(unsettled(&away, "4", &wish).exit, Exit::Unavailable, "nothing was done");
    }
}
