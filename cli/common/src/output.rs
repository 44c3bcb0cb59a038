//! Prints command output to stdout. A closed pipe, as with `| head`, ends the process quietly.

use std::{
    fmt,
    io::{self, Write as _},
};

use comfy_table::{Row, Table, presets::NOTHING};

use crate::exit::Exit;

/// Like `println!`, but exits instead of panicking if stdout is closed.
#[macro_export]
macro_rules! outln {
    ($($text:tt)*) => { $crate::output::print_line(format_args!($($text)*)) };
}

/// Prints a line to stdout. Exits the process if the write fails, with code 0 for a closed pipe.
pub fn print_line(text: fmt::Arguments<'_>) {
    let written = writeln!(io::stdout().lock(), "{text}");
    if let Err(error) = written {
        let exit = match error.kind() {
            io::ErrorKind::BrokenPipe => Exit::Ok,
            _ => Exit::Internal,
        };
        // Exiting here skips no cleanup, because the demo and running nodes do not print through
        // this function.
        std::process::exit(exit as i32);
    }
}

/// Formats a borderless table with left-aligned columns and no trailing whitespace. Without
/// `headers`, it has no header line.
pub fn table(headers: &[&str], rows: impl IntoIterator<Item = impl Into<Row>>) -> String {
    let mut table = Table::new();
    if !headers.is_empty() {
        table.set_header(headers);
    }
    for column in table.load_style(NOTHING).add_rows(rows).column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

/// Formats a number of bytes with a binary unit, such as `1.5G`, or as `-` if it is unknown.
pub fn format_bytes(value: Option<f64>) -> String {
    let Some(value) = value else { return "-".to_owned() };
    let units = [("G", f64::from(1 << 30)), ("M", f64::from(1 << 20)), ("K", 1024.0)];
    let unit = units.into_iter().find(|(_, size)| value >= *size);
    unit.map_or(format!("{value:.0}"), |(unit, size)| format!("{:.1}{unit}", value / size))
}

/// Formats a time in its largest unit, rounded down: `45s`, `3m`, `5h`, `12d`.
pub fn format_seconds(seconds: u64) -> String {
    let unit =
        [("d", 86_400), ("h", 3600), ("m", 60)].into_iter().find(|(_, size)| seconds >= *size);
    unit.map_or(format!("{seconds}s"), |(unit, size)| format!("{}{unit}", seconds / size))
}

/// Prints a [`table`], or nothing if it has neither headers nor rows.
pub fn print_table(headers: &[&str], rows: impl IntoIterator<Item = impl Into<Row>>) {
    table(headers, rows).lines().for_each(|line| outln!("{line}"));
}

/// Formats an optional value, with `-` for none.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

/// Formats a count with its noun: `1 node`, `2 nodes`.
pub fn counted(count: impl fmt::Display, noun: &str) -> String {
    format!("{count} {noun}{}", if count.to_string() == "1" { "" } else { "s" })
}

/// Builds a table row from values that implement `Display`.
#[macro_export]
macro_rules! row {
    ($($cell:expr),+ $(,)?) => { vec![$(ToString::to_string(&$cell)),+] };
}

/// Formats node or group ids as a comma-separated list, or as `none`.
pub fn join_ids(ids: &[impl ToString]) -> String {
    if ids.is_empty() {
        return "none".to_owned();
    }
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
