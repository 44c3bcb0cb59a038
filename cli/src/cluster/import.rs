//! `synod import`: sends a file of JSON lines to the cluster. The file is split into parts, and
//! each part is sent in one request.
//!
//! The command reads the file twice. The first pass finds out how the [`members`] of existing
//! groups differ from those in the file. The second pass sends these differences along with the
//! other lines.

mod members;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal as _, Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use api_types::import::{ChangedLine, ImportCounts, ImportedMembers};
use bytes::Bytes;
use clap::Args;
use common::exit::{CommandResult, Exit, Failure, exit_for_io_error};
use common::outln;
use common::output::counted;
use serde::Serialize;
use synod_client::{AdminClient, RestError};
use tokio::time::Instant;
use transport::client_listener::REQUEST_BODY_BYTES_MAX;

use self::members::{FileMembers, MemberChanges};
use crate::admin::{AdminArgs, admin_client, print_response};

/// Maximum number of lines in a part. A part ends when it reaches this limit or the byte limit. The
/// limits keep a part small enough for the cluster to store it well within a request's timeout.
const PART_LINES_MAX: usize = ImportCounts::CHANGED_LINES_MAX;
const PART_BYTES_MAX: usize = 256 << 10;
/// How long one part is retried while the cluster is unavailable.
const RETRY_PERIOD: Duration = Duration::from_secs(120);
const BAR_WIDTH: u64 = 30;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// A file with one JSON object per line: a user, a group, members or a message; `-` for standard input
    file: PathBuf,
    /// Make each group's members match the file, even if that readmits a user who has left or was
    /// removed, or changes a group that has live messages
    #[arg(long)]
    force_members: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Serialize)]
#[serde(tag = "schema", rename = "synod/import/v1")]
struct Summary {
    #[serde(flatten)]
    counts: ImportCounts,
}

/// Runs `synod import`.
pub(crate) async fn run(ImportArgs { file, force_members, admin }: ImportArgs) -> CommandResult {
    let cluster = admin_client(&admin)?;
    let unreadable = |error: io::Error| {
        Failure::new(exit_for_io_error(&error), format!("cannot read {}: {error}", file.display()))
    };
    let mut input = BufReader::new(open_seekable(&file).map_err(unreadable)?);
    let members = FileMembers::read(&mut input).map_err(unreadable)?;
    let total_bytes = input.stream_position().map_err(unreadable)?;
    let mut changes = MemberChanges::compare(&cluster, members, !force_members).await?;
    input.rewind().map_err(unreadable)?;

    let progress = Progress { total_bytes, bytes: 0, lines: 0 };
    let mut upload = Upload {
        cluster,
        progress,
        part: Vec::new(),
        numbers: Vec::new(),
        compared_lines: changes.compared_lines(),
        counts: ImportCounts::default(),
    };
    while let Some(line) = read_line(&mut input).map_err(unreadable)? {
        upload.progress.bytes += line.len() as u64;
        upload.progress.lines += 1;
        let number = upload.progress.lines;
        let lines = changes.lines_to_send(number, line);
        upload.counts.skipped += u64::from(lines.is_empty());
        for line in lines {
            upload.add(number, &line).await?;
        }
    }
    upload.send_part().await?;
    drop(upload.progress);
    print_response(&admin, &Summary { counts: upload.counts }, |summary| {
        print_counts(&summary.counts)
    })
}

fn print_counts(counts: &ImportCounts) {
    let users = counted(counts.users, "user");
    let groups = counted(counts.groups, "group");
    let messages = counted(counts.messages, "message");
    let skipped = counted(counts.skipped, "line");
    outln!(
        "imported {users}, {groups} and {messages}; skipped {skipped} that the cluster already had"
    );
    if counts.suspended > 0 {
        outln!("suspended {}", counted(counts.suspended, "user"));
    }
    if counts.added + counts.removed > 0 {
        outln!(
            "besides those that the groups began with, added {} and removed {}",
            counted(counts.added, "member"),
            counts.removed
        );
    }
    if counts.changed > 0 {
        outln!(
            "left out {}: the cluster keeps what it had",
            counted(counts.changed, "changed line")
        );
    }
}

/// Opens the input. Standard input or a pipe is first copied to an unnamed temporary file.
fn open_seekable(path: &Path) -> io::Result<File> {
    let mut stream: Box<dyn io::Read> = match path.to_str() {
        Some("-") => Box::new(io::stdin()),
        _ if path.is_file() => return File::open(path),
        _ => Box::new(File::open(path)?),
    };
    let mut copy = tempfile::tempfile().map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("no temporary file ({error}); set TMPDIR, or name a file"),
        )
    })?;
    io::copy(&mut stream, &mut copy)?;
    copy.rewind()?;
    Ok(copy)
}

/// Returns the next line. A line that is too long is truncated, and will be refused later.
fn read_line(input: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    input.take(REQUEST_BODY_BYTES_MAX as u64 + 1).read_until(b'\n', &mut line)?;
    Ok((!line.is_empty()).then_some(line))
}

/// Collects lines into parts, and sends each part to the cluster in one request.
struct Upload {
    cluster: AdminClient,
    progress: Progress,
    part: Vec<u8>,
    /// For each line of the part, the number of the line in the file that it came from.
    numbers: Vec<u64>,
    /// See [`MemberChanges::compared_lines`].
    compared_lines: BTreeSet<u64>,
    counts: ImportCounts,
}

impl Upload {
    async fn add(&mut self, number: u64, line: &[u8]) -> Result<(), Failure> {
        self.part.extend_from_slice(line);
        if !line.ends_with(b"\n") {
            self.part.push(b'\n');
        }
        self.numbers.push(number);
        if self.numbers.len() >= PART_LINES_MAX || self.part.len() >= PART_BYTES_MAX {
            self.send_part().await?;
        }
        Ok(())
    }

    async fn send_part(&mut self) -> Result<(), Failure> {
        if self.numbers.is_empty() {
            return Ok(());
        }
        let part = Bytes::from(std::mem::take(&mut self.part));
        let result = with_retries(|| self.cluster.import(part.clone())).await;
        let mut counts = result.map_err(|error| self.explain(error))?;
        // A changed line is one that differs from what the cluster already has. Reset the
        // response's count of them, because the loop below counts them again. The loop misses none:
        // a part is short enough for the response to list all of its changed lines.
        counts.changed = 0;
        for ChangedLine { line, field } in std::mem::take(&mut counts.changed_lines) {
            let line = self.number_in_file(line);
            // The cluster compares a group's stored members only with the members on this line. It
            // does not consider later lines that change them, so it may report a difference that
            // the file as a whole does not have. Ignore that report if this command has already
            // compared the members with the whole file.
            let is_settled = field == "members" && self.compared_lines.contains(&line);
            let field = (!is_settled).then_some(field.as_str());
            if let Some(field) = field {
                self.progress
                    .print_above(&format!("line {line} changed: {}", describe_change(field)));
            }
            counts.count_existing(line, field);
        }
        self.counts += counts;
        self.numbers.clear();
        self.progress.draw();
        Ok(())
    }

    /// Converts a line number within the part, counted from 1, to the line number in the file.
    fn number_in_file(&self, number: u64) -> u64 {
        self.numbers.get(number.saturating_sub(1) as usize).copied().unwrap_or(self.progress.lines)
    }

    fn explain(&self, error: RestError) -> Failure {
        match error {
            RestError::Refused { problem, .. } if problem.code == "invalid_line" => {
                let line = self.number_in_file(problem.expected);
                let (detail, advice) = match problem.detail.strip_prefix(ImportedMembers::PROTECTED)
                {
                    Some(reason) => {
                        (reason, "Correct the file's members, or apply them with --force-members")
                    }
                    None => (problem.detail.as_str(), "Correct it, and run the command again"),
                };
                Failure::new(
                    Exit::Rejected,
                    format!("line {line}: {detail}. The lines before it are stored. {advice}"),
                )
            }
            error => {
                let Failure { exit, message } = error.into();
                let stored = self.number_in_file(1) - 1;
                let advice = "Run the command again, which skips them";
                Failure::new(
                    exit,
                    format!("{message}. The first {stored} lines are stored. {advice}"),
                )
            }
        }
    }
}

fn describe_change(field: &str) -> String {
    match field {
        "groupId" | "receiverId" => "its conversation was deleted".to_owned(),
        "add" => "a member's account was deleted".to_owned(),
        _ => format!("`{field}` differs from what is stored"),
    }
}

/// Repeats `request` for up to [`RETRY_PERIOD`] while the cluster is unavailable.
async fn with_retries<T, F: Future<Output = Result<T, RestError>>>(
    request: impl Fn() -> F,
) -> Result<T, RestError> {
    let started = Instant::now();
    loop {
        match request().await {
            Err(RestError::Unavailable(_) | RestError::Unknown(_))
                if started.elapsed() < RETRY_PERIOD => {}
            result => return result,
        }
    }
}

/// A progress bar on standard error, if that is a terminal.
struct Progress {
    total_bytes: u64,
    bytes: u64,
    lines: u64,
}

impl Progress {
    fn print_above(&self, text: &str) {
        let erase_line = if io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
        eprintln!("{erase_line}{text}");
    }

    fn draw(&self) {
        if !io::stderr().is_terminal() {
            return;
        }
        let bar = (self.bytes * 100).checked_div(self.total_bytes).map(|percent| {
            let filled = "#".repeat((percent.min(100) * BAR_WIDTH / 100) as usize);
            format!("[{filled:<width$}] {percent:>3} %  ", width = BAR_WIDTH as usize)
        });
        eprint!("\r{}{} lines", bar.unwrap_or_default(), self.lines);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.lines > 0 && io::stderr().is_terminal() {
            eprintln!();
        }
    }
}
