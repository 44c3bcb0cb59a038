//! Tests of grant revocation and its races with in-flight messages, on one node with a fake
//! cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use chat::{Body, ChangeMessage, Command, MessageId, MessageOp, Outcome, Refusal, SendMessage};
use futures::stream;
use shard::read::history::Consistency;
use shard::read::profiles::Identity;
use shard::testing::{FakeCluster, InjectedFault, user};

use super::*;
use crate::UploadRequest;
use crate::testing::assets_with_object_store;

struct Fixture {
    fake: Arc<FakeCluster>,
    assets: AssetService,
    anna: Identity,
}

fn conversation() -> ConversationId {
    ConversationId::direct(&user("anna"), &user("ben"))
}

impl Fixture {
    fn new() -> Self {
        let fake = FakeCluster::new();
        let anna = fake.create_user("anna", 1);
        fake.create_user("ben", 2);
        let assets = assets_with_object_store(&fake, None);
        Self { fake, assets, anna }
    }

    async fn upload(&self) -> AssetId {
        let media_type = "application/octet-stream".to_owned();
        let incoming = UploadRequest {
            owner: self.anna.user.clone(),
            name: String::new(),
            media_type,
            size: None,
            quota_bytes: u64::MAX,
        };
        let body = stream::iter([Ok(Bytes::from_static(b"bytes"))]);
        self.assets.upload(incoming, body).await.expect("accepted").id
    }

    async fn grant(&self, asset: AssetId) -> GrantEpoch {
        let granted = self
            .assets
            .grant_to_conversation(&self.anna.user, &[asset].into(), conversation())
            .await;
        granted.expect("anna owns the asset").grant_epoch
    }

    /// Sends a message from anna to ben that references an asset granted at `grant_epoch`.
    fn send(&self, name: &str, asset: AssetId, grant_epoch: GrantEpoch) -> Outcome {
        self.fake.apply(conversation(), &self.message(name, asset, grant_epoch))
    }

    fn message(&self, name: &str, asset: AssetId, grant_epoch: GrantEpoch) -> Command {
        Command::Send(SendMessage {
            sender: self.anna.user.clone(),
            device: self.anna.device,
            receiver: Some(user("ben")),
            order: None,
            predecessor: None,
            message_id: MessageId::parse(name).expect("valid"),
            body: Body { attachment_uris: vec![format!("/asset/{asset}")], ..Body::default() },
            grant_epoch,
        })
    }

    fn delete(&self, seq: u64) {
        let change = ChangeMessage {
            by: self.anna.user.clone(),
            device: self.anna.device,
            change_id: MessageId::parse(&format!("c{seq}")).expect("valid"),
            seq: Seq(seq),
            op: MessageOp::Delete,
        };
        let outcome = self.fake.apply(conversation(), &Command::Change(change));
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
    }

    /// Advances the clock by the time to live of unsent assets.
    fn advance_past_ttl(&self) {
        let ttl_ms = u64::try_from(self.assets.unsent_ttl().as_millis()).expect("fits in u64");
        self.fake.clock.advance(ttl_ms);
    }

    fn is_granted(&self, asset: AssetId) -> bool {
        let record = self.fake.asset(asset).expect("readable").expect("recorded");
        !record.grants.is_empty()
    }
}

#[tokio::test(start_paused = true)]
async fn grant_is_revoked_after_last_referencing_message_is_deleted() {
    let fixture = Fixture::new();
    let once = fixture.upload().await;
    let twice = fixture.upload().await;
    for (name, asset) in [("m1", twice), ("m2", once), ("m3", twice)] {
        let grant_epoch = fixture.grant(asset).await;
        assert!(matches!(fixture.send(name, asset, grant_epoch), Outcome::Accepted(_)));
    }
    fixture.delete(2);
    fixture.assets.revoke_all().await;
    assert!(fixture.is_granted(once), "recent assets are skipped");
    fixture.advance_past_ttl();
    fixture.delete(1);
    fixture.assets.revoke_all().await;
    assert!(!fixture.is_granted(once));
    assert!(fixture.is_granted(twice), "the third message still references it");
    fixture.delete(3);
    fixture.assets.revoke_all().await;
    assert!(!fixture.is_granted(twice));
}

#[tokio::test(start_paused = true)]
async fn recipient_has_access_only_while_a_message_references_the_asset() {
    let fixture = Fixture::new();
    let ben = user("ben");
    let asset = fixture.upload().await;
    let other_conversation = ConversationId::direct(&ben, &user("carol"));
    let refusals = async || {
        let read =
            fixture.assets.authorize_read(&ben, asset, Consistency::Linearizable).await.err();
        let back =
            fixture.assets.grant_to_conversation(&ben, &[asset].into(), conversation()).await.err();
        let onward = fixture
            .assets
            .grant_to_conversation(&ben, &[asset].into(), other_conversation)
            .await
            .err();
        [read, back, onward].map(|problem| problem.map(|problem| problem.code))
    };
    let grant_epoch = fixture.grant(asset).await;
    fixture.send("m1", asset, grant_epoch);
    fixture.send("m2", asset, grant_epoch);
    fixture.delete(1);
    assert_eq!(refusals().await, [None; 3], "the second message still references it");
    fixture.delete(2);
    assert_eq!(refusals().await, [Some(proto::ProblemCode::AssetNotAccessible); 3]);
}

#[tokio::test(start_paused = true)]
async fn message_with_stale_grant_is_refused_and_its_retry_accepted() {
    let fixture = Fixture::new();
    let asset = fixture.upload().await;
    // The grant is made for the conversation's first message, so the conversation does not exist
    // yet.
    let early = fixture.grant(asset).await;
    fixture.advance_past_ttl();
    fixture.assets.revoke_all().await;
    assert!(!fixture.is_granted(asset));
    assert_eq!(fixture.send("m1", asset, early), Outcome::Refused(Refusal::StaleGrant));
    let late = fixture.grant(asset).await;
    assert!(early < late);
    assert!(matches!(fixture.send("m1", asset, late), Outcome::Accepted(_)));
    fixture.assets.revoke_all().await;
    assert!(fixture.is_granted(asset), "a message references it");
    let again = fixture.grant(asset).await;
    assert!(matches!(fixture.send("m2", asset, again), Outcome::Accepted(_)));
}

#[tokio::test(start_paused = true)]
async fn message_committed_just_before_the_epoch_rises_keeps_its_grant() {
    let fixture = Fixture::new();
    let referenced = fixture.upload().await;
    let unreferenced = fixture.upload().await;
    let grant_epoch = fixture.grant(referenced).await;
    fixture.grant(unreferenced).await;
    fixture.advance_past_ttl();
    // The revocation round looks for references, and then proposes a command that raises the grant
    // epoch. Commit the message between these two steps, so that the round's first lookup misses
    // it.
    let message = Box::new(fixture.message("m1", referenced, grant_epoch));
    fixture.fake.faults.lock().push_back(InjectedFault::AppliedLate(conversation(), message));
    fixture.assets.revoke_all().await;
    assert!(!fixture.is_granted(unreferenced), "the round reached the revocation step");
    assert!(fixture.is_granted(referenced), "a message references it");
}

#[tokio::test(start_paused = true)]
async fn shard_that_does_not_answer_proves_neither_absence_nor_lack_of_references() {
    let fixture = Fixture::new();
    let asset = fixture.upload().await;
    let absent = AssetId::new([7; 16]);
    let grant_epoch = fixture.grant(asset).await;
    for partitioned in [true, false] {
        fixture.fake.partitioned.store(partitioned, Ordering::Relaxed);
        let grants = [(conversation(), [(asset, grant_epoch)].into())].into();
        let unreferenced = fixture.assets.unreferenced(Recency::Linearizable, grants).await;
        assert_eq!(unreferenced.is_empty(), partitioned);
        assert_eq!(fixture.assets.is_known_absent(absent).await, !partitioned);
    }
}
