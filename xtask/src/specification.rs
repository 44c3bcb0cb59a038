//! Checks the requirements table in `docs/design/specification.md`. Rows must be numbered
//! consecutively, and each must name an existing test or a measurement, or state that the
//! requirement is not implemented.

use std::collections::BTreeSet;

use crate::finding::Finding;
use crate::invariants::function_names;
use crate::tree::SourceTree;

const PAGE: &str = "docs/design/specification.md";

/// The phrases that a row of the requirements table may contain instead of the name of a test.
const WITHOUT_TEST: [&str; 2] = ["not built", "measured by"];

/// The minimum number of rows.
const REQUIREMENTS_MIN: usize = 64;

/// Checks the requirements table in `PAGE`. The tests that it names must exist as functions in the
/// workspace.
pub(crate) fn check(tree: &SourceTree) -> Vec<Finding> {
    let Some(page) = tree.pages.get(PAGE) else {
        return vec![Finding::new(PAGE, 0, "is missing")];
    };
    let codes = tree.sources.iter().map(|source| source.code.as_str());
    check_page(page, &function_names(codes), REQUIREMENTS_MIN)
}

fn check_page(page: &str, functions: &BTreeSet<&str>, rows_min: usize) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut last = 0;
    for (at, line) in page.lines().enumerate() {
        let Some((number, proof)) = parse_row(line) else { continue };
        if number != last + 1 {
            findings.push(Finding::new(PAGE, at + 1, format!("row {number} follows {last}")));
        }
        last = number;
        let tests: Vec<&str> =
            proof.split('`').skip(1).step_by(2).filter(|name| name.contains("::")).collect();
        if tests.is_empty() && !WITHOUT_TEST.iter().any(|words| proof.contains(words)) {
            let message = format!("row {number}: name the test that proves it");
            findings.push(Finding::new(PAGE, at + 1, message));
        }
        for test in tests {
            let name = test.rsplit("::").next().unwrap_or(test);
            if !functions.contains(name) {
                let message = format!("row {number}: function {name} does not exist");
                findings.push(Finding::new(PAGE, at + 1, message));
            }
        }
    }
    if last < rows_min {
        findings.push(Finding::new(
            PAGE,
            0,
            format!("has {last} rows, expected at least {rows_min}"),
        ));
    }
    findings
}

/// Returns the number and evidence of a row of the form `| 7 | requirement | evidence |`.
fn parse_row(line: &str) -> Option<(usize, &str)> {
    let cells: Vec<&str> = line.trim().split('|').map(str::trim).collect();
    let ["", number, _, proof, ""] = cells.as_slice() else { return None };
    Some((number.parse().ok()?, proof))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(page: &str) -> usize {
        check_page(page, &function_names(["fn it_holds() {}"].into_iter()), 2).len()
    }

    const GOOD: &str = "| # | Demand | Proven by |\n| --- | --- | --- |\n\
        | 1 | this | `room::it_holds` |\n| 2 | that | measured by `synod bench` |\n";

    #[test]
    fn page_with_existing_tests_passes() {
        assert_eq!(found(GOOD), 0);
        assert_eq!(found(&GOOD.replace("measured by `synod bench`", "not built")), 0);
    }

    #[test]
    fn missing_tests_gaps_and_missing_rows_are_reported() {
        assert_eq!(found(&GOOD.replace("it_holds", "it_held")), 1);
        assert_eq!(found(&GOOD.replace("measured by", "perhaps")), 1);
        assert_eq!(found(&GOOD.replace("| 2 |", "| 3 |")), 1);
        assert_eq!(found("| 1 | this | `room::it_holds` |\n"), 1);
    }
}
