//! Replicated cluster settings, on which all nodes must agree. Per-node settings are in each node's
//! config file.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The longest configurable lifetime of an access token.
pub const ACCESS_TOKEN_TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The lowest split size that the setting `shard_split_bytes` accepts, apart from zero, which turns
/// splits off.
pub const SHARD_SPLIT_BYTES_MIN: u64 = 64 << 10;
/// The longest cluster-wide retention period in seconds: ten years.
const RETENTION_SECONDS_MAX: u64 = 3660 * 86_400;

/// Who may perform an action. The application's backend, acting as a user, is allowed under every
/// policy except `Nobody`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Policy {
    /// Every user.
    Anyone,
    /// Only a user who shares a group with the other user. This policy applies only to starting a
    /// direct conversation.
    Contacts,
    /// Only the backend.
    Backend,
    /// Nobody, not even the backend. This policy applies only to turning encryption on, which the
    /// backend cannot do anyway.
    Nobody,
}

/// The replicated settings of a cluster. Missing fields have their defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The lifetime of an access token, which also bounds how long a stolen one can be used.
    pub access_token_ttl: Duration,
    /// For how long a device can still use its refresh token after its last access token has
    /// expired.
    pub refresh_token_ttl: Duration,
    /// How long a node must be unreachable before its replicas are replaced on other nodes.
    pub repair_after: Duration,
    /// How long audit records are kept.
    #[serde(skip_serializing_if = "is_default_audit_retention")]
    pub audit_retention: Duration,
    /// How long the event feed keeps an event.
    #[serde(skip_serializing_if = "is_default_event_retention")]
    pub event_retention: Duration,
    /// Whether anyone may register an account, and users may choose the ids of their groups.
    pub open_registration: bool,
    /// Who may start a direct conversation.
    pub start_direct: Policy,
    /// Who may create a group.
    pub create_group: Policy,
    /// Who may set a conversation's retention period.
    pub set_retention: Policy,
    /// Who may turn on end-to-end encryption in a conversation.
    #[serde(skip_serializing_if = "is_anyone")]
    pub start_encryption: Policy,
    /// Who may set a user's display name and avatar.
    #[serde(skip_serializing_if = "is_anyone")]
    pub set_profile: Policy,
    /// The age at which every message is erased; zero for never.
    pub message_retention: Duration,
    /// The bytes of files and messages that one account may store.
    pub storage_quota_bytes: u64,
    /// Whether the cluster rebalances voters and leaderships automatically.
    #[serde(skip_serializing_if = "is_true")]
    pub rebalance: bool,
    /// The zone whose voters should lead their groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_zone: Option<String>,
    /// The size above which a shard is split. Zero turns off all automatic splits.
    #[serde(skip_serializing_if = "is_default_shard_split_bytes")]
    pub shard_split_bytes: u64,
    /// Whether the feature level is raised automatically some time after all nodes support the next
    /// one.
    #[serde(skip_serializing_if = "is_true")]
    pub upgrade_automatic: bool,
    /// Whether users may find each other by a prefix of an id or a name, and not only by a whole id.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub user_search: bool,
    /// Whether a push notification carries the sender's name, a preview and the badge count.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub push_content: bool,
    /// Whether nodes fetch linked pages, to make previews for senders.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub link_previews: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_true(flag: &bool) -> bool {
    *flag
}

fn is_default_event_retention(retention: &Duration) -> bool {
    *retention == Settings::default().event_retention
}

fn is_default_audit_retention(retention: &Duration) -> bool {
    *retention == Settings::default().audit_retention
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_default_shard_split_bytes(bytes: &u64) -> bool {
    *bytes == Settings::default().shard_split_bytes
}

fn is_anyone(policy: &Policy) -> bool {
    *policy == Policy::Anyone
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            access_token_ttl: Duration::from_secs(60 * 60),
            refresh_token_ttl: Duration::from_secs(90 * 86_400),
            repair_after: Duration::from_secs(10 * 60),
            audit_retention: Duration::from_secs(90 * 86_400),
            event_retention: Duration::from_secs(7 * 86_400),
            open_registration: false,
            start_direct: Policy::Anyone,
            create_group: Policy::Anyone,
            set_retention: Policy::Anyone,
            start_encryption: Policy::Anyone,
            set_profile: Policy::Anyone,
            message_retention: Duration::ZERO,
            storage_quota_bytes: 2 << 30,
            rebalance: true,
            leader_zone: None,
            shard_split_bytes: 4 << 30,
            upgrade_automatic: true,
            user_search: false,
            push_content: false,
            link_previews: false,
        }
    }
}

/// One setting with its new value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    /// See [`Settings::access_token_ttl`]; 10 seconds to 1 day.
    AccessTokenTtl(Duration),
    /// See [`Settings::refresh_token_ttl`]; 1 minute to 366 days.
    RefreshTokenTtl(Duration),
    /// See [`Settings::repair_after`]; 10 seconds to 30 days.
    RepairAfter(Duration),
    /// See [`Settings::audit_retention`]; 1 day to 3,660 days.
    AuditRetention(Duration),
    /// See [`Settings::event_retention`]; 10 seconds to 366 days.
    EventRetention(Duration),
    /// See [`Settings::start_direct`]; not [`Policy::Nobody`].
    StartDirect(Policy),
    /// See [`Settings::create_group`]; [`Policy::Anyone`] or [`Policy::Backend`].
    CreateGroup(Policy),
    /// See [`Settings::set_retention`]; [`Policy::Anyone`] or [`Policy::Backend`].
    SetRetention(Policy),
    /// See [`Settings::message_retention`]; zero, or 10 seconds to 3,660 days.
    MessageRetention(Duration),
    /// See [`Settings::storage_quota_bytes`]; at least 1.
    StorageQuotaBytes(u64),
    /// See [`Settings::open_registration`].
    OpenRegistration(bool),
    /// See [`Settings::rebalance`].
    Rebalance(bool),
    /// See [`Settings::shard_split_bytes`]; zero, or at least [`SHARD_SPLIT_BYTES_MIN`].
    ShardSplitBytes(u64),
    /// See [`Settings::upgrade_automatic`].
    UpgradeAutomatic(bool),
    /// See [`Settings::user_search`].
    UserSearch(bool),
    /// See [`Settings::start_encryption`]; [`Policy::Anyone`] or [`Policy::Nobody`].
    StartEncryption(Policy),
    /// See [`Settings::push_content`].
    PushContent(bool),
    /// See [`Settings::leader_zone`].
    LeaderZone(Option<String>),
    /// See [`Settings::set_profile`]; [`Policy::Anyone`] or [`Policy::Backend`].
    SetProfile(Policy),
    /// See [`Settings::link_previews`].
    LinkPreviews(bool),
}

impl Setting {
    /// Returns the stable name that operators use.
    pub fn name(&self) -> &'static str {
        match self {
            Setting::AccessTokenTtl(_) => "access_token_ttl",
            Setting::RefreshTokenTtl(_) => "refresh_token_ttl",
            Setting::RepairAfter(_) => "repair_after",
            Setting::AuditRetention(_) => "audit_retention",
            Setting::EventRetention(_) => "event_retention",
            Setting::StartDirect(_) => "start_direct",
            Setting::CreateGroup(_) => "create_group",
            Setting::SetRetention(_) => "set_retention",
            Setting::StartEncryption(_) => "start_encryption",
            Setting::SetProfile(_) => "set_profile",
            Setting::MessageRetention(_) => "message_retention",
            Setting::StorageQuotaBytes(_) => "storage_quota_bytes",
            Setting::OpenRegistration(_) => "open_registration",
            Setting::Rebalance(_) => "rebalance",
            Setting::ShardSplitBytes(_) => "shard_split_bytes",
            Setting::UpgradeAutomatic(_) => "upgrade_automatic",
            Setting::UserSearch(_) => "user_search",
            Setting::PushContent(_) => "push_content",
            Setting::LinkPreviews(_) => "link_previews",
            Setting::LeaderZone(_) => "leader_zone",
        }
    }

    /// Returns the allowed range in seconds, if the setting is a duration.
    pub fn seconds_range(&self) -> Option<RangeInclusive<u64>> {
        match self {
            Setting::AccessTokenTtl(_) => Some(10..=ACCESS_TOKEN_TTL_MAX.as_secs()),
            Setting::RefreshTokenTtl(_) => Some(60..=366 * 86_400),
            Setting::RepairAfter(_) => Some(10..=30 * 86_400),
            Setting::AuditRetention(_) => Some(86_400..=RETENTION_SECONDS_MAX),
            Setting::EventRetention(_) => Some(10..=366 * 86_400),
            Setting::MessageRetention(_) => Some(10..=RETENTION_SECONDS_MAX),
            _ => None,
        }
    }

    /// Returns whether the value is within its documented bounds.
    pub fn is_within_bounds(&self) -> bool {
        let bounds = self.seconds_range().map(RangeInclusive::into_inner);
        let within = |time: &Duration| {
            bounds.is_none_or(|(min, max)| {
                (Duration::from_secs(min)..=Duration::from_secs(max)).contains(time)
            })
        };
        match self {
            Setting::AccessTokenTtl(time)
            | Setting::AuditRetention(time)
            | Setting::RefreshTokenTtl(time)
            | Setting::EventRetention(time)
            | Setting::RepairAfter(time) => within(time),
            Setting::MessageRetention(time) => time.is_zero() || within(time),
            Setting::CreateGroup(who) | Setting::SetRetention(who) | Setting::SetProfile(who) => {
                matches!(who, Policy::Anyone | Policy::Backend)
            }
            Setting::StartDirect(who) => *who != Policy::Nobody,
            Setting::StartEncryption(who) => matches!(who, Policy::Anyone | Policy::Nobody),
            Setting::StorageQuotaBytes(bytes) => *bytes >= 1,
            Setting::LeaderZone(zone) => zone.as_deref().is_none_or(crate::is_valid_name),
            Setting::ShardSplitBytes(bytes) => *bytes == 0 || *bytes >= SHARD_SPLIT_BYTES_MIN,
            Setting::OpenRegistration(_)
            | Setting::Rebalance(_)
            | Setting::UserSearch(_)
            | Setting::PushContent(_)
            | Setting::LinkPreviews(_)
            | Setting::UpgradeAutomatic(_) => true,
        }
    }
}

/// Formats as `name=value`, with durations in seconds.
impl fmt::Display for Setting {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}=", self.name())?;
        match self {
            Setting::AccessTokenTtl(time)
            | Setting::RefreshTokenTtl(time)
            | Setting::RepairAfter(time)
            | Setting::AuditRetention(time)
            | Setting::EventRetention(time)
            | Setting::MessageRetention(time) => write!(out, "{}s", time.as_secs()),
            Setting::StartDirect(who)
            | Setting::CreateGroup(who)
            | Setting::SetRetention(who)
            | Setting::SetProfile(who)
            | Setting::StartEncryption(who) => out.write_str(match who {
                Policy::Anyone => "anyone",
                Policy::Contacts => "contacts",
                Policy::Backend => "backend",
                Policy::Nobody => "nobody",
            }),
            Setting::StorageQuotaBytes(bytes) | Setting::ShardSplitBytes(bytes) => {
                write!(out, "{bytes}")
            }
            Setting::OpenRegistration(on)
            | Setting::Rebalance(on)
            | Setting::UserSearch(on)
            | Setting::PushContent(on)
            | Setting::LinkPreviews(on)
            | Setting::UpgradeAutomatic(on) => write!(out, "{on}"),
            Setting::LeaderZone(zone) => out.write_str(zone.as_deref().unwrap_or_default()),
        }
    }
}

impl Settings {
    /// Returns how long a device may be inactive before its session expires.
    ///
    /// This is the sum of the lifetimes of the access token and the refresh token, because a device
    /// has no reason to refresh while its access token is valid.
    pub fn session_idle_timeout(&self) -> Duration {
        self.access_token_ttl + self.refresh_token_ttl
    }

    /// Changes one setting.
    ///
    /// # Panics
    /// If the value is out of bounds.
    pub fn change(&mut self, setting: Setting) {
        assert!(setting.is_within_bounds(), "bounds are checked before a setting is changed");
        match setting {
            Setting::AccessTokenTtl(ttl) => self.access_token_ttl = ttl,
            Setting::RefreshTokenTtl(ttl) => self.refresh_token_ttl = ttl,
            Setting::RepairAfter(after) => self.repair_after = after,
            Setting::AuditRetention(period) => self.audit_retention = period,
            Setting::EventRetention(retention) => self.event_retention = retention,
            Setting::StartDirect(who) => self.start_direct = who,
            Setting::CreateGroup(who) => self.create_group = who,
            Setting::SetRetention(who) => self.set_retention = who,
            Setting::StartEncryption(who) => self.start_encryption = who,
            Setting::SetProfile(who) => self.set_profile = who,
            Setting::MessageRetention(period) => self.message_retention = period,
            Setting::StorageQuotaBytes(bytes) => self.storage_quota_bytes = bytes,
            Setting::OpenRegistration(open) => self.open_registration = open,
            Setting::Rebalance(on) => self.rebalance = on,
            Setting::ShardSplitBytes(bytes) => self.shard_split_bytes = bytes,
            Setting::UpgradeAutomatic(on) => self.upgrade_automatic = on,
            Setting::UserSearch(on) => self.user_search = on,
            Setting::PushContent(on) => self.push_content = on,
            Setting::LinkPreviews(on) => self.link_previews = on,
            Setting::LeaderZone(zone) => self.leader_zone = zone,
        }
    }
}
