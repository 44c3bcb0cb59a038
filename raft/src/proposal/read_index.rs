//! Linearizable reads with the ReadIndex protocol.
//!
//! The leader confirms its leadership with a quorum and returns an index that covers everything
//! committed so far. The reader then waits until its own state machine has applied that index.
//! Leases are never used. Reads are batched: those that arrive during a round, or during the pause
//! after it, share the next round.

use std::{sync::Arc, time::Duration};

use openraft::LinearizerOption;
use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use crate::{
    Certainty, NodeId, Position, ReadError,
    codec::{self, RpcRequest, RpcResponse},
    replica::Replica,
    stats,
    type_config::position,
};

/// Timeout for obtaining a read index. Allows for a few heartbeats on a slow network.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the local state machine to apply the read index.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Overall timeout of a read, which covers the running round and its own.
const READ_TIMEOUT: Duration = Duration::from_secs(6);
/// The maximum pause between rounds. If readers are waiting, the next round is delayed by as long
/// as the last one took, so that constant reads do not keep a quorum's network threads busy. When
/// no round is running, a read starts one immediately.
const ROUND_PAUSE_MAX: Duration = Duration::from_millis(20);
/// Maximum readers waiting for one round. More would only pile up behind a dead leader.
const READERS_MAX: usize = 65_536;

/// The readers that wait for the next ReadIndex round.
#[derive(Default)]
pub(crate) struct ReadRounds(Mutex<RoundState>);

#[derive(Default)]
struct RoundState {
    running: bool,
    closed: bool,
    waiting: Vec<oneshot::Sender<Result<(), ReadError>>>,
}

impl ReadRounds {
    /// Fails all waiting and future readers with `Stopped`.
    pub(crate) fn close(&self) {
        let mut state = self.0.lock();
        state.closed = true;
        // A reader treats a dropped sender as `Stopped`.
        state.waiting.clear();
    }
}

impl Replica {
    /// Joins the next round and waits for its result. A running round does not count, because it
    /// may have started before this read.
    pub(crate) async fn ensure_linearizable(self: &Arc<Self>) -> Result<(), ReadError> {
        if planted::bug(planted::Bug::ReadIndexSkipped) {
            return Ok(());
        }
        let (reply, confirmed) = oneshot::channel();
        let should_start = {
            let mut state = self.read_rounds.0.lock();
            if state.closed {
                return Err(ReadError::Stopped);
            }
            if state.waiting.len() >= READERS_MAX {
                return Err(ReadError::Unavailable);
            }
            state.waiting.push(reply);
            !std::mem::replace(&mut state.running, true)
        };
        if should_start {
            self.runtime.spawn(run_rounds(self.clone()));
        }
        match timeout(READ_TIMEOUT, confirmed).await {
            Ok(confirmed) => confirmed.unwrap_or(Err(ReadError::Stopped)),
            Err(_) => Err(ReadError::Unavailable),
        }
    }

    /// Confirms leadership with a quorum and returns the log id that covers everything committed so
    /// far. Leader only.
    pub(crate) async fn read_index(&self) -> Result<Position, ReadError> {
        if !self.has_live_quorum() {
            return Err(ReadError::Unavailable);
        }
        if planted::bug(planted::Bug::ReadIndexWithoutQuorum)
            && let Some(at) = self.state_machine.state().position
        {
            return Ok(at);
        }
        let option =
            LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(ROUND_TIMEOUT);
        let confirmed = self.gate.call(self.engine.get_read_linearizer(option)).await;
        match confirmed {
            Ok(linearizer) => Ok(position(linearizer.read_log_id().log_id())),
            Err(error) if error.fatal().is_some() => Err(ReadError::Stopped),
            Err(_) => Err(ReadError::Unavailable),
        }
    }

    async fn run_round(&self) -> Result<(), ReadError> {
        // An outdated status can cause an error but never a stale read, because the leader confirms
        // with a quorum.
        let (leader, is_leader) = {
            let status = self.status.borrow();
            (status.leader, status.is_leader)
        };
        let at = match leader {
            _ if is_leader => self.read_index().await?,
            Some(leader) => self.request_read_index(leader).await?,
            None => return Err(ReadError::Unavailable),
        };
        let applied = timeout(APPLY_TIMEOUT, self.state_machine.wait_applied(at.index)).await;
        applied.map_err(|_| ReadError::Unavailable)
    }

    async fn request_read_index(&self, leader: NodeId) -> Result<Position, ReadError> {
        let request = codec::encode_request(self.id, RpcRequest::ReadIndex);
        let call = self.network.call(leader, request, ROUND_TIMEOUT);
        let response = timeout(ROUND_TIMEOUT, call).await.map_err(|_| ReadError::Unavailable)?;
        match response.map(codec::decode_response) {
            Ok(Ok(RpcResponse::ReadIndex(at))) => Ok(at),
            _ => Err(ReadError::Unavailable),
        }
    }
}

async fn run_rounds(replica: Arc<Replica>) {
    loop {
        let readers = {
            let mut state = replica.read_rounds.0.lock();
            if state.waiting.is_empty() {
                state.running = false;
                return;
            }
            std::mem::take(&mut state.waiting)
        };
        stats::READ_ROUND_READERS.record(readers.len() as f64);
        let started = Instant::now();
        let result = replica.run_round().await;
        for reader in readers {
            // The reader may have stopped waiting.
            let _ = reader.send(result.clone());
        }
        let has_waiters = !replica.read_rounds.0.lock().waiting.is_empty();
        if has_waiters {
            sleep(started.elapsed().min(ROUND_PAUSE_MAX)).await;
        }
    }
}

impl ReadError {
    /// Always returns [`Certainty::Definite`], because a read has no effect.
    pub fn certainty(&self) -> Certainty {
        Certainty::Definite
    }
}
