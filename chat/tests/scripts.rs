//! Runs the golden scripts in `tests/scripts`. For each command to the conversation and user state
//! machines, a script shows the outcome, the event, the rows written and the outbox operations.
//!
//! In a script, `# …` is a comment and `> …` is a command. The lines below a command, up to an
//! empty line, are its expected output. The runner regenerates each script and compares the whole
//! file. With `BLESS=1` it overwrites the file instead; review the diff before committing it.
//!
//! The runner also stands in for a shard's tables: it stores messages and deduplication records,
//! and prefetches them for each command.

mod show;
mod tokenizer;
mod world;

use std::path::{Path, PathBuf};

use world::World;

#[test]
fn golden_scripts_match() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let mut scripts: Vec<PathBuf> = std::fs::read_dir(&dir)
        .expect("the scripts directory exists")
        .map(|entry| entry.expect("the scripts directory is readable").path())
        .filter(|path| path.extension().is_none())
        .collect();
    scripts.sort();
    assert!(scripts.len() >= 5, "the scripts were found");
    for path in scripts {
        let expected = std::fs::read_to_string(&path).expect("a script is readable text");
        let actual = run(&expected);
        if std::env::var_os("BLESS").is_some() {
            std::fs::write(&path, actual).expect("the script can be written");
        } else if let Some(line) = first_difference(&expected, &actual) {
            panic!(
                "{}:{line}: output differs from the script; actual output:\n\n{actual}",
                path.display()
            );
        }
    }
}

fn run(script: &str) -> String {
    let mut world = World::default();
    let mut output = String::new();
    let mut in_output = false;
    for line in script.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            output.push_str(&format!("> {command}\n"));
            for output_line in world.run(command) {
                output.push_str(&output_line);
                output.push('\n');
            }
            in_output = true;
        } else if line.is_empty() || line.starts_with('#') {
            in_output = false;
            output.push_str(line);
            output.push('\n');
        } else {
            assert!(in_output, "line is not a comment, a command or a command's output: {line}");
        }
    }
    output
}

fn first_difference(one: &str, other: &str) -> Option<usize> {
    let mut one = one.lines();
    let mut other = other.lines();
    (1..).find_map(|number| match (one.next(), other.next()) {
        (None, None) => Some(None),
        (one, other) if one != other => Some(Some(number)),
        _ => None,
    })?
}
