//! The last step of a repair in place: mends the references between the repaired shards, which may
//! have gone back in time, and the others. It runs on the metadata group's leader, with ordinary
//! idempotent commands, so a new leader simply starts it again.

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

/// How often to check for a repair whose shards are all running.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most that the clocks of two leaders may differ. A repair waits more than twice as long.
const CLOCK_SKEW_MAX_MS: u64 = 10_000;
/// How many references are mended concurrently.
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
            // The log archive cannot continue across history epochs, so take a full backup.
            backups.start_unless_failing();
        }
    }
}

async fn reconcile_references(config: &ClusterConfig, shards: &Shards) -> Result<(), Problem> {
    // Fails until every shard serves.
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

/// A refusal is final, such as that of a deleted user, and so is not an error.
async fn reconcile(
    config: &ClusterConfig,
    shards: &Shards,
    reference: Reference,
) -> Result<(), Problem> {
    let router = shards.router();
    match reference {
        Reference::Member(user, conversation, to) => {
            if shards.user(&user).await?.is_none() {
                // Otherwise anyone could register the id and read the conversation.
                tracing::warn!(%user, "a repair has lost this account; it is now suspended");
                propose_to_user(router, &user, &UserCommand::CreateSuspended).await?;
            }
            // Restores the list entry, and leaves an existing one as it is. For a deleted user, this
            // instead restarts their removal from conversations.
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
        // The list's summary may be of another age than the conversation.
        Reference::ListEntry(user, conversation) => {
            propose_to_user(router, &user, &UserCommand::DiscardSummary { conversation }).await?;
            activate(shards, conversation).await?;
        }
        Reference::DeliveryCursor(user, conversation, seq) => {
            let Some(repair) = repair_of(config, conversation.slot()) else { return Ok(()) };
            // The shard serves already, and the messages since its restart must not be skipped.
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

/// Has a conversation wake the entries of all its members, whose summaries may be out of date.
async fn activate(shards: &Shards, id: chat::ConversationId) -> Result<(), Problem> {
    let command = proto::Command::SetActivity { id, step: proto::ActivityStep::Activate };
    propose(shards.router(), id.slot(), command.encode()).await.map(drop)
}
