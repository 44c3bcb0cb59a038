//! Loads the configuration file of a node on this machine.

use std::path::Path;

use node::config::{Config, ConfigError};

use crate::exit::{Failure, exit_for_io_error};

/// Reads and validates the file. An invalid file is a usage error.
pub fn load_config(path: &Path) -> Result<Config, Failure> {
    Config::load(path).map_err(|error| match &error {
        ConfigError::Unreadable { source, .. } => Failure::new(exit_for_io_error(source), &error),
        ConfigError::Invalid { .. } => Failure::usage(&error),
    })
}
