//! `Messenger`, the Rust client for applications, against a real node.
//!
//! The tests look at what a screen would show: they apply a subscription's diffs to a list.

mod features;
mod phone;

use std::fmt::Debug;
use std::net::SocketAddr;

use serde_json::json;
use synod_client::messenger::{
    ConnectionState, ItemContent, Message, Messenger, MessengerOptions, NewFile, NewMessage, Peer,
    Subscription, TimelineItem, TimelineStatus, TokenCallback, Watcher,
};
use tests::{Cluster, RestClient};

/// A cluster, the application's backend, and the disk of all devices.
struct World {
    cluster: Cluster,
    backend: RestClient,
    disk: tempfile::TempDir,
    /// Where the devices connect.
    address: SocketAddr,
}

impl World {
    async fn start() -> World {
        World::with(Cluster::builder().nodes(1).start().await).await
    }

    async fn with(cluster: Cluster) -> World {
        let backend = cluster.create_api_key("backend", &[]).await;
        let disk = tempfile::tempdir().expect("a temporary directory");
        World { address: cluster.client_address(1), cluster, backend, disk }
    }

    fn path(&self, name: &str) -> String {
        self.disk.path().join(name).to_string_lossy().into_owned()
    }

    fn options(&self, device: &str) -> MessengerOptions {
        MessengerOptions {
            ca_pem: Some(String::from_utf8(self.cluster.ca_pem()).expect("PEM is text")),
            ..MessengerOptions::new(format!("https://{}", self.address), self.path(device))
        }
    }

    /// Starts a device, such as `alice` or `alice.tablet`, without waiting for a connection.
    async fn start_device(&self, device: &str) -> Messenger {
        let user = device.split('.').next().expect("a user");
        let (backend, path) = (self.backend.clone(), format!("/v1/admin/users/{user}"));
        let token = TokenCallback::new(move || {
            let (backend, path) = (backend.clone(), path.clone());
            async move {
                backend.ok(&format!("PUT {path}"), json!({})).await;
                let session = backend.ok(&format!("POST {path}/sessions"), json!({})).await;
                Ok::<_, String>(session.to_string())
            }
        });
        Messenger::with_token(self.options(device), user, token).await.expect("it starts")
    }

    /// Starts a device, and waits until it has caught up and its user has a key package. Nobody can
    /// encrypt for a user who has no key package.
    async fn device(&self, device: &str) -> Messenger {
        let messenger = self.start_device(device).await;
        watch_until(&mut messenger.watch_connection(), is_caught_up).await;
        let user = device.split('.').next().expect("a user");
        let path = format!("/v1/users/{user}/key-packages");
        tests::wait_until("a key package is published", async || {
            self.backend.as_user(user).get(&path).await["keyPackages"][0].is_object()
        })
        .await;
        messenger
    }

    /// Returns a message with a file that has this content.
    fn with_file(&self, name: &str, content: &[u8]) -> NewMessage {
        std::fs::write(self.path(name), content).expect("the directory is writable");
        let files = vec![NewFile::new(self.path(name), "application/octet-stream")];
        NewMessage { files, ..NewMessage::text(name) }
    }

    /// Returns the content of a message's first file.
    async fn download(&self, messenger: &Messenger, message: &Message) -> Vec<u8> {
        let path = self.path("download");
        let files = messenger.files();
        files.download(&message.attachments[0], &path, |_, _| {}).await.expect("a download");
        std::fs::read(path).expect("the file was written")
    }
}

fn is_caught_up(state: &ConnectionState) -> bool {
    matches!(state, ConnectionState::Online { is_caught_up: true, .. })
}

async fn watch_until<S: Clone + Debug>(watcher: &mut Watcher<S>, holds: impl Fn(&S) -> bool) -> S {
    let mut last = None;
    loop {
        let Ok(next) = tokio::time::timeout(harness::TEST_TIMEOUT, watcher.next()).await else {
            panic!("the value stays at {last:?}");
        };
        let value = next.expect("the client runs");
        if holds(&value) {
            return value;
        }
        last = Some(value);
    }
}

/// The list that an application would show on its screen. It is built only from a subscription's
/// diffs.
struct Screen<T, S> {
    updates: Subscription<T, S>,
    items: Vec<T>,
    status: Option<S>,
}

impl<T: Clone + PartialEq + Debug, S: Clone + Debug> Screen<T, S> {
    fn new(updates: Subscription<T, S>) -> Self {
        Screen { updates, items: Vec::new(), status: None }
    }

    async fn until(&mut self, holds: impl Fn(&[T], &S) -> bool) {
        while !self.status.as_ref().is_some_and(|status| holds(&self.items, status)) {
            let next = tokio::time::timeout(harness::TEST_TIMEOUT, self.updates.next()).await;
            let Ok(next) = next else {
                panic!("the screen stays at {:?} with {:?}", self.items, self.status);
            };
            let update = next.expect("the client runs");
            update.diffs.into_iter().for_each(|diff| diff.apply(&mut self.items));
            self.status = Some(update.status);
        }
    }
}

fn open(messenger: &Messenger, peer: &Peer) -> Screen<TimelineItem, TimelineStatus> {
    Screen::new(messenger.timeline(peer, 500).expect("a valid peer").subscribe())
}

impl<S: Clone + Debug> Screen<TimelineItem, S> {
    /// Waits until the screen shows exactly `rows`, in the format of [`describe`].
    async fn shows(&mut self, rows: &[&str]) {
        self.until(|items, _| items.iter().filter_map(describe).eq(rows.iter().copied())).await;
    }

    fn messages(&self) -> Vec<Message> {
        let stored = |item: &TimelineItem| match &item.content {
            ItemContent::Stored { message } => Some(message.clone()),
            _ => None,
        };
        self.items.iter().filter_map(stored).collect()
    }
}

/// Returns a row's text, followed by its reactions and its state.
fn describe(item: &TimelineItem) -> Option<String> {
    Some(match &item.content {
        ItemContent::Stored { message } if message.is_deleted => "(deleted)".to_owned(),
        ItemContent::Stored { message } => {
            let reactions = String::from_iter(message.reactions.iter().map(|it| it.text.as_str()));
            let pin = if message.is_pinned { " (pinned)" } else { "" };
            format!("{}{reactions}{pin}", message.text)
        }
        ItemContent::Outgoing { message } => {
            let state = message.failure.as_ref().map_or("queued", |failure| &failure.code);
            format!("{} ({state})", message.text)
        }
        ItemContent::Partial { text, .. } => format!("{text}…"),
        ItemContent::Gap { count } => format!("({count} missing)"),
        ItemContent::NewDevices { .. } => return None,
    })
}

async fn send(messenger: &Messenger, peer: &Peer, text: &str) -> Message {
    let messages = messenger.messages();
    tests::with_timeout(messages.send(peer, NewMessage::text(text))).await.expect("it is stored")
}
