//! The four outcomes of a command. The state machines always produce one of them. A fifth result,
//! *unknown*, exists only outside this crate, where a response can be lost.

use std::fmt;

use crate::number::{ChangeNumber, Epoch, OrderNumber, Seq, Timestamp};
use crate::permission::Permissions;

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command took effect.
    Accepted(CommitInfo),
    /// The command had already taken effect. Carries the result of the first attempt.
    Duplicate(CommitInfo),
    /// The command was refused and nothing was written.
    Refused(Refusal),
    /// The command reuses an id or an order number, but has different content than the earlier
    /// command. Nothing was written, and retrying will not help.
    Conflict(Conflict),
}

/// The seq, time and other values assigned to an accepted command. Fields that do not apply to the
/// command are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitInfo {
    /// The seq of the message that was sent, changed or confirmed; otherwise the conversation's
    /// last seq.
    pub seq: Seq,
    /// When it was accepted.
    pub at: Timestamp,
    /// For a message: its sender order, which the state machine assigns if the sender gave none.
    /// For a push command: the number of a push notification.
    pub order: OrderNumber,
    /// For a confirmation, this is the device's delivery cursor.
    ///
    /// For a message, it is the message's seq if the sender is the only member, because the message
    /// then counts as delivered at once.
    pub delivered: Seq,
    /// Like `delivered`, for the read cursor.
    pub read: Seq,
    /// If the command changed a message, the number of that change. If the command confirmed
    /// changes, the device's change cursor.
    pub change: ChangeNumber,
}

/// The kind of id that a conflicting command reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// This order number was already used, either by a message with another id, or by one with the
    /// same id but another body.
    OrderUsed,
    /// This message id was already used, by a message with another body or another order number.
    MessageIdUsed,
    /// This change id was used before, for a different operation.
    ChangeIdUsed,
    /// This device id or push registration id is already in use with different data.
    DeviceUsed,
    /// The user's key backup has a different key from the one in the command.
    OtherBackupKey,
}

macro_rules! refusals {
    ($($(#[$doc:meta])* $name:ident $({ $field:ident: $type:ty })? = $code:literal,)+) => {
        /// The reason why a command was refused. Refusals are deterministic, replicated and shown
        /// to the user.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Refusal {
            $($(#[$doc])* $name $({
                /// The number that goes with the refusal, such as the limit that was exceeded, the
                /// expected order number or the last seq.
                $field: $type,
            })?,)+
        }

        impl Refusal {
            /// Returns the stable snake-case code.
            pub fn code(&self) -> &'static str {
                match self {
                    $(Self::$name $({ $field: _ })? => $code,)+
                }
            }

            /// Returns the refusal's numeric argument, such as an expected order, a last seq or a
            /// limit, or 0 if it has none.
            pub fn number(&self) -> u64 {
                match self {
                    $(Self::$name $({ $field })? => 0 $(+ RefusalNumber::number($field))?,)+
                }
            }

            /// Rebuilds a refusal from its code and number. Returns `None` for a code that this
            /// version does not know.
            pub fn from_code(code: &str, number: u64) -> Option<Self> {
                let _ = number;
                match code {
                    $($code => Some(Self::$name $({ $field: RefusalNumber::from_number(number) })?),)+
                    _ => None,
                }
            }

            /// Returns one refusal of each kind, for tables and tests that must be exhaustive. If a
            /// refusal has a numeric field, the field is set to 7.
            pub fn each() -> Vec<Self> {
                vec![$(Self::$name $({ $field: RefusalNumber::from_number(7) })?,)+]
            }
        }
    };
}

refusals! {
    /// The requesting user is not a member of the conversation.
    NotAMember = "not_a_member",
    /// The conversation does not exist.
    NoSuchConversation = "no_such_conversation",
    /// The message's order number skips one or more numbers. The next order number for this device
    /// in this conversation is `expected`.
    OutOfOrder { expected: OrderNumber } = "out_of_order",
    /// A send names the device's previous message in this conversation, but that is not the last
    /// message that the device has sent here. `last` is the [`Fingerprint`](crate::Fingerprint) of
    /// the actual last message.
    WrongPredecessor { last: u64 } = "wrong_predecessor",
    /// The position in the command is beyond the last existing position, which is `last`.
    BeyondEnd { last: Seq } = "beyond_end",
    /// A user or group already has this name.
    NameTaken = "name_taken",
    /// The user's role, or the kind or state of the target, does not permit the operation.
    NotAllowed = "not_allowed",
    /// The backend has not given the user's role in this managed group the `missing` permissions.
    LacksPermission { missing: Permissions } = "lacks_permission",
    /// Only the channel's owners and admins may post in it.
    PostingNotAllowed = "posting_not_allowed",
    /// The last owner cannot leave a channel that has other members but no admin.
    LastOwner = "last_owner",
    /// A value exceeds `limit`, usually a length in bytes.
    TooLarge { limit: u64 } = "too_large",
    /// More than `limit` attachments.
    TooManyAttachments { limit: u64 } = "too_many_attachments",
    /// A group has at most `limit` members.
    TooManyMembers { limit: u64 } = "too_many_members",
    /// A user takes part in at most `limit` conversations.
    TooManyConversations { limit: u64 } = "too_many_conversations",
    /// A user has at most `limit` push registrations.
    TooManyRegistrations { limit: u64 } = "too_many_registrations",
    /// The push registration or dead letter does not exist.
    NoSuchRegistration = "no_such_registration",
    /// The user does not exist.
    NoSuchUser = "no_such_user",
    /// The user, or the other user of the direct conversation, was deleted.
    UserDeleted = "user_deleted",
    /// The user's account is suspended.
    Suspended = "suspended",
    /// The user has no such device.
    NoSuchDevice = "no_such_device",
    /// The refresh token was exchanged for a newer one.
    StaleRefresh = "stale_refresh",
    /// The message does not exist or is not visible to the user.
    NoSuchMessage = "no_such_message",
    /// The message was deleted.
    MessageDeleted = "message_deleted",
    /// The message's retention period has elapsed.
    MessageExpired = "message_expired",
    /// The conversation is encrypted and does not accept plaintext.
    EncryptedOnly = "encrypted_only",
    /// The conversation is not encrypted: it has had no handshake yet.
    NotEncrypted = "not_encrypted",
    /// The epoch is too old or in the future; the current one is `epoch`.
    StaleEpoch { epoch: Epoch } = "stale_epoch",
    /// A member was removed, so a handshake is required before further messages.
    RekeyDue = "rekey_due",
    /// The handshake was created from an outdated member list. Its author must first catch up on
    /// the conversation's changes up to number `change`.
    StaleMembers { change: ChangeNumber } = "stale_members",
    /// At most `limit` users can react to a message.
    TooManyReactions { limit: u64 } = "too_many_reactions",
    /// A message can be edited at most `limit` times.
    TooManyEdits { limit: u64 } = "too_many_edits",
    /// A conversation can have at most `limit` pinned messages.
    TooManyPins { limit: u64 } = "too_many_pins",
    /// A message can mention at most `limit` users.
    TooManyMentions { limit: u64 } = "too_many_mentions",
    /// The asset does not exist or was deleted.
    NoSuchAsset = "no_such_asset",
    /// The user who shares the asset is not allowed to read it.
    AssetNotAccessible = "asset_not_accessible",
    /// An asset can be granted to at most `limit` conversations.
    TooManyGrants { limit: u64 } = "too_many_grants",
    /// The message refers to an asset whose grant is older than the conversation's grant epoch. The
    /// asset must be granted to the conversation again.
    StaleGrant = "stale_grant",
    /// The user's storage quota of `limit` bytes would be exceeded.
    QuotaExceeded { limit: u64 } = "quota_exceeded",
    /// The other user of the direct conversation has blocked the requesting user.
    Blocked = "blocked",
    /// The user to be added is banned from the group.
    Banned = "banned",
    /// The user to be added has left the group, so other users cannot add them.
    LeftGroup = "left_group",
    /// The inviter is no longer allowed to add members.
    InviterNotAllowed = "inviter_not_allowed",
    /// The user was removed from the group after the invitation was created.
    RemovedSinceInvitation = "removed_since_invitation",
    /// The invitation has expired.
    InvitationExpired = "invitation_expired",
    /// The invitation was revoked.
    InvitationRevoked = "invitation_revoked",
    /// Too many invitations are revoked. For each inviter and group, at most `limit` invitations
    /// can be revoked but not yet expired.
    TooManyRevocations { limit: u64 } = "too_many_revocations",
    /// The user has already blocked the maximum number of users, which is `limit`.
    TooManyBlocks { limit: u64 } = "too_many_blocks",
    /// A user has at most `limit` open reports.
    TooManyReports { limit: u64 } = "too_many_reports",
    /// The given receiver is not the other user of this conversation.
    NotTheReceiver = "not_the_receiver",
    /// The conversation id does not match the names in the command.
    WrongConversation = "wrong_conversation",
    /// The user has no key backup.
    NoKeyBackup = "no_key_backup",
}

impl fmt::Display for Refusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number() {
            0 => out.write_str(self.code()),
            number => write!(out, "{} {number}", self.code()),
        }
    }
}

impl Conflict {
    /// Returns the stable snake-case code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::OrderUsed => "order_used",
            Self::MessageIdUsed => "message_id_used",
            Self::ChangeIdUsed => "change_id_used",
            Self::DeviceUsed => "device_used",
            Self::OtherBackupKey => "other_backup_key",
        }
    }

    /// Parses a code. Returns `None` for a code that this version does not know.
    pub fn from_code(code: &str) -> Option<Self> {
        [
            Self::OrderUsed,
            Self::MessageIdUsed,
            Self::ChangeIdUsed,
            Self::DeviceUsed,
            Self::OtherBackupKey,
        ]
        .into_iter()
        .find(|conflict| conflict.code() == code)
    }
}

/// Converts a refusal's argument to and from the plain `u64` of the log encoding.
trait RefusalNumber: Sized {
    fn number(&self) -> u64;
    fn from_number(number: u64) -> Self;
}

impl RefusalNumber for Permissions {
    fn number(&self) -> u64 {
        self.0.into()
    }

    fn from_number(number: u64) -> Self {
        Self(number as u32)
    }
}

impl RefusalNumber for u64 {
    fn number(&self) -> u64 {
        *self
    }

    fn from_number(number: u64) -> Self {
        number
    }
}

macro_rules! numbered {
    ($($name:ident),+) => {
        $(impl RefusalNumber for $name {
            fn number(&self) -> u64 {
                self.0
            }

            fn from_number(number: u64) -> Self {
                Self(number)
            }
        })+
    };
}

numbered!(Seq, OrderNumber, Epoch, ChangeNumber);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_round_trip_through_code_and_number() {
        let all = Refusal::each();
        for refusal in &all {
            assert_eq!(Refusal::from_code(refusal.code(), refusal.number()), Some(*refusal));
        }
        let codes: std::collections::BTreeSet<_> = all.iter().map(Refusal::code).collect();
        assert_eq!(codes.len(), all.len(), "codes are distinct");
        assert_eq!(Refusal::from_code("no_such_code", 0), None);
    }

    #[test]
    fn conflicts_round_trip_through_code() {
        for conflict in [
            Conflict::OrderUsed,
            Conflict::MessageIdUsed,
            Conflict::ChangeIdUsed,
            Conflict::DeviceUsed,
            Conflict::OtherBackupKey,
        ] {
            assert_eq!(Conflict::from_code(conflict.code()), Some(conflict));
        }
        assert_eq!(Conflict::from_code("not_a_member"), None);
    }
}
