//! Injects each fault into a real cluster and prints whether it took effect and healed. Run it as
//! root: `faults [--nodes N] SYNOD [FAULT …]`.
//!
//! With `--mix SEED` instead of fault names, a nemesis runs a mix of all faults against an idle
//! cluster for three minutes, without preserving a quorum.

use std::process::ExitCode;
use std::time::Duration;

use jepsen::cluster::{Cluster, ClusterPlan, install_interrupt_flag};
use jepsen::nemesis::{
    Fault, Nemesis, ScheduleMode, ScheduleOptions, catalogue, find_fault, try_each,
};

fn main() -> ExitCode {
    let mut args: Vec<String> = std::env::args().skip(1).collect();
    let mut nodes = 3;
    if args.first().is_some_and(|arg| arg == "--nodes") {
        nodes = args[1].parse().expect("--nodes needs a number");
        args.drain(..2);
    }
    let Some(synod) = args.first() else {
        println!("usage: faults [--nodes N] SYNOD [FAULT …]");
        return ExitCode::from(3);
    };
    let seed =
        args.iter().skip_while(|arg| *arg != "--mix").nth(1).and_then(|arg| arg.parse().ok());
    let faults = match &args[1..] {
        [] => Ok(catalogue()),
        [flag, ..] if flag == "--mix" => Ok(catalogue()),
        names => {
            let find =
                |name: &String| find_fault(name).ok_or_else(|| format!("unknown fault `{name}`"));
            names.iter().map(find).collect()
        }
    };
    let mut plan = ClusterPlan::new(synod, format!("f{}", std::process::id()));
    plan.nodes = nodes;
    let started = faults.and_then(|faults| {
        Cluster::launch(&plan).map(|cluster| (cluster, faults)).map_err(|error| error.to_string())
    });
    let (mut cluster, faults) = match started {
        Ok(started) => started,
        Err(error) => {
            println!("{error}");
            return ExitCode::from(3);
        }
    };
    println!("cluster started in {}", cluster.run_dir().display());
    if let Some(seed) = seed {
        return run_mix(cluster, faults, seed);
    }
    let trials = try_each(&mut cluster, faults, 1, &mut |trial| {
        let (installed, effect) = (&trial.installed, &trial.effect);
        println!(
            "{:<20} {installed:?}\n{:<20} took effect after {:?}: {effect:?}\n{:<20} healed \
             after {:?}: {:?}",
            trial.name, "", trial.effect_after, "", trial.healed_after, trial.healed
        );
    });
    let effective = trials.iter().filter(|trial| trial.effect.is_ok()).count();
    println!(
        "{effective} of {} faults took effect; {} nodes exited on their own",
        trials.len(),
        cluster.exits().len()
    );
    for exit in cluster.exits() {
        println!(
            "n{} {}: {}",
            exit.node,
            exit.status,
            exit.log_tail.lines().last().unwrap_or_default()
        );
    }
    cluster.teardown();
    ExitCode::SUCCESS
}

fn run_mix(mut cluster: Cluster, faults: Vec<Box<dyn Fault>>, seed: u64) -> ExitCode {
    let period = Duration::from_secs(12);
    let options = ScheduleOptions {
        nodes: cluster.node_count(),
        replication: cluster.plan().replication,
        keep_quorum: false,
        period,
        length: period * 15,
    };
    let stop = install_interrupt_flag().expect("cannot install signal handlers");
    let nemesis = Nemesis::new(seed, faults, ScheduleMode::Mix, &options);
    let summary = nemesis.run(&mut cluster, &stop, &mut |event| {
        println!(
            "{:>12} {:<20} {:?} {}",
            event.at_ns / 1_000_000,
            event.fault,
            event.phase,
            event.detail
        );
    });
    println!("{summary:?}");
    cluster.teardown();
    if summary.is_ok() { ExitCode::SUCCESS } else { ExitCode::from(3) }
}
