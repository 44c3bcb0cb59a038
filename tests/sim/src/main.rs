//! The simulator's command line: run one seed, sweep many, or shrink a failing one. Invoked by
//! `cargo xtask sim`.

use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use node::{Entropy as _, SystemEntropy};
use sim::{Plan, Report, SweepOptions, describe_faults, run, shrink, sweep};

/// Simulate a whole cluster on a virtual clock, network and disk, from one seed.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    task: Option<SimCommand>,
    #[command(flatten)]
    one: RunArgs,
}

#[derive(Args)]
struct RunArgs {
    /// Run this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Leave out the faults with these numbers (see --faults).
    #[arg(long, value_delimiter = ',')]
    without: Vec<usize>,
    /// Use at most this many devices; 0 for no limit.
    #[arg(long, default_value_t = 0)]
    devices: usize,
    /// Limit the fault phase to this many milliseconds; 0 for no limit.
    #[arg(long, default_value_t = 0)]
    fault_phase_ms: u64,
    /// Print every event.
    #[arg(long)]
    trace: bool,
    /// List the scheduled faults before the run.
    #[arg(long)]
    faults: bool,
    /// Print the nodes' logs, with a filter such as `info`.
    #[arg(long)]
    log: Option<String>,
}

#[derive(Subcommand)]
enum SimCommand {
    /// Run many seeds and print a summary as a Markdown table row.
    Sweep {
        /// Start at this seed. By default, every sweep starts at a new one.
        #[arg(long)]
        from: Option<u64>,
        /// Run this many seeds.
        #[arg(long, default_value_t = 200)]
        count: u64,
        /// Run this many seeds in parallel.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Label the summary row with this commit.
        #[arg(long, default_value = "working tree")]
        commit: String,
        /// Stop at the first violation (with --signature, the first matching one).
        #[arg(long)]
        fail_fast: bool,
        /// Expect a violation that contains this text: the sweep succeeds only if it finds one. If
        /// repeated, any one text may match.
        #[arg(long = "signature")]
        signatures: Vec<String>,
        /// Print a report for every run, not only for failing ones.
        #[arg(long)]
        verbose: bool,
    },
    /// List the planted bugs that a sweep must catch, with the violation signatures of each.
    Planted,
    /// Reduce a failing seed to fewer faults, fewer devices and a shorter run.
    Shrink {
        /// The failing seed.
        seed: u64,
    },
}

fn main() -> ExitCode {
    sim::init();
    let arguments = Arguments::parse();
    if !cfg!(tokio_unstable) {
        eprintln!(
            "built without --cfg tokio_unstable, so runs are not reproducible; unset \
             RUSTFLAGS or add the flag to it"
        );
    }
    match arguments.task {
        Some(SimCommand::Sweep { from, count, jobs, commit, fail_fast, signatures, verbose }) => {
            let from = from.unwrap_or_else(new_seed);
            eprintln!("sweeping {count} seeds; repeat with --from {from}");
            run_sweep(&SweepOptions { from, count, jobs, fail_fast, signatures }, &commit, verbose)
        }
        Some(SimCommand::Shrink { seed }) => shrink_seed(seed),
        Some(SimCommand::Planted) => {
            for (name, signatures) in sim::PLANTED_BUG_SIGNATURES {
                println!("{name}\t{}", signatures.join("\t"));
            }
            ExitCode::SUCCESS
        }
        None => run_seed(&arguments.one),
    }
}

/// Returns a random seed that is short enough to type. The range is still large enough that two
/// sweeps rarely cover the same seeds.
fn new_seed() -> u64 {
    SystemEntropy.next_u64() % 1_000_000_000_000
}

fn run_seed(args: &RunArgs) -> ExitCode {
    let Some(seed) = args.seed else {
        eprintln!("no seed given: pass --seed N, or see --help");
        return ExitCode::from(2);
    };
    if let Some(filter) = &args.log {
        tracing_subscriber::fmt().with_env_filter(filter).without_time().init();
    }
    let without = args.without.iter().copied().collect();
    let plan = Plan {
        seed,
        skipped_faults: without,
        devices: args.devices,
        fault_phase_ms: args.fault_phase_ms,
    };
    if args.faults {
        describe_faults(&plan).iter().for_each(|fault| println!("{fault}"));
    }
    let report = run(&plan, args.trace);
    print!("{report}");
    exit_code(!report.has_violations())
}

fn run_sweep(options: &SweepOptions, commit: &str, verbose: bool) -> ExitCode {
    let summary = sweep(options, &|report: &Report| {
        if verbose || report.has_violations() {
            print!("{report}");
        }
    });
    println!("{}", summary.table_row(commit, options.from));
    let found = summary.failures.values().any(|report| options.matches(report));
    exit_code(found != options.signatures.is_empty())
}

fn shrink_seed(seed: u64) -> ExitCode {
    let plan = Plan { seed, ..Plan::default() };
    let found = shrink(&plan, &mut |report| eprint!("shrunk to: {report}"));
    let Some(report) = found else {
        println!("seed {seed} has no violation");
        return ExitCode::SUCCESS;
    };
    print!("{report}");
    println!("reproduce with: cargo xtask sim {}", plan_to_args(&report.plan));
    for fault in describe_faults(&report.plan) {
        let number =
            fault.split(':').next().and_then(|number| number.parse().ok()).unwrap_or(usize::MAX);
        if !report.plan.skipped_faults.contains(&number) {
            println!("  {fault}");
        }
    }
    ExitCode::from(1)
}

fn plan_to_args(plan: &Plan) -> String {
    let mut line = format!("--seed {}", plan.seed);
    if !plan.skipped_faults.is_empty() {
        let without: Vec<String> = plan.skipped_faults.iter().map(ToString::to_string).collect();
        line.push_str(&format!(" --without {}", without.join(",")));
    }
    if plan.devices > 0 {
        line.push_str(&format!(" --devices {}", plan.devices));
    }
    if plan.fault_phase_ms > 0 {
        line.push_str(&format!(" --fault-phase-ms {}", plan.fault_phase_ms));
    }
    line
}

fn exit_code(passed: bool) -> ExitCode {
    if passed { ExitCode::SUCCESS } else { ExitCode::from(1) }
}
