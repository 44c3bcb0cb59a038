//! The terminal client's side of verification: approving devices, comparing safety numbers, and the
//! notices that sending is paused or that warn the user.
//!
//! The returned texts are not yet sanitized for the terminal.

use std::collections::BTreeSet;

use chat::UserId;
use common::exit::{Exit, Failure, call_failure, request_failure};
use synod_client::{
    ApprovalCode, Client, IdentityError, IdentityStatus, NewDevice, Recipient, RequestError,
    Verification,
};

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

pub(crate) async fn summary(
    client: &Client,
    to: &Recipient,
) -> Result<VerificationSummary, RequestError> {
    let mut notices = Vec::new();
    for user in client.paused_by(to).await? {
        let reason = match client.verification(to, &user).await? {
            _ if user == *client.user() => {
                "one of your devices is not approved. Type /identity on \
                                            each, and sign out any that you do not know"
                    .to_owned()
            }
            Verification::Changed => format!(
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
    let warnings = client.device_warnings().await?;
    let is_clear = notices.is_empty() && warnings.iter().all(|it| it.user != *client.user());
    let is_verified = match to {
        Recipient::User(user) if is_clear => {
            client.verification(to, user).await? == Verification::Verified
        }
        _ => false,
    };
    notices.extend(warning_text(&warnings));
    Ok(VerificationSummary { is_verified, notices })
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

pub(crate) fn warning_text(warnings: &[NewDevice]) -> Option<String> {
    let names: BTreeSet<&str> = warnings.iter().map(|warning| warning.user.as_str()).collect();
    let names = Vec::from_iter(names).join(", ");
    (!warnings.is_empty()).then(|| {
        format!(
            "warning: an unapproved device has joined a verified conversation as {names}, so \
             messages in that name may be forged. /dismiss NAME removes this warning"
        )
    })
}

pub(crate) fn identity_failure(error: IdentityError) -> Failure {
    match &error {
        IdentityError::Rest(error) => call_failure(error),
        IdentityError::Request(error) => request_failure(error),
        IdentityError::InvalidCode | IdentityError::OwnUser => Failure::usage(error),
        IdentityError::NotPublished => Failure::unavailable(error),
        IdentityError::NotApproved => {
            Failure::new(Exit::NotAllowed, "this device is not approved: /identity says what to do")
        }
        IdentityError::NoKeys
        | IdentityError::WrongCode
        | IdentityError::OutdatedDevice
        | IdentityError::NoIdentity
        | IdentityError::ResetBlocked
        | IdentityError::NotCurrent => Failure::new(Exit::Rejected, error),
    }
}

/// `/identity`.
pub(crate) async fn identity(client: &Client, argument: &str) -> Result<String, Failure> {
    let result = match argument {
        "" => client.identity_status().await.map(|status| status_text(&status)),
        "wait" => client.wait_for_approval().await.map(|()| APPROVED.to_owned()),
        "reset" => return Err(Failure::usage(RESET_WARNING)),
        "reset confirm" => client
            .reset_identity()
            .await
            .map(|()| format!("your identity is reset, and {APPROVED}")),
        _ => return Err(Failure::usage("use /identity, /identity wait or /identity reset")),
    };
    result.map_err(identity_failure)
}

fn status_text(status: &IdentityStatus) -> String {
    let (code, state) = match status {
        IdentityStatus::Approved => return APPROVED.to_owned(),
        IdentityStatus::Unapproved(code) => (code, "this device is not approved"),
        IdentityStatus::Superseded(code) => {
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
pub(crate) async fn approve(client: &Client, code: &str) -> Result<String, Failure> {
    let code: ApprovalCode = code.parse().map_err(IdentityError::from).map_err(identity_failure)?;
    client.approve_device(&code).await.map_err(identity_failure)?;
    Ok("the device is approved: if it is not waiting, type /identity there to finish".to_owned())
}

/// `/safety`: returns the number to compare with `other`, with instructions.
pub(crate) async fn safety_number(
    client: &Client,
    to: &Recipient,
    other: &UserId,
) -> Result<String, Failure> {
    if client.is_encrypted(to).await.map_err(|error| request_failure(&error))? == Some(false) {
        let hint = "this conversation is not encrypted: enable encryption with /encrypt";
        return Err(Failure::new(Exit::Rejected, hint));
    }
    let number = client.safety_number(other).await.map_err(identity_failure)?;
    let state = client.verification(to, other).await.map_err(|error| request_failure(&error))?;
    let instruction = match state {
        Verification::Verified => "You have verified it",
        Verification::UnapprovedDevice => "You have verified it, but another device has joined",
        Verification::Changed => "It has changed since you verified it: compare it again",
        Verification::Unverified => {
            "Compare it in person or on the phone. Only /verify keeps other devices from reading"
        }
    };
    Ok(format!("{number}  covers the devices that you and {other} have approved. {instruction}"))
}
