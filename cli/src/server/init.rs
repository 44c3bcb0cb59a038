//! `synod init`: bootstraps a new cluster on this node and prints the next steps.

use common::exit::{CommandResult, Exit, identity_failure};
use common::node_config::load_config;
use common::outln;
use node::config::Config;
use node::identity::{self, NewCluster};
use node::{SystemClock, SystemEntropy};
use serde_json::json;

use crate::server::args::InitArgs;
use crate::server::rotate_key;

/// Runs `synod init`: bootstraps a new cluster on this node.
pub(crate) fn run(args: &InitArgs) -> CommandResult {
    let config = load_config(&args.config)?;
    let bootstrapped = identity::init_cluster(&config, args.others, &SystemClock, &SystemEntropy);
    let bootstrapped = bootstrapped.map_err(|error| identity_failure(&error))?;
    if let Some(key) = rotate_key::find_exposed_key(&config) {
        eprintln!("warning: {}: {}", key.problem, key.fix);
    }
    if args.json {
        let NewCluster { cluster, client, ca_file, join_token: join, claim, backup_key } =
            &bootstrapped;
        let output = json!({
            "schema": "synod/init/v1", "cluster": cluster, "client": client,
            "ca": ca_file, "joinToken": join.reveal(), "claim": claim,
            "backupKey": backup_key,
        });
        outln!("{output}");
        return Ok(Exit::Ok);
    }
    print_init_result(&bootstrapped, args, &config);
    Ok(Exit::Ok)
}

fn print_init_result(bootstrapped: &NewCluster, args: &InitArgs, config: &Config) {
    outln!("Cluster `{}` is initialized in {}.", bootstrapped.cluster, config.data.display());
    outln!("");
    print_next_steps(bootstrapped, &args.config.display(), &args.others.to_string());
    outln!("");
    outln!("5. Add the first user, or create a key with which your backend adds users:");
    outln!("   synod user create NAME");
    outln!("   synod api-key create NAME");
    if !config.cluster.open_registration {
        outln!("   Registration is closed. To let anyone register:");
        outln!("   synod settings set open_registration=true");
    }
}

/// Prints the steps that follow the bootstrap of a cluster's first node.
pub(crate) fn print_next_steps(
    bootstrapped: &NewCluster,
    file: &dyn std::fmt::Display,
    others: &str,
) {
    let NewCluster { cluster, client, ca_file, join_token: join, claim, backup_key } = bootstrapped;
    outln!("1. Start this node:");
    outln!("   synod start --config {file}");
    outln!("");
    outln!("2. On {others} more machines, within 24 hours, run this command:");
    outln!("   synod start --config node.toml --join {}", join.reveal());
    outln!("");
    outln!("3. Become the first operator. This command works once, within 24 hours:");
    outln!(
        "   synod operator claim {claim} --name you --addr {client} --ca {} --ctx {cluster}",
        ca_file.display()
    );
    outln!(
        "   If it has expired, create a new secret on this machine: synod operator invite \
         --config {file}"
    );
    outln!("");
    outln!("The join token and the claim secret are not stored: they are shown only this once.");
    outln!("");
    outln!("4. Move the backup key elsewhere, away from the nodes and their backups:");
    outln!("   {}", backup_key.display());
    outln!("   It encrypts the backups of all nodes. No backup can be restored without it.");
}
