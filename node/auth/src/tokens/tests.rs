//! Unit tests of access, refresh and invitation tokens, with fixed keys and a fixed time.

use chat::{ChangeNumber, GroupId};
use runtime::clock::SeededEntropy;
use serde_json::json;

use chat::DeviceId;

use super::*;

const NOW: Timestamp = Timestamp(1_700_000_000_000);
const HOUR: Duration = Duration::from_secs(60 * 60);

fn seed(id: &str, byte: u8) -> SigningSeed {
    SigningSeed { id: id.to_owned(), seed: [byte; 32], active_from: Timestamp(0), retired: false }
}

fn tokens(keys: &[SigningSeed]) -> TokenService {
    TokenService::new(Arc::new(Arc::new(KeySet::new(keys))))
}

fn alice() -> Identity {
    Identity { user: UserId::parse("alice").expect("valid"), device: DeviceId(0xa11ce) }
}

fn later(by: Duration) -> Timestamp {
    Timestamp(NOW.0 + u64::try_from(by.as_millis()).expect("short"))
}

/// Builds a JWT with any header and claims, signed with the key whose seed repeats the byte
/// `signer`, or unsigned.
fn forged(header: &serde_json::Value, claims: &serde_json::Value, signer: Option<u8>) -> String {
    let part = |value: &serde_json::Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let message = format!("{}.{}", part(header), part(claims));
    let signature = signer.map_or_else(String::new, |byte| {
        let pair =
            Ed25519KeyPair::from_seed_unchecked(&[byte; 32]).expect("any seed is a valid key");
        URL_SAFE_NO_PAD.encode(pair.sign(message.as_bytes()))
    });
    format!("{message}.{signature}")
}

fn claims() -> serde_json::Value {
    let device = DeviceId(0xa11ce).to_string();
    json!({ "sub": "alice", "device": device, "iat": NOW.0 / 1000, "exp": NOW.0 / 1000 + 60 })
}

#[test]
fn issued_token_verifies_until_it_expires() {
    let tokens = tokens(&[seed("k1", 1)]);
    let access = tokens.issue(NOW, &alice(), HOUR).expect("there is a key");
    assert_eq!(access.expires_at, later(HOUR));
    assert_eq!(tokens.verify(NOW, &access.token), Ok(alice()));
    assert_eq!(tokens.verify(later(HOUR), &access.token), Ok(alice()), "clock skew is tolerated");
    let expired = later(HOUR + CLOCK_SKEW_MAX);
    assert_eq!(tokens.verify(expired, &access.token), Err(TokenError::Expired));
}

#[test]
fn hand_built_token_is_valid_as_a_control_for_the_forgeries() {
    let good = forged(&json!({ "alg": "EdDSA", "kid": "k1" }), &claims(), Some(1));
    assert_eq!(tokens(&[seed("k1", 1)]).verify(NOW, &good), Ok(alice()));
}

#[test]
fn unsigned_token_is_rejected() {
    let tokens = tokens(&[seed("k1", 1)]);
    for alg in ["none", "None", "NONE", "EdDSA"] {
        let forged = forged(&json!({ "alg": alg, "kid": "k1" }), &claims(), None);
        assert!(tokens.verify(NOW, &forged).is_err(), "{alg}");
    }
}

#[test]
fn algorithm_confusion_attack_is_rejected() {
    let tokens = tokens(&[seed("k1", 1)]);
    // The classic attack: use the public key as an HMAC secret.
    let pair = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).expect("any seed is a valid key");
    let secret = hmac::Key::new(hmac::HMAC_SHA256, pair.public_key().as_ref());
    let unsigned = forged(&json!({ "alg": "HS256", "kid": "k1" }), &claims(), None);
    let confused = format!("{unsigned}{}", encode_mac(&secret, unsigned.trim_end_matches('.')));
    assert_eq!(tokens.verify(NOW, &confused), Err(TokenError::Malformed));
}

#[test]
fn token_signed_by_another_key_is_rejected() {
    let tokens = tokens(&[seed("k1", 1)]);
    let header = json!({ "alg": "EdDSA", "kid": "k1" });
    let forged_by_other = forged(&header, &claims(), Some(9));
    assert_eq!(tokens.verify(NOW, &forged_by_other), Err(TokenError::BadSignature));
    let unknown = forged(&json!({ "alg": "EdDSA", "kid": "k9" }), &claims(), Some(9));
    assert_eq!(tokens.verify(NOW, &unknown), Err(TokenError::UnknownKey));
    let without_kid = forged(&json!({ "alg": "EdDSA" }), &claims(), Some(1));
    assert_eq!(tokens.verify(NOW, &without_kid), Err(TokenError::Malformed));
}

#[test]
fn tampered_token_is_rejected() {
    let tokens = tokens(&[seed("k1", 1)]);
    let good = tokens.issue(NOW, &alice(), HOUR).expect("there is a key").token;
    let mut parts: Vec<&str> = good.split('.').collect();
    let altered = URL_SAFE_NO_PAD.encode(claims().to_string().replace("alice", "mallory"));
    parts[1] = &altered;
    assert_eq!(tokens.verify(NOW, &parts.join(".")), Err(TokenError::BadSignature));
    for garbage in ["", ".", "..", "a.b.c", "é.é.é", &"x".repeat(5000)] {
        assert_eq!(tokens.verify(NOW, garbage), Err(TokenError::Malformed), "{garbage:.10}");
    }
}

#[test]
fn missing_or_invalid_claims_are_rejected() {
    let tokens = tokens(&[seed("k1", 1)]);
    let header = json!({ "alg": "EdDSA", "kid": "k1" });
    for field in ["sub", "device", "iat", "exp"] {
        let mut claims = claims();
        claims.as_object_mut().expect("an object").remove(field);
        let token = forged(&header, &claims, Some(1));
        assert_eq!(tokens.verify(NOW, &token), Err(TokenError::Malformed), "{field}");
    }
    let mut claims = claims();
    claims["sub"] = json!("..");
    let token = forged(&header, &claims, Some(1));
    assert_eq!(tokens.verify(NOW, &token), Err(TokenError::Malformed));
}

#[test]
fn rotation_keeps_old_tokens_until_their_key_is_retired() {
    let old = tokens(&[seed("k1", 1)]).issue(NOW, &alice(), HOUR).expect("there is a key").token;
    let both = tokens(&[seed("k1", 1), seed("k2", 2)]);
    assert_eq!(both.verify(NOW, &old), Ok(alice()));
    let new = both.issue(NOW, &alice(), HOUR).expect("there is a key").token;
    assert_eq!(tokens(&[seed("k1", 1)]).verify(NOW, &new), Err(TokenError::UnknownKey));
    let retired = SigningSeed { retired: true, ..seed("k1", 1) };
    let after = tokens(&[retired.clone(), seed("k2", 2)]);
    assert_eq!(after.verify(NOW, &old), Err(TokenError::UnknownKey));
    assert_eq!(after.verify(NOW, &new), Ok(alice()));
    assert!(matches!(tokens(&[retired]).issue(NOW, &alice(), HOUR), Err(TokenError::NoKey)));
}

#[test]
fn new_key_signs_only_after_propagation_delay() {
    let active_from = later(Duration::from_secs(5));
    let new = SigningSeed { active_from, ..seed("k2", 2) };
    let behind = tokens(&[seed("k1", 1)]);
    let ahead = tokens(&[seed("k1", 1), new.clone()]);
    let signed = |at| ahead.issue(at, &alice(), HOUR).expect("there is a key").token;
    let invited = |at| ahead.sign_invitation(at, &invitation()).expect("there is a key");
    assert_eq!(
        behind.verify(NOW, &signed(NOW)),
        Ok(alice()),
        "a lagging node still accepts new tokens"
    );
    assert_eq!(behind.verify_invitation(NOW, &invited(NOW)), Ok(invitation()));
    assert_eq!(
        behind.verify(NOW, &signed(active_from)),
        Err(TokenError::UnknownKey),
        "the new key signs from its activation time"
    );
    assert_eq!(behind.verify_invitation(NOW, &invited(active_from)), Err(TokenError::UnknownKey));
    assert_eq!(ahead.verify(active_from, &signed(active_from)), Ok(alice()));
    let alone = tokens(&[new]);
    assert!(alone.issue(NOW, &alice(), HOUR).is_ok(), "the only key signs immediately");
}

#[test]
fn lagging_node_reports_newer_key_rather_than_invalid_token() {
    let key_with_id = |id: u64| seed(&id.to_string(), 1);
    let retired = SigningSeed { retired: true, ..key_with_id(41) };
    let behind = tokens(&[key_with_id(40), retired]);
    let verify_signed_by = |id: u64| {
        let ahead = tokens(&[key_with_id(id)]);
        let token = ahead.issue(NOW, &alice(), HOUR).expect("there is a key").token;
        let invited = ahead.sign_invitation(NOW, &invitation()).expect("there is a key");
        (behind.verify(NOW, &token), behind.verify_invitation(NOW, &invited))
    };
    assert_eq!(verify_signed_by(42), (Err(TokenError::NewerKey), Err(TokenError::NewerKey)));
    // These are the ids of a retired key, of an even older key, and of another cluster's key. Each
    // cluster starts its key ids at a random value.
    for id in [41, 39, 4_000_000] {
        assert_eq!(
            verify_signed_by(id),
            (Err(TokenError::UnknownKey), Err(TokenError::UnknownKey)),
            "{id}"
        );
    }
}

#[test]
fn refresh_retry_is_stable_across_key_rotation() {
    let before = tokens(&[seed("k1", 1)]);
    let after = tokens(&[seed("k1", 1), seed("k2", 2)]);
    let token = RefreshToken::generate(&SeededEntropy::new(5), alice());
    let next = |tokens: &TokenService, presented: &str| {
        tokens.next_refresh_token(&alice(), presented).expect("there is a key")
    };
    let presented = before.encode_refresh_token(&token);
    assert_eq!(next(&after, &presented), next(&before, &presented), "a retry gets the same token");
    let presented = after.encode_refresh_token(&token);
    assert_ne!(
        next(&after, &presented),
        next(&before, &presented),
        "a token of the new key is refreshed with the new key"
    );
}

fn invitation() -> Invitation {
    Invitation {
        group: GroupId::parse(&"a:./|".repeat(51)).expect("valid"),
        by: UserId::parse(&":".repeat(255)).expect("valid"),
        expires_at: later(HOUR),
        change: ChangeNumber(u64::MAX),
    }
}

/// Builds an invitation token by signing `domain` and `payload` with the key of `seed`.
fn signed(domain: &str, payload: &str, seed: u8) -> String {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("any seed is a valid key");
    let signature = pair.sign(format!("{domain}{payload}").as_bytes());
    format!("{}.{}", URL_SAFE_NO_PAD.encode(payload), URL_SAFE_NO_PAD.encode(signature))
}

#[test]
fn invitation_round_trips_until_it_expires() {
    let tokens = tokens(&[seed("k1", 1)]);
    let presented = tokens.sign_invitation(NOW, &invitation()).expect("there is a key");
    assert!(presented.len() < 1000, "too long for a URL: {presented}");
    let last = Timestamp(invitation().expires_at.0 - 1);
    for now in [NOW, last] {
        assert_eq!(tokens.verify_invitation(now, &presented), Ok(invitation()));
    }
    let expired = tokens.verify_invitation(invitation().expires_at, &presented);
    assert_eq!(expired, Err(TokenError::Expired));
    let retired = SigningSeed { retired: true, ..seed("k1", 1) };
    let after = self::tokens(&[retired, seed("k2", 2)]);
    assert_eq!(after.verify_invitation(NOW, &presented), Err(TokenError::UnknownKey));
}

#[test]
fn tampered_or_foreign_invitation_is_rejected() {
    let tokens = tokens(&[seed("k1", 1)]);
    let payload = format!("k1 {} 0 team alice", later(HOUR));
    let good = signed("synod/invitation/1:", &payload, 1);
    assert!(tokens.verify_invitation(NOW, &good).is_ok(), "the unmodified token is valid");
    let (_, signature) = good.split_once('.').expect("two parts");
    let altered = URL_SAFE_NO_PAD.encode(payload.replace("alice", "mallory"));
    let by_another = signed("synod/invitation/1:", &payload, 9);
    for forged in [format!("{altered}.{signature}"), by_another] {
        assert_eq!(
            tokens.verify_invitation(NOW, &forged),
            Err(TokenError::BadSignature),
            "{forged}"
        );
    }
    for garbage in ["", ".", "a.b", "é.é", &"x".repeat(5000)] {
        assert!(tokens.verify_invitation(NOW, garbage).is_err(), "{garbage:.10}");
    }
}

#[test]
fn tokens_are_not_valid_across_purposes() {
    let tokens = tokens(&[seed("k1", 1)]);
    let access = tokens.issue(NOW, &alice(), HOUR).expect("there is a key").token;
    assert!(tokens.verify_invitation(NOW, &access).is_err());
    let presented = tokens.sign_invitation(NOW, &invitation()).expect("there is a key");
    assert_eq!(tokens.verify(NOW, &presented), Err(TokenError::Malformed));
    // The same payload and key, but another signing domain.
    let payload = format!("k1 {} 0 team alice", later(HOUR));
    for domain in ["", "synod/other/1:"] {
        let other = signed(domain, &payload, 1);
        assert_eq!(
            tokens.verify_invitation(NOW, &other),
            Err(TokenError::BadSignature),
            "{domain}"
        );
    }
}

#[test]
fn refresh_token_round_trips_and_forgeries_fail_the_mac() {
    let tokens = tokens(&[seed("k1", 1)]);
    let entropy = SeededEntropy::new(5);
    let user = UserId::parse(&"a.b/@".repeat(51)).expect("the longest id");
    let identity = Identity { user, device: DeviceId(3) };
    let token = RefreshToken::generate(&entropy, identity.clone());
    let presented = tokens.encode_refresh_token(&token);
    let parsed = RefreshToken::parse(&presented).expect("the token parses");
    assert_eq!(parsed, token);
    assert_eq!(parsed.digest(), token.digest());
    assert!(tokens.is_genuine(&parsed, &presented));

    let without_mac = RefreshToken::generate(&entropy, identity).payload();
    for forgery in [without_mac.clone(), format!("{without_mac}."), format!("{without_mac}.AAAA")] {
        let parsed = RefreshToken::parse(&forgery).expect("the forgery parses");
        assert!(!tokens.is_genuine(&parsed, &forgery), "{forgery}");
    }
    for garbage in ["", "a", "a.b", "..", "a.b.c", "YQ.0000000000000003.short"] {
        assert_eq!(RefreshToken::parse(garbage), None, "{garbage}");
    }
}

#[test]
fn resume_mac_is_invalid_in_another_history_epoch() {
    let seed = [seed("1", 7)];
    let tokens =
        |epoch| TokenService::new(Arc::new(Arc::new(KeySet::for_history_epoch(&seed, epoch))));
    let mac = tokens(1).resume_mac(b"where to look").expect("there is a key");
    assert!(tokens(1).verify_resume_mac(b"where to look", mac.as_ref()));
    for other in [0, 2] {
        assert!(!tokens(other).verify_resume_mac(b"where to look", mac.as_ref()));
    }
    let before = TokenService::new(Arc::new(Arc::new(KeySet::new(&seed))));
    let mac = before.resume_mac(b"where to look").expect("there is a key");
    assert!(
        tokens(0).verify_resume_mac(b"where to look", mac.as_ref()),
        "epoch 0 accepts MACs made without an epoch"
    );
}

#[test]
fn asset_link_is_valid_for_one_asset_and_one_hour_and_as_no_other_token() {
    let service = tokens(&[seed("1", 1)]);
    let claims =
        LinkClaims { asset: chat::AssetId::new([1; 16]), identity: alice(), issued_at: NOW };
    let link = service.sign_asset_link(&claims).expect("there is a key");
    let last_second = later(HOUR - Duration::from_secs(1));
    assert_eq!(service.verify_asset_link(last_second, &link), Ok(claims.clone()));
    assert_eq!(service.verify_asset_link(later(HOUR), &link), Err(TokenError::Expired));

    let other = LinkClaims { asset: chat::AssetId::new([2; 16]), ..claims };
    let other = service.sign_asset_link(&other).expect("there is a key");
    let (payload, _) = other.split_once('.').expect("two parts");
    let (_, signature) = link.split_once('.').expect("two parts");
    let spliced = format!("{payload}.{signature}");
    assert_eq!(service.verify_asset_link(NOW, &spliced), Err(TokenError::BadSignature));

    assert!(service.verify(NOW, &link).is_err());
    assert_eq!(service.verify_invitation(NOW, &link), Err(TokenError::BadSignature));
    let access = service.issue(NOW, &alice(), HOUR).expect("there is a key");
    assert!(service.verify_asset_link(NOW, &access.token).is_err());
}
