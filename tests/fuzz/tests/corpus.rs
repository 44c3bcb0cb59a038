//! Replays the seed inputs and the stored corpus through every fuzz target.

use std::path::PathBuf;

use fuzz::{TARGETS, seeds};

fn read_corpus(target: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target);
    let Ok(files) = std::fs::read_dir(dir) else { return Vec::new() };
    let paths = files.map(|file| file.expect("the directory is readable").path());
    paths.map(|path| (path.clone(), std::fs::read(path).expect("the file is readable"))).collect()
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
        for (path, input) in read_corpus(target.name) {
            println!("{}", path.display());
            (target.run)(&input);
        }
    }
}

#[test]
fn every_corpus_directory_belongs_to_a_target() {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("corpus");
    for entry in std::fs::read_dir(dir).expect("the corpus directory exists") {
        let entry = entry.expect("the directory is readable");
        let name = entry.file_name().to_string_lossy().into_owned();
        if !entry.path().is_dir() {
            continue;
        }
        assert!(
            TARGETS.iter().any(|target| target.name == name),
            "corpus directory {name} has no target"
        );
    }
}
