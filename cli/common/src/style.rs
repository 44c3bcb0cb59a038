//! Terminal output: colours, display widths, and sanitising of untrusted text. Colours are off with
//! `NO_COLOR` and on a dumb terminal.

use std::io::IsTerminal as _;

use anstyle::{AnsiColor, Style};
use ratatui::{style::Stylize as _, text::Line};
use unicode_width::UnicodeWidthChar as _;

/// A semantic text style. Only this module maps styles to colours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextStyle {
    /// Ordinary text.
    Plain,
    /// Emphasised text.
    Strong,
    /// Secondary text.
    Faint,
    /// A success.
    Good,
    /// Something that needs attention.
    Warning,
    /// A failure.
    Bad,
    /// Text that the reader looks for, such as a name.
    Accent,
}

/// A part of a line with its style.
pub type Span = (TextStyle, String);

/// Applies text styles. The field says whether colours are enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Painter(pub bool);

impl Painter {
    /// Enables colours if `terminal` supports them and `NO_COLOR` is unset or empty.
    pub fn detect(terminal: &impl std::io::IsTerminal) -> Painter {
        let allowed = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Painter(allowed && terminal.is_terminal() && !is_dumb())
    }

    /// Wraps `text` in the escape codes of `style`, without sanitising it.
    pub fn paint(self, style: TextStyle, text: &str) -> String {
        let style = match if self.0 { style } else { TextStyle::Plain } {
            TextStyle::Plain => Style::new(),
            TextStyle::Strong => Style::new().bold(),
            TextStyle::Faint => Style::new().dimmed(),
            TextStyle::Good => AnsiColor::Green.on_default(),
            TextStyle::Warning => AnsiColor::Yellow.on_default(),
            TextStyle::Bad => AnsiColor::Red.on_default().bold(),
            TextStyle::Accent => AnsiColor::Cyan.on_default(),
        };
        format!("{style}{text}{style:#}")
    }

    /// Renders one line for printing, sanitised and truncated to `width`.
    pub fn render_line(self, spans: &[Span], width: usize) -> String {
        fit_line(spans, width).iter().map(|(style, text)| self.paint(*style, text)).collect()
    }

    /// Like [`Self::render_line`], for a ratatui frame.
    pub fn frame_line(self, spans: &[Span], width: usize) -> Line<'static> {
        let styled = |(style, text): Span| match if self.0 { style } else { TextStyle::Plain } {
            TextStyle::Plain => ratatui::text::Span::raw(text),
            TextStyle::Strong => text.bold(),
            TextStyle::Faint => text.dim(),
            TextStyle::Good => text.green(),
            TextStyle::Warning => text.yellow(),
            TextStyle::Bad => text.red().bold(),
            TextStyle::Accent => text.cyan(),
        };
        fit_line(spans, width).into_iter().map(styled).collect()
    }
}

/// Sanitises a line and truncates it to `width`, with a margin of one column on each side.
fn fit_line(spans: &[Span], width: usize) -> Vec<Span> {
    let mut line = vec![(TextStyle::Plain, " ".to_owned())];
    let mut remaining = width.saturating_sub(2);
    for (style, text) in spans {
        let text = truncate_to_width(&sanitize(text), remaining);
        remaining = remaining.saturating_sub(display_width(&text));
        line.push((*style, text));
        if remaining == 0 {
            break;
        }
    }
    line
}

/// Returns whether `TERM` names a terminal without cursor movement.
pub(crate) fn is_dumb() -> bool {
    std::env::var_os("TERM").is_some_and(|term| term == "dumb")
}

/// Returns whether stdout is a terminal that can be redrawn.
pub fn can_redraw() -> bool {
    std::io::stdout().is_terminal() && !is_dumb()
}

/// The size of a terminal, or of a part of it.
#[derive(Debug, Clone, Copy)]
pub struct TerminalSize {
    /// The number of columns.
    pub width: usize,
    /// The number of rows.
    pub height: usize,
}

/// Returns the terminal's columns and rows, or 80 × 24 if they are unknown.
pub fn size() -> TerminalSize {
    match crossterm::terminal::size() {
        Ok((width @ 1.., height @ 1..)) => {
            TerminalSize { width: width.into(), height: height.into() }
        }
        _ => TerminalSize { width: 80, height: 24 },
    }
}

/// Makes untrusted text safe to print. Replaces characters that could control the terminal with
/// spaces, and truncates grapheme clusters that would be slow to draw.
pub fn sanitize(text: &str) -> String {
    proto::text::limit_graphemes(text.replace(is_terminal_control, " "))
}

/// Returns whether `c` is a control character or a bidirectional formatting character, which can
/// reorder the rest of a line.
pub fn is_terminal_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns the maximum number of columns that `c` may occupy in a terminal.
///
/// Overestimating is harmless: if a terminal draws the character narrower, that only leaves a gap
/// at the end of the line.
pub fn char_width(c: char) -> usize {
    match c {
        // Variation selector 16 turns the preceding character into a wider emoji.
        '\u{fe0f}' => 1,
        // ratatui gives each halfwidth sound mark a cell of its own.
        '\u{ff9e}' | '\u{ff9f}' => 1,
        c => c.width().unwrap_or(0),
    }
}

/// Returns the maximum number of columns that `text` occupies.
pub fn display_width(text: &str) -> usize {
    text.chars().map(char_width).sum()
}

/// Truncates `text` to at most `width` columns, marking the cut with an ellipsis.
pub fn truncate_to_width(text: &str, width: usize) -> String {
    if display_width(text) <= width {
        return text.to_owned();
    }
    let mut remaining = width.saturating_sub(1);
    let fits = |c: &char| {
        let fits = char_width(*c) <= remaining;
        remaining = remaining.saturating_sub(char_width(*c));
        fits
    };
    let mut clipped: String = text.chars().take_while(fits).collect();
    clipped.push('…');
    clipped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disabled_colours_emit_no_escape_codes() {
        assert_eq!(Painter(false).paint(TextStyle::Bad, "x"), "x");
        assert_eq!(Painter(true).paint(TextStyle::Good, "x"), "\x1b[32mx\x1b[0m");
        assert_eq!(Painter(true).paint(TextStyle::Plain, "x"), "x");
    }

    #[test]
    fn untrusted_text_cannot_control_the_terminal() {
        assert_eq!(sanitize("a\x1b[2Jb\nc"), "a [2Jb c");
        assert_eq!(
            sanitize("\u{9b}2J\u{202e}lla"),
            " 2J lla",
            "a C1 escape sequence and a bidi override"
        );
        assert_eq!(truncate_to_width("abcdef", 4), "abc…");
        assert_eq!(truncate_to_width("äöü", 3), "äöü");
    }

    #[test]
    fn a_cell_holds_a_bounded_number_of_marks() {
        assert_eq!(sanitize(&format!("a{}", "\u{301}\u{316}".repeat(16_000))).chars().count(), 32);
    }

    #[test]
    fn truncation_counts_display_columns() {
        assert_eq!(
            (display_width("漢字"), display_width("e\u{301}"), display_width("❤\u{fe0f}")),
            (4, 1, 2)
        );
        assert_eq!(
            (truncate_to_width("漢字", 4), truncate_to_width("漢字漢", 5)),
            ("漢字".into(), "漢字…".into())
        );
        assert_eq!(truncate_to_width("漢字漢", 4), "漢…", "a wide character is not split");
        let line = Painter(false)
            .render_line(&[(TextStyle::Plain, "漢字".into()), (TextStyle::Bad, "abc".into())], 8);
        assert_eq!(line, " 漢字a…");
    }
}
