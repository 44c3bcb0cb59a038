//! Who says something and where, read from the bytes of a command without decoding the rest: asked on the way of every entry.

use prost::encoding::{WireType, decode_key, decode_varint};

/// `Command.conversation` in `schema/log.proto`.
const TO_CONVERSATION: u32 = 1;
/// The fields of `ConversationCommand` that people cause as they chat: a message, a change of one, and a confirmation of either.
/// Each begins with who did.
const CHAT: [u32; 4] = [5, 6, 10, 13];

/// Where a command comes from. The bytes are for comparing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin<'a> {
    /// Who caused it.
    pub user: &'a [u8],
    /// In which conversation.
    pub conversation: &'a [u8],
}

/// Of a message, a change of one, or a confirmation. `None` for all other commands, of which one call may cause many in the names
/// of others, and for bytes that are no command.
pub fn origin_of_command(mut bytes: &[u8]) -> Option<Origin<'_>> {
    let (TO_CONVERSATION, mut command) = take_field(&mut bytes)? else { return None };
    let (_, conversation) = take_field(&mut command)?;
    let (_, mut said) = take_field(&mut command).filter(|(number, _)| CHAT.contains(number))?;
    let (_, user) = take_field(&mut said)?;
    Some(Origin { user, conversation })
}

/// The number of the next field and the bytes that it holds; `None` if it holds a number.
fn take_field<'a>(message: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, WireType::LengthDelimited) = decode_key(message).ok()? else { return None };
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    Some((number, message.split_off(..length)?))
}
