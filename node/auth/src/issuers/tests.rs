//! Tests of external tokens. The tokens are built by hand so that each forgery fails for exactly
//! one reason.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair,
    KeyPair as _,
};
use runtime::config::RsaAlgorithm::{self, Ps256, Rs256};
use serde_json::{Value, json};

use super::*;

const NOW: Timestamp = Timestamp(1_700_000_000_000);
const NOW_S: u64 = NOW.0 / 1000;

fn ed25519(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("32 bytes")
}

fn jwk(id: &str, pair: &Ed25519KeyPair) -> Value {
    let x = URL_SAFE_NO_PAD.encode(pair.public_key());
    json!({ "kty": "OKP", "crv": "Ed25519", "kid": id, "x": x })
}

fn trusting(keys: &str) -> Issuers {
    trusting_with(keys, Some(Rs256))
}

/// Returns the configuration of the test issuer, with the keys of `extra` added or replaced.
fn config(extra: &Value) -> IssuerConfig {
    let mut config = json!({ "issuer": "https://id.example", "audience": "synod" });
    extra.as_object().into_iter().flatten().for_each(|(key, value)| config[key] = value.clone());
    serde_json::from_value(config).expect("a valid issuer")
}

fn trusting_with(keys: &str, rsa: Option<RsaAlgorithm>) -> Issuers {
    configured(keys, config(&json!({ "rsa_algorithm": rsa })))
}

fn configured(keys: &str, config: IssuerConfig) -> Issuers {
    let rsa = config.rsa_algorithm;
    let trusted = TrustedIssuer {
        config,
        is_application: true,
        source: KeySource::File(PathBuf::new(), rsa),
        keys: RwLock::new(Some(Arc::new(keys::parse(keys, rsa).expect("valid keys")))),
    };
    Issuers(Arc::new([trusted]))
}

/// A fake key server that counts its requests and returns a scripted response. It hangs until a
/// response is set.
#[derive(Default)]
struct FakeKeyServer {
    response: Mutex<Option<Result<String, String>>>,
    fetches: AtomicUsize,
}

impl KeyFetcher for FakeKeyServer {
    fn fetch(&self, _url: &str, _bytes_max: usize) -> BoxFuture<'static, Result<Bytes, String>> {
        self.fetches.fetch_add(1, Ordering::Relaxed);
        let response = self.response.lock().clone();
        Box::pin(async {
            match response {
                Some(response) => response.map(Bytes::from),
                None => std::future::pending().await,
            }
        })
    }
}

impl FakeKeyServer {
    fn respond_with(&self, response: Result<String, &str>) {
        *self.response.lock() = Some(response.map_err(str::to_owned));
    }

    fn fetches(&self) -> usize {
        self.fetches.load(Ordering::Relaxed)
    }
}

/// Creates two issuers: the first gets its keys from `server`, the second from a file.
async fn url_and_file_issuers(server: &Arc<FakeKeyServer>, dir: &std::path::Path) -> Issuers {
    let file = dir.join("keys.json");
    std::fs::write(&file, key_set()).expect("writable");
    let issuers = [
        config(&json!({ "keys_url": "https://id.example/keys" })),
        config(&json!({ "issuer": "https://other.example", "keys": file })),
    ];
    let fetcher: Arc<dyn KeyFetcher> = Arc::clone(server) as _;
    Issuers::load(&issuers, &fetcher).await.expect("valid key files")
}

fn one_key(seed: u8) -> String {
    json!({ "keys": [jwk(&format!("k{seed}"), &ed25519(seed))] }).to_string()
}

async fn verify_signed_by(issuers: &Issuers, seed: u8) -> Result<ExternalToken, IssuerError> {
    let header = json!({ "alg": "EdDSA", "kid": format!("k{seed}") });
    let token = token(&header, &claims(), signer(seed));
    issuers.verify_or_fetch(NOW, &token, None).await.expect("the issuer is trusted")
}

#[tokio::test(start_paused = true)]
async fn unknown_key_triggers_a_rate_limited_fetch() {
    let server = Arc::new(FakeKeyServer::default());
    let dir = tempfile::tempdir().expect("writable");
    let issuers = url_and_file_issuers(&server, dir.path()).await;
    server.respond_with(Ok(one_key(1)));
    assert!(verify_signed_by(&issuers, 1).await.is_ok(), "the first token triggers a fetch");
    for _ in 0..50 {
        assert_eq!(
            verify_signed_by(&issuers, 9).await,
            Err(IssuerError::UnknownKey(Quoted::new("k9")))
        );
    }
    assert_eq!(server.fetches(), 1);
    server.respond_with(Ok(one_key(2)));
    tokio::time::advance(Duration::from_secs(11)).await;
    assert!(verify_signed_by(&issuers, 2).await.is_ok(), "an added key is accepted");
    assert_eq!(
        verify_signed_by(&issuers, 1).await,
        Err(IssuerError::UnknownKey(Quoted::new("k1"))),
        "a removed key is rejected"
    );
    assert_eq!(server.fetches(), 2);
}

#[tokio::test(start_paused = true)]
async fn previous_keys_stay_in_use_when_fetching_fails() {
    let server = Arc::new(FakeKeyServer::default());
    let dir = tempfile::tempdir().expect("writable");
    let issuers = url_and_file_issuers(&server, dir.path()).await;
    server.respond_with(Ok(one_key(1)));
    let stop = CancellationToken::new();
    let refresh_task = tokio::spawn(issuers.clone().refresh_keys(stop.clone()));
    while issuers
        .verify(NOW, &token(&json!({ "alg": "EdDSA" }), &claims(), signer(1)), None)
        .is_none_or(|result| result.is_err())
    {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    for broken in [Err("unreachable"), Ok("{ no JSON".to_owned()), Ok("{\"keys\":[]}".to_owned())] {
        server.respond_with(broken);
        tokio::time::sleep(Duration::from_secs(900)).await;
        assert!(verify_signed_by(&issuers, 1).await.is_ok());
    }
    assert!(server.fetches() > 3, "the server is polled again");
    stop.cancel();
    refresh_task.await.expect("no panic");
}

#[tokio::test(start_paused = true)]
async fn hanging_key_server_delays_only_its_own_tokens_briefly() {
    let server = Arc::new(FakeKeyServer::default());
    let dir = tempfile::tempdir().expect("writable");
    let issuers = url_and_file_issuers(&server, dir.path()).await;
    let waiting = tokio::spawn({
        let issuers = issuers.clone();
        async move {
            let started = tokio::time::Instant::now();
            (verify_signed_by(&issuers, 1).await, started.elapsed())
        }
    });
    let mut other = claims();
    other["iss"] = json!("https://other.example");
    let started = tokio::time::Instant::now();
    let good = token(&json!({ "alg": "EdDSA", "kid": "k1" }), &other, signer(1));
    assert!(
        issuers.verify_or_fetch(NOW, &good, None).await.expect("the issuer is trusted").is_ok()
    );
    assert_eq!(started.elapsed(), Duration::ZERO);
    let (result, took) = waiting.await.expect("no panic");
    assert_eq!(result, Err(IssuerError::NoKeys));
    assert!(took <= Duration::from_secs(4), "{took:?}");
}

fn claims() -> Value {
    json!({
        "iss": "https://id.example", "aud": ["other", "synod"], "sub": "alice",
        "iat": NOW_S, "nbf": NOW_S, "exp": NOW_S + 600, "device": "phone",
    })
}

fn token(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let encode = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let signed = format!("{}.{}", encode(header), encode(claims));
    let signature = sign(signed.as_bytes());
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

fn signer(seed: u8) -> impl Fn(&[u8]) -> Vec<u8> {
    move |signed| ed25519(seed).sign(signed).as_ref().to_vec()
}

fn key_set() -> String {
    json!({ "keys": [jwk("k1", &ed25519(1)), jwk("k2", &ed25519(2))] }).to_string()
}

fn verify_claims(claims: &Value) -> Result<ExternalToken, IssuerError> {
    let token = token(&json!({ "alg": "EdDSA", "kid": "k1" }), claims, signer(1));
    trusting(&key_set()).verify(NOW, &token, None).expect("the issuer is trusted")
}

fn claims_with(claim: &str, value: impl Into<Value>) -> Value {
    let mut claims = claims();
    claims[claim] = value.into();
    claims
}

#[test]
fn valid_token_yields_user_device_and_issue_time() {
    let issued = verify_claims(&claims()).expect("the token is valid");
    assert_eq!(issued.identity.user.as_str(), "alice");
    assert_eq!(
        (issued.device_name.as_str(), issued.issued_at, issued.undated),
        ("phone", NOW, None)
    );
    assert_eq!(
        verify_claims(&claims_with("jti", "another")).expect("valid").identity,
        issued.identity,
        "the same device"
    );
    assert_ne!(
        verify_claims(&claims_with("device", "tablet")).expect("valid").identity.device,
        issued.identity.device
    );
    assert_ne!(
        verify_claims(&claims_with("sub", "bob")).expect("valid").identity.device,
        issued.identity.device
    );
    let mut shared = claims();
    shared.as_object_mut().expect("an object").remove("device");
    assert_eq!(verify_claims(&shared).expect("valid").device_name, "https://id.example");
}

#[test]
fn invalid_or_missing_claims_are_rejected() {
    for (claim, value, expected) in [
        ("aud", json!("other"), r#"`aud` claim is "other", but it must include one of ["synod"]"#),
        ("aud", json!(null), "`aud` claim is missing"),
        ("exp", json!(NOW_S - 61), "has expired"),
        ("exp", json!("soon"), "`exp` claim must be a number"),
        ("nbf", json!(NOW_S + 61), "valid only in 61 s"),
        ("iat", json!(NOW_S + 61), "valid only in 61 s"),
        ("sub", json!("a b"), "`sub` claim may contain only"),
        ("sub", json!(7), "`sub` claim must hold the user id as a string"),
        ("device", json!("x".repeat(257)), "`device` claim must be a string of at most 256"),
        ("iss", json!("https://id.example/"), r#"but auth.issuers has "https://id.example""#),
        ("iss", json!("https://a.example\n"), r#""https://a.example\n" is not in auth.issuers"#),
        ("events", json!({ "logout": {} }), "does not sign a user in"),
        ("typ", json!("Refresh"), "does not sign a user in"),
        ("groups", json!(vec!["a".repeat(36); 600]), "leave out claims such as `groups`"),
    ] {
        let error = verify_claims(&claims_with(claim, value)).expect_err(claim).to_string();
        assert!(error.contains(expected), "{claim}: {error}");
    }
    assert!(verify_claims(&claims_with("groups", vec!["a".repeat(36); 500])).is_ok());
    for within in [("exp", NOW_S - 59), ("nbf", NOW_S + 59), ("iat", NOW_S + 59)] {
        assert!(
            verify_claims(&claims_with(within.0, within.1)).is_ok(),
            "{within:?} is within the allowed clock skew"
        );
    }
    for missing in ["sub", "exp", "aud"] {
        let mut claims = claims();
        claims.as_object_mut().expect("an object").remove(missing);
        assert!(verify_claims(&claims).is_err(), "{missing}");
    }
}

#[test]
fn token_without_an_issuer_is_left_to_the_cluster() {
    let issuers = trusting(&key_set());
    let foreign = token(&json!({ "alg": "EdDSA" }), &json!({ "sub": "alice" }), signer(1));
    for other in [foreign.as_str(), "", "..", "a.b.c"] {
        assert!(issuers.verify(NOW, other, None).is_none(), "{other}");
    }
}

#[test]
fn only_the_key_and_algorithm_of_the_issuer_are_accepted() {
    let issuers = trusting(&key_set());
    let verify = |header: Value, sign: &dyn Fn(&[u8]) -> Vec<u8>| {
        issuers.verify(NOW, &token(&header, &claims(), sign), None).expect("the issuer is trusted")
    };
    assert!(
        verify(json!({ "alg": "EdDSA" }), &signer(2)).is_ok(),
        "without a kid, every key is tried"
    );
    let wrong = Err(IssuerError::BadSignature);
    assert_eq!(
        verify(json!({ "alg": "EdDSA", "kid": "k1" }), &signer(2)),
        wrong,
        "with a kid, only that key is tried"
    );
    assert_eq!(verify(json!({ "alg": "EdDSA" }), &signer(3)), wrong);
    let unknown = Err(IssuerError::UnknownKey(Quoted::new("k3")));
    assert_eq!(verify(json!({ "alg": "EdDSA", "kid": "k3" }), &signer(1)), unknown);
    let other_algorithm = Err(IssuerError::WrongAlgorithm(Quoted::new("ES256")));
    assert_eq!(verify(json!({ "alg": "ES256" }), &signer(1)), other_algorithm);
    let public = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, ed25519(1).public_key().as_ref());
    let hmac = |signed: &[u8]| ring::hmac::sign(&public, signed).as_ref().to_vec();
    let unsupported = Err(IssuerError::UnsupportedAlgorithm(Quoted::new("HS256")));
    assert_eq!(verify(json!({ "alg": "HS256" }), &hmac), unsupported);
    for (kind, is_accepted) in [("JWT", true), ("at+JWT", true), ("application/logout+jwt", false)]
    {
        let result = verify(json!({ "alg": "EdDSA", "typ": kind }), &signer(1));
        assert_eq!(result.is_ok(), is_accepted, "{kind}");
    }
    assert!(verify(json!({ "alg": "none" }), &|_: &[u8]| Vec::new()).is_err());
}

#[test]
fn ecdsa_is_accepted_from_a_set_and_from_pem() {
    let random = SystemRandom::new();
    for (name, curve, algorithm, prefix) in [
        (
            "ES256",
            "P-256",
            &ECDSA_P256_SHA256_FIXED_SIGNING,
            "MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE",
        ),
        ("ES384", "P-384", &ECDSA_P384_SHA384_FIXED_SIGNING, "MHYwEAYHKoZIzj0CAQYFK4EEACIDYgAE"),
    ] {
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("entropy");
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random)
            .expect("the key was just generated");
        let point = &pair.public_key().as_ref()[1..];
        let (x, y) = point.split_at(point.len() / 2);
        let [x, y] = [x, y].map(|half| URL_SAFE_NO_PAD.encode(half));
        let set = json!({ "keys": [
            { "kty": "RSA", "n": "AQAB", "e": "AQAB", "kid": "for something else" },
            { "kty": "EC", "crv": curve, "kid": "p", "x": x, "y": y },
        ] });
        let rest = base64::engine::general_purpose::STANDARD.encode(point);
        let pem = format!("-----BEGIN PUBLIC KEY-----\n{prefix}{rest}\n-----END PUBLIC KEY-----\n");
        let sign = |signed: &[u8]| pair.sign(&random, signed).expect("entropy").as_ref().to_vec();
        for keys in [set.to_string(), pem] {
            let good = token(&json!({ "alg": name }), &claims(), sign);
            let issued = trusting(&keys).verify(NOW, &good, None).expect("the issuer is trusted");
            assert_eq!(issued.expect("the token is valid").identity.user.as_str(), "alice");
        }
    }
}

/// Builds a provider's token with `changes` applied to its claims, and verifies it. `extra` holds
/// additional settings for the configured issuer.
fn verify_as(
    extra: &Value,
    changes: &Value,
    installation: Option<&str>,
) -> Result<ExternalToken, IssuerError> {
    let mut claims = claims_with("device", Value::Null);
    changes.as_object().into_iter().flatten().for_each(|(key, value)| claims[key] = value.clone());
    let token = token(&json!({ "alg": "EdDSA" }), &claims, signer(1));
    let installation = installation.map(|id| InstallationId::parse(id).expect("valid"));
    let issuers = configured(&key_set(), config(extra));
    issuers.verify(NOW, &token, installation.as_ref()).expect("it has an issuer")
}

#[test]
fn client_names_its_device_unless_the_token_does() {
    let device = |claim: Option<&str>, installation| {
        let verified = verify_as(&json!({}), &json!({ "device": claim }), installation);
        let ExternalToken { identity, device_name, .. } = verified.expect("valid");
        assert_eq!(device_name, claim.unwrap_or("https://id.example"), "the id is never shown");
        identity.device
    };
    assert_eq!(device(Some("a"), Some("b")), device(Some("a"), None));
    let named = ["a", "b", "https://id.example"].map(|id| device(None, Some(id)));
    let all = [&named[..], &[device(Some("a"), None), device(None, None)]].concat();
    assert_eq!(std::collections::BTreeSet::from_iter(&all).len(), all.len());
}

#[test]
fn renamed_issuer_keeps_its_accounts_and_devices_but_not_its_tokens() {
    let renamed =
        json!({ "issuer": "https://new.example", "previous_issuers": ["https://id.example"] });
    for (claim, installation) in [(None, None), (Some("phone"), None), (None, Some("laptop"))] {
        let before = verify_as(&json!({}), &json!({ "device": claim }), installation);
        let changes = json!({ "device": claim, "iss": "https://new.example" });
        let after = verify_as(&renamed, &changes, installation);
        assert_eq!(before.expect("valid").identity, after.expect("valid").identity);
    }
    assert!(matches!(verify_as(&renamed, &json!({}), None), Err(IssuerError::PreviousIssuer(_))));
    let issuers = configured(&key_set(), config(&renamed));
    let origin = |issuer: &str| AccountOrigin::Issuer(issuer.to_owned());
    assert!(issuers.is_application(&origin("https://id.example")));
    assert!(!issuers.is_application(&origin("https://other.example")));
}

#[test]
fn audience_and_user_come_from_the_configured_claims() {
    let entra = json!({ "audience": ["web", "ios"], "audience_claim": "azp", "user_claim": "oid" });
    let user = |config: &Value, changes| {
        verify_as(config, &changes, None).map(|token| token.identity.user.to_string()).ok()
    };
    assert_eq!(
        user(&entra, json!({ "azp": "ios", "aud": null, "oid": "o-1" })),
        Some("o-1".into())
    );
    assert_eq!(user(&entra, json!({ "azp": "web", "sub": null, "oid": 12 })), Some("12".into()));
    assert_eq!(user(&entra, json!({ "azp": "tv", "aud": "web", "oid": "o-1" })), None);
    assert_eq!(user(&entra, json!({ "azp": "web" })), None, "`sub` does not stand in");
    let by_email = json!({ "user_claim": "email" });
    assert_eq!(
        user(&by_email, json!({ "email": "a@b", "email_verified": true })),
        Some("a@b".into())
    );
    assert_eq!(user(&by_email, json!({ "email": "a@b", "email_verified": false })), None);
}

#[test]
fn a_real_name_is_preferred_to_a_user_name_also_in_a_later_token() {
    let name = |changes| verify_as(&json!({}), &changes, None).expect("valid").name;
    let real =
        name(json!({ "name": " ", "given_name": "Ann", "family_name": "Lee", "nickname": "a" }));
    let real = real.expect("a name");
    let login = name(json!({ "preferred_username": "alee", "iat": NOW_S + 9 })).expect("a name");
    assert_eq!((&*real.name, &*login.name), ("Ann Lee", "alee"));
    assert!(real.is_news("alee", Some(&login)) && !login.is_news("Ann Lee", Some(&real)));
    assert_eq!(name(json!({ "email": "ann@example.com" })), None);
}

#[test]
fn key_files_without_a_usable_key_are_rejected() {
    let prefix = "MCowBQYDK2VwAyEA";
    let key = base64::engine::general_purpose::STANDARD.encode([9; 30]);
    for bad in [
        "",
        "{",
        "{\"keys\":[]}",
        "-----BEGIN PUBLIC KEY-----\n!!\n-----END PUBLIC KEY-----",
        &format!("-----BEGIN PUBLIC KEY-----\n{prefix}{key}\n-----END PUBLIC KEY-----"),
    ] {
        assert!(keys::parse(bad, None).is_err(), "{bad}");
    }
    let many: Vec<Value> = vec![jwk("k", &ed25519(1)); keys::KEYS_MAX + 1];
    assert!(keys::parse(&json!({ "keys": many }).to_string(), None).is_err());
}

#[test]
fn a_token_keeps_a_connection_open_until_it_expires() {
    let lifetime = |exp: Value| {
        let mut claims = claims();
        claims["exp"] = exp;
        let token = token(&json!({ "alg": "EdDSA" }), &claims, signer(1));
        let issued =
            trusting(&one_key(1)).verify(NOW, &token, None).expect("the issuer is trusted");
        issued.expect("a valid token").lifetime(NOW)
    };
    assert_eq!(lifetime(json!(NOW_S + 5)), Duration::from_secs(5));
    assert_eq!(lifetime(json!(NOW_S - 50)), Duration::from_secs(10), "the rest of the skew");
    assert_eq!(lifetime(json!(1e18)), LIFETIME_MAX);
}

/// Returns a sample by name: either one RSA public key in one of several formats, or a token that
/// OpenSSL signed with the matching private key.
fn rsa_sample(name: &str) -> Value {
    let sample: Value = serde_json::from_str(include_str!("rsa_sample.json")).expect("valid JSON");
    sample[name].clone()
}

fn rsa_text(name: &str) -> String {
    rsa_sample(name).as_str().expect("a string").to_owned()
}

fn rsa_jwk(member: &str, value: impl Into<Value>) -> Value {
    let mut jwk = rsa_sample("jwk");
    jwk[member] = value.into();
    jwk
}

fn set_of(keys: &[Value]) -> String {
    json!({ "keys": keys }).to_string()
}

/// Returns the algorithms whose sample tokens `keys` accept.
fn accepted(keys: &str, rsa: RsaAlgorithm) -> Vec<&'static str> {
    accepted_among(&["RS256", "PS256"], keys, Some(rsa))
}

fn accepted_among(
    names: &[&'static str],
    keys: &str,
    rsa: Option<RsaAlgorithm>,
) -> Vec<&'static str> {
    let issuers = trusting_with(keys, rsa);
    let is_accepted =
        |name: &&str| matches!(issuers.verify(NOW, &rsa_text(name), None), Some(Ok(_)));
    names.iter().copied().filter(is_accepted).collect()
}

#[test]
fn an_rsa_key_verifies_the_hash_that_it_names_or_by_default_any_with_pkcs_1() {
    let all = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];
    for name in all {
        assert_eq!(accepted_among(&all, &set_of(&[rsa_jwk("alg", name)]), None), [name]);
    }
    assert_eq!(accepted_among(&all, &rsa_text("spki"), None), all[..3]);
}

#[test]
fn an_rsa_key_in_any_form_is_bound_to_one_algorithm() {
    assert_eq!(accepted(&set_of(&[rsa_jwk("alg", "RS256")]), Ps256), ["RS256"]);
    assert_eq!(accepted(&set_of(&[rsa_jwk("alg", "PS256")]), Rs256), ["PS256"]);
    let modulus = URL_SAFE_NO_PAD.decode(rsa_sample("jwk")["n"].as_str().expect("a string"));
    let with_zero = [vec![0], modulus.expect("base64url")].concat();
    let padded = base64::engine::general_purpose::URL_SAFE.encode(with_zero);
    for keys in [
        set_of(&[rsa_jwk("x5c", json!(["ignored"]))]),
        set_of(&[rsa_jwk("other", json!({ "$serde_json::private::RawValue": "[" }))]),
        set_of(&[rsa_jwk("n", padded)]),
        rsa_text("spki"),
        rsa_text("pkcs1"),
        rsa_text("certificate"),
    ] {
        assert_eq!(accepted(&keys, Rs256), ["RS256"], "{keys}");
        assert_eq!(accepted(&keys, Ps256), ["PS256"], "{keys}");
    }
    assert!(keys::parse(&rsa_text("certificate").repeat(2), None).is_err(), "it may be a chain");
}

#[test]
fn an_rsa_signature_does_not_cover_other_claims() {
    for (name, rsa) in [("RS256", Rs256), ("PS256", Ps256)] {
        let genuine = rsa_text(name);
        let (_, signature) = genuine.rsplit_once('.').expect("a token");
        let reuse = |_: &[u8]| URL_SAFE_NO_PAD.decode(signature).expect("base64url");
        let forged = token(&json!({ "alg": name }), &claims(), reuse);
        let result = trusting_with(&rsa_text("spki"), Some(rsa)).verify(NOW, &forged, None);
        assert_eq!(result, Some(Err(IssuerError::BadSignature)));
    }
}

#[test]
fn an_unusable_key_is_skipped_and_explained_if_no_other_is_left() {
    for (jwk, reason) in [
        (rsa_jwk("use", "enc"), "not meant for signatures"),
        (rsa_jwk("key_ops", json!(["encrypt"])), "not meant for signatures"),
        (rsa_jwk("alg", "RSA-OAEP"), "unsupported"),
        (rsa_jwk("alg", "ES256"), "unsupported"),
        (rsa_jwk("n", URL_SAFE_NO_PAD.encode([0x7f; 256])), "2047 bits"),
        (rsa_jwk("n", ""), "0 bits"),
        (rsa_jwk("n", "!"), "not base64url"),
        (rsa_jwk("e", "AQ"), "exponent"),
        (json!({ "kty": "oct", "k": "c2VjcmV0" }), "unsupported"),
        (json!(7), "invalid type"),
    ] {
        let keys = [jwk, rsa_jwk("alg", "PS256")];
        assert_eq!(accepted(&set_of(&keys), Rs256), ["PS256"]);
        let error = keys::parse(&set_of(&keys[..1]), None).err().expect("no usable key");
        assert!(error.contains(reason), "{error}");
    }
}

/// A fake provider at `https://id.example/a` that serves this metadata. Every other URL returns a
/// key set.
struct FakeProvider(Value);

impl KeyFetcher for FakeProvider {
    fn fetch(&self, url: &str, _bytes_max: usize) -> BoxFuture<'static, Result<Bytes, String>> {
        let body = match url {
            "https://id.example/a/.well-known/openid-configuration" => self.0.to_string(),
            _ => key_set(),
        };
        Box::pin(async { Ok(body.into()) })
    }
}

#[tokio::test]
async fn discovery_needs_the_exact_issuer_and_keys_over_https() {
    let error = async |configured: &str, published: &str, jwks_uri: &str| {
        let config = json!({ "issuer": configured, "audience": "synod" });
        let config = serde_json::from_value(config).expect("a valid issuer");
        let provider = FakeProvider(json!({ "issuer": published, "jwks_uri": jwks_uri }));
        KeySource::from_config(&config, Arc::new(provider)).read().await.err().unwrap_or_default()
    };
    let plain = "https://id.example/a";
    let with_slash = "https://id.example/a/";
    assert_eq!(error(plain, plain, "https://keys.example").await, "");
    assert_eq!(error(with_slash, with_slash, "https://keys.example").await, "");
    assert!(error(plain, with_slash, "https://keys.example").await.contains("must match exactly"));
    assert!(error(plain, plain, "http://keys.example").await.contains("must begin with https"));
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_replaced_under_its_id_is_fetched() {
    let server = Arc::new(FakeKeyServer::default());
    let dir = tempfile::tempdir().expect("writable");
    let issuers = url_and_file_issuers(&server, dir.path()).await;
    server.respond_with(Ok(set_of(&[jwk("k2", &ed25519(1))])));
    assert_eq!(verify_signed_by(&issuers, 2).await, Err(IssuerError::BadSignature));
    server.respond_with(Ok(one_key(2)));
    tokio::time::advance(Duration::from_secs(11)).await;
    assert!(verify_signed_by(&issuers, 2).await.is_ok());
}
