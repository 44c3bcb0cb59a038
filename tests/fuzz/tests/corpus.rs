//! Replays the seed inputs and the stored corpus through every fuzz target.

use std::path::PathBuf;

use fuzz::{TARGETS, seeds};

fn corpus_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("corpus")
}

/// Returns the lines of a target's corpus. A new target has none.
fn read_corpus(target: &str) -> String {
    let path = corpus_dir().join(format!("{target}.hex"));
    if !path.exists() {
        return String::new();
    }
    std::fs::read_to_string(path).expect("the file is readable")
}

#[test]
fn seeds_and_corpus_pass_every_target() {
    for target in TARGETS {
        let seeds = seeds(target.name);
        assert!(!seeds.is_empty(), "{} has no seed inputs", target.name);
        for seed in &seeds {
            (target.run)(seed);
            // Also try every prefix: truncation is the most likely corruption on a network.
            for len in 0..seed.len().min(target.bytes_max) {
                (target.run)(&seed[..len]);
            }
        }
        for line in read_corpus(target.name).lines() {
            let (name, digits) = line.split_once(' ').unwrap_or((line, ""));
            println!("{}: {name}", target.name);
            (target.run)(&hex::decode(digits).expect("the input is hex"));
        }
    }
}

#[test]
fn every_corpus_file_belongs_to_a_target() {
    for entry in std::fs::read_dir(corpus_dir()).expect("the corpus directory exists") {
        let entry = entry.expect("the directory is readable");
        let name = entry.file_name().to_string_lossy().into_owned();
        let target = name.strip_suffix(".hex").and_then(fuzz::find_target);
        assert!(target.is_some() || name == "README.md", "corpus file {name} has no target");
    }
}
