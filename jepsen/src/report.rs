//! Writes the HTML report of one run from its history, options and node logs. It can be regenerated
//! from the run directory at any time.

use std::path::Path;

use checkers::report::{NodeLog, RunMetadata, html};
use checkers::{Analysis, History};

/// Only this many lines at the end of each node's log are used.
const LOG_LINES_MAX: usize = 20_000;

/// Writes `report.html` into the run directory `dir`.
///
/// # Errors
/// If the file cannot be written.
pub fn write(history: &History, analysis: &Analysis, dir: &Path) -> Result<(), String> {
    let options = std::fs::read_to_string(dir.join("options.toml")).unwrap_or_default();
    let properties = options
        .lines()
        .filter_map(|line| line.split_once(" = "))
        .map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned()))
        .collect();
    let title = dir.file_name().map(|name| name.to_string_lossy().into_owned());
    let offset = parse_wall_offset(&options);
    let start = history.ops.first().map_or(0, |op| op.time);
    let metadata = RunMetadata {
        title: title.unwrap_or_default(),
        properties,
        logs: (1..=u8::MAX).map_while(|node| read_node_log(dir, node, offset, start)).collect(),
    };
    let page = html(history, analysis, &metadata);
    std::fs::write(dir.join("report.html"), page).map_err(|error| error.to_string())
}

/// Returns the recorded offset from the monotonic clock to the wall clock, in nanoseconds.
fn parse_wall_offset(options: &str) -> u64 {
    let line = options.lines().find_map(|line| line.strip_prefix("wall_offset_ns = "));
    line.and_then(|number| number.trim_matches('"').parse().ok()).unwrap_or(0)
}

fn read_node_log(dir: &Path, node: u8, offset: u64, start: u64) -> Option<NodeLog> {
    let text = std::fs::read(dir.join(format!("n{node}.log"))).ok()?;
    let text = String::from_utf8_lossy(&text);
    let skip = text.lines().count().saturating_sub(LOG_LINES_MAX);
    let mut last_time = 0;
    let lines = text.lines().skip(skip).map(|line| {
        // A line without a timestamp continues the previous line.
        if let Some(at) = parse_timestamp(line) {
            last_time = at.saturating_sub(offset).saturating_sub(start);
        }
        (last_time, line.to_owned())
    });
    Some(NodeLog { node, lines: lines.collect() })
}

/// Parses the RFC 3339 UTC timestamp at the start of a line into nanoseconds since the Unix epoch.
fn parse_timestamp(line: &str) -> Option<u64> {
    let number = |from: usize, to: usize| line.get(from..to)?.parse::<u64>().ok();
    let year = number(0, 4)?;
    let month = number(5, 7)?;
    let day = number(8, 10)?;
    let hour = number(11, 13)?;
    let minute = number(14, 16)?;
    let second = number(17, 19)?;
    let fraction = line.get(20..)?;
    let digits: String = fraction.chars().take_while(char::is_ascii_digit).take(9).collect();
    let nanos: u64 = format!("{digits:0<9}").parse().ok()?;
    // Convert the date to a count of days. Years are taken to start in March, so that a leap day is
    // the last day of its year.
    let (year, month) =
        if month > 2 { (year, month - 3) } else { (year.checked_sub(1)?, month + 9) };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (month * 153 + 2) / 5 + day;
    let days = days.checked_sub(719_469)?;
    Some((((days * 24 + hour) * 60 + minute) * 60 + second) * 1_000_000_000 + nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_timestamps_of_log_lines() {
        assert_eq!(parse_timestamp("1970-01-01T00:00:00.5Z INFO x"), Some(500_000_000));
        let leap =
            parse_timestamp("2024-02-29T00:00:00.000001Z y").expect("the timestamp should parse");
        assert_eq!(leap, 1_709_164_800_000_001_000);
        assert_eq!(parse_timestamp("thread main panicked"), None);
    }
}
