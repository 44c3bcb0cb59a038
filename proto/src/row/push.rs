//! Encoding of push registrations, their queued notifications, marks (the last message of a
//! conversation that caused a notification) and dead letters (undeliverable notifications).

use bytes::Bytes;
use chat::{
    DeadLetter, PushAlert, PushClaim, PushDisplay, PushId, PushNotification, PushRegistration,
    PushTarget, Seq, Timestamp,
};
use prost::Message as _;

use crate::rows::push_target::Target as Wire;
use crate::{DecodeError, convert, rows};

/// Encodes an entry of the index of users who have push registrations. The value is the user's
/// number of registrations. A user without any has no row.
pub fn encode_push_user(count: u32) -> Bytes {
    rows::PushUser { count }.encode_to_vec().into()
}

/// Decodes an entry of the push user index into the user's number of registrations.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_push_user(bytes: &[u8]) -> Result<u32, DecodeError> {
    let row = rows::PushUser::decode(bytes).map_err(DecodeError::for_field("push_user"))?;
    Ok(row.count)
}

/// Encodes the claim on a push address.
pub fn encode_push_claim(claim: &PushClaim) -> Bytes {
    push_claim_to_wire(claim).encode_to_vec().into()
}

/// Decodes the claim on a push address.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_push_claim(bytes: &[u8]) -> Result<PushClaim, DecodeError> {
    let row = rows::PushClaim::decode(bytes).map_err(DecodeError::for_field("push_claim"))?;
    push_claim_from_wire(&row)
}

pub(crate) fn push_claim_to_wire(claim: &PushClaim) -> rows::PushClaim {
    rows::PushClaim { user: claim.user.to_string(), push: claim.push.0, at_ms: claim.at.0 }
}

pub(crate) fn push_claim_from_wire(row: &rows::PushClaim) -> Result<PushClaim, DecodeError> {
    let user = convert::user("push_claim.user", &row.user)?;
    Ok(PushClaim { user, push: PushId(row.push), at: Timestamp(row.at_ms) })
}

/// Encodes a push registration without its notifications, marks and dead letters, which have their
/// own rows.
pub fn encode_push_registration(registration: &PushRegistration) -> Bytes {
    let row = rows::PushRegistration {
        device: registration.device.0,
        target: Some(push_target_to_wire(&registration.target)),
        created_at_ms: registration.created_at.0,
        last: registration.last,
        done: registration.done,
        display: (registration.display != PushDisplay::default())
            .then(|| push_display_to_wire(&registration.display)),
    };
    row.encode_to_vec().into()
}

/// Decodes a push registration. Its notifications, push marks and dead letters are stored in other
/// rows, and are left empty.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_push_registration(bytes: &[u8]) -> Result<PushRegistration, DecodeError> {
    let row =
        rows::PushRegistration::decode(bytes).map_err(DecodeError::for_field("registration"))?;
    if row.done > row.last {
        return Err(DecodeError::new(
            "registration.done",
            "exceeds the number of the last notification",
        ));
    }
    let target = row.target.ok_or_else(|| DecodeError::missing("registration.target"))?;
    let target = push_target_from_wire("registration.target", target)?;
    let device = convert::device("registration.device", row.device)?;
    let created_at = Timestamp(row.created_at_ms);
    let new = PushRegistration::new(device, target, created_at);
    let display = push_display_from_wire(&row.display.unwrap_or_default())?;
    Ok(PushRegistration { last: row.last, done: row.done, display, ..new })
}

pub(crate) fn push_display_to_wire(display: &PushDisplay) -> rows::PushDisplay {
    let alert = |alert: &PushAlert| rows::PushAlert {
        conversation: convert::conversation_bytes(alert.conversation),
        seq: alert.seq.0,
        edits: alert.edits,
    };
    rows::PushDisplay { alerts: display.alerts.iter().map(alert).collect(), badge: display.badge }
}

pub(crate) fn push_display_from_wire(row: &rows::PushDisplay) -> Result<PushDisplay, DecodeError> {
    let alert = |alert: &rows::PushAlert| {
        let conversation = convert::conversation("push_display.alerts", &alert.conversation)?;
        Ok(PushAlert { conversation, seq: Seq(alert.seq), edits: alert.edits })
    };
    let alerts = row.alerts.iter().map(alert).collect::<Result<_, DecodeError>>()?;
    Ok(PushDisplay { alerts, badge: row.badge })
}

/// Encodes a push notification.
pub fn encode_push_notification(notification: &PushNotification) -> Bytes {
    self::notification(notification).encode_to_vec().into()
}

/// Decodes a push notification.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_push_notification(bytes: &[u8]) -> Result<PushNotification, DecodeError> {
    let row = rows::PushNotification::decode(bytes)
        .map_err(DecodeError::for_field("push_notification"))?;
    notification_from_wire("push_notification.conversation", &row)
}

/// Encodes a push mark: the seq in a conversation up to which notifications have been created for a
/// push registration.
pub fn encode_push_mark(seq: Seq) -> Bytes {
    rows::PushMark { seq: seq.0 }.encode_to_vec().into()
}

/// Decodes a push mark.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_push_mark(bytes: &[u8]) -> Result<Seq, DecodeError> {
    let row = rows::PushMark::decode(bytes).map_err(DecodeError::for_field("push_mark"))?;
    Ok(Seq(row.seq))
}

/// Encodes a dead letter.
pub fn encode_dead_letter(letter: &DeadLetter) -> Bytes {
    let row = rows::DeadLetter {
        notification: Some(notification(&letter.notification)),
        at_ms: letter.at.0,
        attempts: letter.attempts,
        reason: letter.reason.clone(),
    };
    row.encode_to_vec().into()
}

/// Decodes a dead letter.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_dead_letter(bytes: &[u8]) -> Result<DeadLetter, DecodeError> {
    let row = rows::DeadLetter::decode(bytes).map_err(DecodeError::for_field("dead_letter"))?;
    let notification =
        row.notification.ok_or_else(|| DecodeError::missing("dead_letter.notification"))?;
    Ok(DeadLetter {
        notification: notification_from_wire("dead_letter.notification", &notification)?,
        at: Timestamp(row.at_ms),
        attempts: row.attempts,
        reason: row.reason,
    })
}

fn notification(notification: &PushNotification) -> rows::PushNotification {
    rows::PushNotification {
        conversation: convert::conversation_bytes(notification.conversation),
        seq: notification.seq.0,
        at_ms: notification.at.0,
    }
}

fn notification_from_wire(
    field: &'static str,
    row: &rows::PushNotification,
) -> Result<PushNotification, DecodeError> {
    let conversation = convert::conversation(field, &row.conversation)?;
    Ok(PushNotification { conversation, seq: Seq(row.seq), at: Timestamp(row.at_ms) })
}

pub(crate) fn push_target_to_wire(target: &PushTarget) -> rows::PushTarget {
    let token = |token: &String| rows::DeviceToken { token: token.clone() };
    let target = match target {
        PushTarget::Webhook { url, secret } => Wire::Webhook(rows::Webhook {
            url: url.clone(),
            secret: Bytes::copy_from_slice(secret),
        }),
        PushTarget::WebPush { endpoint, key, auth } => Wire::WebPush(rows::WebPush {
            endpoint: endpoint.clone(),
            key: Bytes::copy_from_slice(key),
            auth: Bytes::copy_from_slice(auth),
        }),
        PushTarget::Apns { token: value } => Wire::Apns(token(value)),
        PushTarget::Fcm { token: value } => Wire::Fcm(token(value)),
    };
    rows::PushTarget { target: Some(target) }
}

pub(crate) fn push_target_from_wire(
    field: &'static str,
    target: rows::PushTarget,
) -> Result<PushTarget, DecodeError> {
    let wrong_length = |_| DecodeError::new(field, "a key has the wrong length");
    match target.target.ok_or_else(|| DecodeError::missing(field))? {
        Wire::Webhook(wire) => {
            let secret = wire.secret[..].try_into().map_err(wrong_length)?;
            Ok(PushTarget::Webhook { url: wire.url, secret })
        }
        Wire::WebPush(wire) => Ok(PushTarget::WebPush {
            endpoint: wire.endpoint,
            key: wire.key[..].try_into().map_err(wrong_length)?,
            auth: wire.auth[..].try_into().map_err(wrong_length)?,
        }),
        Wire::Apns(wire) => Ok(PushTarget::Apns { token: wire.token }),
        Wire::Fcm(wire) => Ok(PushTarget::Fcm { token: wire.token }),
    }
}
