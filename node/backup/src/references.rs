//! The last step of a repair in place: mends the references between the repaired shards, which may
//! have gone back in time, and the others. It runs on the metadata group's leader, with ordinary
//! idempotent commands, so a new leader simply starts it again.

use std::time::Duration;

use chat::{AccountUpdate, AssetCommand, ChangeNumber, Seq, UserCommand};
use cluster_config::{ClusterConfig, Command, Slot};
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
        if let Err(problem) = mend_all(&config, &shards).await {
            tracing::debug!(detail = problem.detail, "a repair waits for a shard");
            continue;
        }
        let finish = Command::FinishRepair { history_epoch: config.history_epoch };
        if meta.propose("system", &finish).await.is_ok() {
            // The log archive ends where the shards were lost.
            backups.start_unless_failing();
        }
    }
}

async fn mend_all(config: &ClusterConfig, shards: &Shards) -> Result<(), Problem> {
    for shard in config.shards.values() {
        let barrier = shards.router().read_barrier(shard.slots.start).await;
        barrier.map_err(|error| problems::from_route(&error))?;
    }
    let is_repaired = |slot: u16| config.shards[&config.shard_of(Slot(slot))].repair.is_some();
    let mut next = ListReferences::from_slot(0);
    while let Some(query) = next {
        let mut references;
        (references, next) = shards.query_with(Recency::Linearizable, query).await?;
        references.retain(|reference| reference.slots().into_iter().any(is_repaired));
        references.dedup();
        for chunk in references.chunks(CONCURRENCY) {
            try_join_all(chunk.iter().cloned().map(|reference| mend(shards, reference))).await?;
        }
    }
    Ok(())
}

/// A refusal is final, such as that of a full conversation list, and so is not an error.
async fn mend(shards: &Shards, reference: Reference) -> Result<(), Problem> {
    let router = shards.router();
    match reference {
        Reference::Member(user, conversation, to) => {
            if shards.user(&user).await?.is_none() {
                // Otherwise anyone could register the id and read the conversation.
                tracing::warn!(%user, "a repair has lost this account; it is now suspended");
                let update = AccountUpdate::default();
                let create = UserCommand::Provision { application_issuer: None, update };
                propose_to_user(router, &user, &create).await?;
                propose_to_user(router, &user, &UserCommand::Suspend { suspended: true }).await?;
            }
            // For a deleted user, this requests the cleanup again.
            let add = UserCommand::AddToList { conversation, to, joined: ChangeNumber(0) };
            propose_to_user(router, &user, &add).await?;
        }
        Reference::Position(user, conversation, seq) => {
            let last_seq = shards.head(conversation).await?.map_or(Seq(0), |head| head.last_seq);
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
