//! Generates the list of prebuilt web client files to embed in the binary, each with its gzip form,
//! so building a node does not require Node.js.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use flate2::Compression;
use flate2::write::GzEncoder;

/// Output directory of the web client's build.
const DIST: &str = "../../clients/web/dist";

fn main() -> io::Result<()> {
    println!("cargo:rerun-if-changed={DIST}");
    let dist = Path::new(&env::var("CARGO_MANIFEST_DIR").expect("cargo sets CARGO_MANIFEST_DIR"))
        .join(DIST);
    let out = PathBuf::from(env::var("OUT_DIR").expect("cargo sets OUT_DIR"));
    let mut files = Vec::new();
    collect_files(&dist, &mut files)?;
    files.sort();
    let mut list = "&[\n".to_owned();
    for (index, file) in files.into_iter().enumerate() {
        let name = file
            .strip_prefix(&dist)
            .expect("the file is inside the dist directory")
            .to_string_lossy();
        let name = name.replace('\\', "/");
        let compressed = out.join(format!("{index}.gz"));
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        io::copy(&mut fs::File::open(&file)?, &mut encoder)?;
        fs::write(&compressed, encoder.finish()?)?;
        writeln!(list, "    ({name:?}, include_bytes!({file:?}), include_bytes!({compressed:?})),")
            .expect("writing to a String cannot fail");
    }
    list.push_str("]\n");
    fs::write(out.join("web.rs"), list)
}

fn collect_files(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            collect_files(&path, files)?;
        } else {
            files.push(path);
        }
    }
    Ok(())
}
