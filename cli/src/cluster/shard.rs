//! `synod shard show|explain|transfer|freeze|split`. `shard ls` is in the `status` module.
//!
//! The commands that change a shard only set its desired state, and the cluster carries it out.

use api_types::cluster::{
    ChangeShardRequest, GroupHealth, ShardPlacement, ShardResponse, SplitShardRequest,
};
use common::exit::{CommandResult, Exit, Failure};
use common::output::{format_bytes, join_ids, or_dash, print_table};
use common::{outln, row};
use synod_client::RestError;

use crate::admin::{AdminArgs, admin_client, print_response};
use crate::cluster::args::{FreezeShardArgs, ShardArgs, SplitShardArgs, TransferShardArgs};
use crate::cluster::status::format_lag;
use crate::cluster::wait;

/// Runs `synod shard show`.
pub(crate) async fn show_shard(args: ShardArgs) -> CommandResult {
    let response = admin_client(&args.admin)?.shard(args.shard).await?;
    print_response(&args.admin, &response, print_shard)
}

fn print_shard(ShardResponse { shard, dry_run }: &ShardResponse) {
    let range = |[first, end]: [u16; 2]| format!("{first} to {}", end.saturating_sub(1));
    let mut rows = vec![
        row!["shard", shard.group],
        row!["slots", shard.slots.map_or("none (metadata group)".to_owned(), range)],
        row!["size", format_bytes(shard.size_bytes.map(|bytes| bytes as f64))],
        row!["leader", join_ids(shard.leader.as_slice())],
        row!["term", shard.term],
        row!["applied index", or_dash(shard.applied)],
        row!["current voters", join_ids(&shard.voters_in_force)],
        row!["configured voters", join_ids(&shard.voters)],
        row!["learners", join_ids(&shard.learners)],
        row!["entries behind", format_lag(shard.lag.iter().map(|lag| (lag.node, lag.entries)))],
        row!["frozen", if shard.frozen { "yes" } else { "no" }],
    ];
    rows.extend(shard.moving.as_ref().map(|voters| row!["moving to voters", join_ids(voters)]));
    rows.extend(shard.repairing.then(|| row!["repair", "in progress"]));
    rows.extend(shard.parent.map(|parent| row!["split from shard", parent]));
    if let Some(split) = &shard.splitting {
        rows.push(row![
            "splitting",
            format!("slots {} into shard {}", range(split.slots), split.to)
        ]);
    }
    print_table(&[], rows);
    if *dry_run == Some(true) {
        outln!("dry run: nothing was changed");
    }
}

/// Runs `synod shard explain`. The exit code reflects the shard's health.
pub(crate) async fn explain_shard(args: ShardArgs) -> CommandResult {
    let explanation = admin_client(&args.admin)?.explain_shard(args.shard).await?;
    print_response(&args.admin, &explanation, |explanation| {
        let health = match explanation.health {
            GroupHealth::Good => "healthy",
            GroupHealth::Degraded => "degraded",
            GroupHealth::Down => "unavailable",
        };
        match explanation.verdict.as_str() {
            "healthy" => outln!("shard {} is {health}", args.shard),
            verdict => outln!("shard {} is {health} ({verdict})", args.shard),
        }
        for sentence in &explanation.evidence {
            outln!("  {sentence}");
        }
        match &explanation.next {
            Some(next) => outln!("next step: {next}"),
            None => outln!("no action is needed"),
        }
    })?;
    Ok(match explanation.health {
        GroupHealth::Down => Exit::Unhealthy,
        GroupHealth::Degraded => Exit::Degraded,
        GroupHealth::Good => Exit::Ok,
    })
}

/// Runs `synod shard transfer`.
pub(crate) async fn transfer_shard(args: TransferShardArgs) -> CommandResult {
    let TransferShardArgs { admin, shard, to, dry_run, wait } = args;
    let request = ChangeShardRequest { leader: Some(to), frozen: None, dry_run };
    change_shard(&admin, shard, &request).await?;
    wait::until_leader(&admin, shard, to, wait).await
}

/// Runs `synod shard freeze`.
pub(crate) async fn freeze_shard(args: FreezeShardArgs) -> CommandResult {
    let request = ChangeShardRequest { frozen: Some(!args.off), ..Default::default() };
    change_shard(&args.admin, args.shard, &request).await
}

async fn change_shard(
    admin: &AdminArgs,
    shard: u32,
    request: &ChangeShardRequest,
) -> CommandResult {
    let cluster = admin_client(admin)?;
    print_response(admin, &cluster.change_shard(shard, request).await?, print_shard)
}

/// Runs `synod shard split`.
pub(crate) async fn split_shard(args: SplitShardArgs) -> CommandResult {
    let SplitShardArgs { admin, shard, slots, dry_run } = args;
    let cluster = admin_client(&admin)?;
    let mut upper_half = None;
    if slots.is_none() && !dry_run {
        // Use a dry run to find out which slots make up the upper half of the shard, and then
        // request exactly those. Splitting off explicit slots is idempotent, whereas retrying a
        // request without slots would halve the shard again.
        let preview = SplitShardRequest { dry_run: true, ..Default::default() };
        let [_, new_shard] = cluster.split_shard(shard, &preview).await?.after;
        upper_half = Some(inclusive_slots(&new_shard));
    }
    let (first_slot, last_slot) = slots.or(upper_half).unzip();
    let request = SplitShardRequest { first_slot, last_slot, dry_run };
    let split = cluster.split_shard(shard, &request).await.map_err(|error| match upper_half {
        Some((first, last)) => split_failure(error, shard, first, last),
        None => error.into(),
    })?;
    print_response(&admin, &split, |split| {
        let verb = match (split.changed, dry_run) {
            (false, _) => "was already",
            (true, true) => "would be",
            (true, false) => "is being",
        };
        outln!("shard {shard} {verb} split into:");
        for part in &split.after {
            let (first, last) = inclusive_slots(part);
            let voters = join_ids(&part.voters);
            outln!("  shard {}: slots {first} to {last} on nodes {voters}", part.group);
        }
    })
}

/// Returns the first and the last slot of a shard.
fn inclusive_slots(shard: &ShardPlacement) -> (u16, u16) {
    let [first, end] = shard.slots;
    (first, end.saturating_sub(1))
}

/// Maps the error of a split without `--slots`. If the outcome is unknown, the message gives the
/// idempotent command to retry with, because repeating the original command could halve the shard
/// again.
fn split_failure(error: RestError, shard: u32, first: u16, last: u16) -> Failure {
    let RestError::Unknown(_) = error else { return error.into() };
    let retry_hint =
        format!("retry safely with `synod shard split {shard} --slots {first}-{last}`");
    Failure::new(Exit::Partial, format!("{error}; the split may have taken effect: {retry_hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_with_unknown_outcome_suggests_an_idempotent_retry() {
        let failure = split_failure(RestError::Unknown("no answer".to_owned()), 4, 3584, 4095);
        assert_eq!(failure.exit, Exit::Partial, "repeating the original command is not safe");
        assert!(failure.message.contains("synod shard split 4 --slots 3584-4095"), "{failure}");
        let unavailable = RestError::Unavailable("connection refused".to_owned());
        assert_eq!(
            split_failure(unavailable, 4, 3584, 4095).exit,
            Exit::Unavailable,
            "the request had no effect"
        );
    }
}
