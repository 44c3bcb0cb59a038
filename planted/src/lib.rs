//! Planted bugs: deliberate faults that the checkers must catch before they are trusted, as in
//! mutation testing.
//!
//! A crate calls `planted::bug(Bug::X)` at the line where the fault is injected. Without the
//! `planted` feature this is a constant `false`, and the faulty branch is compiled out. With it,
//! the one bug named by the environment variable [`ENV_VAR`], or passed to [`choose`], is active in
//! the whole process.
//!
//! Builds with the feature are for tests only. This crate only lists the bugs and does not depend
//! on the crates that contain them.

/// The environment variable that selects the active bug.
pub const ENV_VAR: &str = "SYNOD_PLANTED";

mod table;

pub use table::{Bug, CANARIES, Canary};

/// Returns whether a bug is active, which it never is without the `planted` feature.
#[cfg(not(feature = "planted"))]
#[inline(always)]
#[must_use]
pub const fn bug(_bug: Bug) -> bool {
    false
}

#[cfg(feature = "planted")]
pub use chosen::{bug, choose};

#[cfg(feature = "planted")]
mod chosen;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_bug_has_a_unique_name_and_a_check() {
        let names: BTreeSet<_> = CANARIES.iter().map(|canary| canary.name).collect();
        assert_eq!(names.len(), CANARIES.len());
        assert!(CANARIES.len() >= 20);
        assert!(CANARIES.iter().all(|canary| !canary.check.is_empty()));
    }

    #[cfg(not(feature = "planted"))]
    #[test]
    fn no_bug_is_active_without_the_feature() {
        // Evaluated at compile time, which shows that the faulty branches are compiled out.
        const { assert!(!bug(Bug::AckBeforeFsync)) }
    }

    #[cfg(feature = "planted")]
    #[test]
    fn only_one_bug_is_active() {
        assert!(choose(Some(Bug::AckBeforeFsync)));
        assert!(!choose(None));
        assert!(bug(Bug::AckBeforeFsync) && !bug(Bug::VoteNotSaved));
    }
}
