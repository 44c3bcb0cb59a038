//! Makes mdBook's table of contents from the lists in `docs/README.md`.
//!
//! Each heading there becomes a part, and each item becomes a page, named by its first link. The
//! decision records have an index of their own, whose items are nested under it.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use super::{Result, files_under, follow};

const INDEX: &str = "docs/README.md";
const DECISIONS: &str = "docs/decisions/README.md";

pub(super) struct Contents {
    /// The text of mdBook's `SUMMARY.md`.
    pub(super) summary: String,
    /// The Markdown files that `summary` names, as paths in the repository.
    pub(super) pages: Vec<PathBuf>,
}

/// Builds the table of contents. Fails if a page in `docs/` is listed neither in `docs/README.md`
/// nor in the index of decision records, because no reader would find that page.
pub(super) fn read(root: &Path) -> Result<Contents> {
    let mut contents = Contents {
        summary: format!("[Synod](README.md)\n[All pages]({INDEX})\n"),
        pages: vec!["README.md".into(), INDEX.into()],
    };
    for line in fs::read_to_string(root.join(INDEX))?.lines() {
        if let Some(heading) = line.strip_prefix("## ") {
            writeln!(contents.summary, "\n# {heading}\n")?;
        } else if contents.add(INDEX, line).is_some_and(|page| page == Path::new(DECISIONS)) {
            for record in fs::read_to_string(root.join(DECISIONS))?.lines() {
                contents.add(DECISIONS, &format!("  {record}"));
            }
        }
    }
    let all = files_under(&root.join("docs"))?.into_iter().map(|file| Path::new("docs").join(file));
    let mut pages = all.filter(|file| file.extension().is_some_and(|it| it == "md"));
    match pages.find(|page| !contents.pages.contains(page)) {
        Some(page) => Err(format!("list {} in {INDEX} or {DECISIONS}", page.display()).into()),
        None => Ok(contents),
    }
}

impl Contents {
    /// If `line` of the file `index` lists a page, adds that page and returns its path.
    fn add(&mut self, index: &str, line: &str) -> Option<PathBuf> {
        let (indent, item) = line.split_once("- [").filter(|(start, _)| start.trim().is_empty())?;
        let (title, rest) = item.split_once("](")?;
        let page = follow(Path::new(index), rest.split_once(')')?.0)?;
        self.summary += &format!("{indent}- [{title}]({})\n", page.display());
        self.pages.push(page.clone());
        Some(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_page_is_listed_and_exists() {
        let root = crate::paths::workspace_root();
        let contents = read(root).expect("no page is left out");
        assert!(contents.summary.contains("\n  - [Kotlin](docs/guides/kotlin.md)\n"));
        for page in contents.pages {
            assert!(root.join(&page).is_file(), "{} does not exist", page.display());
        }
    }
}
