//! Tests reloading a running node's configuration file. A reload is atomic, and reports which keys
//! were applied and which need a restart.

#![allow(clippy::disallowed_methods, reason = "it watches a real process in real time")]

use crate::node_clients::TestCluster;
use crate::synod::{TestHome, eventually, stderr, stdout};
use chat::UserId;
use serde_json::{Value, json};
use synod_client::{Config, register};

const PASSWORD: &str = "correct horse battery";

#[test]
fn reload_applies_limits_and_log_filter_or_nothing_on_error() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 1);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let node = &mut cluster.nodes[0];
    let file = node.config_path().to_owned();
    let address = node.operations.to_string();
    let reload = ["config", "reload", "--operations", &address];
    let before = std::fs::read_to_string(&file).expect("the configuration file exists");
    let write_config =
        |extra: &str| std::fs::write(&file, format!("{before}{extra}")).expect("writable");

    for reload in [&reload[..], &["config", "reload", "--config", &file]] {
        let unchanged = home.run(reload);
        assert_eq!(stdout(&unchanged).trim(), "nothing changed", "{}", stderr(&unchanged));
    }

    let tight = "[limits]\nregister = { per_second = 1, burst = 1 }\n";
    write_config(&format!("{tight}[log]\nfilter = \"loud=what\"\n"));
    let refused = home.run(&reload);
    assert_eq!(refused.status.code(), Some(5), "{}", stderr(&refused));
    assert!(stderr(&refused).contains("nothing was changed") && stderr(&refused).contains("loud"));
    write_config(&format!("{tight}[lgo]\n"));
    let refused = home.run(&["config", "reload", "--config", &file]);
    assert_eq!(refused.status.code(), Some(2), "{}", stderr(&refused));
    assert!(stderr(&refused).contains("nothing was changed"), "{}", stderr(&refused));
    crate::synod::signal(node.pid(), "HUP");
    eventually("the failed reload is logged", || node.log().contains("nothing was changed"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let config = Config::new(vec![node.client], ca);
    let can_register = |name: &str| {
        let user = UserId::parse(name).expect("a valid user id");
        runtime.block_on(register(&config, &user, PASSWORD)).is_ok()
    };
    assert!(
        can_register("ada") && can_register("bob") && can_register("cyd"),
        "the limit is unchanged"
    );

    write_config(&format!("{tight}[log]\nfilter = \"debug\"\n[search]\nenabled = false\n"));
    let result = home.run(&[&reload[..], &["--json"]].concat());
    let result: Value = serde_json::from_str(&stdout(&result)).expect("JSON");
    let applied = ["limits.register.burst", "limits.register.per_second", "log.filter"];
    assert_eq!(result["applied"], json!(applied), "{result}");
    assert_eq!(result["needsRestart"], json!(["search.enabled"]));
    eventually("debug lines are logged", || node.log().contains(" DEBUG "));
    // The three earlier registrations count against the new limit, so at least one of the next two
    // must be refused.
    eventually("the new limit applies", || !can_register("dan") || !can_register("eve"));
    assert!(!node.has_exited());
}
