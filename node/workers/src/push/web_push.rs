//! Web Push requests (RFC 8030). The payload is encrypted for the browser (RFC 8291) as a single
//! `aes128gcm` record (RFC 8188).
//!
//! Variable names follow RFC 8291, section 3.4. Each message has its own key pair and salt, so no
//! key is ever used twice.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use chat::ConversationId;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::agreement::{ECDH_P256, EphemeralPrivateKey, UnparsedPublicKey, agree_ephemeral};
use ring::hmac;
use ring::rand::SystemRandom;
use transport::outgoing::Request;

/// How long a push service stores a message for an offline browser. It matches how long the pusher
/// would retry.
const TTL_SECONDS: u32 = 24 * 3600;
/// The record size in the header. The payload fits one record, and services must accept at least
/// 4,096 bytes.
const RECORD_BYTES: u32 = 4096;
/// The padding delimiter of the last record (RFC 8188, section 2).
const LAST_RECORD_DELIMITER: u8 = 2;

/// The inputs to the key derivation for one message.
struct KeyMaterial<'a> {
    /// The ECDH shared secret.
    ecdh_secret: &'a [u8],
    /// The ephemeral public key of this message.
    as_public: &'a [u8],
    /// The browser's public key.
    ua_public: &'a [u8; 65],
    /// The browser's authentication secret.
    auth_secret: &'a [u8; 16],
    salt: [u8; 16],
}

/// Returns whether the bytes are a valid P-256 public key, that is, a point on the curve.
pub fn is_valid_public_key(ua_public: &[u8; 65]) -> bool {
    let ua_public = UnparsedPublicKey::new(&ECDH_P256, ua_public);
    EphemeralPrivateKey::generate(&ECDH_P256, &SystemRandom::new())
        .is_ok_and(|private| agree_ephemeral(private, &ua_public, |_| ()).is_ok())
}

/// The keys of a push subscription, named as in RFC 8291.
#[derive(Clone, Copy)]
pub(super) struct SubscriptionKeys<'a> {
    /// The user agent's public key, an uncompressed P-256 point.
    pub(super) ua_public: &'a [u8; 65],
    pub(super) auth_secret: &'a [u8; 16],
}

/// Builds the request that delivers `plaintext`, encrypted, to the push service at `endpoint`.
pub(super) fn build_request(
    endpoint: &str,
    keys: SubscriptionKeys<'_>,
    salt: [u8; 16],
    plaintext: &[u8],
    authorization: String,
) -> Option<Request> {
    let SubscriptionKeys { ua_public, auth_secret } = keys;
    let private = EphemeralPrivateKey::generate(&ECDH_P256, &SystemRandom::new()).ok()?;
    let as_public = private.compute_public_key().ok()?;
    let as_public = as_public.as_ref();
    let peer = UnparsedPublicKey::new(&ECDH_P256, ua_public);
    let body = agree_ephemeral(private, &peer, |ecdh_secret| {
        encrypt(&KeyMaterial { ecdh_secret, as_public, ua_public, auth_secret, salt }, plaintext)
    });
    let headers = vec![
        ("authorization", authorization),
        ("content-type", "application/octet-stream".to_owned()),
        ("content-encoding", "aes128gcm".to_owned()),
        ("ttl", TTL_SECONDS.to_string()),
        // With a lower urgency, a sleeping phone may not get the push until it wakes.
        ("urgency", "high".to_owned()),
    ];
    Some(Request { url: endpoint.to_owned(), headers, body: body.ok()?? })
}

/// Returns the 32-character `Topic` header. With this header, a push replaces an earlier,
/// undelivered push about the same conversation (RFC 8030, section 5.4).
///
/// The topic depends on the subscription's keys, so the push service cannot tell which users share
/// a conversation.
pub(super) fn topic(keys: SubscriptionKeys<'_>, conversation: ConversationId) -> String {
    let hash = hmac(keys.auth_secret, &[b"synod/topic/", conversation.to_string().as_bytes()]);
    BASE64.encode(&hash[..24])
}

/// Encrypts `plaintext` and returns the content-coding header followed by the record.
fn encrypt(keys: &KeyMaterial<'_>, plaintext: &[u8]) -> Option<Bytes> {
    let prk_key = hmac(keys.auth_secret, &[keys.ecdh_secret]);
    let ikm = hmac(&prk_key, &[b"WebPush: info\0", keys.ua_public, keys.as_public, &[1]]);
    let prk = hmac(&keys.salt, &[&ikm]);
    let cek = hmac(&prk, &[b"Content-Encoding: aes128gcm\0", &[1]]);
    let nonce = hmac(&prk, &[b"Content-Encoding: nonce\0", &[1]]);

    let mut record = plaintext.to_vec();
    record.push(LAST_RECORD_DELIMITER);
    let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &cek[..16]).ok()?);
    let nonce = Nonce::try_assume_unique_for_key(&nonce[..12]).ok()?;
    key.seal_in_place_append_tag(nonce, Aad::empty(), &mut record).ok()?;
    assert!(record.len() <= RECORD_BYTES as usize, "the push payload fits one record");

    let mut body = Vec::with_capacity(86 + record.len());
    body.extend_from_slice(&keys.salt);
    body.extend_from_slice(&RECORD_BYTES.to_be_bytes());
    body.push(u8::try_from(keys.as_public.len()).ok()?);
    body.extend_from_slice(keys.as_public);
    body.extend_from_slice(&record);
    Some(body.into())
}

fn hmac(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    parts.iter().for_each(|part| context.update(part));
    context.sign().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes<const N: usize>(text: &str) -> [u8; N] {
        BASE64.decode(text).expect("base64url").try_into().expect("the expected length")
    }

    /// RFC 8291, section 5 and appendix A.
    #[test]
    fn encryption_matches_the_rfc_8291_example() {
        let ua_public = bytes(
            "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4",
        );
        let as_public: [u8; 65] = bytes(
            "BP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A8",
        );
        let ecdh_secret: [u8; 32] = bytes("kyrL1jIIOHEzg3sM2ZWRHDRB62YACZhhSlknJ672kSs");
        let keys = KeyMaterial {
            ecdh_secret: &ecdh_secret,
            as_public: &as_public,
            ua_public: &ua_public,
            auth_secret: &bytes("BTBZMqHH6r4Tts7J_aSIgg"),
            salt: bytes("DGv6ra1nlYgDCS1FRnbzlw"),
        };
        let encrypted = encrypt(&keys, b"When I grow up, I want to be a watermelon")
            .expect("encryption succeeds");
        let expected = "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27ml\
                        mlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A_yl95bQpu6cVPT\
                        pK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNWQexSgSxsj_Qulcy4a-fN";
        assert_eq!(BASE64.encode(encrypted), expected);
    }

    #[test]
    fn key_that_is_not_on_the_curve_is_rejected() {
        let point = bytes(
            "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4",
        );
        assert!(is_valid_public_key(&point));
        let mut other = point;
        other[64] ^= 1;
        assert!(!is_valid_public_key(&other));
        assert!(!is_valid_public_key(&[4; 65]));
    }
}
