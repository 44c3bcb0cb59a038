//! The problem codes, each with its HTTP status, retryability and title.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Defines [`ProblemCode`] from one row per code: variant, wire code, HTTP status, retryable,
/// title.
macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $code:literal, $status:literal, $retryable:literal, $title:literal;)+) => {
        /// The kind of a problem. Codes are part of the protocol: their names and meanings never
        /// change.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum ProblemCode { $($(#[$doc])* $name,)+ }

        impl ProblemCode {
            /// Every code, for documentation and tests.
            pub const ALL: &[ProblemCode] = &[$(ProblemCode::$name,)+];

            /// Returns the wire code, in snake case.
            pub const fn as_str(self) -> &'static str {
                match self { $(ProblemCode::$name => $code,)+ }
            }

            /// Returns the HTTP status.
            pub const fn status(self) -> u16 {
                match self { $(ProblemCode::$name => $status,)+ }
            }

            /// Returns whether the same request can succeed if it is retried later.
            pub const fn retryable(self) -> bool {
                match self { $(ProblemCode::$name => $retryable,)+ }
            }

            /// Returns a short summary that is the same for every occurrence.
            pub const fn title(self) -> &'static str {
                match self { $(ProblemCode::$name => $title,)+ }
            }

            /// Parses a wire code. Returns `None` if it is unknown.
            pub fn from_code(code: &str) -> Option<ProblemCode> {
                match code { $($code => Some(ProblemCode::$name),)+ _ => None }
            }
        }
    };
}

codes! {
    /// The request is malformed; `field` names the invalid field.
    InvalidRequest = "invalid_request", 400, false, "The request is not valid";
    /// The access token is missing, expired, or was not issued for this cluster.
    Unauthenticated = "unauthenticated", 401, false, "A valid access token is required";
    /// The user id or the password is wrong. The response does not reveal which.
    WrongCredentials = "wrong_credentials", 401, false, "User or password is wrong";
    /// The session was ended, by this device or from elsewhere.
    SessionEnded = "session_ended", 401, false, "The session has ended";
    /// The refresh token was already used or never issued.
    StaleRefresh = "stale_refresh", 401, false, "The refresh token is no longer valid";
    /// The caller is not, or no longer, a member of the conversation.
    NotAMember = "not_a_member", 403, false, "Not a member of this conversation";
    /// The caller's role does not permit the operation.
    NotAllowed = "not_allowed", 403, false, "Not allowed";
    /// The caller is a member of the channel, but neither an owner nor an admin.
    PostingNotAllowed = "posting_not_allowed", 403, false, "Only owners and admins may post in this channel";
    /// The creator of the invitation is no longer allowed to add members to the group.
    InviterNotAllowed = "inviter_not_allowed", 403, false, "The inviter is no longer allowed to invite";
    /// The message refers to an asset that its sender may not read.
    AssetNotAccessible = "asset_not_accessible", 403, false, "The asset is not accessible";
    /// The account is suspended.
    Suspended = "suspended", 403, false, "The account is suspended";
    /// The API key does not have the scope that the route requires.
    InsufficientScope = "insufficient_scope", 403, false, "The API key lacks the required scope";
    /// The other user has blocked the caller.
    Blocked = "blocked", 403, false, "Blocked by this user";
    /// The user is banned from the group.
    Banned = "banned", 403, false, "Banned from this group";
    /// The user left the group, and other users cannot add them again.
    LeftGroup = "left_group", 403, false, "The user has left this group";
    /// A policy of the cluster does not permit the action.
    PolicyDenied = "policy_denied", 403, false, "The cluster's policy does not allow this";
    /// There is no such conversation or group.
    NoSuchConversation = "no_such_conversation", 404, false, "No such conversation";
    /// There is no such user.
    NoSuchUser = "no_such_user", 404, false, "No such user";
    /// The user has no such device.
    NoSuchDevice = "no_such_device", 404, false, "No such device";
    /// The message does not exist or is not visible to the caller.
    NoSuchMessage = "no_such_message", 404, false, "No such message";
    /// The caller has no push registration with this id.
    NoSuchRegistration = "no_such_registration", 404, false, "No such registration";
    /// The invitation was not issued by this cluster.
    NoSuchInvitation = "no_such_invitation", 404, false, "No such invitation";
    /// The resource does not exist.
    NotFound = "not_found", 404, false, "Not found";
    /// The path exists but does not support this HTTP method.
    MethodNotAllowed = "method_not_allowed", 405, false, "The method is not allowed here";
    /// A user or group of this name exists.
    NameTaken = "name_taken", 409, false, "The name is taken";
    /// The order number leaves a gap; `expected` is the next order number that the server accepts.
    /// The client must resend from that number, because retrying this message alone cannot succeed.
    OutOfOrder = "out_of_order", 409, false, "The order number leaves a gap";
    /// The send's `predecessor` is not the device's last stored message; `expected` is the
    /// fingerprint of that message.
    WrongPredecessor = "wrong_predecessor", 409, false, "The predecessor is not the device's last message";
    /// The order number or id was already used with different content.
    Conflict = "conflict", 409, false, "The id or order number is already in use";
    /// The cluster's current state does not permit the operation; the detail says what to do first.
    ClusterRefused = "cluster_refused", 409, false, "The cluster's state does not allow this operation";
    /// The confirmed or awaited seq is beyond the conversation's last seq, which is `expected`.
    BeyondEnd = "beyond_end", 409, false, "Beyond the end of the conversation";
    /// Several devices used this message id in the conversation. Use the canonical id instead.
    AmbiguousId = "ambiguous_id", 409, false, "Several messages have this id";
    /// The message was deleted for all members.
    MessageDeleted = "message_deleted", 409, false, "The message was deleted";
    /// The upload must resume at a different offset, which is `expected`.
    OffsetMismatch = "offset_mismatch", 409, false, "The upload offset does not match";
    /// The conversation is end-to-end encrypted and does not accept plaintext.
    EncryptedOnly = "encrypted_only", 409, false, "The conversation accepts only encrypted messages";
    /// End-to-end encryption has not been enabled in the conversation.
    NotEncrypted = "not_encrypted", 404, false, "The conversation is not encrypted";
    /// The conversation's keys have changed; `expected` is the current epoch.
    StaleEpoch = "stale_epoch", 409, false, "The keys have changed";
    /// A member was removed, so a handshake must rotate the keys before the next message.
    RekeyDue = "rekey_due", 409, false, "The keys must be rotated first";
    /// The sender of a handshake may not know that a member was removed. The sender must first
    /// catch up to the conversation's change with the number `expected`.
    StaleMembers = "stale_members", 409, false, "The members have changed";
    /// The message is older than the conversation's retention period.
    MessageExpired = "message_expired", 410, false, "The message has expired";
    /// The invitation has expired and a new one is needed.
    InvitationExpired = "invitation_expired", 410, false, "The invitation has expired";
    /// The event feed no longer keeps the events after the cursor.
    CursorExpired = "cursor_expired", 410, false, "The cursor has expired";
    /// The account was deleted.
    UserDeleted = "user_deleted", 410, false, "The user was deleted";
    /// The invitation was revoked and a new one is needed.
    InvitationRevoked = "invitation_revoked", 410, false, "The invitation was revoked";
    /// The protocol version is not supported.
    UnsupportedVersion = "unsupported_version", 412, false, "The protocol version is not supported";
    /// A part of the request exceeds its size limit, which is `expected`.
    TooLarge = "too_large", 413, false, "Too large";
    /// A frame exceeds the size limit, which is `expected`. The connection is closed.
    FrameTooLarge = "frame_too_large", 413, false, "The frame is too large";
    /// The media type of the request body is not supported.
    UnsupportedMediaType = "unsupported_media_type", 415, false, "The media type is not supported";
    /// The requested byte range is entirely outside the asset.
    RangeNotSatisfiable = "range_not_satisfiable", 416, false, "The range is not satisfiable";
    /// The message exceeds the attachment limit, which is `expected`.
    TooManyAttachments = "too_many_attachments", 422, false, "Too many attachments";
    /// The group would exceed the member limit, which is `expected`.
    TooManyMembers = "too_many_members", 422, false, "Too many members";
    /// The user has reached the limit on push registrations, which is `expected`.
    TooManyRegistrations = "too_many_registrations", 422, false, "Too many registrations";
    /// The user has reached the conversation limit, which is `expected`.
    TooManyConversations = "too_many_conversations", 422, false, "Too many conversations";
    /// The message has reached the limit on users who react to it. `expected` holds the limit.
    TooManyReactions = "too_many_reactions", 422, false, "Too many reactions";
    /// The message has reached the edit limit, which is `expected`.
    TooManyEdits = "too_many_edits", 422, false, "Too many edits";
    /// The conversation has reached the limit on pinned messages, which is `expected`. Unpin one first.
    TooManyPins = "too_many_pins", 422, false, "Too many pinned messages";
    /// The message exceeds the mention limit, which is `expected`.
    TooManyMentions = "too_many_mentions", 422, false, "Too many mentions";
    /// The user has reached the limit on blocked users. The `expected` field gives the limit.
    TooManyBlocks = "too_many_blocks", 422, false, "Too many blocked users";
    /// The user has reached the limit on open reports. The `expected` field gives the limit.
    TooManyReports = "too_many_reports", 422, false, "Too many open reports";
    /// The inviter has reached the limit on revoked invitations to one group. `expected` holds the
    /// limit.
    TooManyRevocations = "too_many_revocations", 422, false, "Too many revoked invitations";
    /// The asset has reached the limit on conversations that it is shared with, which is
    /// `expected`.
    TooManyGrants = "too_many_grants", 422, false, "The asset is shared with too many conversations";
    /// The user would exceed the storage quota, which is `expected`, in bytes.
    QuotaExceeded = "quota_exceeded", 422, false, "The storage quota is exceeded";
    /// Either the node is not configured for this kind of push target, or it is not allowed to
    /// connect to the push target or to the page of a link preview.
    TargetNotAllowed = "target_not_allowed", 422, false, "The push target is not allowed";
    /// The application's before-send hook rejected the request.
    MessageRejected = "message_rejected", 422, false, "The message was rejected";
    /// A line of an import cannot be stored; `line` is its 1-based number. The lines before it were
    /// stored.
    InvalidLine = "invalid_line", 422, false, "A line cannot be imported";
    /// An upload chunk does not match its checksum and was discarded.
    ChecksumMismatch = "checksum_mismatch", 460, false, "The checksum does not match";
    /// The page limit is outside the range 1 to 100.
    LimitOutOfRange = "limit_out_of_range", 400, false, "The limit is out of range";
    /// The frame is malformed or not allowed at this point. The connection is closed.
    BadFrame = "bad_frame", 400, false, "Not a valid frame";
    /// The caller has exceeded a rate limit.
    RateLimited = "rate_limited", 429, true, "Too many requests";
    /// The node is at capacity or low on disk space. The request had no effect.
    Overloaded = "overloaded", 503, true, "The node is overloaded";
    /// The node cannot reach a quorum right now. The request had no effect.
    Unavailable = "unavailable", 503, true, "Temporarily unavailable";
    /// The request may or may not have taken effect. Retrying with the same ids is safe.
    UnknownOutcome = "unknown_outcome", 504, true, "The outcome is unknown";
    /// An unexpected failure in the server, such as a failed disk read or a bug.
    Internal = "internal", 500, false, "Internal error";
}

impl ProblemCode {
    /// Returns whether the request may have taken effect despite the error.
    pub const fn is_unknown(self) -> bool {
        matches!(self, ProblemCode::UnknownOutcome)
    }

    /// Returns the URI of the problem type (RFC 9457 `type`).
    pub fn uri(self) -> String {
        format!("urn:synod:problem:{}", self.as_str())
    }
}

impl fmt::Display for ProblemCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_round_trips_and_has_an_error_status() {
        for code in ProblemCode::ALL {
            assert_eq!(ProblemCode::from_code(code.as_str()), Some(*code));
            assert!((400..600).contains(&code.status()), "{code}");
            assert!(code.as_str().bytes().all(|b| b.is_ascii_lowercase() || b == b'_'), "{code}");
        }
    }

    #[test]
    fn protocol_doc_lists_exactly_the_defined_codes() {
        let page = include_str!("../../../docs/reference/protocol.md");
        let (_, section) = page
            .split_once("## Problem codes")
            .expect("docs/reference/protocol.md has a section on problem codes");
        let section = section.split("\n## ").next().unwrap_or(section);
        let rows: Vec<&str> = section.lines().filter(|line| line.starts_with("| `")).collect();
        for code in ProblemCode::ALL {
            let retryable = if code.retryable() { "yes" } else { "no" };
            let row = format!("| `{code}` | {} | {retryable} | ", code.status());
            let found = rows.iter().filter(|line| line.starts_with(&row)).count();
            assert_eq!(found, 1, "docs/reference/protocol.md needs a row that starts with {row}");
        }
        assert_eq!(
            rows.len(),
            ProblemCode::ALL.len(),
            "docs/reference/protocol.md lists an undefined code"
        );
    }

    #[test]
    fn only_transient_errors_are_retryable() {
        for code in ProblemCode::ALL {
            assert!(
                !code.is_unknown() || code.retryable(),
                "{code}: an unknown outcome must be retryable"
            );
            assert!(!code.retryable() || matches!(code.status(), 429 | 503 | 504), "{code}");
        }
    }
}
