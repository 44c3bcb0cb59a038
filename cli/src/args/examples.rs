//! The examples shown in the help. Tests check that every command has one and that each parses.

/// A description and a command line. A line break in the command line is shown as a shell line
/// continuation.
pub(super) type Example = (&'static str, &'static str);

/// The examples of `synod --help`.
pub(super) const OVERVIEW_EXAMPLES: &[Example] = &[
    ("Try Synod on this machine", "synod demo"),
    ("In another terminal, look at the demo cluster", "synod status"),
    ("Chat with one of its users", "synod chat bob"),
];

/// The examples of all commands. Each example is shown in the help of the command that its command
/// line runs.
pub(super) const EXAMPLES: &[Example] = &[
    ("Run for 30 seconds and print the verdict", "synod demo --for 30s"),
    ("Run six nodes, each of which stores half of the shards", "synod demo --nodes 6"),
    (
        "Keep a cluster running without faults, to try other commands against it",
        "synod demo --no-chaos --data ./demo",
    ),
    ("Start a node for development, with its data in ./synod-dev", "synod dev"),
    ("Start a second one beside it", "synod dev --dir other --port-base 7500"),
    ("Create a cluster that two more nodes may join", "synod init --config /etc/synod/node.toml"),
    (
        "Start a node that has been initialized or has already joined",
        "synod start --config /etc/synod/node.toml",
    ),
    (
        "Join a cluster with the token in a file",
        "synod start --config /etc/synod/node.toml --join @/etc/synod/join-token",
    ),
    (
        "Validate a file before starting the node",
        "synod config check --config /etc/synod/node.toml",
    ),
    (
        "Start a new configuration file from the documented defaults",
        "synod config default > node.toml",
    ),
    (
        "Show each value and where it comes from",
        "synod config show --config /etc/synod/node.toml --origin",
    ),
    (
        "Apply an edited file to the node on this machine",
        "synod config reload --config /etc/synod/node.toml",
    ),
    ("Save the schema for an editor", "synod config schema > node.schema.json"),
    ("Show the cluster of the current context", "synod status"),
    (
        "Connect without a context",
        "synod status --addr n1.example.com:7400 --ca ca.pem\n--token-file operator.token",
    ),
    ("Check the cluster of the context `production`", "synod health --ctx production"),
    (
        "Check from a monitoring script on a node, without a token",
        "synod health --operations 127.0.0.1:7402 --json",
    ),
    ("List the nodes and their IDs", "synod node ls"),
    ("Show node 2", "synod node show 2"),
    ("Let two nodes join within the next hour", "synod node join-token --uses 2 --ttl 1h"),
    ("Drain node 2 before maintenance", "synod node drain 2 --wait"),
    (
        "Drain the node on this machine before restarting it",
        "synod node drain --config /etc/synod/node.toml --wait",
    ),
    ("Put node 2 back into service", "synod node undrain 2"),
    (
        "Remove node 4 and wait up to 30 minutes for that to finish",
        "synod node decommission 4 --wait 30m",
    ),
    ("Preview which replicas would move", "synod node decommission 4 --dry-run"),
    ("Get a join token for the machine that replaces node 3", "synod node replace 3"),
    ("Let node 2 accept messages while you enlarge its disk", "synod node release-reserve 2"),
    (
        "Switch a stopped node to a new random key",
        "synod node rotate-key --config /etc/synod/node.toml",
    ),
    ("List the shards and their numbers", "synod shard ls"),
    ("Show shard 4", "synod shard show 4"),
    ("Find out why shard 4 is unavailable", "synod shard explain 4"),
    ("Make node 2 the leader of shard 4", "synod shard transfer 4 --to 2 --wait"),
    ("Keep shard 4 where it is", "synod shard freeze 4"),
    ("Let it be rebalanced again", "synod shard freeze 4 --off"),
    ("Preview the split of shard 4", "synod shard split 4 --dry-run"),
    ("Split it into two halves", "synod shard split 4"),
    ("Show what a repair of the lost shards would give up", "synod shard repair"),
    ("Remove nodes 4, 5 and 6 for good, and repair", "synod shard repair --remove 4,5,6"),
    ("Preview the moves", "synod rebalance plan"),
    (
        "Start the moves, unless the cluster has changed since the plan of epoch 42",
        "synod rebalance apply --epoch 42",
    ),
    ("Follow the progress", "synod rebalance status"),
    ("Pause during maintenance", "synod rebalance pause"),
    ("Resume afterwards", "synod rebalance pause --off"),
    ("Show all settings", "synod settings get"),
    ("Show one setting", "synod settings get open_registration"),
    ("Let anyone register an account", "synod settings set open_registration=true"),
    (
        "Become an operator and save the cluster as the context `production`",
        "synod operator claim \"$SECRET\" --name ada --ctx production\n\
         --addr n1.example.com:7400 --ca ca.pem",
    ),
    ("Create a secret for a colleague", "synod operator invite"),
    (
        "Regain access on a node after all operator tokens were lost",
        "synod operator invite --config /etc/synod/node.toml",
    ),
    ("List who may administer the cluster", "synod operator ls"),
    ("List the unused claims and join tokens", "synod operator secrets"),
    ("Revoke one of them", "synod operator revoke-secret 3f9c0a1b7d2e4c58"),
    ("Revoke the access of the operator ada", "synod operator rm ada"),
    ("Create a key for your backend", "synod api-key create backend"),
    ("Create a key that can only read events", "synod api-key create analytics --scope events"),
    ("List the keys and their scopes", "synod api-key ls"),
    ("Revoke the key named backend", "synod api-key revoke backend"),
    (
        "Create a user who signs in with a password",
        "synod user create ann --name Ann --password-file password.txt",
    ),
    ("Create a user who gets sessions from your application", "synod user create u_7f3a9c"),
    ("Show one user", "synod user show ann"),
    ("List the users whose IDs start with `an`", "synod user ls --prefix an"),
    ("Get an access token to try the API as a user", "synod user session ann --json"),
    ("Replace a forgotten password", "synod user reset-password ann --password-file password.txt"),
    ("Sign a user out after a device was stolen", "synod user sign-out ann"),
    ("Lock a user out", "synod user suspend ann"),
    ("Let them back in", "synod user unsuspend ann"),
    ("Answer a request for a user's data", "synod user export ann"),
    ("Delete a user and everything that they wrote", "synod user delete ann --erase"),
    ("Import a history, or resume its import", "synod import history.jsonl"),
    ("See when the certificates expire", "synod cert ls"),
    ("Save the CA certificate for clients", "synod cert ca > ca.pem"),
    ("Issue a new certificate to node 2", "synod cert rotate 2"),
    ("Check that the CA can be replaced", "synod cert rotate-ca --dry-run"),
    ("Replace it", "synod cert rotate-ca"),
    ("Rotate the key as a routine measure", "synod cert rotate-token-key"),
    ("Rotate it after it was stolen", "synod cert rotate-token-key --retire-old"),
    ("See which nodes still run the old release", "synod upgrade status"),
    ("Raise the feature level after the last node was upgraded", "synod upgrade finish"),
    ("See who changed what", "synod audit ls"),
    ("See what one API key did in the last day", "synod audit ls --actor key:backend --since 24h"),
    ("See which push notifications failed", "synod dead-letter ls"),
    ("Retry them after the push endpoint was fixed", "synod dead-letter retry --all"),
    ("Discard one of them", "synod dead-letter discard \"$ID\""),
    ("Back up before an upgrade", "synod backup now"),
    ("List the backups on all nodes", "synod backup ls"),
    ("List the backups in a local copy", "synod backup ls --dir /mnt/backups"),
    (
        "Download the backups of node 1",
        "synod backup fetch s3://bucket/prefix/synod/backups/n1 /mnt/backups\n\
         --config /etc/synod/node.toml",
    ),
    (
        "Check that the newest backup can be restored",
        "synod backup verify /mnt/backups --key backup.key",
    ),
    (
        "Restore the newest state",
        "synod restore --from /mnt/backups --key backup.key\n\
         --config /etc/synod/node.toml --cluster synod-2",
    ),
    (
        "Restore the state at a point in time",
        "synod restore --from /mnt/backups --key backup.key\n\
         --config /etc/synod/node.toml --cluster synod-2\n\
         --to 2026-11-23T04:00:00Z",
    ),
    ("Compare two stopped survivors", "synod recover plan --config n1.toml --config n2.toml"),
    (
        "Make node 1 the only node of the cluster named `synod`",
        "synod recover apply --config n1.toml --confirm synod --name ada",
    ),
    (
        "Build a new cluster from a survivor, and from a backup for the shards that it lacks",
        "synod recover merge --survivor n1.toml --from backups --config new.toml --cluster again",
    ),
    (
        "Accept the loss on a stopped node of the cluster named `synod`",
        "synod recover accept-loss --config /etc/synod/node.toml --confirm synod",
    ),
    (
        "Register carol with the password in a file",
        "synod register carol --password-file password.txt",
    ),
    ("Log in as carol", "synod login carol --password-file password.txt --device laptop"),
    ("Sign out, unless that would lose messages", "synod logout"),
    ("Chat with bob", "synod chat bob"),
    ("List your conversations", "synod chat"),
    ("Send a message to bob", "synod send bob \"Lunch at noon?\""),
    ("Send a message to a group", "synod send --group team --text \"The release is out\""),
    ("Print the last 20 messages exchanged with bob", "synod history bob --limit 20"),
    ("Search all of your conversations", "synod search release notes"),
    ("Search one group", "synod search release --group team"),
    ("Print messages until Ctrl-C", "synod tail"),
    ("Wait for one message in a script", "synod tail --count 1 --json"),
    ("Check this machine and its configuration file", "synod doctor --config /etc/synod/node.toml"),
    ("Watch the cluster", "synod top"),
    ("Take one sample over five seconds", "synod top --once --interval 5s --json"),
    (
        "Trace a message by the ID that `synod send` printed",
        "synod trace msg 3f9c2a7be1d04856a0c7d31e5b8f6429-17",
    ),
    ("Inspect a node after stopping it", "synod inspect /var/lib/synod"),
    (
        "Write synod-bundle.tar, including the redacted configuration",
        "synod debug bundle --config /etc/synod/node.toml",
    ),
    ("Find the maximum throughput of 64 clients", "synod bench send --clients 64 --duration 20s"),
    ("Measure the latency at 1,000 messages per second", "synod bench send --rate 1000 --json"),
    (
        "Send to a group of 100 members, four messages at a time",
        "synod bench fanout --members 100 --in-flight 4",
    ),
    (
        "Post to a channel of 100,000 members, of whom 10,000 are connected",
        "synod bench channel --members 100000 --connected 10000",
    ),
    ("Hold 2,000 idle connections", "synod bench connect --connections 2000"),
    (
        "Read a conversation of 40 pages with 16 clients",
        "synod bench history --clients 16 --pages 40",
    ),
    (
        "Install for bash",
        "synod completions bash > ~/.local/share/bash-completion/completions/synod",
    ),
    (
        "Install for zsh, into a directory that is in $fpath",
        "synod completions zsh > ~/.zfunc/_synod",
    ),
    ("Install for fish", "synod completions fish > ~/.config/fish/completions/synod.fish"),
    ("Install for your user", "synod man-pages ~/.local/share/man/man1"),
];
