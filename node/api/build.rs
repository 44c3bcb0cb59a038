//! Generates the list of prebuilt web client files to embed in the binary, each with its gzip form,
//! so building a node does not require Node.js.

use std::collections::BTreeMap;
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
    // The builds of the web page and of the custom elements both contain a link to the same
    // encryption module. Index the files by canonical path, so that the module is embedded only
    // once.
    let mut indexes = BTreeMap::new();
    let (mut contents, mut list) = (String::new(), String::new());
    for file in files {
        let name = file.strip_prefix(&dist).expect("the file is inside the dist directory");
        let name = name.to_string_lossy().replace('\\', "/");
        let (file, next) = (file.canonicalize()?, indexes.len());
        let index = *indexes.entry(file.clone()).or_insert(next);
        if index == next {
            let compressed = out.join(format!("{index}.gz"));
            let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
            io::copy(&mut fs::File::open(&file)?, &mut encoder)?;
            fs::write(&compressed, encoder.finish()?)?;
            contents += &format!(
                "static PLAIN_{index}: &[u8] = include_bytes!({file:?});\n\
                 static GZIP_{index}: &[u8] = include_bytes!({compressed:?});\n"
            );
        }
        list += &format!("    ({name:?}, PLAIN_{index}, GZIP_{index}),\n");
    }
    fs::write(out.join("web.rs"), format!("{{\n{contents}&[\n{list}]\n}}\n"))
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
