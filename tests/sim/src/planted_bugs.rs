//! Lists the planted bugs: deliberate bugs that a sweep over many seeds must catch, to prove that
//! the simulator's checks work.
//!
//! Each bug has *signatures*, which identify the violations known to reveal it. A signature is a
//! substring of a violation's text. It names a checker or one of the simulator's own invariants,
//! diverged replicas, a node that does not restart, or an assertion in openraft. Other violations
//! do not count as catching the bug.

/// Pairs of a bug name from `planted::BUGS` and that bug's signatures. A bug counts as caught if a
/// violation contains one of its signatures.
pub const PLANTED_BUG_SIGNATURES: &[(&str, &[&str])] = &[
    ("ack_before_fsync", &["exactly_once: lost"]),
    ("failed_fsync_ignored", &["fsync: "]),
    // With this bug, a segment's directory entry can be lost, so that the segment is missing at
    // startup. The node then refuses to start, and this can happen to a majority of the nodes.
    ("segment_without_dir_sync", &["exactly_once: lost", "liveness: not drained"]),
    ("recovery_without_fsync", &["adopted: "]),
    ("corruption_as_torn_tail", &["damage: "]),
    ("table_file_not_synced", &["tables: self-damaged"]),
    ("merge_drops_tombstones", &["tables: self-damaged"]),
    ("lost_range_readable", &["tables: lost-readable"]),
    ("vote_not_saved", &["panicked at", "leaders:"]),
    ("read_index_skipped", &["order: stale-read"]),
    ("read_index_without_quorum", &["order: stale-read"]),
    ("unknown_outcome_as_failure", &["exactly_once: resurrected"]),
    ("state_not_flushed", &["flush: "]),
    ("applied_index_before_rows", &[REPLICAS_DIFFER]),
    // Caught by the digest comparison that the nodes run themselves.
    ("follower_skips_entries", &["digest: "]),
    (
        "follower_applies_backwards",
        &[REPLICAS_DIFFER, "prefix:", "exactly_once:", "liveness: not drained"],
    ),
    ("dedupe_skipped", &["exactly_once:"]),
    ("dedupe_not_in_snapshot", &[REPLICAS_DIFFER, "digest: "]),
    ("partial_snapshot_install", &[REPLICAS_DIFFER, "digest: ", "exactly_once: lost"]),
    ("repair_keeps_rows", &[REPLICAS_DIFFER, "digest: "]),
    ("differing_range_not_sent", &["repair: ", REPLICAS_DIFFER, "digest: "]),
    ("hint_without_gap_check", &["delivery: skip"]),
    ("lag_not_recorded", &["delivery: unseen"]),
    ("offline_messages_skipped", &["delivery: skip", "delivery: unseen"]),
    ("fanout_to_removed_member", &["authz: read-after-removal"]),
    ("membership_not_checked", &["authz: write-after-removal"]),
    ("cursor_overwritten", &["receipts: cursor-back", "receipts: lost-receipt"]),
    ("time_not_clamped", &["clock: time-back"]),
    ("chain_not_extended", &["prefix: chain-unchanged", "chain: "]),
    ("confirm_not_written", &["receipts: lost-receipt"]),
    ("premature_receipt", &["receipts: invented-receipt"]),
    ("receipt_not_sent", &["receipts: undelivered-receipt"]),
    ("outbox_not_drained", &["inbox: inbox-missing"]),
    ("always_online", &["presence: stale-presence"]),
    ("sessions_not_registered_again", &["presence: "]),
    ("feed_omits_new_shards", &["feed: feed-missing"]),
    ("unheld_shard_reads_empty", &["reads: ", "order: stale-read"]),
    ("replica_deleted_without_proof", &["placement: voter-deleted"]),
    ("removed_replica_kept", &["placement: replica-kept"]),
    ("read_before_subscribe", &["delivery: unseen"]),
    ("remote_events_gap_ignored", &["delivery: unseen"]),
    ("stalled_source_kept", &["delivery: stalled-source"]),
    ("min_index_ignored", &["reads: went-back"]),
    ("removal_overtakes_read", &["authz: after-left"]),
    ("profile_never_expires", &["sign-out: served"]),
    ("token_passes_unread_events", &["resume: missed"]),
    ("read_setting_not_cached", &["queries: per-message"]),
    ("replica_claims_initial_slots", &["placement: unfinished"]),
    ("remote_error_is_fatal", &["isolation: "]),
    ("leader_stays_behind_cut", &["availability: "]),
    ("stalled_node_keeps_clients", &["availability: "]),
    ("channel_member_posts", &["channel: member-posted"]),
    ("stale_epoch_accepted", &["epoch: two-commits"]),
    ("pre_removal_keys_accepted", &["epoch: removed-reads"]),
    ("stale_members_accepted", &["keys: "]),
    ("retry_ignores_order", &["session: overtaken"]),
    ("predecessor_ignored", &["session: nonmonotonic-writes"]),
    // With this bug, a later deletion does not know about the edit, and so does not erase it.
    ("edit_not_stored", &["changes: undone-edit", "changes: unerased"]),
    ("deleted_content_retained", &["changes: unerased"]),
    ("history_omits_edits", &["changes: undone:"]),
    ("change_repeated", &["changes: doubled-change"]),
    ("offline_changes_skipped", &["changes: undelivered-change"]),
    ("backlog_not_listed", &["delivery: unseen"]),
    ("entry_not_woken", &["delivery: unseen", "list: "]),
    ("outdated_summary_accepted", &["delivery: unseen", "list: "]),
    ("list_token_skips_changes", &["list: missed-change"]),
];

/// Signature of two replicas with different rows at the same applied index.
const REPLICAS_DIFFER: &str = "differ at index";

/// Returns whether any violation in the report contains one of the signatures.
#[must_use]
pub(crate) fn has_signature(report: &crate::Report, signatures: &[String]) -> bool {
    report
        .violations
        .iter()
        .any(|violation| signatures.iter().any(|signature| violation.contains(signature.as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_planted_bug_has_a_signature() {
        for &(name, signatures) in PLANTED_BUG_SIGNATURES {
            assert!(planted::BUGS.iter().any(|bug| bug.name == name), "{name}");
            assert!(!signatures.is_empty(), "{name} has no signature");
        }
        let caught = |name: &str| PLANTED_BUG_SIGNATURES.iter().any(|(caught, _)| *caught == name);
        let unlisted = planted::BUGS.iter().map(|bug| bug.name).filter(|name| !caught(name));
        // Only one planted bug may be missing from the list. It shows only under more load than a
        // simulated run has, so a test in the `raft` crate catches it instead.
        assert_eq!(Vec::from_iter(unlisted), ["snapshot_log_not_held"]);
    }
}
