//! The key bindings of the chat UI.

use crossterm::event::{Event, KeyCode, KeyEvent, KeyModifiers};

use crate::user::input::normalize_text;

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
    EraseWord,
    EraseLine,
    Interrupt,
    EndOfInput,
}

/// Returns the keys that a terminal event stands for.
pub(super) fn from_event(event: Event) -> Vec<Key> {
    match event {
        Event::Key(key) => binding(key).into_iter().collect(),
        Event::Paste(text) => normalize_text(&text).chars().filter_map(pasted_key).collect(),
        _ => Vec::new(),
    }
}

/// Maps a pasted character to a key. Pasted text must not trigger a key binding.
fn pasted_key(c: char) -> Option<Key> {
    match c {
        '\r' | '\n' => Some(Key::Char('\n')),
        c => (c == '\t' || !c.is_ascii_control()).then_some(Key::Char(c)),
    }
}

fn binding(key: KeyEvent) -> Option<Key> {
    let ctrl = key.modifiers.contains(KeyModifiers::CONTROL);
    Some(match (ctrl, key.code) {
        (false, KeyCode::Char(c)) => Key::Char(c),
        (false, KeyCode::Enter) | (true, KeyCode::Char('j')) => Key::Enter,
        (false, KeyCode::Backspace) | (true, KeyCode::Char('h')) => Key::Backspace,
        (false, KeyCode::Home) | (true, KeyCode::Char('a')) => Key::Home,
        (false, KeyCode::End) | (true, KeyCode::Char('e')) => Key::End,
        (false, KeyCode::Delete) => Key::Delete,
        (false, KeyCode::Left) => Key::Left,
        (false, KeyCode::Right) => Key::Right,
        (false, KeyCode::PageUp) => Key::PageUp,
        (false, KeyCode::PageDown) => Key::PageDown,
        (true, KeyCode::Char('w')) => Key::EraseWord,
        (true, KeyCode::Char('u')) => Key::EraseLine,
        (true, KeyCode::Char('c')) => Key::Interrupt,
        (true, KeyCode::Char('d')) => Key::EndOfInput,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_newlines_are_text_rather_than_enter() {
        let pasted = from_event(Event::Paste("a\r\x03b".to_owned()));
        assert_eq!(pasted, ['a', '\n', 'b'].map(Key::Char));
        assert_eq!(from_event(Event::Paste("a\r\nb".to_owned())), pasted);
        assert_eq!(from_event(Event::Key(KeyCode::Enter.into())), [Key::Enter]);
    }
}
