//! Applies the commands of a batch of log entries one at a time. The work can therefore pause
//! between any two commands, and resume on another thread. An *apply run* holds the progress of
//! that work.
//!
//! No effect of a command is visible before the whole batch is written.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use chat::Timestamp;
use proto::{Command, CommandResponse};
use raft::{CommittedEntry, CommittedPayload, FatalError};
use store::tables::file_reads_of_this_thread;
use tokio::time::Instant;

use super::NoOpRange;
use super::executor::{CommandExecutor, decode_failure};
use super::metering::MeteredResponse;
use super::pending_batch::PendingBatch;

/// The response to one command of the log.
enum Response {
    Single(MeteredResponse),
    Receipts(Vec<MeteredResponse>),
    /// The response to a command of the simulated next release, which upgrade tests use.
    Empty,
}

/// An entry whose commands are being applied.
pub(super) struct OpenEntry {
    index: u64,
    at: Timestamp,
    level: u32,
    wants_outcomes: bool,
    commands: VecDeque<Bytes>,
    /// The position of the next command within the entry, counted in the same way as in
    /// [`NoOpRange`].
    position: u32,
    responses: Vec<Response>,
}

impl OpenEntry {
    /// Decodes a committed log entry.
    ///
    /// Failing to decode the entry or one of its commands is fatal. A node of this cluster proposed
    /// the entry, so either its bytes are corrupt or this node is too old to follow the log.
    /// Guessing at its meaning would make the replica diverge.
    pub(super) fn decode(entry: CommittedEntry) -> Result<Self, FatalError> {
        let CommittedEntry { position, payload, wants_outcomes, .. } = entry;
        let mut decoded = match payload {
            CommittedPayload::Commands(bytes) => {
                proto::decode_entry(bytes).map_err(decode_failure)?
            }
            _ => Default::default(),
        };
        planted::bug!(FollowerSkipsEntries if !wants_outcomes && position.index.is_multiple_of(61) => decoded.commands.clear());
        planted::bug!(FollowerAppliesBackwards if !wants_outcomes => decoded.commands.reverse());
        Ok(Self {
            index: position.index,
            at: Timestamp(decoded.at_ms),
            level: decoded.level,
            wants_outcomes,
            responses: Vec::with_capacity(if wants_outcomes { decoded.commands.len() } else { 0 }),
            commands: decoded.commands.into(),
            position: 0,
        })
    }
}

/// A batch that is being applied.
pub(super) struct ApplyRun {
    /// The log entries that the run has not started to apply.
    pub(super) entries: std::vec::IntoIter<CommittedEntry>,
    /// The partly applied entry, if the run has paused in the middle of one.
    pub(super) paused: Option<OpenEntry>,
    pub(super) pending: PendingBatch,
    /// Whether a proposer is waiting for the result of any of the log entries. If so, that proposer
    /// must be charged for the cost of applying them.
    pub(super) has_proposer: bool,
    pub(super) cpu_time: Duration,
    /// The total time that the commands have taken so far, and the time at which the last one
    /// ended.
    elapsed: Duration,
    now: Instant,
    /// How many reads of table files the current thread had made when it took over this run.
    pub(super) file_reads_before: u64,
    responses: Vec<Vec<Response>>,
    /// The commands to skip, because they need a row that was lost to damage.
    pub(super) unreadable: BTreeSet<CommandPosition>,
    /// The command that is being applied. If applying it fails, the field stays set, and so
    /// identifies the command that failed.
    pub(super) current: Option<CommandPosition>,
}

/// The log index of a command's entry, and the command's position within that entry.
pub(super) type CommandPosition = (u64, u32);

impl ApplyRun {
    pub(super) fn new(entries: Vec<CommittedEntry>) -> Self {
        Self {
            has_proposer: entries.iter().any(|entry| entry.wants_outcomes),
            responses: Vec::with_capacity(entries.len()),
            entries: entries.into_iter(),
            paused: None,
            unreadable: BTreeSet::new(),
            current: None,
            pending: PendingBatch::default(),
            cpu_time: Duration::ZERO,
            elapsed: Duration::ZERO,
            now: Instant::now(),
            file_reads_before: 0,
        }
    }

    /// Returns whether a command has missed the caches and read a table file since the current
    /// thread took over this run.
    pub(super) fn has_read_files(&self) -> bool {
        file_reads_of_this_thread() != self.file_reads_before
    }

    /// Applies the remaining commands of `entry`.
    ///
    /// A `time_slice` is given on the Raft thread, which also sends heartbeats and must not be held
    /// up. With one, the run pauses before the next command if any of these is true:
    ///
    /// * The commands so far have used up the time slice.
    /// * A command has missed the caches and read a table file. Later commands will probably have
    ///   to wait for the disk too.
    /// * The next command may be slow by itself.
    ///
    /// The rest of the batch is then applied on a thread that may block. Without a `time_slice`,
    /// the run never pauses.
    pub(super) fn apply_entry(
        &mut self,
        executor: &mut CommandExecutor,
        mut entry: OpenEntry,
        time_slice: Option<Duration>,
    ) -> Result<(), FatalError> {
        self.now = Instant::now();
        self.pending.index = entry.index;
        self.pending.level = entry.level;
        while let Some(bytes) = entry.commands.pop_front() {
            if runtime::upgrade::is_simulated_command(&bytes) {
                entry.responses.extend(entry.wants_outcomes.then_some(Response::Empty));
                continue;
            }
            let command = proto::decode_command(&bytes).map_err(decode_failure)?;
            if time_slice.is_some_and(|slice| {
                self.elapsed >= slice || self.has_read_files() || executor.may_be_slow(&command)
            }) {
                entry.commands.push_front(bytes);
                self.paused = Some(entry);
                return Ok(());
            }
            let response = if let Command::Receipts(receipts) = command {
                let mut responses = Vec::with_capacity(receipts.len());
                for (id, command) in receipts {
                    let receipt = Command::Conversation { id, command };
                    responses.push(self.apply_command(executor, &mut entry, receipt)?);
                }
                Response::Receipts(responses)
            } else {
                // The size of a command approximates the bytes that it writes.
                self.pending.charged_bytes += bytes.len();
                Response::Single(self.apply_command(executor, &mut entry, command)?)
            };
            entry.responses.extend(entry.wants_outcomes.then_some(response));
        }
        executor.append_feed_row(entry.at, &mut self.pending);
        self.pending.event_indexes.resize(self.pending.events.len(), entry.index);
        self.responses.push(entry.responses);
        Ok(())
    }

    fn apply_command(
        &mut self,
        executor: &mut CommandExecutor,
        entry: &mut OpenEntry,
        command: Command,
    ) -> Result<MeteredResponse, FatalError> {
        let pending = &mut self.pending;
        let position = *self.current.insert((entry.index, entry.position));
        let response = if self.unreadable.contains(&position) {
            CommandResponse::Unreadable
        } else {
            executor.apply_command(entry.at, command, pending)?
        };
        self.current = None;
        let positions = entry.position..entry.position + 1;
        entry.position = positions.end;
        if std::mem::take(&mut pending.is_no_op) || !matches!(response, CommandResponse::Outcome(_))
        {
            match pending.no_ops.last_mut() {
                Some(last)
                    if last.index == entry.index && last.positions.end == positions.start =>
                {
                    last.positions.end = positions.end;
                }
                _ => pending.no_ops.push(NoOpRange { index: entry.index, positions }),
            }
        }
        let started_at = std::mem::replace(&mut self.now, Instant::now());
        let elapsed = self.now - started_at;
        self.elapsed += elapsed;
        let bytes = executor.tables.take_bytes_read() + std::mem::take(&mut pending.charged_bytes);
        Ok(MeteredResponse { response, wake: pending.wake.take(), elapsed, bytes })
    }

    /// Returns the responses of each entry, with their costs.
    pub(super) fn encode_responses(&self) -> Vec<Vec<Bytes>> {
        let cpu_share = self.cpu_time.div_duration_f64(self.elapsed.max(Duration::from_nanos(1)));
        let encode = |response: &Response| match response {
            Response::Single(response) => response.encode(cpu_share),
            Response::Receipts(parts) => proto::encode_receipt_responses(
                parts.iter().map(|part| part.encode(cpu_share)).collect(),
            ),
            Response::Empty => Bytes::new(),
        };
        self.responses.iter().map(|entry| entry.iter().map(encode).collect()).collect()
    }
}
