//! Stores one batch of imported messages, with one command for each conversation.
//!
//! A replica of the conversation first *plans* its lines: it finds those that are stored already,
//! the seqs that replies refer to, and the first line that cannot be stored. The command is valid
//! only for the last seq that the plan saw.

use std::collections::{BTreeMap, BTreeSet};

use api_types::import::ImportCounts;
use chat::{
    Body, Command, ConversationHead, ConversationId, ConversationKind, DeviceId, GrantEpoch,
    GroupOrigin, Message, MessageId, Outcome, SendMessage, Seq, Timestamp, UserCommand, UserId,
};
use futures::future::try_join_all;
use proto::row::MessageRef;
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history::MessageRange;
use shard::read::history::batch::{KeyRead, read_keys};
use shard::read::query::Recency;
use shard::routing::proposals::propose;
use shard::state::ShardReader;
use store::StoreError;

use super::line::MessageLine;
use super::{CONCURRENCY, NameOwner, ReadName, TAKEN_BY_USER, bad_line};
use crate::ApiState;
use crate::extract::invalid_field;

/// Stores `lines`, each with its number, up to the first bad one.
pub(super) async fn store(
    state: &ApiState,
    lines: Vec<(u64, MessageLine)>,
) -> Result<ImportCounts, Problem> {
    let users = lines.iter().flat_map(|(_, line)| line.receiver.iter().chain([&line.sender]));
    let owners = read_owners(state, users.cloned().collect()).await?;
    let issuer = state.authenticator.issuers.application();
    let mut by_conversation = BTreeMap::<_, Vec<_>>::new();
    for (number, line) in lines {
        let refusal = check_user(&owners[&line.sender], "senderId", issuer)
            .or_else(|| check_user(&owners[line.receiver.as_ref()?], "receiverId", issuer));
        by_conversation.entry(line.conversation).or_default().push(CheckedLine {
            number,
            line,
            refusal,
        });
    }
    let conversations: Vec<Vec<CheckedLine>> = by_conversation.into_values().collect();
    let plans =
        read_keys(&state.shards, Recency::Linearizable, &PlanImport {}, &conversations).await?;
    let mut refusals: Vec<_> = plans.iter().filter_map(|plan| plan.refusal.clone()).collect();
    for (lines, plan) in conversations.iter().zip(&plans) {
        let CheckedLine { number, line, .. } = &lines[0];
        if let Some(peer) =
            line.receiver.as_ref().filter(|_| plan.after == Seq(0) && !plan.steps.is_empty())
            && let Err(problem) = state
                .lists
                .check_direct_conversation(line.conversation, &line.sender, peer, false)
                .await
        {
            refusals.push((*number, problem.with_field("receiverId")));
        }
    }
    let refusal = refusals.into_iter().min_by_key(|(number, _)| *number);
    let end = refusal.as_ref().map_or(u64::MAX, |(number, _)| *number);

    let mut counts = ImportCounts::default();
    let mut batches = Vec::new();
    for (lines, plan) in conversations.into_iter().zip(plans) {
        batches.extend(ConversationBatch::new(state, lines, plan, end, &mut counts));
    }
    store_batches(state, batches).await?;
    refusal.map_or(Ok(counts), |(number, problem)| Err(bad_line(number, problem)))
}

async fn store_batches(
    state: &ApiState,
    mut batches: Vec<ConversationBatch>,
) -> Result<(), Problem> {
    // First, so that no message is stored which its sender's export or erasure would miss.
    let outsiders = batches.iter().flat_map(|batch| batch.participations_of(&batch.outsiders));
    record_participation(state, outsiders.collect()).await?;
    let mut senders: Vec<_> =
        batches.iter().flat_map(|it| it.participations_of(&it.all_senders)).collect();
    while !batches.is_empty() {
        let mut commits = Vec::new();
        for batch in batches.split_off(batches.len().saturating_sub(CONCURRENCY)) {
            commits.push(batch.commit(state));
        }
        try_join_all(commits).await?;
    }
    // The erasure of a sender who was deleted during this batch may have missed these messages.
    // Recording their participation restarts it.
    let owners = read_owners(state, senders.iter().map(|(user, _)| user.clone()).collect()).await?;
    senders.retain(|(user, _)| owners[user].is_deleted_user());
    record_participation(state, senders).await
}

pub(super) async fn read_owners(
    state: &ApiState,
    users: BTreeSet<UserId>,
) -> Result<BTreeMap<UserId, NameOwner>, Problem> {
    let users = Vec::from_iter(users);
    let owners = read_keys(&state.shards, Recency::Linearizable, &ReadName {}, &users).await?;
    Ok(users.into_iter().zip(owners).collect())
}

fn check_user(owner: &NameOwner, field: &str, issuer: Option<&str>) -> Option<Problem> {
    match owner {
        owner if owner.is_deleted_user() => Some(invalid_field(field, "is a deleted user")),
        owner if owner.is_foreign_account(issuer) => Some(invalid_field(
            field,
            "is an account that is not the application's; choose another id",
        )),
        NameOwner::User(_) => None,
        _ => Some(invalid_field(field, "is not a user; put their `user` line first")),
    }
}

async fn record_participation(
    state: &ApiState,
    senders: Vec<(UserId, ConversationId)>,
) -> Result<(), Problem> {
    for chunk in senders.chunks(CONCURRENCY) {
        let mut proposals = Vec::new();
        for (user, conversation) in chunk {
            let command = UserCommand::RecordParticipation { conversation: *conversation };
            proposals.push(async move { state.propose_to_user(user, &command).await });
        }
        try_join_all(proposals).await?;
    }
    Ok(())
}

/// The new messages of one conversation.
struct ConversationBatch {
    id: ConversationId,
    after: Seq,
    messages: Vec<Command>,
    all_senders: BTreeSet<UserId>,
    /// See [`Plan::outsiders`].
    outsiders: BTreeSet<UserId>,
    /// The two users, if this creates a direct conversation.
    new_direct: Option<[UserId; 2]>,
}

impl ConversationBatch {
    /// Takes the lines before number `end`, and counts them. Returns `None` if none is new.
    fn new(
        state: &ApiState,
        lines: Vec<CheckedLine>,
        Plan { after, steps, mut outsiders, .. }: Plan,
        end: u64,
        counts: &mut ImportCounts,
    ) -> Option<Self> {
        let first = &lines.first()?.line;
        let id = first.conversation;
        let peer = first.receiver.clone().filter(|_| after == Seq(0));
        let new_direct = peer.map(|peer| [first.sender.clone(), peer]);
        let mut messages = Vec::new();
        let mut all_senders = BTreeSet::new();
        let lines = lines.into_iter().take_while(|it| it.number < end).map(|it| it.line);
        for (line, step) in lines.zip(steps) {
            let Step::Store { reply_to, thread } = step else {
                counts.skipped += 1;
                continue;
            };
            let text = line.text;
            let custom = line.custom;
            let mut body = Body { text, custom, reply_to, thread, ..Body::default() };
            state.entropy.fill(&mut body.salt.0);
            all_senders.insert(line.sender.clone());
            let message = SendMessage {
                device: DeviceId::import(&line.sender),
                sender: line.sender,
                receiver: line.receiver,
                order: None,
                predecessor: None,
                message_id: line.id,
                body,
                grant_epoch: GrantEpoch::default(),
            };
            messages.push(Command::Import { message, sent_at: line.sent_at });
        }
        counts.messages += messages.len() as u64;
        outsiders.retain(|user| all_senders.contains(user));
        (!messages.is_empty()).then_some(Self {
            id,
            after,
            messages,
            all_senders,
            outsiders,
            new_direct,
        })
    }

    fn participations_of(&self, users: &BTreeSet<UserId>) -> Vec<(UserId, ConversationId)> {
        users.iter().map(|user| (user.clone(), self.id)).collect()
    }

    async fn commit(self, state: &ApiState) -> Result<(), Problem> {
        let Self { id, after, messages, new_direct, .. } = self;
        let command = proto::Command::Import { id, after, messages }.encode();
        if !matches!(
            propose(&state.router, id.slot(), command).await?.outcome,
            Outcome::Accepted(_)
        ) {
            // Perhaps by an earlier attempt of this very command. A new plan will tell.
            let detail = "a conversation changed during the import; send the same lines again";
            return Err(Problem::new(ProblemCode::UnknownOutcome, detail));
        }
        if let Some([one, other]) = new_direct {
            state.lists.add_direct_to_lists(one, other, false).await;
        }
        Ok(())
    }
}

/// A line with its number.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct CheckedLine {
    number: u64,
    line: MessageLine,
    /// Why its users rule it out, unless it is stored already.
    refusal: Option<Problem>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Step {
    Skip,
    Store { reply_to: Option<Seq>, thread: Option<Seq> },
}

/// What to do with the lines of one conversation.
#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
    /// The conversation's last seq.
    after: Seq,
    /// One for each line before the refused one.
    steps: Vec<Step>,
    /// The number of the first line that cannot be stored, and why.
    refusal: Option<(u64, Problem)>,
    /// The senders who are not members of the group, and have no earlier imported message there.
    outsiders: BTreeSet<UserId>,
}

/// Plans the lines of each conversation.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct PlanImport {}

impl KeyRead for PlanImport {
    const NAME: &'static str = "plan_import";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 16;
    const KEYS_PER_QUERY: usize = 256;
    /// Never empty.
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
        let mut senders = BTreeSet::new();
        for checked in lines {
            match planner.plan(checked)? {
                Ok(step) => steps.push(step),
                Err(problem) => {
                    refusal = Some((checked.number, problem));
                    break;
                }
            }
            let line = &checked.line;
            senders.extend(line.receiver.is_none().then_some((line.conversation, &line.sender)));
        }
        let mut outsiders = BTreeSet::new();
        for (id, sender) in senders {
            if replica.sender_state(id, DeviceId::import(sender))?.is_none()
                && replica.member(id, sender)?.is_none()
            {
                outsiders.insert(sender.clone());
            }
        }
        Ok(Plan { after: planner.last_stored_seq, steps, refusal, outsiders })
    }
}

/// A line that the plan stores.
struct Planned<'a> {
    line: &'a MessageLine,
    seq: Seq,
    thread: Option<Seq>,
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
    /// Several senders may have used one id.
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
        if let Some(is_same) = self.compare_with_earlier(line)? {
            let reason = "was imported before, with another timestamp or content";
            return Ok(is_same
                .then_some(Step::Skip)
                .ok_or_else(|| invalid_field("messageId", reason)));
        }
        if let Some(problem) = checked.refusal.clone().or_else(|| self.check_position(line)) {
            return Ok(Err(problem));
        }
        let mut reply_to = None;
        let mut thread = None;
        if let Some(id) = &line.reply_to {
            let Some((parent, its_thread)) = self.find(line.conversation, id)? else {
                let reason = "must be the messageId of an earlier message of this conversation";
                return Ok(Err(invalid_field("replyTo", reason)));
            };
            reply_to = Some(parent);
            thread = its_thread.or(Some(parent));
        }
        let seq = self.last_planned_seq.next();
        self.last_planned_seq = seq;
        self.last_planned_at = line.sent_at;
        self.planned.entry(&line.id).or_default().push(Planned { line, seq, thread });
        Ok(Ok(Step::Store { reply_to, thread }))
    }

    fn check_position(&self, line: &MessageLine) -> Option<Problem> {
        let to = if line.receiver.is_some() { "receiverId" } else { "groupId" };
        let (field, reason) = match &self.head {
            None if line.receiver.is_none() => (to, "is not a group; put its `group` line first"),
            Some(head) if head.deleted => (to, "names a deleted conversation"),
            Some(_) if self.origin == Some(GroupOrigin::User) => (to, TAKEN_BY_USER),
            Some(head) if head.encryption.is_some() => (to, "names an encrypted conversation"),
            Some(head) if !head.accepts_import() => (
                "timestamp",
                "cannot be kept: the conversation has live messages, which an import must precede",
            ),
            _ if line.sent_at < self.last_planned_at => {
                ("timestamp", "is before that of the conversation's previous message; sort by time")
            }
            _ => return None,
        };
        Some(invalid_field(field, reason))
    }

    /// If the sender's id was imported before, returns whether that was the same message. Erased
    /// content cannot be compared, so only its time is.
    fn compare_with_earlier(&self, line: &MessageLine) -> Result<Option<bool>, StoreError> {
        let is_same =
            |at, text: &str, custom| (at, text, custom) == (line.sent_at, &line.text, &line.custom);
        let mut planned = self.planned.get(&line.id).into_iter().flatten().map(|it| it.line);
        if let Some(earlier) = planned.find(|earlier| earlier.sender == line.sender) {
            return Ok(Some(is_same(earlier.sent_at, &earlier.text, &earlier.custom)));
        }
        if self.last_stored_seq == Seq(0) {
            return Ok(None);
        }
        let device = DeviceId::import(&line.sender);
        let seq = match self.replica.dedup_record(line.conversation, &line.id, device)? {
            Some(MessageRef::Stored(seq)) => seq,
            Some(MessageRef::Expired { at, .. }) => return Ok(Some(at == line.sent_at)),
            None => return Ok(None),
        };
        Ok(Some(self.message(line.conversation, seq)?.is_none_or(|stored| match stored.erased {
            Some(_) => stored.at == line.sent_at,
            None => {
                (stored.at, &stored.body.text, &stored.body.custom)
                    == (line.sent_at, &line.text, &line.custom)
            }
        })))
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
        Ok(self.planned.get(id).and_then(|all| all.first()).map(|first| (first.seq, first.thread)))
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
