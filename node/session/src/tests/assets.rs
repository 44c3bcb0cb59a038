//! Tests of messages with attachments: deleted assets, too many attachments, and the grant limit.

use ::assets::UploadRequest;
use chat::limits::{ATTACHMENTS_MAX, GRANTS_MAX};
use chat::{AssetCommand, AssetId, GrantEpoch, Outcome, Timestamp};
use futures::stream;

use super::*;

async fn upload(context: &SessionContext, identity: &Identity) -> AssetId {
    let media_type = "application/octet-stream".to_owned();
    let incoming = UploadRequest {
        owner: identity.user.clone(),
        name: String::new(),
        media_type,
        size: None,
        quota_bytes: u64::MAX,
    };
    let body = stream::iter([Ok(Bytes::from_static(b"bytes"))]);
    context.assets.upload(incoming, body).await.expect("accepted").id
}

/// Applies `command` to the record of an asset.
async fn apply_to_asset(context: &SessionContext, asset: AssetId, command: &AssetCommand) {
    let command = proto::encode_asset_command(asset, command);
    let outcome = context.router.submit(asset.slot(), command).await;
    assert!(matches!(outcome, Ok(Outcome::Accepted(_))), "{outcome:?}");
}

/// Returns the frame of a message to Bob with `assets` attached.
fn message_with_assets(tag: u64, name: &str, assets: &[AssetId]) -> ClientFrame {
    let attachment_uris = assets.iter().map(|asset| format!("/asset/{asset}")).collect();
    let body = Some(frames::MessageBody { attachment_uris, ..Default::default() });
    let to = Some(frames::send::To::Receiver("bob".to_owned()));
    let message_id = name.to_owned();
    ClientFrame::Send(frames::Send { tag, to, order: 0, predecessor: None, message_id, body })
}

#[tokio::test(start_paused = true)]
async fn retry_is_a_duplicate_even_if_its_asset_was_deleted() {
    let (_fake, context, alice, _bob) = setup();
    let (mut sender, _) = connect_caught_up(&context, &alice).await;
    let asset = upload(&context, &alice).await;
    let send = |tag: u64, name: &str| message_with_assets(tag, name, &[asset]);
    sender.request(send(1, "m1")).await;
    assert_eq!(sender.expect_stored(1).await.seq, 1);

    let revoke = AssetCommand::Revoke { conversation: direct(), below: GrantEpoch(1) };
    let delete = AssetCommand::Delete { created_before: Timestamp(u64::MAX) };
    for command in [revoke, delete] {
        apply_to_asset(&context, asset, &command).await;
    }
    sender.request(send(2, "m1")).await;
    let stored = sender.expect_stored(2).await;
    assert_eq!((stored.seq, stored.duplicate), (1, true));
    sender.request(send(3, "m2")).await;
    let frames::sent::Result::Problem(problem) = sender.expect_send_result(3).await else {
        panic!("expected a problem for the deleted asset")
    };
    assert_eq!((problem.code.as_str(), problem.retryable), ("asset_not_accessible", false));
}

#[tokio::test(start_paused = true)]
async fn attachment_limit_is_checked_before_any_grant() {
    let (fake, context, alice, _bob) = setup();
    let (mut sender, _) = connect_caught_up(&context, &alice).await;
    let mut assets = Vec::new();
    for _ in 0..=ATTACHMENTS_MAX {
        assets.push(upload(&context, &alice).await);
    }
    // Let the commands of connection setup finish.
    sender.until_pong().await;
    let before = *fake.command_count.lock();
    sender.request(message_with_assets(1, "m1", &assets)).await;
    let frames::sent::Result::Problem(problem) = sender.expect_send_result(1).await else {
        panic!("expected a problem for too many attachments")
    };
    let actual = (problem.code.as_str(), problem.expected);
    assert_eq!(actual, ("too_many_attachments", ATTACHMENTS_MAX as u64));
    assert_eq!(*fake.command_count.lock(), before, "nothing was proposed");
    sender.request(message_with_assets(2, "m2", &assets[1..])).await;
    assert_eq!(sender.expect_stored(2).await.seq, 1);
}

#[tokio::test(start_paused = true)]
async fn asset_at_grant_limit_cannot_be_sent_to_new_conversation() {
    let (_fake, context, alice, _bob) = setup();
    let (mut sender, _) = connect_caught_up(&context, &alice).await;
    let asset = upload(&context, &alice).await;
    for number in 0..GRANTS_MAX {
        let conversation = ConversationId::direct(&alice.user, &user(&format!("peer{number}")));
        let by = alice.user.clone();
        let grant_epoch = GrantEpoch::default();
        apply_to_asset(&context, asset, &AssetCommand::Grant { conversation, by, grant_epoch })
            .await;
    }
    sender.request(message_with_assets(1, "m1", &[asset])).await;
    let frames::sent::Result::Problem(problem) = sender.expect_send_result(1).await else {
        panic!("expected a problem for the grant limit")
    };
    assert_eq!((problem.code.as_str(), problem.expected), ("too_many_grants", GRANTS_MAX as u64));
}
