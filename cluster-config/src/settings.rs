//! Replicated cluster settings, on which all nodes must agree. Per-node settings are in each node's
//! config file.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The default lifetime of an access token.
const ACCESS_TOKEN_TTL_DEFAULT: Duration = Duration::from_secs(60 * 60);
/// The longest configurable lifetime of an access token.
pub const ACCESS_TOKEN_TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The default lifetime of a refresh token.
const REFRESH_TOKEN_TTL_DEFAULT: Duration = Duration::from_secs(90 * 24 * 60 * 60);
/// This and the next value are sentinels for "not configured". Every cluster is bootstrapped with
/// them, because earlier builds stored and displayed these values without enforcing them.
const ACCESS_TTL_UNSET: Duration = Duration::from_secs(15 * 60);
const REFRESH_TTL_UNSET: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The replicated settings of a cluster. Missing fields have their defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    access_token_ttl: Duration,
    refresh_token_ttl: Duration,
    /// How long a node must be unreachable before its replicas are replaced on other nodes.
    pub repair_after: Duration,
    /// How long the event feed keeps an event.
    #[serde(skip_serializing_if = "is_default_event_retention")]
    pub event_retention: Duration,
    /// This and `send_burst` are unused: rate limits are per node and come from the config file.
    /// They remain because earlier builds write them, and the row must be identical on all nodes.
    send_rate_per_s: u32,
    send_burst: u32,
    /// Whether anyone may register an account.
    pub open_registration: bool,
    /// Whether the cluster rebalances voters and leaderships automatically.
    #[serde(skip_serializing_if = "is_true")]
    pub rebalance: bool,
    /// Whether the feature level is raised automatically some time after all nodes support the next
    /// one.
    #[serde(skip_serializing_if = "is_true")]
    pub upgrade_automatic: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_true(flag: &bool) -> bool {
    *flag
}

fn is_default_event_retention(retention: &Duration) -> bool {
    *retention == Settings::default().event_retention
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            access_token_ttl: ACCESS_TTL_UNSET,
            refresh_token_ttl: REFRESH_TTL_UNSET,
            repair_after: Duration::from_secs(10 * 60),
            event_retention: Duration::from_secs(7 * 86_400),
            send_rate_per_s: 2_000,
            send_burst: 4_000,
            open_registration: true,
            rebalance: true,
            upgrade_automatic: true,
        }
    }
}

/// One setting with its new value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    /// See [`Settings::access_token_ttl`]; 10 seconds to 1 day. Construct it with
    /// [`Setting::access_token_ttl`].
    AccessTokenTtl(Duration),
    /// See [`Settings::refresh_token_ttl`]; 1 minute to 366 days. Construct it with
    /// [`Setting::refresh_token_ttl`].
    RefreshTokenTtl(Duration),
    /// See [`Settings::repair_after`]; 10 seconds to 30 days.
    RepairAfter(Duration),
    /// See [`Settings::event_retention`]; 10 seconds to 366 days.
    EventRetention(Duration),
    /// Unused, but written by earlier builds; at least 1.
    SendRatePerS(u32),
    /// Unused, but written by earlier builds; at least 1.
    SendBurst(u32),
    /// See [`Settings::open_registration`].
    OpenRegistration(bool),
    /// See [`Settings::rebalance`].
    Rebalance(bool),
    /// See [`Settings::upgrade_automatic`]. Requires
    /// [`FeatureLevel::SPLITS`](crate::FeatureLevel::SPLITS).
    UpgradeAutomatic(bool),
}

impl Setting {
    /// Creates a setting for the lifetime of access tokens.
    pub fn access_token_ttl(ttl: Duration) -> Setting {
        Setting::AccessTokenTtl(avoid_sentinel(ttl, ACCESS_TTL_UNSET))
    }

    /// Creates a setting for the lifetime of refresh tokens.
    pub fn refresh_token_ttl(ttl: Duration) -> Setting {
        Setting::RefreshTokenTtl(avoid_sentinel(ttl, REFRESH_TTL_UNSET))
    }

    /// Returns the stable name that operators use.
    pub fn name(&self) -> &'static str {
        match self {
            Setting::AccessTokenTtl(_) => "access_token_ttl",
            Setting::RefreshTokenTtl(_) => "refresh_token_ttl",
            Setting::RepairAfter(_) => "repair_after",
            Setting::EventRetention(_) => "event_retention",
            Setting::SendRatePerS(_) => "send_rate_per_s",
            Setting::SendBurst(_) => "send_burst",
            Setting::OpenRegistration(_) => "open_registration",
            Setting::Rebalance(_) => "rebalance",
            Setting::UpgradeAutomatic(_) => "upgrade_automatic",
        }
    }

    /// Returns the allowed range in seconds, if the setting is a duration.
    pub fn seconds_range(&self) -> Option<RangeInclusive<u64>> {
        match self {
            Setting::AccessTokenTtl(_) => Some(10..=ACCESS_TOKEN_TTL_MAX.as_secs()),
            Setting::RefreshTokenTtl(_) => Some(60..=366 * 86_400),
            Setting::RepairAfter(_) => Some(10..=30 * 86_400),
            Setting::EventRetention(_) => Some(10..=366 * 86_400),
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
            | Setting::RefreshTokenTtl(time)
            | Setting::EventRetention(time)
            | Setting::RepairAfter(time) => within(time),
            Setting::SendRatePerS(number) | Setting::SendBurst(number) => *number >= 1,
            Setting::OpenRegistration(_) | Setting::Rebalance(_) | Setting::UpgradeAutomatic(_) => {
                true
            }
        }
    }
}

/// Adds a millisecond to a configured `ttl` that equals the "not configured" sentinel, to tell the
/// two apart.
fn avoid_sentinel(ttl: Duration, sentinel: Duration) -> Duration {
    if ttl == sentinel { ttl + Duration::from_millis(1) } else { ttl }
}

impl Settings {
    /// Returns the lifetime of an access token, which also bounds how long a stolen one can be
    /// used.
    pub fn access_token_ttl(&self) -> Duration {
        let is_set = self.access_token_ttl != ACCESS_TTL_UNSET;
        if is_set { self.access_token_ttl } else { ACCESS_TOKEN_TTL_DEFAULT }
    }

    /// Returns how long after its last access token expired a device can still use its refresh
    /// token.
    pub fn refresh_token_ttl(&self) -> Duration {
        let is_set = self.refresh_token_ttl != REFRESH_TTL_UNSET;
        if is_set { self.refresh_token_ttl } else { REFRESH_TOKEN_TTL_DEFAULT }
    }

    /// Returns how long a device may be inactive before its session expires. It has no reason to
    /// refresh while its access token is valid, so both lifetimes count.
    pub fn session_idle_timeout(&self) -> Duration {
        self.access_token_ttl() + self.refresh_token_ttl()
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
            Setting::EventRetention(retention) => self.event_retention = retention,
            Setting::SendRatePerS(rate) => self.send_rate_per_s = rate,
            Setting::SendBurst(burst) => self.send_burst = burst,
            Setting::OpenRegistration(open) => self.open_registration = open,
            Setting::Rebalance(on) => self.rebalance = on,
            Setting::UpgradeAutomatic(on) => self.upgrade_automatic = on,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentinel_ttls_mean_default_unless_set_explicitly() {
        let (quarter, month) = (Duration::from_secs(15 * 60), Duration::from_secs(30 * 86_400));
        // The golden bytes of the metadata group's row pin these values.
        let mut settings = Settings::default();
        assert_eq!((settings.access_token_ttl, settings.refresh_token_ttl), (quarter, month));
        assert_eq!(settings.access_token_ttl(), Duration::from_secs(3600));
        assert_eq!(settings.refresh_token_ttl(), Duration::from_secs(90 * 86_400));
        settings.change(Setting::access_token_ttl(quarter));
        settings.change(Setting::refresh_token_ttl(month));
        assert_eq!(settings.access_token_ttl().as_secs(), quarter.as_secs());
        assert_eq!(settings.refresh_token_ttl().as_secs(), month.as_secs());
        settings.change(Setting::access_token_ttl(ACCESS_TOKEN_TTL_MAX));
        assert_eq!(settings.access_token_ttl(), ACCESS_TOKEN_TTL_MAX);
    }
}
