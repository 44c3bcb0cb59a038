//! A single-line text editor, stored as the text before and after the cursor.

use chat::limits::TEXT_BYTES_MAX;
use unicode_segmentation::UnicodeSegmentation as _;

use super::keys::Key;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LineEditor {
    pub(super) before: String,
    pub(super) after: String,
}

impl LineEditor {
    pub(super) fn is_empty(&self) -> bool {
        self.before.is_empty() && self.after.is_empty()
    }

    /// Returns the text and clears the editor.
    pub(super) fn take(&mut self) -> String {
        std::mem::take(&mut self.before) + &std::mem::take(&mut self.after)
    }

    /// Applies a key press. Characters beyond the maximum message size are ignored.
    pub(super) fn handle_key(&mut self, key: Key) {
        match key {
            Key::Char(c) => {
                if self.before.len() + self.after.len() + c.len_utf8() <= TEXT_BYTES_MAX {
                    self.before.push(c);
                }
            }
            Key::Backspace => {
                let mut last = pop_grapheme(&mut self.before);
                // Erase a letter's combining marks one at a time, as they were typed (UAX #29,
                // section 3), but erase an emoji as a whole. A letter followed by U+FE0F, such as
                // ℹ, counts as an emoji.
                if last.starts_with(char::is_alphabetic) && !last.ends_with('\u{fe0f}') {
                    last.pop();
                    self.before.push_str(&last);
                }
            }
            Key::Delete => drop(self.after.drain(..first_grapheme_len(&self.after))),
            Key::Left => self.after.insert_str(0, &pop_grapheme(&mut self.before)),
            Key::Right => self.before.extend(self.after.drain(..first_grapheme_len(&self.after))),
            Key::Home => self.after.insert_str(0, &std::mem::take(&mut self.before)),
            Key::End => self.before.push_str(&std::mem::take(&mut self.after)),
            Key::EraseWord => {
                let word_start = self.before.trim_end().rfind(' ').map_or(0, |space| space + 1);
                self.before.truncate(word_start);
            }
            Key::EraseLine => self.before.clear(),
            Key::Enter | Key::PageUp | Key::PageDown | Key::Interrupt | Key::EndOfInput => {}
        }
    }
}

fn first_grapheme_len(text: &str) -> usize {
    text.graphemes(true).next().map_or(0, str::len)
}

fn pop_grapheme(text: &mut String) -> String {
    let start = text.grapheme_indices(true).next_back().map_or(0, |(start, _)| start);
    text.split_off(start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editing_keys_move_and_delete_as_usual() {
        let mut line = LineEditor::default();
        let mut press = |keys: &[Key]| {
            keys.iter().for_each(|key| line.handle_key(*key));
            (line.before.clone(), line.after.clone())
        };
        let at = |before: &str, after: &str| (before.to_owned(), after.to_owned());
        let [a, umlaut, c] = ['a', 'ü', 'c'].map(Key::Char);
        assert_eq!(press(&[a, umlaut, c, Key::Left, Key::Left]), at("a", "üc"));
        assert_eq!(press(&[Key::Delete, Key::Right]), at("ac", ""));
        assert_eq!(press(&[Key::Char(' '), umlaut, Key::Home]), at("", "ac ü"));
        assert_eq!(press(&[Key::Backspace, Key::End, Key::EraseWord]), at("ac ", ""));
        assert_eq!(press(&[Key::Backspace, Key::Delete, Key::Right]), at("ac", ""));
        assert_eq!(press(&[Key::EraseLine]), at("", ""));
    }

    #[test]
    fn emoji_are_edited_whole_and_marks_are_erased_singly() {
        for emoji in ["🇩🇪", "👩🏽\u{200d}💻", "ℹ\u{fe0f}"] {
            let mut line = LineEditor { before: emoji.repeat(3), after: String::new() };
            for key in [Key::Backspace, Key::Left, Key::Left, Key::Right, Key::Delete] {
                line.handle_key(key);
            }
            assert_eq!(line.take(), emoji);
        }
        let mut line = LineEditor { before: "ที่".to_owned(), after: String::new() };
        line.handle_key(Key::Backspace);
        assert_eq!(line.take(), "ที");
    }

    #[test]
    fn input_is_limited_to_the_maximum_message_size() {
        let mut line = LineEditor { before: "x".repeat(TEXT_BYTES_MAX - 1), after: String::new() };
        line.handle_key(Key::Char('ü'));
        line.handle_key(Key::Char('y'));
        line.handle_key(Key::Char('z'));
        assert!(line.take().ends_with("xy"));
        assert!(line.is_empty());
    }
}
