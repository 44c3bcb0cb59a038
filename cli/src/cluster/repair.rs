//! `synod shard repair`: shows what would be lost by repairing the shards that have lost their
//! quorum, and carries out the repair.

use std::time::Duration;

use api_types::cluster::{RepairPlan, RepairRequest, RepairedShard, RepairedShardSource};
use common::exit::{CommandResult, Exit};
use common::output::{join_ids, print_table};
use common::{outln, row};

use crate::admin::{admin_client, print_response};
use crate::cluster::args::RepairShardsArgs;
use crate::cluster::wait::poll_until_done;

/// How long the command waits for a repair. The repair continues after the timeout.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3600);

/// Runs `synod shard repair`.
pub(crate) async fn run(args: RepairShardsArgs) -> CommandResult {
    let RepairShardsArgs { admin, remove, accept_loss } = args;
    let cluster = admin_client(&admin)?;
    let request = RepairRequest {
        remove: remove.into_iter().collect(),
        accept_loss: accept_loss.into_iter().collect(),
    };
    let plan = cluster.repair_shards(&request).await?;
    print_response(&admin, &plan, print_plan)?;
    if !plan.started {
        return Ok(Exit::Ok);
    }
    let poll = async || {
        let shards = cluster.list_shards().await?.shards.into_iter();
        let pending: Vec<u32> = shards.filter(|it| it.repairing).map(|it| it.group).collect();
        let progress = format!(
            "repairing shards {}; this takes 25 s, plus the time to read a backup; if that fails, \
             the node's log says why",
            join_ids(&pending)
        );
        Ok(((), (!pending.is_empty()).then_some(progress)))
    };
    poll_until_done(WAIT_TIMEOUT, poll).await?;
    eprintln!("done: every shard serves again; `synod health` shows when all have their replicas");
    Ok(Exit::Ok)
}

fn print_plan(plan: &RepairPlan) {
    if plan.shards.is_empty() {
        return outln!(
            "No shard has lost its quorum to an unreachable node, unless it is being repaired."
        );
    }
    print_table(
        &["shard", "restarts on", "from", "what may be lost"],
        plan.shards.iter().map(describe),
    );
    outln!("");
    outln!(
        "Deletions, suspensions, bans, sign-outs and password changes among the lost writes are \
         undone: repeat them."
    );
    outln!("A lost account that is still a member is suspended; group 0's leader logs each one.");
    outln!(
        "Files whose data was only on the lost nodes are lost, unless the backup restores them."
    );
    outln!("Clients synchronize again, and the event feed's cursors expire.");
    let nodes = comma_separated(plan.lost_nodes.iter());
    if plan.lost_nodes.is_empty() {
        return outln!("The earlier repair has lost its backup; its command starts this plan.");
    }
    if plan.started {
        return outln!("Nodes {nodes} are removed for good.");
    }
    outln!("");
    outln!("Nothing was changed. If one of nodes {nodes} can return, start it: that loses less.");
    outln!("Otherwise, remove them for good and repair the shards:");
    let empty = plan.shards.iter().filter(|shard| shard.source == RepairedShardSource::Empty);
    match comma_separated(empty.map(|shard| shard.group)).as_str() {
        "" => outln!("  synod shard repair --remove {nodes}"),
        empty => {
            outln!("  synod shard repair --remove {nodes} --accept-loss {empty}");
            outln!(
                "If you have a backup elsewhere, first copy it into a running node's backup.dir."
            );
        }
    }
}

fn describe(shard: &RepairedShard) -> Vec<String> {
    let (source, loss) = match shard.source {
        RepairedShardSource::Replica => {
            ("its replica", "the last writes before the failure".to_owned())
        }
        RepairedShardSource::Backup => (
            "its backup",
            format!("all writes after {}", shard.backup_at.as_deref().unwrap_or("it")),
        ),
        RepairedShardSource::Empty => ("nothing", "all its users and conversations".to_owned()),
    };
    row![shard.group, format!("node {}", shard.node), source, loss]
}

fn comma_separated(ids: impl Iterator<Item = impl ToString>) -> String {
    ids.map(|id| id.to_string()).collect::<Vec<_>>().join(",")
}
