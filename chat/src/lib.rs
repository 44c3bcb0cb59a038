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
//! The types (`state`, `command`, `event`, `message`, `change`) import no rules. The rules
//! (`conversation`, `user`) import the types.
//!
//! # One message
//!
//! Replicas agree only on the order of commands, so every rule that depends on a conversation's
//! state is decided here, after the commit. `send` in `conversation/send.rs` checks whether the
//! message is a retry (`find_duplicate`), whether the sender is a member, whether the recipient has
//! blocked the sender, and whether the message is the next one in its device's own numbering. If a
//! command breaks a rule, its outcome is a *refusal*. Otherwise `accept` gives the message its
//! *seq*, the next sequence number of the conversation. It also extends the *hash chain*, a running
//! hash over the conversation's messages that lets clients detect a rewritten history.
//!
//! Size limits are in `size.rs`, channels in `conversation/channel.rs`, storage accounting in
//! `conversation/usage.rs`, and account deletion in `user/cleanup.rs`. `key_backup.rs` stores
//! opaque entries, which the clients encrypt and restore. The modules called `migration` hold the
//! rules that only the data of earlier releases needs.
//!
//! # Invariants
//!
//! The invariants below are asserted in the code and tested in `tests/`:
//!
//! 1. Seqs have no gaps: an accepted message gets `last_seq + 1`, and nothing else consumes a seq.
//! 2. Each `(device, message id)` is stored once, and a device's messages are stored in the order
//!    in which the device sent them.
//! 3. Membership is checked when a command is applied, not when it is proposed.
//! 4. A *cursor* is the position up to which messages were delivered or read. It only moves
//!    forward, and never beyond the last message.
//! 5. Time never goes backwards within a conversation.
//! 6. Every message extends a hash chain that covers all earlier messages.
//! 7. *Changes*, such as edits, deletions and reactions, are numbered separately from messages, and
//!    also without gaps. A message's *patch*, which is stored beside the original, is the result of
//!    applying that message's changes in the order of their numbers.
//! 8. The keys of an encrypted conversation change by one MLS handshake message at a time, and no
//!    message is stored that a removed member could decrypt.
//! 9. Expired content is permanently erased from every row; seqs and the chain are unaffected.

mod asset;
mod chain;
mod change;
mod command;
mod conversation;
mod custom;
mod digest;
mod event;
mod feed;
mod fingerprint;
mod hex;
mod id;
mod installation;
mod key_backup;
pub mod limits;
mod message;
pub mod migration;
mod mls;
mod name;
mod number;
mod outcome;
mod permission;
mod push;
mod report;
mod sha256;
mod size;
mod slot;
mod state;
mod tag;
mod target;
mod unread;
mod unreadable;
mod usage;
mod user;
mod webhook;

pub use asset::{
    Asset, AssetApplyResult, AssetCharge, AssetCommand, AssetId, Holder, StorageCommand,
    StorageUsage, apply_asset, apply_storage, apply_usage_report, raise_grant_epoch,
};
pub use change::{
    Change, ChangeDedupRecord, ChangeKind, ChangeMessage, ChangeWriteSet, MessageEdit, MessageOp,
    MessagePatch, MessageWithPatch, MetadataEdit, Reaction,
};
pub use command::{
    AccountUpdate, CleanupCommand, Command, GroupSettings, ListFlag, PrefetchedRows,
    SendDedupRecord, SendMessage, SummaryUpdate, UserCommand,
};
pub use conversation::{
    ConversationView, MEMBERS_WITHOUT_SUMMARY_MAX, ReceiptSummary, SeqHistogram, apply,
    missing_target_part, successors,
};
pub use custom::{CustomData, CustomDataError};
pub use digest::{Chain, Digest, Salt, avatar_digest};
pub use event::{
    ApplyResult, EntryFlags, Event, ExpiryWriteSet, MemberDeparture, OutboxOp, PushWriteSet,
    UserApplyResult, UserEvent, UserWriteSet, WriteSet,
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
pub use permission::{Permission, Permissions, RolePermissions};
pub use push::{
    DeadLetter, PushAddress, PushAlert, PushClaim, PushCommand, PushDisplay, PushId,
    PushNotification, PushRegistration, PushTarget, replace_push_claim,
};
pub use report::{OpenReports, REPORTS_SLOT, Report, ReportCommand, ReportContext, create_report};
pub use slot::{CanonicalId, ConversationId, SLOTS, slot_of};
pub use state::{
    AccountOrigin, AccountState, Adder, AddressDigest, BlockListEntry, Blocks, ChannelAuthor,
    ChannelHead, ChannelMember, Cleanup, Conversation, ConversationHead, ConversationKind,
    ConversationListEntry, Cursor, Departure, Device, EncryptionState, EntrySummary,
    HistoryVisibility, InvitationId, IssuerName, ListHead, ListIndex, ListStart, ListTarget,
    ListVersion, LowestTwo, Member, MemberHistory, MemberUnreadable, NotificationLevel, Posting,
    PrivateChange, ReceiptWatermarks, Retention, RetentionSpan, Role, SenderState, UndatedToken,
    UndatedTokens, UnreadTotal, UnreadableByMember, UnsolicitedCount, User, UserProgress,
    UserUnreadable, WakeId, last_activity,
};
pub use tag::{TAG_BYTES_MAX, TAGS_MAX, Tag, TagError};
pub use target::{MessageHeader, PatchSummary, TargetPart};
pub use unread::{UNREAD_BLOCK_SEQS, Unread, UnreadBlock, UnreadItem, UserHash};
pub use unreadable::{UnreadableRanges, UnreadableRangesError};
pub use usage::{Usage, UsageReport};
pub use user::apply_user;
pub use webhook::{
    WEBHOOK_SLOT, WEBHOOKS_MAX, Webhook, WebhookCommand, WebhookProgress, Webhooks, apply_webhook,
};
