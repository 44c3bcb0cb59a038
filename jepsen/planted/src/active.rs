//! Selects the planted bug that is active in this process.

use super::{BUGS, Bug, ENV_VAR};
use std::sync::OnceLock;

static ACTIVE_BUG: OnceLock<Option<Bug>> = OnceLock::new();

/// Returns whether `bug` is active.
#[must_use]
pub fn bug(bug: Bug) -> bool {
    *ACTIVE_BUG.get_or_init(from_environment) == Some(bug)
}

/// Makes `bug` the active bug of this process, or selects no bug if it is `None`. Returns `false`
/// if the choice is already fixed, because a bug was selected or queried earlier.
pub fn activate(bug: Option<Bug>) -> bool {
    ACTIVE_BUG.set(bug).is_ok()
}

fn from_environment() -> Option<Bug> {
    let name = std::env::var(ENV_VAR).ok().filter(|name| !name.is_empty())?;
    let info = BUGS.iter().find(|info| info.name == name);
    Some(info.unwrap_or_else(|| panic!("{ENV_VAR} is not the name of a planted bug: {name}")).bug)
}
