//! `synod upgrade status|finish`: shows and raises the cluster's feature level.
//!
//! The operator restarts the nodes with the new release. Its new features stay off until the level
//! is raised, either automatically after a delay or with `upgrade finish`.

use api_types::cluster::{RaiseLevelRequest, UpgradeStatus};
use common::exit::CommandResult;
use common::outln;
use common::output::join_ids;

use crate::admin::{admin_client, print_response};
use crate::cluster::args::{FinishUpgradeArgs, UpgradeCommand};

/// Runs `synod upgrade`.
pub(crate) async fn run(args: UpgradeCommand) -> CommandResult {
    match args {
        UpgradeCommand::Status(admin) => {
            let status = admin_client(&admin)?.upgrade_status().await?;
            print_response(&admin, &status, print_status)
        }
        UpgradeCommand::Finish(FinishUpgradeArgs { admin, dry_run }) => {
            let request = RaiseLevelRequest { level: None, dry_run };
            print_response(
                &admin,
                &admin_client(&admin)?.raise_level(&request).await?,
                |response| {
                    if dry_run && response.to > response.status.level {
                        outln!(
                            "the feature level can be raised from {} to {}",
                            response.status.level,
                            response.to
                        );
                    } else {
                        print_status(&response.status);
                    }
                },
            )
        }
    }
}

fn print_status(upgrade: &UpgradeStatus) {
    outln!("feature level {}", upgrade.level);
    for node in &upgrade.nodes {
        let id = node.node;
        match (node.supported_levels, node.release.as_deref()) {
            (Some([min, max]), Some("")) => {
                outln!("  node {id}: supports levels {min} to {max}, release unknown");
            }
            (Some([min, max]), Some(release)) => {
                outln!("  node {id}: supports levels {min} to {max}, synod {release}");
            }
            _ => outln!("  node {id}: unreachable"),
        }
    }
    for node in &upgrade.nodes {
        if let Some([min, _]) = node.supported_levels.filter(|[min, _]| upgrade.level < *min) {
            outln!("node {} serves no clients until the cluster is at level {min}", node.node);
        }
    }
    let Some(next) = upgrade.next else {
        outln!("no upgrade is pending");
        return;
    };
    if !upgrade.waits_for.is_empty() {
        let nodes = join_ids(&upgrade.waits_for);
        outln!("level {next} is not yet supported by node {nodes}: start the newer release there");
    } else if upgrade.automatic {
        outln!(
            "level {next} will be enabled automatically in a few minutes; to enable it now: \
             synod upgrade finish"
        );
    } else {
        outln!("level {next} is ready to be enabled: synod upgrade finish");
    }
}
