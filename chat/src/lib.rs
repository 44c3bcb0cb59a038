//! The replicated state machines of the messenger: conversations, users and assets.
//!
//! [`apply`] applies a command to a conversation, [`apply_user`] to a user, and [`apply_asset`] and
//! [`apply_storage`] to assets and storage quotas. All are synchronous, deterministic and
//! infallible: they take a state, a time and a command, and return an outcome and what changed. The
//! same input must give the same output on every replica and in every version.
//!
//! This crate uses no clock, randomness, IO or hash maps, and does not encode rows or frames. The
//! caller prefetches the rows that a command needs, applies the command, and then persists the
//! result.
//!
//! # One message
//!
//! Replicas agree only on the order of commands, so every rule that depends on a conversation's
//! state is decided here, after the commit. `send` in `conversation/send.rs` checks for a retry
//! (`find_duplicate`), membership, a block and the device's order. A command that breaks a rule has
//! a *refusal* as its outcome. Otherwise `accept` gives the message its *seq*, the next sequence
//! number of the conversation, and extends the hash chain.
//!
//! Size limits are in `size.rs`, channels in `conversation/channel.rs`, storage accounting in
//! `conversation/usage.rs`, and account deletion in `user/cleanup.rs`. `key_backup.rs` stores
//! opaque entries, which the clients encrypt and restore.
//!
//! # Invariants
//!
//! The invariants below are asserted in the code and tested in `tests/`:
//!
//! 1. Seqs have no gaps: an accepted message gets `last_seq + 1`, and nothing else consumes a seq.
//! 2. Each `(device, message id)` is stored once, and a device's messages are stored in sender
//!    order.
//! 3. Membership is checked when a command is applied, not when it is proposed.
//! 4. Cursors only move forward, and never beyond the last message.
//! 5. Time never goes backwards within a conversation.
//! 6. Every message extends a hash chain that covers all earlier messages.
//! 7. Changes are numbered separately and without gaps, and a message's patch is the result of
//!    applying its changes in that order.
//! 8. A conversation's keys change one handshake at a time, and no message is stored that a removed
//!    member could decrypt.
//! 9. Expired content is permanently erased from every row; seqs and the chain are unaffected.

mod asset;
mod chain;
mod change;
mod command;
mod conversation;
mod custom;
mod event;
mod feed;
mod fingerprint;
mod hex;
mod id;
mod installation;
mod key_backup;
pub mod limits;
mod message;
mod mls;
mod name;
mod number;
mod outcome;
mod push;
mod report;
mod sha256;
mod size;
mod slot;
mod tag;
mod target;
mod unread;
mod unreadable;
mod user;
mod webhook;

pub use asset::{
    Asset, AssetApplyResult, AssetCharge, AssetCommand, AssetId, Holder, StorageCommand,
    StorageUsage, apply_asset, apply_storage, apply_usage_report, raise_grant_epoch,
};
pub use chain::{Chain, Digest, Salt};
pub use change::{
    Change, ChangeDedupRecord, ChangeKind, ChangeMessage, ChangeWriteSet, MessageEdit, MessageOp,
    MessagePatch, MessageWithPatch, MetadataEdit, Reaction,
};
pub use command::{Command, GroupSettings, PrefetchedRows, SendDedupRecord, SendMessage};
pub use conversation::{
    Blocks, ChannelAuthor, ChannelHead, ChannelMember, CleanupCommand, Conversation,
    ConversationHead, ConversationKind, ConversationView, Cursor, Departure, EncryptionState,
    HistoryVisibility, InvitationId, LowestTwo, MEMBERS_WITHOUT_SUMMARY_MAX, Member, MemberHistory,
    MemberUnreadable, Permission, Permissions, Posting, ReceiptSummary, ReceiptWatermarks,
    Retention, RetentionSpan, Role, RolePermissions, SenderState, SeqHistogram, UnreadableByMember,
    Usage, UsageReport, UserProgress, UserUnreadable, apply, missing_target_part, successors,
};
pub use custom::{CustomData, CustomDataError};
pub use event::{
    ApplyResult, Event, ExpiryWriteSet, ListTarget, MemberDeparture, OutboxOp, PrivateChange,
    WriteSet,
};
pub use feed::{EventSubject, EventType, FeedEvent, UserSummary, conversation_events, user_event};
pub use fingerprint::{Fingerprint, MessageIdHash};
pub use id::{DeviceId, GroupId, IdError, MessageId, UserId};
pub use installation::{INSTALLATION_ID_BYTES_MAX, InstallationId, InstallationIdError};
pub use key_backup::{
    BackupEntryId, BackupEntryWrite, BackupKeyId, BackupSize, KeyBackup, KeyBackupCommand,
    KeyBackupState, apply_key_backup,
};
pub use message::{Attachment, Body, LinkPreview, Message};
pub use mls::{EncryptedPayload, Handshake, MlsContent, mls_base_epoch, mls_group_id};
pub use name::{GroupOrigin, NAME_CLAIM_LEASE_MS, NameClaim, claim_name};
pub use number::{ChangeNumber, Epoch, GrantEpoch, OrderNumber, Seq, Timestamp};
pub use outcome::{CommitInfo, Conflict, Outcome, Refusal};
pub use push::{
    DeadLetter, PushAddress, PushAlert, PushClaim, PushCommand, PushDisplay, PushId,
    PushNotification, PushRegistration, PushTarget, replace_push_claim,
};
pub use report::{OpenReports, REPORTS_SLOT, Report, ReportCommand, ReportContext, create_report};
pub use slot::{CanonicalId, ConversationId, SLOTS, slot_of};
pub use tag::{TAG_BYTES_MAX, TAGS_MAX, Tag, TagError};
pub use target::{MessageHeader, PatchSummary, TargetPart};
pub use unread::{UNREAD_BLOCK_SEQS, Unread, UnreadBlock, UnreadItem, UserHash};
pub use unreadable::{UnreadableRanges, UnreadableRangesError};
pub use user::{
    AccountOrigin, AccountState, AccountUpdate, Adder, AddressDigest, BlockListEntry, Cleanup,
    ConversationListEntry, Device, EntryFlags, EntrySummary, IssuerName, ListFlag, ListHead,
    ListIndex, ListStart, ListVersion, NotificationLevel, PushWriteSet, SummaryUpdate,
    UndatedToken, UndatedTokens, UnreadTotal, UnsolicitedCount, User, UserApplyResult, UserCommand,
    UserEvent, UserWriteSet, WakeId, apply_user, avatar_digest, last_activity,
};
pub use webhook::{
    WEBHOOK_SLOT, WEBHOOKS_MAX, Webhook, WebhookCommand, WebhookProgress, Webhooks, apply_webhook,
};
