//! Samples of the commands, outcomes and state of the metadata group (group 0).

use std::collections::BTreeMap;

use proto::cluster;

use super::{Sample, sample};

pub(super) fn samples() -> Vec<Sample> {
    use cluster_config::{
        Addresses, AdmissionState, CaKeyPair, ClusterId, Command, Fingerprint, JoinToken, NodeId,
        NodeSpec, NodeState, Operator, OperatorClaim, PushKey, Setting, TokenKey, apply,
    };
    let addresses = |port: u16| Addresses {
        client: format!("127.0.0.1:{port}"),
        peer: format!("127.0.0.1:{}", port + 1),
        operations: format!("127.0.0.1:{}", port + 2),
    };
    let bootstrap_node = |zone: &str, port| NodeSpec {
        addresses: addresses(port),
        zone: Some(zone.to_owned()),
        weight: 1,
    };
    let key = |id| TokenKey {
        id,
        seed: [id as u8; 32],
        created_at_ms: 1_700_000_000_000,
        retired: false,
    };
    let fingerprint = |byte| Fingerprint([byte; 32]);
    let token = |replaces| JoinToken {
        secret: fingerprint(1),
        uses: 1,
        expires_at_ms: 1_800_000_000_000,
        replaces,
        created_by: None,
    };
    let claim = OperatorClaim {
        secret: fingerprint(2),
        expires_at_ms: 1_800_000_000_000,
        created_by: None,
    };
    let admission = AdmissionState {
        ca: Some(CaKeyPair { certificate: "c".to_owned(), key: "k".to_owned(), cross: None }),
        join_tokens: vec![token(None)],
        claims: vec![claim.clone()],
        operators: vec![Operator {
            name: "ada".to_owned(),
            token: fingerprint(3),
            created_at_ms: 1,
            invited_by: None,
        }],
        ..AdmissionState::default()
    };
    let bootstrap = Command::Bootstrap {
        open_registration: false,
        cluster: ClusterId::parse("demo").expect("valid"),
        nodes: BTreeMap::from([
            (NodeId(1), bootstrap_node("a", 7400)),
            (NodeId(2), bootstrap_node("b", 7410)),
            (NodeId(3), bootstrap_node("c", 7420)),
        ]),
        shards: 4,
        replication: 3,
        token_key: key(1),
        admission: AdmissionState::default(),
    };
    let mut with_admission = bootstrap.clone();
    if let Command::Bootstrap { admission: empty, replication, .. } = &mut with_admission {
        *empty = admission;
        *replication = 2;
    }
    let push_key = PushKey { private: vec![1, 2, 3], public: vec![4; 65] };
    let ttl = Setting::AccessTokenTtl(std::time::Duration::from_secs(60));
    let mut admitted = None;
    for command in
        [&with_admission, &Command::RegisterIdentity { node: NodeId(2), identity: fingerprint(5) }]
    {
        apply(&mut admitted, 1_700_000_000_000, "system", command);
    }
    let admit = Command::Admit {
        secret: fingerprint(1),
        identity: fingerprint(4),
        node: bootstrap_node("a", 7440),
        max_level: cluster_config::FeatureLevel::FIRST,
    };
    apply(&mut admitted, 1_700_000_000_001, "system", &admit);
    let admitted = admitted.expect("bootstrapped");
    let mut config = None;
    let accepted = apply(&mut config, 1_700_000_000_000, "system", &bootstrap).outcome;
    let config = config.expect("bootstrapped");
    let refused = apply(&mut Some(config.clone()), 0, "operator", &bootstrap).outcome;
    let commands = [
        ("bootstrap", bootstrap),
        ("set_node_state", Command::SetNodeState { node: NodeId(2), state: NodeState::Draining }),
        ("set_zone", Command::SetZone { node: NodeId(2), zone: "a".to_owned() }),
        ("set_addresses", Command::SetAddresses { node: NodeId(2), addresses: addresses(7500) }),
        ("change_setting", Command::ChangeSetting(ttl)),
        ("add_token_key", Command::AddTokenKey(key(2))),
        ("retire_token_key", Command::RetireTokenKey { id: 1 }),
        ("set_push_key", Command::SetPushKey(push_key.clone())),
        ("add_join_token", Command::AddJoinToken(token(Some(NodeId(2))))),
        ("bootstrap_with_admission", with_admission),
        ("admit", admit),
        (
            "register_identity",
            Command::RegisterIdentity { node: NodeId(2), identity: fingerprint(5) },
        ),
        ("add_claim", Command::AddClaim(claim)),
        (
            "redeem_claim",
            Command::RedeemClaim {
                secret: fingerprint(2),
                name: "bob".to_owned(),
                token: fingerprint(6),
            },
        ),
        ("remove_operator", Command::RemoveOperator { name: "bob".to_owned() }),
    ];
    let commands = commands.into_iter().map(|(name, command)| {
        let bytes = cluster::encode_cluster_command("operator", &command);
        let value = cluster::ClusterCommand { actor: "operator".into(), command };
        sample(name, value, bytes, cluster::decode_cluster_command)
    });
    let outcome = |name, outcome: cluster_config::Outcome| {
        let bytes = cluster::encode_cluster_outcome(&outcome);
        sample(name, outcome, bytes, cluster::decode_cluster_outcome)
    };
    let bytes = cluster::encode_cluster_config(&config);
    let with_key = cluster_config::ClusterConfig { push_key: Some(push_key), ..config.clone() };
    let config = sample("config", config, bytes, cluster::decode_cluster_config);
    let bytes = cluster::encode_cluster_config(&with_key);
    let with_key = sample("config_with_push_key", with_key, bytes, cluster::decode_cluster_config);
    let bytes = cluster::encode_cluster_config(&admitted);
    let admitted = sample("config_with_admission", admitted, bytes, cluster::decode_cluster_config);
    let outcomes = [outcome("accepted", accepted), outcome("refused", refused)];
    commands.chain(outcomes).chain([config, with_key, admitted]).chain(move_samples()).collect()
}

/// Samples of replica moves, node removal and certificates. Also includes the split and feature
/// level samples.
fn move_samples() -> Vec<Sample> {
    use cluster_config::{
        Addresses, AdmissionState, ClusterId, Command, GroupId, NodeId, NodeSpec, Setting,
        TokenKey, apply,
    };
    let address = |host: &str| format!("{host}:1");
    let addresses = || Addresses {
        client: address("client"),
        peer: address("peer"),
        operations: address("operations"),
    };
    let bootstrap_node =
        |id| (NodeId(id), NodeSpec { addresses: addresses(), zone: None, weight: 1 });
    let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let group = GroupId(2);
    let to = nodes(&[3, 4, 1]);
    let bootstrap = Command::Bootstrap {
        open_registration: false,
        cluster: ClusterId::parse("moved").expect("valid"),
        nodes: (1..=4).map(bootstrap_node).collect(),
        shards: 3,
        replication: 3,
        token_key: TokenKey { id: 1, seed: [1; 32], created_at_ms: 0, retired: false },
        admission: AdmissionState::default(),
    };
    let mut config = None;
    apply(&mut config, 0, "system", &bootstrap);
    let commands = [
        ("move_shard", Command::MoveShard { group, to: to.clone(), if_epoch: 1 }),
        ("finish_move", Command::FinishMove { group, replicas: to.clone() }),
        ("move_group_0", Command::MoveShard { group: GroupId(0), to, if_epoch: 3 }),
        ("freeze_shard", Command::FreezeShard { group, frozen: true }),
        ("rebalance_off", Command::ChangeSetting(Setting::Rebalance(false))),
    ];
    commands.iter().for_each(|(name, command)| {
        let applied = apply(&mut config, 1_700_000_000_000, "operator", command);
        assert!(applied.event.is_some(), "{name}: {:?}", applied.outcome);
    });
    let others = [
        ("cancel_move", Command::CancelMove { group }),
        ("remove_node", Command::RemoveNode { node: NodeId(4) }),
    ];
    let next = cluster_config::CaKeyPair {
        certificate: "next".into(),
        key: "secret".into(),
        cross: Some("cross".into()),
    };
    let certificate = cluster_config::CertificateStatus {
        issuer: 1,
        trusts: vec![0, 1],
        issued_at_ms: 1_700_000_000_000,
        expires_at_ms: 1_707_776_000_000,
    };
    let ca_commands = [
        ("report_certificate", Command::ReportCertificate { node: NodeId(1), status: certificate }),
        ("recover", Command::Recover { survivor: NodeId(1) }),
        ("renew_certificate", Command::RenewCertificate { node: NodeId(1) }),
        ("rotate_ca", Command::RotateCa { next }),
    ];
    let acme_commands = [
        (
            "set_acme_account",
            Command::SetAcmeAccount(cluster_config::AcmeAccount {
                directory: "https://acme.example/directory".into(),
                credentials: "secret".into(),
            }),
        ),
        (
            "set_acme_challenges",
            Command::SetAcmeChallenges {
                challenges: [("chat.example".to_owned(), cluster_config::Fingerprint([3; 32]))]
                    .into(),
            },
        ),
        ("set_public_certificate", Command::SetPublicCertificate(public_certificate())),
    ];
    let refused = Command::RemoveNode { node: NodeId(4) };
    let refused = apply(&mut config.clone(), 0, "operator", &refused).outcome;
    let bytes = cluster::encode_cluster_outcome(&refused);
    let refused = sample("refused_move", refused, bytes, cluster::decode_cluster_outcome);
    let config = config.expect("bootstrapped");
    let bytes = cluster::encode_cluster_config(&config);
    let config = sample("config_with_moves", config, bytes, cluster::decode_cluster_config);
    let commands = commands.into_iter().chain(others).chain(ca_commands).chain(acme_commands).map(
        |(name, command)| {
            let bytes = cluster::encode_cluster_command("operator", &command);
            let value = cluster::ClusterCommand { actor: "operator".into(), command };
            sample(name, value, bytes, cluster::decode_cluster_command)
        },
    );
    let raised = feature_level_samples(bootstrap.clone());
    commands.chain([config, refused]).chain(split_samples(bootstrap)).chain(raised).collect()
}

fn public_certificate() -> cluster_config::PublicCertificate {
    cluster_config::PublicCertificate {
        directory: "https://acme.example/directory".into(),
        names: ["chat.example".to_owned()].into(),
        chain: "chain".into(),
        key: "secret".into(),
        issued_at_ms: 1_700_000_000_000,
        expires_at_ms: 1_707_776_000_000,
    }
}

/// Samples of a cluster above the first feature level.
fn feature_level_samples(bootstrap: cluster_config::Command) -> Vec<Sample> {
    use cluster_config::{Command, FeatureLevel, Fingerprint, NodeId, NodeSpec, Setting, apply};
    let mut config = None;
    apply(&mut config, 0, "system", &bootstrap);
    let supported = |level: u32| (1..=4).map(|node| (NodeId(node), FeatureLevel(level))).collect();
    let raise = |to: u32| Command::RaiseLevel {
        from: FeatureLevel::FIRST,
        to: FeatureLevel(to),
        release: "0.2.0".to_owned(),
        max_levels: supported(2),
    };
    let Command::Bootstrap { nodes, .. } = bootstrap else {
        unreachable!("expected a bootstrap command")
    };
    let node: NodeSpec = nodes[&NodeId(1)].clone();
    let secret = Fingerprint([1; 32]);
    let identity = Fingerprint([2; 32]);
    let admit = |supported_level| Command::Admit {
        secret,
        identity,
        node: node.clone(),
        max_level: supported_level,
    };
    let outcome = |name, command: &Command, config: &mut Option<cluster_config::ClusterConfig>| {
        let outcome = apply(config, 1_700_000_000_000, "operator", command).outcome;
        let bytes = cluster::encode_cluster_outcome(&outcome);
        sample(name, outcome, bytes, cluster::decode_cluster_outcome)
    };
    let refused_raise = outcome("refused_raise", &raise(3), &mut config);
    let raised = outcome("accepted_raise", &raise(2), &mut config);
    let again = outcome("refused_raise_again", &raise(3), &mut config);
    let old = outcome("refused_admit_of_an_old_node", &admit(FeatureLevel::FIRST), &mut config);
    let commands = [
        ("raise_level", raise(2)),
        ("admit_beyond_the_first_level", admit(FeatureLevel(2))),
        ("upgrade_automatic_off", Command::ChangeSetting(Setting::UpgradeAutomatic(false))),
    ];
    apply(&mut config, 1_700_000_000_001, "operator", &commands[2].1);
    let config = config.expect("bootstrapped");
    let bytes = cluster::encode_cluster_config(&config);
    let config = sample("config_of_level_2", config, bytes, cluster::decode_cluster_config);
    let commands = commands.into_iter().map(|(name, command)| {
        let bytes = cluster::encode_cluster_command("operator", &command);
        let value = cluster::ClusterCommand { actor: "operator".into(), command };
        sample(name, value, bytes, cluster::decode_cluster_command)
    });
    commands.chain([config, refused_raise, raised, again, old]).collect()
}

/// Samples of shard splits.
fn split_samples(bootstrap: cluster_config::Command) -> Vec<Sample> {
    use cluster_config::{Command, GroupId, apply};
    let mut config = None;
    apply(&mut config, 0, "system", &bootstrap);
    let group = GroupId(2);
    let to = GroupId(4);
    let commands = [
        ("split_shard", Command::SplitShard { group, slots: 5461..8000, if_epoch: 1 }),
        ("finish_split", Command::FinishSplit { group, to }),
    ];
    commands.iter().for_each(|(name, command)| {
        let applied = apply(&mut config, 1_700_000_000_000, "operator", command);
        assert!(applied.event.is_some(), "{name}: {:?}", applied.outcome);
    });
    let again = Command::SplitShard { group, slots: 10_000..10_922, if_epoch: 3 };
    apply(&mut config, 1_700_000_000_001, "operator", &again);
    let refused = Command::SplitShard { group, slots: 9_000..10_922, if_epoch: 4 };
    let refused = apply(&mut config.clone(), 0, "operator", &refused).outcome;
    let bytes = cluster::encode_cluster_outcome(&refused);
    let refused = sample("refused_split", refused, bytes, cluster::decode_cluster_outcome);
    let config = config.expect("bootstrapped");
    let bytes = cluster::encode_cluster_config(&config);
    let config = sample("config_with_splits", config, bytes, cluster::decode_cluster_config);
    let commands = commands.into_iter().map(|(name, command)| {
        let bytes = cluster::encode_cluster_command("operator", &command);
        let value = cluster::ClusterCommand { actor: "operator".into(), command };
        sample(name, value, bytes, cluster::decode_cluster_command)
    });
    commands.chain([config, refused]).chain(size_samples(&bootstrap)).collect()
}

/// Samples of shard sizes.
fn size_samples(bootstrap: &cluster_config::Command) -> Vec<Sample> {
    use cluster_config::{Command, GroupId, Halves, Setting, ShardSize, SizeReport, apply};
    let mut config = None;
    apply(&mut config, 0, "system", bootstrap);
    let group = GroupId(1);
    let slots = config.as_ref().expect("bootstrapped").shards[&group].slots.clone();
    let halves = Some(Halves { boundary: 2000, lower_bytes: 300_000, upper_bytes: 400_000 });
    let report =
        SizeReport { group, slots, size: ShardSize { bytes: 750_000, halves }, load: None };
    let commands = [
        ("shard_split_bytes", Command::ChangeSetting(Setting::ShardSplitBytes(1 << 20))),
        ("report_sizes", Command::ReportSizes(vec![report])),
    ];
    for (_, command) in &commands {
        apply(&mut config, 1_700_000_000_000, "system", command);
    }
    let config = config.expect("bootstrapped");
    let bytes = cluster::encode_cluster_config(&config);
    let config = sample("config_with_sizes", config, bytes, cluster::decode_cluster_config);
    let commands = commands.into_iter().map(|(name, command)| {
        let bytes = cluster::encode_cluster_command("system", &command);
        let value = cluster::ClusterCommand { actor: "system".into(), command };
        sample(name, value, bytes, cluster::decode_cluster_command)
    });
    commands.chain([config]).collect()
}
