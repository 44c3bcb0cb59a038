//! Size and count limits for conversations, users and assets, each with its rationale. A command
//! that exceeds a limit is refused with a documented code; input is never silently truncated.

/// Maximum size of a message's text. Generous for written text, yet small enough that a log entry
/// with a few hundred messages fits in one Raft append message.
pub const TEXT_BYTES_MAX: usize = 64 * 1024;

/// Maximum size of the custom data of a message, user or group, as JSON text.
pub const CUSTOM_BYTES_MAX: usize = 8 * 1024;

/// Maximum nesting of custom data. It is embedded in responses, and common JSON parsers refuse
/// documents that are deeper than 64 levels.
pub const CUSTOM_DEPTH_MAX: usize = 48;

/// Maximum size of an MLS handshake. The largest handshake adds 255 devices to a group that has
/// only one device so far.
///
/// In measurements, the commit, welcome and ratchet tree grew by about 290, 340 and 265 bytes per
/// device, plus a user id in each. If user ids are longer than 190 bytes, fewer devices fit.
pub const HANDSHAKE_BYTES_MAX: usize = 384 * 1024;

/// Maximum number of members of an encrypted group. Each device is a leaf of the ratchet tree,
/// which every new device downloads in full.
pub const ENCRYPTED_MEMBERS_MAX: usize = 256;

/// Number of recent epochs whose messages are accepted, to allow for messages in flight during a
/// rekey. Clients retain the keys for the same number of epochs.
pub const EPOCHS_ACCEPTED: u64 = 4;

/// The maximum number of ranges in a set of [unreadable messages](crate::UnreadableRanges).
pub const UNREADABLE_RANGES_MAX: usize = 32;

/// Maximum size of a device's MLS key package. A few hundred bytes suffice with the longest names;
/// the rest is for extensions.
pub const KEY_PACKAGE_BYTES_MAX: usize = 2048;

/// Maximum length of the id of a key backup's entry. It is part of a storage key.
pub const BACKUP_ID_BYTES_MAX: usize = 160;

/// Maximum number of a key backup's entries that one command writes or one page holds.
pub const BACKUP_BATCH_ENTRIES_MAX: usize = 500;

/// Maximum size of the data that one command stores in a key backup. It is large enough for the
/// largest message to fit.
pub const BACKUP_BATCH_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of members of a group. Bounds the cost of a confirmation, which may scan all
/// members.
pub const MEMBERS_MAX: usize = 1024;

/// Maximum number of ordinary members in a channel. A channel can also have up to [`MEMBERS_MAX`]
/// owners and admins.
///
/// The limit bounds the number of conversation list updates and notifications that one channel
/// causes.
pub const CHANNEL_MEMBERS_MAX: usize = 100_000;

/// Maximum number of users that one command adds to a channel, or purges from a deleted one. Each
/// costs a few rows.
pub const CHANNEL_BATCH_MAX: usize = 1000;

/// Maximum number of devices per user. Each device adds two rows, a cursor and a sender state, to
/// every conversation it takes part in.
pub const DEVICES_MAX: usize = 10;

/// A connected device's stored last-seen time is at most this many milliseconds old.
pub const LAST_SEEN_AGE_MAX_MS: u64 = 10 * 60 * 1000;

/// Maximum number of sign-in addresses that are remembered for a user. It is higher than the number
/// of devices that a user can have.
pub const KNOWN_ADDRESSES_MAX: usize = 16;

/// Maximum length of a user or group id: that of an OpenID Connect subject (Core 1.0, section 2).
pub const ID_BYTES_MAX: usize = 255;

/// Maximum length of a user or group id that a person chooses.
pub const CHOSEN_ID_BYTES_MAX: usize = 64;

/// Maximum length of a client-chosen message id. The id is part of a storage key, so it must be
/// short. The limit is still twice what any UUID or ULID needs.
pub const MESSAGE_ID_BYTES_MAX: usize = 128;

/// Maximum number of attachments per message, enough for a photo album.
pub const ATTACHMENTS_MAX: usize = 32;

/// Maximum length of a file name, as in common file systems.
pub const FILE_NAME_BYTES_MAX: usize = 255;

/// Upper bound on one attachment: its URI, name and media type, and 32 bytes for its id and size.
pub const ATTACHMENT_BYTES_MAX: usize =
    URI_BYTES_MAX + FILE_NAME_BYTES_MAX + MEDIA_TYPE_BYTES_MAX + 32;

/// Maximum number of mentions per message. Mentioning more users amounts to addressing the whole
/// group.
pub const MENTIONS_MAX: usize = 64;

/// Maximum number of pinned messages in a conversation. Their seqs are stored in the conversation's
/// head, which must stay small because it is rewritten for every message.
pub const PINS_MAX: usize = 50;

/// Maximum length of a link preview's URL, in bytes.
pub const PREVIEW_URL_BYTES_MAX: usize = 2048;
/// Maximum length of a link preview's title, and of its description, in bytes.
pub const PREVIEW_TEXT_BYTES_MAX: usize = 512;
/// Maximum size of a link preview's image. It is stored in the message, so it is only a thumbnail.
pub const PREVIEW_IMAGE_BYTES_MAX: usize = 8 << 10;

/// Maximum number of edits per message. Each edit is retained until the message is deleted, and the
/// change numbers of all edits must fit in one row.
pub const EDITS_MAX: usize = 64;

/// Longest finite retention period: ten years.
pub const RETENTION_SECONDS_MAX: u64 = 10 * 366 * 24 * 3600;

/// Maximum number of messages that one command expires.
///
/// The command reads all of these messages, which briefly takes up to 16 MiB (48 MiB if all are
/// handshakes). This delays other messages no longer than a large log entry does.
pub const EXPIRE_MAX: u64 = 128;

/// Maximum size of a reaction. The longest standard emoji (Unicode TS 51) has 35 bytes.
pub const REACTION_BYTES_MAX: usize = 64;

/// Maximum number of users who react to one message. All reactions share one row, which is sent to
/// every reader of the message.
pub const REACTIONS_MAX: usize = 256;

/// Maximum length of an attachment URI or push URL. Asset paths are much shorter, and external URIs
/// must fit in an HTTP request line.
pub const URI_BYTES_MAX: usize = 1024;

/// Maximum size of a user's avatar image.
pub const AVATAR_BYTES_MAX: usize = 64 << 10;

/// Maximum length of the display name of a group, user or device, which is shown on one line.
pub const NAME_BYTES_MAX: usize = 256;

/// Maximum length of the client's timestamp string: enough for any time format, but not for free
/// text.
pub const CLIENT_TIMESTAMP_BYTES_MAX: usize = 128;

/// Maximum length of a stored password hash. An encoded Argon2 hash takes about 100 bytes.
pub const PASSWORD_HASH_BYTES_MAX: usize = 512;

/// The highest unread count of one conversation.
pub const UNREAD_MAX: u64 = 1000;

/// Maximum number of conversations in a sign-in command. For each of them, the command gives the
/// seq at which the new device starts.
///
/// Replicas check this limit when they apply a stored log, so it must never be lowered.
pub const START_SEQS_MAX: usize = 11_000;

/// The period over which the limits on unsolicited conversations are counted: one day, in
/// milliseconds. A conversation is unsolicited if another user added the user to it.
pub const UNSOLICITED_PERIOD_MS: u64 = 24 * 60 * 60 * 1000;

/// Maximum number of groups that other users can add a user to within `UNSOLICITED_PERIOD_MS`.
///
/// A limit is needed because one account can create any number of groups. No real user joins this
/// many.
pub const UNSOLICITED_GROUPS_MAX: u64 = 2_500;

/// Maximum number of groups that any one other user can add a user to within
/// `UNSOLICITED_PERIOD_MS`. These groups also count towards [`UNSOLICITED_GROUPS_MAX`].
pub const UNSOLICITED_GROUPS_PER_ADDER_MAX: u64 = 1_000;

/// Maximum number of channels in a user's conversation list that were added by any one other user.
///
/// Every request for a conversation list looks up all the channels in it. This limit therefore
/// bounds how much one user can slow down another user's list requests.
pub const CHANNELS_PER_ADDER_MAX: usize = 64;

/// Maximum number of direct conversations that other users can start with a user within
/// `UNSOLICITED_PERIOD_MS`.
///
/// A high limit is safe, because an abuser needs a separate account for each conversation. A high
/// limit is also necessary, because an account such as a support desk is contacted by many users.
pub const UNSOLICITED_DIRECT_MAX: u64 = 50_000;

/// Maximum number of users that one user blocks. The whole list is returned in one response.
pub const BLOCKS_MAX: usize = 1000;

/// Maximum number of revoked, unexpired invitations per group and inviter. They share one row.
pub const REVOKED_INVITATIONS_MAX: usize = 1000;

/// Maximum number of open moderation reports that one user has filed. A report is open until a
/// moderator deletes it. Each report may contain a message of the maximum size.
pub const OPEN_REPORTS_MAX: usize = 250;

/// Maximum length of the reason for a report: a few paragraphs.
pub const REPORT_REASON_BYTES_MAX: usize = 4096;

/// Maximum number of push registrations per user, for their devices and a few webhooks.
pub const REGISTRATIONS_MAX: usize = 10;

/// Maximum length of an APNs or FCM device token. Real tokens have at most a few hundred bytes.
pub const PUSH_TOKEN_BYTES_MAX: usize = 1024;

/// Maximum number of unsent push notifications per registration. Messages beyond the limit are
/// later coalesced into one notification per conversation.
pub const NOTIFICATIONS_OUTSTANDING_MAX: u64 = 64;

/// Number of push notifications per registration that are retained for replay, at about 50 bytes
/// each.
pub const NOTIFICATIONS_RETAINED: usize = 128;

/// For each push registration, the number of conversations whose notification is remembered so that
/// it can be withdrawn later. Each takes about 25 bytes.
pub const ALERTS_MAX: usize = 64;

/// Number of dead letters (push notifications that could not be delivered) retained per
/// registration. Nobody would inspect more than this one by one.
pub const DEAD_LETTERS_MAX: usize = 32;

/// Maximum length of the failure reason stored with a dead letter.
pub const REASON_BYTES_MAX: usize = 256;

/// Maximum number of conversations that an asset can be granted to. To share it in more, a client
/// must upload it again.
///
/// At this limit the asset's record takes 16 KiB, and the record is rewritten for each grant.
pub const GRANTS_MAX: usize = 1024;

/// Maximum number of holders (nodes or object store) recorded per asset. This is more than the
/// number of replicas of any shard, even if its former replicas are counted.
pub const HOLDERS_MAX: usize = 64;

/// Maximum length of a declared media type, enough for any registered type with its parameters.
pub const MEDIA_TYPE_BYTES_MAX: usize = 256;

/// Minimum quota charge per asset: one disk block. Because even a tiny asset costs this much, the
/// quota also bounds the number of assets.
pub const CHARGE_BYTES_MIN: u64 = 4096;
/// The quota charge for the rows of one message, change or membership, besides any content.
pub const ROW_OVERHEAD_BYTES: u64 = 256;
/// The quota charge for creating a group, besides its memberships and custom data.
pub const GROUP_OVERHEAD_BYTES: u64 = 4 << 10;
/// A user's storage usage in a conversation must change by at least this many bytes before it is
/// reported to the user's shard.
pub const USAGE_STEP_BYTES_MIN: u64 = 4 << 10;
/// If a user's storage usage in a conversation changes by at least this many bytes, it is always
/// reported to the user's shard.
pub const USAGE_STEP_BYTES_MAX: u64 = 1 << 20;

/// Upper bound on all client-chosen data of one message other than a handshake. Frame and log entry
/// limits are derived from this and [`HANDSHAKE_BYTES_MAX`].
pub const MESSAGE_BYTES_MAX: usize = 160 * 1024;

/// Maximum number of signed-out devices that a user's [`Cleanup`](crate::Cleanup) lists.
///
/// If more devices are signed out, the oldest are dropped from the list. The cleanup still removes
/// their rows, but it does not first wait for their in-flight commands.
pub const ENDED_DEVICES_MAX: usize = 64;

const _: () = assert!(
    TEXT_BYTES_MAX
        + ATTACHMENTS_MAX * ATTACHMENT_BYTES_MAX
        + CUSTOM_BYTES_MAX
        + PREVIEW_URL_BYTES_MAX
        + 2 * PREVIEW_TEXT_BYTES_MAX
        + PREVIEW_IMAGE_BYTES_MAX
        + CLIENT_TIMESTAMP_BYTES_MAX
        + MESSAGE_ID_BYTES_MAX
        + (MENTIONS_MAX + 2) * ID_BYTES_MAX
        <= MESSAGE_BYTES_MAX,
    "a message at all its limits must fit the message limit"
);
const _: () = assert!(
    MEMBERS_MAX * (ID_BYTES_MAX + 4) <= HANDSHAKE_BYTES_MAX,
    "the creation of the largest group must be no larger than the largest handshake"
);
const _: () = assert!(
    TEXT_BYTES_MAX + REACTIONS_MAX * (REACTION_BYTES_MAX + ID_BYTES_MAX + 16) + EDITS_MAX * 10
        <= MESSAGE_BYTES_MAX,
    "a patch must be no larger than the largest message"
);
const _: () = assert!(
    NOTIFICATIONS_OUTSTANDING_MAX <= NOTIFICATIONS_RETAINED as u64,
    "outstanding notifications must be retained"
);
const _: () = assert!(
    CHANNEL_BATCH_MAX < MEMBERS_MAX,
    "the creation of a channel must be no larger than that of the largest group"
);
const _: () = assert!(
    MESSAGE_BYTES_MAX < BACKUP_BATCH_BYTES_MAX
        && BACKUP_BATCH_BYTES_MAX + BACKUP_BATCH_ENTRIES_MAX * (BACKUP_ID_BYTES_MAX + 16)
            <= HANDSHAKE_BYTES_MAX,
    "an update of a key backup must hold any message, and be no larger than the largest handshake"
);
const _: () = assert!(MEMBERS_MAX >= 2, "a direct conversation has two members");
const _: () = assert!(DEVICES_MAX >= 1, "a user needs a device to send messages");

#[cfg(test)]
mod tests;
