//! Adds a "did you mean" suggestion to the TOML parser's error for an unknown key.

/// Formats a parse error with its location and, for an unknown key, the closest known key.
pub(super) fn format_error(error: &toml::de::Error) -> String {
    let message = error.to_string().trim_end().to_owned();
    let Some((unknown, known)) = parse_unknown_field(error.message()) else { return message };
    // Compute the edit distance only for known keys of a similar length. The difference in length
    // is a lower bound on that distance, so this loses no match, and it avoids comparing a huge
    // unknown key.
    let distance_max = |known: &str| unknown.len().max(known.len()) / 2;
    let candidates =
        known.filter(|known| unknown.len().abs_diff(known.len()) <= distance_max(known));
    match candidates.map(|known| (strsim::levenshtein(unknown, known), known)).min() {
        Some((edits, known)) if edits <= distance_max(known) => {
            format!("{message}\ndid you mean `{known}`?")
        }
        _ => message,
    }
}

/// Extracts the unknown key and the expected keys from serde's message. The unknown key comes from
/// the file and may contain anything, including backticks, so the message is split at the last
/// separator.
fn parse_unknown_field(message: &str) -> Option<(&str, impl Iterator<Item = &str>)> {
    let (unknown, known) = message.strip_prefix("unknown field `")?.rsplit_once("`, expected ")?;
    Some((unknown, known.split('`').skip(1).step_by(2)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backticks_in_an_unknown_key_do_not_confuse_parsing() {
        let (unknown, known) = parse_unknown_field(
            "unknown field `a`b`, expected `c``, expected one of `data`, `listen`",
        )
        .expect("an unknown field");
        assert_eq!(unknown, "a`b`, expected `c`");
        assert_eq!(known.collect::<Vec<_>>(), ["data", "listen"]);
    }
}
