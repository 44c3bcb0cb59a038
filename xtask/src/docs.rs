//! `cargo xtask docs`: builds the documentation website into `target/docs/site`.
//!
//! The Markdown is written to be read in the repository, so the site keeps the repository's layout:
//! `docs/status.md` becomes `docs/status.html`, and every relative link stays right. The lists in
//! `docs/README.md` are the table of contents. The generated references go under `api/`.

mod contents;
mod links;

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

use crate::subprocess::{self, check, program};
use crate::{paths, web};

/// The packages of conda-forge that turn the Markdown into HTML.
const TOOLS: [&str; 2] = ["mdbook=0.5.2", "mdbook-mermaid=0.17.0"];
/// The npm package that has TypeDoc.
const TOOLS_PACKAGE: &str = "clients";
const SDK: &str = "clients/typescript";

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// Returns whether the site was built, and has no broken link.
pub(crate) fn run() -> bool {
    let site = build().inspect_err(|error| eprintln!("failed: docs: {error}"));
    site.inspect(|site| println!("ok: docs, in {}", site.display())).is_ok()
}

fn build() -> Result<PathBuf> {
    let directory = std::path::absolute(paths::target_dir())?.join("docs");
    let (book, site) = (directory.join("book"), directory.join("site"));
    for old in [&book, &site].into_iter().filter(|it| it.exists()) {
        fs::remove_dir_all(old)?;
    }
    let pages = build_book(&install_tools(&directory)?, &book, &site)?;
    build_rest_reference(&site.join("api/rest"))?;
    build_typescript_references(&site.join("api"))?;
    build_rust_reference(&directory.join("rustdoc"), &site.join("api/rust"))?;

    let mut problems = links::resolve(paths::workspace_root(), &site, &pages)?;
    problems.extend(links::third_party_resources(&site)?);
    problems.iter().for_each(|problem| eprintln!("{problem}"));
    if problems.is_empty() { Ok(site) } else { Err("the site has broken links".into()) }
}

/// Returns the directory of mdBook and its plugin.
fn install_tools(directory: &Path) -> Result<PathBuf> {
    let prefix = directory.join(TOOLS.concat().replace('=', "-"));
    if !prefix.join("bin/mdbook-mermaid").exists() {
        let mut install = program("micromamba");
        install.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
        check(install.arg(&prefix).args(TOOLS))?;
    }
    Ok(prefix.join("bin"))
}

/// Renders the Markdown, and returns the paths of the resulting pages within `site`.
fn build_book(tools: &Path, book: &Path, site: &Path) -> Result<Vec<PathBuf>> {
    let root = paths::workspace_root();
    let contents = contents::read(root)?;
    for page in &contents.pages {
        copy(&root.join(page), &book.join("src").join(page))?;
    }
    fs::write(book.join("src/SUMMARY.md"), contents.summary)?;
    // `mdbook-mermaid install` supplies the script that draws the diagrams. It needs a
    // configuration file to edit, so give it an empty one.
    fs::write(book.join("book.toml"), "")?;
    subprocess::output(program(tools.join("mdbook-mermaid")).arg("install").arg(book))?;
    for name in ["book.toml", "site.css", "site.js"] {
        copy(&root.join("docs").join(name), &book.join(name))?;
    }
    let system_path = std::env::var_os("PATH").unwrap_or_default();
    let path = [tools.to_owned()].into_iter().chain(std::env::split_paths(&system_path));
    let mut mdbook = program(tools.join("mdbook"));
    mdbook.env("PATH", std::env::join_paths(path)?);
    check(mdbook.arg("build").arg(book).arg("--dest-dir").arg(site))?;
    // mdBook writes the first page twice: under its own name, and as the index page.
    let pages = contents.pages.iter().map(|page| page.with_extension("html"));
    Ok(pages.chain(["index.html".into()]).collect())
}

/// Copies the API viewer that every node serves at `/docs`. Trying out requests is turned off,
/// because the website has no node to send them to.
fn build_rest_reference(target: &Path) -> Result {
    let root = paths::workspace_root();
    copy_directory(&root.join("clients/web/dist/rapidoc"), &target.join("rapidoc"))?;
    copy(&root.join("clients/web/dist/icon.svg"), &target.join("icon.svg"))?;
    copy(&root.join("docs/asyncapi.json"), &target.join("asyncapi.json"))?;
    // A node serves both documents at its root, but the website has them in this directory.
    let openapi = fs::read_to_string(root.join("docs/openapi.json"))?;
    fs::write(
        target.join("openapi.json"),
        openapi.replace("](/asyncapi.json)", "](asyncapi.json)"),
    )?;
    let page = fs::read_to_string(root.join("node/api/src/docs/docs.html"))?;
    let options = r#"<rapi-doc allow-try="false" allow-authentication="false""#;
    let page = page.replace("=\"/", "=\"").replace("src=\"", "src=\"./");
    Ok(fs::write(target.join("index.html"), page.replace("<rapi-doc", options))?)
}

fn build_typescript_references(target: &Path) -> Result {
    // TypeDoc needs the code that the SDK generates from the protocol's schemas.
    let is_ready = web::install(SDK)
        && web::npm(SDK, &["run", "--silent", "generate"])
        && web::install(TOOLS_PACKAGE);
    if !is_ready {
        return Err("cannot install TypeDoc and the SDK; they need Node.js 20 and npm".into());
    }
    let tools = paths::workspace_root().join(TOOLS_PACKAGE);
    for (name, package) in [("typescript", SDK), ("elements", "clients/web/elements")] {
        let mut typedoc = program(tools.join("node_modules/.bin/typedoc"));
        typedoc.current_dir(paths::workspace_root().join(package));
        check(typedoc.arg("--out").arg(target.join(name)))?;
    }
    Ok(())
}

/// Builds the Rust client's reference. `build` must be a separate target directory, because
/// rustdoc's index lists every crate that was documented in the same target directory. The
/// compiled dependencies are still shared with other builds.
fn build_rust_reference(build: &Path, target: &Path) -> Result {
    let mut cargo = subprocess::cargo();
    cargo.args(["doc", "--quiet", "--locked", "--no-deps", "--package", "synod-client"]);
    cargo.env("CARGO_BUILD_BUILD_DIR", std::path::absolute(paths::target_dir())?);
    check(cargo.arg("--target-dir").arg(build).current_dir(paths::workspace_root()))?;
    copy_directory(&build.join("doc"), target)
}

fn copy(from: &Path, to: &Path) -> Result {
    fs::create_dir_all(to.parent().unwrap_or(to))?;
    fs::copy(from, to).map(drop).map_err(|error| format!("{}: {error}", from.display()).into())
}

fn copy_directory(from: &Path, to: &Path) -> Result {
    files_under(from)?.iter().try_for_each(|file| copy(&from.join(file), &to.join(file)))
}

/// Returns the files at any depth in `directory`, as sorted paths within it.
fn files_under(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(next) = pending.pop() {
        for entry in fs::read_dir(&next).map_err(|error| format!("{}: {error}", next.display()))? {
            let path = entry?.path();
            if path.is_dir() {
                pending.push(path);
            } else {
                files.push(path.strip_prefix(directory)?.to_owned());
            }
        }
    }
    files.sort();
    Ok(files)
}

/// Returns the path that a relative link in the file `page` leads to. Returns `None` if the link
/// points outside the directory that `page` is relative to.
fn follow(page: &Path, link: &str) -> Option<PathBuf> {
    let mut path = page.parent()?.to_owned();
    for part in link.split('/').filter(|part| !["", "."].contains(part)) {
        if part != ".." {
            path.push(part);
        } else if !path.pop() {
            return None;
        }
    }
    Some(path)
}
