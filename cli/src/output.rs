//! Prints command output to stdout. A closed pipe, as with `| head`, ends the process quietly.

use std::{
    fmt,
    io::{self, Write as _},
};

use crate::exit::Exit;

/// Like `println!`, but exits instead of panicking if stdout is closed.
macro_rules! outln {
    ($($text:tt)*) => { $crate::output::print_line(format_args!($($text)*)) };
}

/// Prints a line to stdout. Exits the process if the write fails, with code 0 for a closed pipe.
pub(crate) fn print_line(text: fmt::Arguments<'_>) {
    let written = writeln!(io::stdout().lock(), "{text}");
    if let Err(error) = written {
        let exit = match error.kind() {
            io::ErrorKind::BrokenPipe => Exit::Ok,
            _ => Exit::Internal,
        };
        // No cleanup is skipped: the demo and running nodes do not print through here.
        std::process::exit(exit as i32);
    }
}
