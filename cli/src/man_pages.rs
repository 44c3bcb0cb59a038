//! `synod man-pages`: writes manual pages generated from the clap definitions.

use std::path::Path;

use common::exit::{CommandResult, Exit, Failure};

use crate::args;

/// Runs `synod man-pages`.
pub(crate) fn run(dir: &Path) -> CommandResult {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(args::command_with_help(), dir))
        .map_err(|error| {
            Failure::new(Exit::Usage, format!("cannot write to {}: {error}", dir.display()))
        })?;
    Ok(Exit::Ok)
}
