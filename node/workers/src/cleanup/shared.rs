//! The steps of a cleanup pass that request handlers also use: handing a group over to a new owner,
//! and erasing reactions.

use chat::{
    AccountState, ChangeKind, ChangeNumber, CleanupCommand, Command, ConversationId,
    ConversationKind, Outcome, Refusal, Role, Seq, UserId,
};
use futures::future::try_join_all;
use proto::Problem;
use serde::{Deserialize, Serialize};
use shard::problems;
use shard::read::query::{LocalShard, Query, QueryError, QueryServer, Shards};
use shard::routing::proposals::{propose, require_accepted};

/// How many entries of a conversation's change log are read at once. Each reaction is one such
/// entry, so this is also the most reactions that are erased at once.
const CHANGES_PER_PAGE: usize = 128;

/// Registers this module's queries with `server`, so that this node answers them for other nodes.
pub fn register_queries(server: &QueryServer) {
    server.register::<FindReactions>();
}

/// Before `leaver` leaves group `id`, makes sure that the group is not handed to a suspended or
/// deleted user.
///
/// If `leaver` is the last owner, the group's shard picks a successor. That shard cannot know
/// whether the successor is suspended or deleted. If they are, this function makes the next active
/// member an owner beforehand.
///
/// # Errors
/// A routing or storage error.
pub async fn hand_over(
    shards: &Shards,
    id: ConversationId,
    leaver: &UserId,
) -> Result<(), Problem> {
    read_barrier(shards, id.slot()).await?;
    if shards.member(id, leaver).await?.is_none_or(|member| member.role != Role::Owner) {
        return Ok(());
    }
    let Some(ConversationKind::Group { group, .. }) = shards.head(id).await?.map(|it| it.kind)
    else {
        return Ok(());
    };
    let mut others = shards.members(id).await?;
    others.remove(leaver);
    if others.values().any(|member| member.role == Role::Owner) {
        return Ok(());
    }
    for (rank, user) in chat::successors(others.iter()).into_iter().enumerate() {
        read_barrier(shards, user.slot()).await?;
        if shards.user(user).await?.is_some_and(|account| account.state == AccountState::Active) {
            if rank > 0 {
                let promote = Command::SetRole {
                    by: (&group).into(),
                    member: user.clone(),
                    role: Role::Owner,
                };
                // The outcome can be ignored, because the promotion is refused only if the member
                // has left meanwhile.
                propose(
                    shards.router(),
                    id.slot(),
                    proto::encode_conversation_command(id, &promote),
                )
                .await?;
            }
            break;
        }
    }
    Ok(())
}

async fn read_barrier(shards: &Shards, slot: u16) -> Result<(), Problem> {
    shards.router().read_barrier(slot).await.map_err(|error| problems::from_route(&error))
}

/// Removes the reaction of `user` to `message`. If `message` is `None`, removes all their reactions
/// in the conversation.
///
/// With a `message`, this reads one patch. Without one, it reads the whole change log.
///
/// # Errors
/// A routing or storage error.
pub async fn erase_reactions(
    shards: &Shards,
    user: &UserId,
    id: ConversationId,
    message: Option<Seq>,
) -> Result<(), Problem> {
    let mut next = Some(ChangeNumber(0));
    while let Some(after) = next {
        tokio::task::yield_now().await;
        let FoundReactions { reactions, last } =
            shards.query(FindReactions { id, user: user.clone(), message, after }).await?;
        let erase =
            |(seq, change)| CleanupCommand::EraseReaction { user: user.clone(), seq, change };
        propose_all(shards, id, reactions.into_iter().map(erase).collect()).await?;
        next = last;
    }
    Ok(())
}

/// Proposes commands concurrently, so that they share log entries.
pub(super) async fn propose_all(
    shards: &Shards,
    id: ConversationId,
    commands: Vec<CleanupCommand>,
) -> Result<(), Problem> {
    let mut proposals = Vec::new();
    for command in commands {
        proposals.push(propose_step(shards, id, Command::Cleanup(command)));
    }
    try_join_all(proposals).await.map(drop)
}

pub(super) async fn propose_step(
    shards: &Shards,
    id: ConversationId,
    command: Command,
) -> Result<(), Problem> {
    let command = proto::encode_conversation_command(id, &command);
    match propose(shards.router(), id.slot(), command).await?.outcome {
        // The member was removed or the message expired in the meantime, so there is nothing left
        // to do.
        Outcome::Refused(Refusal::NotAMember | Refusal::MessageExpired) => Ok(()),
        outcome => require_accepted(&outcome),
    }
}

/// Finds the reaction of `user` to `message`. If `message` is `None`, finds their reactions in one
/// page of the conversation's change log.
#[derive(Serialize, Deserialize)]
struct FindReactions {
    id: ConversationId,
    user: UserId,
    message: Option<Seq>,
    after: ChangeNumber,
}

/// The answer to [`FindReactions`].
#[derive(Serialize, Deserialize)]
struct FoundReactions {
    /// For each reaction, the seq of its message and the number of its change.
    reactions: Vec<(Seq, ChangeNumber)>,
    /// The last change that was read, if any.
    last: Option<ChangeNumber>,
}

impl Query for FindReactions {
    const NAME: &'static str = "find_reactions";
    const IS_BACKGROUND: bool = true;
    type Output = FoundReactions;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        if let Some(seq) = self.message {
            let patch = shard.patches(self.id, seq, seq)?.remove(&seq).unwrap_or_default();
            let found = patch.reactions.get(&self.user).map(|reaction| (seq, reaction.change));
            return Ok(FoundReactions { reactions: Vec::from_iter(found), last: None });
        }
        let page = shard.changes(self.id, self.after, CHANGES_PER_PAGE)?;
        let reactions = page.iter().filter_map(|change| match &change.kind {
            ChangeKind::Reacted { seq, reaction }
                if change.by == self.user && !reaction.is_empty() =>
            {
                Some((*seq, change.number))
            }
            _ => None,
        });
        Ok(FoundReactions {
            reactions: reactions.collect(),
            last: page.last().map(|last| last.number),
        })
    }
}
