//! Runs the same read for many keys, which may be in different shards. It sends one query per
//! shard, and keeps each response within its size limit.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use proto::{Problem, ProblemCode};
use runtime::cost::CpuStopwatch;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::StoreError;
use tokio::sync::Mutex;

use crate::problems;
use crate::read::query::{LocalShard, Query, QueryError, Recency, Shards};
use crate::routing::router::UNAVAILABLE;
use crate::routing::rpc::encoded_len;
use crate::state::ShardReader;

/// A response takes no more items once it has reached this size. It can exceed the size by one
/// item, and every item is smaller than 1 MiB.
const PART_BYTES: usize = 2 << 20;
/// The response to a background read also ends once the read has used this much CPU time. The
/// caller is then charged for that time before it can ask for the remaining keys.
const PART_CPU_TIME: Duration = Duration::from_millis(25);

/// A read of the rows of one key. Other nodes can run it once its [`Batch`] is registered.
pub trait KeyRead: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Identifies the query on the wire.
    const NAME: &'static str;
    /// See [`Query::IS_BACKGROUND`].
    const IS_BACKGROUND: bool = false;
    /// Most keys that this node reads from its own replicas before it yields to other tasks.
    const KEYS_PER_YIELD: usize;
    /// Most keys in one query to another node.
    const KEYS_PER_QUERY: usize;
    /// What identifies one item.
    type Key: Clone + Serialize + DeserializeOwned + Send + Sync + 'static;
    /// What is read for each key.
    type Value: Serialize + DeserializeOwned + Send + 'static;

    /// Returns the slot of the rows that are read for `key`.
    fn slot(&self, key: &Self::Key) -> u16;

    /// Reads one item from the replica that holds it.
    fn read(&self, replica: &ShardReader, key: &Self::Key) -> Result<Self::Value, StoreError>;
}

/// A query that reads the first few of `keys`: as many as are in the same shard and fit in one
/// response.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub struct Batch<R: KeyRead> {
    read: R,
    /// Each key with its slot, in ascending order of slot.
    keys: Vec<(u16, R::Key)>,
}

impl<R: KeyRead> Query for Batch<R> {
    const NAME: &'static str = R::NAME;
    const IS_BACKGROUND: bool = R::IS_BACKGROUND;
    type Output = Vec<R::Value>;

    fn slot(&self) -> u16 {
        self.keys.first().map_or(0, |(slot, _)| *slot)
    }

    fn run(&self, shard: &LocalShard) -> Result<Vec<R::Value>, QueryError> {
        let mut values = Vec::new();
        let mut bytes = 0;
        let stopwatch = CpuStopwatch::start();
        for (slot, key) in &self.keys {
            if bytes >= PART_BYTES || !shard.slots().contains(slot) {
                break;
            }
            let value = self.read.read(shard, key)?;
            bytes += encoded_len(&value);
            values.push(value);
            if R::IS_BACKGROUND && stopwatch.elapsed() >= PART_CPU_TIME {
                break;
            }
        }
        Ok(values)
    }
}

/// Runs `read` for each of `keys`, on all shards concurrently. Returns the values in the order of
/// the keys.
///
/// # Errors
/// If any shard fails, once the others have answered.
pub async fn read_keys<R: KeyRead>(
    shards: &Shards,
    recency: Recency,
    read: &R,
    keys: &[R::Key],
) -> Result<Vec<R::Value>, Problem> {
    read_each(shards, recency, read, keys).await.into_iter().collect()
}

/// Like [`read_keys`], with `None` for each key whose shard is unavailable at `recency`.
///
/// # Errors
/// On a storage error.
pub async fn read_available<R: KeyRead>(
    shards: &Shards,
    recency: Recency,
    read: &R,
    keys: &[R::Key],
) -> Result<Vec<Option<R::Value>>, Problem> {
    let results = read_each(shards, recency, read, keys).await.into_iter();
    let values = results.map(|result| match result {
        Err(problem) if problem.code == ProblemCode::Unavailable => Ok(None),
        result => result.map(Some),
    });
    values.collect()
}

/// Like [`read_keys`], but a shard that fails affects only the results of its own keys.
pub async fn read_each<R: KeyRead>(
    shards: &Shards,
    recency: Recency,
    read: &R,
    keys: &[R::Key],
) -> Vec<Result<R::Value, Problem>> {
    let mut order: Vec<(u16, usize)> = keys.iter().map(|key| read.slot(key)).zip(0..).collect();
    order.sort_unstable();
    let mut by_shard: Vec<Vec<(u16, R::Key)>> = Vec::new();
    let mut shard_end = 0;
    for &(slot, index) in &order {
        let key = (slot, keys[index].clone());
        match by_shard.last_mut() {
            Some(shard_keys) if slot < shard_end => shard_keys.push(key),
            _ => {
                shard_end = shards.router().shard_end(slot);
                by_shard.push(vec![key]);
            }
        }
    }
    let has_read_locally = Mutex::new(false);
    let counts: Vec<usize> = by_shard.iter().map(Vec::len).collect();
    let mut reads = Vec::new();
    for shard_keys in by_shard {
        reads.push(read_shard(shards, recency, read, shard_keys, &has_read_locally));
    }
    let mut values = Vec::with_capacity(keys.len());
    for (result, count) in join_all(reads).await.into_iter().zip(counts) {
        match result {
            Ok(found) => values.extend(found.into_iter().map(Ok)),
            Err(problem) => values.extend(std::iter::repeat_n(problem, count).map(Err)),
        }
    }
    let indexes = order.into_iter().map(|(_, index)| index);
    let by_index: BTreeMap<usize, Result<R::Value, Problem>> = indexes.zip(values).collect();
    by_index.into_values().collect()
}

/// Reads `keys`, which were all in one shard when the caller grouped them. That shard may have been
/// split since.
///
/// The reads of all local shards run in one task, and must not keep other tasks waiting. So they
/// take turns by means of the lock `has_read_locally`, and every read but the first yields to other
/// tasks before it starts.
async fn read_shard<R: KeyRead>(
    shards: &Shards,
    recency: Recency,
    read: &R,
    keys: Vec<(u16, R::Key)>,
    has_read_locally: &Mutex<bool>,
) -> Result<Vec<R::Value>, Problem> {
    let mut values = Vec::with_capacity(keys.len());
    let since = recency.since();
    // `recent_below` is the slot up to which read barriers have been done. Keys in lower slots need
    // no further barrier.
    let mut recent_below = if since.is_some() { 0 } else { chat::SLOTS };
    while let Some(&(slot, _)) = keys.get(values.len()) {
        let rest = &keys[values.len()..];
        let part = if shards.local_shard(slot).is_some() {
            if let Some(since) = since.filter(|_| slot >= recent_below) {
                let barrier = shards.router().read_barrier_since(slot, since).await;
                barrier.map_err(|error| problems::from_route(&error))?;
                recent_below = shards.router().shard_end(slot);
            }
            let mut has_read = has_read_locally.lock().await;
            if std::mem::replace(&mut *has_read, true) {
                tokio::task::yield_now().await;
            }
            let count = rest.partition_point(|(slot, _)| *slot < recent_below);
            let keys = rest[..count.clamp(1, R::KEYS_PER_YIELD)].to_vec();
            shards.query(Batch { read: read.clone(), keys }).await?
        } else {
            let keys = rest[..rest.len().min(R::KEYS_PER_QUERY)].to_vec();
            shards.query_with(recency, Batch { read: read.clone(), keys }).await?
        };
        if !(1..=rest.len()).contains(&part.len()) {
            tracing::error!(name = R::NAME, "a replica returned the wrong number of values");
            return Err(problems::from_route(&UNAVAILABLE));
        }
        values.extend(part);
    }
    Ok(values)
}
