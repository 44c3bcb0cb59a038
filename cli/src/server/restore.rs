//! `synod restore`, `synod backup fetch` and `synod backup verify`, which need no running cluster.

use std::path::Path;

use common::exit::{CommandResult, Exit, Failure, exit_for_io_error};
use common::node_config::load_config;
use common::outln;
use node::backup::{self, CheckReport, Error, Losses, PreparedNode, RestoreOptions, RestoreSource};
use serde_json::{Value, json};

use crate::server::args::{BackupFetchArgs, BackupSelector, BackupVerifyArgs, RestoreArgs};
use crate::server::{init, recover, start};

/// `synod backup fetch`.
pub(crate) async fn fetch(args: BackupFetchArgs) -> CommandResult {
    let config = load_config(&args.config)?;
    let fetched = backup::fetch(&args.from, &config.object_store, &args.dir).await;
    let fetched = fetched.map_err(backup_failure)?;
    if args.json {
        let files = fetched.files;
        let bytes = fetched.bytes;
        let schema = "synod/backup-fetched/v1";
        let dir = &args.dir;
        outln!("{}", json!({ "schema": schema, "directory": dir, "files": files, "bytes": bytes }));
    } else {
        outln!(
            "downloaded {} backup files to {}; use them with `synod backup ls --dir`, \
             `synod backup verify` or `synod restore`",
            fetched.files,
            args.dir.display()
        )
    }
    Ok(Exit::Ok)
}

/// `synod backup verify`.
pub(crate) fn verify(args: &BackupVerifyArgs) -> CommandResult {
    let source = backup_source(&args.dir, &args.selector)?;
    let scratch = args.scratch.clone().unwrap_or_else(std::env::temp_dir);
    let verified = backup::verify(&source, &scratch).map_err(verify_failure)?;
    let contents = &verified.report;
    let manifest = &verified.manifest;
    let is_valid = contents.problems.is_empty();
    if args.json {
        let output = json!({
            "schema": "synod/backup-verified/v1",
            "backup": manifest.id,
            "at": backup::rfc3339(verified.at_ms),
            "cluster": manifest.cluster,
            "valid": is_valid,
            "contents": contents_to_json(contents),
        });
        outln!("{output}");
    } else {
        let at = backup::rfc3339(verified.at_ms);
        outln!("{}, as of {at}: {}", manifest.id, summarize(contents, manifest.assets.missing));
        for problem in &contents.problems {
            outln!("  {problem}");
        }
        if is_valid {
            outln!("verified");
        } else {
            outln!(
                "VERIFICATION FAILED: restore an older backup or, if the cluster still exists, \
                 make a new one in an empty directory"
            );
        }
    }
    Ok(if is_valid { Exit::Ok } else { Exit::VerificationFailed })
}

/// Maps a verification error to a failure.
///
/// If the backup is damaged and the cluster still exists, the message tells the operator to delete
/// the damaged file and take a new backup. If the file were kept, the cluster's next backup would
/// reuse the damaged chunk.
fn verify_failure(error: Error) -> Failure {
    let mut failure = backup_failure(error);
    if failure.exit == Exit::VerificationFailed {
        failure.message += ". If the cluster still exists, delete the named file instead (if none \
            is named, use an empty backup directory) and run `synod backup now`";
    }
    failure
}

/// `synod restore`.
pub(crate) fn restore(args: &RestoreArgs) -> CommandResult {
    let target = &args.target;
    let config = start::load_stopped_config(&target.config, target.node_key.as_deref())?;
    let source = backup_source(&args.from, &args.selector)?;
    let options = RestoreOptions {
        cluster: target.cluster.as_deref(),
        dry_run: target.dry_run,
        skip_damaged: args.skip_damaged,
    };
    let restored = backup::restore(&source, &config, options)
        .map_err(|error| restore_failure(error, args.skip_damaged))?;
    if target.json {
        let output = json!({
            "schema": "synod/restored/v1",
            "backup": restored.manifest.id,
            "at": backup::rfc3339(restored.at_ms),
            "restoreArgs": restored.repeat_args(),
            "fromCluster": restored.manifest.cluster,
            "cluster": restored.node.cluster,
            "historyEpoch": restored.node.history_epoch,
            "data": restored.node.data,
            "ca": restored.node.credentials.as_ref().map(|bootstrap| &bootstrap.ca_file),
            "joinToken": restored.node.credentials.as_ref().map(|bootstrap| bootstrap.join_token.reveal()),
            "claim": restored.node.credentials.as_ref().map(|bootstrap| &bootstrap.claim),
            "contents": contents_to_json(&restored.node.report),
            "lost": losses_to_json(&restored.losses),
            "dryRun": target.dry_run,
        });
        outln!("{output}");
        return Ok(Exit::Ok);
    }
    let verb = if target.dry_run { "would contain" } else { "now contains" };
    outln!(
        "{} {verb} a node of cluster {}, restored to {} (backup {} of cluster {}, history \
         epoch {}): {}",
        restored.node.data.display(),
        restored.node.cluster,
        backup::rfc3339(restored.at_ms),
        restored.manifest.id,
        restored.manifest.cluster,
        restored.node.history_epoch,
        summarize(&restored.node.report, restored.manifest.assets.missing)
    );
    print_losses(&restored.losses);
    if !target.dry_run {
        let command = format!("`synod restore {}` from the same directory", restored.repeat_args());
        print_next_steps(&restored.node, &config, &target.config, &command);
    }
    Ok(Exit::Ok)
}

/// Maps a restore error to a failure. If the backup is damaged, the message says whether
/// `--skip-damaged` can help.
fn restore_failure(error: Error, skips_damage: bool) -> Failure {
    let is_damage = error.is_damage();
    let mut failure = backup_failure(error);
    if is_damage {
        failure.message += if skips_damage {
            ". `--skip-damaged` cannot do without this"
        } else {
            ". If there is neither, `--skip-damaged` restores without the damaged chunks and lists \
             what is lost"
        };
    }
    failure
}

fn print_losses(losses: &Losses) {
    for file in &losses.files {
        outln!("skipped: {}\n  lost: {}", file.problem, file.lost);
    }
    for (id, name) in &losses.conversations {
        let name = name.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
        outln!("lost conversation {id}{name}");
    }
    for (id, runs) in &losses.messages {
        for run in runs {
            outln!("lost messages {} to {} of conversation {id}", run.start(), run.end());
        }
    }
    for user in &losses.suspended_users {
        outln!("lost the account of {user}, which now is suspended and has no password");
    }
}

fn losses_to_json(losses: &Losses) -> Value {
    let files = losses.files.iter().map(|it| json!({ "problem": it.problem, "lost": it.lost }));
    let conversations =
        losses.conversations.iter().map(|(id, name)| json!({ "id": id.to_string(), "name": name }));
    let messages = losses.messages.iter().flat_map(|(id, runs)| {
        runs.iter().map(move |run| {
            json!({ "conversation": id.to_string(), "from": run.start().0, "to": run.end().0 })
        })
    });
    json!({
        "files": Vec::from_iter(files),
        "conversations": Vec::from_iter(conversations),
        "messages": Vec::from_iter(messages),
        "suspendedUsers": Vec::from_iter(losses.suspended_users.iter().map(ToString::to_string)),
        "assets": Vec::from_iter(losses.assets.iter().map(ToString::to_string)),
    })
}

/// Prints how to start the new cluster whose first node is `prepared`. `command` describes what
/// must be run on the other bootstrap nodes.
pub(super) fn print_next_steps(
    prepared: &PreparedNode,
    config: &node::config::Config,
    config_file: &Path,
    command: &str,
) {
    let others: Vec<String> = config
        .cluster
        .nodes
        .iter()
        .filter(|member| member.id != config.node)
        .map(|member| member.id.to_string())
        .collect();
    if let Some(bootstrap) = &prepared.credentials {
        outln!("");
        init::print_next_steps(
            bootstrap,
            &config_file.display(),
            &format!("up to {}", backup::JOIN_TOKEN_USES_MAX),
        );
    }
    if !others.is_empty() {
        outln!(
            "run {command} with the configuration files of nodes {} too, before you start any node",
            others.join(", ")
        );
    }
}

pub(super) fn backup_source(
    dir: &Path,
    selector: &BackupSelector,
) -> Result<RestoreSource, Failure> {
    let to_ms = selector.to.as_deref().map(|text| {
        backup::parse_time(text).ok_or_else(|| {
            Failure::usage(format!(
                "invalid time `{text}`: use RFC 3339, such as 2026-11-23T04:00:00Z"
            ))
        })
    });
    let backup = selector.backup.as_deref().map(|id| id.parse().map_err(Failure::usage));
    let backup = backup.transpose()?;
    let to_ms = to_ms.transpose()?;
    require_directory(dir)?;
    let key = selector.key.clone().unwrap_or_else(|| backup::default_key_path(dir));
    Ok(RestoreSource { dir: dir.to_owned(), key, backup, to_ms })
}

/// Fails if `dir` cannot be read.
///
/// For a node, a missing backup directory only means that there has been no backup yet. For a
/// directory that is given on the command line, it is a mistake.
pub(crate) fn require_directory(dir: &Path) -> Result<(), Failure> {
    let result = std::fs::read_dir(dir).map(drop);
    result.map_err(|error| {
        Failure::new(exit_for_io_error(&error), format!("{}: {error}", dir.display()))
    })
}

/// Summarizes a backup's contents. `missing` counts the assets whose data no node had when the
/// backup was taken.
pub(super) fn summarize(contents: &CheckReport, missing: u64) -> String {
    let CheckReport { rows, conversations, messages, users, assets, .. } = contents;
    let counts = format!(
        "{rows} data rows, {conversations} conversations, {messages} messages, {users} users, \
         {assets} assets"
    );
    if missing == 0 { counts } else { format!("{counts} ({missing} without data)") }
}

pub(super) fn contents_to_json(contents: &CheckReport) -> Value {
    json!({
        "rows": contents.rows, "conversations": contents.conversations, "messages": contents.messages,
        "users": contents.users, "assets": contents.assets, "reconciled": contents.reconciled,
        "problems": contents.problems,
    })
}

/// Maps a backup error to its exit code.
pub(crate) fn backup_failure(error: Error) -> Failure {
    let exit = match &error {
        Error::Survivor(error) => return recover::recover_failure(error),
        Error::Damaged { .. } => Exit::VerificationFailed,
        Error::NotFound { .. } => Exit::NotFound,
        Error::WrongKey { .. } => Exit::NotAllowed,
        Error::Busy
        | Error::NotEmpty { .. }
        | Error::Refused(_)
        | Error::UnsupportedVersion { .. } => Exit::Rejected,
        Error::LayoutChanged
        | Error::Unavailable(_)
        | Error::MirrorFailed(_)
        | Error::DiskFull { .. } => Exit::Unavailable,
        Error::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => Exit::NotFound,
        Error::Store(store::StoreError::Io { kind: std::io::ErrorKind::NotFound, .. }) => {
            Exit::NotFound
        }
        Error::Io { .. } | Error::Store(_) | Error::Fatal(_) => Exit::Internal,
    };
    Failure::new(exit, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_errors_map_to_distinct_exit_codes() {
        let damaged = backup_failure(Error::Damaged { what: "a chunk".into() });
        assert_eq!(damaged.exit, Exit::VerificationFailed);
        assert!(damaged.message.contains("restore an older backup"), "{damaged}");
        let key = Error::WrongKey { backup: "b".into(), wanted: "1".into(), found: "2".into() };
        assert_eq!(backup_failure(key).exit, Exit::NotAllowed);
        assert_eq!(backup_failure(Error::Refused("no".into())).exit, Exit::Rejected);
        assert_eq!(
            backup_failure(Error::UnsupportedVersion { what: "v9".into() }).exit,
            Exit::Rejected
        );
    }

    #[test]
    fn invalid_restore_time_is_a_usage_error() {
        let selector = BackupSelector { backup: None, to: Some("yesterday".into()), key: None };
        assert_eq!(
            backup_source(Path::new("x"), &selector).expect_err("an invalid time").exit,
            Exit::Usage
        );
    }
}
