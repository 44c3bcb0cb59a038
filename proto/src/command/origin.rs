//! Extracts the user and the conversation from an encoded command without decoding the rest,
//! because this is done for every log entry.

use prost::encoding::{WireType, decode_key, decode_varint};

/// Field number of `Command.conversation` in `schema/log.proto`.
const CONVERSATION_FIELD: u32 = 1;
/// Field numbers in `ConversationCommand` of ordinary chat traffic: `send_message`, `confirm`,
/// `change_message` and `confirm_changes`. The first field of each is the acting user.
const CHAT_FIELDS: [u32; 4] = [5, 6, 10, 13];

/// The user and the conversation behind a command. The ids are not validated and only serve for
/// comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandOrigin<'a> {
    /// The id of the acting user.
    pub user: &'a [u8],
    /// The id of the conversation.
    pub conversation: &'a [u8],
}

/// Returns the origin of a send, a message change or a confirmation.
///
/// Returns `None` for malformed bytes and for all other commands, because a single request can
/// cause many of those on behalf of other users.
pub fn command_origin(mut bytes: &[u8]) -> Option<CommandOrigin<'_>> {
    let (CONVERSATION_FIELD, mut command) = take_field(&mut bytes)? else { return None };
    let (_, conversation) = take_field(&mut command)?;
    let (_, mut inner) =
        take_field(&mut command).filter(|(number, _)| CHAT_FIELDS.contains(number))?;
    let (_, user) = take_field(&mut inner)?;
    Some(CommandOrigin { user, conversation })
}

/// Consumes the next field and returns its number and content, or `None` if it is malformed or not
/// length-delimited.
fn take_field<'a>(message: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, WireType::LengthDelimited) = decode_key(message).ok()? else { return None };
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    Some((number, message.split_off(..length)?))
}
