//! Puts the terminal into raw mode on the alternate screen, draws frames and reads events.
//!
//! The original settings are restored on drop and on panic.

use std::{
    io::{self, IsTerminal as _},
    num::NonZeroU16,
    process::Command,
    time::Duration,
};

use common::style::{self, TerminalSize};
use crossterm::{
    event::{self, DisableBracketedPaste, EnableBracketedPaste, Event},
    execute,
    terminal::{self, DisableLineWrap, EnableLineWrap, EnterAlternateScreen, LeaveAlternateScreen},
};
use ratatui::{
    DefaultTerminal, Frame, TerminalOptions, Viewport,
    backend::CrosstermBackend,
    buffer::{Buffer, CellDiffOption, CellWidth as _},
    layout::Rect,
};
use rustix::termios::{QueueSelector, tcflush};
use tokio::{sync::mpsc, time::timeout};

/// Events that are read ahead of the UI.
const QUEUED_EVENTS_MAX: usize = 4096;
/// Typed-ahead input has ended once no event arrives for this long.
const TYPEAHEAD_GAP: Duration = Duration::from_millis(50);
/// How often the input thread checks that the terminal is still open.
const HANGUP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether stdin is a terminal and stdout is one that can be redrawn.
pub(super) fn is_interactive() -> bool {
    io::stdin().is_terminal() && style::can_redraw()
}

/// A guard that holds the terminal in raw mode.
pub(super) struct RawTerminal {
    screen: DefaultTerminal,
    /// Key presses, pastes and resizes. The channel closes on a read error or a hangup.
    pub(super) events: mpsc::Receiver<Event>,
}

impl RawTerminal {
    pub(super) fn enter() -> io::Result<RawTerminal> {
        // Restore the terminal in a panic hook, so that the panic message stays visible. The
        // destructor would be too late, because the message is printed before destructors run.
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            restore();
            previous_hook(panic);
        }));
        // Use a fixed viewport, whose size `draw` sets. If ratatui detected the size itself, it
        // would draw nothing on a terminal that does not report one.
        let options = TerminalOptions { viewport: Viewport::Fixed(Rect::ZERO) };
        let screen = DefaultTerminal::with_options(CrosstermBackend::new(io::stdout()), options)?;
        let (sender, events) = mpsc::channel(QUEUED_EVENTS_MAX);
        let guard = RawTerminal { screen, events };
        terminal::enable_raw_mode()?;
        execute!(io::stdout(), EnterAlternateScreen, EnableBracketedPaste, DisableLineWrap)?;
        // Read events on a blocking thread instead of with an `EventStream`. Polling that stream
        // can block on an incomplete escape sequence, and the UI would then miss signals. The
        // process exits without waiting for this thread.
        tokio::task::spawn_blocking(move || forward_events(&sender));
        Ok(guard)
    }

    pub(super) fn draw(&mut self, render: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        let TerminalSize { width, height } = style::size();
        let area = Rect::new(0, 0, width as u16, height as u16);
        if area != self.screen.get_frame().area() {
            self.screen.resize(area)?;
        }
        let drawn = self.screen.draw(|frame| {
            render(frame);
            force_emoji_widths(frame.buffer_mut());
        });
        drawn.map(drop)
    }

    /// Drops all input that was typed but not yet handled.
    pub(super) async fn discard_typeahead(&mut self) -> io::Result<()> {
        while let Ok(Some(_)) = timeout(TYPEAHEAD_GAP, self.events.recv()).await {}
        // Also discard the input that is still in the terminal's buffer. On a busy machine, the
        // input thread may not have read everything yet.
        Ok(tcflush(io::stdin(), QueueSelector::IFlush)?)
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        restore();
    }
}

/// Reads events until the terminal or the channel closes.
fn forward_events(sender: &mpsc::Sender<Event>) -> io::Result<()> {
    // crossterm does not report the end of input, and would retry reading forever. So poll with a
    // timeout, and check between polls that stdin is still a terminal.
    while io::stdin().is_terminal() {
        if event::poll(HANGUP_CHECK_INTERVAL)? && sender.blocking_send(event::read()?).is_err() {
            break;
        }
    }
    Ok(())
}

/// Makes ratatui skip the second cell of each emoji with variation selector 16. Otherwise it
/// prints a space there, which shifts the rest of the row.
fn force_emoji_widths(buffer: &mut Buffer) {
    for cell in buffer.content.iter_mut().filter(|cell| cell.symbol().contains('\u{fe0f}')) {
        let Some(width) = NonZeroU16::new(cell.cell_width()) else { continue };
        // Erase the emoji's cells first, with the ECH escape sequence. Some terminals draw the
        // emoji in only one cell, and would leave old content in the other.
        let symbol = format!("\u{1b}[{width}X{}", cell.symbol());
        cell.set_symbol(&symbol).set_diff_option(CellDiffOption::ForcedWidth(width));
    }
}

fn restore() {
    // Ignore errors: a closed terminal needs no restoring.
    let _ = execute!(io::stdout(), EnableLineWrap, DisableBracketedPaste, LeaveAlternateScreen);
    let _ = terminal::disable_raw_mode();
}

/// Returns the local UTC offset in milliseconds, according to `date +%z`, or 0 if that fails.
pub(super) fn utc_offset_ms() -> i64 {
    let output = Command::new("date").arg("+%z").output().map(|output| output.stdout);
    output
        .ok()
        .and_then(|output| parse_utc_offset(&String::from_utf8(output).ok()?))
        .unwrap_or_default()
}

/// Parses an offset such as `+0530` into milliseconds.
fn parse_utc_offset(text: &str) -> Option<i64> {
    let number: i64 = text.trim().parse().ok()?;
    Some((number / 100 * 60 + number % 100) * 60_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_cell_of_an_emoji_is_erased_and_not_printed() {
        let old = Buffer::with_lines(["abc"]);
        let mut new = Buffer::with_lines(["❤\u{fe0f}x"]);
        force_emoji_widths(&mut new);
        let printed: Vec<_> =
            old.diff(&new).into_iter().map(|(x, _, cell)| (x, cell.symbol())).collect();
        assert_eq!(printed, [(0, "\u{1b}[2X❤\u{fe0f}"), (2, "x")]);
        assert_eq!(new.diff(&old).len(), 3);
    }

    #[test]
    fn utc_offset_is_parsed() {
        assert_eq!(parse_utc_offset("+0530\n"), Some(19_800_000));
        assert_eq!(parse_utc_offset("-0330"), Some(-12_600_000));
        assert_eq!(parse_utc_offset("+0000"), Some(0));
        assert_eq!(parse_utc_offset("UTC"), None);
    }
}
