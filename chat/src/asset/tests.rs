//! Tests of the asset and storage quota state machines.

use super::*;

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

fn conversation(number: u16) -> ConversationId {
    let mut bytes = [0; 16];
    bytes[14..].copy_from_slice(&number.to_be_bytes());
    ConversationId::from_bytes(&bytes).expect("slot 0")
}

fn create(owner: &str) -> AssetCommand {
    AssetCommand::Create {
        owner: user(owner),
        size: 5,
        sha256: Digest([1; 32]),
        name: String::new(),
        media_type: "image/png".to_owned(),
        holders: BTreeSet::from([Holder(1), Holder(2)]),
    }
}

fn created_asset() -> Option<Asset> {
    let mut asset = None;
    let applied = apply_asset(&mut asset, Timestamp(7), &create("alice"));
    assert!(matches!(applied.outcome, Outcome::Accepted(_)) && applied.changed);
    asset
}

fn grant(by: &str, number: u16) -> AssetCommand {
    grant_in_epoch(0, by, number)
}

/// Returns a `Grant` command whose proposer saw `grant_epoch` as the conversation's grant epoch.
fn grant_in_epoch(grant_epoch: u64, by: &str, number: u16) -> AssetCommand {
    let conversation = conversation(number);
    AssetCommand::Grant { conversation, by: user(by), grant_epoch: GrantEpoch(grant_epoch) }
}

fn revoke(number: u16, below: u64) -> AssetCommand {
    AssetCommand::Revoke { conversation: conversation(number), below: GrantEpoch(below) }
}

#[test]
fn repeated_create_is_duplicate_and_different_create_conflicts() {
    let mut asset = created_asset();
    let repeated = apply_asset(&mut asset, Timestamp(9), &create("alice"));
    assert_eq!(
        repeated.outcome,
        Outcome::Duplicate(CommitInfo { at: Timestamp(7), ..CommitInfo::default() })
    );
    let other = apply_asset(&mut asset, Timestamp(9), &create("bob"));
    assert!(matches!(other.outcome, Outcome::Conflict(_)));
    assert_eq!(asset, created_asset(), "neither command changed the record");
}

#[test]
fn first_grant_requires_owner_and_grants_are_idempotent() {
    let mut asset = created_asset();
    let early = apply_asset(&mut asset, Timestamp(8), &grant("bob", 1));
    assert_eq!(early.outcome, Outcome::Refused(Refusal::AssetNotAccessible));
    assert!(apply_asset(&mut asset, Timestamp(8), &grant("alice", 1)).changed);
    assert!(apply_asset(&mut asset, Timestamp(8), &grant("bob", 2)).changed);
    let repeated = apply_asset(&mut asset, Timestamp(9), &grant("bob", 2));
    assert!(matches!(repeated.outcome, Outcome::Accepted(_)) && !repeated.changed);
    assert_eq!(asset.expect("present").grants.len(), 2);
}

#[test]
fn grants_are_bounded() {
    let mut asset = created_asset();
    for number in 0..GRANTS_MAX {
        let number = u16::try_from(number).expect("a small limit");
        assert!(apply_asset(&mut asset, Timestamp(8), &grant("alice", number)).changed);
    }
    let beyond = apply_asset(&mut asset, Timestamp(8), &grant("alice", u16::MAX));
    let limit = GRANTS_MAX as u64;
    assert_eq!(beyond.outcome, Outcome::Refused(Refusal::TooManyGrants { limit }));
}

#[test]
fn granted_or_recent_asset_is_not_deleted() {
    let delete = |before| AssetCommand::Delete { created_before: Timestamp(before) };
    let mut asset = created_asset();
    let refused = Outcome::Refused(Refusal::NotAllowed);
    assert_eq!(apply_asset(&mut asset, Timestamp(9), &delete(7)).outcome, refused);
    assert!(apply_asset(&mut asset.clone(), Timestamp(9), &delete(8)).changed);
    apply_asset(&mut asset, Timestamp(8), &grant("alice", 1));
    assert_eq!(apply_asset(&mut asset, Timestamp(9), &delete(100)).outcome, refused);
    let mut absent = None;
    let missing = apply_asset(&mut absent, Timestamp(9), &delete(100));
    assert_eq!(missing.outcome, Outcome::Refused(Refusal::NoSuchAsset));
}

#[test]
fn renewed_grant_is_not_revoked() {
    let mut asset = created_asset();
    apply_asset(&mut asset, Timestamp(8), &grant("alice", 1));
    apply_asset(&mut asset, Timestamp(8), &grant_in_epoch(3, "alice", 2));
    assert!(apply_asset(&mut asset, Timestamp(8), &grant_in_epoch(1, "alice", 1)).changed);
    assert!(
        !apply_asset(&mut asset, Timestamp(8), &grant("alice", 1)).changed,
        "a grant's epoch only increases"
    );
    for (number, below) in [(1, 1), (2, 3), (9, 9)] {
        let applied = apply_asset(&mut asset, Timestamp(9), &revoke(number, below));
        assert!(matches!(applied.outcome, Outcome::Accepted(_)) && !applied.changed, "{number}");
    }
    assert!(apply_asset(&mut asset, Timestamp(9), &revoke(1, 2)).changed);
    assert!(
        !apply_asset(&mut asset, Timestamp(9), &revoke(1, 2)).changed,
        "revoking is idempotent"
    );
    assert!(apply_asset(&mut asset, Timestamp(9), &revoke(2, 4)).changed);
    let late = apply_asset(&mut asset, Timestamp(9), &grant_in_epoch(4, "bob", 2));
    assert_eq!(late.outcome, Outcome::Refused(Refusal::AssetNotAccessible));
    let delete = AssetCommand::Delete { created_before: Timestamp(8) };
    assert!(apply_asset(&mut asset.clone(), Timestamp(9), &delete).changed);
    assert!(apply_asset(&mut asset, Timestamp(9), &grant_in_epoch(4, "alice", 2)).changed);
    let outcome = apply_asset(&mut asset, Timestamp(9), &delete).outcome;
    assert_eq!(outcome, Outcome::Refused(Refusal::NotAllowed), "the asset was granted again");
}

#[test]
fn quota_charges_each_asset_once_and_release_refunds_it() {
    let mut storage = StorageUsage::default();
    let mut one = None;
    let mut other = None;
    let reserve = |size| StorageCommand::Reserve { size, limit: 10_000 };
    let at = Timestamp(3);
    let mut apply = |charge: &mut Option<AssetCharge>, command: StorageCommand| {
        let outcome = apply_storage(&mut storage, charge, at, &command);
        (outcome, storage)
    };
    let accepted = Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() });
    let (outcome, after) = apply(&mut one, reserve(6_000));
    assert_eq!(
        (outcome, after),
        (accepted.clone(), StorageUsage { bytes: 6_000, assets: 1, ..StorageUsage::default() })
    );
    let (outcome, after) = apply(&mut one, reserve(6_000));
    assert!(matches!(outcome, Outcome::Duplicate(_)) && after.assets == 1);
    let (outcome, _) = apply(&mut other, reserve(1));
    let limit = 10_000;
    assert_eq!(
        outcome,
        Outcome::Refused(Refusal::QuotaExceeded { limit }),
        "an asset is charged at least one block"
    );
    let (_, after) = apply(&mut other, StorageCommand::Release);
    assert_eq!(after.bytes, 6_000, "releasing an unreserved asset does nothing");
    let (outcome, after) = apply(&mut one, StorageCommand::Release);
    assert_eq!((outcome, after), (accepted, StorageUsage::default()));
}

#[test]
fn asset_id_round_trips_and_rejects_malformed_text() {
    let id = AssetId::new(*b"0123456789abcdef");
    assert_eq!(id.to_string(), "30313233343536373839616263646566");
    assert_eq!(id.to_string().parse(), Ok(id));
    assert_eq!(AssetId::from_bytes(id.as_bytes()), Ok(id));
    for text in ["", "30", "3031323334353637383961626364656G", "30313233343536373839616263646566 "]
    {
        assert_eq!(text.parse::<AssetId>(), Err(IdError::NotHex), "{text}");
    }
}

#[test]
fn usage_reports_are_idempotent_and_share_the_quota_with_assets() {
    let mut usage = Default::default();
    let mut one = Default::default();
    let mut other = Default::default();
    let report = |bytes, at| crate::UsageReport { bytes, changed_at: Timestamp(at) };
    for arriving in [report(9_000, 2), report(9_000, 2), report(5_000, 1)] {
        apply_usage_report(&mut usage, &mut one, Timestamp(9), arriving);
    }
    apply_usage_report(&mut usage, &mut other, Timestamp(9), report(6_000, 1));
    assert_eq!(usage.total(), 15_000);
    let reserve = StorageCommand::Reserve { size: 6_000, limit: 20_000 };
    let refused = apply_storage(&mut usage, &mut None, Timestamp(9), &reserve);
    assert_eq!(refused, Outcome::Refused(Refusal::QuotaExceeded { limit: 20_000 }));
    apply_usage_report(&mut usage, &mut one, Timestamp(9), report(1_000, 3));
    apply_storage(&mut usage, &mut None, Timestamp(9), &reserve);
    assert_eq!(usage.total(), 13_000);
}
