//! The fake cluster's blocks, departures, revoked invitations and reports.

use std::collections::{BTreeMap, BTreeSet};

use chat::{
    Blocks, Command, CommitInfo, ConversationId, Departure, InvitationId, OpenReports, Outcome,
    PrefetchedRows, Report, ReportCommand, Timestamp, UserId, WriteSet,
};
use store::StoreError;

use super::FakeCluster;
use crate::shard::history::ModerationReplica;

#[derive(Default)]
pub(super) struct ModerationRows {
    blocks: BTreeMap<ConversationId, Blocks>,
    departures: BTreeMap<ConversationId, BTreeMap<UserId, Departure>>,
    revoked: BTreeMap<(ConversationId, UserId), BTreeSet<InvitationId>>,
    reports: BTreeMap<u64, (Report, Timestamp)>,
    last_report: u64,
}

impl ModerationRows {
    pub(super) fn prefetch(
        &self,
        id: ConversationId,
        command: &Command,
        rows: &mut PrefetchedRows,
    ) {
        rows.blocks = self.blocks.get(&id).copied().unwrap_or_default();
        rows.departures = self.departures.get(&id).cloned().unwrap_or_default();
        let revoked = command.inviter().and_then(|by| self.revoked.get(&(id, by.clone())));
        rows.revoked_invitations = revoked.cloned().unwrap_or_default();
    }

    pub(super) fn store(&mut self, id: ConversationId, writes: &WriteSet) {
        self.blocks.extend(writes.blocks.map(|blocks| (id, blocks)));
        self.departures.entry(id).or_default().extend(writes.departures.clone());
        self.revoked.extend(writes.revoked_invitations.clone().map(|(by, all)| ((id, by), all)));
    }

    pub(super) fn apply_report(&mut self, at: Timestamp, command: ReportCommand) -> Outcome {
        match command {
            ReportCommand::Create(report) => {
                let mut open = self.open_reports(&report.reporter);
                let outcome = chat::create_report(&mut self.last_report, &mut open, at, &report);
                if let Outcome::Accepted(_) = outcome {
                    self.reports.insert(self.last_report, (report, at));
                }
                outcome
            }
            ReportCommand::Delete(number) => {
                self.reports.remove(&number);
                Outcome::Accepted(CommitInfo::default())
            }
        }
    }

    fn open_reports(&self, reporter: &UserId) -> OpenReports {
        let own = self.reports.iter().filter(|(_, (report, _))| report.reporter == *reporter);
        own.map(|(number, (report, _))| (report.message, *number)).collect()
    }
}

impl ModerationReplica for FakeCluster {
    fn blocks(&self, id: ConversationId) -> Result<Blocks, StoreError> {
        Ok(self.state.lock().moderation.blocks.get(&id).copied().unwrap_or_default())
    }

    fn blocked_users(&self, user: &UserId) -> Result<Vec<UserId>, StoreError> {
        let state = self.state.lock();
        let entries = state.users.get(user).into_iter().flat_map(|user| &user.blocks);
        Ok(entries.filter(|(_, entry)| entry.blocked).map(|(other, _)| other.clone()).collect())
    }

    fn departure(&self, id: ConversationId, user: &UserId) -> Result<Departure, StoreError> {
        let state = self.state.lock();
        let departure = state.moderation.departures.get(&id).and_then(|all| all.get(user));
        Ok(departure.copied().unwrap_or_default())
    }

    fn bans(
        &self,
        id: ConversationId,
        after: Option<&UserId>,
        limit: usize,
    ) -> Result<Vec<UserId>, StoreError> {
        let state = self.state.lock();
        let all = state.moderation.departures.get(&id).into_iter().flatten();
        let banned = all.filter(|(user, departure)| departure.banned && Some(*user) > after);
        Ok(banned.map(|(user, _)| user.clone()).take(limit).collect())
    }

    fn revoked_invitations(
        &self,
        id: ConversationId,
        inviter: &UserId,
    ) -> Result<BTreeSet<InvitationId>, StoreError> {
        let state = self.state.lock();
        Ok(state.moderation.revoked.get(&(id, inviter.clone())).cloned().unwrap_or_default())
    }

    fn reports(
        &self,
        after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Report, Timestamp)>, StoreError> {
        let state = self.state.lock();
        let later = state.moderation.reports.iter().filter(|(number, _)| **number > after);
        Ok(later.take(limit).map(|(number, (report, at))| (*number, report.clone(), *at)).collect())
    }

    fn open_reports(&self, reporter: &UserId) -> Result<OpenReports, StoreError> {
        Ok(self.state.lock().moderation.open_reports(reporter))
    }
}
