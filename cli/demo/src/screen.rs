//! Displays the demo's dashboard: redrawn in place on a terminal, and as log lines otherwise.
//!
//! This module uses crossterm directly instead of ratatui. ratatui's inline viewport has a fixed
//! height. It also clears the screen when the window narrows, which would erase the passwords
//! printed above the dashboard.

use std::{
    io::{self, Write as _},
    sync::Arc,
    time::Duration,
};

use common::style::{self, Painter, TerminalSize};
use crossterm::{
    cursor::{MoveToColumn, MoveUp},
    queue,
    style::Print,
    terminal::{
        BeginSynchronizedUpdate, Clear, ClearType, DisableLineWrap, EnableLineWrap,
        EndSynchronizedUpdate,
    },
};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{clock::DemoClock, dashboard::Dashboard, view};

const REDRAW_INTERVAL: Duration = Duration::from_millis(150);
/// How often the line-based output prints a progress summary.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutputMode {
    /// Redraws the terminal.
    Live,
    /// Prints lines to stdout.
    Stdout,
    /// Prints lines to stderr, leaving stdout to the JSON verdict.
    Stderr,
}

impl OutputMode {
    pub(crate) fn detect(json: bool) -> OutputMode {
        match (json, style::can_redraw()) {
            (true, _) => OutputMode::Stderr,
            (false, true) => OutputMode::Live,
            (false, false) => OutputMode::Stdout,
        }
    }

    /// Prints one line to this mode's stream.
    pub(crate) fn print(self, line: &str) -> io::Result<()> {
        match self {
            OutputMode::Live | OutputMode::Stdout => writeln!(io::stdout(), "{line}"),
            OutputMode::Stderr => writeln!(io::stderr(), "{line}"),
        }
    }

    pub(crate) fn paint(self) -> Painter {
        match self {
            OutputMode::Live | OutputMode::Stdout => Painter::detect(&io::stdout()),
            OutputMode::Stderr => Painter::detect(&io::stderr()),
        }
    }
}

/// Displays the dashboard until `stop` is cancelled, and then displays its final state. Cancels
/// `output_closed` if the output pipe is closed.
pub(crate) async fn show(
    dashboard: Arc<Mutex<Dashboard>>,
    clock: DemoClock,
    mode: OutputMode,
    stop: CancellationToken,
    output_closed: CancellationToken,
) {
    match mode {
        OutputMode::Live => run_live(dashboard, clock, mode.paint(), stop, output_closed).await,
        OutputMode::Stdout | OutputMode::Stderr => {
            run_line_output(dashboard, clock, mode, stop, output_closed).await
        }
    }
}

/// Cancels `output_closed` on a broken pipe. Other write errors are ignored, and the demo
/// continues.
fn detect_broken_pipe(result: io::Result<()>, output_closed: &CancellationToken) {
    if result.is_err_and(|error| error.kind() == io::ErrorKind::BrokenPipe) {
        output_closed.cancel();
    }
}

async fn run_live(
    dashboard: Arc<Mutex<Dashboard>>,
    clock: DemoClock,
    paint: Painter,
    stop: CancellationToken,
    output_closed: CancellationToken,
) {
    // `drawn` is the number of dashboard lines in the last frame. `above` is the number of rows
    // that were printed above the dashboard and are never redrawn.
    let mut drawn = 0;
    let mut above = 0;
    loop {
        let is_last = stop.is_cancelled();
        let TerminalSize { width, height } = style::size();
        let (instructions, lines) = {
            let mut dashboard = dashboard.lock();
            dashboard.take_log();
            let mut instructions = std::mem::take(&mut dashboard.instructions);
            if !instructions.is_empty() {
                instructions.push(String::new());
            }
            above += instructions.iter().map(|line| wrapped_rows(line, width)).sum::<usize>();
            let rows_min = height.min(view::min_height(&dashboard));
            let available_rows = height.saturating_sub(above).max(rows_min);
            (
                instructions,
                view::render(
                    &dashboard,
                    clock.now(),
                    TerminalSize { width, height: available_rows },
                    paint,
                ),
            )
        };
        detect_broken_pipe(redraw(&instructions, &lines, drawn), &output_closed);
        drawn = lines.len();
        if is_last {
            return;
        }
        stop.run_until_cancelled(tokio::time::sleep(REDRAW_INTERVAL)).await;
    }
}

/// Returns the number of terminal rows that a line takes when wrapped.
fn wrapped_rows(line: &str, width: usize) -> usize {
    style::display_width(line).div_ceil(width.max(1)).max(1)
}

/// Overwrites the `drawn` lines of the previous frame. The `permanent` lines are printed above the
/// dashboard and never redrawn, so that the user can select and copy them.
fn redraw(permanent: &[String], lines: &[String], drawn: usize) -> io::Result<()> {
    // Use a single write inside a synchronized update, to avoid flicker.
    let mut out = Vec::new();
    queue!(out, BeginSynchronizedUpdate, MoveToColumn(0))?;
    if let Ok(rows @ 1..) = u16::try_from(drawn) {
        queue!(out, MoveUp(rows))?;
    }
    for line in permanent {
        queue!(out, Clear(ClearType::FromCursorDown), Print(line), Print('\n'))?;
    }
    // Disable wrapping. If the terminal draws a line wider than was computed, the line is then
    // clipped instead of pushing the following lines down.
    queue!(out, DisableLineWrap)?;
    for line in lines {
        queue!(out, Print(line), Clear(ClearType::UntilNewLine), Print('\n'))?;
    }
    queue!(out, Clear(ClearType::FromCursorDown), EnableLineWrap, EndSynchronizedUpdate)?;
    let mut stdout = io::stdout().lock();
    stdout.write_all(&out).and_then(|()| stdout.flush())
}

async fn run_line_output(
    dashboard: Arc<Mutex<Dashboard>>,
    clock: DemoClock,
    mode: OutputMode,
    stop: CancellationToken,
    output_closed: CancellationToken,
) {
    let mut next_summary = SUMMARY_INTERVAL;
    loop {
        let is_last = stop.is_cancelled();
        let (log_lines, summary) = {
            let mut dashboard = dashboard.lock();
            let now = clock.now();
            let log_lines = dashboard.take_log();
            let due = now >= next_summary && dashboard.acked > 0;
            if now >= next_summary {
                next_summary += SUMMARY_INTERVAL;
            }
            (log_lines, due.then(|| progress_summary(&dashboard, now)))
        };
        log_lines
            .iter()
            .chain(&summary)
            .for_each(|line| detect_broken_pipe(mode.print(line), &output_closed));
        if is_last {
            return;
        }
        stop.run_until_cancelled(tokio::time::sleep(REDRAW_INTERVAL)).await;
    }
}

fn progress_summary(dashboard: &Dashboard, now: Duration) -> String {
    let per_second = dashboard.ack_rates(now, 5).iter().sum::<u64>() / 5;
    format!(
        "{:>7.1} s  {per_second} messages/s, ack latency p50 {:.1} ms, p99 {:.1} ms; {} sent, \
         {} acknowledged, {} deliveries",
        now.as_secs_f64(),
        dashboard.latency_percentile(50).as_secs_f64() * 1000.0,
        dashboard.latency_percentile(99).as_secs_f64() * 1000.0,
        dashboard.sent,
        dashboard.acked,
        dashboard.delivered
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_line_takes_more_rows() {
        let rows = |line: &str| wrapped_rows(line, 10);
        assert_eq!([rows(""), rows(&"x".repeat(10)), rows(&"漢".repeat(6))], [1, 1, 2]);
    }

    #[test]
    fn only_a_broken_pipe_counts_as_closed_output() {
        let output_closed = CancellationToken::new();
        let failed = |kind: io::ErrorKind| detect_broken_pipe(Err(kind.into()), &output_closed);
        detect_broken_pipe(Ok(()), &output_closed);
        failed(io::ErrorKind::StorageFull);
        assert!(!output_closed.is_cancelled());
        failed(io::ErrorKind::BrokenPipe);
        assert!(output_closed.is_cancelled());
    }
}
