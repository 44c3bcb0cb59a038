//! Converts between a target's committed corpus and the directory that libFuzzer works on.

use std::path::PathBuf;
use std::{fs, io};

pub(super) struct Corpus {
    /// The committed corpus file, with a line `NAME HEX` per input. For a new target, the file does
    /// not exist yet.
    pub(super) file: PathBuf,
    /// A scratch directory with a file per input.
    pub(super) dir: PathBuf,
}

impl Corpus {
    /// Replaces the contents of the directory with the inputs in the file.
    pub(super) fn unpack(&self) -> io::Result<()> {
        if self.dir.exists() {
            fs::remove_dir_all(&self.dir)?;
        }
        fs::create_dir_all(&self.dir)?;
        for (name, digits) in inputs(&self.read()?) {
            let invalid = || io::Error::other(format!("corpus input {name} is not valid hex"));
            fs::write(self.dir.join(name), decode_hex(digits).ok_or_else(invalid)?)?;
        }
        Ok(())
    }

    /// Appends to the file the inputs that libFuzzer has added to the directory.
    pub(super) fn append_new_inputs(&self) -> io::Result<()> {
        let text = self.read()?;
        let mut added = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !inputs(&text).any(|(known, _)| known == name) {
                let input = fs::read(entry.path())?;
                let digits: String = input.iter().map(|byte| format!("{byte:02x}")).collect();
                added.push(format!("{name} {digits}"));
            }
        }
        if added.is_empty() {
            return Ok(());
        }
        added.sort();
        let lines: Vec<&str> = text.lines().chain(added.iter().map(String::as_str)).collect();
        fs::write(&self.file, lines.join("\n") + "\n")
    }

    fn read(&self) -> io::Result<String> {
        if self.file.exists() { fs::read_to_string(&self.file) } else { Ok(String::new()) }
    }
}

/// Returns the name and the hex digits of each input. The line of an empty input may consist of
/// only a name.
fn inputs(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text.lines().filter(|line| !line.is_empty());
    lines.map(|line| line.split_once(' ').unwrap_or((line, "")))
}

fn decode_hex(digits: &str) -> Option<Vec<u8>> {
    let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    (0..digits.len()).step_by(2).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_input_is_appended_to_the_corpus() -> io::Result<()> {
        let root = std::env::temp_dir().join(format!("synod-corpus-{}", std::process::id()));
        let corpus = Corpus { file: root.join("key.hex"), dir: root.join("key") };
        corpus.unpack()?;
        fs::write(corpus.dir.join("stale"), [1])?;
        fs::write(&corpus.file, "empty\nold 00ff")?;
        corpus.unpack()?;
        assert_eq!(fs::read(corpus.dir.join("old"))?, [0x00, 0xff]);

        fs::write(corpus.dir.join("crash-1"), [0x0a, 0xb0])?;
        corpus.append_new_inputs()?;
        assert_eq!(corpus.read()?, "empty\nold 00ff\ncrash-1 0ab0\n");
        fs::remove_dir_all(root)
    }
}
