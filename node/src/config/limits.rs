//! How fast is too fast. Generous on purpose: limits stop a runaway client, not a busy one. Only the fair share is a
//! person's size, and it delays.

use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Deserializer, Serialize};

use super::require;

/// How often something may happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(transform = nothing_is_required)]
pub struct Rate {
    /// How many a second may be kept up.
    pub per_second: u32,
    /// How many at once.
    pub burst: u32,
}

impl Rate {
    const fn of(per_second: u32, burst: u32) -> Self {
        Self { per_second, burst }
    }
}

/// The rates of one class of calls. Whoever calls must stay below each that applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(transform = nothing_is_required)]
pub struct Quota {
    /// Of one address: a whole office may sit behind it.
    pub address: Rate,
    /// Of one user, on all devices.
    pub user: Rate,
    /// Of one device.
    pub device: Rate,
}

/// All limits of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Messages of one user, over all links.
    pub sends: Rate,
    /// Whatever costs a password hash but registering, of one address. A tenth of it may be wrong passwords.
    pub sign_in: Rate,
    /// Registrations of one address.
    pub register: Rate,
    /// Calls that change nothing.
    pub read: Quota,
    /// Calls that change something.
    pub write: Quota,
    /// Calls that bring files.
    pub upload: Quota,
    /// What one user may take of this node while others chat on it, in calls; eight messages that come together count as two.
    /// The burst is spent at twice this rate. Whoever takes more is answered later, at a quarter of this rate, until they have kept to that for a minute.
    pub fair_share: Rate,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            // Far beyond any human, near what one shard takes.
            sends: Rate::of(10_000, 20_000),
            sign_in: Rate::of(50, 5_000),
            register: Rate::of(50, 5_000),
            read: Quota {
                address: Rate::of(20_000, 100_000),
                user: Rate::of(4_000, 20_000),
                device: Rate::of(2_000, 10_000),
            },
            write: Quota {
                address: Rate::of(10_000, 50_000),
                user: Rate::of(2_000, 10_000),
                device: Rate::of(1_000, 5_000),
            },
            upload: Quota {
                address: Rate::of(1_000, 5_000),
                user: Rate::of(200, 1_000),
                device: Rate::of(100, 500),
            },
            // Some twenty-fifth of a core, and what a device asks when it is new.
            fair_share: Rate::of(40, 500),
        }
    }
}

/// What a file leaves out stays as it is, number by number.
fn nothing_is_required(schema: &mut Schema) {
    schema.remove("required");
}

/// Limits as far as a file says them.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Said {
    sends: SaidRate,
    sign_in: SaidRate,
    register: SaidRate,
    read: SaidQuota,
    write: SaidQuota,
    upload: SaidQuota,
    fair_share: SaidRate,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct SaidRate {
    per_second: Option<u32>,
    burst: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct SaidQuota {
    address: SaidRate,
    user: SaidRate,
    device: SaidRate,
}

impl SaidRate {
    fn over(&self, rate: Rate) -> Rate {
        Rate {
            per_second: self.per_second.unwrap_or(rate.per_second),
            burst: self.burst.unwrap_or(rate.burst),
        }
    }
}

impl SaidQuota {
    fn over(&self, quota: Quota) -> Quota {
        Quota {
            address: self.address.over(quota.address),
            user: self.user.over(quota.user),
            device: self.device.over(quota.device),
        }
    }
}

impl<'de> Deserialize<'de> for Limits {
    fn deserialize<D: Deserializer<'de>>(file: D) -> Result<Self, D::Error> {
        let (said, all) = (Said::deserialize(file)?, Self::default());
        Ok(Self {
            sends: said.sends.over(all.sends),
            sign_in: said.sign_in.over(all.sign_in),
            register: said.register.over(all.register),
            read: said.read.over(all.read),
            write: said.write.over(all.write),
            upload: said.upload.over(all.upload),
            fair_share: said.fair_share.over(all.fair_share),
        })
    }
}

impl Limits {
    pub(super) fn check(&self) -> Result<(), String> {
        let Self { sends, sign_in, register, read, write, upload, fair_share } = self;
        let quotas = [("read", read), ("write", write), ("upload", upload)];
        let single = [
            ("sends", sends),
            ("sign_in", sign_in),
            ("register", register),
            ("fair_share", fair_share),
        ];
        let of_quotas = quotas.iter().flat_map(|(name, quota)| {
            [(*name, &quota.address), (*name, &quota.user), (*name, &quota.device)]
        });
        for (name, rate) in single.into_iter().chain(of_quotas) {
            require(
                rate.per_second > 0 && rate.burst > 0,
                format_args!("limits.{name}: a limit of nothing would refuse everything"),
            )?;
        }
        Ok(())
    }
}
