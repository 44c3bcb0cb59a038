//! A network in memory. A node that is down refuses at once; a cut swallows both calls and answers;
//! a delay holds calls back. What each node's detector believes is set by the test.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::BoxStream};
use prost::Message as _;
use proto::peer::SnapshotHeader;
use raft::{Condition, Error, Fatal, Network, NetworkError, NodeId, Raft};
use tokio::sync::Notify;

/// The cables between all nodes.
#[derive(Default)]
pub(crate) struct Wire {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    rafts: BTreeMap<NodeId, Raft>,
    /// One way: nothing from the first reaches the second.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The first holds the second for dead.
    dead: BTreeSet<(NodeId, NodeId)>,
    delay: Duration,
    calls: u64,
    /// Transfers of snapshots, whole or in parts, to nodes that run.
    snapshots: u64,
    /// Chunks of snapshots that were carried.
    chunks: u64,
    /// How long a chunk takes.
    chunk_takes: Duration,
    /// Groups of which a snapshot is on its way, by receiver, and the most there ever were to one.
    arriving: BTreeSet<(NodeId, u32)>,
    arriving_max: usize,
    /// The transfer that carries this chunk breaks off there.
    breaks_at: Option<u64>,
    /// The transfer that carries this chunk arrives whole, and its answer does not.
    unanswered_at: Option<u64>,
    /// Tells all who wait for the answer to a transfer that their link is gone.
    hang_up: Arc<Notify>,
    /// Nobody knows what a part of a snapshot is.
    whole_only: bool,
    /// Nobody hears how the others are.
    hushed: bool,
    /// Calls that were answered by want of room.
    refusals: u64,
}

/// How a node says that nothing is left of its disk.
const NO_ROOM: &[u8] = b"no_room";

impl Wire {
    fn with<R>(&self, act: impl FnOnce(&mut State) -> R) -> R {
        act(&mut self.state.lock().expect("no test panics with it"))
    }

    pub(crate) fn end(self: &Arc<Self>, me: NodeId) -> Arc<dyn Network> {
        Arc::new(End { me, wire: self.clone() })
    }

    pub(crate) fn plug(&self, node: NodeId, raft: Raft) {
        self.with(|state| state.rafts.insert(node, raft));
    }

    pub(crate) fn unplug(&self, node: NodeId) {
        self.with(|state| state.rafts.remove(&node));
    }

    pub(crate) fn cut(&self, from: NodeId, to: NodeId) {
        self.with(|state| state.cut.insert((from, to)));
    }

    pub(crate) fn heal(&self) {
        self.with(|state| state.cut.clear());
    }

    pub(crate) fn delay(&self, delay: Duration) {
        self.with(|state| state.delay = delay);
    }

    pub(crate) fn believe(&self, who: NodeId, of: NodeId, alive: bool) {
        self.with(|state| {
            if alive {
                state.dead.remove(&(who, of));
            } else {
                state.dead.insert((who, of));
            }
        });
    }

    pub(crate) fn snapshots(&self) -> u64 {
        self.with(|state| state.snapshots)
    }

    pub(crate) fn chunks(&self) -> u64 {
        self.with(|state| state.chunks)
    }

    /// Snapshots take so long for each chunk.
    pub(crate) fn slow_down(&self, chunk_takes: Duration) {
        self.with(|state| state.chunk_takes = chunk_takes);
    }

    /// The most groups of which a snapshot was on its way to one node at the same time.
    pub(crate) fn arriving_max(&self) -> usize {
        self.with(|state| state.arriving_max)
    }

    /// A chunk of a group's snapshot is taken by `to`.
    fn arrives(&self, to: NodeId, group: u32, chunk: &[u8]) {
        const END: u8 = 2;
        self.with(|state| {
            match chunk.first() {
                Some(&END) => state.arriving.remove(&(to, group)),
                _ => state.arriving.insert((to, group)),
            };
            let arriving = state.arriving.iter().filter(|(node, _)| *node == to).count();
            state.arriving_max = state.arriving_max.max(arriving);
        });
    }

    /// The transfer of a snapshot that carries this chunk, counted from the first of all, breaks off.
    pub(crate) fn break_at(&self, chunk: u64) {
        self.with(|state| state.breaks_at = Some(chunk));
    }

    /// The transfer that carries this chunk arrives, and whoever sent it does not hear so.
    pub(crate) fn lose_answer_at(&self, chunk: u64) {
        self.with(|state| state.unanswered_at = Some(chunk));
    }

    /// Whoever waits for the answer to a transfer now does not get it.
    pub(crate) fn hang_up(&self) {
        self.with(|state| state.hang_up.notify_waiters());
    }

    /// All nodes take snapshots as those of an older release: parts are no chunk that they know.
    pub(crate) fn take_whole_only(&self) {
        self.with(|state| state.whole_only = true);
    }

    /// Nobody hears any more how the others are.
    pub(crate) fn hush(&self) {
        self.with(|state| state.hushed = true);
    }

    /// Counts a chunk on its way, which may not arrive. `broken` is set when the sender will not hear an answer.
    fn carry(&self, chunk: Bytes, broken: &AtomicBool) -> Result<Bytes, NetworkError> {
        const PART: u8 = 3;
        self.with(|state| {
            state.chunks += 1;
            let breaks = state.breaks_at.take_if(|at| *at == state.chunks).is_some();
            let unanswered = state.unanswered_at.take_if(|at| *at == state.chunks).is_some();
            broken.fetch_or(breaks || unanswered, Ordering::Relaxed);
            // A checksum that is wrong is as good a reason to refuse it as a kind that is not known.
            let unknown = state.whole_only && chunk.first() == Some(&PART);
            match breaks {
                true => Err(NetworkError::Lost),
                false => Ok(if unknown { Bytes::from_static(&[0; 16]) } else { chunk }),
            }
        })
    }

    pub(crate) fn refusals(&self) -> u64 {
        self.with(|state| state.refusals)
    }

    pub(crate) fn calls(&self) -> u64 {
        self.with(|state| state.calls)
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.with(|state| state.cut.contains(&(from, to)))
    }
}

struct End {
    me: NodeId,
    wire: Arc<Wire>,
}

impl Network for End {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, NetworkError>> {
        let (me, wire) = (self.me, self.wire.clone());
        let (raft, delay) = wire.with(|state| {
            state.calls += 1;
            (state.rafts.get(&to).cloned(), state.delay)
        });
        let Some(raft) = raft else {
            return futures::future::ready(Err(NetworkError::Unreachable)).boxed();
        };
        if wire.is_cut(me, to) {
            return async move {
                tokio::time::sleep(deadline).await;
                Err(NetworkError::Timeout)
            }
            .boxed();
        }
        let answer = delay.is_zero().then(|| raft.handle(me, request.clone()));
        async move {
            let answer = match answer {
                Some(answer) => answer,
                None => {
                    tokio::time::sleep(delay).await;
                    raft.handle(me, request)
                }
            };
            let answer = tokio::time::timeout(deadline, answer).await;
            let answer = answer.map_err(|_| NetworkError::Timeout)?;
            if wire.is_cut(to, me) {
                tokio::time::sleep(deadline).await;
                return Err(NetworkError::Timeout);
            }
            let answer = answer.map_err(|error| NetworkError::Refused(error.to_string()))?;
            let has_no_room = answer.windows(NO_ROOM.len()).any(|part| part == NO_ROOM);
            wire.with(|state| state.refusals += u64::from(has_no_room));
            Ok(answer)
        }
        .boxed()
    }

    fn send_snapshot(
        &self,
        to: NodeId,
        header: Bytes,
        chunks: BoxStream<'static, Result<Bytes, Fatal>>,
    ) -> BoxFuture<'static, Result<Bytes, NetworkError>> {
        let (me, wire) = (self.me, self.wire.clone());
        let raft = wire.with(|state| state.rafts.get(&to).cloned());
        async move {
            let raft = raft.ok_or(NetworkError::Unreachable)?;
            if wire.is_cut(me, to) {
                return Err(NetworkError::Lost);
            }
            let (broken, cables) = (Arc::new(AtomicBool::new(false)), wire.clone());
            let breaks = broken.clone();
            let group = SnapshotHeader::decode(header.clone()).expect("a group wrote it").group;
            let takes = wire.with(|state| state.chunk_takes);
            let chunks = chunks.map(move |chunk| {
                let chunk = chunk.map_err(|_| NetworkError::Lost)?;
                cables.arrives(to, group, &chunk);
                cables.carry(chunk, &breaks)
            });
            let chunks = chunks.then(move |chunk| async move {
                if !takes.is_zero() {
                    tokio::time::sleep(takes).await;
                }
                chunk
            });
            let hang_up = wire.with(|state| state.hang_up.clone());
            let answer = tokio::select! {
                answer = raft.receive_snapshot(me, header, chunks.boxed()) => answer,
                () = hang_up.notified() => return Err(NetworkError::Lost),
            };
            // A node that has just started may not have opened the group yet.
            let is_here = !matches!(answer, Err(Error::NoSuchGroup(_)));
            wire.with(|state| state.snapshots += u64::from(is_here));
            // Whoever sends hears of a break, not of what the other side made of it.
            match broken.load(Ordering::Relaxed) {
                true => Err(NetworkError::Lost),
                false => answer.map_err(|error| NetworkError::Refused(error.to_string())),
            }
        }
        .boxed()
    }

    fn reaches(&self, node: NodeId) -> bool {
        self.wire.with(|state| state.rafts.contains_key(&node))
    }

    fn condition(&self, node: NodeId) -> Condition {
        let heard = |state: &mut State| state.rafts.get(&node).filter(|_| !state.hushed).cloned();
        self.wire.with(heard).map(|raft| raft.condition()).unwrap_or_default()
    }

    fn alive(&self, node: NodeId) -> bool {
        !self.wire.with(|state| state.dead.contains(&(self.me, node)))
    }
}
