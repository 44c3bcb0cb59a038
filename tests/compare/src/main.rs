//! Compares Synod with etcd, NATS and ejabberd on one machine.
//!
//! Each system implements [`System`], and [`workloads`] runs the same work against all of them. In
//! each round the systems take turns, each starting with a new data directory. The resulting table
//! shows the medians over all rounds. Run it with `cargo xtask compare`; `docs/performance.md`
//! explains the rows.

mod servers;
mod systems;
mod text;
mod workloads;

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use clap::{Parser, ValueEnum, value_parser};
use servers::Servers;
use systems::{Ejabberd, Etcd, Nats, Synod, System};
use tokio::signal::unix::{SignalKind, signal};
use workloads::{Better, Measurement};

/// Compare Synod with etcd, NATS and ejabberd, and print a Markdown table.
///
/// Needs `etcd` and `nats-server` (2.11 or newer) in PATH, and Debian's packages ejabberd,
/// erlang-p1-pgsql and postgresql. Uses loopback ports 19400 to 19429.
#[derive(Parser)]
#[command(name = "cargo xtask compare")]
struct Arguments {
    /// The systems to measure.
    #[arg(value_enum, default_values = ["etcd", "nats", "ejabberd", "synod"])]
    systems: Vec<Name>,
    /// Measure this `synod` binary instead of the one that `cargo xtask pgo` builds.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// How often each system is measured.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    #[command(flatten)]
    load: workloads::Options,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Name {
    Etcd,
    Nats,
    Ejabberd,
    Synod,
}

impl Name {
    fn title(self) -> &'static str {
        match self {
            Name::Etcd => "etcd",
            Name::Nats => "NATS",
            Name::Ejabberd => "ejabberd",
            Name::Synod => "Synod",
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    text::prepare();
    // Returning drops the running servers, which stops them.
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = compare(&arguments) => result,
        _ = terminate.recv() => bail!("terminated"),
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
    }
}

async fn compare(arguments: &Arguments) -> Result<()> {
    let mut rounds = vec![Vec::new(); arguments.systems.len()];
    for round in 1..=arguments.rounds {
        for (name, results) in arguments.systems.iter().zip(&mut rounds) {
            eprintln!("round {round}: {}", name.title());
            let mut servers = Servers::new()?;
            let measured = measure(*name, &mut servers, arguments).await;
            results.push(measured.with_context(|| servers.describe_failure(name.title()))?);
        }
    }
    let columns: Vec<_> = rounds.iter().map(|rounds| medians(rounds)).collect();
    print!("{}", table(&arguments.systems, &columns));
    Ok(())
}

async fn measure(name: Name, servers: &mut Servers, given: &Arguments) -> Result<Vec<Measurement>> {
    async fn run(
        system: impl System,
        servers: &Servers,
        given: &Arguments,
    ) -> Result<Vec<Measurement>> {
        let work = workloads::run(&system, servers, &given.load);
        tokio::time::timeout(given.load.time_limit(), work).await.context("a request hangs")?
    }
    match name {
        Name::Etcd => run(Etcd::start(servers).await?, servers, given).await,
        Name::Nats => run(Nats::start(servers).await?, servers, given).await,
        Name::Ejabberd => run(Ejabberd::start(servers).await?, servers, given).await,
        Name::Synod => {
            run(Synod::start(servers, given.binary.as_deref()).await?, servers, given).await
        }
    }
}

/// Returns the median of each row over the rounds.
fn medians(rounds: &[Vec<Measurement>]) -> Vec<Measurement> {
    let median = |(row, first): (usize, &Measurement)| {
        let mut values: Vec<f64> = rounds.iter().map(|round| round[row].value).collect();
        Measurement { value: workloads::quantile(&mut values, 0.5), ..first.clone() }
    };
    rounds[0].iter().enumerate().map(median).collect()
}

/// Formats one column per system, with the best of each row in bold. The last column is Synod's
/// lead over the best other system as a ratio, so a value below 1 means that Synod is worse.
fn table(names: &[Name], columns: &[Vec<Measurement>]) -> String {
    let synod = names.iter().position(|name| *name == Name::Synod).filter(|_| names.len() > 1);
    let titles =
        names.iter().map(|name| name.title()).chain(synod.map(|_| "Synod against the best"));
    let titles: Vec<_> = titles.collect();
    let mut text = format!("| Workload | {} |\n| --- |", titles.join(" | "));
    text += &(" --: |".repeat(titles.len()) + "\n");
    for (row, Measurement { title, better, .. }) in columns[0].iter().enumerate() {
        let score = |column: usize| match better {
            Better::Higher => columns[column][row].value,
            Better::Lower => 1.0 / columns[column][row].value,
        };
        let best_without = |left_out: Option<usize>| {
            let others = (0..names.len()).filter(|column| Some(*column) != left_out);
            others.map(score).fold(0.0, f64::max)
        };
        text += &format!("| {title} |");
        for (column, values) in columns.iter().enumerate() {
            let bold = if score(column) == best_without(None) { "**" } else { "" };
            text += &format!(" {bold}{}{bold} |", format_value(values[row].value));
        }
        if let Some(synod) = synod {
            text += &format!(" {:.2} |", score(synod) / best_without(Some(synod)));
        }
        text += "\n";
    }
    text
}

fn format_value(value: f64) -> String {
    let whole = value.round() as u64;
    match value {
        ..10.0 => format!("{value:.2}"),
        _ if whole < 1000 => whole.to_string(),
        _ => format!("{},{:03}", whole / 1000, whole % 1000),
    }
}
