//! Subscriptions, through which an application follows a list or a value that changes.
//!
//! A view, such as a timeline, publishes a complete snapshot after each change, and only the newest
//! snapshot is kept. When a listener asks for an update, the diffs are computed between that
//! snapshot and the one that the listener saw last. So a slow listener costs no memory and blocks
//! nobody: it skips the states that it missed.

use std::collections::HashSet;
use std::sync::Arc;

use tokio::sync::watch;

/// An update that needs more diffs than this is sent as a [`Diff::Reset`].
const DIFFS_MAX: usize = 256;

/// One step in updating the listener's copy of a list to the current list.
#[derive(Debug, Clone, PartialEq)]
pub enum Diff<T> {
    /// Replaces the whole list. The first update of a subscription is always this.
    Reset {
        /// The new list.
        items: Vec<T>,
    },
    /// Inserts an item. The indexes of the later items increase by one.
    Insert {
        /// Its position, from 0.
        index: usize,
        /// The new item.
        item: T,
    },
    /// Replaces an item with a newer version of itself.
    Update {
        /// Its position, from 0.
        index: usize,
        /// The new version.
        item: T,
    },
    /// Removes an item. An item that moves is removed and inserted again.
    Remove {
        /// Its position, from 0.
        index: usize,
    },
}

impl<T> Diff<T> {
    /// Applies the step to `list`.
    ///
    /// # Panics
    /// If `list` is not the result of all earlier steps of the subscription.
    pub fn apply(self, list: &mut Vec<T>) {
        match self {
            Diff::Reset { items } => *list = items,
            Diff::Insert { index, item } => list.insert(index, item),
            Diff::Update { index, item } => list[index] = item,
            Diff::Remove { index } => drop(list.remove(index)),
        }
    }
}

/// What has changed in a list since the listener's last update.
#[derive(Debug, Clone, PartialEq)]
pub struct Update<T, S> {
    /// The steps to apply, in order. There are none if only the other fields have changed.
    pub diffs: Vec<Diff<T>>,
    /// The state to show besides the items, such as whether there are older items.
    pub status: S,
    /// Whether items are being fetched from the cluster.
    pub is_loading: bool,
    /// Why the last fetch failed, if it did. The view tries again by itself.
    pub error: Option<String>,
}

#[derive(Debug, PartialEq)]
pub(super) struct Snapshot<T, S> {
    pub(super) items: Vec<T>,
    pub(super) status: S,
    pub(super) is_loading: bool,
    pub(super) error: Option<String>,
}

/// `None` until the view has first read the store.
pub(super) type Latest<T, S> = Option<Arc<Snapshot<T, S>>>;

/// The updates of a list of `T`, each with a status `S`. Drop it to unsubscribe.
#[derive(Debug)]
pub struct Subscription<T, S> {
    latest: watch::Receiver<Latest<T, S>>,
    seen: Latest<T, S>,
    /// Returns an item's key, which stays the same when the item is updated.
    key: fn(&T) -> &str,
}

impl<T: Clone + PartialEq, S: Clone> Subscription<T, S> {
    pub(super) fn new(mut latest: watch::Receiver<Latest<T, S>>, key: fn(&T) -> &str) -> Self {
        latest.mark_changed();
        Subscription { latest, seen: None, key }
    }

    /// Waits until the list differs from what this subscription returned last. The first call returns
    /// what the device has stored, without waiting for the network. Returns `None` once the client
    /// has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<Update<T, S>> {
        let new = self.next_snapshot().await?;
        let diffs = self.seen.as_ref().and_then(|old| diff(&old.items, &new.items, self.key));
        let update = Update {
            diffs: diffs.unwrap_or_else(|| vec![Diff::Reset { items: new.items.clone() }]),
            status: new.status.clone(),
            is_loading: new.is_loading,
            error: new.error.clone(),
        };
        self.seen = Some(new);
        Some(update)
    }

    async fn next_snapshot(&mut self) -> Latest<T, S> {
        loop {
            let is_closed = self.latest.changed().await.is_err();
            let latest = self.latest.borrow_and_update().clone();
            let is_seen =
                |new: &Arc<_>| self.seen.as_ref().is_some_and(|old| Arc::ptr_eq(old, new));
            match latest.filter(|new| !is_seen(new)) {
                None if !is_closed => {}
                latest => return latest,
            }
        }
    }
}

/// The values of something that changes, such as the unread total. Drop it to unsubscribe.
#[derive(Debug)]
pub struct Watcher<S>(Subscription<(), S>);

impl<S: Clone> Watcher<S> {
    pub(super) fn new(latest: watch::Receiver<Latest<(), S>>) -> Self {
        Watcher(Subscription::new(latest, |()| ""))
    }

    /// Returns the current value at the first call, and then waits for each new one. A slow caller
    /// skips values. Returns `None` once the client has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<S> {
        Some(self.0.next().await?.status)
    }
}

/// Returns the steps that turn `old` into `new`, or `None` if that takes too many steps.
fn diff<T: Clone + PartialEq>(old: &[T], new: &[T], key: fn(&T) -> &str) -> Option<Vec<Diff<T>>> {
    let kept: HashSet<&str> = new.iter().map(key).collect();
    let mut diffs = Vec::new();
    let mut current = Vec::new();
    for item in old {
        if kept.contains(key(item)) {
            current.push(item);
        } else {
            diffs.push(Diff::Remove { index: current.len() });
        }
    }
    for (index, item) in new.iter().enumerate() {
        match current[index..].iter().position(|other| key(other) == key(item)) {
            Some(0) if current[index] == item => {}
            Some(0) => diffs.push(Diff::Update { index, item: item.clone() }),
            moved_by => {
                if let Some(distance) = moved_by {
                    current.remove(index + distance);
                    diffs.push(Diff::Remove { index: index + distance });
                }
                current.insert(index, item);
                diffs.push(Diff::Insert { index, item: item.clone() });
            }
        }
        if diffs.len() > DIFFS_MAX {
            return None;
        }
    }
    // Remove the items that are left over at the end. This only happens if several items have the
    // same key.
    diffs.extend((new.len()..current.len()).map(|_| Diff::Remove { index: new.len() }));
    (diffs.len() <= DIFFS_MAX).then_some(diffs)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Item = (String, u8);

    fn key(item: &Item) -> &str {
        &item.0
    }

    fn snapshot(keys: impl IntoIterator<Item = u32>) -> Latest<Item, ()> {
        let items = keys.into_iter().map(|key| (key.to_string(), 0)).collect();
        Some(Arc::new(Snapshot { items, status: (), is_loading: false, error: None }))
    }

    proptest! {
        #[test]
        fn diffs_rebuild_the_new_list(
            mut old in prop::collection::vec(("[a-h]", 0..2_u8), 0..12),
            new in prop::collection::vec(("[a-h]", 0..2_u8), 0..12),
        ) {
            diff(&old, &new, key).unwrap().into_iter().for_each(|diff| diff.apply(&mut old));
            prop_assert_eq!(old, new);
        }
    }

    #[tokio::test]
    async fn slow_listener_skips_states_and_gets_a_reset_if_it_missed_much() {
        let (publisher, latest) = watch::channel(snapshot([1, 2, 3]));
        let mut subscription = Subscription::new(latest, key);
        assert!(matches!(subscription.next().await.unwrap().diffs[..], [Diff::Reset { .. }]));

        publisher.send_replace(snapshot([9, 9, 9]));
        publisher.send_replace(snapshot([3, 1, 2]));
        let moved = [Diff::Remove { index: 2 }, Diff::Insert { index: 0, item: ("3".into(), 0) }];
        assert_eq!(subscription.next().await.unwrap().diffs, moved);

        publisher.send_replace(snapshot(0..1000));
        drop(publisher);
        assert!(matches!(subscription.next().await.unwrap().diffs[..], [Diff::Reset { .. }]));
        assert_eq!(subscription.next().await, None);
    }
}
