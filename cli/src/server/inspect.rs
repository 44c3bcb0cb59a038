//! `synod inspect`: summarizes the data directory of a stopped node without changing it. The
//! journal is read in place. The tables are copied first, because the storage engine modifies the
//! files that it opens.

mod rows;

use std::path::{Path, PathBuf};

use common::exit::{CommandResult, Exit, Failure, exit_for_store_error};
use common::output::{or_dash, print_table};
use common::{outln, row};
use serde_json::{Value, json};
use store::{Disk as _, FsDisk, StoreError, journal::JournalSummary, tables};

use crate::server::args::InspectArgs;

/// Runs `synod inspect`.
pub(crate) fn run(args: &InspectArgs) -> CommandResult {
    let data = &args.data;
    if !data.join("journal").is_dir() {
        let message =
            format!("{} is not a data directory: it has no `journal` subdirectory", data.display());
        return Err(Failure::new(Exit::NotFound, message));
    }
    let journal =
        store::journal::inspect(&FsDisk::read_only(data.join("journal"))).map_err(store_failure)?;
    let tables = if args.no_tables { None } else { count_rows(args)? };
    let assets = asset_totals(&data.join("assets"));
    if args.json {
        outln!("{}", report_json(data, &journal, tables.as_ref(), assets));
    } else {
        print_report(data, &journal, tables.as_ref(), assets);
    }
    Ok(Exit::Ok)
}

fn store_failure(error: StoreError) -> Failure {
    match error {
        StoreError::Locked { path } => {
            let message =
                format!("{path} is in use by a running node; stop the node, or inspect a copy");
            Failure::new(Exit::Rejected, message)
        }
        error @ (StoreError::Corrupt { .. } | StoreError::Damaged { .. }) => {
            Failure::new(Exit::VerificationFailed, error)
        }
        error => Failure::new(exit_for_store_error(&error), error),
    }
}

/// Counts the table rows by kind. Returns `None` if there are no tables.
fn count_rows(args: &InspectArgs) -> Result<Option<rows::RowCounts>, Failure> {
    let dir = args.data.join("tables");
    if !dir.is_dir() {
        return Ok(None);
    }
    if tables::is_open_elsewhere(&dir).map_err(store_failure)? {
        return Err(store_failure(StoreError::Locked { path: dir.display().to_string() }));
    }
    let scratch = args.scratch.clone().unwrap_or_else(std::env::temp_dir);
    let copy = ScratchCopy::create(&dir, &scratch)?;
    let engine = tables::stored_engine(&dir).map_err(store_failure)?;
    let copy_failure = |mut error: StoreError| {
        if let StoreError::Corrupt { file, .. } | StoreError::Damaged { file, .. } = &mut error
            && let Ok(relative) = Path::new(file.as_str()).strip_prefix(&copy.0)
        {
            let original = dir.join(relative);
            *file = original.display().to_string();
        }
        store_failure(error)
    };
    let tables = match node::open_stopped_tables(&args.data, args.key_file.as_deref(), &copy.0) {
        Ok(tables) => tables,
        Err(error @ StoreError::Corrupt { .. }) => return Err(copy_failure(error)),
        Err(error) => {
            let advice = "name the node key with --key-file, or skip the tables with --no-tables";
            return Err(Failure::new(exit_for_store_error(&error), format!("{error}; {advice}")));
        }
    };
    Ok(Some(rows::count(engine.name(), &*tables).map_err(copy_failure)?))
}

/// A temporary copy of a directory, removed on drop.
struct ScratchCopy(PathBuf);

impl ScratchCopy {
    fn create(dir: &Path, scratch: &Path) -> Result<ScratchCopy, Failure> {
        let scratch_failure = |error: std::io::Error| {
            let message = format!(
                "cannot copy the tables to {}: {error}; choose another directory with --scratch",
                scratch.display()
            );
            Failure::new(Exit::Rejected, message)
        };
        let needed = dir_size(dir).map_err(scratch_failure)?;
        let free = FsDisk::read_only(scratch).space().map_or(u64::MAX, |space| space.free_bytes);
        // Use at most half of the free space: a full disk would harm other processes.
        if needed > free / 2 {
            let message = format!("the copy needs {needed} bytes and {free} are free");
            return Err(scratch_failure(std::io::Error::other(message)));
        }
        let copy = ScratchCopy(scratch.join(format!("synod-inspect.{}", std::process::id())));
        copy_dir(dir, &copy.0).map_err(scratch_failure)?;
        Ok(copy)
    }
}

impl Drop for ScratchCopy {
    fn drop(&mut self) {
        // Ignore errors. At worst, the copy is left behind in a directory that is meant for
        // temporary files.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn dir_size(dir: &Path) -> std::io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() { dir_size(&entry.path())? } else { metadata.len() };
    }
    Ok(bytes)
}

fn copy_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// Returns the number of asset files and their total bytes, or `None` if the directory does not
/// exist.
fn asset_totals(dir: &Path) -> Option<(u64, u64)> {
    fn add(dir: &Path, files: &mut u64, bytes: &mut u64) {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => add(&entry.path(), files, bytes),
                Ok(metadata) => {
                    *files += 1;
                    *bytes += metadata.len();
                }
                Err(_) => {}
            }
        }
    }
    let mut files = 0;
    let mut bytes = 0;
    add(dir, &mut files, &mut bytes);
    dir.is_dir().then_some((files, bytes))
}

/// Returns the node id, which is the second half of the journal's identity.
fn node_id(journal: &JournalSummary) -> u64 {
    let (_, node) = journal.identity.split_at(8);
    u64::from_be_bytes(node.try_into().expect("an identity has sixteen bytes"))
}

fn report_json(
    data: &Path,
    journal: &JournalSummary,
    tables: Option<&rows::RowCounts>,
    assets: Option<(u64, u64)>,
) -> Value {
    let segment = |(number, bytes): &(u32, u64)| json!({ "number": number, "bytes": bytes });
    let group = |(id, group): (&u32, &store::GroupLogSummary)| {
        json!({
            "group": id, "first": group.first, "last": group.last.map(|last| last.index),
            "term": group.last.map(|last| last.term), "entries": group.entries,
            "bytes": group.bytes, "purged": group.purged.map(|purged| purged.index),
        })
    };
    json!({
        "schema": "synod/inspect/v1", "directory": data, "node": node_id(journal),
        "identity": hex::encode(journal.identity),
        "journal": {
            "oldest": journal.oldest,
            "segments": journal.segments.iter().map(segment).collect::<Vec<_>>(),
            "groups": journal.groups.iter().map(group).collect::<Vec<_>>(),
        },
        "tables": tables.map(rows::RowCounts::to_json),
        "assets": assets.map(|(files, bytes)| json!({ "files": files, "bytes": bytes })),
    })
}

fn print_report(
    data: &Path,
    journal: &JournalSummary,
    tables: Option<&rows::RowCounts>,
    assets: Option<(u64, u64)>,
) {
    let bytes: u64 = journal.segments.iter().map(|(_, bytes)| bytes).sum();
    outln!("{}: node {}", data.display(), node_id(journal));
    outln!(
        "journal: {} segments, {bytes} bytes, oldest segment in use {}",
        journal.segments.len(),
        journal.oldest
    );
    let rows = journal.groups.iter().map(|(id, group)| {
        let (term, last) = group.last.map(|last| (last.term, last.index)).unzip();
        row![id, or_dash(term), group.first, or_dash(last), group.entries, group.bytes]
    });
    print_table(&["group", "term", "first index", "last index", "entries", "bytes"], rows);
    if let Some(tables) = tables {
        outln!("tables: {} (without the entries applied since the last flush)", tables.engine);
        print_table(&["kind", "rows"], tables.rows.iter().map(|(kind, count)| row![kind, count]));
    }
    if let Some((files, bytes)) = assets {
        outln!("assets: {files} files, {bytes} bytes");
    }
}
