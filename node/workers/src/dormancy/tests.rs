//! Tests that dormant entries of a conversation list reduce the number of rows that a request
//! reads, and that those entries stay correct.

mod migration;

use chat::{ConversationId, Outcome, Refusal, SummaryUpdate, UserCommand};
use proto::row;
use shard::read::conversation_lists::{
    ConversationLists, ListFilter, PageRequest, TokenOwner, unread_total,
};
use shard::read::profiles::Identity;
use shard::read::query::Recency;
use shard::state::offline;
use shard::testing::{FakeCluster, Outage};
use store::Tables;

use super::*;

/// A fixture with a support agent, to whom each customer wrote one message a minute ago.
struct Support {
    fake: Arc<FakeCluster>,
    agent: UserId,
    customers: Vec<Identity>,
}

impl Support {
    fn new(customers: u64) -> Self {
        let fake = FakeCluster::new();
        let agent = fake.create_user("agent", 1).user;
        let customers =
            Vec::from_iter((0..customers).map(|n| fake.create_user(&format!("c{n}"), n + 2)));
        for customer in &customers {
            fake.clock.advance(1);
            fake.send_direct(customer, "agent", "hello");
        }
        fake.clock.advance(60_000);
        Self { fake, agent, customers }
    }

    async fn attend_to(&self, user: &UserId) {
        let shards = self.fake.shards();
        let shard = &shards.all_local()[0];
        make_idle_entries_dormant(&shards, shard, &*self.fake.clock, user).await.expect("memory");
    }

    /// Like [`Self::new`], with all of the agent's entries dormant.
    async fn dormant(customers: u64) -> Self {
        let support = Self::new(customers);
        support.attend_to(&support.agent).await;
        support
    }

    fn first_conversation(&self) -> ConversationId {
        ConversationId::direct(&self.agent, &self.customers[0].user)
    }

    fn first_entry(&self) -> chat::ConversationListEntry {
        let entry = self.fake.list_entry(&self.agent, self.first_conversation());
        entry.expect("memory").expect("it is listed")
    }

    fn write_again(&self) {
        self.fake.send_direct(&self.customers[0], "agent", "again");
    }

    /// Writes to the first conversation, which wakes the agent's dormant entry, and then puts the
    /// entry's old rows back.
    fn write_again_and_lose_the_wake(&self) {
        let rows =
            || row::list_entry_rows(&self.agent, self.first_conversation(), &self.first_entry());
        let dormant = rows();
        self.write_again();
        let mut batch = store::tables::Batch::new();
        rows().into_keys().for_each(|key| batch.delete(key));
        self.fake.tables.write(std::mem::take(&mut batch)).expect("memory");
        dormant.into_iter().for_each(|(key, value)| batch.put(key, value));
        self.fake.tables.write(batch).expect("memory");
    }

    async fn unread(&self) -> u64 {
        let total = unread_total(&self.fake.shards(), &self.agent, Recency::Linearizable).await;
        total.expect("memory").messages
    }
}

fn first_page() -> PageRequest {
    let recency = Recency::Linearizable;
    PageRequest { filter: ListFilter::default(), name: None, after: None, limit: 10, recency }
}

/// Returns how many rows each kind of request reads. The account has `count` entries that were made
/// dormant, and one of them has been woken since.
async fn rows_read_by_requests(count: u64) -> [usize; 4] {
    let support = Support::dormant(count).await;
    support.write_again();
    let Support { fake, agent, .. } = &support;
    let lists = ConversationLists::new(fake.shards(), fake.clock.clone());
    let owner = TokenOwner::default();
    let rows_read = || fake.tables.take_rows_read();
    rows_read();
    let page = lists.page(agent, owner, first_page()).await.expect("memory");
    let for_page = rows_read();
    let changes = lists.changes(agent, owner, &page.token, 10).await.expect("memory");
    let for_changes = rows_read();
    let unread = support.unread().await;
    let for_total = rows_read();
    lists.device_starts(agent).await.expect("memory");
    assert_eq!((page.entries.len(), changes.entries.len(), unread), (10, 0, count + 1));
    [for_page, for_changes, for_total, rows_read()]
}

#[tokio::test(start_paused = true)]
async fn requests_read_the_same_rows_in_a_list_of_any_length() {
    assert_eq!(rows_read_by_requests(50).await, rows_read_by_requests(500).await);
}

#[tokio::test(start_paused = true)]
async fn only_idle_entries_of_a_crowded_list_become_dormant() {
    for (customers, is_crowded) in [(32, false), (33, true)] {
        let support = Support::new(customers);
        support.write_again();
        let commands_before = *support.fake.command_count.lock();
        support.attend_to(&support.customers[1].user).await;
        support.attend_to(&support.agent).await;
        let commands = *support.fake.command_count.lock() - commands_before;
        assert_eq!(commands, if is_crowded { 2 * 32 } else { 0 });
        assert!(support.first_entry().is_live());
    }
}

#[tokio::test(start_paused = true)]
async fn summary_is_refused_if_a_wake_has_overtaken_it() {
    let support = Support::new(40);
    let (id, agent) = (support.first_conversation(), &support.agent);
    let entry_version = Some(support.first_entry().version);
    let mark = proto::Command::MarkDormant { id, member: agent.clone() };
    support.fake.shards().router().submit(id.slot(), mark.encode()).await.expect("applied");
    support.write_again();

    let update = SummaryUpdate { entry_version, ..SummaryUpdate::default() };
    let store = UserCommand::UpdateSummary { conversation: id, update };
    assert_eq!(support.fake.apply_user(agent, &store), Outcome::Refused(Refusal::NotAllowed));
    assert_eq!(support.unread().await, 41);
}

#[tokio::test(start_paused = true)]
async fn repeated_wake_changes_nothing() {
    let support = Support::dormant(40).await;
    support.write_again();
    let woken = support.first_entry();
    let conversation = support.first_conversation();
    let wake = UserCommand::WakeEntry { conversation, wake: woken.last_wake };
    support.fake.apply_user(&support.agent, &wake);
    assert!(woken.is_woken);
    assert_eq!(support.first_entry(), woken);
}

#[tokio::test(start_paused = true)]
async fn wake_that_was_lost_with_a_log_is_sent_again() {
    for is_restore in [true, false] {
        let support = Support::dormant(40).await;
        let (fake, id) = (&support.fake, support.first_conversation());
        let tables: Arc<dyn Tables> = fake.tables.clone();
        assert!(offline::list_repairs(&tables, []).expect("memory").is_empty());
        support.write_again_and_lose_the_wake();
        assert_eq!(support.unread().await, 40);

        if is_restore {
            offline::reconcile_lists(&tables).expect("memory");
        }
        for repair in offline::list_repairs(&tables, []).expect("memory") {
            assert!(!is_restore, "a restore has left nothing to repair");
            fake.shards().router().submit(id.slot(), repair).await.expect("applied");
        }
        assert_eq!(support.unread().await, 41);
        assert!(support.first_entry().is_woken);
    }
}

#[tokio::test(start_paused = true)]
async fn changes_name_a_woken_entry_whose_shard_is_unavailable_and_report_it_later() {
    let support = Support::dormant(40).await;
    let (Support { fake, agent, .. }, id) = (&support, support.first_conversation());
    let owner = TokenOwner::default();
    let lists = |shards| ConversationLists::new(shards, fake.clock.clone());
    let first = lists(fake.shards()).page(agent, owner, first_page()).await.expect("memory");
    support.write_again();

    let during = lists(fake.shards_during(Outage::NoReplica, id.slot()));
    let during = during.changes(agent, owner, &first.token, 10).await.expect("memory");
    assert!(during.removed.is_empty() && during.entries.is_empty());
    assert_eq!(Vec::from_iter(during.unavailable.iter().map(|entry| entry.id)), [id]);
    let after = lists(fake.shards()).changes(agent, owner, &during.token, 10).await;
    assert_eq!(Vec::from_iter(after.expect("memory").entries.iter().map(|it| it.1.id)), [id]);
}
