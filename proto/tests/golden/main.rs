//! Golden tests for format stability: bytes that were once written must still decode, and the
//! encoders must still produce them.
//!
//! Each family of samples has a file in `golden/` with one line per sample: its name and its bytes
//! in hex. Existing lines never change. To append lines for new samples, run `SYNOD_REWRITE=1 cargo
//! test -p synod-proto --test golden`.

#![allow(clippy::too_many_lines, reason = "the samples are long tables")]

mod samples;

use std::collections::BTreeMap;
use std::path::PathBuf;

use samples::{SampleFamily, families};

fn path(family: &SampleFamily) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("golden").join(format!("{}.hex", family.name))
}

fn read_golden(family: &SampleFamily) -> BTreeMap<String, Vec<u8>> {
    let text = std::fs::read_to_string(path(family)).unwrap_or_default();
    let lines = text.lines().filter(|line| !line.is_empty());
    let lines = lines.map(|line| {
        let (name, bytes) = line.split_once(' ').expect("line has a name and hex bytes");
        (name.to_owned(), hex::decode(bytes).expect("hexadecimal"))
    });
    let mut golden = BTreeMap::new();
    for (name, bytes) in lines {
        assert!(golden.insert(name.clone(), bytes).is_none(), "duplicate golden line {name}");
    }
    golden
}

#[test]
fn golden_bytes_are_still_encoded_and_decoded() {
    for family in families() {
        if std::env::var_os("SYNOD_REWRITE").is_some() {
            append_new_lines(&family);
        }
        let mut golden = read_golden(&family);
        for sample in &family.samples {
            let name = format!("{}/{}", family.name, sample.name);
            let bytes = golden.remove(sample.name);
            let bytes = bytes.unwrap_or_else(|| {
                panic!("{name} is missing from golden/: run with SYNOD_REWRITE=1 to append it")
            });
            if let Some(encoded) = &sample.bytes {
                assert_eq!(
                    hex::encode(encoded),
                    hex::encode(&bytes),
                    "the encoding of {name} has changed"
                );
            }
            (sample.check_decode)(&bytes)
                .unwrap_or_else(|error| panic!("{name} no longer decodes: {error}"));
        }
        let unused: Vec<&String> = golden.keys().collect();
        assert!(unused.is_empty(), "{}: golden lines {unused:?} have no sample", family.name);
    }
}

/// Appends a line for each sample that has none. Existing lines are never changed.
fn append_new_lines(family: &SampleFamily) {
    let golden = read_golden(family);
    let mut text = std::fs::read_to_string(path(family)).unwrap_or_default();
    for sample in family.samples.iter().filter(|sample| !golden.contains_key(sample.name)) {
        let bytes = sample.bytes.as_ref().expect("a retired format has its line");
        text.push_str(&format!("{} {}\n", sample.name, hex::encode(bytes)));
    }
    std::fs::write(path(family), text).expect("the golden directory is writable");
}
