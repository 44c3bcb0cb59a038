//! Decodes raw terminal input into key presses: UTF-8, control characters, escape sequences and
//! bracketed paste.

/// Starts an escape sequence, and is also the Escape key.
const ESCAPE: u8 = 0x1b;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Key {
    Char(char),
    Enter,
    Backspace,
    Delete,
    Left,
    Right,
    Home,
    End,
    PageUp,
    PageDown,
    /// Ctrl-W.
    EraseWord,
    /// Ctrl-U.
    EraseLine,
    /// Ctrl-C.
    Interrupt,
    /// Ctrl-D.
    EndOfInput,
}

/// An incremental decoder: a key's bytes may be split across reads.
#[derive(Debug, Default)]
pub(super) struct KeyDecoder {
    buffer: Vec<u8>,
    /// Inside a bracketed paste, where a newline is text rather than Enter.
    in_paste: bool,
}

impl KeyDecoder {
    /// Appends `bytes` and returns the keys that are now complete.
    pub(super) fn feed(&mut self, bytes: &[u8]) -> Vec<Key> {
        self.buffer.extend(bytes);
        let mut keys = Vec::new();
        while let Some((length, key)) = self.decode_next() {
            self.buffer.drain(..length);
            keys.extend(key);
        }
        keys
    }

    /// Decodes the start of the buffer. Returns the number of bytes used and the key, if they
    /// encode one, or `None` if more input is needed.
    fn decode_next(&mut self) -> Option<(usize, Option<Key>)> {
        match self.buffer.as_slice() {
            [] | [ESCAPE] | [ESCAPE, b'O'] => None,
            [ESCAPE, b'O', letter, ..] => Some((3, escape_sequence_key(&[*letter]))),
            [ESCAPE, b'[', rest @ ..] => {
                let last = rest.iter().position(|byte| (0x40..=0x7e).contains(byte))?;
                let name = rest.get(..=last)?;
                match name {
                    b"200~" => self.in_paste = true,
                    b"201~" => self.in_paste = false,
                    _ => return Some((last + 3, escape_sequence_key(name))),
                }
                Some((last + 3, None))
            }
            [ESCAPE, ..] => Some((1, None)),
            [byte @ (..0x20 | 0x7f), ..] if self.in_paste => Some((1, pasted_key(*byte))),
            [byte @ (..0x20 | 0x7f), ..] => Some((1, control_key(*byte))),
            text => {
                let length = match text.first()? {
                    0xc0..=0xdf => 2,
                    0xe0..=0xef => 3,
                    0xf0.. => 4,
                    _ => 1,
                };
                let text = std::str::from_utf8(text.get(..length)?);
                let c = text.ok().and_then(|text| text.chars().next());
                Some((c.map_or(1, char::len_utf8), c.map(Key::Char)))
            }
        }
    }
}

/// Maps a control character inside a paste, where it must not act as a command.
fn pasted_key(byte: u8) -> Option<Key> {
    match byte {
        b'\r' | b'\n' => Some(Key::Char('\n')),
        b'\t' => Some(Key::Char('\t')),
        _ => None,
    }
}

fn control_key(byte: u8) -> Option<Key> {
    Some(match byte {
        b'\r' | b'\n' => Key::Enter,
        0x7f | 0x08 => Key::Backspace,
        0x01 => Key::Home,
        0x05 => Key::End,
        0x03 => Key::Interrupt,
        0x04 => Key::EndOfInput,
        0x15 => Key::EraseLine,
        0x17 => Key::EraseWord,
        _ => return None,
    })
}

/// Maps the end of an escape sequence to a key. Terminals use different sequences for the same key.
fn escape_sequence_key(name: &[u8]) -> Option<Key> {
    Some(match name {
        b"C" => Key::Right,
        b"D" => Key::Left,
        b"H" | b"1~" | b"7~" => Key::Home,
        b"F" | b"4~" | b"8~" => Key::End,
        b"3~" => Key::Delete,
        b"5~" => Key::PageUp,
        b"6~" => Key::PageDown,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_does_not_depend_on_chunk_boundaries() {
        let bytes = "aü\u{1b}[5~\u{1b}OH\u{1b}[A€\u{7f}\r".as_bytes();
        let expected = [
            Key::Char('a'),
            Key::Char('ü'),
            Key::PageUp,
            Key::Home,
            Key::Char('€'),
            Key::Backspace,
            Key::Enter,
        ];
        assert_eq!(KeyDecoder::default().feed(bytes), expected);
        let mut decoder = KeyDecoder::default();
        let bytewise: Vec<Key> = bytes.iter().flat_map(|byte| decoder.feed(&[*byte])).collect();
        assert_eq!(bytewise, expected);
    }

    #[test]
    fn pasted_newlines_are_text_rather_than_enter() {
        let mut decoder = KeyDecoder::default();
        let pasted = decoder.feed(b"\x1b[200~a\r\x03b\x1b[201~\r");
        assert_eq!(pasted, [Key::Char('a'), Key::Char('\n'), Key::Char('b'), Key::Enter]);
    }

    #[test]
    fn invalid_utf8_is_skipped() {
        assert_eq!(KeyDecoder::default().feed(b"\xff\xe9ab"), [Key::Char('a'), Key::Char('b')]);
    }
}
