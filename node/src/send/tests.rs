//! Tests of the steps that precede a send.

use chat::{Body, DeviceId, MessageId};
use proto::frame::{SendRequest, SendTarget};

use super::*;
use crate::api::fake::user;
use crate::auth::tokens::Identity;

#[test]
fn too_many_attachments_are_not_granted() {
    let granted = |count: usize| {
        let attachment_uris = (0..count).map(|number| format!("/asset/{number:032x}")).collect();
        let request = SendRequest {
            tag: 0,
            to: SendTarget::Receiver(user("bob")),
            order: None,
            predecessor: None,
            message_id: MessageId::parse("m").expect("valid"),
            body: Body { attachment_uris, ..Body::default() },
        };
        let message = SubmittedMessage { sender: None, referenced: BTreeSet::new(), request };
        let alice = Identity { user: user("alice"), device: DeviceId(1) };
        let proposal = message.into_proposal(&alice).expect("valid");
        required_assets(&proposal).map(|assets| assets.len())
    };
    assert_eq!(granted(ATTACHMENTS_MAX), Some(ATTACHMENTS_MAX));
    assert_eq!(granted(ATTACHMENTS_MAX + 1), Some(0), "submitted without grants, to be refused");
}
