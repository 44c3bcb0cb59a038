//! Tests of end-to-end encryption with the Rust client: several devices per user, restarts,
//! membership changes, and the absence of plaintext on the nodes' disks.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use chat::{DeviceId, GroupId, Seq, UserId};
use futures::FutureExt as _;
use proto::frames::Message;
use serde_json::json;
use store::{DataCipher, FsDisk, Journal, JournalConfig, NodeKey, SystemEntropy, journal};
use synod_client::store::{SqliteStore, Store as _, StoreOwner};
use synod_client::{
    ChannelHead, Client, ClientEvent, Config, Consistency, Credentials, EncryptError,
    EncryptionStatus, HistoryQuery, IdentityError, IdentityStatus, Inbox, KeyBackupError,
    KeyBackupState, NewDevice, OutgoingMessage, Recipient, RecoveryKey, SendError, Verification,
};
use tests::{Cluster, ExternalClient, payload_items, wait_until, with_timeout};

use crate::offline::DeviceProcess as Process;

const KILL_ROUNDS: u64 = 12;

fn user_id(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

/// A client with a persistent store.
struct E2eeDevice {
    client: Client,
    inbox: Inbox,
    /// The texts received and decrypted so far.
    decrypted: Vec<String>,
}

impl E2eeDevice {
    /// Opens the store at `path` and connects, trying the node with index `first` first.
    fn open(cluster: &Cluster, first: usize, account: &ExternalClient, path: &Path) -> E2eeDevice {
        let mut addresses = cluster.client_addresses();
        addresses.rotate_left(first);
        let config = Config::new(addresses, cluster.ca_pem());
        let credentials = Credentials {
            user: user_id(&account.user),
            device: account.device.parse::<DeviceId>().expect("an id"),
            access_token: account.token.clone(),
            refresh_token: account.refresh.clone(),
            expires_at: None,
            installation_id: None,
        };
        let store = Box::new(SqliteStore::open(path).expect("a store"));
        let (client, inbox) =
            Client::connect_with_store(config, credentials, store).expect("started");
        E2eeDevice { client, inbox, decrypted: Vec::new() }
    }

    /// Receives messages until the latest one has this text.
    async fn wait_for_text(&mut self, text: &str) {
        while self.decrypted.last().is_none_or(|last| last != text) {
            let item = with_timeout(self.inbox.next()).await.expect("the client is running");
            let ClientEvent::Message(message) = item else { continue };
            match EncryptionStatus::of(&message) {
                EncryptionStatus::Decrypted => {
                    self.decrypted.push(message.body.expect("a body").text)
                }
                EncryptionStatus::Handshake => {}
                other => panic!("{other:?} at {}", message.seq),
            }
        }
    }

    /// Receives messages until a handshake (an MLS key change) from `sender` arrives. Messages sent
    /// before that handshake may still be encrypted for the previous set of devices.
    async fn wait_for_handshake_from(&mut self, sender: &str) {
        loop {
            let item = with_timeout(self.inbox.next()).await.expect("the client is running");
            let ClientEvent::Message(message) = item else { continue };
            if EncryptionStatus::of(&message) == EncryptionStatus::Handshake
                && message.sender == sender
            {
                return;
            }
        }
    }

    async fn wait_for_channel_head(&mut self) -> ChannelHead {
        loop {
            let item = with_timeout(self.inbox.next()).await.expect("the client is running");
            if let ClientEvent::ChannelHead(head) = item {
                return head;
            }
        }
    }

    async fn wait_for_event(&mut self, is_wanted: impl Fn(&ClientEvent) -> bool) {
        while !is_wanted(&with_timeout(self.inbox.next()).await.expect("the client is running")) {}
    }

    /// Returns the stored texts that the device can read, with their reactions.
    async fn timeline(&self, to: &Recipient) -> Vec<String> {
        let conversation = to.conversation(self.client.user());
        let page = self.client.stored_history(conversation, None, 100).await.expect("stored");
        let mut texts = Vec::new();
        for message in page.messages {
            if EncryptionStatus::of(&message) == EncryptionStatus::Decrypted {
                let mut text = message.body.unwrap_or_default().text;
                for reaction in message.state.unwrap_or_default().reactions {
                    text.push_str(&reaction.text);
                }
                texts.push(text);
            }
        }
        texts
    }

    async fn send_text(&self, to: Recipient, text: &str) {
        let sent = with_timeout(self.client.send_message(OutgoingMessage::text(to, text))).await;
        sent.unwrap_or_else(|error| panic!("{text}: {error}"));
    }
}

/// Waits until `devices` of the user's devices have published key packages, so that they can be
/// added to conversations.
async fn wait_for_key_packages(account: &ExternalClient, devices: usize) {
    let path = format!("/v1/users/{}/key-packages", account.user);
    let count = async || {
        account.request_ok("GET", &path, None).await["keyPackages"]
            .as_array()
            .expect("a list")
            .len()
    };
    wait_until("the key packages are published", async || count().await >= devices).await;
}

/// Returns the decrypted log entries of all groups of a stopped node. The journal is encrypted at
/// rest, so searching its raw files would prove nothing.
fn read_journal_entries(data: &Path) -> Vec<Vec<u8>> {
    let key = NodeKey::load(&data.join("node.key")).expect("the node key loads");
    let sealer = DataCipher::open(&data.join("data.keys"), key, Box::new(SystemEntropy));
    let inspection = journal::inspect(&FsDisk::read_only(data.join("journal")))
        .expect("the journal is readable");
    let mut config = JournalConfig::new(inspection.identity);
    config.cipher = Some(Arc::new(sealer.expect("the key ring opens")));
    let disk = FsDisk::open(data.join("journal")).expect("the journal is not locked");
    let journal = Journal::open(Arc::new(disk), config).expect("the journal opens");
    let groups = journal
        .groups()
        .into_iter()
        .flat_map(|group| journal.group(group).read(0, u64::MAX, usize::MAX).expect("intact"));
    groups.map(|record| record.payload.to_vec()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_devices_of_two_users_decrypt_and_nodes_store_no_plaintext() {
    let mut cluster = Cluster::builder().nodes(3).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let anna = cluster.create_user(1, "enc-anna").await;
    let ben = cluster.create_user(2, "enc-ben").await;
    let accounts = [
        anna.clone(),
        anna.new_device("laptop").await,
        ben.clone(),
        ben.new_device("tablet").await,
    ];
    let path = |index: usize| -> PathBuf { dir.path().join(format!("{index}.db")) };
    let open = |cluster: &Cluster, index: usize| {
        E2eeDevice::open(cluster, index % 3, &accounts[index], &path(index))
    };
    let mut devices: Vec<E2eeDevice> =
        (0..accounts.len()).map(|index| open(&cluster, index)).collect();
    wait_for_key_packages(&anna, 2).await;
    wait_for_key_packages(&ben, 2).await;

    let to_anna = Recipient::User(user_id("enc-anna"));
    let to_ben = Recipient::User(user_id("enc-ben"));
    with_timeout(devices[0].client.encrypt(to_ben.clone())).await.expect("encrypted");
    devices[0].send_text(to_ben.clone(), "meet me at the old mill").await;
    for device in &mut devices[1..] {
        device.wait_for_text("meet me at the old mill").await;
    }
    devices[3].send_text(to_anna.clone(), "bring the blue lantern").await;
    for index in [0, 1, 2] {
        devices[index].wait_for_text("bring the blue lantern").await;
    }

    // Kill and restart a node, and reopen a device from its store.
    cluster.kill(3);
    devices[2].client.stop().await;
    drop(devices.remove(2));
    devices[0].send_text(to_ben.clone(), "he is away").await;
    cluster.start_all().await;
    devices.insert(2, open(&cluster, 2));
    devices[2].wait_for_text("he is away").await;
    // The last message was never confirmed, so it is delivered again. Its text must come from the
    // device's store, because the keys to decrypt it have been deleted.
    assert_eq!(devices[2].decrypted, ["bring the blue lantern", "he is away"]);
    let conversation = to_ben.conversation(&user_id("enc-anna"));
    for index in [0, 2] {
        let stored =
            devices[index].client.stored_history(conversation, None, 100).await.expect("stored");
        let texts = stored
            .messages
            .iter()
            .filter(|message| EncryptionStatus::of(message) == EncryptionStatus::Decrypted);
        let texts: Vec<&str> =
            texts.filter_map(|it| Some(it.body.as_ref()?.text.as_str())).collect();
        let expected = ["meet me at the old mill", "bring the blue lantern", "he is away"];
        assert_eq!(texts, expected, "device {index}");
    }

    // Check that the nodes neither serve nor store the plaintext. An unencrypted message serves as
    // a control, which shows that the check can find plaintext.
    let served = payload_items(&anna.request_ok("GET", "/messages/enc-ben", None).await);
    assert!(served.iter().all(|message| message["messageText"] == ""), "{served:?}");
    let carl = cluster.create_user(1, "enc-carl").await;
    devices[0].send_text(Recipient::User(user_id(&carl.user)), "this was said in the clear").await;
    for device in &devices {
        device.client.stop().await;
    }
    cluster.stop_all().await;
    let data = |node| cluster.node_dir(node).join("data");
    let entries: Vec<_> =
        cluster.node_ids().flat_map(|node| read_journal_entries(&data(node))).collect();
    let journals_contain = |text: &str| {
        entries.iter().any(|entry| entry.windows(text.len()).any(|part| part == text.as_bytes()))
    };
    assert!(
        journals_contain("this was said in the clear"),
        "the search finds the unencrypted control message"
    );
    for secret in ["old mill", "blue lantern", "he is away"] {
        assert!(!journals_contain(secret), "{secret}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_can_decrypt_only_messages_sent_during_their_membership() {
    let cluster = Cluster::builder().nodes(3).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut accounts = Vec::new();
    for (index, name) in (1..).zip(["out-anna", "out-ben", "out-eve", "out-dora"]) {
        accounts.push(cluster.create_user(1 + index % 3, name).await);
    }
    let path = |index: usize| dir.path().join(format!("{index}.db"));
    let mut devices: Vec<E2eeDevice> = (0..4)
        .map(|index| E2eeDevice::open(&cluster, index % 3, &accounts[index], &path(index)))
        .collect();
    for account in &accounts {
        wait_for_key_packages(account, 1).await;
    }
    let club = GroupId::parse("out-club").expect("valid");
    let members = [user_id("out-ben"), user_id("out-eve")];
    let created = devices[0].client.create_group(Some(&club), "Club", &members, false).await;
    created.expect("created");
    let to = || Recipient::Group(club.clone());
    with_timeout(devices[0].client.encrypt(to())).await.expect("encrypted");
    devices[0].send_text(to(), "all of us").await;
    for index in [1, 2] {
        devices[index].wait_for_text("all of us").await;
    }
    devices[0].client.remove_member(&club, &user_id("out-eve")).await.expect("removed");
    devices[1].send_text(to(), "without eve").await;
    devices[0].wait_for_text("without eve").await;
    devices[0].client.add_members(&club, &[user_id("out-dora")]).await.expect("added");
    devices[0].send_text(to(), "with dora").await;
    devices[3].wait_for_text("with dora").await;
    assert_eq!(devices[3].decrypted, ["with dora"]);
    devices[3].send_text(to(), "thank you").await;
    devices[1].wait_for_text("thank you").await;
    let stored =
        devices[2].client.stored_history(to().conversation(&user_id("out-eve")), None, 100).await;
    let stored = stored.expect("stored").messages;
    let decrypted_count = stored
        .iter()
        .filter(|message| EncryptionStatus::of(message) == EncryptionStatus::Decrypted)
        .count();
    assert_eq!(decrypted_count, 1, "eve has only the message from before her removal");
    let (status, _) = accounts[2].request_err("GET", "/messages/out-club", None).await;
    assert!(status == 403 || status == 404, "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invited_device_joins_the_mls_group_itself_and_reads_later_messages() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let anna = cluster.create_user(1, "link-anna").await;
    let ben = cluster.create_user(1, "link-ben").await;
    let cara = cluster.create_user(1, "link-cara").await;
    let open = |account: &ExternalClient| {
        E2eeDevice::open(&cluster, 0, account, &dir.path().join(format!("{}.db", account.user)))
    };
    let mut anna_device = open(&anna);
    let _ben_device = open(&ben);
    let mut cara_device = open(&cara);
    wait_for_key_packages(&ben, 1).await;
    let club = GroupId::parse("link-club").expect("valid");
    let created =
        anna_device.client.create_group(Some(&club), "Club", &[user_id("link-ben")], false).await;
    let path = format!("/v1/conversations/{}/encryption", created.expect("created").conversation);
    let to = || Recipient::Group(club.clone());
    with_timeout(anna_device.client.encrypt(to())).await.expect("encrypted");
    let epoch = async || anna.request_ok("GET", &path, None).await["epoch"].clone();
    let before = epoch().await;
    let invitation = anna_device.client.create_invitation(&club, None).await.expect("invited");
    let joined = cara_device.client.accept_invitation(&invitation).await.expect("accepted");
    assert_eq!(joined.group, club);
    // Cara's device must join by itself, because no message is sent and no other device adds it.
    wait_until("the device has joined", async || epoch().await != before).await;
    cara_device.send_text(to(), "here I am").await;
    anna_device.wait_for_text("here I am").await;
    anna_device.send_text(to(), "welcome").await;
    cara_device.wait_for_text("welcome").await;
    assert_eq!(cara_device.decrypted, ["welcome"], "only messages sent after she joined");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn channel_member_pages_back_and_cannot_post_and_nobody_can_encrypt() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let anna = cluster.create_user(1, "news-anna").await;
    let ben = cluster.create_user(1, "news-ben").await;
    let mut owner = E2eeDevice::open(&cluster, 0, &anna, &dir.path().join("anna.db"));
    let ids = owner
        .client
        .create_channel(None, "News", api_types::groups::Posting::Admins)
        .await
        .expect("created");
    let to = || Recipient::Group(ids.group.clone());
    owner.client.add_members(&ids.group, &[user_id("news-ben")]).await.expect("added");
    let first = owner.client.members(&ids.group, None, 1).await.expect("listed");
    let second = owner.client.members(&ids.group, first.next.as_deref(), 1).await.expect("listed");
    let names = [&first, &second].map(|page| page.members[0].user_id.0.as_str());
    assert_eq!(names, ["news-anna", "news-ben"]);
    owner.wait_for_channel_head().await;
    assert_eq!(owner.client.check_can_encrypt(&to()).await, Err(EncryptError::Channel));
    assert_eq!(owner.client.encrypt(to()).await, Err(EncryptError::Channel));
    owner.send_text(to(), "one").await;

    let mut member = E2eeDevice::open(&cluster, 0, &ben, &dir.path().join("ben.db"));
    assert_eq!(member.wait_for_channel_head().await.group, ids.group);
    owner.send_text(to(), "two").await;
    let is_second = |item| matches!(item, ClientEvent::Message(message) if message.seq == 2);
    while !is_second(with_timeout(member.inbox.next()).await.expect("the client is running")) {}
    let query = HistoryQuery {
        conversation: to(),
        after: Seq(0),
        before: Some(Seq(2)),
        limit: 100,
        consistency: Consistency::Linearizable,
    };
    member.client.history(query).await.expect("a page");
    let stored = member.client.stored_history(ids.conversation, None, 100).await.expect("stored");
    assert_eq!((stored.messages.len(), stored.complete), (2, true));
    let cursors = member.client.confirm(ids.conversation, Seq(2), true).await.expect("confirmed");
    assert_eq!(cursors.read, Seq(2));
    let error = member.client.send(to(), "three").await.expect_err("only the owner may post");
    assert_eq!(error.code(), Some(proto::ProblemCode::PostingNotAllowed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_check_does_not_claim_that_encryption_is_impossible() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let anna = cluster.create_user(1, "check-anna").await;
    let client = E2eeDevice::open(&cluster, 0, &anna, &dir.path().join("anna.db")).client;
    let user = Recipient::User(user_id("nobody"));
    let group = Recipient::Group(GroupId::parse("nowhere").expect("valid"));
    let check = async |to| with_timeout(client.check_can_encrypt(to)).await;
    assert_eq!(check(&user).await, Err(EncryptError::NoRecipients));
    assert_eq!(check(&group).await, Err(EncryptError::NotAllowed));

    // After the logout, the cluster refuses every request. Such a refusal says nothing about
    // whether the user or the group exists, so both checks must report `Unreachable`.
    client.logout().await.expect("signed out");
    assert_eq!(check(&user).await, Err(EncryptError::Unreachable));
    assert_eq!(check(&group).await, Err(EncryptError::Unreachable));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_device_joins_an_unlisted_conversation_and_reads_the_next_message() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let anna = cluster.create_user(1, "roll-anna").await;
    let ben = cluster.create_user(1, "roll-ben").await;
    let open = |account: &ExternalClient, name: &str| {
        E2eeDevice::open(&cluster, 0, account, &dir.path().join(name))
    };
    let mut anna_device = open(&anna, "anna.db");
    let to = Recipient::User(user_id("roll-ben"));
    let early = with_timeout(anna_device.client.check_can_encrypt(&to)).await;
    assert_eq!(early, Err(EncryptError::NoRecipients), "ben has no device that could decrypt");
    let mut ben_device = open(&ben, "ben.db");
    wait_for_key_packages(&ben, 1).await;
    with_timeout(anna_device.client.check_can_encrypt(&to))
        .await
        .expect("ben has published a key package");
    with_timeout(anna_device.client.encrypt(to.clone())).await.expect("encrypted");
    anna_device.send_text(to.clone(), "before the tablet").await;
    ben_device.wait_for_text("before the tablet").await;

    let mut tablet = open(&ben.new_device("tablet").await, "tablet.db");
    // No message is sent and no other device adds the tablet, so it must join by itself.
    anna_device.wait_for_handshake_from("roll-ben").await;
    anna_device.send_text(to, "welcome, tablet").await;
    tablet.wait_for_text("welcome, tablet").await;
    assert_eq!(tablet.decrypted, ["welcome, tablet"]);
    let to_anna = Recipient::User(user_id("roll-anna"));
    assert_eq!(tablet.client.is_encrypted(&to_anna).await, Ok(Some(true)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_device_sends_and_receives_encrypted_messages_once_in_order() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let anna = cluster.create_user(1, "die-anna").await;
    let ben = cluster.create_user(1, "die-ben").await;
    let mut ben_device = E2eeDevice::open(&cluster, 0, &ben, &dir.path().join("ben.db"));
    wait_for_key_packages(&ben, 1).await;
    let store = dir.path().join("anna.db");
    let addresses = cluster.client_addresses();
    let config = json!({
        "nodes": addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "ca": String::from_utf8(cluster.ca_pem()).expect("PEM is text"),
        "user": anna.user, "device": anna.device, "access": anna.token, "refresh": anna.refresh,
        "peer": ben.user, "store": store, "encrypts": true,
    });
    let file = dir.path().join("anna.json");
    std::fs::write(&file, config.to_string()).expect("the directory is writable");
    let file = file.to_str().expect("the path is UTF-8");
    let mut enqueued = Vec::new();
    let mut last_seq = 0;
    for round in 0..KILL_ROUNDS {
        let name = format!("r{round:02}");
        let mut device = Process::start(&["send", file, &name]);
        // Kill the device's process at varying points while it encrypts, sends or receives.
        let kind =
            ["sent", "pending", "received"][if round == 0 { 0 } else { (round % 3) as usize }];
        let mut remaining = if kind == "received" { 1 } else { 1 + round * 7 % 30 };
        while let Some(line) = device.next_line().await {
            enqueued.extend(line.strip_prefix("pending ").map(|id| format!("text of {id}")));
            remaining = u64::saturating_sub(remaining, u64::from(line.starts_with(kind)));
            if remaining == 0 {
                device.kill();
            }
        }
        if round == 0 {
            // Wait until ben has decrypted the first message. From then on he has the
            // conversation's keys too.
            ben_device.wait_for_text("text of r00-0000").await;
        }
        let message =
            OutgoingMessage::text(Recipient::User(user_id(&anna.user)), format!("answer {round}"));
        last_seq = with_timeout(ben_device.client.send_message(message)).await.expect("sent").seq.0;
    }
    Process::run_to_completion(&["finish", file, &last_seq.to_string()]).await;

    let mut store = SqliteStore::open(&store).expect("the store is not locked");
    let device = anna.device.parse::<DeviceId>().expect("an id");
    store.load(&StoreOwner { user: user_id(&anna.user), device }).expect("permitted");
    let conversation = Recipient::User(user_id(&ben.user)).conversation(&user_id(&anna.user));
    let page = store.history(conversation, None, usize::MAX).expect("readable");
    assert!(page.complete);
    let texts = |own: bool| -> Vec<String> {
        let messages = page
            .messages
            .iter()
            .filter(|it| EncryptionStatus::of(it) != EncryptionStatus::Handshake);
        let messages = messages.filter(|it| (it.device == device.0) == own).inspect(|it| {
            assert_eq!(
                EncryptionStatus::of(it),
                EncryptionStatus::Decrypted,
                "{} of {}",
                it.seq,
                it.sender
            );
        });
        messages.map(|it| it.body.clone().expect("a body").text).collect()
    };
    let replies: Vec<String> = (0..KILL_ROUNDS).map(|round| format!("answer {round}")).collect();
    assert_eq!(texts(false), replies, "anna has all of ben's messages, in order");
    let own = texts(true);
    assert!(own.is_sorted_by(|one, next| one < next), "once, in order");
    assert!(enqueued.iter().all(|text| own.contains(text)), "every enqueued message was sent");
    ben_device.wait_for_text(own.last().expect("anna sent a message")).await;
    assert_eq!(ben_device.decrypted, own, "ben decrypted the same messages");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_key_restores_edits_and_reactions_but_no_deleted_message() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let anna = cluster.create_user(1, "keep-anna").await;
    let ben = cluster.create_user(1, "keep-ben").await;
    let open = |account: &ExternalClient, name: &str| {
        E2eeDevice::open(&cluster, 0, account, &dir.path().join(name))
    };
    let phone = open(&anna, "phone.db");
    let mut ben_device = open(&ben, "ben.db");
    wait_for_key_packages(&ben, 1).await;
    let to = Recipient::User(user_id("keep-ben"));
    with_timeout(phone.client.encrypt(to.clone())).await.expect("encrypted");
    let kept = phone.client.send(to.clone(), "helo").await.expect("sent").canonical_id();
    let regretted = phone.client.send(to.clone(), "oops").await.expect("sent").canonical_id();
    phone.client.edit(kept, "hello").await.expect("edited");
    ben_device.wait_for_event(|it| matches!(it, ClientEvent::Change(it) if it.number == 0)).await;
    let refused = ben_device.client.edit(kept, "mine").await.expect_err("anna sent it");
    assert_eq!(refused.code(), Some(proto::ProblemCode::NotAllowed));
    ben_device.client.react(kept, "+1").await.expect("reacted");
    wait_until("the reaction arrives", async || phone.timeline(&to).await == ["hello+1", "oops"])
        .await;
    let risk = phone.client.sign_out_risk().await.expect("known");
    assert!(risk.is_last_device && risk.loses_history(), "{risk:?}");
    assert_eq!(phone.client.identity_status().await, Ok(IdentityStatus::Approved));
    let key = phone.client.create_key_backup().await.expect("created");
    assert_eq!(phone.client.create_key_backup().await, Err(KeyBackupError::AlreadyExists));
    phone.client.flush_key_backup().await.expect("uploaded");
    assert!(!phone.client.sign_out_risk().await.expect("known").loses_history());
    phone.client.stop().await;

    let mut laptop = open(&anna.new_device("laptop").await, "laptop.db");
    laptop.client.delete(regretted).await.expect("deleted");
    let wrong: RecoveryKey = "0".repeat(32).parse().expect("well formed");
    assert_eq!(laptop.client.restore_key_backup(&wrong).await, Err(KeyBackupError::WrongKey));
    let report = with_timeout(laptop.client.restore_key_backup(&key)).await.expect("restored");
    assert_eq!((report.restored, report.damaged), (3, 0));
    assert_eq!(laptop.timeline(&to).await, ["hello+1"]);
    let found = laptop.client.search_messages("HELLO", None, 10).await.expect("searched");
    assert_eq!(found.hits.iter().map(|hit| hit.id).collect::<Vec<_>>(), [kept]);
    let status = laptop.client.key_backup_status().await.expect("known");
    // The backup has four entries, one more than was restored, because the user's identity key is
    // stored as an entry too.
    assert_eq!((status.state, status.entries, status.pending), (KeyBackupState::Active, 4, 0));

    let tablet = open(&anna.new_device("tablet").await, "tablet.db");
    tablet.client.replace_key_backup().await.expect("replaced");
    laptop.send_text(to, "for the old backup").await;
    laptop.wait_for_event(|event| *event == ClientEvent::KeyBackupStopped).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_device_is_announced_pauses_sending_and_does_not_read_what_it_cannot_decrypt() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let anna = cluster.create_user(1, "pause-anna").await;
    let ben = cluster.create_user(1, "pause-ben").await;
    let open = |account: &ExternalClient, name: &str| {
        E2eeDevice::open(&cluster, 0, account, &dir.path().join(name))
    };
    let mut anna_device = open(&anna, "anna.db");
    let ben_device = open(&ben, "ben.db");
    wait_for_key_packages(&ben, 1).await;
    let client = anna_device.client.clone();
    let ben_id = user_id("pause-ben");
    let to = Recipient::User(ben_id.clone());
    with_timeout(client.encrypt(to.clone())).await.expect("encrypted");
    let early = client.send(to.clone(), "before the tablet").await.expect("sent");
    client.identity_status().await.expect("published");
    let number = ben_device.client.safety_number(client.user()).await.expect("approved");
    assert_eq!(client.verify(&ben_id, "12345").await, Err(IdentityError::NotCurrent));
    client.verify(&ben_id, &number).await.expect("current");

    let mut tablet = open(&ben.new_device("tablet").await, "tablet.db");
    anna_device.wait_for_event(|event| matches!(event, ClientEvent::NewDevices { .. })).await;
    let stored = client.stored_history(early.conversation, None, 100).await.expect("stored");
    let announced: Vec<NewDevice> =
        stored.messages.iter().flat_map(NewDevice::announced_by).collect();
    let device = tablet.client.credentials().device;
    assert_eq!(announced, [NewDevice { user: ben_id.clone(), device }]);
    let waiting = client.enqueue(OutgoingMessage::text(to.clone(), "waits")).await.expect("queued");
    anna_device.wait_for_event(|event| matches!(event, ClientEvent::SendingPaused { .. })).await;
    assert_eq!(client.verification(&to, &ben_id).await, Ok(Verification::UnapprovedDevice));
    assert_eq!(client.device_warnings().await, Ok(announced));
    assert_eq!(client.pending_sends().await.expect("stored").len(), 1);
    let Ok(IdentityStatus::Unapproved(code)) = tablet.client.identity_status().await else {
        panic!("ben has an identity already")
    };
    assert_eq!(client.approve_device(&code).await, Err(IdentityError::WrongCode));
    ben_device.client.approve_device(&code).await.expect("published");
    ben_device.client.stop().await;
    with_timeout(tablet.client.wait_for_approval()).await.expect("approved");
    assert_eq!(tablet.client.safety_number(client.user()).await, Ok(number));
    let late = with_timeout(waiting).await.expect("sent");
    assert_eq!(client.verification(&to, &ben_id).await, Ok(Verification::Verified));

    tablet
        .wait_for_event(|it| matches!(it, ClientEvent::Message(it) if it.seq == late.seq.0))
        .await;
    tablet.client.confirm(late.conversation, late.seq, true).await.expect("confirmed");
    let is_read = |event: &ClientEvent| match event {
        ClientEvent::DeliveryStatus { read, unreadable, .. } if *read >= late.seq => {
            assert!(unreadable.contains(early.seq), "{unreadable:?}");
            assert!(!unreadable.contains(late.seq), "{unreadable:?}");
            true
        }
        _ => false,
    };
    anna_device.wait_for_event(is_read).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_key_approves_the_only_device_and_a_reset_warns_contacts() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let anna = cluster.create_user(1, "cross-anna").await;
    let ben = cluster.create_user(1, "cross-ben").await;
    let open = |account: &ExternalClient, name: &str| {
        E2eeDevice::open(&cluster, 0, account, &dir.path().join(name)).client
    };
    let phone = open(&anna.new_device("phone").await, "phone.db");
    let ben = open(&ben, "ben.db");
    assert_eq!(ben.identity_status().await, Ok(IdentityStatus::Approved));
    let number = phone.safety_number(ben.user()).await.expect("approved");
    phone.verify(ben.user(), &number).await.expect("current");
    let key = phone.create_key_backup().await.expect("created");
    phone.flush_identity().await.expect("uploaded");
    phone.logout().await.expect("signed out");

    let laptop = open(&anna, "laptop.db");
    assert_eq!(laptop.safety_number(ben.user()).await, Err(IdentityError::NotApproved));
    laptop.restore_key_backup(&key).await.expect("restored");
    assert_eq!(laptop.safety_number(ben.user()).await, Ok(number.clone()));
    let to = Recipient::User(ben.user().clone());
    with_timeout(laptop.encrypt(to.clone())).await.expect("encrypted");
    assert_eq!(laptop.verification(&to, ben.user()).await, Ok(Verification::Verified));

    ben.reset_identity().await.expect("published");
    assert_eq!(laptop.verify(ben.user(), &number).await, Err(IdentityError::NotCurrent));
    assert_eq!(laptop.verification(&to, ben.user()).await, Ok(Verification::Changed));
    assert_eq!(laptop.paused_by(&to).await, Ok(vec![ben.user().clone()]));
}

/// Returns the texts of the messages that are marked as from an unapproved device.
fn marked_texts(messages: impl IntoIterator<Item = Message>) -> Vec<String> {
    let marked = messages.into_iter().filter(|message| {
        EncryptionStatus::of(message) == EncryptionStatus::Decrypted
            && EncryptionStatus::is_from_unapproved_device(message)
    });
    marked.map(|message| message.body.unwrap_or_default().text).collect()
}

/// Checks that exactly the texts in `expected` are marked as coming from an unapproved device, in
/// every way of reading the conversation. Each of these texts contains the word "tablet".
async fn assert_marked(client: &Client, to: &Recipient, expected: &[&str]) {
    let stored = client.stored_history(to.conversation(client.user()), None, 100).await;
    assert_eq!(marked_texts(stored.expect("stored").messages), expected);
    let query = HistoryQuery {
        conversation: to.clone(),
        after: Seq(0),
        before: None,
        limit: 100,
        consistency: Consistency::Linearizable,
    };
    assert_eq!(marked_texts(client.history(query).await.expect("read").messages), expected);
    let mut hits = client.search_messages("tablet", None, 10).await.expect("searched").hits;
    hits.retain(|hit| hit.is_from_unapproved_device);
    assert_eq!(hits.iter().rev().map(|hit| &hit.text).collect::<Vec<_>>(), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_unapproved_device_writes_or_edits_is_marked_also_after_a_restore() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let anna = cluster.create_user(1, "mark-anna").await;
    let ben = cluster.create_user(1, "mark-ben").await;
    let open = |account: &ExternalClient, name: &str| {
        E2eeDevice::open(&cluster, 0, account, &dir.path().join(name))
    };
    let mut phone = open(&anna, "phone.db");
    let ben_device = open(&ben, "ben.db");
    let to_anna = Recipient::User(user_id("mark-anna"));
    let to_ben = Recipient::User(user_id("mark-ben"));
    phone.client.identity_status().await.expect("published");
    let number = ben_device.client.safety_number(phone.client.user()).await.expect("approved");
    phone.client.verify(ben_device.client.user(), &number).await.expect("current");
    with_timeout(ben_device.client.encrypt(to_anna.clone())).await.expect("encrypted");
    ben_device.send_text(to_anna.clone(), "I have no tablet").await;
    let genuine = ben_device.client.send(to_anna.clone(), "genuine").await.expect("sent");

    let tablet = open(&ben.new_device("tablet").await, "tablet.db");
    with_timeout(tablet.client.encrypt(to_anna.clone())).await.expect("joined");
    tablet.client.edit(genuine.canonical_id(), "edited on the tablet").await.expect("edited");
    tablet.client.react(genuine.canonical_id(), "+1").await.expect("reacted");
    tablet.send_text(to_anna, "from the tablet").await;
    for _ in 0..2 {
        phone.wait_for_event(|event| matches!(event, ClientEvent::UnapprovedChange(_))).await;
    }
    let is_marked = |event: &ClientEvent| matches!(event, ClientEvent::Message(it) if marked_texts([it.clone()]) == ["from the tablet"]);
    phone.wait_for_event(is_marked).await;
    let marked = ["edited on the tablet", "from the tablet"];
    assert_marked(&phone.client, &to_ben, &marked).await;
    assert_eq!(phone.timeline(&to_ben).await[1..], marked, "the reaction is left out");
    let listed = phone.client.stored_conversations().await.expect("stored").remove(0);
    assert_eq!(marked_texts(listed.last_message), ["from the tablet"]);

    let key = phone.client.create_key_backup().await.expect("created");
    phone.client.flush_key_backup().await.expect("uploaded");
    let laptop = open(&anna.new_device("laptop").await, "laptop.db");
    with_timeout(laptop.client.restore_key_backup(&key)).await.expect("restored");
    assert_marked(&laptop.client, &to_ben, &marked).await;

    let Ok(IdentityStatus::Unapproved(code)) = tablet.client.identity_status().await else {
        panic!("ben has an identity already")
    };
    ben_device.client.approve_device(&code).await.expect("published");
    with_timeout(tablet.client.wait_for_approval()).await.expect("approved");
    // Asking for the safety number makes the client fetch Ben's devices again, so it learns that
    // the tablet is now approved.
    phone.client.safety_number(ben_device.client.user()).await.expect("approved");
    assert_marked(&phone.client, &to_ben, &[]).await;
    assert_eq!(phone.timeline(&to_ben).await[1], "edited on the tablet+1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_login_on_the_same_store_stays_approved_and_joins_its_groups_by_itself() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let anna = cluster.create_user(1, "again-anna").await;
    let ben = cluster.create_user(1, "again-ben").await;
    let open = |account: &ExternalClient, name: &str| {
        E2eeDevice::open(&cluster, 0, account, &dir.path().join(name))
    };
    let mut old = open(&anna.new_device("phone").await, "anna.db");
    let mut ben_device = open(&ben, "ben.db");
    let to_anna = Recipient::User(user_id("again-anna"));
    let to_ben = Recipient::User(user_id("again-ben"));
    ben_device.client.identity_status().await.expect("published");
    let number = old.client.safety_number(ben_device.client.user()).await.expect("approved");
    old.client.verify(ben_device.client.user(), &number).await.expect("current");
    ben_device.client.verify(old.client.user(), &number).await.expect("current");
    with_timeout(old.client.encrypt(to_ben.clone())).await.expect("encrypted");
    ben_device.send_text(to_anna.clone(), "before").await;
    old.wait_for_text("before").await;
    old.client.logout().await.expect("signed out");
    drop(old);
    wait_until("the store is closed", async || {
        SqliteStore::open(&dir.path().join("anna.db")).is_ok()
    })
    .await;

    let new = open(&anna, "anna.db");
    ben_device.wait_for_event(|event| matches!(event, ClientEvent::NewDevices { .. })).await;
    ben_device.send_text(to_anna, "after").await;
    wait_until("it arrives", async || new.timeline(&to_ben).await == ["before", "after"]).await;
    let verification = new.client.verification(&to_ben, ben_device.client.user()).await;
    assert_eq!(verification, Ok(Verification::Verified));
}

/// Returns the problem with which the client has refused a message.
async fn refusal(sending: Result<synod_client::SendFuture, SendError>) -> proto::frames::Problem {
    match with_timeout(sending.expect("queued")).await {
        Err(SendError::Refused(problem)) => problem,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_or_cancelled_encryption_fails_what_waited_for_it_and_sending_goes_on() {
    let cluster = Cluster::builder().nodes(1).start().await;
    cluster.change_setting("start_encryption", json!("nobody")).await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let anna = cluster.create_user(1, "refuse-anna").await;
    let ben = cluster.create_user(1, "refuse-ben").await;
    let open = |account: &ExternalClient, name: &str| {
        E2eeDevice::open(&cluster, 0, account, &dir.path().join(name))
    };
    let anna_device = open(&anna, "anna.db");
    let client = &anna_device.client;
    let to = Recipient::User(user_id("refuse-ben"));
    let submit_secret = || client.submit(OutgoingMessage::text(to.clone(), "secret"));

    // Ben has no keys yet, so encryption cannot start. The client still remembers the request to
    // encrypt, until Anna cancels it.
    assert_eq!(client.encrypt(to.clone()).await, Err(EncryptError::NoRecipients));
    let waiting = submit_secret();
    client.cancel_encryption(&to).await.expect("cancelled");
    assert_eq!(refusal(waiting).await.code, SendError::ENCRYPTION_CANCELLED);
    anna_device.send_text(to.clone(), "one").await;

    let _ben_device = open(&ben, "ben.db");
    wait_for_key_packages(&ben, 1).await;
    let mut encrypting = Box::pin(client.encrypt(to.clone()));
    assert_eq!((&mut encrypting).now_or_never(), None);
    assert_eq!(refusal(submit_secret()).await.code, SendError::ENCRYPTION_REFUSED);
    // At this point the cluster has refused to encrypt the conversation, but the application has
    // not yet seen the result of `encrypt`. A message submitted now must be refused too.
    let late = submit_secret();
    let Err(EncryptError::Refused(reason)) = encrypting.await else { panic!("it is refused") };
    assert_eq!(reason.code, "policy_denied");
    assert!(refusal(late).await.detail.contains(&reason.detail));
    anna_device.send_text(to.clone(), "two").await;

    // Start an attempt to encrypt, and drop its future without awaiting it. The attempt then stays
    // in effect until `cancel_encryption` is called.
    assert_eq!(client.encrypt(to.clone()).now_or_never(), None);
    for _ in 0..2 {
        assert!(refusal(submit_secret()).await.detail.contains("cancel_encryption"));
    }
    client.cancel_encryption(&to).await.expect("cancelled");
    anna_device.send_text(to.clone(), "three").await;
    let query = HistoryQuery {
        conversation: to.clone(),
        after: Seq(0),
        before: None,
        limit: 100,
        consistency: Consistency::Linearizable,
    };
    let messages = client.history(query).await.expect("read").messages;
    let texts: Vec<_> = messages.into_iter().map(|it| it.body.unwrap_or_default().text).collect();
    assert_eq!(texts, ["one", "two", "three"]);

    cluster.change_setting("start_encryption", json!("anyone")).await;
    with_timeout(client.encrypt(to.clone())).await.expect("encrypted");
    assert_eq!(client.cancel_encryption(&to).await, Err(EncryptError::AlreadyEncrypted));
}
