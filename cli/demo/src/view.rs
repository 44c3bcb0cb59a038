//! Renders the demo's dashboard as lines of text for a terminal of a given size. It does no IO.

use std::time::Duration;

use common::style::{Painter, Span, TerminalSize, TextStyle, truncate_to_width};

use super::{
    dashboard::{Dashboard, FaultRow, NodeRow, NodeState, Phase},
    schedule::FaultKind,
};

/// Maximum number of faults listed. Older ones only appear in the count.
const FAULT_LINES: usize = 6;
/// Maximum width of the dashboard, in columns.
const WIDTH_MAX: usize = 110;

/// Returns the minimum terminal height at which the verification line still fits.
pub(crate) fn min_height(board: &Dashboard) -> usize {
    11 + board.nodes.len()
}

/// Renders the board at time `now` for a terminal of `width` × `height` characters.
pub(crate) fn render(
    board: &Dashboard,
    now: Duration,
    size: TerminalSize,
    paint: Painter,
) -> Vec<String> {
    let TerminalSize { width, height } = size;
    let width = width.clamp(20, WIDTH_MAX);
    let mut lines: Vec<Vec<Span>> = vec![headline(board, now), vec![]];
    lines.extend(board.nodes.iter().map(node_line));
    lines.push(vec![]);
    lines.extend(traffic_lines(board, now));
    lines.push(vec![]);
    // Reserve four rows: the faults heading, a blank line, the verification line and the cursor
    // row.
    let max_lines = height.saturating_sub(lines.len() + 4);
    lines.extend(fault_lines(board, max_lines.clamp(1, FAULT_LINES)));
    lines.push(vec![]);
    lines.push(verification_line(board));
    let max_lines = height.saturating_sub(lines.len() + 2);
    let chat = chat_lines(board, max_lines);
    if !chat.is_empty() {
        lines.push(vec![]);
        lines.extend(chat);
    }
    lines.truncate(height.saturating_sub(1).max(1));
    lines.iter().map(|line| paint.render_line(line, width)).collect()
}

fn format_elapsed(at: Duration) -> String {
    format!("{:02}:{:02}", at.as_secs() / 60, at.as_secs() % 60)
}

fn headline(board: &Dashboard, now: Duration) -> Vec<Span> {
    let phase = match board.phase {
        Phase::Starting => (TextStyle::Warning, "starting the nodes"),
        Phase::Running => (TextStyle::Good, "running"),
        Phase::Draining => (TextStyle::Warning, "waiting for the last deliveries"),
        Phase::Verifying => (TextStyle::Accent, "reading all messages back from every node"),
        Phase::Stopping => (TextStyle::Faint, "stopping"),
    };
    // Stop the displayed clock at the configured duration. The time spent afterwards on waiting for
    // pending sends and reading the messages back does not count.
    let now = board.run_for.map_or(now, |total| now.min(total));
    let of_total =
        board.run_for.map_or(String::new(), |total| format!(" of {}", format_elapsed(total)));
    let hint = if board.phase == Phase::Running { "   Ctrl-C stops the demo" } else { "" };
    vec![
        (TextStyle::Strong, "synod demo  ".into()),
        (TextStyle::Plain, format_elapsed(now)),
        (TextStyle::Faint, format!("{of_total}  seed {}  ", board.seed)),
        (phase.0, phase.1.into()),
        (TextStyle::Faint, hint.into()),
    ]
}

fn node_line(node: &NodeRow) -> Vec<Span> {
    let (style, mark, state) = match node.state {
        NodeState::Starting => (TextStyle::Warning, "◌", "starting"),
        NodeState::Serving if node.shards_led > 0 => (TextStyle::Good, "●", "leader"),
        NodeState::Serving => (TextStyle::Good, "●", "follower"),
        NodeState::Dead => (TextStyle::Bad, "✗", "down"),
        NodeState::Partitioned => (TextStyle::Bad, "╳", "isolated"),
    };
    let mut spans = vec![
        (style, format!("{mark} node {}  {state:<9}", node.id)),
        (TextStyle::Faint, format!("{:<17}", node.address)),
    ];
    if matches!(node.state, NodeState::Serving | NodeState::Partitioned) {
        let led = node.shards_led.min(40);
        let all = node.shards.min(40);
        spans.push((TextStyle::Accent, "■".repeat(led)));
        spans.push((TextStyle::Faint, "·".repeat(all.saturating_sub(led))));
        spans.push((TextStyle::Plain, format!("  leads {:>2}", node.shards_led)));
        let (local, total) = node.local_and_total_shards();
        if local < total {
            spans.push((TextStyle::Plain, format!("  holds {local:>2} of {total}")));
        }
        spans.push((TextStyle::Faint, format!("  {} connections", node.connections)));
    }
    spans
}

fn traffic_lines(board: &Dashboard, now: Duration) -> Vec<Vec<Span>> {
    let rates = board.ack_rates(now, 40);
    let latest: u64 = rates.iter().rev().take(3).sum::<u64>() / 3;
    let ms = |latency: Duration| format!("{:.1} ms", latency.as_secs_f64() * 1000.0);
    vec![
        vec![
            (TextStyle::Strong, format!("{latest:>5} acked/s")),
            (
                TextStyle::Plain,
                format!(
                    "   p50 {}   p99 {}",
                    ms(board.latency_percentile(50)),
                    ms(board.latency_percentile(99))
                ),
            ),
            (
                TextStyle::Faint,
                format!(
                    "   sent {}  acked {}  delivered {}",
                    board.sent, board.acked, board.delivered
                ),
            ),
        ],
        vec![(TextStyle::Accent, sparkline(&rates))],
    ]
}

/// Renders one value per second as a sparkline of eight heights, scaled to the largest value.
fn sparkline(values: &[u64]) -> String {
    const STEPS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let top = values.iter().copied().max().unwrap_or(0).max(1);
    let step = |value: u64| STEPS[usize::try_from((value * 8).div_ceil(top)).unwrap_or(8).min(8)];
    values.iter().map(|value| step(*value)).collect()
}

/// Lists the most recent faults, at most `max_lines` of them, below a heading.
fn fault_lines(board: &Dashboard, max_lines: usize) -> Vec<Vec<Span>> {
    if board.faults.is_empty() {
        let text = if board.chaos { "no faults yet" } else { "no faults: --no-chaos" };
        return vec![vec![(TextStyle::Faint, text.into())]];
    }
    let hidden = board.faults.len().saturating_sub(max_lines);
    let mut lines = vec![vec![
        (TextStyle::Strong, pluralize(board.faults.len(), "fault")),
        (TextStyle::Faint, "   kind, node, slowest send during the fault".into()),
    ]];
    for (number, fault) in board.faults.iter().enumerate().skip(hidden) {
        lines.push(fault_line(fault, board.stalls.longest(number)));
    }
    lines
}

/// Formats a count with its noun: `1 fault`, `2 faults`.
pub(crate) fn pluralize(count: usize, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

fn fault_line(fault: &FaultRow, stall: Duration) -> Vec<Span> {
    let (action, recovery) = match fault.kind {
        FaultKind::Kill => ("kill -9", "restarted"),
        FaultKind::Partition => ("isolate", "healed"),
    };
    let style = if fault.ended { TextStyle::Plain } else { TextStyle::Bad };
    let stall_style = match stall.as_millis() {
        0..1000 => TextStyle::Good,
        1000..3000 => TextStyle::Warning,
        _ => TextStyle::Bad,
    };
    let state = match (fault.ended, fault.took_effect) {
        (true, _) => recovery,
        (false, true) => "active",
        (false, false) => "starting",
    };
    vec![
        (TextStyle::Faint, format!("{}  ", format_elapsed(fault.at))),
        (style, format!("{action}  node {}", fault.node)),
        (TextStyle::Faint, format!(" led {:>2}  ", fault.shards_led)),
        (stall_style, format!("{:>5} ms  ", stall.as_millis())),
        (style, state.into()),
    ]
}

fn verification_line(board: &Dashboard) -> Vec<Span> {
    let findings = &board.findings;
    let style = if findings.is_clean() { TextStyle::Good } else { TextStyle::Bad };
    let counts = format!(
        "lost {}  duplicated {}  reordered {}  undelivered {}",
        findings.lost, findings.duplicated, findings.reordered, findings.undelivered
    );
    if board.verified == 0 && findings.is_clean() {
        let text = "not verified yet: every message will be read back from every node";
        return vec![(TextStyle::Faint, text.into())];
    }
    vec![(TextStyle::Plain, format!("{} messages verified   ", board.verified)), (style, counts)]
}

fn chat_lines(board: &Dashboard, max_lines: usize) -> Vec<Vec<Span>> {
    let skip = board.chat.len().saturating_sub(max_lines);
    let line = |(conversation, text): &(String, String)| {
        vec![
            (TextStyle::Faint, format!("{:<12} ", truncate_to_width(conversation, 12))),
            (TextStyle::Plain, text.clone()),
        ]
    };
    board.chat.iter().skip(skip).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::style::display_width;

    fn board() -> Dashboard {
        let mut board = Dashboard::new(7, true, Some(Duration::from_secs(30)));
        board.phase = Phase::Running;
        for id in 1..=3 {
            board.nodes.push(NodeRow {
                id,
                state: NodeState::Serving,
                shards_led: 6,
                shards: 17,
                remote_shards: 0,
                connections: 4,
                address: "127.0.0.1:7400".into(),
            });
        }
        board.record_ack(Duration::from_secs(1), Duration::from_millis(1250));
        board.push_chat_line("lobby".into(), "ada: hello".into());
        board
    }

    #[test]
    fn dashboard_shows_time_nodes_faults_and_chat() {
        let mut board = board();
        let fault = board
            .start_fault(FaultKind::Kill, 1, Duration::from_secs(4))
            .expect("the first fault is recorded");
        board.nodes[1].state = NodeState::Dead;
        board.record_ack(Duration::from_secs(4), Duration::from_millis(4600));
        board.mark_fault_effective(fault);
        let drawn = render(
            &board,
            Duration::from_secs(5),
            TerminalSize { width: 100, height: 40 },
            Painter(false),
        )
        .join("\n");
        for part in
            ["00:05 of 00:30", "node 2  down", "kill -9  node 2", "600 ms", "active", "ada: hello"]
        {
            assert!(drawn.contains(part), "`{part}` is not in\n{drawn}");
        }
    }

    #[test]
    fn only_a_node_that_lacks_shards_shows_how_many_it_holds() {
        let mut board = board();
        board.nodes[0].shards = 9;
        board.nodes[0].remote_shards = 8;
        let drawn =
            render(&board, Duration::ZERO, TerminalSize { width: 100, height: 40 }, Painter(false))
                .join("\n");
        assert!(drawn.contains("holds  8 of 16") && drawn.matches("holds").count() == 1, "{drawn}");
    }

    #[test]
    fn dashboard_fits_the_terminal() {
        let mut board = board();
        for n in 0..40 {
            board.push_chat_line(
                "a very long group name".into(),
                format!("eva: {n} {}", "x漢字".repeat(99)),
            );
            board.start_fault(FaultKind::Partition, 0, Duration::from_secs(n));
        }
        board.nodes.extend(board.nodes.clone());
        let height_min = min_height(&board);
        for (width, height) in [(20, 5), (80, height_min), (80, 24), (200, 60), (0, 0)] {
            let lines = render(
                &board,
                Duration::from_secs(60),
                TerminalSize { width, height },
                Painter(false),
            );
            assert!(lines.len() < height.max(2), "{width} x {height}");
            let widest = lines.iter().map(|line| display_width(line)).max();
            assert!(widest <= Some(width.max(20)), "{width} x {height}");
            let found = lines.iter().any(|line| line.contains("not verified yet"));
            assert_eq!(found, height >= height_min, "{width} x {height}");
        }
    }

    #[test]
    fn sparkline_shows_a_stall_as_a_gap() {
        assert_eq!(sparkline(&[8, 0, 4, 8]), "█ ▄█");
        assert_eq!(sparkline(&[]), "");
    }
}
