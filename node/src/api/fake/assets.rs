//! Asset, storage quota and fence commands of the fake cluster.

use chat::{AssetCommand, AssetId, ConversationId, Fence, Outcome, StorageCommand, UserId};

use super::FakeCluster;
use crate::runtime::clock::Clock as _;

impl FakeCluster {
    pub(super) fn apply_asset(&self, id: AssetId, command: &AssetCommand) -> Outcome {
        let mut state = self.state.lock();
        let mut current = state.assets.remove(&id);
        let applied = chat::apply_asset(&mut current, self.clock.now(), command);
        state.assets.extend(current.map(|current| (id, current)));
        applied.outcome
    }

    pub(super) fn apply_storage(
        &self,
        (user, asset): (UserId, AssetId),
        command: &StorageCommand,
    ) -> Outcome {
        let mut state = self.state.lock();
        let mut charge = state.charges.remove(&(user.clone(), asset));
        let total = state.storages.entry(user.clone()).or_default();
        let outcome = chat::apply_storage(total, &mut charge, self.clock.now(), command);
        state.charges.extend(charge.map(|charge| ((user, asset), charge)));
        outcome
    }

    pub(super) fn report_usage(
        &self,
        key: (UserId, ConversationId),
        report: chat::UsageReport,
    ) -> Outcome {
        let state = &mut *self.state.lock();
        let total = state.storages.entry(key.0.clone()).or_default();
        let last = state.usage_reports.entry(key).or_default();
        chat::apply_usage_report(total, last, self.clock.now(), report)
    }

    pub(super) fn raise_fence(&self, id: ConversationId, to: Fence) -> Outcome {
        let mut state = self.state.lock();
        chat::raise_fence(state.fences.entry(id).or_default(), self.clock.now(), to)
    }
}
