//! Updates the members of groups that already exist to match the imported file, so that a newer
//! export can be imported after a trial import.
//!
//! For such a group, the file's own `members` lines are not sent. The difference between the file
//! and the cluster is sent instead. A removal is sent with the group's first line, so that the
//! removed user never sees the newly imported messages. An addition is sent with the line that
//! names the user, because the user's account may not exist before that line.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead};

use api_types::import::{ImportLine, ImportedMembers};
use chat::limits::CHANNEL_BATCH_MAX;
use chat::{GroupId, UserId};
use common::exit::{Exit, Failure};
use futures::stream::{self, StreamExt as _};
use serde::Deserialize;
use synod_client::{AdminClient, RestError};

use super::{read_line, with_retries};

/// How many groups have their members fetched concurrently.
const CONCURRENT_GROUPS: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum LineType {
    User,
    Group,
    Members,
    Message,
}

/// The fields of a line that concern memberships.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Line {
    r#type: LineType,
    group_id: Option<GroupId>,
    members: Option<Vec<UserId>>,
    add: Option<Vec<UserId>>,
    remove: Option<Vec<UserId>>,
}

impl Line {
    /// Parses a line, and rejects a `members` line that the cluster would reject. The check is
    /// needed here because some `members` lines are never sent to the cluster.
    fn parse(text: &[u8]) -> Result<Self, String> {
        let line = proto::json::parse(text).and_then(Self::deserialize);
        let line = line.map_err(|error| error.to_string())?;
        let added = BTreeSet::from_iter(line.add.iter().flatten());
        let is_contradictory = line.remove.iter().flatten().any(|user| added.contains(user));
        let is_empty = line.add.is_none() && line.remove.is_none();
        if line.r#type == LineType::Members && (is_contradictory || is_empty) {
            return Err("it needs add or remove, with no user in both".to_owned());
        }
        Ok(line)
    }
}

/// The information that a file contains about one group.
#[derive(Default)]
struct FileGroup {
    /// The lines of the file at which members may be added to or removed from this group in the
    /// cluster, as a map from line number to line type. These are the group's `group` and `members`
    /// lines, and also its first line, even if that is a message.
    lines: BTreeMap<u64, LineType>,
    /// The group's members once the whole file has been applied, each with the number of the line
    /// that adds them.
    members: BTreeMap<UserId, u64>,
    /// The members that the group's first `group` line lists, or `None` if it has no such line.
    listed: Option<BTreeSet<UserId>>,
    /// The users that a line removes.
    removed: BTreeSet<UserId>,
}

/// The memberships in a file.
#[derive(Default)]
pub(super) struct FileMembers {
    groups: BTreeMap<GroupId, FileGroup>,
    /// Describes the first line that could not be read.
    error: Option<String>,
    /// The number of the first `group` line whose members differ from those in an earlier `group`
    /// line for the same group.
    conflict: Option<u64>,
}

impl FileMembers {
    pub(super) fn read(input: &mut impl BufRead) -> io::Result<Self> {
        let mut file = Self::default();
        let mut number = 0;
        while let Some(text) = read_line(input)? {
            number += 1;
            let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text).trim_ascii();
            match Line::parse(text) {
                Ok(line) => file.add(number, line),
                Err(_) if text.is_empty() || file.error.is_some() => {}
                Err(error) => file.error = Some(format!("line {number} is malformed ({error})")),
            }
        }
        file.groups.retain(|_, group| group.lines.values().any(|it| *it != LineType::Message));
        Ok(file)
    }

    fn add(&mut self, number: u64, line: Line) {
        let Some(id) = line.group_id.filter(|_| line.r#type != LineType::User) else { return };
        let group = self.groups.entry(id).or_default();
        let added = match line.r#type {
            LineType::Message if !group.lines.is_empty() => return,
            LineType::Message | LineType::User => None,
            LineType::Group => {
                let listed = BTreeSet::from_iter(line.members.iter().flatten().cloned());
                match &group.listed {
                    None => {
                        group.listed = Some(listed);
                        line.members
                    }
                    Some(first) => {
                        self.conflict = self.conflict.or((*first != listed).then_some(number));
                        None
                    }
                }
            }
            LineType::Members => {
                for user in line.remove.unwrap_or_default() {
                    group.members.remove(&user);
                    group.removed.insert(user);
                }
                line.add
            }
        };
        group.lines.insert(number, line.r#type);
        for user in added.unwrap_or_default() {
            group.members.entry(user).or_insert(number);
        }
    }
}

/// The member additions and removals to send with one line of the file.
struct Difference {
    line_type: LineType,
    group: GroupId,
    add: Vec<UserId>,
    remove: Vec<UserId>,
}

/// The differences between the members that a file lists and those that the cluster has. Each
/// difference is stored under the number of the file's line that it belongs to.
pub(super) struct MemberChanges {
    by_line: BTreeMap<u64, Difference>,
    /// See [`ImportedMembers::protect`].
    protect: bool,
}

impl MemberChanges {
    /// Fetches the members of the file's groups, and lists the difference on standard error.
    pub(super) async fn compare(
        cluster: &AdminClient,
        file: FileMembers,
        protect: bool,
    ) -> Result<Self, Failure> {
        if let Some(number) = file.conflict {
            let advice = "Nothing was stored. Import one export at a time, or use a `members` line";
            return Err(Failure::new(
                Exit::Rejected,
                format!("line {number}: an earlier line gives this group other members. {advice}"),
            ));
        }
        let mut changes = Self { by_line: BTreeMap::new(), protect };
        let fetch = |(id, group)| async move { (stored_members(cluster, &id).await, id, group) };
        let mut fetched = stream::iter(file.groups).map(fetch).buffered(CONCURRENT_GROUPS);
        while let Some((stored, id, group)) = fetched.next().await {
            if let Some(stored) = stored? {
                changes.add_group(&id, group, stored);
            }
        }
        // If a line could not be read, fail instead of removing anyone. The users who appear to
        // have left may be listed in that line.
        if let Some(error) = file.error
            && changes.by_line.values().any(|it| !it.remove.is_empty())
        {
            let advice = "Nothing was stored. Correct it, and run the command again";
            return Err(Failure::new(Exit::Rejected, format!("{error}. {advice}")));
        }
        for Difference { group, add, remove, .. } in changes.by_line.values() {
            for (verb, users) in [("remove", remove), ("add", add)] {
                if !users.is_empty() {
                    let users = Vec::from_iter(users.iter().map(UserId::as_str)).join(", ");
                    eprintln!("members of {group} to {verb}: {users}");
                }
            }
        }
        Ok(changes)
    }

    fn add_group(&mut self, id: &GroupId, group: FileGroup, stored: BTreeSet<UserId>) {
        // A `group` line lists all members, so anyone who is missing from the file has left.
        // Without a `group` line, the file contains only changes to the members, so only explicit
        // removals count.
        let lists_all = group.listed.is_some();
        let has_left = |user: &&UserId| {
            !group.members.contains_key(*user) && (lists_all || group.removed.contains(*user))
        };
        let mut remove: Vec<UserId> = stored.iter().filter(has_left).cloned().collect();
        for (number, line_type) in group.lines {
            let remove = std::mem::take(&mut remove);
            self.by_line.insert(
                number,
                Difference { line_type, group: id.clone(), add: Vec::new(), remove },
            );
        }
        for (user, number) in group.members.into_iter().filter(|(user, _)| !stored.contains(user)) {
            self.by_line.get_mut(&number).expect("inserted above").add.push(user);
        }
    }

    /// Returns the numbers of the lines that were compared with the cluster's members, which are
    /// the lines of groups that already exist.
    pub(super) fn compared_lines(&self) -> BTreeSet<u64> {
        self.by_line.keys().copied().collect()
    }

    /// Returns the lines to send to the cluster in place of `line`. `number` is its line number in
    /// the file.
    pub(super) fn lines_to_send(&mut self, number: u64, line: Vec<u8>) -> Vec<Vec<u8>> {
        let Some(Difference { line_type, group, add, remove }) = self.by_line.remove(&number)
        else {
            return vec![line];
        };
        let mut add = add.iter().map(Into::into);
        let mut remove = remove.iter().map(Into::into);
        let mut lines = Vec::new();
        while add.len() + remove.len() > 0 {
            let remove: Vec<_> = remove.by_ref().take(CHANNEL_BATCH_MAX).collect();
            let members = ImportedMembers {
                group_id: (&group).into(),
                add: Some(add.by_ref().take(CHANNEL_BATCH_MAX - remove.len()).collect()),
                remove: Some(remove),
                protect: Some(self.protect),
            };
            lines.push(
                serde_json::to_vec(&ImportLine::Members(members)).expect("ids can be encoded"),
            );
        }
        match line_type {
            // Send the `group` line before the member changes, so that the cluster first checks
            // that the existing group is the one that the file describes.
            LineType::Group => lines.insert(0, line),
            LineType::Members => {}
            LineType::Message | LineType::User => lines.push(line),
        }
        lines
    }
}

/// Fetches a group's members from the cluster. Returns `None` if the group does not exist.
async fn stored_members(
    cluster: &AdminClient,
    group: &GroupId,
) -> Result<Option<BTreeSet<UserId>>, RestError> {
    let mut members = BTreeSet::new();
    let mut after = None;
    loop {
        let page = match with_retries(|| cluster.members(group, after.clone())).await {
            Err(RestError::Refused { problem, .. }) if problem.code == "no_such_conversation" => {
                return Ok(None);
            }
            page => page?,
        };
        members
            .extend(page.members.iter().filter_map(|member| UserId::parse(&member.user_id).ok()));
        after = page.next;
        if after.is_none() {
            return Ok(Some(members));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns what is sent for `lines` if the group `g` has the members `stored`.
    fn sent(stored: &[&str], lines: &[Value]) -> Vec<Value> {
        let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
        let mut file = FileMembers::read(&mut text.as_bytes()).expect("in memory");
        let (id, group) = file.groups.pop_first().expect("a group");
        let mut changes = MemberChanges { by_line: BTreeMap::new(), protect: true };
        changes.add_group(
            &id,
            group,
            stored.iter().map(|it| UserId::parse(it).expect("valid")).collect(),
        );
        let sent = (1..)
            .zip(text.lines())
            .flat_map(|(number, line)| changes.lines_to_send(number, line.into()));
        sent.map(|line| serde_json::from_slice(&line).expect("JSON")).collect()
    }

    fn members(add: &[&str], remove: &[&str]) -> Value {
        json!({ "type": "members", "groupId": "g", "add": add, "remove": remove, "protect": true })
    }

    #[test]
    fn removals_precede_the_messages_and_spare_whom_a_later_line_lists() {
        let group = json!({ "type": "group", "groupId": "g", "members": ["ann", "dan"] });
        let message = json!({ "type": "message", "groupId": "g" });
        let lines = [group.clone(), message.clone(), members(&["bob", "eve"], &["dan"])];
        assert_eq!(
            sent(&["ann", "bob", "cy"], &lines),
            [group.clone(), members(&[], &["cy"]), message.clone(), members(&["eve"], &[])]
        );
        assert_eq!(sent(&["ann", "bob", "eve"], &lines), [group, message]);
    }

    #[test]
    fn contradictory_lines_are_not_merged() {
        let read = |text: String| FileMembers::read(&mut text.as_bytes()).expect("in memory");
        let group = |member| json!({ "type": "group", "groupId": "g", "members": [member] });
        assert_eq!(read(format!("{0}\n{0}\n{1}", group("ann"), group("bob"))).conflict, Some(3));
        assert!(read(members(&["ann"], &["ann"]).to_string()).error.is_some());
    }

    #[test]
    fn file_without_a_group_line_removes_only_whom_it_names() {
        let message = json!({ "type": "message", "groupId": "g" });
        let lines = [message.clone(), members(&[], &["bob"])];
        assert_eq!(sent(&["ann", "bob"], &lines), [members(&[], &["bob"]), message]);
    }
}
