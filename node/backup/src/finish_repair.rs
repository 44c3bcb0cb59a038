//! The last step of repairing lost shards in a running cluster: fixes the references between the
//! repaired shards and the other shards.
//!
//! A repair may reset a shard to an earlier state, which can break these references. For example, a
//! conversation may have a member whose account was lost. This step runs on the metadata group's
//! leader. It uses only ordinary idempotent commands, so a new leader simply starts it again.

use std::time::Duration;

use chat::{AssetCommand, ChangeNumber, Timestamp, UserCommand};
use cluster_config::{ClusterConfig, Command, Repair, Slot};
use futures::future::try_join_all;
use proto::Problem;
use shard::meta::MetaClient;
use shard::problems;
use shard::read::query::{Recency, Shards};
use shard::read::references::{ListReferences, Reference};
use shard::routing::proposals::{propose, propose_to_user};
use tokio::time::sleep;

use crate::BackupService;

/// How often to check whether there is a repair to finish. A repair can be finished once all of its
/// shards are running.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The assumed maximum difference between the clocks of two leaders.
///
/// A repaired shard restarts no sooner than `MembershipLease::FENCING_DELAY` after the repair
/// began, and that delay is more than twice this value. So even with skewed clocks, messages from
/// before the repair have timestamps below `started_at_ms + CLOCK_SKEW_MAX_MS`, and messages from
/// after the restart have timestamps above it.
const CLOCK_SKEW_MAX_MS: u64 = 10_000;
/// How many references are fixed concurrently.
const CONCURRENCY: usize = 64;

/// Finishes each repair while this node leads the metadata group. Never returns.
pub async fn finish_repairs(meta: MetaClient, shards: Shards, backups: BackupService) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let config = meta.config();
        if !config.is_repairing() || !meta.is_leader() {
            continue;
        }
        if let Err(problem) = reconcile_references(&config, &shards).await {
            tracing::debug!(detail = problem.detail, "a repair waits for a shard");
            continue;
        }
        let finish = Command::FinishRepair { history_epoch: config.history_epoch };
        if meta.propose("system", &finish).await.is_ok() {
            // The repair has started a new history epoch. The log archive cannot continue across
            // history epochs, so take a full backup.
            backups.start_unless_failing();
        }
    }
}

async fn reconcile_references(config: &ClusterConfig, shards: &Shards) -> Result<(), Problem> {
    // Make sure that every shard is serving again. These read barriers fail until then.
    for shard in config.shards.values() {
        let barrier = shards.router().read_barrier(shard.slots.start).await;
        barrier.map_err(|error| problems::from_route(&error))?;
    }
    let is_repaired = |slot: u16| repair_of(config, slot).is_some();
    let mut next = ListReferences::from_slot(0);
    while let Some(query) = next {
        let page = shards.query_with(Recency::Linearizable, query).await?;
        next = page.next;
        let mut references = page.references;
        references.retain(|reference| reference.slots().into_iter().any(is_repaired));
        references.dedup();
        for chunk in references.chunks(CONCURRENCY) {
            try_join_all(
                chunk.iter().cloned().map(|reference| reconcile(config, shards, reference)),
            )
            .await?;
        }
    }
    Ok(())
}

fn repair_of(config: &ClusterConfig, slot: u16) -> Option<Repair> {
    config.shards[&config.shard_of(Slot(slot))].repair
}

/// Fixes one reference. A refused command, for example because the user is deleted, is not an
/// error: a retry would be refused too.
async fn reconcile(
    config: &ClusterConfig,
    shards: &Shards,
    reference: Reference,
) -> Result<(), Problem> {
    let router = shards.router();
    match reference {
        Reference::Member(user, conversation, to) => {
            if shards.user(&user).await?.is_none() {
                // The member's account was lost, so create a suspended one with the same id.
                // Otherwise anyone could register the id and read the conversation.
                tracing::warn!(%user, "a repair has lost this account; it is now suspended");
                propose_to_user(router, &user, &UserCommand::CreateSuspended).await?;
            }
            // This command adds the conversation to the user's list if the entry is missing, and
            // leaves an existing entry as it is. If the user is deleted, it instead restarts their
            // removal from conversations.
            let add = UserCommand::AddToList {
                conversation,
                to,
                joined: ChangeNumber(0),
                is_unsolicited: false,
                adder: None,
            };
            propose_to_user(router, &user, &add).await?;
            activate(shards, conversation).await?;
        }
        // The entry in the user's conversation list may hold a summary of the conversation's state.
        // After the repair, that summary may be older or newer than the conversation, so discard
        // it.
        Reference::ListEntry(user, conversation) => {
            propose_to_user(router, &user, &UserCommand::DiscardSummary { conversation }).await?;
            activate(shards, conversation).await?;
        }
        Reference::DeliveryCursor(user, conversation, seq) => {
            let Some(repair) = repair_of(config, conversation.slot()) else { return Ok(()) };
            // If the user's delivery cursor is beyond the end of the restored conversation, move it
            // back.
            //
            // Use the conversation's last seq from before the shard restarted, not its current one.
            // The repaired shard is already accepting new messages, and the cursor must not skip
            // those.
            let restarted_after = Timestamp(repair.started_at_ms + CLOCK_SKEW_MAX_MS);
            let last_seq = shards.last_seq_before(conversation, restarted_after).await?;
            if seq > last_seq {
                let rewind = UserCommand::Rewind { conversation, last_seq };
                propose_to_user(router, &user, &rewind).await?;
            }
        }
        Reference::Attachment(id, conversation) => {
            let asset = shards.asset(id).await?;
            if let Some(asset) = asset.filter(|asset| !asset.grants.contains_key(&conversation)) {
                let grant_epoch = shards.grant_epoch(conversation).await?;
                let grant = AssetCommand::Grant { conversation, by: asset.owner, grant_epoch };
                propose(router, id.slot(), proto::encode_asset_command(id, &grant)).await?;
            }
        }
    }
    Ok(())
}

/// Makes a conversation mark its entry in every member's conversation list as live.
///
/// For a live entry, requests read the conversation itself. They do not use the summary of the
/// conversation that the entry stores, which may be out of date.
async fn activate(shards: &Shards, id: chat::ConversationId) -> Result<(), Problem> {
    let command = proto::Command::SetActivity { id, step: proto::ActivityStep::Activate };
    propose(shards.router(), id.slot(), command.encode()).await.map(drop)
}
