//! Reads asset records and quota charges from whichever node holds their shard.
//!
//! Invariant: an asset counts as absent only if a linearizable read finds no record. If a shard
//! does not answer, nothing may be concluded about its assets.

use chat::{Asset, AssetId, Holder, UserId};
use proto::Problem;
use serde::{Deserialize, Serialize};
use shard::read::history::batch::{KeyRead, read_each};
use shard::read::query::{LocalShard, Query, QueryError, Recency};
use shard::state::ShardReader;
use store::StoreError;

use super::AssetService;

/// Maximum number of ids in one answer to [`ListUploads`]: 1 MiB.
const UPLOADS_PER_PAGE: usize = 1 << 16;

/// Reads an asset's record.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadRecord {
    id: AssetId,
}

impl Query for ReadRecord {
    const NAME: &'static str = "asset_record";
    type Output = Option<Asset>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<Asset>, QueryError> {
        Ok(shard.asset(self.id)?)
    }
}

/// Where an asset's record says that its data is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Location {
    NoRecord,
    Nodes,
    ObjectStore,
}

/// Reads the [`Location`] of assets.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Locate {}

impl KeyRead for Locate {
    const NAME: &'static str = "locate_assets";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = 256;
    type Key = AssetId;
    type Value = Location;

    fn slot(&self, id: &AssetId) -> u16 {
        id.slot()
    }

    fn read(&self, replica: &ShardReader, id: &AssetId) -> Result<Location, StoreError> {
        Ok(match replica.asset(*id)? {
            None => Location::NoRecord,
            Some(asset) if asset.holders.contains(&Holder::STORE) => Location::ObjectStore,
            Some(_) => Location::Nodes,
        })
    }
}

/// A query for the ids of the assets that count against the quota of `owner`. It returns the ids
/// greater than `after`, in ascending order.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListUploads {
    owner: UserId,
    after: Option<AssetId>,
}

impl Query for ListUploads {
    const NAME: &'static str = "list_uploads";
    const IS_BACKGROUND: bool = true;
    type Output = Vec<AssetId>;

    fn slot(&self) -> u16 {
        self.owner.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Vec<AssetId>, QueryError> {
        let mut charges = shard.asset_charges_in_slot(self.owner.slot())?;
        charges.retain(|(user, id, _)| *user == self.owner && Some(*id) > self.after);
        let mut ids: Vec<AssetId> = charges.into_iter().map(|(_, id, _)| id).collect();
        ids.sort_unstable();
        ids.truncate(UPLOADS_PER_PAGE);
        Ok(ids)
    }
}

impl AssetService {
    /// Returns the record of an asset as of a linearizable read.
    pub async fn current_record(&self, id: AssetId) -> Result<Option<Asset>, Problem> {
        self.deps.shards.query_with(Recency::Linearizable, ReadRecord { id }).await
    }

    /// Returns the ids of the assets that are charged to `owner`.
    pub async fn uploads_of(&self, owner: &UserId) -> Result<Vec<AssetId>, Problem> {
        let mut ids = Vec::new();
        loop {
            let query = ListUploads { owner: owner.clone(), after: ids.last().copied() };
            let page = self.deps.shards.query(query).await?;
            let is_last = page.len() < UPLOADS_PER_PAGE;
            ids.extend(page);
            if is_last {
                return Ok(ids);
            }
        }
    }

    /// Returns whether a linearizable read confirms that the asset has no record.
    pub async fn is_known_absent(&self, id: AssetId) -> bool {
        matches!(self.current_record(id).await, Ok(None))
    }

    /// Returns the `ids` that have no asset record, as confirmed by a linearizable read.
    ///
    /// The ids are first filtered by a read that may be stale, so the result can omit an asset that
    /// was just deleted. That is acceptable because only periodic sweeps use this function, and
    /// their next round finds such an asset.
    pub(crate) async fn known_absent(&self, mut ids: Vec<AssetId>) -> Vec<AssetId> {
        // Try a cheap read first. Most assets exist, and any replica can confirm that. Only the
        // rest need a linearizable read.
        for recency in [Recency::Monotonic, Recency::Linearizable] {
            let locations = read_each(&self.deps.shards, recency, &Locate {}, &ids).await;
            let found = ids.into_iter().zip(locations);
            ids = found
                .filter_map(|(id, found)| (found == Ok(Location::NoRecord)).then_some(id))
                .collect();
        }
        ids
    }
}
