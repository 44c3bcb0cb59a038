//! Checks that every problem code in `docs/reference/protocol.md` appears as a string literal in a
//! test. It cannot verify that the test actually triggers the refusal.

use crate::finding::Finding;
use crate::tree::SourceTree;

const PAGE: &str = "docs/reference/protocol.md";
/// The heading above the table of codes.
const CODES_HEADING: &str = "## Problem codes";

/// Checks the page against the source of all test files.
pub(crate) fn check(tree: &SourceTree) -> Vec<Finding> {
    let page = tree.pages.get(PAGE).map_or("", String::as_str);
    let tests = tree.sources.iter().filter(|source| source.is_test());
    let tests: Vec<&str> = tests.map(|source| source.text.as_str()).collect();
    check_page(page, &tests)
}

fn check_page(page: &str, tests: &[&str]) -> Vec<Finding> {
    let listed = page.lines().enumerate().skip_while(|(_, line)| *line != CODES_HEADING);
    let codes = listed.filter_map(|(at, line)| {
        let (code, _) = line.strip_prefix("| `")?.split_once('`')?;
        Some((at + 1, code))
    });
    let codes: Vec<(usize, &str)> = codes.collect();
    if codes.is_empty() {
        return vec![Finding::new(PAGE, 0, format!("has no codes below \"{CODES_HEADING}\""))];
    }
    let is_tested = |code: &str| {
        let literal = format!("\"{code}\"");
        tests.iter().any(|test| test.contains(&literal))
    };
    let missing = codes.into_iter().filter(|(_, code)| !is_tested(code));
    let finding =
        |(line, code): (usize, &str)| Finding::new(PAGE, line, format!("no test provokes {code}"));
    missing.map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTED: &str = "| `before` | 1 |\n## Problem codes\n| Code | Status |\n| --- | --- |\n\
        | `too_large` | 413 |\n| `conflict` | 409 |\n";

    #[test]
    fn untested_problem_code_is_reported() {
        let both = ["assert_eq!(code, \"too_large\")", "assert_eq!(code, \"conflict\")"];
        assert_eq!(check_page(LISTED, &both), []);
        let one = check_page(LISTED, &both[..1]);
        assert_eq!(one, [Finding::new(PAGE, 6, "no test provokes conflict")]);
    }

    #[test]
    fn page_without_the_code_table_is_reported() {
        assert_eq!(check_page("## Codes\n| `too_large` | 413 |\n", &[]).len(), 1);
    }
}
