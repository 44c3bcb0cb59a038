//! Tests of a client that has a store but cannot reach any node: its durability guarantees and its
//! errors.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chat::{ConversationId, DeviceId, Seq, UserId};
use futures::future::BoxFuture;
use synod_client::store::{
    ChainHead, CommitMode, MemoryStore, OutboxMessage, Record, RefusedMessage, Store, StoreError,
    StoreOwner, StoredConversation, StoredPage, StoredState,
};
use synod_client::{
    Client, ClientEvent, Config, Connector, Credentials, Inbox, OutgoingMessage, Recipient,
    RequestError, RestError, SendError, StartError,
};
use tokio::time::timeout;
use transport::{DialError, FramedConnection};

/// Upper bound on any wait.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A network on which every connection attempt fails.
struct UnreachableNetwork;

impl Connector for UnreachableNetwork {
    fn dial(&self, _: SocketAddr) -> BoxFuture<'static, Result<FramedConnection, DialError>> {
        Box::pin(async { Err(DialError::Refused { status: 503 }) })
    }

    fn refresh(&self, _: Credentials) -> BoxFuture<'static, Result<Credentials, RestError>> {
        Box::pin(async { Err(RestError::Unavailable("nowhere".into())) })
    }
}

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

fn start_client(name: &str, store: Box<dyn Store>) -> Result<(Client, Inbox), StartError> {
    let mut config = Config::new(vec![([127, 0, 0, 1], 9).into()], Vec::new());
    config.send_timeout = Duration::from_millis(50);
    let credentials = Credentials {
        user: user(name),
        device: DeviceId(1),
        access_token: "good".into(),
        refresh_token: "none".into(),
        expires_at: None,
        installation_id: None,
    };
    Client::connect_with_connector_and_store(
        &config,
        credentials,
        Arc::new(UnreachableNetwork),
        store,
    )
}

fn text_to_bob(text: &str) -> OutgoingMessage {
    OutgoingMessage::text(Recipient::User(user("bob")), text)
}

async fn pending_texts(client: &Client) -> Vec<String> {
    let pending = client.pending_sends().await.expect("the client has a store");
    pending.into_iter().map(|stored| stored.request.body.text).collect()
}

#[tokio::test]
async fn message_enqueued_offline_stays_pending_across_a_restart() {
    let memory = MemoryStore::new();
    let (client, _inbox) = start_client("alice", Box::new(memory.clone())).expect("permitted");
    let first = client.enqueue(text_to_bob("one")).await.expect("the outbox has capacity");
    let sent =
        timeout(TEST_TIMEOUT, client.send_message(text_to_bob("two"))).await.expect("in time");
    assert_eq!(sent, Err(SendError::Pending), "the send times out but the message stays queued");
    assert_eq!(pending_texts(&client).await, ["one", "two"]);
    client.stop().await;
    assert_eq!(timeout(TEST_TIMEOUT, first).await.expect("in time"), Err(SendError::Pending));

    let (client, _inbox) = start_client("alice", Box::new(memory.clone())).expect("permitted");
    client.enqueue(text_to_bob("three")).await.expect("the outbox has capacity");
    assert_eq!(pending_texts(&client).await, ["one", "two", "three"]);
    let list = client.stored_conversations().await.expect("the client has a store");
    assert_eq!((list.len(), list[0].pending), (1, 3));
    client.stop().await;

    let refused = start_client("carol", Box::new(memory)).expect_err("alice's");
    assert!(matches!(refused, StartError::Store(StoreError::OtherAccount { .. })), "{refused}");
}

#[tokio::test]
async fn full_outbox_refuses_new_messages_and_retains_the_rest() {
    let (client, _inbox) = start_client("alice", Box::new(MemoryStore::new())).expect("permitted");
    for at in 0..4096 {
        client.enqueue(text_to_bob(&at.to_string())).await.expect("the outbox has capacity");
    }
    let refused = client.enqueue(text_to_bob("one too many")).await.err();
    assert_eq!(refused, Some(SendError::OutboxFull));
    assert_eq!(pending_texts(&client).await.len(), 4096);
    client.stop().await;
}

#[tokio::test]
async fn enqueue_and_pending_fail_without_a_store() {
    let config = Config::new(vec![([127, 0, 0, 1], 9).into()], Vec::new());
    let credentials = Credentials {
        user: user("alice"),
        device: DeviceId(1),
        access_token: "good".into(),
        refresh_token: "none".into(),
        expires_at: None,
        installation_id: None,
    };
    let connect = Arc::new(UnreachableNetwork);
    let (client, _inbox) =
        Client::connect_with_connector(&config, credentials, connect).expect("named");
    assert_eq!(client.enqueue(text_to_bob("x")).await.err(), Some(SendError::Stopped));
    assert_eq!(client.pending_sends().await, Err(RequestError::Stopped));
    client.stop().await;
}

#[tokio::test]
async fn store_write_failure_stops_the_client_and_reports_the_reason() {
    let (client, mut inbox) =
        start_client("alice", Box::new(FullDiskStore(MemoryStore::new()))).expect("permitted");
    let refused =
        timeout(TEST_TIMEOUT, client.enqueue(text_to_bob("x"))).await.expect("in time").err();
    assert!(matches!(refused, Some(SendError::Unknown | SendError::Stopped)), "{refused:?}");
    let mut reason = None;
    while let Some(item) = timeout(TEST_TIMEOUT, inbox.next()).await.expect("in time") {
        if let ClientEvent::StoreFailed { reason: reported } = item {
            reason = Some(reported);
        }
    }
    assert!(reason.expect("the failure is reported").contains("the disk is full"));
}

/// A store on a full disk.
struct FullDiskStore(MemoryStore);

impl Store for FullDiskStore {
    fn load(&mut self, owner: &StoreOwner) -> Result<StoredState, StoreError> {
        self.0.load(owner)
    }

    fn commit(&mut self, _: &[Record], _: CommitMode) -> Result<Vec<ConversationId>, StoreError> {
        Err(StoreError::Failed("the disk is full".into()))
    }

    fn secrets(
        &mut self,
        conversation: ConversationId,
    ) -> Result<Vec<synod_client::store::StoredSecret>, StoreError> {
        self.0.secrets(conversation)
    }

    fn has_secret(
        &mut self,
        conversation: ConversationId,
        name: &[u8],
    ) -> Result<bool, StoreError> {
        self.0.has_secret(conversation, name)
    }

    fn next_with_secrets(
        &mut self,
        after: Option<ConversationId>,
    ) -> Result<Option<ConversationId>, StoreError> {
        self.0.next_with_secrets(after)
    }

    fn chain_heads(&mut self) -> Result<Vec<ChainHead>, StoreError> {
        self.0.chain_heads()
    }

    fn history(
        &mut self,
        conversation: ConversationId,
        before: Option<Seq>,
        limit: usize,
    ) -> Result<StoredPage, StoreError> {
        self.0.history(conversation, before, limit)
    }

    fn relations(
        &mut self,
        conversation: ConversationId,
        first: Seq,
        last: Seq,
    ) -> Result<Vec<proto::frames::Message>, StoreError> {
        self.0.relations(conversation, first, last)
    }

    fn marked(
        &mut self,
        mark: synod_client::store::KeyBackupMark,
        limit: usize,
    ) -> Result<Vec<chat::CanonicalId>, StoreError> {
        self.0.marked(mark, limit)
    }

    fn conversations(&mut self) -> Result<Vec<StoredConversation>, StoreError> {
        self.0.conversations()
    }

    fn newest_messages(&mut self, limit: usize) -> Result<Vec<proto::frames::Message>, StoreError> {
        self.0.newest_messages(limit)
    }

    fn progress(
        &mut self,
        id: ConversationId,
    ) -> Result<synod_client::store::ConversationProgress, StoreError> {
        self.0.progress(id)
    }

    fn values(&mut self, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
        self.0.values(prefix)
    }

    fn pending(&mut self) -> Result<Vec<OutboxMessage>, StoreError> {
        self.0.pending()
    }

    fn refusals(&mut self) -> Result<Vec<RefusedMessage>, StoreError> {
        self.0.refusals()
    }
}
