//! Limits the number of snapshots that a node receives concurrently. A limit is needed because each
//! snapshot writes a group's whole state to disk, and senders do not coordinate with each other.
//!
//! A transfer holds a permit that expires by itself, so a dead sender cannot block others. Every
//! chunk renews the permit for long enough to cover a reconnect or the gap before the next part of
//! the snapshot.
//!
//! A transfer waits only briefly for a permit, because the sending node also limits its outgoing
//! snapshots, and a waiting transfer counts against that limit.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::snapshot::receiver::{ChunkStream, REFUSAL_BUSY};
use crate::snapshot::sender::RECONNECT_TIMEOUT;
use crate::{GroupId, NetworkError, codec};

/// Maximum concurrent incoming snapshots per node. The same as the limit for outgoing ones.
const INCOMING_SNAPSHOTS_MAX: usize = 2;
/// How long a transfer waits for a permit before the sender is asked to retry. Small snapshots
/// finish within this time.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a permit stays valid after a chunk. A sender that has not reconnected by then starts
/// over.
const PERMIT_TTL: Duration = RECONNECT_TIMEOUT;

/// The groups that hold a permit, each with the permit's expiry time. Cheap to clone; clones share
/// the state.
#[derive(Clone, Default)]
pub(crate) struct SnapshotAdmission(Arc<Mutex<BTreeMap<GroupId, Instant>>>);

impl SnapshotAdmission {
    /// Wraps `chunks` in a stream that first waits for a permit, and yields an error if it gets
    /// none. All senders of a group share one permit.
    pub(crate) fn admit(&self, group: GroupId, chunks: ChunkStream) -> ChunkStream {
        let acquirer = self.clone();
        let renewer = self.clone();
        let renewing = chunks.inspect_ok(move |chunk| {
            if codec::is_end_chunk(chunk) { renewer.release(group) } else { renewer.renew(group) }
        });
        let admitted = async move { acquirer.acquire(group).await.map(|()| renewing) };
        stream::once(admitted).try_flatten().boxed()
    }

    async fn acquire(&self, group: GroupId) -> Result<(), NetworkError> {
        let deadline = Instant::now() + ACQUIRE_TIMEOUT;
        while !self.try_acquire(group) {
            if Instant::now() >= deadline {
                return Err(NetworkError::Refused(REFUSAL_BUSY.to_owned()));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Acquires or renews the group's permit if possible.
    fn try_acquire(&self, group: GroupId) -> bool {
        let now = Instant::now();
        let mut permits = self.0.lock();
        permits.retain(|_, expiry| *expiry > now);
        let granted = permits.contains_key(&group) || permits.len() < INCOMING_SNAPSHOTS_MAX;
        if granted {
            permits.insert(group, now + PERMIT_TTL);
        }
        granted
    }

    fn renew(&self, group: GroupId) {
        self.0.lock().insert(group, Instant::now() + PERMIT_TTL);
    }

    fn release(&self, group: GroupId) {
        self.0.lock().remove(&group);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a transfer of one row chunk and the end chunk.
    fn transfer(admission: &SnapshotAdmission, group: u32) -> ChunkStream {
        let chunks = [codec::encode_rows(Vec::new()), codec::encode_end(0)];
        admission.admit(GroupId(group), stream::iter(chunks).map(Ok).boxed())
    }

    async fn is_admitted(transfer: &mut ChunkStream) -> bool {
        match transfer.next().await.expect("the stream has another chunk") {
            Ok(_) => true,
            Err(error) => {
                assert_eq!(error, NetworkError::Refused(REFUSAL_BUSY.to_owned()));
                false
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn transfers_beyond_the_limit_are_refused() {
        let admission = SnapshotAdmission::default();
        let mut first = transfer(&admission, 1);
        assert!(is_admitted(&mut first).await && is_admitted(&mut transfer(&admission, 2)).await);
        assert!(!is_admitted(&mut transfer(&admission, 3)).await);
        assert!(
            is_admitted(&mut transfer(&admission, 2)).await,
            "the same group shares its permit"
        );
        assert!(is_admitted(&mut first).await, "the end chunk releases the permit");
        assert!(is_admitted(&mut transfer(&admission, 3)).await);
        assert!(!is_admitted(&mut transfer(&admission, 1)).await);
    }

    #[tokio::test(start_paused = true)]
    async fn permit_of_a_dead_sender_expires() {
        let admission = SnapshotAdmission::default();
        for group in 1..=2 {
            assert!(is_admitted(&mut transfer(&admission, group)).await);
        }
        assert!(!is_admitted(&mut transfer(&admission, 3)).await);
        sleep(PERMIT_TTL).await;
        for group in 3..=4 {
            assert!(
                is_admitted(&mut transfer(&admission, group)).await,
                "the old permits have expired"
            );
        }
        assert!(!is_admitted(&mut transfer(&admission, 5)).await);
    }
}
