//! Test fixtures for the fake cluster: users, messages, long conversation lists, a small group, and
//! a member removal that races with a read.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use chat::{
    ChangeNumber, Command, ConversationId, DeviceId, Digest, GrantEpoch, GroupId,
    HistoryVisibility, ListTarget, MessageId, Outcome, Seq, UserCommand, UserId,
};

use super::{FakeCluster, user};
use crate::read::profiles::Identity;

impl FakeCluster {
    /// Creates a user with one device.
    pub fn create_user(&self, name: &str, device: u64) -> Identity {
        let identity = Identity { user: user(name), device: DeviceId(device) };
        self.apply_user(
            &identity.user,
            &UserCommand::Create {
                password_hash: String::new(),
                origin: chat::AccountOrigin::Password,
            },
        );
        self.add_device(&identity);
        identity
    }

    /// Opens a session for a device of an existing user.
    pub fn add_device(&self, identity: &Identity) {
        let open = UserCommand::OpenSession {
            password_hash: String::new(),
            address: chat::AddressDigest::default(),
            device: identity.device,
            name: String::new(),
            refresh_digest: Digest([0; 32]),
            start_seqs: BTreeMap::new(),
            list_start: None,
        };
        let outcome = self.apply_user(&identity.user, &open);
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
    }

    /// Sends a direct message. `text` is also its message id.
    pub fn send_direct(&self, from: &Identity, to: &str, text: &str) -> Seq {
        let receiver = user(to);
        let id = ConversationId::direct(&from.user, &receiver);
        self.send_in(id, from, Some(receiver), text)
    }

    /// Sends a message to conversation `id`. `text` is also its message id.
    pub fn send_in(
        &self,
        id: ConversationId,
        from: &Identity,
        receiver: Option<UserId>,
        text: &str,
    ) -> Seq {
        let body = chat::Body { text: text.to_owned(), ..Default::default() };
        self.send_body(id, from, receiver, text, body)
    }

    /// Sends a handshake that changes the keys of a conversation whose current epoch is `epoch`.
    pub fn rekey(
        &self,
        id: ConversationId,
        from: &Identity,
        receiver: Option<UserId>,
        epoch: u64,
    ) -> Seq {
        let change = self.head(id).expect("in memory").map(|head| head.last_change);
        let handshake = chat::Handshake {
            group_info: vec![7; 4],
            change: change.unwrap_or_default(),
            ..Default::default()
        };
        let content = chat::MlsContent::Handshake(handshake);
        let payload = Some(Arc::new(chat::EncryptedPayload {
            epoch: chat::Epoch(epoch),
            content,
            silent: false,
        }));
        let body = chat::Body { encrypted: payload, ..Default::default() };
        self.send_body(id, from, receiver, &format!("keys{epoch}"), body)
    }

    /// Applies a send with any kind of body.
    pub fn send_body(
        &self,
        id: ConversationId,
        from: &Identity,
        receiver: Option<UserId>,
        name: &str,
        body: chat::Body,
    ) -> Seq {
        let message_id = MessageId::parse(name).expect("tests use short texts");
        let sender = from.user.clone();
        let device = from.device;
        let order = None;
        let grant_epoch = GrantEpoch::default();
        let message = chat::SendMessage {
            sender,
            device,
            receiver,
            order,
            predecessor: None,
            message_id,
            body,
            grant_epoch,
        };
        match self.apply(id, &Command::Send(message)) {
            Outcome::Accepted(position) => position.seq,
            other => panic!("{other:?}"),
        }
    }

    /// Adds direct conversations with `peer<n>`, for each `n` in `numbers`, to the list of user
    /// `name`, as if those users had started them.
    pub fn add_direct_conversations(&self, name: &str, numbers: Range<usize>) {
        let me = user(name);
        for number in numbers {
            let peer = user(&format!("peer{number}"));
            self.add_to_list(&me, ConversationId::direct(&me, &peer), ListTarget::Peer(peer));
        }
    }

    /// Adds the group `group<n>`, for each `n` in `numbers`, to the conversation list of user
    /// `name`, as if someone had added the user to those groups.
    pub fn add_groups(&self, name: &str, numbers: Range<usize>) {
        for number in numbers {
            let group = GroupId::parse(&format!("group{number}")).expect("valid");
            self.add_to_list(&user(name), ConversationId::group(&group), ListTarget::Group(group));
        }
    }

    /// Creates the group `team` with an owner and one member.
    pub fn create_team(&self, owner: &Identity, member: &Identity) -> ConversationId {
        let group = GroupId::parse("team").expect("valid");
        let id = ConversationId::group(&group);
        let owner = owner.user.clone();
        let members = [member.user.clone()].into();
        let name = String::new();
        let history = HistoryVisibility::All;
        self.apply(
            id,
            &Command::CreateGroup {
                group,
                name,
                owner,
                members,
                history,
                passive: false,
                custom: None,
                channel: None,
                origin: None,
                settings: Default::default(),
            },
        );
        id
    }

    /// Creates the channel `news` with an owner and one member.
    pub fn create_news(
        &self,
        owner: &Identity,
        member: &Identity,
        history: HistoryVisibility,
    ) -> ConversationId {
        let group = GroupId::parse("news").expect("valid");
        let id = ConversationId::group(&group);
        let create = Command::CreateGroup {
            group,
            name: String::new(),
            owner: owner.user.clone(),
            members: [member.user.clone()].into(),
            history,
            passive: false,
            custom: None,
            channel: Some(chat::Posting::Admins),
            origin: None,
            settings: Default::default(),
        };
        let outcome = self.apply(id, &create);
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
        id
    }

    /// Sets up a race. Right after the next membership lookup, `by` removes `member` from the
    /// group, renames the group to `secret` and sends the message `secret`.
    pub fn remove_during_read(
        self: &Arc<Self>,
        id: ConversationId,
        by: &Identity,
        member: &Identity,
    ) {
        let fake = Arc::clone(self);
        let owner = by.clone();
        let member = member.user.clone();
        *self.tables.after_member_read.lock() = Some(Box::new(move || {
            let by = || owner.user.clone();
            let name = Some("secret".to_owned());
            fake.apply(id, &Command::RemoveMember { by: by(), member });
            fake.apply(
                id,
                &Command::UpdateGroup {
                    by: by(),
                    name,
                    custom: None,
                    settings: Default::default(),
                },
            );
            fake.send_in(id, &owner, None, "secret");
        }));
    }

    fn add_to_list(&self, user: &UserId, conversation: ConversationId, to: ListTarget) {
        let add = UserCommand::AddToList {
            conversation,
            to,
            joined: ChangeNumber(0),
            is_unsolicited: true,
            adder: None,
        };
        let outcome = self.apply_user(user, &add);
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
    }
}
