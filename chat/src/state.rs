//! The state of conversations and users, as it is stored. The rules that change it are in
//! `conversation` and `user`, which this module never imports.

mod conversation;
mod conversation_list;
mod cursor;
mod head;
mod member;
mod progress;
pub(crate) mod undated_tokens;
mod user;

pub use conversation::Conversation;
pub use conversation_list::{
    Adder, ConversationListEntry, EntrySummary, ListHead, ListIndex, ListTarget, ListVersion,
    NotificationLevel, UnreadTotal, UnsolicitedCount, WakeId, last_activity,
};
pub use cursor::{ChannelAuthor, Cursor, MemberHistory, SenderState, UserProgress, UserUnreadable};
pub use head::{
    ChannelHead, ConversationHead, ConversationKind, EncryptionState, HistoryVisibility, Posting,
    Retention, RetentionSpan,
};
pub use member::{Blocks, ChannelMember, Departure, InvitationId, Member, PrivateChange, Role};
pub(crate) use progress::Progress;
pub use progress::{LowestTwo, MemberUnreadable, ReceiptWatermarks, UnreadableByMember};
pub use undated_tokens::{UndatedToken, UndatedTokens};
pub use user::{
    AccountOrigin, AccountState, AddressDigest, BlockListEntry, Cleanup, Device, IssuerName,
    ListStart, User,
};
