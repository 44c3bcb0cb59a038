//! The traits that a system must implement to be compared, and their implementations for each
//! system.

mod ejabberd;
mod etcd;
mod nats;
mod synod;

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
pub use ejabberd::Ejabberd;
pub use etcd::Etcd;
use futures_util::stream::LocalBoxStream;
pub use nats::Nats;
pub use synod::Synod;
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto::ring};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// Messages in a page of history.
pub const PAGE_MESSAGES: usize = 50;
/// Users are numbered from 0 to below this.
pub const USERS_MAX: usize = 20_000;

/// One sender and its readers. Each user connects to node `user % 3`.
#[derive(Clone, Copy)]
pub struct Conversation {
    pub sender: usize,
    /// The number of readers. With more than one, the conversation is a group.
    pub readers: usize,
}

impl Conversation {
    /// Returns the user numbers of the readers, which directly follow the sender's number.
    pub fn readers(self) -> std::ops::RangeInclusive<usize> {
        self.sender + 1..=self.sender + self.readers
    }

    fn is_group(self) -> bool {
        self.readers > 1
    }
}

/// The texts that a reader receives.
pub type Texts = LocalBoxStream<'static, Result<String>>;

/// A running system. Every sender and reader has a connection of its own.
pub trait System {
    type Sender: Sender;

    /// Creates a conversation and connects its sender.
    async fn open(&self, conversation: Conversation) -> Result<Self::Sender>;

    /// Creates a user who never connects, so that senders can [turn to](Sender::turn_to) them. Most
    /// systems need no such step.
    async fn create_recipient(&self, _user: usize) -> Result<()> {
        Ok(())
    }

    /// Connects a reader of an open conversation, who receives all later messages.
    async fn subscribe(&self, conversation: Conversation, reader: usize) -> Result<Texts>;
}

/// The sender of a conversation.
pub trait Sender {
    /// Sends a message and waits for its acknowledgement. Returns its position in the history.
    async fn send(&mut self, text: &str) -> Result<u64>;

    /// Switches this sender to its direct conversation with `recipient`, for all later calls.
    fn turn_to(&mut self, recipient: usize);

    /// Returns the texts of up to [`PAGE_MESSAGES`] that follow `position`.
    async fn read_page(&mut self, position: u64) -> Result<Vec<String>>;
}

/// Returns port `offset` (0 to 9) of the node that serves `user`.
pub fn port(user: usize, offset: u16) -> u16 {
    19400 + 10 * (user % 3) as u16 + offset
}

/// Returns a TLS configuration that trusts the certificate in the PEM file at `path`.
#[expect(deprecated, reason = "the other provider needs CMake, and only a handshake differs")]
fn trust(path: &Path) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(path)?)?;
    let builder = ClientConfig::builder_with_provider(ring::default_provider().into());
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

async fn connect_tls(config: &Arc<ClientConfig>, port: u16) -> Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    Ok(TlsConnector::from(config.clone()).connect("127.0.0.1".try_into()?, stream).await?)
}
