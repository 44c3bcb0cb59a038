//! The Rust client for Synod. It sends and receives each message exactly once and in order, across
//! connection and node failures.
//!
//! The crate has two levels:
//!
//! - **[`Messenger`] is for applications and bots.** It starts from a URL and a directory, works
//!   offline, sends files, and keeps timelines and the conversation list up to date. The Kotlin,
//!   Swift and Python packages wrap this API. Start with the module [`messenger`].
//! - [`Client`] is the connection underneath. It hands over raw events and pages, and needs no
//!   store. Use it for load generators, test harnesses and relays. The rest of this page describes
//!   it.
//!
//! [`Client::connect`] spawns one task that owns the connection, and returns a [`Client`] for
//! requests and an [`Inbox`] of [`ClientEvent`]s. A message is retried on one node after another,
//! under the same message id, until it is stored or the send timeout expires. A [`SendError`] says
//! whether the message may have been stored anyway.
//!
//! # Example
//!
//! ```no_run
//! use chat::UserId;
//! use synod_client::{Client, ClientEvent, Config, Recipient, login};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let config = Config::new(vec!["127.0.0.1:7400".parse()?], std::fs::read("ca.pem")?);
//!     let credentials = login(&config, &UserId::parse("alice")?, "password", "laptop").await?;
//!     let (client, mut inbox) = Client::connect(config, credentials)?;
//!
//!     // Read the inbox in a task of its own: a full inbox holds up the responses to sends.
//!     let reader = tokio::spawn(async move {
//!         while let Some(event) = inbox.next().await {
//!             if let ClientEvent::Message(message) = event {
//!                 println!("{}: {}", message.sender, message.body.unwrap_or_default().text);
//!             }
//!         }
//!     });
//!
//!     let receipt = client.send(Recipient::User(UserId::parse("bob")?), "Hello!").await?;
//!     println!("stored as message {}", receipt.seq.0);
//!     client.stop().await;
//!     Ok(reader.await?)
//! }
//! ```
//!
//! # Persistence
//!
//! A client started with a [`store`] ([`Client::connect_with_store`]) survives restarts. It
//! persists its outbox, received messages and cursors before it acknowledges anything to the
//! application or the cluster. Without a store all state is in memory: to resend safely after a
//! restart, the application must choose and persist its own message ids.
//!
//! # Design
//!
//! The protocol logic is a sans-IO state machine (`core`). The task feeds it frames and time, and
//! performs the actions that it returns. The keys and the rules of end-to-end encryption are in the
//! crate `e2ee`, which the TypeScript SDK runs too.

#![cfg_attr(
    not(feature = "sqlite"),
    expect(dead_code, reason = "only `Messenger` uses some parts")
)]

mod admin;
mod changes;
mod client;
mod config;
mod connector;
mod conversation_ids;
mod conversation_list;
mod core;
mod dormant;
mod encryption;
mod entropy;
mod error;
mod inbox;
mod key_backup;
mod message;
#[cfg(feature = "sqlite")]
pub mod messenger;
mod persistence;
mod relations;
mod rest;
mod search;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulation;
pub mod store;
mod task;
mod timeline;
mod token_callback;
mod verification;

pub use admin::AdminClient;
pub use chat::InstallationId;
pub use client::{Client, SendFuture, login, register};
pub use config::{Config, Credentials, DEFAULT_REQUEST_TIMEOUT, DEFAULT_SEND_TIMEOUT, Transport};
pub use connector::{Connector, dial};
pub use conversation_list::ConversationFilter;
pub use e2ee::backup::InvalidRecoveryKey;
pub use e2ee::{
    ApprovalCode, EncryptionRefusal, EncryptionStatus, IdentityStatus, NewDevice, RecoveryKey,
    UnreadableReason, Verification,
};
pub use entropy::new_message_id;
pub use error::{Certainty, EncryptError, RequestError, RestError, Retry, SendError};
pub use inbox::Inbox;
pub use key_backup::{KeyBackupError, KeyBackupState, KeyBackupStatus, RestoreReport, SignOutRisk};
pub use message::{
    ChannelHead, ClientEvent, Consistency, Cursors, GroupIds, HistoryQuery, MessagePage,
    OutgoingMessage, Recipient, SendReceipt,
};
#[cfg(feature = "sqlite")]
pub use messenger::Messenger;
pub use persistence::StartError;
pub use search::{SearchHit, SearchResults};
pub use token_callback::{TokenCallback, login_with_token};
pub use verification::IdentityError;
