//! `synod import`: sends a file of JSON lines to the cluster, one part after another.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal as _, Read as _};
use std::path::PathBuf;
use std::time::Duration;

use api_types::import::ImportCounts;
use bytes::Bytes;
use clap::Args;
use client::{AdminClient, RestError};
use common::exit::{CommandResult, Exit, Failure, exit_for_io_error};
use common::outln;
use common::output::counted;
use serde::Serialize;
use tokio::time::Instant;
use transport::client_listener::REQUEST_BODY_BYTES_MAX;

use crate::admin::{AdminArgs, admin_client, print_response};

/// A part ends at either limit. It is stored in well under a request's timeout.
const PART_LINES_MAX: u64 = 1000;
const PART_BYTES_MAX: usize = 256 << 10;
/// How long one part is retried while the cluster is unavailable.
const RETRY_PERIOD: Duration = Duration::from_secs(120);
const BAR_WIDTH: u64 = 30;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// A file with one JSON object per line: a user, a group or a message; `-` for standard input
    file: PathBuf,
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
pub(crate) async fn run(ImportArgs { file, admin }: ImportArgs) -> CommandResult {
    let cluster = admin_client(&admin)?;
    let unreadable = |error: io::Error| {
        Failure::new(exit_for_io_error(&error), format!("cannot read {}: {error}", file.display()))
    };
    let (mut input, total_bytes): (Box<dyn BufRead + Send>, u64) = match file.to_str() {
        Some("-") => (Box::new(BufReader::new(io::stdin())), 0),
        _ => {
            let opened = File::open(&file).map_err(unreadable)?;
            let size = opened.metadata().map_err(unreadable)?.len();
            (Box::new(BufReader::new(opened)), size)
        }
    };
    let mut progress = Progress { total_bytes, bytes: 0, lines: 0 };
    let mut counts = ImportCounts::default();
    while let (part, lines @ 1..) = read_part(&mut input).map_err(unreadable)? {
        counts += send(&cluster, &part).await.map_err(|error| explain(error, progress.lines))?;
        progress.advance(part.len() as u64, lines);
    }
    drop(progress);
    print_response(&admin, &Summary { counts }, |Summary { counts }| {
        let users = counted(counts.users, "user");
        let groups = counted(counts.groups, "group");
        let messages = counted(counts.messages, "message");
        let skipped = counted(counts.skipped, "line");
        outln!(
            "imported {users}, {groups} and {messages}; skipped {skipped} that the cluster already had"
        );
    })
}

/// Returns the next lines and their number. A line that is too long is cut, and will be refused.
fn read_part(input: &mut impl BufRead) -> io::Result<(Bytes, u64)> {
    let mut part = Vec::new();
    let mut lines = 0;
    while lines < PART_LINES_MAX
        && part.len() < PART_BYTES_MAX
        && input.by_ref().take(REQUEST_BODY_BYTES_MAX as u64 + 1).read_until(b'\n', &mut part)? > 0
    {
        lines += 1;
    }
    Ok((part.into(), lines))
}

async fn send(cluster: &AdminClient, part: &Bytes) -> Result<ImportCounts, RestError> {
    let started = Instant::now();
    loop {
        match cluster.import(part.clone()).await {
            Err(RestError::Unavailable(_) | RestError::Unknown(_))
                if started.elapsed() < RETRY_PERIOD => {}
            result => return result,
        }
    }
}

/// Describes the failure of the part that follows `lines_before` lines.
fn explain(error: RestError, lines_before: u64) -> Failure {
    match error {
        RestError::Refused { problem, .. } if problem.code == "invalid_line" => {
            let line = lines_before + problem.expected;
            let detail = problem.detail;
            let advice = "The lines before it are stored. Correct it, and run the command again";
            Failure::new(Exit::Rejected, format!("line {line}: {detail}. {advice}"))
        }
        error => {
            let Failure { exit, message } = error.into();
            Failure::new(
                exit,
                format!(
                    "{message}. The first {lines_before} lines are stored. Run the command again, which skips them"
                ),
            )
        }
    }
}

/// A progress bar on standard error, if that is a terminal.
struct Progress {
    /// 0 if it is unknown.
    total_bytes: u64,
    bytes: u64,
    lines: u64,
}

impl Progress {
    fn advance(&mut self, bytes: u64, lines: u64) {
        self.bytes += bytes;
        self.lines += lines;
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
