//! Stores one batch of imported messages, with one command for each conversation.
//!
//! First, a replica of each conversation [plans](super::plan) the import: it decides which of that
//! conversation's lines are new and can be stored. The resulting command is valid only if the
//! conversation's last seq has not changed since the plan was made.

use std::collections::{BTreeMap, BTreeSet};

use api_types::import::ImportCounts;
use assets::{GrantedAssets, referenced_assets};
use chat::{
    AccountState, Body, Command, ConversationId, DeviceId, GrantEpoch, Outcome, SendMessage, Seq,
    UserCommand, UserId,
};
use futures::future::{join_all, try_join_all};
use proto::{Problem, ProblemCode};
use shard::read::history::batch::read_keys;
use shard::read::query::Recency;
use shard::routing::proposals::propose;

use super::line::MessageLine;
use super::plan::{CheckedLine, Plan, PlanImport, References, Step};
use super::{CONCURRENCY, Names, bad_line};
use crate::ApiState;
use crate::extract::invalid_field;

/// Stores `lines`, each with its number, up to the first bad one.
pub(super) async fn store(
    state: &ApiState,
    lines: Vec<(u64, MessageLine)>,
) -> Result<ImportCounts, Problem> {
    let mut users = BTreeSet::new();
    for (_, line) in &lines {
        users.extend(line.authors().chain(&line.receiver).chain(&line.body.mentions).cloned());
    }
    let names = Names::read(state, users).await?;
    let mut by_conversation = BTreeMap::<_, Vec<_>>::new();
    for (number, line) in lines {
        let refusal = check_users(&names, &line).err();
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
    let mut grants = BTreeMap::new();
    for (number, granted) in grant_assets(state, &conversations, &plans).await {
        match granted {
            Ok(granted) => drop(grants.insert(number, granted)),
            Err(problem) => refusals.push((number, problem)),
        }
    }
    let refusal = refusals.into_iter().min_by_key(|(number, _)| *number);
    let end = refusal.as_ref().map_or(u64::MAX, |(number, _)| *number);

    let mut counts = ImportCounts::default();
    let mut batches = Vec::new();
    for (lines, plan) in conversations.into_iter().zip(plans) {
        batches.extend(ConversationBatch::new(state, lines, plan, &grants, end, &mut counts));
    }
    store_batches(state, batches).await?;
    refusal.map_or(Ok(counts), |(number, problem)| Err(bad_line(number, problem)))
}

async fn store_batches(
    state: &ApiState,
    mut batches: Vec<ConversationBatch>,
) -> Result<(), Problem> {
    // Before storing the messages, record the senders who are not members as participants of the
    // conversation. An export or erasure of a user's data visits the conversations in which the
    // user is recorded as a participant, so it could otherwise miss a stored message.
    let outsiders = batches.iter().flat_map(|batch| batch.participations_of(&batch.outsiders));
    record_participation(state, outsiders.collect()).await?;
    let mut authors: Vec<_> =
        batches.iter().flat_map(|it| it.participations_of(&it.authors)).collect();
    while !batches.is_empty() {
        let mut commits = Vec::new();
        for batch in batches.split_off(batches.len().saturating_sub(CONCURRENCY)) {
            commits.push(batch.commit(state));
        }
        try_join_all(commits).await?;
    }
    // If a sender was deleted while this batch was being stored, the erasure of their data may have
    // missed these messages. Record each deleted sender as a participant of the conversation, which
    // restarts that erasure.
    let names = Names::read(state, authors.iter().map(|(user, _)| user.clone()).collect()).await?;
    authors.retain(|(user, _)| names.has_state(user, AccountState::Deleted));
    record_participation(state, authors).await
}

fn check_users(names: &Names<'_>, line: &MessageLine) -> Result<(), Problem> {
    names.check_user("senderId", &line.sender)?;
    line.receiver.iter().try_for_each(|user| names.check_user("receiverId", user))?;
    line.reactions.keys().try_for_each(|user| names.check_user("reactions", user))?;
    let mentions = line.body.mentions.iter();
    let mut not_deleted = mentions.filter(|user| !names.has_state(user, AccountState::Deleted));
    not_deleted.try_for_each(|user| names.check_user("mentions", user))
}

/// Grants each conversation access to the assets of its new messages, as a normal send does.
/// Returns the results by line number.
///
/// If a message ends up not being stored, the grant for its assets gives nobody access, and is
/// revoked later.
async fn grant_assets(
    state: &ApiState,
    conversations: &[Vec<CheckedLine>],
    plans: &[Plan],
) -> Vec<(u64, Result<GrantedAssets, Problem>)> {
    let mut grants = Vec::new();
    for (lines, plan) in conversations.iter().zip(plans) {
        for (CheckedLine { number, line, .. }, step) in lines.iter().zip(&plan.steps) {
            if matches!(step, Step::Store(_)) && line.body.references_assets() {
                grants.push(async move { (*number, grant_assets_of(state, line).await) });
            }
        }
    }
    join_all(grants).await
}

async fn grant_assets_of(state: &ApiState, line: &MessageLine) -> Result<GrantedAssets, Problem> {
    let granted = match referenced_assets(&line.body) {
        Some(assets) => {
            state
                .pipeline
                .assets
                .grant_to_conversation(&line.sender, &assets, line.conversation)
                .await
        }
        None => Err(Problem::from_code(ProblemCode::AssetNotAccessible)),
    };
    granted.map_err(|problem| match problem.code {
        ProblemCode::AssetNotAccessible => {
            let reason = "names an asset that the sender may not read (asset_not_accessible); upload it as the sender";
            invalid_field("attachmentURI", reason)
        }
        _ => problem.with_field("attachmentURI"),
    })
}

async fn record_participation(
    state: &ApiState,
    authors: Vec<(UserId, ConversationId)>,
) -> Result<(), Problem> {
    for chunk in authors.chunks(CONCURRENCY) {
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
    /// The commands that store the messages. The command for each message is followed by the
    /// commands for its reactions.
    messages: Vec<Command>,
    authors: BTreeSet<UserId>,
    /// See [`Plan::outsiders`].
    outsiders: BTreeSet<UserId>,
    /// The two users, if this creates a direct conversation.
    new_direct: Option<[UserId; 2]>,
}

impl ConversationBatch {
    /// Builds the batch from the lines whose number is below `end`, and adds them to `counts`.
    /// Returns `None` if none of these lines is new.
    fn new(
        state: &ApiState,
        lines: Vec<CheckedLine>,
        Plan { after, steps, mut outsiders, .. }: Plan,
        grants: &BTreeMap<u64, GrantedAssets>,
        end: u64,
        counts: &mut ImportCounts,
    ) -> Option<Self> {
        let first = &lines.first()?.line;
        let id = first.conversation;
        let peer = first.receiver.clone().filter(|_| after == Seq(0));
        let new_direct = peer.map(|peer| [first.sender.clone(), peer]);
        let mut messages = Vec::new();
        let mut authors = BTreeSet::new();
        let lines = lines.into_iter().take_while(|it| it.number < end);
        for (CheckedLine { number, line, .. }, step) in lines.zip(steps) {
            let References { reply_to, thread } = match step {
                Step::Store(references) => references,
                Step::Skip { different_field } => {
                    counts.count_existing(number, different_field.as_deref());
                    continue;
                }
            };
            counts.messages += 1;
            authors.extend(line.authors().cloned());
            let mut message = SendMessage {
                device: DeviceId::import(&line.sender),
                sender: line.sender,
                receiver: line.receiver,
                order: None,
                predecessor: None,
                message_id: line.id,
                body: Body { reply_to, thread, ..line.body },
                grant_epoch: GrantEpoch::default(),
            };
            state.entropy.fill(&mut message.body.salt.0);
            if let Some(granted) = grants.get(&number) {
                granted.apply_to(&mut message);
            }
            messages.push(Command::Import { message, sent_at: line.sent_at });
            for (user, reaction) in line.reactions {
                messages.push(Command::ImportReaction { user, reaction });
            }
        }
        outsiders.retain(|user| authors.contains(user));
        (!messages.is_empty()).then_some(Self {
            id,
            after,
            messages,
            authors,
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
            // The conversation has changed since the plan was made, possibly through an earlier
            // attempt of this same command. So it is unknown whether the lines were stored. When
            // the caller sends them again, a new plan will show that.
            let detail = "a conversation changed during the import; send the same lines again";
            return Err(Problem::new(ProblemCode::UnknownOutcome, detail));
        }
        if let Some([one, other]) = new_direct {
            state.lists.add_direct_to_lists(one, other, false, None).await;
        }
        Ok(())
    }
}
