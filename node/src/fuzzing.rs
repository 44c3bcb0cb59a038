//! Fuzz entry points for this crate's private decoders. For tests only.

use std::sync::Arc;

use auth::tokens::{KeySet, RefreshToken, SigningSeed, TokenService};
use bytes::Bytes;
use chat::Timestamp;
use runtime::clock::ManualClock;
use transport::Encoding;

/// Decodes `frame` as a session does on an established connection, as a text frame if `is_text` and
/// as a binary frame otherwise.
pub fn decode_frame(frame: &[u8], is_text: bool) {
    let encoding = if is_text { Encoding::Text } else { Encoding::Binary };
    session::fuzz_decode_frame(
        encoding,
        Arc::new(ManualClock::at(7)),
        Bytes::copy_from_slice(frame),
    );
}

/// Parses `input` as an access token, an invitation and a refresh token. Verification must always
/// fail, because it uses a key that has never signed a token.
pub fn verify_token(input: &str) {
    let seed = SigningSeed {
        id: "7".to_owned(),
        seed: [7; 32],
        active_from: Timestamp(0),
        retired: false,
    };
    let tokens = TokenService::new(Arc::new(Arc::new(KeySet::new(&[seed]))));
    assert!(tokens.verify(Timestamp(1), input).is_err(), "a forged access token must not verify");
    assert!(
        tokens.verify_invitation(Timestamp(1), input).is_err(),
        "a forged invitation must not verify"
    );
    if let Some(parsed) = RefreshToken::parse(input) {
        assert!(!tokens.is_genuine(&parsed, input), "a forged refresh token must not verify");
        assert!(
            RefreshToken::parse(&tokens.encode_refresh_token(&parsed)) == Some(parsed),
            "a refresh token round-trips"
        );
    }
}
