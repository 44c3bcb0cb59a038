//! The callers and access rules of the authorisation matrix, and the result expected for each pair.

use super::matrix::Verdict;

/// A kind of caller of the client API, identified by its role or by what is wrong with its
/// credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallerKind {
    /// Created the group, and has a direct conversation with `OtherParty`.
    Owner,
    /// The owner on a second device.
    OwnersOtherDevice,
    /// An admin of the group.
    Admin,
    /// An ordinary member of the group.
    Member,
    /// The member on a second device.
    MembersOtherDevice,
    /// Sent a message to the group and was then removed from it.
    ExMember,
    /// Has a direct conversation with the owner, but is not in the group.
    OtherParty,
    /// Has an account but no conversations.
    UnrelatedUser,
    /// Presents no token.
    Anonymous,
    /// The token of an ended session of the owner.
    Revoked,
    /// An expired token of the owner, signed with the cluster's key.
    Expired,
    /// A token signed with the cluster's key for a device that never existed.
    UnknownDevice,
    /// The owner's claims with algorithm `none` and no signature.
    AlgorithmNone,
    /// The owner's claims, signed with HMAC using the public key as the secret.
    AlgorithmHmac,
    /// The owner's claims with the right key id, signed with another key.
    OtherKey,
    /// Like `OtherKey`, but without a key id.
    NoKeyId,
    /// The unrelated user's token with its user id changed to the owner's.
    AlteredUser,
    /// The expired token with its expiry time extended.
    AlteredExpiry,
    /// A token from another cluster, for a user with the owner's name.
    OtherCluster,
    /// The owner's refresh token, used as an access token.
    RefreshToken,
    /// The owner's token, concatenated with itself.
    Doubled,
}

impl CallerKind {
    /// Every kind of caller.
    pub const ALL: [Self; 21] = [
        Self::Owner,
        Self::OwnersOtherDevice,
        Self::Admin,
        Self::Member,
        Self::MembersOtherDevice,
        Self::ExMember,
        Self::OtherParty,
        Self::UnrelatedUser,
        Self::Anonymous,
        Self::Revoked,
        Self::Expired,
        Self::UnknownDevice,
        Self::AlgorithmNone,
        Self::AlgorithmHmac,
        Self::OtherKey,
        Self::NoKeyId,
        Self::AlteredUser,
        Self::AlteredExpiry,
        Self::OtherCluster,
        Self::RefreshToken,
        Self::Doubled,
    ];

    /// Returns the expected refusal if this caller has no valid session.
    pub fn authentication_failure(self) -> Option<Verdict> {
        match self {
            Self::Owner
            | Self::OwnersOtherDevice
            | Self::Admin
            | Self::Member
            | Self::MembersOtherDevice
            | Self::ExMember
            | Self::OtherParty
            | Self::UnrelatedUser => None,
            Self::Revoked | Self::UnknownDevice => Some(Verdict::refused("session_ended")),
            _ => Some(Verdict::refused("unauthenticated")),
        }
    }

    /// Returns whether the caller is one of the owner's devices.
    pub fn is_owner(self) -> bool {
        matches!(self, Self::Owner | Self::OwnersOtherDevice)
    }

    /// Returns whether the caller is a member of the group.
    pub fn is_member(self) -> bool {
        self.is_owner() || matches!(self, Self::Admin | Self::Member | Self::MembersOtherDevice)
    }

    /// Returns the caller's user id, if it has a valid session.
    pub fn user(self) -> Option<&'static str> {
        match self {
            Self::Owner | Self::OwnersOtherDevice => Some("az-owner"),
            Self::Admin => Some("az-admin"),
            Self::Member | Self::MembersOtherDevice => Some("az-member"),
            Self::ExMember => Some("az-ex"),
            Self::OtherParty => Some("az-party"),
            Self::UnrelatedUser => Some("az-stranger"),
            _ => None,
        }
    }
}

/// Specifies which callers may make a request. String fields are the error code expected on
/// refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessRule {
    /// Allowed with or without a token.
    Public,
    /// Refused with this code, with or without a token.
    AlwaysRefused(&'static str),
    /// Allowed with any valid session.
    Authenticated,
    /// Requires a valid session, and is then refused with this code.
    RefusedAfterAuth(&'static str),
    /// Allowed for members of the group.
    GroupMembers,
    /// Allowed for the group's owner and admins.
    GroupAdmins,
    /// Like `GroupAdmins`, but the owner and admins pass the permission check and are then refused
    /// with this code.
    RefusedForAdmins(&'static str),
    /// Allowed for a channel's owner and admins; its other members get `posting_not_allowed`.
    ChannelPosters,
    /// Allowed only for the group's owner.
    GroupOwner,
    /// Refused for all: members of the group get this code, others `not_a_member`.
    RefusedForMembers(&'static str),
    /// Allowed for the two parties of the direct conversation. Others get this code, as if the
    /// conversation did not exist.
    DirectParties(&'static str),
    /// Allowed for users who share a conversation with the owner.
    OwnersContacts,
    /// Allowed for members of the group, because the asset was sent to that group. Others get this
    /// code.
    Recipients(&'static str),
    /// Allowed only for the owner's devices; others get this code.
    OwnerAccount(&'static str),
}

impl AccessRule {
    /// Returns the expected result of a request by `caller`.
    pub fn expected_for(self, caller: CallerKind) -> Verdict {
        match self {
            Self::Public => return Verdict::Allowed,
            Self::AlwaysRefused(code) => return Verdict::refused(code),
            _ => {}
        }
        if let Some(refusal) = caller.authentication_failure() {
            return refusal;
        }
        let owner = caller.is_owner();
        let member = caller.is_member();
        let refused_unless = |allowed: bool, code: &str| {
            if allowed { Verdict::Allowed } else { Verdict::refused(code) }
        };
        match self {
            Self::Public | Self::Authenticated => Verdict::Allowed,
            Self::AlwaysRefused(code) | Self::RefusedAfterAuth(code) => Verdict::refused(code),
            Self::GroupMembers => refused_unless(member, "not_a_member"),
            Self::Recipients(code) => refused_unless(member, code),
            _ if matches!(
                self,
                Self::GroupAdmins
                    | Self::ChannelPosters
                    | Self::GroupOwner
                    | Self::RefusedForMembers(_)
            ) && !member =>
            {
                Verdict::refused("not_a_member")
            }
            Self::GroupAdmins => {
                refused_unless(owner || caller == CallerKind::Admin, "not_allowed")
            }
            Self::RefusedForAdmins(code) => match Self::GroupAdmins.expected_for(caller) {
                Verdict::Allowed => Verdict::refused(code),
                refusal => refusal,
            },
            Self::ChannelPosters => {
                refused_unless(owner || caller == CallerKind::Admin, "posting_not_allowed")
            }
            Self::GroupOwner => refused_unless(owner, "not_allowed"),
            Self::RefusedForMembers(code) => Verdict::refused(code),
            Self::DirectParties(code) => {
                refused_unless(owner || caller == CallerKind::OtherParty, code)
            }
            Self::OwnersContacts => {
                refused_unless(member || caller == CallerKind::OtherParty, "not_allowed")
            }
            Self::OwnerAccount(code) => refused_unless(owner, code),
        }
    }
}
