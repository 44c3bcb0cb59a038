//! Ensures that a device's push address belongs only to its latest registration, across all users
//! (decision 0089).
//!
//! Registrations are stored with their users, so two registrations of one address can be in
//! different shards. The shard that the address hashes to therefore stores a *claim*, which
//! identifies the address's current registration.
//!
//! A request that takes the claim from another user first removes that user's registrations of the
//! address, with their notifications and dead letters. Sending a notification therefore never has
//! to read a claim. If one user makes concurrent requests, the user's shard decides which
//! registration stays.
//!
//! A slow background sweep releases the claims of registrations that have ended.

mod migration;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chat::{
    DeviceId, Outcome, PushAddress, PushClaim, PushCommand, PushId, PushRegistration, PushTarget,
    Timestamp, UserCommand, UserId,
};
use percent_encoding::percent_decode_str;
use proto::{Problem, ProblemCode};
use ring::digest::{Context, SHA256};
use runtime::clock::Clock;
use shard::meta::cluster_view::ClusterView;
use shard::problems;
use shard::read::query::{LocalShard, QueryError, Shards};
use shard::routing::proposals::{propose, propose_to_user, require_accepted};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};
use transport::outgoing::normalize_url;

/// The most attempts to take a claim while other registration requests keep changing it.
const CLAIM_ATTEMPTS_MAX: usize = 8;
/// Time between two sweeps of a shard by one node.
const SWEEP_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// How often the node looks for a shard whose sweep is due or has failed. This reads no rows.
const TICK_INTERVAL: Duration = Duration::from_secs(5);
/// Slots that are searched for rows without yielding.
const SLOTS_PER_STEP: u16 = 64;
/// The minimum age of a claim that may be released. With a younger claim, the push registration
/// that made the claim may still be in flight.
const CLAIM_AGE_MIN_MS: u64 = 3_600_000;

/// Returns the normalised address of `target`, which is the same however the target is spelled.
/// Returns `None` for a webhook, whose URL may serve many users.
///
/// The result is stored, so the way it is computed must never change.
fn device_address(target: &PushTarget) -> Option<PushAddress> {
    let normalized: Vec<u8> = match target {
        PushTarget::Webhook { .. } => return None,
        PushTarget::WebPush { endpoint, .. } => {
            percent_decode_str(&normalize_url(endpoint).ok()?).collect()
        }
        // An APNs token is hexadecimal, so its letter case is normalised. An FCM token is
        // case-sensitive, and is left as it is.
        PushTarget::Apns { token } => token.to_ascii_lowercase().into(),
        PushTarget::Fcm { token } => token.clone().into(),
    };
    let mut hash = Context::new(&SHA256);
    hash.update(format!("synod/push/{}/", target.kind()).as_bytes());
    hash.update(&normalized);
    Some(PushAddress(hash.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")))
}

/// Creates push registrations, and maintains the claims on their addresses.
pub struct PushAddresses {
    /// Reads and writes any shard.
    pub shards: Shards,
    /// The cluster's leaders.
    pub cluster: ClusterView,
    /// Wall time.
    pub clock: Arc<dyn Clock>,
}

/// Where and when the sweep of one shard continues.
struct SweepPosition {
    slot: u16,
    due: Instant,
}

impl PushAddresses {
    /// Registers `user`'s `device` to receive push notifications at `target`. `push` is the id of
    /// the new registration; repeating a request with the same id does not create a second one.
    ///
    /// This also removes any earlier registration of the same device address (a Web Push endpoint,
    /// or an APNs or FCM token), even if it belongs to another user.
    ///
    /// # Errors
    /// The refusal of the user's shard. A routing error if the shard of the user, of the address or
    /// of the address's former user is unavailable.
    ///
    /// The former user's registration may have been removed even if this fails. That is acceptable,
    /// because the request shows that the device now has another user.
    pub async fn register(
        &self,
        user: &UserId,
        push: PushId,
        device: DeviceId,
        target: PushTarget,
    ) -> Result<(), Problem> {
        let address = device_address(&target);
        let command = UserCommand::Push { push, command: PushCommand::Add { device, target } };
        command.check_size()?;
        let mut claim = PushClaim { user: user.clone(), push, at: self.clock.now() };
        if let Some(address) = address {
            // Give the new claim a later time than the former one, so that the later request wins
            // even if a clock is wrong.
            if let Some(former) = self.current_claim(address).await? {
                claim.at = claim.at.max(Timestamp(former.at.0.saturating_add(1)));
                // The same user may have registered this address before with a different spelling.
                // The user's shard only replaces a registration whose address is spelled the same,
                // so remove the former registration here.
                if former.user == *user && former.push != push {
                    self.remove_registration(user, former.push).await?;
                }
            }
            self.keep_latest(address, &claim).await?;
        }
        require_accepted(&propose_to_user(self.shards.router(), user, &command).await?.outcome)?;
        let Some(address) = address else { return Ok(()) };
        // Check the claim again. A concurrent request may have taken the claim before our
        // registration was committed. That request then found no registration to remove, so we may
        // have to remove our registration ourselves.
        let checked = self.keep_latest(address, &claim).await;
        checked.map_err(|_| Problem::from_code(ProblemCode::UnknownOutcome))
    }

    /// Compares `candidate` with the current claim on `address`, and keeps whichever is later. If
    /// the two belong to different users, the registration of the earlier claim is removed.
    async fn keep_latest(
        &self,
        address: PushAddress,
        candidate: &PushClaim,
    ) -> Result<(), Problem> {
        let rank = |claim: &PushClaim| (claim.at, claim.push);
        for _ in 0..CLAIM_ATTEMPTS_MAX {
            let holder = self.current_claim(address).await?;
            let rival = holder.clone().filter(|holder| holder.user != candidate.user);
            if holder.as_ref().is_some_and(|holder| rank(holder) >= rank(candidate)) {
                if rival.is_some() {
                    self.remove_registration(&candidate.user, candidate.push).await?;
                }
                return Ok(());
            }
            if let Some(rival) = &rival {
                self.evict(address, rival).await?;
            }
            if self.replace_claim(address, holder, Some(candidate.clone())).await? {
                // Remove the registrations of `rival` a second time. The rival's own request may
                // still have been running, and may have committed its registration after the first
                // `evict` above.
                if let Some(rival) = &rival {
                    self.evict(address, rival).await?;
                }
                return Ok(());
            }
        }
        let detail = "other requests are registering this push address; try again";
        Err(Problem::new(ProblemCode::Unavailable, detail))
    }

    /// Removes the registrations of `address` that belong to its former holder, the user in the
    /// claim `former`. They are kept if that user has claimed the address again since.
    async fn evict(&self, address: PushAddress, former: &PushClaim) -> Result<(), Problem> {
        self.read_barrier(former.user.slot()).await?;
        let user = &former.user;
        let newer_claim = async || {
            let holder = self.current_claim(address).await?;
            Ok::<_, Problem>(holder.filter(|holder| holder.user == *user && holder != former))
        };
        for (push, PushRegistration { device, target, .. }) in
            self.registrations_of(user, address).await?
        {
            if newer_claim().await?.is_some() {
                continue;
            }
            self.remove_registration(user, push).await?;
            // `user` may have claimed the address again between the check above and the removal.
            // Their new request would have found the registration still in place, and so would not
            // have added it. We have just removed that registration, so add it back.
            if newer_claim().await?.is_some_and(|claim| claim.push == push) {
                let add = UserCommand::Push { push, command: PushCommand::Add { device, target } };
                propose_to_user(self.shards.router(), user, &add).await?;
                if newer_claim().await?.is_none() {
                    self.remove_registration(user, push).await?;
                }
            }
        }
        Ok(())
    }

    async fn registrations_of(
        &self,
        user: &UserId,
        address: PushAddress,
    ) -> Result<BTreeMap<PushId, PushRegistration>, Problem> {
        let mut registrations = self.shards.push_registrations(user).await?;
        registrations.retain(|_, it| device_address(&it.target) == Some(address));
        Ok(registrations)
    }

    async fn read_barrier(&self, slot: u16) -> Result<(), Problem> {
        self.shards.router().read_barrier(slot).await.map_err(|error| problems::from_route(&error))
    }

    async fn current_claim(&self, address: PushAddress) -> Result<Option<PushClaim>, Problem> {
        self.read_barrier(address.slot()).await?;
        self.shards.push_claim(address).await
    }

    /// Replaces the stored claim on `address` with `claim`. Returns `false` if the stored claim is
    /// not `expected`.
    async fn replace_claim(
        &self,
        address: PushAddress,
        expected: Option<PushClaim>,
        claim: Option<PushClaim>,
    ) -> Result<bool, Problem> {
        let command = proto::Command::ReplacePushClaim { address, expected, claim }.encode();
        let proposed = propose(self.shards.router(), address.slot(), command).await?;
        Ok(matches!(proposed.outcome, Outcome::Accepted(_)))
    }

    async fn remove_registration(&self, user: &UserId, push: PushId) -> Result<(), Problem> {
        let command = UserCommand::Push { push, command: PushCommand::Remove };
        // The outcome can be ignored, because the command is refused only if the registration has
        // already ended.
        propose_to_user(self.shards.router(), user, &command).await.map(drop)
    }

    /// Sweeps each shard when this node first leads it, and then every six hours. Never returns.
    pub async fn run_sweep(self) {
        let mut positions = BTreeMap::new();
        loop {
            sleep(TICK_INTERVAL).await;
            for shard in self.shards.all_local() {
                let first = shard.slots().start;
                let now = Instant::now();
                let position =
                    positions.entry(first).or_insert(SweepPosition { slot: first, due: now });
                if position.due > now || !self.cluster.is_leader(first) {
                    continue;
                }
                match self.sweep_shard(&shard, &mut position.slot).await {
                    Ok(()) => *position = SweepPosition { slot: first, due: now + SWEEP_INTERVAL },
                    Err(error) => {
                        tracing::warn!(?error, "cannot sweep push addresses; will retry")
                    }
                }
            }
        }
    }

    /// Sweeps the shard's slots, starting at slot `next`. Advances `next` as the sweep progresses.
    async fn sweep_shard(&self, shard: &LocalShard, next: &mut u16) -> Result<(), QueryError> {
        self.read_barrier(shard.slots().start).await?;
        while *next < shard.slots().end {
            let end = shard.slots().end.min(*next + SLOTS_PER_STEP);
            for slot in shard.occupied_slots(*next..end) {
                *next = slot;
                migration::create_missing_claims(self, shard, slot).await?;
                for address in shard.push_addresses(slot)? {
                    self.release_if_unused(address).await?;
                    yield_now().await;
                }
            }
            *next = end;
            yield_now().await;
        }
        Ok(())
    }

    async fn release_if_unused(&self, address: PushAddress) -> Result<(), Problem> {
        let Some(claim) = self.shards.push_claim(address).await? else { return Ok(()) };
        let age_ms = self.clock.now().0.saturating_sub(claim.at.0);
        let registrations = || self.registrations_of(&claim.user, address);
        if age_ms < CLAIM_AGE_MIN_MS || !registrations().await?.is_empty() {
            return Ok(());
        }
        self.read_barrier(claim.user.slot()).await?;
        if registrations().await?.is_empty() {
            self.replace_claim(address, Some(claim), None).await?;
        }
        Ok(())
    }
}
