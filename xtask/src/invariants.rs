//! Checks that `docs/design/invariants.md` has a row for every invariant, and that every test it
//! names exists.

use std::collections::BTreeSet;

use crate::finding::Finding;
use crate::tree::SourceTree;

const PAGE: &str = "docs/design/invariants.md";

/// The phrase that a table row may contain instead of the name of a test, while the row's feature
/// is not implemented.
const NOT_BUILT: &str = "not built";

/// All invariants: conversations (C), delivery (D), Raft (R), membership (M), storage (S), assets
/// (A), backups (B), feature levels (L), splits (P) and checkers (J). Add new ones here first.
const INVARIANTS: [&str; 121] = [
    "A1", "A2", "A3", "A4", "A5", "A6", "A7", "B1", "B2", "B3", "B4", "B5", "B6", "B7", "C1", "C2",
    "C3", "C4", "C5", "C6", "C7", "C8", "C9", "C10", "C11", "C12", "C13", "C14", "C15", "C16",
    "C17", "C18", "C19", "C20", "C21", "D1", "D2", "D3", "D4", "D5", "D6", "D7", "D8", "D9", "D10",
    "D11", "D12", "D13", "D14", "D15", "D16", "D17", "D18", "D19", "D20", "D21", "D22", "D23",
    "D24", "D25", "D26", "J1", "J2", "J3", "J4", "J5", "J6", "L1", "L2", "L3", "M1", "M2", "M3",
    "M4", "M5", "M6", "M7", "M8", "M9", "M10", "M11", "M12", "M13", "M14", "M15", "P1", "P2", "P3",
    "P4", "P5", "P6", "P7", "R1", "R2", "R3", "R4", "R5", "R6", "R7", "R8", "R9", "R10", "R11",
    "R12", "R13", "S1", "S2", "S3", "S4", "S5", "S6", "S7", "S8", "S9", "S10", "S11", "S12", "S13",
    "S14", "S15", "S16",
];

/// Checks that `docs/design/invariants.md` has a row for each invariant, and that the tests which
/// the rows name exist in the workspace.
pub(crate) fn check(tree: &SourceTree) -> Vec<Finding> {
    let Some(page) = tree.pages.get(PAGE) else {
        return vec![Finding::new(PAGE, 0, "is missing")];
    };
    let codes = tree.sources.iter().map(|source| source.code.as_str());
    check_page(page, &function_names(codes))
}

fn check_page(page: &str, functions: &BTreeSet<&str>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let rows: Vec<InvariantRow<'_>> = parse_rows(page).collect();
    for invariant in INVARIANTS {
        if !rows.iter().any(|row| row.invariant == invariant) {
            findings.push(Finding::new(PAGE, 0, format!("has no row for invariant {invariant}")));
        }
    }
    for row in &rows {
        let tests: Vec<&str> = row.tests.split('`').skip(1).step_by(2).collect();
        if tests.is_empty() && !row.tests.contains(NOT_BUILT) {
            let message =
                format!("{}: name a test that checks it, or write \"{NOT_BUILT}\"", row.invariant);
            findings.push(Finding::new(PAGE, row.line, message));
        }
        for test in tests {
            let name = test.rsplit("::").next().unwrap_or(test);
            if !functions.contains(name) {
                let message = format!("{}: function {name} does not exist", row.invariant);
                findings.push(Finding::new(PAGE, row.line, message));
            }
        }
    }
    findings
}

/// A table row of the form `| C1 | statement | enforced by | tested by |`.
struct InvariantRow<'a> {
    line: usize,
    invariant: &'a str,
    tests: &'a str,
}

fn parse_rows(page: &str) -> impl Iterator<Item = InvariantRow<'_>> {
    page.lines().enumerate().filter_map(|(at, line)| {
        let cells: Vec<&str> = line.trim().split('|').map(str::trim).collect();
        let ["", invariant, _, _, tests, ""] = cells.as_slice() else { return None };
        let (letter, number) = invariant.split_at_checked(1)?;
        // An invariant's id is an uppercase letter for its category, followed by a number. Accept
        // any uppercase letter, so that a new category is checked as soon as it appears.
        let is_invariant = letter.chars().all(|letter| letter.is_ascii_uppercase());
        let is_invariant = is_invariant && number.parse::<u32>().is_ok();
        is_invariant.then_some(InvariantRow { line: at + 1, invariant, tests })
    })
}

/// Returns the names of all functions in the given sources.
pub(crate) fn function_names<'a>(codes: impl Iterator<Item = &'a str>) -> BTreeSet<&'a str> {
    let after_fn = codes.flat_map(|code| code.split("fn ").skip(1));
    let names = after_fn.map(|rest| {
        let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        &rest[..end]
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(tests: &str) -> String {
        INVARIANTS
            .iter()
            .map(|invariant| format!("| {invariant} | it holds | an assert | {tests} |\n"))
            .collect()
    }

    fn found(page: &str) -> usize {
        check_page(page, &function_names(["#[test]\nfn it_holds() {}"].into_iter())).len()
    }

    #[test]
    fn page_with_all_invariants_and_existing_tests_passes() {
        assert_eq!(found(&page("`it_holds`, `room::tests::it_holds`")), 0);
        assert_eq!(found(&page("not built yet")), 0);
    }

    #[test]
    fn missing_invariant_is_reported() {
        let short = page("`it_holds`").replace("| C4 |", "| the fourth |");
        assert_eq!(found(&short), 1);
    }

    #[test]
    fn nonexistent_test_is_reported() {
        assert_eq!(found(&page("`it_holds`").replacen("it_holds`", "it_held`", 1)), 1);
        assert_eq!(found(&page("somebody should")), INVARIANTS.len());
    }
}
