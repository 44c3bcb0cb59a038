//! The connection's subscription to other users' presence.

use std::collections::BTreeSet;

use chat::UserId;

use super::Driver;
use crate::delivery::presence::{PresenceUpdate, WatchHandle};

impl Driver {
    /// Replaces the set of watched users.
    pub(super) fn watch_presence(&mut self, users: BTreeSet<UserId>) {
        let Some(identity) = &self.identity else { return };
        let watch = self
            .presence_watch
            .get_or_insert_with(|| self.context.watches.register(&identity.user));
        watch.set(users);
    }
}

/// Waits for presence updates of watched users. Never completes if there is no subscription.
pub(super) async fn next_updates(watch: Option<&WatchHandle>) -> Vec<(UserId, PresenceUpdate)> {
    match watch {
        Some(watch) => watch.next_updates().await,
        None => std::future::pending().await,
    }
}
