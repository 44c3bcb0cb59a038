//! The life of a cluster under load, as an operator leads it: it grows, hands leaderships over, drains, loses a node and its
//! disk, shrinks, restarts node by node, and is killed again and again, while clients send at half of what it can take.
//!
//! What is measured of each step: sends that failed, the time of an acknowledgement before and during it, the longest of
//! them. At the end every conversation is read back from every node. Everything is a verb of `synod`. Needs no root,
//! unless each step is to begin while another node is cut off (`wires`).

mod hostile;
mod load;
mod looks;
mod site;
mod steps;
mod wires;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use hostile::{Attack, Hostile};
use load::Load;
pub use load::Traffic;
use site::Cluster;
use wires::Wires;

/// How much longer an acknowledgement may take at its 99th percentile while something changes.
pub const SLOWER_MAX: f64 = 5.0;
/// The longest that sends may stall when a node is killed, milliseconds.
pub const STALL_MS_MAX: u64 = 1000;
/// The longest that sends may stall when an operator hands a shard over, milliseconds.
pub const HANDOVER_MS_MAX: u64 = 200;
/// The longest that a node with 2 GiB may take to be replaced by one that votes.
pub const LARGE_WITHIN: Duration = Duration::from_secs(120);
/// How much longer an acknowledgement may take at its 99th percentile while somebody hostile is there.
pub const ATTACKED_MAX: f64 = 1.1;
/// The part of a core that a node may take whom nobody asks for anything.
pub const IDLE_MAX: f64 = 0.03;
/// The shards that it has then.
const IDLE_SHARDS: u32 = 64;
/// The part of the cluster's capacity that clients ask for: of that of five nodes, the most that ever share the machine.
const PART: f64 = 0.5;
/// How long the capacity is measured.
const CAPACITY_SECONDS: u64 = 10;
/// How long clients send as much as the cluster takes before it is measured, or before one kind of change is made again and
/// again: one that is empty takes more than it can go on with, since none of its tables are merged yet, and has nothing to send.
const FILL_SECONDS: u64 = 30;

/// What to do.
#[derive(Debug, Clone, clap::Args)]
#[group(skip)]
pub struct Lifecycle {
    /// An earlier binary: nodes run it until they are restarted in turn, which is an upgrade then.
    #[arg(long)]
    pub earlier: Option<PathBuf>,
    /// Seconds before each step that it is compared with.
    #[arg(long, default_value_t = 5)]
    pub seconds: u64,
    /// Nodes that are killed at the end, one after the other.
    #[arg(long, default_value_t = 30)]
    pub kills: u32,
    /// Times that an operator hands a shard over.
    #[arg(long, default_value_t = 20)]
    pub handovers: u32,
    /// Do nothing but this, again and again.
    #[arg(long)]
    pub only: Option<Only>,
    /// What somebody hostile does, with `--only attacks`; everything at once when not said.
    #[arg(long = "attack", value_delimiter = ',')]
    pub attacks: Vec<Attack>,
    /// Each time it is somebody else, who has spent nothing yet of a user's fair share. The address, and its share, are the same.
    #[arg(long)]
    pub afresh: bool,
    /// Messages a second; half of what the cluster can take when not said.
    #[arg(long)]
    pub rate: Option<f64>,
    /// First port.
    #[arg(long, default_value_t = 7800)]
    pub port_base: u16,
    /// What clients send, and to whom.
    #[arg(long, value_enum, default_value_t = Traffic::Bench)]
    pub traffic: Traffic,
    /// In network namespaces, each step while another node is cut off; needs root.
    #[arg(long)]
    pub partitions: bool,
}

/// One kind of change, again and again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Only {
    /// A shard is handed over.
    Handovers,
    /// Two of five nodes lose their disk, one after the other, and are replaced.
    Replacements,
    /// One of five nodes that have 2 GiB each loses its disk, and is replaced.
    LargeReplacement,
    /// Three times all five nodes are restarted in turn.
    Restarts,
    /// Somebody hostile comes to three nodes, fifteen times.
    Attacks,
    /// Five nodes with 64 shards do nothing, before clients come.
    Idle,
}

/// One step and what clients saw of it.
#[derive(Debug, Clone, PartialEq)]
pub struct Step {
    /// What was done.
    pub name: String,
    /// How long it took until nothing moved any more.
    pub took: Duration,
    /// Messages acknowledged meanwhile.
    pub acknowledged: usize,
    /// 99th percentile of an acknowledgement in the time before, milliseconds.
    pub before_ms: f64,
    /// The longest in the time before, milliseconds.
    pub before_longest_ms: u64,
    /// 99th percentile while it was done, milliseconds.
    pub during_ms: f64,
    /// The longest while it was done, milliseconds.
    pub longest_ms: u64,
    /// How long after the beginning the message was due that took longest.
    pub longest_after: Duration,
    /// What it may cost.
    pub kind: Kind,
}

/// What a step may cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Acknowledgements may take somewhat longer.
    Change,
    /// Gigabytes are copied as fast as the one disk of all nodes takes them: it is to be over in time.
    Large,
    /// A node was killed: sends may stall while it is noticed.
    Kill,
    /// A node was cut off, or is heard again: the same.
    Cut,
    /// A leadership was handed over: sends may stall for a moment.
    Handover,
    /// Somebody hostile came, and no node knew yet. Judged like what follows, and apart from it.
    Onset,
    /// Somebody hostile stayed: nobody else should notice. One time says little, all of them are judged together.
    Attack,
    /// Both together, from the first byte of somebody hostile to the last.
    Visit,
}

impl Step {
    /// Whether it stayed within what it may cost.
    #[must_use]
    pub fn holds(&self) -> bool {
        match self.kind {
            Kind::Kill | Kind::Cut => self.longest_ms <= STALL_MS_MAX,
            Kind::Handover => self.longest_ms <= HANDOVER_MS_MAX,
            Kind::Change => self.during_ms <= SLOWER_MAX * self.before_ms,
            Kind::Large => self.took <= LARGE_WITHIN,
            Kind::Onset | Kind::Attack | Kind::Visit => true,
        }
    }
}

/// What it came to.
#[derive(Debug, Clone, Default)]
pub struct Tale {
    /// Messages a second that were asked for.
    pub rate: f64,
    /// Each step in order.
    pub steps: Vec<Step>,
    /// Messages that were acknowledged.
    pub acknowledged: usize,
    /// Sends that came back with an error.
    pub failed: usize,
    /// Differences between what was acknowledged and what a node has, at most a few, in words.
    pub differences: Vec<String>,
    /// Messages read back, over all nodes.
    pub read_back: usize,
    /// The most of a core that an idle node took; 0 when none was watched.
    pub idle: f64,
}

impl Tale {
    /// 0: everything holds. 1: something was lost, failed or took too long.
    #[must_use]
    pub fn code(&self) -> u8 {
        let kept = self.failed == 0 && self.differences.is_empty() && self.read_back > 0;
        let stalls = self.stalls(Kind::Kill, 99) > STALL_MS_MAX
            || self.stalls(Kind::Cut, 99) > STALL_MS_MAX
            || self.stalls(Kind::Handover, 99) > HANDOVER_MS_MAX;
        let attacks = [Kind::Onset, Kind::Attack, Kind::Visit].map(|kind| self.medians(kind));
        let noticed = attacks.iter().any(|(calm, attacked)| *attacked > ATTACKED_MAX * calm);
        let mut changes = self.of(Kind::Change).chain(self.of(Kind::Large));
        let costs = self.idle > IDLE_MAX || !changes.all(Step::holds);
        u8::from(!kept || stalls || noticed || costs)
    }

    /// The medians of what such steps were compared with and of the steps: 99th percentiles, milliseconds.
    #[must_use]
    pub fn medians(&self, kind: Kind) -> (f64, f64) {
        let median = |figure: fn(&Step) -> f64| {
            let mut all: Vec<f64> = self.of(kind).map(figure).collect();
            all.sort_unstable_by(f64::total_cmp);
            all.get(all.len() / 2).copied().unwrap_or_default()
        };
        (median(|step| step.before_ms), median(|step| step.during_ms))
    }

    fn of(&self, kind: Kind) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(move |step| step.kind == kind)
    }

    /// This percentile of the stalls of such steps, milliseconds: the 99th of fewer than a hundred is the longest.
    #[must_use]
    pub fn stalls(&self, kind: Kind, percentile: usize) -> u64 {
        let mut stalls: Vec<u64> = self.of(kind).map(|step| step.longest_ms).collect();
        stalls.sort_unstable();
        let place = (stalls.len() * percentile).div_ceil(100);
        stalls.get(place.saturating_sub(1)).copied().unwrap_or_default()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Step { name, took, acknowledged, before_ms, during_ms, .. } = self;
        let (calm, longest) = (self.before_longest_ms, self.longest_ms);
        let mark = if self.holds() { "" } else { "  TOO LONG" };
        write!(
            f,
            "{name:<34} {:>6.1} s  {acknowledged:>7} acked  p99 {before_ms:>6.1} -> {during_ms:>6.1} ms  \
             longest {calm:>4} -> {longest:>5} ms, {:.1} s after it began{mark}",
            took.as_secs_f64(),
            self.longest_after.as_secs_f64()
        )
    }
}

impl fmt::Display for Tale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kills, handovers) = (self.of(Kind::Kill).count(), self.of(Kind::Handover).count());
        writeln!(
            f,
            "{:.0} messages a second; {} acknowledged, {} failed; {} read back, {} differences",
            self.rate,
            self.acknowledged,
            self.failed,
            self.read_back,
            self.differences.len()
        )?;
        for difference in &self.differences {
            writeln!(f, "  {difference}")?;
        }
        writeln!(
            f,
            "{handovers} handovers, stall p50 {} ms, p99 {} ms",
            self.stalls(Kind::Handover, 50),
            self.stalls(Kind::Handover, 99)
        )?;
        if self.of(Kind::Attack).next().is_some() {
            let [(calm, attacked), (_, onset), (_, whole)] =
                [Kind::Attack, Kind::Onset, Kind::Visit].map(|kind| self.medians(kind));
            let told = format!("{calm:.2} -> {attacked:.2} ms; at their onset {onset:.2} ms");
            writeln!(f, "attacks, median of p99 {told}; from first to last {whole:.2} ms")?;
        }
        if let cuts @ 1.. = self.of(Kind::Cut).count() {
            let stall = self.stalls(Kind::Cut, 99);
            writeln!(f, "{cuts} times cut off or heard again, stall p99 {stall} ms")?;
        }
        write!(f, "{kills} kills, stall p99 {} ms", self.stalls(Kind::Kill, 99))
    }
}

impl Lifecycle {
    /// Lives it with the binary `synod`; `tell` hears of every step.
    ///
    /// # Errors
    /// When the cluster does not do what it is told, in words.
    pub fn run(&self, synod: &Path, tell: impl FnMut(&str) + Send) -> Result<Tale, String> {
        if !self.partitions {
            return self.live(synod, None, tell);
        }
        let wires = Arc::new(Wires::lay(synod)?);
        // Threads and programs that are begun in there stay there.
        let lived = wires.clients().inside(|| self.live(synod, Some(&wires), tell));
        lived.map_err(|setback| setback.to_string())?
    }

    fn live(
        &self,
        synod: &Path,
        wires: Option<&Arc<Wires>>,
        mut tell: impl FnMut(&str),
    ) -> Result<Tale, String> {
        let rate = match self.rate {
            Some(rate) => rate,
            None => PART * self.capacity(synod, wires)?,
        };
        let mut cluster = Cluster::form(self, synod, wires.cloned())?;
        let idle = match self.only {
            Some(Only::Idle) => steps::idle(&mut cluster, &mut tell)?,
            _ => 0.0,
        };
        tell(&format!(
            "{} nodes; clients ask for {rate:.0} messages a second",
            cluster.sites.len()
        ));
        let load = Load::begin(cluster.all_addresses(), cluster.authority()?, rate, self.traffic)?;
        let mut tale = Tale { rate, idle, ..Tale::default() };
        let ran = steps::run(self, &mut cluster, &load, |step| {
            tell(&step.to_string());
            tale.steps.push(step);
        });
        let said = load.end();
        ran?;
        (tale.acknowledged, tale.failed) = (said.acknowledged(), said.failed());
        (tale.read_back, tale.differences) = said.read_back(&cluster)?;
        Ok(tale)
    }

    /// What a cluster of five goes on taking that has nothing else to do, messages a second.
    fn capacity(&self, synod: &Path, wires: Option<&Arc<Wires>>) -> Result<f64, String> {
        let mut cluster = Cluster::form(self, synod, wires.cloned())?;
        cluster.grow()?;
        cluster.capacity(FILL_SECONDS)?;
        cluster.capacity(CAPACITY_SECONDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(kind: Kind, before_ms: f64, during_ms: f64, longest_ms: u64) -> Step {
        let (name, took) = ("step".to_owned(), Duration::from_secs(1));
        let before_longest_ms = 0;
        Step {
            name,
            took,
            acknowledged: 1,
            before_ms,
            before_longest_ms,
            during_ms,
            longest_ms,
            longest_after: Duration::ZERO,
            kind,
        }
    }

    fn good() -> Tale {
        let steps = vec![step(Kind::Change, 10.0, 49.0, 2000), step(Kind::Kill, 10.0, 900.0, 990)];
        Tale { rate: 1.0, steps, acknowledged: 5, read_back: 15, ..Tale::default() }
    }

    #[test]
    fn a_tale_holds_only_when_nothing_failed_differed_or_took_too_long() {
        assert_eq!(good().code(), 0);
        assert_eq!(Tale { failed: 1, ..good() }.code(), 1);
        assert_eq!(Tale { differences: vec!["one".to_owned()], ..good() }.code(), 1);
        assert_eq!(
            Tale { read_back: 0, ..good() }.code(),
            1,
            "who reads nothing has shown nothing"
        );
        assert_eq!([0.03, 0.031].map(|idle| Tale { idle, ..good() }.code()), [0, 1]);
        let slow = vec![step(Kind::Change, 10.0, 51.0, 60)];
        assert_eq!(Tale { steps: slow, ..good() }.code(), 1);
        let large = |seconds| {
            let took = Duration::from_secs(seconds);
            Tale { steps: vec![Step { took, ..step(Kind::Large, 1.0, 9.0, 9) }], ..good() }.code()
        };
        assert_eq!([120, 121].map(large), [0, 1]);
        let stalled = vec![step(Kind::Kill, 10.0, 10.0, 1001)];
        assert_eq!(Tale { steps: stalled, ..good() }.code(), 1);
        let cut = vec![step(Kind::Cut, 10.0, 10.0, 1001)];
        assert_eq!(Tale { steps: cut, ..good() }.code(), 1);
        let held = vec![step(Kind::Handover, 10.0, 190.0, 200)];
        assert_eq!(Tale { steps: held, ..good() }.code(), 0);
        let held = vec![step(Kind::Handover, 10.0, 10.0, 201)];
        assert_eq!(Tale { steps: held, ..good() }.code(), 1);
    }

    #[test]
    fn attacks_are_judged_by_their_median_and_may_cost_others_a_tenth() {
        let of = |during: [f64; 3]| {
            let steps = during.map(|during_ms| step(Kind::Attack, 4.0, during_ms, 900));
            Tale { steps: steps.into(), ..good() }
        };
        assert_eq!(of([4.3, 20.0, 3.0]).medians(Kind::Attack), (4.0, 4.3));
        assert_eq!((of([4.3, 20.0, 3.0]).code(), of([4.5, 20.0, 3.0]).code()), (0, 1));
        let steps = vec![step(Kind::Onset, 4.0, 4.5, 900), step(Kind::Attack, 4.0, 4.0, 900)];
        assert_eq!(Tale { steps, ..good() }.code(), 1, "their onset counts as well");
        assert_eq!(Tale { steps: vec![step(Kind::Visit, 4.0, 4.5, 900)], ..good() }.code(), 1);
    }

    #[test]
    fn one_long_stall_in_a_hundred_is_beyond_the_percentile_and_one_in_ten_is_not() {
        let of = |kills: usize| {
            let mut steps = vec![step(Kind::Kill, 1.0, 1.0, 300); kills - 1];
            steps.push(step(Kind::Kill, 1.0, 1.0, 5000));
            Tale { steps, ..good() }.stalls(Kind::Kill, 99)
        };
        assert_eq!((of(10), of(100)), (5000, 300));
    }
}
