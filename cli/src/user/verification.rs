//! The terminal client's side of verification: approving devices, comparing safety numbers, and the
//! notices that sending is paused or that warn the user.
//!
//! The returned texts are not yet sanitized for the terminal.

use std::collections::BTreeSet;

use chat::UserId;
use common::exit::{Exit, Failure};
use synod_client::messenger::{
    DeviceApproval, EncryptionDetails, Messenger, Peer, VerificationState,
};

use crate::user::device::messenger_failure;

const APPROVED: &str = "this device is approved: it can verify contacts and /approve other devices";
const RESET_WARNING: &str = "your contacts will be warned and must verify you again, and your other \
                             devices need approval again: type /identity reset confirm";

/// What to show about the verification of a conversation.
#[derive(Debug, Default)]
pub(crate) struct VerificationSummary {
    /// Whether this is a direct conversation with a verified contact, in which sending is not
    /// paused and there is no warning.
    pub(crate) is_verified: bool,
    /// The reasons why sending is paused, and the persistent warnings.
    pub(crate) notices: Vec<String>,
}

/// Returns an empty summary if the messenger has stopped.
pub(crate) async fn summary(messenger: &Messenger, peer: &Peer) -> VerificationSummary {
    let details = messenger.encryption().details(peer).await;
    details.map(|details| summarize(&details, &messenger.user_id(), peer)).unwrap_or_default()
}

fn summarize(details: &EncryptionDetails, own_user: &str, peer: &Peer) -> VerificationSummary {
    let mut notices = Vec::new();
    for user in &details.paused_by {
        let reason = match state_of(details, user) {
            _ if user == own_user => {
                "one of your devices is not approved. Type /identity on each, \
                                      and sign out any that you do not know"
                    .to_owned()
            }
            VerificationState::Changed => format!(
                "the safety number with {user} has changed. Compare /safety and /verify again, or \
                 /unverify"
            ),
            _ => format!(
                "{user} has a device that they have not approved. Ask them to approve it or to \
                 sign it out"
            ),
        };
        notices.push(format!("sending is paused: {reason}"));
    }
    notices.extend(warning_text(details.warnings.iter().map(|device| device.user_id.as_str())));
    let is_verified = notices.is_empty()
        && matches!(peer, Peer::User { id } if state_of(details, id) == VerificationState::Verified);
    VerificationSummary { is_verified, notices }
}

fn state_of(details: &EncryptionDetails, user: &str) -> VerificationState {
    let member = details.members.iter().find(|member| member.user_id == user);
    member.map_or(VerificationState::Unverified, |member| member.state)
}

/// Returns the notice that sending is paused because each of these users has an unapproved device
/// or a new safety number.
pub(crate) fn paused_notice(users: &[UserId]) -> String {
    let names: Vec<&str> = users.iter().map(UserId::as_str).collect();
    format!(
        "sending is paused, because of an unapproved device or a new safety number of {}: /safety \
         says what to do",
        names.join(", ")
    )
}

/// Returns the warning about unapproved devices of these users, if there are any.
pub(crate) fn warning_text<'a>(users: impl Iterator<Item = &'a str>) -> Option<String> {
    let names = Vec::from_iter(BTreeSet::from_iter(users)).join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "warning: an unapproved device has joined a verified conversation as {names}, so \
             messages in that name may be forged. /dismiss NAME removes this warning"
        )
    })
}

/// `/identity`.
pub(crate) async fn identity(messenger: &Messenger, argument: &str) -> Result<String, Failure> {
    let encryption = messenger.encryption();
    let result = match argument {
        "" => encryption.approval().await.map(|status| status_text(&status)),
        "wait" => encryption.wait_for_approval().await.map(|()| APPROVED.to_owned()),
        "reset" => return Err(Failure::usage(RESET_WARNING)),
        "reset confirm" => encryption
            .reset_identity()
            .await
            .map(|()| format!("your identity is reset, and {APPROVED}")),
        _ => return Err(Failure::usage("use /identity, /identity wait or /identity reset")),
    };
    result.map_err(messenger_failure)
}

fn status_text(status: &DeviceApproval) -> String {
    let (code, state) = match status {
        DeviceApproval::Approved => return APPROVED.to_owned(),
        DeviceApproval::Unapproved { code } => (code, "this device is not approved"),
        DeviceApproval::Superseded { code } => {
            (code, "another device has reset your identity; sign it out if it is not yours")
        }
    };
    format!(
        "{code}  {state}. Type /approve with this code on an approved device, and then /identity \
         here; never send the code. Without such a device, use /backup restore KEY or /identity \
         reset"
    )
}

/// `/approve`.
pub(crate) async fn approve(messenger: &Messenger, code: &str) -> Result<String, Failure> {
    messenger.encryption().approve_device(code).await.map_err(messenger_failure)?;
    Ok("the device is approved: if it is not waiting, type /identity there to finish".to_owned())
}

/// `/safety`: returns the number to compare with `other`, with instructions.
pub(crate) async fn safety_number(
    messenger: &Messenger,
    peer: &Peer,
    other: &str,
) -> Result<String, Failure> {
    let encryption = messenger.encryption();
    if !encryption.is_enabled(peer).await.map_err(messenger_failure)? {
        let hint = "this conversation is not encrypted: enable encryption with /encrypt";
        return Err(Failure::new(Exit::Rejected, hint));
    }
    let number = encryption.safety_number(other).await.map_err(messenger_failure)?;
    let details = encryption.details(peer).await.map_err(messenger_failure)?;
    let instruction = match state_of(&details, other) {
        VerificationState::Verified => "You have verified it",
        VerificationState::UnapprovedDevice => {
            "You have verified it, but another device has joined"
        }
        VerificationState::Changed => "It has changed since you verified it: compare it again",
        VerificationState::Unverified => {
            "Compare it in person or on the phone. Only /verify keeps other devices from reading"
        }
    };
    Ok(format!("{number}  covers the devices that you and {other} have approved. {instruction}"))
}
