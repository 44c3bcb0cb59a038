//! The table of planted bugs: what each breaks, in which crate, which check must catch it, and
//! which faults trigger it.
//!
//! A check is either from the `checkers` crate or an invariant of the simulator (`tests/sim`). The
//! simulator checks these itself:
//!
//! - `fsync`: a node must not continue after a failed fsync.
//! - `adopted`: when a node recovers, it must not rely on data that is not durable.
//! - `damage`: when a node recovers, it must not continue without the contents of a damaged
//!   journal.
//! - `flush`: a log must not be purged beyond what the tables have made durable.
//! - `tables`: the table engine must not damage its own rows, or serve a range that it has lost.
//! - `repair`: after a repair or a partial snapshot, a replica must be readable and equal to the
//!   others.
//! - `keys`: checks the member list that an MLS handshake claims to know. No client history records
//!   that list.
//! - `placement`: a node that is a voter of a shard must keep its replica, and a node must delete a
//!   replica that has moved to another node.
//! - `reads`: a read must not return older data than an earlier read on the same connection. Once
//!   the clients have caught up at the end of the run, every node must give the same answer,
//!   whichever shards it holds.
//! - `sign-out`, `resume`, `queries`, `isolation`, and parts of `delivery`, `reads` and `authz`:
//!   these are checked in extra scenarios (episodes), which follow a run with more nodes than
//!   replicas.
//! - `channel`: checks the order of a channel's posts, and who may send and receive them.
//! - Part of `changes`, for `history_omits_edits`: checks how often a message had been edited when
//!   it was read. Client histories do not record that number.
//!
//! One bug needs more load than a simulated run has. For that bug, the table names a test in the
//! bug's crate as the check.
//!
//! The simulator checks `fsync`, `adopted` and `damage` directly because clients would notice a
//! violation too late or hardly ever. Data that was left unsynced becomes durable with the next
//! fsync of its segment, and a single damaged replica is outvoted by the others.

/// The description of one planted bug, for tools that run them all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BugInfo {
    /// The bug.
    pub bug: Bug,
    /// The bug's name in [`ENV_VAR`](crate::ENV_VAR), ledgers and reports.
    pub name: &'static str,
    /// The crate that contains it.
    pub crate_name: &'static str,
    /// The check that must catch it.
    pub check: &'static str,
    /// The faults that trigger it.
    pub faults: &'static str,
}

macro_rules! bugs {
    ($($bug:ident, $name:literal, $crate_name:literal, $check:literal, $faults:literal, $what:literal;)*) => {
        /// A planted bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $(#[doc = concat!($what, ". Caught by `", $check, "`.")] $bug,)*
        }

        /// All planted bugs, each with the check that must catch it.
        pub const BUGS: &[BugInfo] = &[
            $(BugInfo { bug: Bug::$bug, name: $name, crate_name: $crate_name, check: $check, faults: $faults },)*
        ];
    };
}

bugs! {
    AckBeforeFsync, "ack_before_fsync", "store", "exactly_once", "power loss of all nodes",
        "The journal acknowledges writes before the fsync that covers them";
    FailedFsyncIgnored, "failed_fsync_ignored", "store", "fsync", "failing fsync",
        "A failed fsync is treated as successful";
    SegmentWithoutDirSync, "segment_without_dir_sync", "store", "exactly_once", "power loss of all nodes, small segments",
        "The directory entry of a new segment is not fsynced";
    RecoveryWithoutFsync, "recovery_without_fsync", "store", "adopted", "kill during a write",
        "Recovery reports data from the page cache without making it durable";
    CorruptionAsTornTail, "corruption_as_torn_tail", "store", "damage", "a flipped bit before the last batch",
        "Damage before the last batch is treated as a torn tail, and everything after it is \
         truncated";
    TableFileNotSynced, "table_file_not_synced", "store", "tables", "power loss",
        "The manifest lists a table file that was not fsynced";
    MergeDropsTombstones, "merge_drops_tombstones", "store", "tables", "none",
        "A merge drops a tombstone although an older run still has the deleted row";
    LostRangeReadable, "lost_range_readable", "store", "tables", "a flipped bit in a table file",
        "A scan of a lost key range returns the rows that are left instead of failing";
    VoteNotSaved, "vote_not_saved", "raft", "leaders", "kill or power loss during elections",
        "A vote is granted without being persisted";
    ReadIndexSkipped, "read_index_skipped", "raft", "order", "partition, pause",
        "A linearizable read is served from whatever the node has applied";
    ReadIndexWithoutQuorum, "read_index_without_quorum", "raft", "order", "the leader's Raft lane stalls",
        "A leader serves linearizable reads without confirming its leadership with a quorum";
    UnknownOutcomeAsFailure, "unknown_outcome_as_failure", "node", "exactly_once", "kill, leader change",
        "An unknown outcome is reported as a definite failure";
    StateNotFlushed, "state_not_flushed", "node", "flush", "snapshot storm, then power loss",
        "A snapshot counts as durable without a flush, and the log below it is purged";
    AppliedIndexBeforeRows, "applied_index_before_rows", "node", "exactly_once", "kill, power loss",
        "The applied index is written before the rows of the entries that it covers";
    FollowerSkipsEntries, "follower_skips_entries", "node", "exactly_once", "none",
        "A replica with no waiting proposer occasionally skips an entry";
    FollowerAppliesBackwards, "follower_applies_backwards", "node", "prefix", "none",
        "A replica with no waiting proposer applies the commands of an entry in reverse order";
    DedupeSkipped, "dedupe_skipped", "node", "exactly_once", "kill, lost connections, retries",
        "A retried send is stored again";
    DedupeNotInSnapshot, "dedupe_not_in_snapshot", "node", "exactly_once", "snapshot storm with a lagging follower, retries",
        "An installed snapshot omits the deduplication records of message ids";
    PartialSnapshotInstall, "partial_snapshot_install", "node", "exactly_once", "snapshot storm with a lagging follower",
        "The messages of an installed snapshot are not moved into place";
    RepairKeepsRows, "repair_keeps_rows", "node", "repair", "snapshot storm with a lagging follower",
        "A snapshot of the ranges that differ does not delete the rows that it lacks";
    DifferingRangeNotSent, "differing_range_not_sent", "raft", "repair", "a flipped bit in a table file, a lagging follower",
        "A snapshot of the ranges that differ leaves out the first of them";
    HintWithoutGapCheck, "hint_without_gap_check", "node", "delivery", "full mailboxes",
        "A hint is delivered although the previous one never arrived";
    LagNotRecorded, "lag_not_recorded", "node", "delivery", "full mailboxes",
        "A full mailbox drops hints without recording the lag";
    OfflineMessagesSkipped, "offline_messages_skipped", "node", "delivery", "client-side partition, kill",
        "A new connection skips the messages stored while the device was offline";
    BacklogNotListed, "backlog_not_listed", "chat", "delivery", "client-side partition, dormant conversations",
        "A dormant conversation is not listed for the devices that lack its messages";
    EntryNotWoken, "entry_not_woken", "chat", "inbox", "dormant conversations",
        "A list entry stays dormant when its conversation changes";
    OutdatedSummaryAccepted, "outdated_summary_accepted", "chat", "inbox", "dormant conversations",
        "A list entry becomes dormant although a wake has overtaken its summary";
    ListTokenSkipsChanges, "list_token_skips_changes", "node", "inbox", "dormant conversations",
        "A page of a list's changes returns a token that is past the changes that did not fit";
    FanoutToRemovedMember, "fanout_to_removed_member", "node", "authz", "racing removal",
        "A removed member still receives fan-out";
    MembershipNotChecked, "membership_not_checked", "chat", "authz", "racing removal",
        "A message is stored without checking membership at apply time";
    CursorOverwritten, "cursor_overwritten", "chat", "receipts", "duplicates, several connections of one device",
        "A confirmation overwrites a cursor instead of advancing it";
    TimeNotClamped, "time_not_clamped", "chat", "clock", "clock jumps",
        "A message gets the proposer's time even if that precedes the previous message";
    ChainNotExtended, "chain_not_extended", "chat", "prefix", "none",
        "A message copies the previous chain value instead of extending it";
    StaleEpochAccepted, "stale_epoch_accepted", "chat", "epoch", "none",
        "A handshake is accepted although it was not created in the current epoch";
    PreRemovalKeysAccepted, "pre_removal_keys_accepted", "chat", "epoch", "racing removal",
        "A message encrypted with keys from before a removal is accepted after it";
    StaleMembersAccepted, "stale_members_accepted", "chat", "keys", "racing removal",
        "A handshake is accepted although its author had not seen the last removal";
    ConfirmNotWritten, "confirm_not_written", "node", "receipts", "none",
        "A confirmation is acknowledged without being proposed";
    PrematureReceipt, "premature_receipt", "node", "receipts", "none",
        "A sender immediately gets a receipt that all members have the message";
    ReceiptNotSent, "receipt_not_sent", "node", "receipts", "none",
        "A sender never gets delivery or read receipts";
    OutboxNotDrained, "outbox_not_drained", "node", "inbox", "none",
        "The outbox never delivers updates to the members' conversation lists";
    AlwaysOnline, "always_online", "node", "presence", "none",
        "Every presence query reports the user as online";
    SessionsNotRegisteredAgain, "sessions_not_registered_again", "node", "presence", "a partition or a restart",
        "A node does not register its users again at a node that has forgotten them";
    RetryIgnoresOrder, "retry_ignores_order", "node", "session", "leader change",
        "A send rejected by a former leader is proposed again without regard to sender order";
    PredecessorIgnored, "predecessor_ignored", "chat", "session", "client restarts with delayed sends",
        "A send's predecessor is not checked, so an abandoned send can follow a later one";
    FeedOmitsNewShards, "feed_omits_new_shards", "node", "feed", "shard split",
        "The event feed never reads a shard that was split off after its cursor was issued";
    UnheldShardReadsEmpty, "unheld_shard_reads_empty", "node", "reads", "more nodes than replicas",
        "A node answers a query for a shard that it does not hold from its own tables";
    ReplicaDeletedWithoutProof, "replica_deleted_without_proof", "node", "placement", "shard moves",
        "A replica is deleted as soon as the local cluster config shows a move away from its node";
    RemovedReplicaKept, "removed_replica_kept", "node", "placement", "shard moves",
        "A replica is never deleted after its shard has moved away";
    ReadBeforeSubscribe, "read_before_subscribe", "node", "delivery", "a slow remote event poll during a connect",
        "A new connection reads its positions before the remote event sources know its user";
    RemoteEventsGapIgnored, "remote_events_gap_ignored", "node", "delivery", "a partition that outlasts the remote event buffer",
        "A node does not notify its sessions of a gap in the remote event stream";
    StalledSourceKept, "stalled_source_kept", "node", "delivery", "the source's Raft lane stalls",
        "A node keeps polling a remote event source that no longer applies entries";
    MinIndexIgnored, "min_index_ignored", "node", "reads", "only a lagging replica is reachable",
        "A query to another node does not carry the highest index that its sender has seen";
    RemovalOvertakesRead, "removal_overtakes_read", "node", "authz", "a slow query response, racing removal",
        "A session handles the hints that arrived during a read before it sends the messages read";
    ProfileNeverExpires, "profile_never_expires", "node", "sign-out", "a node and its source in a minority",
        "A cached profile admits a session until the remote event stream says otherwise";
    TokenPassesUnreadEvents, "token_passes_unread_events", "node", "resume", "a query times out during a connect",
        "A resume token is issued although the session could not read a shard";
    ReadSettingNotCached, "read_setting_not_cached", "node", "queries", "more nodes than replicas",
        "Every read receipt queries the user's shard for whether they hide it";
    ReplicaClaimsInitialSlots, "replica_claims_initial_slots", "node", "placement", "a split, then moves",
        "An empty replica claims the slots that its shard had before any split";
    SnapshotLogNotHeld, "snapshot_log_not_held", "raft", "leader_keeps_the_log_that_follows_a_snapshot_in_transit", "writes during a slow snapshot",
        "A leader purges the entries that a replica needs after the snapshot that it is receiving";
    RemoteErrorIsFatal, "remote_error_is_fatal", "node", "isolation", "an unreachable shard",
        "A shard that cannot be reached closes a new connection, as a storage error does";
    LeaderStaysBehindCut, "leader_stays_behind_cut", "node", "availability", "one link is cut",
        "A node keeps its leaderships although a peer cannot reach it";
    StalledNodeKeepsClients, "stalled_node_keeps_clients", "node", "availability", "a blocked port, a hung disk",
        "A node that cannot serve stays ready and sends no client away";
    ChannelMemberPosts, "channel_member_posts", "chat", "channel", "none",
        "An ordinary member's post in a channel is stored";
    EditNotStored, "edit_not_stored", "node", "changes", "none",
        "An edit is acknowledged and published, but the message keeps its old text";
    DeletedContentRetained, "deleted_content_retained", "node", "changes", "none",
        "The row of a deleted message keeps its content";
    HistoryOmitsEdits, "history_omits_edits", "node", "changes", "none",
        "History pages show messages without their edits";
    ChangeRepeated, "change_repeated", "node", "changes", "kill, lost connections, retries",
        "A retried edit, deletion or reaction is applied again";
    OfflineChangesSkipped, "offline_changes_skipped", "node", "changes", "client-side partition, kill",
        "A new connection skips the changes made while the device was offline";
}
