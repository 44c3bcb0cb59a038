//! Checks that the parts of the `node` crate use each other only as the table in
//! `node/src/lib.rs` allows. A part may use only parts above it in the table, so there is no cycle.
//!
//! The modules outside the table assemble the parts and may use all of them. No part may use those
//! modules or the crate root's re-exports, which would hide where an item comes from. Test code is
//! exempt.

use std::collections::{BTreeMap, BTreeSet};

use super::module_paths::{self, Scan};
use crate::finding::Finding;
use crate::tree::SourceFile;

const SOURCE_DIR: &str = "node/src/";
const TABLE_FILE: &str = "node/src/lib.rs";
/// The parts that every part below them may use without naming them.
const FOUNDATION: [&str; 2] = ["runtime", "shard"];

/// Each part, with the other parts that it may use.
type Table<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Checks the files of `node` among `sources`.
pub(super) fn check(sources: &[SourceFile]) -> Vec<Finding> {
    let root = sources.iter().find(|source| source.path == TABLE_FILE);
    let table = match parse_table(root.map_or("", |root| &root.text)) {
        Ok(table) => table,
        Err(finding) => return vec![finding],
    };
    let files: Vec<(&SourceFile, Vec<&str>, Scan<'_>)> = sources
        .iter()
        .filter_map(|source| {
            let name = source.path.strip_prefix(SOURCE_DIR)?.strip_suffix(".rs")?;
            let module: Vec<&str> = name.split('/').collect();
            let scan = module_paths::scan(&source.code, &module);
            Some((source, module, scan))
        })
        .collect();
    let test_modules: Vec<_> = files.iter().flat_map(|(.., scan)| &scan.test_modules).collect();
    let mut findings = Vec::new();
    for (source, module, scan) in &files {
        let Some((part, allowed)) = table.get_key_value(module[0]) else { continue };
        if test_modules.iter().any(|test_module| module.starts_with(test_module)) {
            continue;
        }
        for (line, used) in &scan.top_level_uses {
            if used == part || allowed.contains(used) {
                continue;
            }
            let message = match table.contains_key(used) {
                true => format!("`{part}` must not use `{used}`: see the table in {TABLE_FILE}"),
                false => format!(
                    "`{part}` must not use `crate::{used}`, which belongs to the crate root: \
                     import it from the part that defines it, or pass it in"
                ),
            };
            findings.push(Finding::new(&source.path, *line, message));
        }
    }
    findings.dedup();
    findings
}

/// Reads the rows of the table. The first column names a part, and the last what else it uses.
fn parse_table(text: &str) -> Result<Table<'_>, Finding> {
    let mut table = Table::new();
    for (index, line) in text.lines().enumerate() {
        let Some(row) = line.strip_prefix("//! | `") else { continue };
        let Some((part, rest)) = row.split_once('`') else { continue };
        let last_column = rest.rsplit('|').nth(1).unwrap_or_default();
        let mut allowed: BTreeSet<&str> = last_column.split('`').skip(1).step_by(2).collect();
        if let Some(later) = allowed.iter().find(|used| !table.contains_key(*used)) {
            let message = format!("`{part}` may not use `{later}`, which is not listed above it");
            return Err(Finding::new(TABLE_FILE, index + 1, message));
        }
        allowed.extend(FOUNDATION.into_iter().filter(|base| table.contains_key(base)));
        table.insert(part, allowed);
    }
    if table.is_empty() {
        return Err(Finding::new(TABLE_FILE, 0, "the table of parts is missing"));
    }
    Ok(table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::SourceTree;

    const TABLE: &str = "\
//! | Part | Contents | Also uses |
//! | `runtime` | clocks | |
//! | `shard` | state | |
//! | `auth` | tokens for the `api` | |
//! | `session` | connections | `auth` |
//! | `api` | REST | `auth` |
";

    fn findings(files: &[(&str, &str)]) -> Vec<Finding> {
        let files = [("lib.rs", TABLE)].into_iter().chain(files.iter().copied());
        let source = |(path, text)| SourceFile::new(&format!("{SOURCE_DIR}{path}"), text);
        check(&files.map(source).collect::<Vec<_>>())
    }

    fn lines(path: &str, text: &str) -> Vec<usize> {
        findings(&[(path, text)]).iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn imports_that_the_table_allows_pass() {
        let text = "use crate::{auth::A, runtime::B, session::C, shard::{api, D}};\n\
                    pub(crate) fn a() {}\npub(super) fn b() {}\nuse super::api;\n\
                    // crate::api\nconst A: &str = \"crate::api\";";
        assert_eq!(findings(&[("session/driver.rs", text)]), []);
        assert_eq!(findings(&[("run.rs", "use crate::api::A;")]), []);
    }

    #[test]
    fn upward_or_sideways_import_is_reported() {
        let found = findings(&[("auth/tokens.rs", "\nuse crate::api::ApiState;")]);
        let message = "`auth` must not use `api`: see the table in node/src/lib.rs";
        assert_eq!(found, [Finding::new("node/src/auth/tokens.rs", 2, message)]);
        assert_eq!(lines("session.rs", "fn a() { crate::api::b() }"), [1]);
        assert_eq!(lines("runtime/clock.rs", "use crate::shard::A;"), [1]);
    }

    #[test]
    fn every_member_of_a_group_is_checked() {
        let text = "use crate::{\n    runtime::{A, B},\n    api::{self, C},\n    session,\n};";
        assert_eq!(lines("auth.rs", text), [3, 4]);
    }

    #[test]
    fn super_paths_that_leave_the_part_are_reported() {
        assert_eq!(lines("auth.rs", "use super::api::A;"), [1]);
        assert_eq!(lines("auth/tokens.rs", "use super::super::api::A;"), [1]);
        assert_eq!(lines("auth/tokens.rs", "use super::{B, super::api::A};"), [1]);
        assert_eq!(lines("auth.rs", "mod a { use super::api; }\nuse super::api;"), [2]);
    }

    #[test]
    fn root_modules_and_reexports_are_reported() {
        for path in ["crate::run::Error", "crate::Clock", "crate::*", "super::config", "crate as c"]
        {
            assert_eq!(lines("auth.rs", &format!("use {path};")), [1], "{path}");
        }
    }

    #[test]
    fn only_test_code_is_exempt() {
        let text = "#[cfg(test)]\nuse crate::{api::A, session};\n\
                    #[cfg(test)]\nmod tests { fn a() {} use crate::api; }\n\
                    #[cfg(test)]\nfn b<A, B>() { crate::api::c() }\n\
                    struct C { #[cfg(test)] a: crate::api::A,\nb: crate::api::B }\n\
                    #[cfg(not(test))]\nuse crate::api;";
        assert_eq!(lines("auth.rs", text), [8, 10]);
        let found = findings(&[
            ("auth.rs", "#[cfg(test)]\npub(crate) mod fake;\nmod real;"),
            ("auth/fake.rs", "use crate::api;"),
            ("auth/fake/keys.rs", "use crate::api;"),
            ("auth/real.rs", "use crate::api;"),
        ]);
        let paths: Vec<_> = found.iter().map(|finding| finding.path.as_str()).collect();
        assert_eq!(paths, ["node/src/auth/real.rs"]);
    }

    #[test]
    fn missing_or_cyclic_table_is_reported() {
        assert_eq!(check(&[]).len(), 1);
        let cyclic = "//! | `a` | | `b` |\n//! | `b` | | `a` |";
        assert_eq!(check(&[SourceFile::new(TABLE_FILE, cyclic)]).len(), 1);
    }

    #[test]
    fn node_obeys_its_table() {
        assert_eq!(check(&SourceTree::read().sources), []);
    }
}
