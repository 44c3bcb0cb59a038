//! Planted bugs: deliberate faults that the checkers must catch before they are trusted, as in
//! mutation testing.
//!
//! A crate injects a fault with one [`bug!`] statement, which a reader can skip. Without the
//! `planted` feature, the statement is compiled out. With it, the one bug named by the environment
//! variable [`ENV_VAR`], or passed to `activate`, is active in the whole process.
//!
//! Builds with the feature are for tests only. This crate only lists the bugs and does not depend
//! on the crates that contain them.

/// The environment variable that selects the active bug.
pub const ENV_VAR: &str = "SYNOD_PLANTED";

mod table;

pub use table::{BUGS, Bug, BugInfo};

/// Plants a bug: runs the action after `=>` if the named [`Bug`] is active and the optional
/// condition holds. The action may return, continue a loop or change a variable.
///
/// ```
/// fn check_member(is_member: bool) -> Result<(), &'static str> {
///     planted::bug!(MembershipNotChecked => return Ok(()));
///     if is_member { Ok(()) } else { Err("not a member") }
/// }
/// assert!(check_member(false).is_err());
/// ```
///
/// The code around the statement must be right without it. So put no rule into the action, and
/// weaken no assertion for a bug. If an assertion would stop the bug before a checker sees it,
/// plant the bug after that assertion.
#[macro_export]
macro_rules! bug {
    ($bug:ident $(if $condition:expr)? => $action:expr) => {
        if $crate::bug($crate::Bug::$bug) $(&& $condition)? {
            $action;
        }
    };
}

/// Returns whether a bug is active, which it never is without the `planted` feature.
#[cfg(not(feature = "planted"))]
#[inline(always)]
#[must_use]
pub const fn bug(_bug: Bug) -> bool {
    false
}

#[cfg(feature = "planted")]
pub use active::{activate, bug};

#[cfg(feature = "planted")]
mod active;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_bug_has_a_unique_name_and_a_check() {
        let names: BTreeSet<_> = BUGS.iter().map(|info| info.name).collect();
        assert_eq!(names.len(), BUGS.len());
        assert!(BUGS.len() >= 20);
        assert!(BUGS.iter().all(|info| !info.check.is_empty()));
    }

    #[cfg(not(feature = "planted"))]
    #[test]
    fn no_bug_is_active_without_the_feature() {
        // Evaluated at compile time, which shows that the faulty branches are compiled out.
        const { bug!(AckBeforeFsync => panic!("the bug is active")) }
    }

    #[cfg(feature = "planted")]
    #[test]
    fn only_one_bug_is_active() {
        assert!(activate(Some(Bug::AckBeforeFsync)));
        assert!(!activate(None));
        assert!(bug(Bug::AckBeforeFsync) && !bug(Bug::VoteNotSaved));
    }
}
