//! Parses the user, group and conversation IDs given to the chat commands, and reads passwords.

use std::{io::Read as _, path::Path};

use chat::{ConversationId, GroupId, UserId};
use common::exit::{Exit, Failure};
use synod_client::Recipient;

/// Maximum bytes read from stdin for a password.
const PASSWORD_BYTES_MAX: u64 = 4096;

pub(crate) fn parse_user(name: &str) -> Result<UserId, Failure> {
    UserId::parse(name.trim()).map_err(|e| Failure::usage(format!("invalid user id `{name}`: {e}")))
}

pub(crate) fn parse_group(name: &str) -> Result<GroupId, Failure> {
    GroupId::parse(name.trim())
        .map_err(|e| Failure::usage(format!("invalid group id `{name}`: {e}")))
}

/// Parses a conversation id (32 hex digits) or a name. Users and groups share one namespace, so a
/// name can mean either.
pub(crate) fn parse_conversation(name: &str) -> Result<Recipient, Failure> {
    match name.parse::<ConversationId>() {
        Ok(id) => Ok(Recipient::Conversation(id)),
        Err(_) => parse_user(name).map(Recipient::User),
    }
}

/// Removes the byte order mark and converts the CRLF line endings that Windows programs write.
pub(crate) fn normalize_text(text: &str) -> String {
    text.trim_start_matches('\u{feff}').replace("\r\n", "\n")
}

/// Reads a password from the first line of `file`, or of stdin if there is none or it is `-`.
pub(crate) fn read_password(file: Option<&Path>) -> Result<String, Failure> {
    let text = match file.filter(|path| *path != Path::new("-")) {
        Some(path) => std::fs::read_to_string(path)
            .map_err(|e| Failure::new(Exit::NotFound, format!("{}: {e}", path.display())))?,
        None => {
            let mut line = String::new();
            let read = std::io::BufRead::read_line(
                &mut std::io::BufReader::new(std::io::stdin().take(PASSWORD_BYTES_MAX)),
                &mut line,
            );
            read.map_err(|e| Failure::usage(format!("cannot read the password: {e}")))?;
            line
        }
    };
    let password = normalize_text(&text).lines().next().unwrap_or_default().to_owned();
    if password.is_empty() {
        return Err(Failure::usage("the password is empty"));
    }
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_names_and_conversation_ids() {
        assert!(matches!(parse_conversation("alice"), Ok(Recipient::User(_))));
        let id = ConversationId::group(&GroupId::parse("g").expect("a valid ID"));
        assert!(
            matches!(parse_conversation(&id.to_string()), Ok(Recipient::Conversation(found)) if found == id)
        );
        assert!(parse_conversation("").is_err());
        assert!(parse_user("alice ").is_ok_and(|user| user.as_str() == "alice"));
    }
}
