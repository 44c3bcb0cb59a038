//! Generates the users and conversations of a run from the workload and the seed, without any I/O.
//! Names include the seed, so that a cluster can be reused across runs.

use chat::{ConversationId, GroupId, UserId};
use synod_client::{Credentials, Recipient};

use crate::rng::SeededRng;
use crate::scenario::Workload;

/// The client implementation and transport that a device uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientKind {
    /// The Rust client over QUIC.
    Quic,
    /// The Rust client over a WebSocket.
    WebSocket,
    /// The Rust client over WebTransport, as in a browser.
    WebTransport,
    /// An external client that uses only the JSON text protocol.
    Text,
}

/// A user with one device.
#[derive(Debug, Clone)]
pub(crate) struct Actor {
    pub(crate) user: UserId,
    pub(crate) client_kind: ClientKind,
    /// Whether the device gives its messages order numbers and waits for each acknowledgement.
    pub(crate) numbers_messages: bool,
    /// Indices of the user's conversations.
    pub(crate) chats: Vec<usize>,
    /// Whether the device is offline while faults are injected.
    pub(crate) offline: bool,
    /// Whether the device keeps disconnecting and reconnecting.
    pub(crate) reconnects_often: bool,
}

/// A conversation of the workload.
#[derive(Debug, Clone)]
pub(crate) struct ChatSpec {
    pub(crate) id: ConversationId,
    /// The group's id, or `None` for a direct conversation.
    pub(crate) group: Option<GroupId>,
    /// Actor indices. The first member creates the conversation and never leaves.
    pub(crate) members: Vec<usize>,
    /// The member who is repeatedly removed and added again, if any.
    pub(crate) churning_member: Option<usize>,
    /// Whether the conversation is end-to-end encrypted.
    pub(crate) encrypted: bool,
}

/// All users and conversations of a run.
#[derive(Debug, Clone)]
pub(crate) struct Population {
    pub(crate) actors: Vec<Actor>,
    pub(crate) chats: Vec<ChatSpec>,
}

/// The password of every user. Authentication is not under test here.
pub(crate) const PASSWORD: &str = "correct horse battery staple";

impl Population {
    pub(crate) fn new(workload: &Workload, seed: u64) -> Self {
        let mut rng = SeededRng::new(seed, 1);
        let native_count = workload.native_clients.max(2) as usize;
        let external_count = workload.external_clients as usize;
        let mut population = Self { actors: Vec::new(), chats: Vec::new() };
        for number in 0..native_count + external_count {
            let is_native = number < native_count;
            let client_kind = match (is_native, number % 3) {
                (false, _) => ClientKind::Text,
                (true, 0) => ClientKind::Quic,
                (true, 1) => ClientKind::WebSocket,
                (true, _) => ClientKind::WebTransport,
            };
            let prefix = if is_native { 'n' } else { 's' };
            let user = UserId::parse(&format!("{prefix}{number}-{seed:x}"));
            population.actors.push(Actor {
                user: user.expect("the generated user id is valid"),
                client_kind,
                numbers_messages: true,
                chats: Vec::new(),
                // The first two actors stay online: they own the groups and perform final reads.
                offline: is_native && number >= 2 && number < 2 + workload.offline as usize,
                reconnects_often: false,
            });
        }
        population.add_direct_chats(workload, native_count, &mut rng);
        population.add_groups(workload, seed, native_count, &mut rng);
        for actor in 0..native_count {
            if population.actors[actor].chats.is_empty() {
                population.add_direct(actor, (actor + 1) % native_count);
            }
        }
        (0..workload.unnumbered as usize)
            .for_each(|number| population.add_unnumbered(number, seed));
        let Self { actors, chats } = &mut population;
        for chat in chats.iter_mut().filter(|_| workload.encrypted) {
            // Encrypt only the conversations that have no external client as a member, because
            // external clients do not support encryption.
            chat.encrypted =
                chat.members.iter().all(|member| actors[*member].client_kind != ClientKind::Text);
        }
        if workload.reconnects > 0 {
            let online =
                population.actors[..native_count].iter_mut().rev().filter(|actor| !actor.offline);
            online.take(native_count / 4 + 1).for_each(|actor| actor.reconnects_often = true);
        }
        population
    }

    /// Adds direct conversations. Native clients are paired in a ring first, and then at random.
    /// Each external client is paired with one native client and with the next external client.
    fn add_direct_chats(&mut self, workload: &Workload, native_count: usize, rng: &mut SeededRng) {
        let mut created = 0;
        let mut tries = 0;
        while created < workload.directs as usize && tries < 50 * workload.directs as usize {
            tries += 1;
            let one = if created < native_count { created } else { rng.index(native_count) };
            let other = if tries > created + 1 {
                rng.index(native_count)
            } else {
                (one + 1) % native_count
            };
            created += usize::from(self.add_direct(one, other));
        }
        let actor_count = self.actors.len();
        for external in native_count..actor_count {
            self.add_direct(external, (external * 7) % native_count);
            let next = if external + 1 < actor_count { external + 1 } else { native_count };
            self.add_direct(external, next);
        }
    }

    fn add_direct(&mut self, one: usize, other: usize) -> bool {
        let id = ConversationId::direct(&self.actors[one].user, &self.actors[other].user);
        if one == other || self.chats.iter().any(|chat| chat.id == id) {
            return false;
        }
        let members = vec![one, other];
        self.add_chat(ChatSpec {
            id,
            group: None,
            members,
            churning_member: None,
            encrypted: false,
        });
        true
    }

    fn add_groups(
        &mut self,
        workload: &Workload,
        seed: u64,
        native_count: usize,
        rng: &mut SeededRng,
    ) {
        let size = (workload.group_size.max(2) as usize).min(self.actors.len());
        for number in 0..workload.groups as usize {
            let group = GroupId::parse(&format!("g{number}-{seed:x}"));
            let group = group.expect("the generated group id is valid");
            let mut members = vec![number % native_count.min(2)];
            // Every second group includes an external client.
            if number % 2 == 1 && native_count < self.actors.len() {
                members.push(native_count + number % (self.actors.len() - native_count));
            }
            while members.len() < size {
                let next = rng.index(self.actors.len());
                if !members.contains(&next) {
                    members.push(next);
                }
            }
            let churning_member =
                (workload.membership_changes > 0).then(|| members[members.len() - 1]);
            let id = ConversationId::group(&group);
            self.add_chat(ChatSpec {
                id,
                group: Some(group),
                members,
                churning_member,
                encrypted: false,
            });
        }
    }

    /// Adds an actor that does not number its messages, with one direct conversation and one group,
    /// both shared with the first two actors.
    fn add_unnumbered(&mut self, number: usize, seed: u64) {
        let actor = self.actors.len();
        self.actors.push(Actor {
            user: UserId::parse(&format!("u{actor}-{seed:x}"))
                .expect("the generated user id is valid"),
            client_kind: ClientKind::Text,
            numbers_messages: false,
            chats: Vec::new(),
            offline: false,
            reconnects_often: false,
        });
        let one = number % 2;
        let other = (number + 1) % 2;
        self.add_direct(one, actor);
        let group = GroupId::parse(&format!("gu{number}-{seed:x}"))
            .expect("the generated group id is valid");
        let id = ConversationId::group(&group);
        let members = vec![one, other, actor];
        self.add_chat(ChatSpec {
            id,
            group: Some(group),
            members,
            churning_member: None,
            encrypted: false,
        });
    }

    fn add_chat(&mut self, chat: ChatSpec) {
        for member in &chat.members {
            self.actors[*member].chats.push(self.chats.len());
        }
        self.chats.push(chat);
    }

    /// Returns the address to which `actor` sends messages for `chat`.
    pub(crate) fn recipient(&self, chat: usize, actor: usize) -> Recipient {
        match &self.chats[chat].group {
            Some(group) => Recipient::Group(group.clone()),
            None => Recipient::User(self.actors[self.other_member(chat, actor)].user.clone()),
        }
    }

    /// Returns the name of `chat` in `actor`'s REST paths: the group or the other user.
    pub(crate) fn path_name(&self, chat: usize, actor: usize) -> &str {
        match &self.chats[chat].group {
            Some(group) => group.as_str(),
            None => self.actors[self.other_member(chat, actor)].user.as_str(),
        }
    }

    fn other_member(&self, chat: usize, actor: usize) -> usize {
        let members = &self.chats[chat].members;
        if members[0] == actor { members[1] } else { members[0] }
    }
}

/// Returns the id of a workload message: `device.chat.order`.
pub(crate) fn message_id(credentials: &Credentials, chat: usize, order: u64) -> String {
    format!("{}.{chat}.{order}", credentials.device)
}

/// Returns the id of an unnumbered message: `device.chat.0.number`, where `number` is the harness's
/// own counter.
pub(crate) fn unnumbered_message_id(credentials: &Credentials, chat: usize, number: u64) -> String {
    format!("{}.{number}", message_id(credentials, chat, 0))
}

/// Parses a message id into its device and order number (0 if unnumbered). Returns `None` if the
/// harness did not generate the id.
pub(crate) fn parse_message_id(id: &str) -> Option<(&str, u64)> {
    let mut parts = id.split('.');
    let device = parts.next()?;
    let _chat = parts.next()?;
    let order = parts.next()?;
    let digits = order.trim_end_matches(|c: char| !c.is_ascii_digit());
    Some((device, digits.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn population_is_determined_by_seed() {
        let workload = Workload::default();
        let one = Population::new(&workload, 5);
        let same = Population::new(&workload, 5);
        let ids = |population: &Population| {
            population.chats.iter().map(|chat| chat.id).collect::<Vec<_>>()
        };
        assert_eq!(ids(&one), ids(&same));
        assert_ne!(ids(&one), ids(&Population::new(&workload, 6)));
    }

    #[test]
    fn default_workload_uses_every_client_kind() {
        let population = Population::new(&Workload::default(), 1);
        for client_kind in
            [ClientKind::Quic, ClientKind::WebSocket, ClientKind::WebTransport, ClientKind::Text]
        {
            let actors = population.actors.iter().filter(|actor| actor.client_kind == client_kind);
            assert!(actors.count() >= 5, "{client_kind:?}");
        }
    }

    #[test]
    fn only_chats_with_external_clients_stay_unencrypted() {
        let workload = Workload::preset("epochs").expect("the workload should exist");
        let workload = Workload { unnumbered: 0, ..workload };
        assert!(Population::new(&workload, 1).chats.iter().all(|chat| chat.encrypted));
        let mixed = Population::new(&Workload { external_clients: 2, ..workload }, 1);
        for chat in &mixed.chats {
            let has_external = chat.members.iter().any(|member| *member >= 10);
            assert_ne!(chat.encrypted, has_external, "{chat:?}");
        }
    }

    #[test]
    fn workloads_have_unnumbered_sender_in_direct_and_group_chat() {
        for kind in ["mixed", "chat", "groups", "media", "epochs"] {
            let population =
                Population::new(&Workload::preset(kind).expect("the workload should exist"), 1);
            let mut unnumbered = population.actors.iter().filter(|actor| !actor.numbers_messages);
            let chats =
                &unnumbered.next().expect("the workload should have an unnumbered sender").chats;
            let groups =
                chats.iter().filter(|chat| population.chats[**chat].group.is_some()).count();
            assert_eq!((chats.len(), groups), (2, 1), "{kind}");
        }
    }

    #[test]
    fn every_actor_has_a_chat_and_chats_are_unique() {
        for seed in 0..20 {
            let population = Population::new(&Workload::default(), seed);
            assert!(population.actors.iter().all(|actor| !actor.chats.is_empty()), "seed {seed}");
            for (number, chat) in population.chats.iter().enumerate() {
                let first = population.chats.iter().position(|other| other.id == chat.id);
                assert_eq!(first, Some(number), "seed {seed}");
                assert_ne!(chat.churning_member, Some(chat.members[0]));
            }
        }
    }

    #[test]
    fn message_id_parses_into_device_and_order() {
        assert_eq!(parse_message_id("00ff.3.17"), Some(("00ff", 17)));
        assert_eq!(parse_message_id("00ff.3.17x"), Some(("00ff", 17)));
        assert_eq!(parse_message_id("00ff.3.0.17"), Some(("00ff", 0)));
        assert_eq!(parse_message_id("hello"), None);
    }
}
