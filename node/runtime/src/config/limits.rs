//! The `[limits]` section: rate limits for clients, and the queueing delay that counts as overload.
//!
//! The defaults are deliberately generous: they stop a runaway client, not a busy one.

use std::time::Duration;

use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Deserializer, Serialize};

use super::require;

/// A rate limit with a burst allowance, as in a token bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(transform = nothing_is_required)]
pub struct RateLimit {
    /// The sustained rate, per second (at least 1).
    pub per_second: u32,
    /// The amount allowed in a burst, before the sustained rate applies (at least 1).
    pub burst: u32,
}

impl RateLimit {
    const fn new(per_second: u32, burst: u32) -> Self {
        Self { per_second, burst }
    }
}

/// The rate limits for one class of requests. A request must be within every limit that applies to
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(transform = nothing_is_required)]
pub struct RequestRateLimits {
    /// The limit per IP address, for requests without a valid credential.
    pub address: RateLimit,
    /// The limit per user, across all of the user's devices.
    pub user: RateLimit,
    /// The limit per device.
    pub device: RateLimit,
}

/// Rate limits for clients. Each node counts separately. Can be reloaded without a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsConfig {
    /// Milliseconds of CPU time that each user's requests and frames may use. Requests without a
    /// valid credential are counted per IP address instead.
    ///
    /// A caller who exceeds the limit is slowed down. The burst can be spent at twice the sustained
    /// rate.
    pub cpu_ms: RateLimit,
    /// Bytes proposed to the Raft log. Like `cpu_ms`, this is counted per user or IP address. If
    /// the shard refuses a command, the command counts 16 times its size, because no storage quota
    /// limits refused commands.
    pub log_bytes: RateLimit,
    /// Typing indicators per user. Further ones are dropped.
    pub typing: RateLimit,
    /// Messages sent per user, across all of the user's connections to this node.
    pub sends: RateLimit,
    /// Requests per IP address that check a password, such as logins. Registrations do not count.
    /// Attempts with a wrong password are limited to a tenth of this rate.
    pub sign_in: RateLimit,
    /// Account registrations per IP address.
    pub register: RateLimit,
    /// Read-only requests.
    pub read: RequestRateLimits,
    /// Requests that change state.
    pub write: RequestRateLimits,
    /// File upload requests.
    pub upload: RequestRateLimits,
    /// Requests of any kind per API key. For a request with a key, this replaces the limits per
    /// address, user and device.
    pub api_key: RateLimit,
    /// Rejected HTTP requests without valid credentials, per IP address. Beyond this, each rejection
    /// is delayed by a second. The address's other requests are not affected.
    pub rejected: RateLimit,
    /// The queueing delay, in milliseconds, at which the node counts as overloaded (at least 1).
    ///
    /// The node is overloaded while every message takes this much longer than the fastest message
    /// did. It then refuses messages from the senders that have the most messages in flight.
    pub queue_delay_ms: u32,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            // A quarter of a core.
            cpu_ms: RateLimit::new(250, 1_000),
            // Enough for the message rate that `sends` allows, at 400 bytes per message.
            log_bytes: RateLimit::new(4 << 20, 8 << 20),
            typing: RateLimit::new(10, 50),
            // Far more than a human sends, and close to the throughput of one shard.
            sends: RateLimit::new(10_000, 20_000),
            sign_in: RateLimit::new(50, 5_000),
            register: RateLimit::new(50, 5_000),
            read: RequestRateLimits {
                address: RateLimit::new(20_000, 100_000),
                user: RateLimit::new(4_000, 20_000),
                device: RateLimit::new(2_000, 10_000),
            },
            write: RequestRateLimits {
                address: RateLimit::new(10_000, 50_000),
                user: RateLimit::new(2_000, 10_000),
                device: RateLimit::new(1_000, 5_000),
            },
            upload: RequestRateLimits {
                address: RateLimit::new(1_000, 5_000),
                user: RateLimit::new(200, 1_000),
                device: RateLimit::new(100, 500),
            },
            // This is more than a single node can serve.
            api_key: RateLimit::new(50_000, 100_000),
            rejected: RateLimit::new(200, 5_000),
            // Well below one second, because clients that have waited for a second try another
            // node.
            queue_delay_ms: 250,
        }
    }
}

/// Makes every field optional in the schema, because each omitted number keeps its default.
fn nothing_is_required(schema: &mut Schema) {
    schema.remove("required");
}

/// The limits that a file sets explicitly.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct PartialLimits {
    cpu_ms: PartialRateLimit,
    log_bytes: PartialRateLimit,
    typing: PartialRateLimit,
    sends: PartialRateLimit,
    sign_in: PartialRateLimit,
    register: PartialRateLimit,
    read: PartialRequestLimits,
    write: PartialRequestLimits,
    upload: PartialRequestLimits,
    api_key: PartialRateLimit,
    rejected: PartialRateLimit,
    queue_delay_ms: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct PartialRateLimit {
    per_second: Option<u32>,
    burst: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct PartialRequestLimits {
    address: PartialRateLimit,
    user: PartialRateLimit,
    device: PartialRateLimit,
}

impl PartialRateLimit {
    fn with_defaults(&self, defaults: RateLimit) -> RateLimit {
        RateLimit {
            per_second: self.per_second.unwrap_or(defaults.per_second),
            burst: self.burst.unwrap_or(defaults.burst),
        }
    }
}

impl PartialRequestLimits {
    fn with_defaults(&self, defaults: RequestRateLimits) -> RequestRateLimits {
        RequestRateLimits {
            address: self.address.with_defaults(defaults.address),
            user: self.user.with_defaults(defaults.user),
            device: self.device.with_defaults(defaults.device),
        }
    }
}

impl<'de> Deserialize<'de> for LimitsConfig {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let partial = PartialLimits::deserialize(deserializer)?;
        let defaults = Self::default();
        Ok(Self {
            cpu_ms: partial.cpu_ms.with_defaults(defaults.cpu_ms),
            log_bytes: partial.log_bytes.with_defaults(defaults.log_bytes),
            typing: partial.typing.with_defaults(defaults.typing),
            sends: partial.sends.with_defaults(defaults.sends),
            sign_in: partial.sign_in.with_defaults(defaults.sign_in),
            register: partial.register.with_defaults(defaults.register),
            read: partial.read.with_defaults(defaults.read),
            write: partial.write.with_defaults(defaults.write),
            upload: partial.upload.with_defaults(defaults.upload),
            api_key: partial.api_key.with_defaults(defaults.api_key),
            rejected: partial.rejected.with_defaults(defaults.rejected),
            queue_delay_ms: partial.queue_delay_ms.unwrap_or(defaults.queue_delay_ms),
        })
    }
}

impl LimitsConfig {
    /// Returns `queue_delay_ms` as a duration.
    pub fn queue_delay(&self) -> Duration {
        Duration::from_millis(self.queue_delay_ms.into())
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        let Self {
            cpu_ms,
            log_bytes,
            typing,
            sends,
            sign_in,
            register,
            read,
            write,
            upload,
            api_key,
            rejected,
            queue_delay_ms,
        } = self;
        require(*queue_delay_ms > 0, format_args!("limits.queue_delay_ms must be at least 1"))?;
        let quotas = [("read", read), ("write", write), ("upload", upload)];
        let single = [
            ("cpu_ms", cpu_ms),
            ("log_bytes", log_bytes),
            ("typing", typing),
            ("sends", sends),
            ("sign_in", sign_in),
            ("register", register),
            ("api_key", api_key),
            ("rejected", rejected),
        ];
        let per_request = quotas.iter().flat_map(|(name, quota)| {
            [(*name, &quota.address), (*name, &quota.user), (*name, &quota.device)]
        });
        for (name, rate) in single.into_iter().chain(per_request) {
            require(
                rate.per_second > 0 && rate.burst > 0,
                format_args!("limits.{name}: per_second and burst must be at least 1"),
            )?;
        }
        Ok(())
    }
}
