//! The client for applications and bots: [`Messenger`].
//!
//! A `Messenger` is one signed-in device. It keeps everything in one directory: the session, the
//! messages, the encryption keys, and whatever waits to be sent. So it starts without a network,
//! shows what it has, and catches up when a node can be reached.
//!
//! ```no_run
//! use synod_client::messenger::{Messenger, MessengerOptions, NewMessage, Peer};
//!
//! # async fn example() -> Result<(), synod_client::messenger::SynodError> {
//! let options = MessengerOptions::new("https://chat.example.com", "alice-data");
//! let messenger = Messenger::sign_in(options, "alice", "a long password", "laptop").await?;
//!
//! let bob = Peer::user("bob");
//! messenger.messages().enqueue(&bob, NewMessage::text("Hello!")).await?;
//!
//! let mut updates = messenger.timeline(&bob, 50)?.subscribe();
//! let mut items = Vec::new();
//! while let Some(update) = updates.next().await {
//!     update.diffs.into_iter().for_each(|diff| diff.apply(&mut items));
//!     println!("the screen now has {} items", items.len());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Subjects
//!
//! The methods are grouped by subject. Each group has an example.
//!
//! | Group | What it does |
//! | --- | --- |
//! | [`Messages`] | Sends, edits, deletes, forwards, searches and streams messages |
//! | [`Conversations`] | The conversation list, the unread total, read marks and drafts |
//! | [`Timeline`], [`MessageThread`] | What the screen of a conversation or a thread shows |
//! | [`Files`] | Downloads attachments. [`NewMessage::files`] sends them |
//! | [`Groups`] | Groups and channels, their members and invitations |
//! | [`Users`] | Profiles, presence and blocks |
//! | [`Account`] | The user's own profile, password, privacy and devices |
//! | [`Encryption`], [`KeyBackup`] | End-to-end encryption, verification and the backup of keys |
//! | [`Push`] | Push notifications; [`read_notification`] shows their text |
//!
//! # What works offline
//!
//! Reading works from the store. Messages, files, edits, deletions, reactions, pins and the user's
//! marks on conversations are queued: such a call returns once the change is on this device's disk,
//! it shows at once, and it reaches the cluster exactly once, even if the process is killed. Every
//! other call needs a node, and fails with [`SynodError::Unavailable`] without one.
//!
//! # Design
//!
//! [`Client`](crate::Client) does the protocol, and writes all that it receives to the store. This
//! module adds a queue for the work that goes over REST (`queue`), a stored copy of the top of the
//! conversation list (`list`), and views (`view`), which read the store again whenever it changes.
//! Ids are strings and times are Unix milliseconds, so that other languages can use the same types.

mod account;
mod command_line;
mod consumer;
mod conversation;
mod conversations;
mod encryption;
mod error;
mod events;
mod files;
mod groups;
mod history;
mod key_backup;
mod lifecycle;
mod list;
mod message;
mod messages;
mod network;
mod notification;
mod observe;
mod peer;
mod push;
mod queue;
mod session;
mod shared;
mod stream;
mod thread;
mod timeline;
mod upload;
mod users;
mod values;
mod view;

use std::sync::Arc;

pub use self::account::{Account, Device, Policies, Policy, PrivacySettings};
pub use self::consumer::HandlerError;
pub use self::conversation::{
    Conversation, ConversationKind, Draft, NotificationLevel, UnreadTotal,
};
pub use self::conversations::{ConversationList, Conversations, FoundConversations, ListStatus};
pub use self::encryption::{
    DeviceApproval, Encryption, EncryptionDetails, MemberVerification, UserDevice,
    VerificationState,
};
pub use self::error::SynodError;
pub use self::events::{Event, Events};
pub use self::files::{Attachment, Files, MediaInfo, NewFile};
pub use self::groups::{
    BanPage, GroupDetails, Groups, InvitationPreview, Member, MemberPage, NewGroup, Role,
};
pub use self::key_backup::{KeyBackup, KeyBackupInfo, KeyBackupUse};
pub use self::lifecycle::{ConnectionState, TransportInUse};
pub use self::message::{
    Delivery, Failure, LinkPreview, Message, MessageEncryption, NewMessage, PendingFile,
    PendingMessage, Reaction,
};
pub use self::messages::{MessageUpdate, Messages, Receipts, SearchHit, SearchResults};
pub use self::notification::{NotificationContent, read_notification};
pub use self::observe::{Diff, Subscription, Update, Watcher};
pub use self::peer::Peer;
pub use self::push::{Push, PushTarget};
pub use self::session::MessengerOptions;
pub use self::stream::StreamedAnswer;
pub use self::thread::{MessageThread, ThreadStatus};
pub use self::timeline::{ItemContent, Timeline, TimelineItem, TimelineStatus};
pub use self::users::{Presence, Profile, Users};
pub use crate::{ConversationFilter, TokenCallback};

use self::shared::Shared;

/// The result of a call of this module.
pub type Result<T> = std::result::Result<T, SynodError>;

/// One signed-in device. See the [module](self) for an overview.
///
/// Clones share the device. It stops when [`Messenger::stop`] is called, or when all clones and all
/// method groups obtained from them, such as `Messages`, have been dropped. It must be created
/// within a Tokio runtime.
#[derive(Debug, Clone)]
pub struct Messenger {
    shared: Arc<Shared>,
    _stop_on_drop: Arc<tokio_util::sync::DropGuard>,
}

impl Messenger {
    /// Returns the id of the signed-in user.
    pub fn user_id(&self) -> String {
        self.shared.user.to_string()
    }

    /// Returns the methods that send and change messages.
    pub fn messages(&self) -> Messages {
        Messages(self.clone())
    }

    /// Returns the methods of the conversation list.
    pub fn conversations(&self) -> Conversations {
        Conversations(self.clone())
    }

    /// Returns the methods that download files.
    pub fn files(&self) -> Files {
        Files(self.clone())
    }

    /// Returns the methods that manage groups and channels.
    pub fn groups(&self) -> Groups {
        Groups(self.clone())
    }

    /// Returns the methods that concern other users.
    pub fn users(&self) -> Users {
        Users(self.clone())
    }

    /// Returns the methods of the user's own account.
    pub fn account(&self) -> Account {
        Account(self.clone())
    }

    /// Returns the methods of end-to-end encryption.
    pub fn encryption(&self) -> Encryption {
        Encryption(self.clone())
    }

    /// Returns the methods of the key backup.
    pub fn key_backup(&self) -> KeyBackup {
        KeyBackup(self.clone())
    }

    /// Returns the methods that register this device for push notifications.
    pub fn push(&self) -> Push {
        Push(self.clone())
    }
}
