//! Formats command results for the golden scripts: one line per part, omitting empty parts.

use chat::{
    ApplyResult, Change, ChangeKind, ChangeWriteSet, CommitInfo, Conversation, Event, ListTarget,
    MessagePatch, OutboxOp, Outcome, UserApplyResult, UserEvent, UserId, WriteSet,
};
use std::collections::BTreeSet;

pub(crate) fn applied(applied: &ApplyResult) -> Vec<String> {
    let mut lines = vec![outcome(&applied.outcome)];
    lines.extend(applied.event.as_ref().map(event));
    lines.extend(rows(&applied.writes));
    lines.extend(applied.outbox.iter().map(outbox_op));
    lines
}

pub(crate) fn applied_user(applied: &UserApplyResult) -> Vec<String> {
    let mut lines = vec![outcome(&applied.outcome)];
    lines.extend(applied.event.as_ref().map(user_event));
    let mut rows = Vec::new();
    rows.extend(applied.writes.account.then(|| "account".to_owned()));
    rows.extend(applied.writes.settings.then(|| "settings".to_owned()));
    rows.extend(applied.writes.devices.iter().map(|device| format!("device {}", device.0)));
    rows.extend(applied.writes.list_entry.map(|_| "list-entry".to_owned()));
    let push = &applied.writes.push;
    rows.extend(push.registrations.iter().map(|id| format!("registration {}", id.0)));
    rows.extend(
        push.notifications.iter().map(|(id, number)| format!("notification {}.{number}", id.0)),
    );
    rows.extend(push.notified_seqs.iter().map(|(id, _)| format!("notified seq of {}", id.0)));
    rows.extend(
        push.dead_letters.iter().map(|(id, number)| format!("dead letter {}.{number}", id.0)),
    );
    lines.extend((!rows.is_empty()).then(|| format!("  rows: {}", rows.join(", "))));
    lines
}

pub(crate) fn cleanup(cleanup: &chat::Cleanup) -> String {
    let ended: Vec<u64> = cleanup.ended.keys().map(|device| device.0).collect();
    let finished = cleanup.finished;
    let requested = cleanup.requested;
    let erase = if cleanup.erase { ", erase" } else { "" };
    format!("  cleanup: devices {ended:?}, finished {finished} of {requested}{erase}")
}

pub(crate) fn conversation(state: &Conversation) -> Vec<String> {
    let mut lines = vec![format!("last seq {}, time {}", state.head.last_seq, state.head.last_at)];
    if let Some(keys) = state.head.encryption {
        lines.push(format!("  epoch {}, oldest accepted epoch {}", keys.epoch, keys.oldest));
    }
    for (user, member) in &state.members {
        let progress = state.user_progress(user);
        let delivered = state.delivered_watermark(user);
        let read = state.read_watermark(user);
        lines.push(format!(
            "  {user}: {:?}, visible from {}, delivered {}, read {}; \
             others: delivered {delivered}, read {read}",
            member.role,
            state.visible_from(user).expect("a member has a first visible seq"),
            progress.delivered,
            progress.read,
        ));
    }
    lines
}

fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Accepted(info) => format!("accepted {}", self::commit_info(info)),
        Outcome::Duplicate(info) => format!("duplicate {}", self::commit_info(info)),
        Outcome::Refused(refusal) => format!("refused {refusal}"),
        Outcome::Conflict(conflict) => format!("conflict {}", conflict.code()),
    }
}

fn commit_info(info: &CommitInfo) -> String {
    let mut text = format!("seq={} at={}", info.seq, info.at);
    if info.order.0 > 0 {
        text.push_str(&format!(" order={}", info.order));
    }
    if info.delivered.0 > 0 {
        text.push_str(&format!(" delivered={} read={}", info.delivered, info.read));
    }
    if info.change.0 > 0 {
        text.push_str(&format!(" change={}", info.change));
    }
    text
}

fn event(event: &Event) -> String {
    match event {
        Event::MessageSent(message) => {
            let mut text: String = message.body.text.chars().take(40).collect();
            if text != message.body.text {
                text.push('…');
            }
            let seq = message.seq;
            let sender = &message.sender;
            let device = message.device.0;
            let id = &message.message_id;
            let suffix = body_suffix(&message.body);
            format!("  event: message {seq} from {sender}/{device} as {id}: {text:?}{suffix}")
        }
        Event::CursorMoved { user, device, before, after, .. } => format!(
            "  event: {user}/{} delivered {} -> {}, read {} -> {}",
            device.0, before.delivered, after.delivered, before.read, after.read
        ),
        Event::Changed(change) => format!("  event: {}", self::change(change)),
        Event::MemberLeft(departure) => format!("  event: {}", self::change(&departure.change)),
        Event::ChannelMembers { .. } | Event::ChannelRead { .. } => format!("  event: {event:?}"),
        Event::GroupCreated => "  event: group created".to_owned(),
        Event::GroupDeleted { members } => format!("  event: group deleted for {}", names(members)),
    }
}

fn body_suffix(body: &chat::Body) -> String {
    let mut text = String::new();
    if let Some(seq) = body.reply_to {
        text.push_str(&format!(", reply to {seq}"));
    }
    if let Some(seq) = body.thread {
        text.push_str(&format!(", in thread {seq}"));
    }
    if !body.mentions.is_empty() {
        text.push_str(&format!(", mentions {}", names(&body.mentions)));
    }
    if let Some(payload) = &body.encrypted {
        let description = if body.handshake().is_some() { "handshake in" } else { "encrypted in" };
        text.push_str(&format!(", {description} epoch {}", payload.epoch));
    }
    text
}

fn names(users: &BTreeSet<UserId>) -> String {
    users.iter().map(UserId::as_str).collect::<Vec<_>>().join(", ")
}

fn change(change: &Change) -> String {
    let number = change.number;
    let by = &change.by;
    let description = match &change.kind {
        ChangeKind::Edited { seq, text: Some(text), .. } => {
            format!("edited message {seq}: {text:?}")
        }
        ChangeKind::Edited { seq, text: None, .. } => {
            format!("edited message {seq}, deleted since")
        }
        ChangeKind::Deleted { seq } => format!("deleted message {seq}"),
        ChangeKind::Reacted { seq, reaction } => format!("reacted to message {seq}: {reaction:?}"),
        ChangeKind::Renamed { name } => format!("renamed the group: {name:?}"),
        ChangeKind::RoleSet { member, role } => format!("made {member} {role:?}"),
        ChangeKind::Added { members } => format!("added {}", names(members)),
        ChangeKind::Pinned { seq, pinned } => format!("set the pin of {seq} to {pinned}"),
        ChangeKind::Updated => "changed the group's settings".to_owned(),
        ChangeKind::RetentionSet { retention: None } => "set retention to forever".to_owned(),
        ChangeKind::RetentionSet { retention: Some(retention) } => {
            format!("set retention to {} s", retention.0)
        }
        ChangeKind::Removed { member, promoted: None } => format!("removed {member}"),
        ChangeKind::Removed { member, promoted: Some(promoted) } => {
            format!("removed {member}; {promoted} promoted to owner")
        }
    };
    format!("change {number}: {by} {description}")
}

/// Formats a message's patch.
pub(crate) fn patch(patch: Option<&MessagePatch>) -> Vec<String> {
    let Some(patch) = patch else { return vec!["no patch".to_owned()] };
    let mut lines = Vec::new();
    lines.extend(patch.deleted.map(|number| format!("deleted by change {number}")));
    lines.extend(patch.text.as_ref().map(|text| format!("edited text {text:?}")));
    for (user, reaction) in &patch.reactions {
        lines.push(format!("{user} reacts {:?} since change {}", reaction.text, reaction.change));
    }
    let numbers: Vec<_> = patch.change_numbers().iter().map(ToString::to_string).collect();
    lines.push(format!("changes: {}", numbers.join(", ")));
    lines
}

fn user_event(event: &UserEvent) -> String {
    match event {
        UserEvent::VisibilityChanged => "  event: visibility changed".to_owned(),
        UserEvent::SettingsChanged => "  event: settings changed".to_owned(),
        UserEvent::Created => "  event: created".to_owned(),
        UserEvent::ProfileChanged => "  event: profile changed".to_owned(),
        UserEvent::StateChanged { state } => format!("  event: state is {state:?}"),
        UserEvent::SessionOpened { device, evicted } => {
            let evicted = evicted.map(|evicted| format!(", session {} evicted", evicted.0));
            format!("  event: session {} opened{}", device.0, evicted.unwrap_or_default())
        }
        UserEvent::SignedOut { ended } => format!("  event: {} sessions ended", ended.len()),
        UserEvent::SessionEnded { device } => format!("  event: session {} ended", device.0),
        UserEvent::PasswordChanged { ended } => {
            let ended: Vec<String> = ended.iter().map(|device| device.0.to_string()).collect();
            format!("  event: password changed, sessions {} ended", ended.join(", "))
        }
        UserEvent::Deleted { ended } => format!("  event: deleted, {} sessions ended", ended.len()),
        UserEvent::CleanupPending => "  event: cleanup pending".to_owned(),
        UserEvent::AddedToList { to, .. } => format!("  event: listed {}", list_target(to)),
        UserEvent::RemovedFromList { .. } => "  event: unlisted".to_owned(),
        UserEvent::FlagsChanged(chat::EntryFlags { pinned, archived, muted, .. }) => {
            format!("  event: pinned {pinned}, archived {archived}, muted {muted}")
        }
        UserEvent::PrivateChange(_, change) => format!("  event: {change:?}"),
        UserEvent::BacklogListed { .. } => "  event: backlog listed".to_owned(),
        UserEvent::PushAdded { push } => format!("  event: push registration {} added", push.0),
        UserEvent::PushRemoved { push } => format!("  event: push registration {} removed", push.0),
    }
}

fn rows(writes: &WriteSet) -> Option<String> {
    let mut rows = Vec::new();
    rows.extend(writes.head.then(|| "head".to_owned()));
    rows.extend(writes.message.as_ref().map(|message| format!("message {}", message.seq)));
    rows.extend(writes.change.iter().flat_map(|change| change_rows(change)));
    rows.extend(writes.retention.then(|| "retention".to_owned()));
    if let Some(expired) = &writes.expired {
        rows.extend(expired.removed.iter().map(|seq| format!("message {seq} removed")));
        rows.extend(expired.erased_edits.iter().map(|number| format!("change {number} erased")));
    }
    rows.extend(writes.members.iter().map(|user| format!("member {user}")));
    rows.extend(writes.blocks.map(|_| "blocks".to_owned()));
    rows.extend(writes.departures.keys().map(|user| format!("departure {user}")));
    let revoked = writes.revoked_invitations.as_ref();
    rows.extend(revoked.map(|(inviter, all)| format!("{} revoked of {inviter}", all.len())));
    rows.extend(writes.sender_state.map(|device| format!("sender state {}", device.0)));
    rows.extend(writes.cursor.map(|device| format!("cursor {}", device.0)));
    rows.extend(writes.member_history.as_ref().map(|user| format!("record of {user}")));
    (!rows.is_empty()).then(|| format!("  rows: {}", rows.join(", ")))
}

fn change_rows(writes: &ChangeWriteSet) -> Vec<String> {
    let mut rows = vec![format!("change {}", writes.change.number)];
    rows.extend(writes.dedup.map(|_| "dedup".to_owned()));
    let seq = writes.change.kind.seq().unwrap_or_default();
    rows.extend(writes.patch.as_ref().map(|_| format!("patch {seq}")));
    rows.extend(writes.erased_message.as_ref().map(|_| format!("message {seq} erased")));
    rows.extend(writes.erased_edits.iter().map(|number| format!("change {number} erased")));
    rows
}

fn outbox_op(op: &OutboxOp) -> String {
    match op {
        OutboxOp::AddToList { user, to, .. } => {
            format!("  outbox: {user} lists {}", list_target(to))
        }
        OutboxOp::ListBlock { user, other, entry, .. } => {
            format!("  outbox: {user} lists {other} as blocked={}", entry.blocked)
        }
        OutboxOp::ReportUsage { user, report, .. } => {
            format!("  outbox: {user} stores {} bytes", report.bytes)
        }
        OutboxOp::WakeEntry { user, .. } => format!("  outbox: {user} wakes"),
        OutboxOp::RemoveFromList { user, .. } => format!("  outbox: {user} unlists"),
    }
}

fn list_target(to: &ListTarget) -> String {
    match to {
        ListTarget::Peer(user) => format!("user {user}"),
        ListTarget::Group(group) => format!("group {group}"),
    }
}
