//! Puts the terminal into raw mode on the alternate screen, and draws frames on it.
//!
//! The original settings are restored on drop and on panic.

use std::{
    io::{self, IsTerminal as _, Write as _},
    process::Command,
};

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};

use super::view::ScreenFrame;
use crate::{exit::Failure, style};

/// Switches to the alternate screen, enables bracketed paste and disables line wrapping.
const ENTER_SEQUENCE: &str = "\x1b[?1049h\x1b[?2004h\x1b[?7l";
/// Undoes `ENTER_SEQUENCE`.
const LEAVE_SEQUENCE: &str = "\x1b[?7h\x1b[?2004l\x1b[?1049l";

/// Returns whether stdin is a terminal and stdout is one that can be redrawn.
pub(super) fn is_interactive() -> bool {
    io::stdin().is_terminal() && style::can_redraw()
}

/// A guard that holds the terminal in raw mode.
pub(super) struct RawTerminal {
    original_settings: Termios,
    last_output: String,
}

impl RawTerminal {
    pub(super) fn enter() -> Result<RawTerminal, Failure> {
        let failed =
            |error| Failure::internal(format!("cannot switch the terminal to raw mode: {error}"));
        let original_settings = tcgetattr(io::stdin()).map_err(failed)?;
        let mut raw = original_settings.clone();
        raw.make_raw();
        // A panic message is printed before destructors run, so restore the terminal first to keep
        // it visible.
        let (previous_hook, saved) = (std::panic::take_hook(), original_settings.clone());
        std::panic::set_hook(Box::new(move |panic| {
            restore(&saved);
            previous_hook(panic);
        }));
        let guard = RawTerminal { original_settings, last_output: String::new() };
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).map_err(failed)?;
        guard.write(ENTER_SEQUENCE)?;
        Ok(guard)
    }

    /// Draws the frame, unless it equals the previous one.
    pub(super) fn draw(&mut self, frame: &ScreenFrame) -> Result<(), Failure> {
        // Use a single write inside a synchronized update, to avoid flicker.
        let mut text = String::from("\x1b[?2026h\x1b[H");
        for line in &frame.lines {
            text.push_str(line);
            text.push_str("\x1b[K\r\n");
        }
        // Let the terminal save and restore the cursor position, since only it knows the exact
        // character widths.
        let (before, after) = &frame.input;
        text.push_str(&format!("{before}\x1b7{after}\x1b[K\x1b8\x1b[?2026l"));
        if text != self.last_output {
            self.write(&text)?;
            self.last_output = text;
        }
        Ok(())
    }

    fn write(&self, text: &str) -> Result<(), Failure> {
        write_stdout(text)
            .map_err(|error| Failure::internal(format!("cannot write to the terminal: {error}")))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        restore(&self.original_settings);
    }
}

fn restore(settings: &Termios) {
    // Ignore errors: a closed terminal needs no restoring.
    let _ = write_stdout(LEAVE_SEQUENCE);
    let _ = tcsetattr(io::stdin(), OptionalActions::Now, settings);
}

fn write_stdout(text: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_bytes())?;
    stdout.flush()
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
    fn utc_offset_is_parsed() {
        assert_eq!(parse_utc_offset("+0530\n"), Some(19_800_000));
        assert_eq!(parse_utc_offset("-0330"), Some(-12_600_000));
        assert_eq!(parse_utc_offset("+0000"), Some(0));
        assert_eq!(parse_utc_offset("UTC"), None);
    }
}
