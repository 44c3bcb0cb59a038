//! Makes the idle entries of a crowded conversation list dormant (`docs/design/inbox.md`).
//!
//! A *dormant* entry holds a summary of its conversation, so requests need not look the
//! conversation up. To *wake* an entry is to make it *live* again, after which its summary is no
//! longer used.
//!
//! There are four steps, and their order is what keeps the list correct:
//!
//! 1. Read the entry's version.
//! 2. Ask the conversation to wake the entry the next time that the conversation changes.
//! 3. Read a summary of the conversation.
//! 4. Store the summary, on condition that the entry still has the version from step 1.
//!
//! If the conversation changes before step 2, the summary includes that change. If it changes
//! later, it sends a wake to the list. A wake that arrives before step 4 changes the entry's
//! version, so the summary is refused. A wake that arrives after step 4 makes the entry live again.
//!
//! No change is missed in any of these cases. Any node may therefore run this procedure at any
//! time, and may stop after any step.

use chat::{
    ChangeNumber, ConversationId, EntrySummary, ListIndex, ListVersion, Outcome, Seq,
    SummaryUpdate, Timestamp, UserCommand, UserId,
};
use futures::future::join_all;
use proto::Problem;
use runtime::clock::Clock;
use serde::{Deserialize, Serialize};
use store::StoreError;

use crate::problems;
use crate::read::history;
use crate::read::history::batch::{KeyRead, read_each};
use crate::read::query::{LocalShard, Recency, Shards};
use crate::state::ShardReader;

/// How many entries go through each step together. Their commands share log entries.
const CONCURRENT_ENTRIES: usize = 256;

/// If the list of `user` is crowded, makes its idle entries dormant. `shard` is this node's replica
/// of that list.
///
/// An entry stays live if its conversation changes meanwhile, or if the conversation's shard is
/// unavailable.
///
/// # Errors
/// If `shard` cannot be read.
pub async fn make_idle_entries_dormant(
    shards: &Shards,
    shard: &LocalShard,
    clock: &dyn Clock,
    user: &UserId,
) -> Result<(), Problem> {
    let limits = shard.crowded_lists().limits();
    let live = shard.list_index(user, ListIndex::Live, None, usize::MAX);
    let live = live.map_err(|error| problems::from_store(&error))?;
    if live.len() <= limits.live_max {
        return Ok(());
    }
    let live = Vec::from_iter(live.into_iter().map(|(_, id)| id));
    let last_uses = read_each(shards, Recency::Monotonic, &ReadLastUse {}, &live).await;
    let last_uses = live.into_iter().zip(last_uses);
    let last_uses = Vec::from_iter(last_uses.filter_map(|(id, at)| Some((id, at.ok()??))));
    // Do nothing unless the list is crowded. Channels are not in `last_uses`, so they do not count
    // towards that. A channel's entry is always live, and having many channels is no reason to make
    // the other entries dormant.
    if last_uses.len() <= limits.live_max {
        return Ok(());
    }
    let (idle_time, now) = (limits.idle_time_with(last_uses.len()), clock.now());
    // Also count a conversation as idle if the time of its last use is far in the future. Such a
    // time must come from a wrong clock.
    let is_idle = |at: &Timestamp| u128::from(now.0.abs_diff(at.0)) >= idle_time.as_millis();
    let idle = Vec::from_iter(last_uses.iter().filter(|(_, at)| is_idle(at)).map(|(id, _)| *id));
    for ids in idle.chunks(CONCURRENT_ENTRIES) {
        let versions = live_versions(shard, user, ids);
        let versions = versions.map_err(|error| problems::from_store(&error))?;
        make_dormant(shards, user, versions).await;
    }
    Ok(())
}

/// Reads the versions of the entries `ids`, skipping those that are no longer live. This is step 1
/// of the procedure in the module documentation.
fn live_versions(
    shard: &LocalShard,
    user: &UserId,
    ids: &[ConversationId],
) -> Result<Vec<(ConversationId, ListVersion)>, StoreError> {
    let mut versions = Vec::new();
    for id in ids {
        let entry = shard.list_entry(user, *id)?.filter(chat::ConversationListEntry::is_live);
        versions.extend(entry.map(|entry| (*id, entry.version)));
    }
    Ok(versions)
}

/// Makes `entries` dormant by running steps 2 to 4 of the procedure in the module documentation.
/// Each entry comes with the version that was read in step 1.
async fn make_dormant(shards: &Shards, user: &UserId, entries: Vec<(ConversationId, ListVersion)>) {
    let mark = async |(id, version): (ConversationId, ListVersion)| {
        let command = proto::Command::MarkDormant { id, member: user.clone() }.encode();
        let outcome = shards.router().submit(id.slot(), command).await;
        matches!(outcome, Ok(Outcome::Accepted(_))).then_some((id, version))
    };
    let marked = join_all(entries.into_iter().map(mark)).await;
    let (ids, versions): (Vec<_>, Vec<_>) = marked.into_iter().flatten().unzip();

    let read = ReadSummaryUpdate { user: user.clone() };
    let updates = read_each(shards, Recency::Linearizable.pinned(), &read, &ids).await;

    let mut proposals = Vec::new();
    for ((conversation, version), update) in ids.into_iter().zip(versions).zip(updates) {
        let Ok(Some(update)) = update else { continue };
        let update = SummaryUpdate { entry_version: Some(version), ..update };
        let command = UserCommand::UpdateSummary { conversation, update };
        let command = proto::encode_user_command(user, &command);
        proposals.push(shards.router().submit(user.slot(), command));
    }
    join_all(proposals).await;
}

/// Reads when a conversation last had a message or a change. Returns `None` for a channel.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadLastUse {}

impl KeyRead for ReadLastUse {
    const NAME: &'static str = "list_last_uses";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = 1024;
    type Key = ConversationId;
    type Value = Option<Timestamp>;

    fn slot(&self, id: &ConversationId) -> u16 {
        id.slot()
    }

    fn read(&self, replica: &ShardReader, id: &ConversationId) -> Result<Self::Value, StoreError> {
        let head = replica.head(*id)?.filter(|head| !head.is_channel());
        Ok(head.map(|head| head.last_at.max(head.last_change_at)))
    }
}

/// Reads the summary of a conversation for `user`. Returns `None` if they are not a member.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadSummaryUpdate {
    user: UserId,
}

impl KeyRead for ReadSummaryUpdate {
    const NAME: &'static str = "list_summary_updates";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 4;
    const KEYS_PER_QUERY: usize = CONCURRENT_ENTRIES;
    type Key = ConversationId;
    type Value = Option<SummaryUpdate>;

    fn slot(&self, id: &ConversationId) -> u16 {
        id.slot()
    }

    fn read(&self, replica: &ShardReader, id: &ConversationId) -> Result<Self::Value, StoreError> {
        let (user, id) = (&self.user, *id);
        let Some(conversation) = replica.conversation(id)? else { return Ok(None) };
        let head = &conversation.head;
        let Some(member) = conversation.members.get(user).filter(|_| !head.is_channel()) else {
            return Ok(None);
        };
        let view = conversation.view([user]);
        let messages =
            history::unread_messages(replica, id, &view, user, history::MentionSearch::Deep)?;
        let is_seen = messages.newest <= view.user_progress(user).foreground;
        let summary = EntrySummary {
            round: 0,
            position_sum: conversation.position_sum(),
            last_at: head.last_at,
            last_seq: head.last_seq,
            delivered: history::delivered_up_to(replica, id, &view, user)?,
            unseen: if is_seen { Seq(0) } else { messages.newest },
            unread: messages.unread,
            mentions: messages.mentions,
            encrypted: head.encryption.is_some(),
            has_just_joined: view.has_just_joined(user),
            is_unlisted: head.is_unlisted() || history::is_hidden(replica, id, &view, user)?,
        };
        let last_change = match head.last_change.0.checked_sub(1) {
            Some(before_last) => replica.changes(id, ChangeNumber(before_last), 1)?.pop(),
            None => None,
        };
        let last_hidden = Seq(head.deliverable_from(member).0 - 1);
        let cursors = conversation.cursors.iter().filter(|(_, cursor)| cursor.user == *user);
        Ok(Some(SummaryUpdate {
            entry_version: None,
            summary,
            tags: head.tags.clone(),
            joined: member.joined_change,
            skipped: last_hidden.max(head.imported),
            last_change: head.last_change,
            last_change_after: last_change.map_or(head.last_seq, |change| change.after),
            cursors: cursors.map(|(device, it)| (*device, (it.delivered, it.changes))).collect(),
        }))
    }
}
