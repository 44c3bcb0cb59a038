//! Checks that every `synod` command in the operator documentation parses.
//!
//! A command in a fenced code block must parse as written. A command mentioned inline may omit
//! required arguments. Other tests cover what the commands do.

use std::path::{Path, PathBuf};

use clap::Parser as _;
use clap::error::ErrorKind;

use crate::args::{Cli, ClusterGroup, Command};
use crate::cluster::args::SettingsCommand;

/// Directories that contain only operator documentation.
const DOC_DIRS: [&str; 4] = ["docs", "docs/guides", "docs/operations", "docs/reference"];
const DOC_FILES: [&str; 2] = ["README.md", "deploy/README.md"];
/// Prefixes that run a command as another user or in a container.
const WRAPPER_PREFIXES: [&str; 2] = ["-- synod ", "exec n1 synod "];
/// Shell syntax that ends a command.
const TERMINATORS: [&str; 4] = [" #", " > ", " | ", " && "];
/// The clap errors for an incomplete command.
const INCOMPLETE_ERRORS: [ErrorKind; 3] = [
    ErrorKind::MissingRequiredArgument,
    ErrorKind::MissingSubcommand,
    ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
];

struct DocumentedCommand {
    command: String,
    /// The command is in a fenced code block, so it must be complete.
    is_complete: bool,
}

fn doc_files() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut paths: Vec<PathBuf> = DOC_FILES.iter().map(|page| root.join(page)).collect();
    for dir in DOC_DIRS {
        let entries = std::fs::read_dir(root.join(dir)).expect("a documentation directory");
        let files = entries.map(|entry| entry.expect("a readable directory entry").path());
        paths.extend(
            files.filter(|path| path.extension().is_some_and(|extension| extension == "md")),
        );
    }
    paths
}

/// Returns every command in a Markdown page.
fn extract_commands(page: &str) -> Vec<DocumentedCommand> {
    let mut commands = Vec::new();
    let mut prose = String::new();
    let mut in_block = false;
    for line in page.lines().map(str::trim) {
        if line.starts_with("```") {
            in_block = !in_block;
        } else if in_block {
            commands.extend(
                extract_command(line)
                    .map(|command| DocumentedCommand { command, is_complete: true }),
            );
        } else {
            // An inline code span may continue on the next line.
            prose.push_str(line);
            prose.push(' ');
        }
    }
    let spans = prose.split('`').skip(1).step_by(2);
    commands.extend(
        spans
            .filter_map(extract_command)
            .map(|command| DocumentedCommand { command, is_complete: false }),
    );
    commands
}

fn extract_command(line: &str) -> Option<String> {
    let wrapped = WRAPPER_PREFIXES.iter().find_map(|prefix| Some(line.split_once(prefix)?.1));
    let arguments = wrapped.or_else(|| line.strip_prefix("synod "))?;
    // A code example in another language may assign to a variable named `synod`. That is not a
    // command.
    if arguments.starts_with("= ") {
        return None;
    }
    let end = TERMINATORS.iter().filter_map(|end| arguments.find(end)).min();
    Some(format!("synod {}", arguments[..end.unwrap_or(arguments.len())].trim_end()))
}

/// Splits a command into arguments, replacing placeholders with valid values.
fn split_arguments(command: &str) -> Vec<&str> {
    let mut arguments: Vec<&str> = Vec::new();
    for word in command.split_whitespace() {
        let option = arguments.last().filter(|before| before.starts_with("--")).copied();
        match (option, word.trim_matches(['[', ']', '"'])) {
            (Some("--addr" | "--operations"), "ADDRESS" | "…") => {
                arguments.push("127.0.0.1:7400")
            }
            (_, "N" | "NODE") => arguments.push("1"),
            // An ellipsis stands for further arguments.
            (None, "…") => {}
            (_, word) => arguments.push(word),
        }
    }
    arguments
}

/// Returns the reason why the command is invalid, if it is.
fn validation_error(documented: &DocumentedCommand) -> Option<String> {
    match Cli::try_parse_from(split_arguments(&documented.command)) {
        Ok(Cli {
            command: Command::Cluster(ClusterGroup::Settings(SettingsCommand::Set { changes, .. })),
        }) => {
            let invalid = changes.into_iter().find(|change| !change.contains('='));
            invalid.map(|change| format!("`{change}` is not NAME=VALUE"))
        }
        Ok(_) => None,
        Err(error) if !documented.is_complete && INCOMPLETE_ERRORS.contains(&error.kind()) => None,
        Err(error) => Some(error.to_string()),
    }
}

#[test]
fn every_documented_command_parses() {
    let mut count = 0;
    let mut errors = Vec::new();
    for path in doc_files() {
        let page = std::fs::read_to_string(&path).expect("a readable page");
        for documented in extract_commands(&page) {
            count += 1;
            if let Some(error) = validation_error(&documented) {
                errors.push(format!("{}: `{}`: {error}", path.display(), documented.command));
            }
        }
    }
    assert!(count > 80, "only {count} commands were found");
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn invalid_commands_fail_and_inline_ones_may_be_incomplete() {
    let is_invalid = |command: &str, is_complete| {
        validation_error(&DocumentedCommand { command: command.to_owned(), is_complete }).is_some()
    };
    for command in ["synod node vanish", "synod node ls --loud", "synod settings set a b"] {
        assert!(is_invalid(command, true) && is_invalid(command, false), "{command}");
    }
    for command in ["synod node drain", "synod cert", "synod start --join TOKEN"] {
        assert!(is_invalid(command, true) && !is_invalid(command, false), "{command}");
    }
    assert!(!is_invalid("synod cert rotate [NODE]", true));
}

#[test]
fn commands_are_found_in_code_blocks_and_wrapped_inline_spans() {
    let page = "Say `synod\ndoctor` and `df`.\n```\nrunuser -u synod -- synod init --config F\n\
                synod cert ca > ca.pem  # for clients\nls\n```\nThen `synod node ls`.\n";
    let documented: Vec<_> = extract_commands(page)
        .into_iter()
        .map(|documented| (documented.command, documented.is_complete))
        .collect();
    let expected = [
        ("synod init --config F", true),
        ("synod cert ca", true),
        ("synod doctor", false),
        ("synod node ls", false),
    ];
    assert_eq!(
        documented,
        expected.map(|(command, is_complete)| (command.to_owned(), is_complete))
    );
}
