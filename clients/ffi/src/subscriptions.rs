//! Defines a concrete type for each kind of subscription, since UniFFI has no generic types.
//!
//! Code in the other language pulls each update by calling `next`; the library never calls it back.
//! So no updates queue up here for a slow listener, and an update is never lost when a call is
//! cancelled.

use synod_client::messenger::{
    ConnectionState, Conversation, Diff, Event, Events, ListStatus, Presence, Subscription,
    ThreadStatus, TimelineItem, TimelineStatus, UnreadTotal, Update, Watcher,
};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// Defines an object whose `next` returns the items of a `$source`.
macro_rules! subscription {
    ($name:ident, $source:ty, $item:ty) => {
        /// A subscription. Each language's package turns it into a flow or an asynchronous sequence.
        #[derive(uniffi::Object)]
        pub struct $name {
            source: Mutex<$source>,
            cancelled: CancellationToken,
        }

        impl From<$source> for $name {
            fn from(source: $source) -> Self {
                Self { source: Mutex::new(source), cancelled: CancellationToken::new() }
            }
        }

        #[uniffi::export]
        impl $name {
            /// Waits for the next item. Returns no item after `cancel`, or once the client has
            /// stopped.
            pub async fn next(&self) -> Option<$item> {
                let next = async { self.source.lock().await.next().await };
                self.cancelled.run_until_cancelled(next).await?.map(Into::into)
            }

            /// Ends the subscription. A call to `next` that is waiting returns too.
            pub fn cancel(&self) {
                self.cancelled.cancel();
            }
        }
    };
}

/// Defines [`Diff`] for one type of item.
macro_rules! diff {
    ($name:ident, $item:ty) => {
        /// One step in updating the listener's copy of a list to the current list.
        #[derive(uniffi::Enum)]
        pub enum $name {
            /// Replaces the whole list. The first update is always this.
            Reset { items: Vec<$item> },
            /// Inserts an item at `index`. The indexes of the later items increase by one.
            Insert { index: u32, item: $item },
            /// Replaces an item with a newer version of itself.
            Update { index: u32, item: $item },
            /// Removes an item.
            Remove { index: u32 },
        }

        impl From<Diff<$item>> for $name {
            fn from(diff: Diff<$item>) -> Self {
                match diff {
                    Diff::Reset { items } => Self::Reset { items },
                    Diff::Insert { index, item } => Self::Insert { index: index as u32, item },
                    Diff::Update { index, item } => Self::Update { index: index as u32, item },
                    Diff::Remove { index } => Self::Remove { index: index as u32 },
                }
            }
        }
    };
}

/// Defines [`Update`] for one kind of list.
macro_rules! update {
    ($name:ident, $diff:ty, $item:ty, $status:ty) => {
        /// What has changed in a list since the listener's last update.
        #[derive(uniffi::Record)]
        pub struct $name {
            /// The steps to apply, in order.
            diffs: Vec<$diff>,
            /// The state to show besides the list's items.
            status: $status,
            /// Whether items are being fetched from the cluster.
            is_loading: bool,
            /// Why the last fetch failed, if it did. The client tries again by itself.
            error: Option<String>,
        }

        impl From<Update<$item, $status>> for $name {
            fn from(Update { diffs, status, is_loading, error }: Update<$item, $status>) -> Self {
                Self {
                    diffs: diffs.into_iter().map(Into::into).collect(),
                    status,
                    is_loading,
                    error,
                }
            }
        }
    };
}

diff!(TimelineDiff, TimelineItem);
diff!(ListDiff, Conversation);

update!(TimelineUpdate, TimelineDiff, TimelineItem, TimelineStatus);
update!(ThreadUpdate, TimelineDiff, TimelineItem, ThreadStatus);
update!(ListUpdate, ListDiff, Conversation, ListStatus);

subscription!(TimelineSubscription, Subscription<TimelineItem, TimelineStatus>, TimelineUpdate);
subscription!(ThreadSubscription, Subscription<TimelineItem, ThreadStatus>, ThreadUpdate);
subscription!(ListSubscription, Subscription<Conversation, ListStatus>, ListUpdate);
subscription!(ConnectionWatcher, Watcher<ConnectionState>, ConnectionState);
subscription!(UnreadWatcher, Watcher<UnreadTotal>, UnreadTotal);
subscription!(PresenceWatcher, Watcher<Vec<Presence>>, Vec<Presence>);
subscription!(EventSubscription, Events, Event);
