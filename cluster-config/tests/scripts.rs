//! Golden script tests of the state machine. Each line that starts with `>` is a command, followed
//! by its expected output. The scripts double as executable documentation.
//!
//! `SYNOD_REWRITE=1 cargo test -p synod-cluster-config scripts` overwrites them with the current output.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use cluster_config::{
    AcmeAccount, Addresses, AdmissionState, CaKeyPair, CertificateStatus, ClusterConfig, ClusterId,
    Command, FeatureLevel, Fingerprint, GroupId, JoinToken, NodeId, NodeSpec, NodeState,
    OperatorClaim, PlanLimits, PublicCertificate, Setting, Slot, TokenKey, apply, plan,
};

fn scripts() -> Vec<PathBuf> {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let files = std::fs::read_dir(dir).expect("the scripts directory exists");
    let mut files: Vec<PathBuf> = files.map(|file| file.expect("readable").path()).collect();
    files.sort();
    files
}

#[test]
fn golden_scripts_match() {
    let scripts = scripts();
    assert!(!scripts.is_empty(), "the scripts were found");
    for path in scripts {
        let mut text = std::fs::read_to_string(&path).expect("readable");
        let run = run(&text);
        if std::env::var_os("SYNOD_REWRITE").is_some() {
            std::fs::write(&path, &run).expect("writable");
            text = run.clone();
        }
        for (index, (expected, actual)) in text.lines().zip(run.lines()).enumerate() {
            assert_eq!(actual, expected, "{}:{}", path.display(), index + 1);
        }
        assert_eq!(
            run.lines().count(),
            text.lines().count(),
            "{} has the expected number of lines",
            path.display()
        );
    }
}

/// Runs a script and returns it with the actual output of each command. Comments and blank lines
/// are preserved.
fn run(text: &str) -> String {
    let mut world = World { config: None, at_ms: 0, audit: Vec::new() };
    let mut out = String::new();
    for line in text.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            let output = world.run(command);
            writeln!(out, "{line}\n{}", output.trim_end())
                .expect("writing to a String cannot fail");
        } else if line.is_empty() || line.starts_with('#') {
            writeln!(out, "{line}").expect("writing to a String cannot fail");
        }
    }
    out
}

struct World {
    config: Option<ClusterConfig>,
    at_ms: u64,
    audit: Vec<cluster_config::AuditRecord>,
}

impl World {
    fn apply(&mut self, actor: &str, command: &Command) -> cluster_config::ConfigApplyResult {
        let applied = apply(&mut self.config, self.at_ms, actor, command);
        self.audit.extend(applied.audit.clone());
        applied
    }

    fn run(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split_whitespace().collect();
        if let ["show", args @ ..] = words.as_slice() {
            return self.show(args);
        }
        if let ["add-node", node] = words.as_slice() {
            return self.add_node(node);
        }
        if words == ["converge"] {
            return self.converge();
        }
        if let ["wait", hours] = words.as_slice() {
            self.at_ms += 3_600_000 * number::<u64>(hours.strip_prefix("hours=").expect("hours="));
            return format!("{} ms since 1970", self.at_ms);
        }
        let command = parse_command(&words);
        self.at_ms += 1_000;
        let applied = self.apply("operator", &command);
        match applied.event {
            Some(event) => format!("{:?}\n{event:?}", applied.outcome),
            None => format!("{:?}", applied.outcome),
        }
    }

    /// Admits a node and marks it ready.
    fn add_node(&mut self, node: &str) -> String {
        let secret = Fingerprint([self.at_ms.to_le_bytes()[0]; 32]);
        let identity = Fingerprint([self.at_ms.to_le_bytes()[1]; 32]);
        let token = JoinToken {
            secret,
            uses: 1,
            expires_at_ms: u64::MAX,
            replaces: None,
            created_by: None,
        };
        let admit = Command::Admit {
            secret,
            identity,
            node: node_spec(node).1,
            max_level: FeatureLevel::MAX,
        };
        let id = self.config.as_ref().expect("the cluster is bootstrapped").last_node.0.max(
            *self
                .config
                .iter()
                .flat_map(|c| c.nodes.keys())
                .map(|NodeId(id)| id)
                .max()
                .expect("nodes"),
        ) + 1;
        let ready = Command::SetNodeState { node: NodeId(id), state: NodeState::Ready };
        for command in [Command::AddJoinToken(token), admit, ready] {
            self.at_ms += 257;
            let applied = self.apply("operator", &command);
            assert!(applied.event.is_some(), "{:?}", applied.outcome);
        }
        format!("node {id}")
    }

    /// Plans and finishes moves until the plan is empty.
    fn converge(&mut self) -> String {
        let mut lines = Vec::new();
        for round in 1.. {
            assert!(round < 100, "the planner does not converge");
            let config = self.config.as_ref().expect("the cluster is bootstrapped");
            let commands = plan(config, PlanLimits::default());
            if commands.is_empty() {
                break;
            }
            lines.push(format!("round {round}"));
            for command in commands {
                let line = plan_line(self.config.as_ref().expect("bootstrapped"), &command);
                lines.push(format!("  {line}"));
                let applied = self.apply("planner", &command);
                assert!(applied.event.is_some(), "{:?}", applied.outcome);
            }
            let config = self.config.as_ref().expect("bootstrapped");
            let moving = |group: GroupId| config.move_target(group).map(|to| (group, to.to_vec()));
            let finished: Vec<_> = config.groups().filter_map(moving).collect();
            for (group, replicas) in finished {
                let command = Command::FinishMove { group, replicas };
                self.apply("leader", &command);
            }
        }
        if lines.is_empty() { "nothing to do".to_owned() } else { lines.join("\n") }
    }

    fn show(&self, args: &[&str]) -> String {
        let config = self.config.as_ref().expect("the cluster is bootstrapped");
        let lines: Vec<String> = match args {
            ["shards"] => config.shards.iter().map(|(id, shard)| shard_line(*id, shard)).collect(),
            ["voters"] => vec![ids(&config.voters)],
            ["nodes"] => config
                .nodes
                .iter()
                .map(|(id, node)| format!("{id} {} {}", node.state.as_str(), node.addresses.client))
                .collect(),
            ["keys"] => config
                .keys
                .iter()
                .map(|key| format!("{} {}", key.id, if key.retired { "retired" } else { "active" }))
                .chain([format!("{} signs", config.signing_key().id)])
                .collect(),
            ["audit"] => self
                .audit
                .iter()
                .map(|r| format!("{} at {} by {}: {}", r.epoch, r.at_ms, r.actor, r.what))
                .collect(),
            ["operators"] => {
                let operators = config.admission.operators.iter();
                operators
                    .map(|operator| format!("{} since {}", operator.name, operator.created_at_ms))
                    .collect()
            }
            ["initial-slots", group] => {
                vec![format!("{:?}", config.initial_slots(GroupId(number(group))))]
            }
            ["epochs"] => {
                vec![format!("epoch {}, history epoch {}", config.epoch, config.history_epoch)]
            }
            ["public"] => vec![format!("{:?}", config.acme)],
            ["trust"] => {
                let trusted = config.admission.trusted_cas().into_iter();
                let trusted = trusted.map(|(generation, pem)| format!("{generation} {pem}"));
                let pending = config.rotation_waits_for();
                let renewals =
                    config.admission.trust.renewal_requests.keys().copied().collect::<Vec<_>>();
                let issuer = config.admission.ca.as_ref().map_or("no CA", |a| &a.certificate);
                trusted
                    .chain([format!("{issuer} signs")])
                    .chain([format!(
                        "waiting for [{}], renewal requested for [{}]",
                        ids(&pending),
                        ids(&renewals)
                    )])
                    .collect()
            }
            ["owner", slot] => vec![config.shard_of(Slot(number(slot))).to_string()],
            ["groups", node] => {
                let groups = config.groups_of(NodeId(number(node)));
                vec![groups.iter().map(GroupId::to_string).collect::<Vec<_>>().join(" ")]
            }
            other => panic!("unknown show command: {other:?}"),
        };
        lines.join("\n")
    }
}

fn shard_line(id: GroupId, shard: &cluster_config::Shard) -> String {
    let moving =
        shard.moving.as_deref().map_or_else(String::new, |to| format!(", moving to {}", ids(to)));
    let frozen = if shard.frozen { ", frozen" } else { "" };
    let split =
        |split: &cluster_config::Split| format!(", splitting {:?} into {}", split.slots, split.to);
    let splitting = shard.splitting.as_ref().map_or_else(String::new, split);
    let parent = shard.parent.map_or_else(String::new, |parent| format!(", split from {parent}"));
    let start = shard.slots.start;
    let end = shard.slots.end;
    let on = ids(&shard.replicas);
    format!("{id}: {start}..{end} on {on}{moving}{frozen}{splitting}{parent}")
}

fn node_ids(words: &[&str]) -> Vec<NodeId> {
    words.iter().map(|word| NodeId(number(word))).collect()
}

fn plan_line(config: &ClusterConfig, command: &Command) -> String {
    match command {
        Command::MoveShard { group, to, .. } => {
            format!("{group}: {} -> {}", ids(config.replicas(*group)), ids(to))
        }
        Command::RemoveNode { node } => format!("node {node} removed"),
        other => panic!("the planner does not emit {other:?}"),
    }
}

fn ids(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ")
}

fn number<T: std::str::FromStr>(text: &str) -> T {
    text.parse().unwrap_or_else(|_| panic!("{text} is not a number"))
}

#[allow(clippy::too_many_lines, reason = "one match arm per command")]
fn parse_command(words: &[&str]) -> Command {
    match words {
        ["bootstrap", cluster, shards, replication, nodes @ ..] => Command::Bootstrap {
            open_registration: false,
            cluster: ClusterId::parse(cluster).expect("a valid cluster name"),
            nodes: nodes.iter().map(|node| node_spec(node)).collect::<BTreeMap<_, _>>(),
            shards: number(shards.strip_prefix("shards=").expect("shards=")),
            replication: number(replication.strip_prefix("replication=").expect("replication=")),
            token_key: key("1"),
            admission: AdmissionState { ca: Some(test_ca("a0")), ..AdmissionState::default() },
        },
        ["join-token", secret, uses, hours, replaces @ ..] => Command::AddJoinToken(JoinToken {
            secret: fingerprint(secret),
            uses: number(uses.strip_prefix("uses=").expect("uses=")),
            expires_at_ms: 3_600_000 * number::<u64>(hours.strip_prefix("hours=").expect("hours=")),
            replaces: replaces.first().map(|node| NodeId(number(node))),
            created_by: None,
        }),
        ["admit", secret, identity, node] => Command::Admit {
            secret: fingerprint(secret),
            identity: fingerprint(identity),
            node: node_spec(node).1,
            max_level: FeatureLevel::FIRST,
        },
        ["admit", secret, identity, node, max_level] => Command::Admit {
            secret: fingerprint(secret),
            identity: fingerprint(identity),
            node: node_spec(node).1,
            max_level: level(max_level),
        },
        ["raise-level", from, to, max_levels @ ..] => Command::RaiseLevel {
            from: level(from),
            to: level(to),
            release: "0.2.0".to_owned(),
            max_levels: max_levels.iter().map(|pair| node_level(pair)).collect(),
        },
        ["introduce", node, identity] => Command::RegisterIdentity {
            node: NodeId(number(node)),
            identity: fingerprint(identity),
        },
        ["register-identity", node, identity] => Command::RegisterIdentity {
            node: NodeId(number(node)),
            identity: fingerprint(identity),
        },
        ["add-claim", secret, hours] => Command::AddClaim(OperatorClaim {
            secret: fingerprint(secret),
            expires_at_ms: 3_600_000 * number::<u64>(hours.strip_prefix("hours=").expect("hours=")),
            created_by: None,
        }),
        ["claim", secret, name, token] => Command::RedeemClaim {
            secret: fingerprint(secret),
            name: (*name).to_owned(),
            token: fingerprint(token),
        },
        ["add-api-key", name, secret, scopes @ ..] => Command::AddApiKey(cluster_config::ApiKey {
            name: (*name).to_owned(),
            secret: fingerprint(secret),
            scopes: scopes.iter().map(|scope| scope.parse().expect("a scope")).collect(),
            created_at_ms: 0,
            created_by: None,
        }),
        ["as", name, command @ ..] => {
            let mut command = parse_command(command);
            let (Command::AddClaim(OperatorClaim { created_by, .. })
            | Command::AddJoinToken(JoinToken { created_by, .. })
            | Command::AddApiKey(cluster_config::ApiKey { created_by, .. })) = &mut command
            else {
                panic!("the command records no creator")
            };
            *created_by = Some((*name).to_owned());
            command
        }
        ["revoke-secret", secret] => Command::RevokeSecret { id: fingerprint(secret).short_id() },
        ["revoke-api-key", name] => Command::RevokeApiKey { name: (*name).to_owned() },
        ["audit", what @ ..] => Command::Audit { what: what.join(" ") },
        ["remove-operator", name] => Command::RemoveOperator { name: (*name).to_owned() },
        ["move", group, epoch, to @ ..] => Command::MoveShard {
            group: GroupId(number(group)),
            to: node_ids(to),
            if_epoch: number(epoch.strip_prefix("if=").expect("if=")),
        },
        ["finish", group, replicas @ ..] => {
            Command::FinishMove { group: GroupId(number(group)), replicas: node_ids(replicas) }
        }
        ["cancel", group] => Command::CancelMove { group: GroupId(number(group)) },
        ["freeze", group, frozen] => {
            Command::FreezeShard { group: GroupId(number(group)), frozen: *frozen == "on" }
        }
        ["split", group, epoch, start, end] => Command::SplitShard {
            group: GroupId(number(group)),
            slots: number(start)..number(end),
            if_epoch: number(epoch.strip_prefix("if=").expect("if=")),
        },
        ["finish-split", group, to] => {
            Command::FinishSplit { group: GroupId(number(group)), to: GroupId(number(to)) }
        }
        ["report-cert", node, issuer, trusts, at] => Command::ReportCertificate {
            node: NodeId(number(node)),
            status: certificate_status(
                issuer,
                trusts,
                number(at.strip_prefix("at=").expect("at=")),
            ),
        },
        ["renew", node] => Command::RenewCertificate { node: NodeId(number(node)) },
        ["rotate-ca", name] => Command::RotateCa { next: test_ca(name) },
        ["acme-account", directory] => Command::SetAcmeAccount(AcmeAccount {
            directory: (*directory).to_owned(),
            credentials: "secret".to_owned(),
        }),
        ["acme-challenges", names @ ..] => {
            let proof = |name: &&str| ((*name).to_owned(), fingerprint("ab"));
            Command::SetAcmeChallenges { challenges: names.iter().map(proof).collect() }
        }
        ["public-cert", at, names @ ..] => Command::SetPublicCertificate(PublicCertificate {
            directory: "https://a.example".to_owned(),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            chain: "chain".to_owned(),
            key: "secret".to_owned(),
            issued_at_ms: number(at.strip_prefix("at=").expect("at=")),
            expires_at_ms: 1_000_000,
        }),
        ["recover", node] => Command::Recover { survivor: NodeId(number(node)) },
        ["remove-node", node] => Command::RemoveNode { node: NodeId(number(node)) },
        ["node", node, state] => {
            Command::SetNodeState { node: NodeId(number(node)), state: node_state(state) }
        }
        ["address", node, port] => {
            Command::SetAddresses { node: NodeId(number(node)), addresses: addresses(port) }
        }
        ["set", name, value] => Command::ChangeSetting(setting(name, value)),
        ["add-key", id] => Command::AddTokenKey(key(id)),
        ["retire-key", id] => Command::RetireTokenKey { id: number(id) },
        other => panic!("unknown command: {other:?}"),
    }
}

/// Parses a feature level, with an optional `word=` prefix.
fn level(text: &str) -> FeatureLevel {
    FeatureLevel(number(text.split_once('=').map_or(text, |(_, level)| level)))
}

/// Parses `NODE=LEVEL`.
fn node_level(text: &str) -> (NodeId, FeatureLevel) {
    let (node, _) = text.split_once('=').expect("NODE=LEVEL");
    (NodeId(number(node)), level(text))
}

/// Parses `ID`, `ID@ZONE` or `ID@ZONE*WEIGHT`.
fn node_spec(text: &str) -> (NodeId, NodeSpec) {
    let (text, weight) = text.split_once('*').unwrap_or((text, "1"));
    let (id, zone) = match text.split_once('@') {
        Some((id, zone)) => (id, Some(zone.to_owned())),
        None => (text, None),
    };
    let port = (7400 + 10 * number::<u32>(id)).to_string();
    (NodeId(number(id)), NodeSpec { addresses: addresses(&port), zone, weight: number(weight) })
}

fn addresses(port: &str) -> Addresses {
    let address = |host: &str| format!("{host}:{port}");
    Addresses {
        client: address("client"),
        peer: address("peer"),
        operations: address("operations"),
    }
}

fn node_state(text: &str) -> NodeState {
    use NodeState::{Draining, Joining, Leaving, Lost, Ready};
    let all = [Joining, Ready, Draining, Leaving, Lost];
    all.into_iter().find(|state| state.as_str() == text).expect("a state")
}

fn setting(name: &str, value: &str) -> Setting {
    let seconds = || Duration::from_secs(number(value));
    match name {
        "access_token_ttl" => Setting::AccessTokenTtl(seconds()),
        "refresh_token_ttl" => Setting::RefreshTokenTtl(seconds()),
        "storage_quota_bytes" => Setting::StorageQuotaBytes(number(value)),
        "open_registration" => Setting::OpenRegistration(number(value)),
        "upgrade_automatic" => Setting::UpgradeAutomatic(number(value)),
        other => panic!("unknown setting: {other}"),
    }
}

fn test_ca(name: &str) -> CaKeyPair {
    CaKeyPair { certificate: name.to_owned(), key: "key".to_owned(), cross: None }
}

fn certificate_status(issuer: &str, trusts: &str, issued_at_ms: u64) -> CertificateStatus {
    let trusts = trusts.strip_prefix("trusts=").expect("trusts=");
    CertificateStatus {
        issuer: number(issuer.strip_prefix("issuer=").expect("issuer=")),
        trusts: trusts.split(',').map(number).collect(),
        issued_at_ms,
        expires_at_ms: issued_at_ms + 1_000_000,
    }
}

/// Returns a fingerprint whose first bytes are `text`.
fn fingerprint(text: &str) -> Fingerprint {
    let mut bytes = [0; 32];
    bytes[..text.len()].copy_from_slice(text.as_bytes());
    Fingerprint(bytes)
}

fn key(id: &str) -> TokenKey {
    TokenKey { id: number(id), seed: [1; 32], created_at_ms: 0, retired: false }
}
