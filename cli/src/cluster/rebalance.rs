//! `synod rebalance plan|apply|status|pause`: shows and controls the moves that balance replicas
//! over the nodes.

use api_types::cluster::{ApplyPlanRequest, ChangeSettingsRequest, PlanStep};
use common::exit::CommandResult;
use common::outln;

use crate::admin::{admin_client, print_response, print_steps};
use crate::cluster::args::RebalanceCommand;

/// Runs `synod rebalance`.
pub(crate) async fn run(args: RebalanceCommand) -> CommandResult {
    match args {
        RebalanceCommand::Plan(admin) => {
            print_response(&admin, &admin_client(&admin)?.plan().await?, |plan| {
                print_steps(&plan.moves);
                if !plan.moves.is_empty() {
                    outln!("to start these moves: synod rebalance apply --epoch {}", plan.epoch);
                }
            })
        }
        RebalanceCommand::Apply { admin, epoch } => {
            let cluster = admin_client(&admin)?;
            let applied = cluster.apply_plan(&ApplyPlanRequest { epoch }).await?;
            print_response(&admin, &applied, |applied| print_steps(&applied.moves))
        }
        RebalanceCommand::Status(admin) => {
            print_response(&admin, &admin_client(&admin)?.plan().await?, |plan| {
                print_mode(plan.rebalance);
                outln!("in progress:");
                print_steps(&plan.moving.iter().cloned().map(PlanStep::Move).collect::<Vec<_>>());
                outln!("still planned:");
                print_steps(&plan.moves);
            })
        }
        RebalanceCommand::Pause { admin, off } => {
            let request = ChangeSettingsRequest { rebalance: Some(off), ..Default::default() };
            let changed = admin_client(&admin)?.change_settings(&request).await?;
            print_response(&admin, &changed, |changed| print_mode(changed.settings.rebalance))
        }
    }
}

fn print_mode(is_automatic: bool) {
    outln!("rebalancing is {}", if is_automatic { "automatic" } else { "paused" });
}
