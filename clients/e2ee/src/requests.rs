//! Schedules the REST requests that MLS needs before the device can send in a conversation, and
//! handles their responses.
//!
//! One such request fetches the *roster*: the conversation's members and their devices' key
//! packages.
//!
//! Each conversation has at most one request in flight. Failed requests are retried with
//! exponential backoff.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chat::{ConversationId, UserId};
use proto::ProblemCode;
use proto::frame::SendTarget;

use crate::device::{claimed_identity, parse_key_package};
use crate::metadata::MembershipState;
use crate::{DeviceIdentity, DeviceList, Keyring, KeysError, limits};

/// How long a device outside a group waits before it joins by an external commit.
///
/// A Welcome for the device may be in flight. Unlike an external commit, the Welcome would also let
/// the device decrypt the messages sent in the meantime.
const WELCOME_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay after the first failed request. Doubles up to [`BACKOFF_MAX`].
const BACKOFF_INITIAL: Duration = Duration::from_millis(100);
/// Longest retry delay. A leader election takes a second or two.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Retry delay after the cluster has refused a request.
///
/// The device must retry, because the reason for the refusal can disappear without the device being
/// told. For example, another member may add a device that supports encryption, or this user may
/// become an admin.
const REFUSED_RETRY_DELAY: Duration = Duration::from_secs(60);

/// A request for MLS data, sent over REST instead of the client's connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRequest {
    /// Publishes this key package, so that other devices can add this one to groups.
    PublishPackage(Vec<u8>),
    /// Fetches the conversation's epoch and GroupInfo, if it is encrypted.
    FetchGroupInfo(ConversationId),
    /// Fetches the conversation's members and the key packages of the selected ones.
    FetchRoster(ConversationId, Option<SendTarget>, PackageSelection),
    /// Fetches a user's key packages. If `needs_identity` is set and the packages show no identity
    /// key, also looks for one in the key backup.
    FetchDevices {
        /// The user.
        user: UserId,
        /// Whether to fill in [`DeviceList::no_backup_at`].
        needs_identity: bool,
    },
}

/// The members whose key packages a roster request fetches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PackageSelection {
    /// Every member.
    AllMembers,
    /// The given users, except any who are not members.
    Users(BTreeSet<UserId>),
}

impl PackageSelection {
    fn includes(&self, user: &UserId) -> bool {
        match self {
            PackageSelection::AllMembers => true,
            PackageSelection::Users(users) => users.contains(user),
        }
    }
}

/// The result of a [`KeyRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyResponse {
    /// The cluster has stored the key package.
    Published,
    /// The conversation is not encrypted, or this user has no access to its group.
    NotEncrypted,
    /// The conversation is encrypted. An external commit starts from this GroupInfo.
    Encrypted {
        /// The current epoch.
        epoch: u64,
        /// Its GroupInfo, as an `MLSMessage`.
        group_info: Vec<u8>,
        /// Whether this user will never be sent the handshake that started the epoch. That is the
        /// case if the handshake has expired, or was sent before the user became a member.
        is_handshake_hidden: bool,
    },
    /// The devices of the user who was looked up.
    Devices(DeviceList),
    /// The members of a conversation.
    Roster {
        /// The user or group that the conversation is with.
        recipient: SendTarget,
        /// All members.
        members: BTreeSet<UserId>,
        /// Each key package with the device that published it.
        packages: Vec<(DeviceIdentity, Vec<u8>)>,
    },
    /// The conversation does not exist, or this user is not a member. The code says which.
    Gone(ProblemCode),
    /// The cluster definitely refused the request for another reason.
    Refused,
    /// The request failed temporarily.
    Unavailable,
}

/// Outstanding key work of one conversation, or of publishing the key package, with its retry
/// state.
#[derive(Debug, Default)]
pub(crate) struct PendingKeyWork {
    /// The cluster refuses messages until the next commit.
    pub(crate) needs_rekey: bool,
    /// The cluster has refused this device's epoch as stale, so the device lacks a handshake.
    ///
    /// That handshake is usually about to be delivered, but the device must ask the cluster whether
    /// it will ever arrive.
    pub(crate) needs_epoch_check: bool,
    /// Users whose devices must be added to the group.
    pub(crate) users_to_add: BTreeSet<UserId>,
    /// The users in `users_to_add` who were already members when the last request was sent.
    ///
    /// The device builds a commit from the key packages in the response. The response may lack the
    /// packages of users who became members after the request was sent. So only the users in this
    /// set are sure to be added by that commit.
    pub(crate) users_in_request: BTreeSet<UserId>,
    /// Users who have a leaf that must be checked. The leaf must be removed if the next roster
    /// response has no key package for it.
    pub(crate) users_to_check: BTreeSet<UserId>,
    /// Whether the device has given up for now, because the cluster refused or no other member
    /// supports encryption. The work is retried after [`REFUSED_RETRY_DELAY`].
    pub(crate) given_up: bool,
    /// The device failed to enter the group, and only tries again when it has a message to send or
    /// to read.
    ///
    /// This limits wasted work: a group that an unknown user created may be costly to join, and may
    /// refuse every attempt.
    pub(crate) is_dormant: bool,
    in_flight: bool,
    /// The latest membership change that was known when the request was sent. If there is a later
    /// one by the time that the response arrives, the response may be stale.
    change_at_request: u64,
    attempts: u32,
    not_before: Duration,
}

impl PendingKeyWork {
    /// Delays the next request. A Welcome or another device's commit may arrive in the meantime and
    /// make the request unnecessary.
    pub(crate) fn defer(&mut self, now: Duration) {
        self.not_before = self.not_before.max(now + WELCOME_TIMEOUT);
        self.given_up = false;
        self.is_dormant = false;
    }

    /// Called when the cluster has accepted this device's handshake. Clears the pending work,
    /// except for users who still have to be added because the handshake may not have included
    /// them.
    pub(crate) fn complete(&mut self) {
        *self = PendingKeyWork {
            users_to_add: &self.users_to_add - &self.users_in_request,
            in_flight: self.in_flight,
            change_at_request: self.change_at_request,
            ..PendingKeyWork::default()
        };
    }

    fn is_due(&self, now: Duration) -> bool {
        !self.in_flight && !self.is_dormant && self.not_before <= now
    }

    pub(crate) fn give_up(&mut self, now: Duration) {
        self.given_up = true;
        self.not_before = now + REFUSED_RETRY_DELAY;
    }

    /// Gives up on the work, after the cluster refused a handshake or the device failed to prepare
    /// one.
    pub(crate) fn give_up_handshake(&mut self, now: Duration, membership: MembershipState) {
        self.give_up(now);
        self.is_dormant = membership == MembershipState::NotJoined;
    }

    /// Makes the work due immediately, even after a refusal.
    pub(crate) fn retry_now(&mut self) {
        self.given_up = false;
        self.not_before = Duration::ZERO;
    }

    fn record_success(&mut self) {
        self.in_flight = false;
        self.attempts = 0;
    }

    fn record_failure(&mut self, now: Duration) {
        self.in_flight = false;
        let delay = BACKOFF_INITIAL * 2_u32.saturating_pow(self.attempts.min(16));
        self.not_before = now + delay.min(BACKOFF_MAX);
        self.attempts += 1;
    }
}

impl Keyring {
    /// Returns the next request that is due, and marks it as in flight.
    ///
    /// Conversations in `behind` are skipped. The device still has messages to receive in them, and
    /// one of those messages may give it the keys.
    pub fn next_request(&mut self, now: Duration, behind: &[ConversationId]) -> Option<KeyRequest> {
        let package = self.device.key_package();
        let is_offered = package == self.published_package.as_deref();
        // Delay publishing the key package if the cluster accepted it in an earlier run, because
        // the cluster usually still has it. At startup the device looks up its own user's key
        // packages, which shows whether the package is there. Waiting for that lookup saves the
        // cluster a write.
        let was_accepted = package.is_some_and(|package| self.device.was_accepted(package));
        let may_be_there = was_accepted && !self.lookups.has_finished(&self.device.identity().user);
        if self.publish_work.is_due(now) && !is_offered && !may_be_there {
            self.publish_work.in_flight = true;
            return package.map(|package| KeyRequest::PublishPackage(package.to_vec()));
        }
        let due =
            self.pending_work.iter().filter(|(id, it)| it.is_due(now) && !behind.contains(id));
        let due: Vec<ConversationId> = due.map(|(id, _)| *id).collect();
        for id in due {
            self.check_leaves(id);
            let group = self.groups.get(id);
            // Do not join before the key package is published. The other members would find no
            // published key for this device's leaf, and would remove it.
            let is_early =
                group.membership() == MembershipState::NotJoined && !is_offered && !was_accepted;
            if group.has_pending_handshake() || is_early {
                continue;
            }
            let last_change = group.last_change();
            drop(group);
            let Some(request) = self.needed_request(id) else {
                // No request is needed, so drop the conversation's entry. The next activity in the
                // conversation creates a new one.
                self.pending_work.remove(&id);
                continue;
            };
            let work = self.work(id);
            work.in_flight = true;
            work.change_at_request = last_change;
            work.users_in_request.clone_from(&work.users_to_add);
            return Some(request);
        }
        None
    }

    /// Returns the next time at which [`Keyring::next_request`] may return a request.
    pub fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let all_work = self.pending_work.values().chain([&self.publish_work]);
        let waiting = all_work.filter(|work| !work.in_flight && work.not_before > now);
        waiting.map(|work| work.not_before).min()
    }

    fn needed_request(&self, id: ConversationId) -> Option<KeyRequest> {
        let state = self.groups.get(id);
        let work = self.pending_work.get(&id)?;
        match state.membership() {
            _ if state.refusal().is_some() => None,
            MembershipState::NotJoined if state.needs_reset() => {
                Some(KeyRequest::FetchRoster(id, state.recipient(), PackageSelection::AllMembers))
            }
            MembershipState::Unknown | MembershipState::NotJoined => {
                Some(KeyRequest::FetchGroupInfo(id))
            }
            MembershipState::NotEncrypted => (self.is_encrypted(id) == Some(true)).then(|| {
                KeyRequest::FetchRoster(id, state.recipient(), PackageSelection::AllMembers)
            }),
            MembershipState::Joined if work.needs_epoch_check => {
                Some(KeyRequest::FetchGroupInfo(id))
            }
            MembershipState::Joined => {
                let has_non_members = !state.non_member_leaves(&self.device).is_empty();
                let users = &work.users_to_add | &work.users_to_check;
                let due = work.needs_rekey || has_non_members || !users.is_empty();
                let packages = || {
                    if state.is_small() {
                        PackageSelection::AllMembers
                    } else {
                        PackageSelection::Users(&users | &state.unverified_users(&self.device))
                    }
                };
                due.then(|| KeyRequest::FetchRoster(id, state.recipient(), packages()))
            }
        }
    }

    /// Handles the result of a request returned by [`Keyring::next_request`] or
    /// [`Keyring::next_lookup`].
    ///
    /// # Errors
    /// A [`KeysError`] if the response is unusable. The keyring tries again later by itself.
    pub fn handle_response(
        &mut self,
        now: Duration,
        request: &KeyRequest,
        response: KeyResponse,
    ) -> Result<(), KeysError> {
        let id = match request {
            KeyRequest::FetchGroupInfo(id) | KeyRequest::FetchRoster(id, ..) => id,
            KeyRequest::PublishPackage(package) => {
                self.handle_publication(now, package, &response);
                return Ok(());
            }
            KeyRequest::FetchDevices { user, .. } => {
                self.handle_lookup(now, user, &response);
                return Ok(());
            }
        };
        let last_change = self.groups.get(*id).last_change();
        let is_incomplete = self.is_roster_incomplete(request, &response);
        let work = self.pending_work.entry(*id).or_default();
        // Treat the request as failed if the response is unavailable, incomplete or possibly stale.
        // It may be stale if the membership changed while the request was in flight.
        if response == KeyResponse::Unavailable
            || last_change != work.change_at_request
            || is_incomplete
        {
            work.record_failure(now);
            return Ok(());
        }
        work.record_success();
        let result = match (request, response) {
            // Reject a roster whose recipient does not match the conversation id. Otherwise a node
            // could present a direct conversation as a group, and choose its members.
            (_, KeyResponse::Roster { recipient, .. })
                if !self.device.identity().reaches(&recipient, *id) =>
            {
                self.handle_group_info(now, *id, KeyResponse::Refused)
            }
            (
                KeyRequest::FetchRoster(_, _, selection),
                KeyResponse::Roster { recipient, members, packages },
            ) => {
                self.groups.get_mut(*id).set_recipient(&recipient);
                self.handle_roster(now, *id, selection, &members, &packages)
            }
            // The conversation may not exist yet. Treat it as not encrypted: the first message will
            // either create it or be refused.
            (KeyRequest::FetchGroupInfo(_), KeyResponse::Gone(ProblemCode::NoSuchConversation)) => {
                self.handle_group_info(now, *id, KeyResponse::NotEncrypted)
            }
            (_, response) => self.handle_group_info(now, *id, response),
        };
        if self.groups.get(*id).has_pending_handshake() {
            self.unsent_handshakes.insert(*id);
        }
        if result.is_err() {
            // The response is unusable. Give up for now and retry later, because the response may
            // be usable after the group's next commit.
            let membership = self.groups.get(*id).membership();
            self.work(*id).give_up_handshake(now, membership);
        }
        result
    }

    fn handle_publication(&mut self, now: Duration, package: &[u8], response: &KeyResponse) {
        match response {
            KeyResponse::Published => self.device.on_package_accepted(package),
            KeyResponse::Refused => {}
            _ => return self.publish_work.record_failure(now),
        }
        self.published_package = Some(package.to_vec());
        self.publish_work.record_success();
        self.announce_identity();
    }

    /// Returns whether a roster response lacks the key packages of a member who has an unverified
    /// leaf.
    ///
    /// This happens when a device joins by external commit while the request is in flight, and the
    /// request did not ask for that user's packages. Without them, the new device cannot be
    /// distinguished from an impostor.
    fn is_roster_incomplete(&self, request: &KeyRequest, response: &KeyResponse) -> bool {
        let (KeyRequest::FetchRoster(id, _, selection), KeyResponse::Roster { members, .. }) =
            (request, response)
        else {
            return false;
        };
        let mut unverified = self.groups.get(*id).unverified_users(&self.device).into_iter();
        unverified.any(|user| members.contains(&user) && !selection.includes(&user))
    }

    fn handle_group_info(
        &mut self,
        now: Duration,
        id: ConversationId,
        response: KeyResponse,
    ) -> Result<(), KeysError> {
        let state = self.groups.get_mut(id);
        let work = self.pending_work.entry(id).or_default();
        let device = &self.device;
        work.needs_epoch_check = false;
        match (response, state.membership()) {
            // In the state `NotJoined`, the device knows that the conversation is encrypted. The
            // response `NotEncrypted` then means that this user has lost access to the
            // conversation.
            (KeyResponse::NotEncrypted, MembershipState::NotJoined)
            | (KeyResponse::Refused | KeyResponse::Gone(_), _) => work.give_up(now),
            (KeyResponse::NotEncrypted, _) => state.set_encrypted(false),
            (
                KeyResponse::Encrypted { epoch, is_handshake_hidden, .. },
                MembershipState::Joined,
            ) => {
                if is_handshake_hidden {
                    state.leave_if_before(epoch);
                }
            }
            (KeyResponse::Encrypted { .. }, _)
                if state.has_pending_handshake() || state.needs_reset() => {}
            (
                KeyResponse::Encrypted { .. },
                MembershipState::Unknown | MembershipState::NotEncrypted,
            ) => {
                state.set_encrypted(true);
                // Wait before joining, because a Welcome for this device may be in flight.
                work.defer(now);
            }
            (KeyResponse::Encrypted { epoch, group_info, .. }, MembershipState::NotJoined) => {
                state.join(device, epoch, &group_info)?;
            }
            (
                KeyResponse::Published
                | KeyResponse::Devices(_)
                | KeyResponse::Roster { .. }
                | KeyResponse::Unavailable,
                _,
            ) => {}
        }
        Ok(())
    }

    /// Stores the roster, and then prepares a handshake if one is needed.
    ///
    /// The handshake creates the first group, resets the group, or is a commit that adds members'
    /// devices and removes unauthorized leaves.
    fn handle_roster(
        &mut self,
        now: Duration,
        id: ConversationId,
        selection: &PackageSelection,
        members: &BTreeSet<UserId>,
        packages: &[(DeviceIdentity, Vec<u8>)],
    ) -> Result<(), KeysError> {
        limits::check_roster(packages.len())?;
        let state = self.groups.get_mut(id);
        let work = self.pending_work.entry(id).or_default();
        let device = &self.device;
        let mut published = BTreeMap::new();
        let mut valid_packages = Vec::new();
        for (publisher, package) in packages {
            // Ignore a key package whose credential names a device other than its publisher.
            let Some((identity, key)) =
                claimed_identity(package).filter(|(identity, _)| identity == publisher)
            else {
                continue;
            };
            published.insert(identity, key);
            // A device with an invalid key package cannot be added, so skip it. That device has to
            // join by an external commit.
            valid_packages.extend(parse_key_package(device.key_store.provider(), package).ok());
        }
        state.update_roster(members, |user| selection.includes(user), published);
        work.users_to_check.retain(|user| !selection.includes(user));
        let is_due = work.needs_rekey || !work.users_to_add.is_empty();
        match state.membership() {
            // Do nothing if a handshake is already pending. This can happen if a node claims that
            // the history was rewritten, because that can make two requests overlap.
            _ if state.has_pending_handshake() => Ok(()),
            MembershipState::Joined if is_due || !state.unauthorized_leaves(device).is_empty() => {
                state.prepare_commit(device, valid_packages)
            }
            MembershipState::NotJoined => state.reset(device, valid_packages),
            MembershipState::NotEncrypted
                if state.is_encryption_requested() || state.was_encrypted() =>
            {
                if !state.create(device, valid_packages)? {
                    work.give_up(now);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
