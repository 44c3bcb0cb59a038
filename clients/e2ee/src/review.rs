//! Visits every stored conversation after an event that may affect them all.
//!
//! For example, when Ann verifies Ben, any of her conversations may turn out to have an unapproved
//! device of his. When she resets her identity, each conversation needs a commit. The keys of these
//! conversations are not in memory, and there may be thousands of them. So the keyring starts a
//! *review*, in which the driver (the client that uses this crate) passes the conversations to the
//! keyring one by one. The review's position is stored, so the review continues after a restart.
//!
//! Security does not depend on how far a review has got: a conversation's devices are also checked
//! whenever the conversation is used.

use chat::ConversationId;
use serde::{Deserialize, Serialize};

use crate::Keyring;

const REVIEW_ENTRY: &str = "review";
/// A review that makes MLS commits is paused while this many conversations have key work in
/// progress. Such conversations cannot be evicted from memory, so the limit bounds memory use.
const BUSY_CONVERSATIONS_MAX: usize = 8;

/// A review in progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Review {
    /// The conversation that was visited last; `None` at the start.
    pub after: Option<ConversationId>,
    /// Whether the review makes a commit in every MLS group that it visits.
    pub commits: bool,
}

impl Keyring {
    fn stored_review(&self) -> Option<Review> {
        proto::json::from_slice(&self.device.key_store.entry(REVIEW_ENTRY)?).ok()
    }

    fn store_review(&mut self, review: Review) {
        let stored = serde_json::to_vec(&review).expect("a review is valid JSON");
        self.device.key_store.put_entry(REVIEW_ENTRY, stored);
    }

    /// Starts a review from the first conversation.
    pub fn start_review(&mut self) {
        let commits = self.stored_review().is_some_and(|review| review.commits);
        self.store_review(Review { after: None, commits });
    }

    /// Starts a review (a pass over all stored conversations) that makes a commit in every MLS
    /// group.
    pub(crate) fn start_commits(&mut self) {
        self.store_review(Review { after: None, commits: true });
    }

    /// Returns the review in progress, provided that it is ready to visit another conversation now.
    ///
    /// If this returns a review, the driver must find the next conversation that has stored
    /// secrets, and pass it to [`Keyring::review`]. The driver may go through the conversations in
    /// any fixed order, and may skip those that it knows to be unaffected.
    pub fn due_review(&self) -> Option<Review> {
        let busy = || self.pending_work.values().filter(|work| !work.given_up).count();
        self.stored_review().filter(|review| !review.commits || busy() < BUSY_CONVERSATIONS_MAX)
    }

    /// Visits the conversation `next`. Pass `None` if no conversation is left, which ends the
    /// review.
    pub fn review(&mut self, next: Option<ConversationId>) {
        let Some(review) = self.stored_review() else { return };
        let Some(id) = next else { return self.device.key_store.remove_entry(REVIEW_ENTRY) };
        self.store_review(Review { after: Some(id), ..review });
        if self.is_encrypted(id) != Some(true) {
            return;
        }
        // Loading the group may have discarded the keys of an earlier sign-in from memory. Access
        // the group mutably, which marks it as changed, so that those keys are deleted from the
        // store too.
        self.groups.get_mut(id);
        self.check_leaves(id);
        if review.commits && self.has_keys(id) {
            self.request_rekey(id);
        }
        if self.is_unfinished(id) {
            self.resume(id);
        }
    }
}
