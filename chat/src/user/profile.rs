//! Applies changes to a user's profile.
//!
//! A change comes from the user, from the application's backend, or from the `name` claim in a
//! token of an issuer (an external identity provider).

use super::account;
use super::result::{accepted, no_op, refused};
use crate::command::AccountUpdate;
use crate::digest::avatar_digest;
use crate::event::{UserApplyResult, UserEvent, UserWriteSet};
use crate::number::{OrderNumber, Timestamp};
use crate::outcome::{CommitInfo, Outcome, Refusal};
use crate::state::{AccountOrigin, IssuerName, User};

pub(super) fn set_issuer_name(
    user: &mut User,
    at: Timestamp,
    claim: &IssuerName,
) -> UserApplyResult {
    if !claim.is_news(&user.display_name, user.issuer_name.as_ref()) {
        return no_op(at);
    }
    let sets_name = user.display_name.is_empty() || user.issuer_name.is_some();
    // Record the new claim as at least one millisecond newer than the previous one. Token times are
    // whole seconds, so two tokens with different names can have the same time. If neither counted
    // as newer, the two names would keep replacing each other for as long as both tokens are used.
    let after_old = user.issuer_name.as_ref().map_or(0, |old| old.issued_at.0.saturating_add(1));
    let issued_at = claim.issued_at.max(Timestamp(after_old));
    user.issuer_name = Some(IssuerName { name: claim.name.clone(), issued_at });
    let is_renamed = sets_name && assign(&mut user.display_name, Some(&claim.name));
    let writes = UserWriteSet { account: true, ..UserWriteSet::default() };
    accepted(at, is_renamed.then_some(UserEvent::ProfileChanged), writes)
}

/// Creates a provisioned account.
pub(super) fn create(
    state: &mut Option<User>,
    at: Timestamp,
    fields: &AccountUpdate,
    name_taken: bool,
) -> UserApplyResult {
    // Create the account with an empty password hash, which no password matches.
    let mut created = account::create(state, at, "", &AccountOrigin::Backend, name_taken);
    if let Some(user) = state {
        update(user, at, fields);
        created.outcome =
            Outcome::Accepted(CommitInfo { at, order: OrderNumber(1), ..CommitInfo::default() });
    }
    created
}

/// Updates an existing account on behalf of the application that uses Synod. Refuses with
/// `NameTaken` if the account does not belong to that application.
pub(super) fn provision(
    user: &mut User,
    at: Timestamp,
    application_issuer: Option<&str>,
    fields: &AccountUpdate,
) -> UserApplyResult {
    if !user.origin.is_application(application_issuer) {
        return refused(Refusal::NameTaken);
    }
    update(user, at, fields)
}

pub(super) fn update(user: &mut User, at: Timestamp, fields: &AccountUpdate) -> UserApplyResult {
    let is_profile_changed = assign(&mut user.display_name, fields.display_name.as_ref())
        | assign(&mut user.custom, fields.custom.as_ref());
    let account =
        is_profile_changed | assign(&mut user.password_hash, fields.password_hash.as_ref());
    let event = is_profile_changed.then_some(UserEvent::ProfileChanged);
    accepted(at, event, UserWriteSet { account, ..UserWriteSet::default() })
}

pub(super) fn set_avatar(user: &mut User, at: Timestamp, image: &[u8]) -> UserApplyResult {
    let avatar = (!image.is_empty()).then(|| avatar_digest(image));
    if user.avatar == avatar {
        return no_op(at);
    }
    user.avatar = avatar;
    let writes = UserWriteSet { account: true, avatar: true, ..UserWriteSet::default() };
    accepted(at, Some(UserEvent::ProfileChanged), writes)
}

/// Sets `field` to `value`, if there is one. Returns whether that changed it.
fn assign<T: Clone + PartialEq>(field: &mut T, value: Option<&T>) -> bool {
    let Some(value) = value.filter(|value| **value != *field) else { return false };
    field.clone_from(value);
    true
}
