//! The configuration file of the client programs in `src/bin`.

use std::net::SocketAddr;
use std::path::PathBuf;

use chat::{ConversationId, DeviceId, UserId};
use serde_json::Value;
use synod_client::store::SqliteStore;
use synod_client::{Client, Config, Credentials, Inbox};

type BoxError = Box<dyn std::error::Error>;

/// The settings of a device that chats with one peer.
pub struct DeviceConfig {
    config: Config,
    /// The device's identity and tokens.
    pub credentials: Credentials,
    /// The path of its SQLite store.
    pub store: PathBuf,
    /// The user that it sends to.
    pub peer: UserId,
    /// Whether `crash_client` enables end-to-end encryption.
    pub encrypts: bool,
}

impl DeviceConfig {
    /// Reads the JSON file.
    pub fn load(file: &str) -> Result<DeviceConfig, BoxError> {
        let settings: Value = serde_json::from_slice(&std::fs::read(file)?)?;
        let text = |field: &str| settings[field].as_str().unwrap_or_default().to_owned();
        let nodes = settings["nodes"].as_array().into_iter().flatten();
        let nodes: Vec<SocketAddr> = nodes.filter_map(|node| node.as_str()?.parse().ok()).collect();
        let credentials = Credentials {
            user: UserId::parse(&text("user"))?,
            device: DeviceId(u64::from_str_radix(&text("device"), 16)?),
            access_token: text("access"),
            refresh_token: text("refresh"),
            expires_at: None,
            installation_id: None,
        };
        Ok(DeviceConfig {
            config: Config::new(nodes, text("ca").into_bytes()),
            credentials,
            store: text("store").into(),
            peer: UserId::parse(&text("peer"))?,
            encrypts: settings["encrypts"] == true,
        })
    }

    /// Opens the store and starts a client on it.
    pub fn connect(&self) -> Result<(Client, Inbox), BoxError> {
        let store = Box::new(SqliteStore::open(&self.store)?);
        Ok(Client::connect_with_store(self.config.clone(), self.credentials.clone(), store)?)
    }

    /// Returns the direct conversation with the peer.
    pub fn conversation(&self) -> ConversationId {
        ConversationId::direct(&self.credentials.user, &self.peer)
    }
}
