//! Checks the key epochs of encrypted conversations, by replaying each replica's messages and
//! member removals.
//!
//! Invariants:
//! * Each epoch ends with exactly one handshake, made in that epoch by a member who knew of every
//!   removal.
//! * No message uses keys that a removed member has, keys that are too old, or plaintext once
//!   encryption is on.
//! * The stored rows and the nodes' responses agree with the log about the epoch.

use std::collections::VecDeque;

use chat::{Change, ChangeKind, ChangeNumber, ConversationId, Message, MlsContent, Seq};

use super::World;
use crate::server::ServerState;

/// Messages of the current epoch and the three before it are accepted, as
/// `docs/reference/protocol.md` specifies.
const ACCEPTED_EPOCHS: u64 = 4;
/// A read limit above the number of changes that a run can make in one conversation.
pub(super) const CHANGES_MAX: usize = 1 << 20;

/// Tracks the key state of a conversation along its log.
#[derive(Default)]
pub(super) struct EpochChecker {
    /// The number of handshakes so far.
    epoch: u64,
    last_handshake: Seq,
    /// The member removals that come after the current log position. Each is given by the last seq
    /// before the removal, and by its change number.
    upcoming_removals: VecDeque<(Seq, ChangeNumber)>,
    /// The last removal before the current position.
    last_removal: ChangeNumber,
    /// Removed members have the keys of all epochs below this one.
    oldest_safe_epoch: u64,
    /// The number of messages whose epoch was checked.
    pub(super) checked: u64,
    pub(super) violations: Vec<String>,
}

impl EpochChecker {
    pub(super) fn new(changes: &[Change]) -> Self {
        let removals =
            changes.iter().filter(|change| matches!(change.kind, ChangeKind::Removed { .. }));
        let upcoming_removals = removals.map(|change| (change.after, change.number)).collect();
        Self { upcoming_removals, ..Self::default() }
    }

    /// Checks the next message in the log, and advances the state.
    pub(super) fn check_message(&mut self, message: &Message) {
        let precedes_message = |removal: &mut (Seq, ChangeNumber)| removal.0 < message.seq;
        while let Some((_, removal)) = self.upcoming_removals.pop_front_if(precedes_message) {
            self.last_removal = removal;
            self.oldest_safe_epoch = self.epoch + 1;
        }
        let Some(sealed) = &message.body.encrypted else {
            // A deleted message no longer shows whether it was encrypted.
            let plaintext_allowed = self.epoch == 0 || message.erased.is_some();
            return self.require(plaintext_allowed, message, "plaintext after the first handshake");
        };
        self.checked += 1;
        let epoch = sealed.epoch.0;
        let current = self.epoch;
        match &sealed.content {
            MlsContent::Handshake(handshake) => {
                let description = format!("a handshake made in epoch {epoch} ends epoch {current}");
                self.require(epoch == current, message, &description);
                let description = format!(
                    "the handshake's author knew change {} but not removal {}",
                    handshake.change.0, self.last_removal.0
                );
                self.require(handshake.change >= self.last_removal, message, &description);
                self.epoch = current + 1;
                self.last_handshake = message.seq;
            }
            MlsContent::Message(_) => {
                let description = format!("uses epoch {epoch}, whose keys a removed member has");
                self.require(epoch >= self.oldest_safe_epoch, message, &description);
                let description =
                    format!("uses epoch {epoch} while the current epoch is {current}");
                let is_accepted =
                    0 < epoch && epoch <= current && current < epoch + ACCEPTED_EPOCHS;
                self.require(is_accepted, message, &description);
            }
        }
    }

    fn require(&mut self, holds: bool, message: &Message, description: &str) {
        if !holds {
            self.violations.push(format!(
                "message {} of {}: {description}",
                message.seq.0, message.conversation
            ));
        }
    }
}

impl World {
    /// Guards against a vacuous pass: a drained run that attempted key commits must have checked
    /// some epoch.
    pub(super) fn check_epochs_were_checked(&mut self) {
        if self.reported_epochs.is_some()
            && self.run_log.key_commits > 0
            && self.run_log.epochs_checked == 0
        {
            self.run_log.record_violation(self.now, "keys: no epoch was checked");
        }
    }

    /// Compares what the cluster reports about a conversation's epoch with a replica's log, and
    /// records a violation for each disagreement. Call it after replaying that replica's whole log.
    ///
    /// It checks the replica's rows, the response of the replica's node, and the responses of the
    /// nodes without a replica.
    pub(super) fn finish_epoch_check(
        &mut self,
        index: usize,
        id: ConversationId,
        mut checker: EpochChecker,
    ) {
        let row = self.servers[index].view().map(|view| view.encryption(id));
        match row {
            Some(Ok(row)) => {
                let reported = row.map_or(0, |row| row.epoch.0);
                let expected = checker.epoch;
                if reported != expected {
                    checker.violations.push(format!(
                        "{id}: the rows have epoch {reported}, but the log has {expected}"
                    ));
                }
            }
            Some(Err(error)) => checker
                .violations
                .push(format!("cannot read the encryption state of {id}: {error}")),
            None => {}
        }
        if let Some(reported_epochs) = &self.reported_epochs
            && self.settings.is_encrypted(id)
        {
            let expected = (checker.epoch > 0).then_some((checker.epoch, checker.last_handshake.0));
            let holders = self.holders_of(id.slot());
            let up = self.servers.iter().filter(|server| server.state == ServerState::Up);
            for node in up.map(|it| it.index).filter(|it| *it == index || !holders.contains(it)) {
                let reported = reported_epochs.get(&(node, id)).copied();
                if reported != expected {
                    checker.violations.push(format!(
                        "{id}: node {} reports {reported:?}, but the log has {expected:?}",
                        node + 1
                    ));
                }
            }
        }
        for description in checker.violations {
            self.run_log
                .record_violation(self.now, format!("keys: replica {}: {description}", index + 1));
        }
        self.run_log.epochs_checked += checker.checked;
    }
}
