//! Redacts possible secrets from the text and configuration files in a debug bundle. It errs on the
//! side of removing too much, because whoever reads the bundle can ask for what is missing.

const REDACTED: &str = "[redacted]";
/// Values are always redacted if their TOML key contains one of these.
const SECRET_KEY_PARTS: [&str; 9] =
    ["secret", "password", "token", "claim", "contact", "issuer", "audience", "team", "key_id"];
/// A mix of letters and digits of at least this length is assumed to be a key, token or hash.
const RANDOM_LEN_MIN: usize = 24;

/// Returns the text without PEM blocks, random-looking strings and URL credentials.
pub(super) fn text(text: &str) -> String {
    let mut output = String::with_capacity(text.len());
    let mut in_pem = false;
    for line in text.split_inclusive('\n') {
        if line.contains("-----BEGIN ") {
            in_pem = true;
            output.push_str(REDACTED);
            output.push('\n');
        }
        if !in_pem {
            redact_line(line, &mut output);
        }
        in_pem &= !line.contains("-----END ");
    }
    output
}

/// Appends `line` to `output`, without random-looking words and without the user info and query of
/// URLs.
fn redact_line(line: &str, output: &mut String) {
    let is_word_char = |c: char| c.is_ascii_alphanumeric() || "+/_-=.~%:@?&$!".contains(c);
    let mut rest = line;
    while !rest.is_empty() {
        let end = rest.find(|c| !is_word_char(c)).unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);
        output.push_str(&redact_word(word));
        let next = after.find(is_word_char).unwrap_or(after.len());
        output.push_str(&after[..next]);
        rest = &after[next..];
    }
}

fn redact_word(word: &str) -> String {
    if let Some((scheme, rest)) = word.split_once("://") {
        let rest = rest.split(['?', '#']).next().unwrap_or_default();
        let host = rest.rsplit('@').next().unwrap_or_default();
        let parts: Vec<&str> =
            host.split('/').map(|part| if looks_random(part) { REDACTED } else { part }).collect();
        return format!("{scheme}://{}", parts.join("/"));
    }
    if word.split(['.', '/', ':', '=', '@', '?', '&']).any(looks_random) {
        return REDACTED.to_owned();
    }
    word.to_owned()
}

/// Returns whether `part` is long and mixes letters and digits, unlike a word chosen by a person.
fn looks_random(part: &str) -> bool {
    part.len() >= RANDOM_LEN_MIN
        && part.bytes().any(|byte| byte.is_ascii_digit())
        && part.bytes().any(|byte| byte.is_ascii_alphabetic())
}

/// Returns a node's configuration file with the values of secret keys redacted.
///
/// # Errors
/// If the text is not valid TOML, because its secrets cannot be identified then.
pub(super) fn toml(text: &str) -> Result<String, String> {
    let mut file: toml::Table =
        text.parse().map_err(|_| "not valid TOML, so its secrets cannot be redacted")?;
    for (name, value) in &mut file {
        redact_value(name, value);
    }
    toml::to_string(&file).map_err(|error| error.to_string())
}

fn redact_value(name: &str, value: &mut toml::Value) {
    let is_secret = SECRET_KEY_PARTS.iter().any(|secret| name.contains(secret));
    match value {
        toml::Value::Table(table) => {
            table.iter_mut().for_each(|(name, value)| redact_value(name, value))
        }
        toml::Value::Array(values) => values.iter_mut().for_each(|value| redact_value(name, value)),
        toml::Value::String(text) if is_secret => *text = REDACTED.to_owned(),
        other if is_secret => *other = toml::Value::String(REDACTED.to_owned()),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_looking_strings_are_redacted_and_ordinary_words_are_not() {
        for unchanged in [
            "synod_journal_operations_total{le=\"0.005\"} 12\n",
            "# HELP raft_commit_seconds From the hand-over of an entry to its outcome.",
            "127.0.0.1:7400 does not answer: connection refused (os error 111)",
            "https://hooks.example.org/a/b",
            "/var/lib/synod/identity/client.pem",
        ] {
            assert_eq!(text(unchanged), unchanged);
        }
        for (secret, expected) in [
            ("a=9f86d081884c7d659a2feaa0c55ad015a3bf4f1b", "[redacted]"),
            ("Bearer eyJhbGciOiJFZERTQSJ9aaaaaaa.eyJzdWIiOiJhIn0.x", "Bearer [redacted]"),
            ("https://me:pw@host/x?token=short", "https://host/x"),
            (
                "-----BEGIN PRIVATE KEY-----\nMC4C\n-----END PRIVATE KEY-----\nafter",
                "[redacted]\nafter",
            ),
        ] {
            assert_eq!(text(secret), expected);
        }
    }

    #[test]
    fn values_of_secret_keys_are_redacted_at_any_depth() {
        let file = "data = \"d\"\n[cluster]\nclaim = \"abc\"\n[[auth.issuers]]\nissuer = \"x\"\nkeys = \"k.pem\"\n";
        let output = toml(file).expect("TOML");
        assert!(output.contains("data = \"d\"") && output.contains("keys = \"k.pem\""), "{output}");
        assert!(!output.contains("abc") && !output.contains("\"x\""), "{output}");
        assert!(toml("not = = toml").is_err());
    }
}
