//! Tests of the identity directory and of join tokens.

use std::io::Read as _;

use proptest::prelude::*;
use runtime::clock::{ManualClock, SeededEntropy};

use super::*;

fn config(dir: &Path) -> Config {
    let text = "[listen]\nclient = \"127.0.0.1:7400\"\npeer = \"127.0.0.1:7401\"\n";
    let config = format!("data = \"data\"\n{text}");
    Config::parse(&config, dir).expect("a valid config")
}

fn init_in(dir: &Path) -> NewCluster {
    let clock = ManualClock::at(1);
    let entropy = SeededEntropy::new(7);
    init_cluster(&config(dir), 2, &clock, &entropy).expect("an empty directory")
}

#[test]
fn init_writes_an_identity_and_cannot_be_repeated() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = init_in(dir.path());
    let mut config = config(dir.path());
    assert_eq!(load_into_config(&mut config).expect("the node has an identity"), []);
    assert_eq!((config.node, config.cluster.id.as_str()), (1, "synod"));
    let again = init_cluster(&config, 2, &ManualClock::at(1), &SeededEntropy::new(8));
    assert!(matches!(again, Err(IdentityError::AlreadyInitialized { node: 1, .. })), "{again:?}");
    let state = BootstrapState::load(&config).expect("readable").expect("not bootstrapped yet");
    assert_eq!(state.admission.join_tokens[0].secret, cluster.join_token.fingerprint());
    assert_eq!(state.admission.claims[0].secret, sha256_fingerprint(cluster.claim.as_bytes()));
    BootstrapState::remove(&config);
    assert!(
        BootstrapState::load(&config).expect("readable").is_none(),
        "the file with the CA key is gone"
    );
}

#[test]
fn secret_files_are_readable_only_by_their_owner() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().expect("a temporary directory");
    init_in(dir.path());
    let files = IdentityPaths::in_data_dir(&dir.path().join("data"));
    for path in [&files.key, &files.bootstrap] {
        let mode = fs::metadata(path).expect("the file exists").permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}", path.display());
    }
}

#[test]
fn write_private_replaces_a_file_atomically() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("disk.key");
    write_private(&path, "first").expect("writable");
    // Keep the old file open, to check that the next write does not modify it in place. A crash
    // during the write must leave the old file intact.
    let mut old_file = fs::File::open(&path).expect("the file exists");
    write_private(&path, "second").expect("writable");
    let mut text = String::new();
    old_file.read_to_string(&mut text).expect("readable");
    assert_eq!(text, "first");
    assert_eq!(fs::read_to_string(&path).expect("readable"), "second");
    assert_eq!(fs::read_dir(dir.path()).expect("readable").count(), 1, "no temporary file is left");
}

#[test]
fn claim_secret_never_looks_like_a_command_line_option() {
    for seed in 0..256 {
        let secret = generate_claim_secret(&SeededEntropy::new(seed));
        assert!(secret.starts_with("sc1."), "{secret}");
    }
}

#[test]
fn token_round_trips_and_debug_hides_its_secret() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let token = init_in(dir.path()).join_token;
    let text = token.reveal();
    assert_eq!(
        JoinToken::parse(&format!(" {text}\n")).expect("surrounding whitespace is ignored"),
        token
    );
    let ca_pem = fs::read_to_string(IdentityPaths::in_data_dir(&dir.path().join("data")).ca);
    let lines = |pem: &str| pem.lines().collect::<String>();
    assert_eq!(lines(&token.ca_pem()), lines(&ca_pem.expect("readable")));
    let secret = text.split('.').nth(1).expect("a secret");
    assert!(!format!("{token:?}").contains(secret));
}

#[test]
fn node_fingerprint_is_stable_and_differs_between_directories() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    init_in(dir.path());
    let config = config(dir.path());
    let entropy = SeededEntropy::new(1);
    let first = node_fingerprint(&config, &entropy).expect("the node has a key");
    assert_eq!(node_fingerprint(&config, &entropy).expect("the node has a key"), first);
    let other = tempfile::tempdir().expect("a temporary directory");
    init_in(other.path());
    assert_ne!(node_fingerprint(&self::config(other.path()), &entropy).expect("a key"), first);
}

#[test]
fn malformed_identity_error_names_the_file() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    init_in(dir.path());
    let data = dir.path().join("data");
    let path = IdentityPaths::in_data_dir(&data).node;
    let foreign = r#"{"schema":"synod/identity/v9","cluster":"x","node":1,"peers":[]}"#;
    for wrong in ["", "{}", "[]", foreign] {
        fs::write(&path, wrong).expect("writable");
        let error = NodeIdentity::load(&data).expect_err("no identity").to_string();
        assert!(error.contains("node.json"), "{error}");
    }
}

#[test]
fn uninitialized_node_error_suggests_synod_init() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let error = load_into_config(&mut config(dir.path())).expect_err("nobody");
    assert!(error.to_string().contains("synod init"), "{error}");
}

proptest! {
    #[test]
    fn token_parsing_never_panics(text in ".{0,80}", tail in "[A-Za-z0-9_.-]{0,80}") {
        let _ = JoinToken::parse(&text);
        let _ = JoinToken::parse(&format!("sj1.{tail}"));
    }
}
