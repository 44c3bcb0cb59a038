//! Assigns the clients of a benchmark to conversations.
//!
//! With at least as many conversations as clients, each conversation has one sender and one
//! receiver, and a client sends to its conversations round robin. Either all receivers are
//! connected, or one in [`SAMPLE_ONE_IN`]; the rest are offline, as most receivers in a messenger
//! are.
//!
//! With fewer conversations (`K`) than clients, conversation `k` is a group of the clients `k`,
//! `k + K`, `k + 2K` and so on, and each message goes to all other members.

/// When receivers are sampled, one in this many is connected: enough to measure delivery latency.
pub(super) const SAMPLE_ONE_IN: usize = 16;
/// How many conversations use the same offline user as their receiver.
///
/// The number is bounded because the server limits how many conversations a user can be in, and
/// more strictly how many of them other users can start.
const CONVERSATIONS_PER_OFFLINE_USER: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ConversationPlan {
    /// User indexes.
    pub(super) members: Vec<usize>,
    /// Whether this is a direct conversation rather than a group. The plan never has two direct
    /// conversations between the same two users.
    pub(super) direct: bool,
}

/// All users and conversations of a benchmark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Topology {
    pub(super) conversations: Vec<ConversationPlan>,
    /// For each user, the indexes of the conversations that it sends to. Empty for a user that only
    /// receives.
    pub(super) targets: Vec<Vec<usize>>,
    /// Users with an index below this are connected; the rest stay offline.
    pub(super) connected: usize,
}

impl Topology {
    /// Plans `conversations` conversations for `clients` senders. Unless `connect_all` is set, only
    /// a sample of the receivers is connected.
    pub(super) fn new(clients: usize, conversations: usize, connect_all: bool) -> Topology {
        let users = clients.max(2);
        let accounts = if connect_all {
            users
        } else {
            users + conversations.div_ceil(CONVERSATIONS_PER_OFFLINE_USER)
        };
        let targets = vec![Vec::new(); accounts];
        let mut topology = Topology { conversations: Vec::new(), targets, connected: users };
        for k in 0..conversations {
            let conversation = if conversations < clients {
                ConversationPlan {
                    members: (k..clients).step_by(conversations).collect(),
                    direct: false,
                }
            } else {
                let from = k % clients;
                let round = k / clients;
                let is_online = connect_all || k % SAMPLE_ONE_IN == 0;
                let next = (from + 1 + round % (users - 1)) % users;
                let to = if is_online { next } else { users + k / CONVERSATIONS_PER_OFFLINE_USER };
                // Use a direct conversation only if its two users do not have one yet. Each round
                // gives every client one more conversation. With three or more users, each pair
                // occurs at most once in the first round, so that round can use direct
                // conversations. Later rounds may repeat a pair, so they use groups.
                ConversationPlan {
                    members: vec![from, to],
                    direct: round == 0 && (users > 2 || clients == 1),
                }
            };
            let writers = if conversations < clients { conversation.members.len() } else { 1 };
            for user in &conversation.members[..writers] {
                topology.targets[*user].push(k);
            }
            topology.conversations.push(conversation);
        }
        topology
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_client_sends_and_every_conversation_has_a_receiver() {
        for clients in [1, 2, 3, 16, 64, 100] {
            for conversations in [1, 2, 3, 16, 64, 500] {
                let topology = Topology::new(clients, conversations, true);
                assert_eq!(topology.conversations.len(), conversations);
                for client in 0..clients {
                    assert!(!topology.targets[client].is_empty(), "{clients} {conversations}");
                }
                for (k, conversation) in topology.conversations.iter().enumerate() {
                    let alone = clients > conversations && conversation.members.len() == 1;
                    assert!(
                        conversation.members.len() >= 2 || alone,
                        "{clients} {conversations} {k}"
                    );
                }
            }
        }
    }

    #[test]
    fn direct_conversations_are_between_different_pairs() {
        for (clients, connect_all) in
            [1, 2, 3, 5, 64].into_iter().flat_map(|n| [(n, true), (n, false)])
        {
            let topology = Topology::new(clients, clients * 3, connect_all);
            let mut pairs: Vec<Vec<usize>> = topology
                .conversations
                .iter()
                .filter(|conversation| conversation.direct)
                .map(|conversation| {
                    let mut pair = conversation.members.clone();
                    pair.sort_unstable();
                    pair
                })
                .collect();
            let count = pairs.len();
            pairs.sort();
            pairs.dedup();
            assert_eq!(pairs.len(), count, "{clients}");
            assert!(pairs.iter().all(|pair| pair[0] != pair[1]));
        }
    }

    #[test]
    fn only_sampled_receivers_are_connected() {
        let topology = Topology::new(64, 64, false);
        let online = topology
            .conversations
            .iter()
            .filter(|conversation| conversation.members[1] < topology.connected)
            .count();
        assert_eq!(
            (online, topology.connected, topology.targets.len()),
            (64 / SAMPLE_ONE_IN, 64, 65)
        );
        assert!(topology.targets[..64].iter().all(|targets| targets.len() == 1));
        let many = Topology::new(64, 2_500, false);
        let offline = many
            .conversations
            .iter()
            .map(|conversation| conversation.members[1])
            .filter(|to| *to >= 64);
        let offline: std::collections::BTreeSet<usize> = offline.collect();
        assert_eq!(offline, [64, 65, 66].into(), "no offline user is in too many conversations");
        assert_eq!(many.targets.len(), 67);
    }

    #[test]
    fn shared_conversations_are_shared_evenly() {
        let topology = Topology::new(64, 16, true);
        assert!(
            topology
                .conversations
                .iter()
                .all(|conversation| conversation.members.len() == 4 && !conversation.direct)
        );
    }
}
