//! Plans the import of one conversation's message lines. The planning runs on one of the
//! conversation's replicas.
//!
//! It finds the messages that are stored already, the seqs that replies refer to, and the first
//! line that cannot be stored.

use std::collections::{BTreeMap, BTreeSet};

use chat::{
    Body, ConversationHead, ConversationId, ConversationKind, DeviceId, GroupOrigin, Message,
    MessageId, Seq, Timestamp, UserId,
};
use proto::Problem;
use proto::row::MessageRef;
use serde::{Deserialize, Serialize};
use shard::read::history::MessageRange;
use shard::read::history::batch::KeyRead;
use shard::state::ShardReader;
use store::StoreError;

use super::line::MessageLine;
use super::{DELETED_GROUP, NO_SUCH_GROUP, TAKEN_BY_USER, first_difference};
use crate::extract::invalid_field;

/// A line with its number.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct CheckedLine {
    pub(super) number: u64,
    pub(super) line: MessageLine,
    /// Why the line must be refused, if it names a user who is not allowed in an import. The
    /// refusal is ignored if the line's message is already stored.
    pub(super) refusal: Option<Problem>,
}

/// What to do with one line.
#[derive(Serialize, Deserialize)]
pub(super) enum Step {
    /// Skip the line, because its message is already stored.
    Skip {
        different_field: Option<String>,
    },
    Store(References),
}

/// The seqs of the messages that a line's `replyTo` and `threadId` refer to.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct References {
    pub(super) reply_to: Option<Seq>,
    pub(super) thread: Option<Seq>,
}

/// What to do with the lines of one conversation.
#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
    /// The conversation's last seq.
    pub(super) after: Seq,
    /// One step for each line, up to the first line that cannot be stored.
    pub(super) steps: Vec<Step>,
    /// The number of the first line that cannot be stored, and why.
    pub(super) refusal: Option<(u64, Problem)>,
    /// The authors who are not members of the group, and who are not yet recorded as having written
    /// in it.
    pub(super) outsiders: BTreeSet<UserId>,
}

/// Plans the lines of each conversation.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct PlanImport {}

impl KeyRead for PlanImport {
    const NAME: &'static str = "plan_import";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 16;
    const KEYS_PER_QUERY: usize = 256;
    /// The lines of one conversation. The list is never empty.
    type Key = Vec<CheckedLine>;
    type Value = Plan;

    fn slot(&self, lines: &Self::Key) -> u16 {
        lines.first().map_or(0, |first| first.line.conversation.slot())
    }

    fn read(&self, replica: &ShardReader, lines: &Self::Key) -> Result<Plan, StoreError> {
        let head = lines.first().map(|first| replica.head(first.line.conversation)).transpose()?;
        let mut planner = Planner::new(replica, head.flatten())?;
        let mut steps = Vec::new();
        let mut refusal = None;
        let mut authors = BTreeSet::new();
        for checked in lines {
            match planner.plan(checked)? {
                Ok(step) => steps.push(step),
                Err(problem) => {
                    refusal = Some((checked.number, problem));
                    break;
                }
            }
            let line = &checked.line;
            let in_group = line.authors().filter(|_| line.receiver.is_none());
            authors.extend(in_group.map(|author| (line.conversation, author)));
        }
        let mut outsiders = BTreeSet::new();
        for (id, author) in authors {
            if replica.sender_state(id, DeviceId::import(author))?.is_none()
                && replica.member(id, author)?.is_none()
                && replica.channel_author(id, author)?.is_none()
            {
                outsiders.insert(author.clone());
            }
        }
        Ok(Plan { after: planner.last_stored_seq, steps, refusal, outsiders })
    }
}

/// A line that the plan stores.
struct Planned<'a> {
    line: &'a MessageLine,
    seq: Seq,
    references: References,
}

struct Planner<'a> {
    replica: &'a ShardReader,
    head: Option<ConversationHead>,
    origin: Option<GroupOrigin>,
    /// The last seq before the batch.
    last_stored_seq: Seq,
    /// The last seq and its time, including the planned lines.
    last_planned_seq: Seq,
    last_planned_at: Timestamp,
    /// The planned lines by message id. An id can have several lines, because different senders may
    /// have used the same id.
    planned: BTreeMap<&'a MessageId, Vec<Planned<'a>>>,
}

impl<'a> Planner<'a> {
    fn new(replica: &'a ShardReader, head: Option<ConversationHead>) -> Result<Self, StoreError> {
        let origin = match head.as_ref().map(|head| &head.kind) {
            Some(ConversationKind::Group { group, .. }) => replica.group_origin(&group.into())?,
            _ => None,
        };
        let with_messages = head.as_ref().filter(|head| head.last_seq > Seq(0));
        let last = with_messages.map(|head| (head.last_seq, head.last_at)).unwrap_or_default();
        Ok(Self {
            replica,
            head,
            origin,
            last_stored_seq: last.0,
            last_planned_seq: last.0,
            last_planned_at: last.1,
            planned: BTreeMap::new(),
        })
    }

    fn plan(&mut self, checked: &'a CheckedLine) -> Result<Result<Step, Problem>, StoreError> {
        let line = &checked.line;
        let references = self.resolve(line)?;
        if let Some(skip) = self.compare_with_earlier(line, references)? {
            return Ok(Ok(skip));
        }
        if let Some(problem) = checked.refusal.clone().or_else(|| self.check_position(line)) {
            return Ok(Err(problem));
        }
        if let Some(field) = first_difference([
            ("replyTo", line.reply_to.is_none() || references.reply_to.is_some()),
            ("threadId", line.thread.is_none() || references.thread.is_some()),
        ]) {
            let reason = "must be the messageId of an earlier message of this conversation";
            return Ok(Err(invalid_field(field, reason)));
        }
        let seq = self.last_planned_seq.next();
        self.last_planned_seq = seq;
        self.last_planned_at = line.sent_at;
        self.planned.entry(&line.id).or_default().push(Planned { line, seq, references });
        Ok(Ok(Step::Store(references)))
    }

    /// Resolves the line's references to other messages into seqs. A reference to an unknown
    /// message becomes `None`.
    fn resolve(&self, line: &MessageLine) -> Result<References, StoreError> {
        let find = |id: &Option<MessageId>| {
            id.as_ref().map_or(Ok(None), |id| self.find(line.conversation, id))
        };
        let quoted = find(&line.reply_to)?;
        let in_thread = if line.thread.is_some() { find(&line.thread)? } else { quoted };
        Ok(References {
            reply_to: quoted.map(|(seq, _)| seq),
            thread: in_thread.map(|(seq, root)| root.unwrap_or(seq)),
        })
    }

    fn check_position(&self, line: &MessageLine) -> Option<Problem> {
        let to = if line.receiver.is_some() { "receiverId" } else { "groupId" };
        let (field, reason) = match &self.head {
            None if line.receiver.is_none() => (to, NO_SUCH_GROUP),
            Some(head) if head.deleted && line.receiver.is_none() => (to, DELETED_GROUP),
            Some(head) if head.deleted => (to, "names a deleted conversation"),
            Some(_) if self.origin == Some(GroupOrigin::User) => (to, TAKEN_BY_USER),
            Some(head) if head.encryption.is_some() => (to, "names an encrypted conversation"),
            Some(head) if !head.accepts_import() => (
                "timestamp",
                "cannot be kept: the conversation has live messages, which an import must precede",
            ),
            _ if line.sent_at < self.last_planned_at => (
                "timestamp",
                "is before that of the conversation's previous message; sort by time, or leave it out if later ones are stored",
            ),
            _ => return None,
        };
        Some(invalid_field(field, reason))
    }

    /// Returns a [`Step::Skip`] if a message with the line's sender and id was imported before. If
    /// the line differs from that message, the step names the field that differs.
    ///
    /// If the message's content has been erased, only its time is compared. Reactions that users
    /// have added since the import do not count as a difference.
    fn compare_with_earlier(
        &self,
        line: &MessageLine,
        references: References,
    ) -> Result<Option<Step>, StoreError> {
        let skip = |field: Option<&str>| {
            Ok(Some(Step::Skip { different_field: field.map(str::to_owned) }))
        };
        let by_time = |at| (at != line.sent_at).then_some("timestamp");
        let mut planned = self.planned.get(&line.id).into_iter().flatten();
        if let Some(earlier) = planned.find(|earlier| earlier.line.sender == line.sender) {
            let References { reply_to, thread } = earlier.references;
            let body = Body { reply_to, thread, ..earlier.line.body.clone() };
            let by_reactions = (line.reactions != earlier.line.reactions).then_some("reactions");
            return skip(
                by_time(earlier.line.sent_at)
                    .or(different_field(line, references, &body))
                    .or(by_reactions),
            );
        }
        if self.last_stored_seq == Seq(0) {
            return Ok(None);
        }
        let id = line.conversation;
        let seq = match self.replica.dedup_record(id, &line.id, DeviceId::import(&line.sender))? {
            None => return Ok(None),
            Some(_) if self.head.as_ref().is_some_and(|head| head.deleted) => {
                return skip(Some(if line.receiver.is_some() { "receiverId" } else { "groupId" }));
            }
            Some(MessageRef::Expired { at, .. }) => return skip(by_time(at)),
            Some(MessageRef::Stored(seq)) => seq,
        };
        let stored = match self.message(id, seq)? {
            Some(stored) if stored.erased.is_none() => stored,
            erased => return skip(erased.and_then(|it| by_time(it.at))),
        };
        let by_reactions = (!self.has_reactions(line, seq)?).then_some("reactions");
        skip(
            by_time(stored.at).or(different_field(line, references, &stored.body)).or(by_reactions),
        )
    }

    /// Returns whether the stored message `seq` has all reactions of `line`.
    fn has_reactions(&self, line: &MessageLine, seq: Seq) -> Result<bool, StoreError> {
        if line.reactions.is_empty() {
            return Ok(true);
        }
        let patch =
            self.replica.patches(line.conversation, seq, seq)?.remove(&seq).unwrap_or_default();
        Ok(line
            .reactions
            .iter()
            .all(|(user, text)| patch.reactions.get(user).is_some_and(|it| it.text == *text)))
    }

    /// Returns the seq and the thread of the first message with this id.
    fn find(
        &self,
        conversation: ConversationId,
        id: &MessageId,
    ) -> Result<Option<(Seq, Option<Seq>)>, StoreError> {
        if let Some(seq) = self.first_seq_of(conversation, id)? {
            return Ok(Some((seq, self.message(conversation, seq)?.and_then(|it| it.body.thread))));
        }
        Ok(self
            .planned
            .get(id)
            .and_then(|all| all.first())
            .map(|first| (first.seq, first.references.thread)))
    }

    /// Returns the first stored message with this id, from any device.
    fn first_seq_of(
        &self,
        conversation: ConversationId,
        id: &MessageId,
    ) -> Result<Option<Seq>, StoreError> {
        if self.last_stored_seq == Seq(0) {
            return Ok(None);
        }
        let records = self.replica.dedup_records(conversation, id)?.into_iter();
        Ok(records.map(|(_, record)| record.seq()).min())
    }

    fn message(&self, id: ConversationId, seq: Seq) -> Result<Option<Message>, StoreError> {
        Ok(self.replica.messages(id, MessageRange::single(seq))?.pop())
    }
}

fn different_field(
    line: &MessageLine,
    references: References,
    earlier: &Body,
) -> Option<&'static str> {
    let body = &line.body;
    // A reply without its own `threadId` inherits the thread of the message that it quotes. If the
    // quoted message has since been deleted, its thread is no longer known. So the thread of such a
    // reply is not compared.
    let follows_quote = line.thread.is_none() && line.reply_to.is_some();
    first_difference([
        ("messageText", body.text == earlier.text),
        ("attachmentURI", body.attachment_uris == earlier.attachment_uris),
        ("attachment", body.attachment == earlier.attachment),
        ("mentions", body.mentions == earlier.mentions),
        ("custom", body.custom == earlier.custom),
        ("system", body.system == earlier.system),
        ("replyTo", references.reply_to == earlier.reply_to),
        ("threadId", follows_quote || references.thread == earlier.thread),
    ])
}
