//! The rules that the lists of earlier versions impose on today's commands.

use crate::state::{ConversationListEntry, ListHead, ListVersion};

/// Increments the list's version, unless it is still 0, and returns it.
///
/// Version 0.1 had no such counter, and replicas may differ in how much of the log they applied
/// while running that version. If the commands that existed in 0.1 started the counter, the replicas
/// would disagree on its value. Those commands therefore use this function.
pub(super) fn advance_if_counting(list: &mut ListHead) -> ListVersion {
    if list.version == ListVersion(0) { list.version } else { list.advance() }
}

/// Wakes an entry that now notifies only of mentions, so that requests count those in the
/// conversation. Its summary may be one of version 0.2, which did not count mentions.
pub(super) fn wake_to_count_mentions(entry: &mut ConversationListEntry) {
    entry.is_woken |= entry.mentions_only && entry.summary.is_some();
}
