//! A minimal in-memory writer for POSIX ustar archives, which any `tar` can read.

const BLOCK_BYTES: usize = 512;
/// Size of the header's name field. The bundle's paths are much shorter.
const NAME_BYTES_MAX: usize = 100;

/// Builds an archive from `(path, content)` pairs.
///
/// # Panics
/// If a path does not fit in the header's name field.
pub(super) fn archive(files: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut archive = Vec::new();
    for (path, content) in files {
        archive.extend_from_slice(&header(path, content.len()));
        archive.extend_from_slice(content);
        archive.resize(archive.len().next_multiple_of(BLOCK_BYTES), 0);
    }
    // Two zero blocks mark the end of the archive.
    archive.resize(archive.len() + 2 * BLOCK_BYTES, 0);
    archive
}

fn header(path: &str, bytes: usize) -> [u8; BLOCK_BYTES] {
    assert!(path.len() < NAME_BYTES_MAX, "path {path} is too long for a tar header");
    let mut header = [0; BLOCK_BYTES];
    let mut put =
        |at: usize, text: &str| header[at..at + text.len()].copy_from_slice(text.as_bytes());
    put(0, path);
    // Mode 0600, user ID 0, group ID 0.
    put(100, "0000600");
    put(108, "0000000");
    put(116, "0000000");
    put(124, &format!("{bytes:011o}"));
    put(136, "00000000000");
    // The checksum is computed with its own field filled with spaces.
    put(148, "        ");
    put(156, "0");
    put(257, "ustar\x0000");
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    header
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_tar_extracts_the_archive() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("a.tar");
        let files = [("a/b.txt".to_owned(), b"hello".to_vec()), ("c".to_owned(), vec![7; 1025])];
        std::fs::write(&path, archive(&files)).expect("writable");
        let mut tar = std::process::Command::new("tar");
        match tar.arg("-xf").arg(&path).arg("-C").arg(dir.path()).status() {
            Ok(status) => assert!(status.success()),
            // Without a `tar` binary, check only the archive's size.
            Err(_) => return assert_eq!(archive(&files).len(), BLOCK_BYTES * (2 + 4 + 2)),
        }
        for (name, content) in &files {
            assert_eq!(&std::fs::read(dir.path().join(name)).expect("unpacked"), content);
        }
    }
}
