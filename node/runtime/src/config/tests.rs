//! Tests of parsing and validating the configuration file.

use super::*;

const VALID_CONFIG: &str = r#"
node = 1
data = "data"
[listen]
client = "127.0.0.1:7400"
peer = "127.0.0.1:7401"
operations = "127.0.0.1:7402"
plain = "127.0.0.1:7403"
[tls]
ca_file = "ca.pem"
client_certificate = "client.pem"
client_key = "client.key"
peer_certificate = "peer.pem"
peer_key = "peer.key"
[cluster]
id = "test"
replication = 1
[[cluster.nodes]]
id = 1
client = "127.0.0.1:7400"
peer = "127.0.0.1:7401"
operations = "127.0.0.1:7402"
"#;

fn error_after_edit(from: &str, to: &str) -> String {
    assert!(VALID_CONFIG.contains(from), "the text to replace is in the config");
    Config::parse(&VALID_CONFIG.replace(from, to), Path::new("/etc/synod"))
        .expect_err("the config is invalid")
}

#[test]
fn relative_paths_resolve_against_the_config_directory() {
    let config = Config::parse(VALID_CONFIG, Path::new("/etc/synod")).expect("valid");
    assert_eq!(config.data, Path::new("/etc/synod/data"));
    assert_eq!(config.tls.ca_file, Path::new("/etc/synod/ca.pem"));
    assert_eq!(config.cluster.shard_count(), 3);
}

#[test]
fn names_of_earlier_releases_are_still_read() {
    for threads in ["[runtime]\nplane_threads = 3", "[runtime]\n'plane_threads' = 3"] {
        let text = format!("{VALID_CONFIG}[storage]\nengine = 'fjall'\n{threads}\n");
        let config = Config::parse(&text, Path::new("/etc/synod")).expect("valid");
        assert_eq!(config.runtime.connection_threads, 3, "{threads}");
        assert_eq!(config.storage.engine, StorageEngine::Lsm);
    }
}

#[test]
fn unknown_key_error_suggests_the_closest_key() {
    let error = error_after_edit("plain =", "plane =");
    assert!(error.contains("did you mean `plain`?"), "{error}");
}

#[test]
fn invalid_value_error_names_the_key() {
    assert!(error_after_edit("node = 1", "node = 7").contains("node: this id is not among"));
    assert!(error_after_edit("id = \"test\"", "id = \"Test_1\"").contains("cluster.id"));
    assert!(error_after_edit("replication = 1", "replication = 3").contains("cluster.replication"));
    assert!(error_after_edit("replication = 1", "shards = 0").contains("cluster.shards"));
    assert!(
        error_after_edit("plain = \"127.0.0.1:7403\"", "plain = \"10.0.0.1:80\"")
            .contains("listen.plain")
    );
    assert!(error_after_edit("id = 1\nclient", "id = 0\nclient").contains("ids begin at 1"));
    assert!(
        error_after_edit("node = 1", "node = 1\npeers = [\"10.0.0.1\"]")
            .contains("peers: must list at most 8")
    );
    let error =
        error_after_edit("[listen]", "[advertise]\nnames = [\"Chat.example.org\"]\n[listen]");
    assert!(error.contains("advertise.names: must list at most 6"), "{error}");
}

#[test]
fn invalid_listen_setting_error_names_the_key() {
    for line in [
        "trusted_proxies = [\"10.0.0.0/33\"]",
        "trusted_proxies = [\"proxy.example\"]",
        "proxy_protocol = true",
        "connections_max = 0",
        "connections_per_address_max = 0",
        "handshakes_per_second = 0",
    ] {
        let (key, _) = line.split_once(' ').expect("a key and a value");
        let error = error_after_edit("[listen]", &format!("[listen]\n{line}"));
        assert!(error.starts_with(&format!("listen.{key}: ")), "{error}");
    }
}

#[test]
fn omitted_limit_fields_keep_their_defaults() {
    let text = "[limits]\nsends.per_second = 5\nread.user.burst = 7\n";
    let parsed = Config::parse(text, Path::new("/etc/synod")).expect("valid").limits;
    let mut expected = LimitsConfig::default();
    expected.sends.per_second = 5;
    expected.read.user.burst = 7;
    assert_eq!(parsed, expected);
}

#[test]
fn type_error_names_the_line() {
    let error = error_after_edit("node = 1", "node = \"one\"");
    assert!(error.contains("line 2"), "{error}");
}

#[test]
fn cache_sizes_follow_the_memory_unless_they_are_set() {
    let sizes_in_mib = |text: &str, memory_mib: u64| {
        let storage = Config::parse(text, Path::new("/"))?.storage;
        let memory = memory_mib << 20;
        Ok::<_, String>((
            storage.block_cache_size(memory) >> 20,
            storage.state_cache_size(memory) >> 20,
        ))
    };
    assert_eq!(sizes_in_mib("", 256), Ok((16, 32)));
    assert_eq!(sizes_in_mib("", 1024), Ok((32, 64)));
    assert_eq!(sizes_in_mib("", 65_536), Ok((64, 160)));
    let set = "[storage]\nblock_cache_bytes = 1073741824\nstate_cache_bytes = 1048576";
    assert_eq!(sizes_in_mib(set, 256), Ok((1024, 1)));
    for key in ["block_cache_bytes", "state_cache_bytes"] {
        let error = sizes_in_mib(&format!("[storage]\n{key} = 64"), 256).expect_err("too small");
        assert!(error.starts_with(&format!("storage.{key}: ")), "{error}");
    }
}

fn parse_with_variables(text: &str, variables: &[(&str, &str)]) -> Result<Config, String> {
    let variables =
        variables.iter().map(|(name, value)| (format!("SYNOD__{name}"), (*value).into()));
    Config::parse_with(text, Path::new("/etc/synod"), &Overrides::parse(variables)?)
}

#[test]
fn environment_sets_keys_of_every_type_over_the_file() {
    let file = "[advertise]\nzone = \"a\"\nweight = 2\n[log]\nfilter = \"warn\"";
    let variables = [
        ("DATA", "here"),
        ("ADVERTISE__ZONE", "1"),
        ("LOG__FILTER", ""),
        ("LISTEN__TRUSTED_PROXIES", "[\"10.0.0.0/8\"]"),
        ("LISTEN__PROXY_PROTOCOL", "true"),
        ("LIMITS__SENDS__PER_SECOND", "5"),
        ("STORAGE__ENGINE", "sled"),
        ("AUTH__ISSUERS", "[{ issuer = \"i\", audience = \"a\", keys = \"keys.json\" }]"),
    ];
    let config = parse_with_variables(file, &variables).expect("valid");
    assert_eq!(config.data, Path::new("/etc/synod/here"));
    assert_eq!((config.advertise.zone.as_deref(), config.advertise.weight), (Some("1"), 2));
    assert_eq!(config.log.filter, "warn", "an empty variable sets nothing");
    assert!(config.listen.proxy_protocol && config.listen.trusted_proxies == ["10.0.0.0/8"]);
    assert_eq!((config.limits.sends.per_second, config.storage.engine), (5, StorageEngine::Sled));
    assert_eq!(config.auth.issuers.len(), 1);
}

#[test]
fn discovery_needs_an_https_issuer_and_an_audience() {
    let is_valid = |issuer: &str, audience: &str| {
        let text = format!("[[issuers]]\nissuer = '{issuer}'\naudience = '{audience}'");
        toml::from_str::<AuthConfig>(&text).expect("valid TOML").validate().is_ok()
    };
    assert!(is_valid("https://id.example/realms/a/", "chat"));
    assert!(!is_valid("https://id.example", ""));
    for issuer in ["app", "http://a", "https://", "https://a?b", "https://a/.well-known/jwks.json"]
    {
        assert!(!is_valid(issuer, "chat"), "{issuer}");
    }
}

#[test]
fn error_says_whether_a_variable_or_the_file_is_wrong() {
    for (file, name, value, expected) in [
        ("", "ADVERTISE__ZOME", "a", "did you mean SYNOD__ADVERTISE__ZONE?"),
        ("", "PEERS", "a:1,b:1", "SYNOD__PEERS must be a TOML list"),
        ("", "LISTEN__PEER", "nowhere", "with SYNOD__LISTEN__PEER: "),
        ("", "advertise__zone", "a", "did you mean SYNOD__ADVERTISE__ZONE?"),
        ("", "ADVERTISE__WEIGHT", "abc", "must be a TOML integer, such as 10"),
        ("", "ADVERTISE__PEER", "host", "with SYNOD__ADVERTISE__PEER: advertise.peer: must be"),
        ("", "ADVERTISE__PEER", "a b:1", "advertise.peer: must be `host:port`"),
        ("\nlisten = 1", "LISTEN__PEER", "0.0.0.0:1", "line 2"),
        ("[log]\njsno = true", "DATA", "x", "did you mean `json`?"),
    ] {
        let error = parse_with_variables(file, &[(name, value)]).expect_err(name);
        assert!(error.contains(expected), "{error}");
    }
}
