//! `synod completions`: prints a shell completion script generated from the clap definitions.

use clap_complete::Shell;
use common::exit::{CommandResult, Exit};
use common::outln;

use crate::args;

/// Runs `synod completions`.
pub(crate) fn run(shell: Shell) -> CommandResult {
    // Generate into memory, because the generator panics if its output is a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut args::command_with_help(), "synod", &mut script);
    outln!("{}", String::from_utf8_lossy(&script).trim_end());
    Ok(Exit::Ok)
}
