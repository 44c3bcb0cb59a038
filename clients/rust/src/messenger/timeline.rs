//! The messages of a conversation as a screen shows them.
//!
//! A timeline is a window on the store: it holds the newest stored messages before some seq. Seqs
//! are consecutive, so the window can tell which messages are missing. Suppose that the store has
//! messages 1 to 20 and message 900, because a node has skipped those in between. A window of 50
//! messages first shows 1 to 20, a gap, and 900. It then fetches the page before 900, and shows 851
//! to 900.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use chat::Seq;
use tokio::time::Instant;

use super::conversation::read_row;
use super::history::{self, PAGE_MAX, StoredMessages};
use super::peer::{Address, parse_seq};
use super::shared::{Scope, Shared};
use super::view::{Edit, Fetch, Reading, View, ViewHandle};
use super::{
    Conversation, Message, Messenger, Peer, PendingMessage, Result, Subscription, SynodError,
    UserDevice, list,
};
use crate::store::Store;
use crate::{MessagePage, NewDevice};

/// The most messages in a window. Loading more at one end drops some at the other.
const MESSAGES_MAX: u64 = 1000;
/// The most partial messages that are shown.
const PARTIALS_MAX: usize = 8;
/// How often a timeline with disappearing messages asks the cluster which messages have expired,
/// while the application is in the foreground.
///
/// It must poll because no frame announces an expiry.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The delay before a page is fetched for the second time in a row. A page is fetched again if the
/// store did not keep its messages.
const REFETCH_DELAY: Duration = Duration::from_secs(1);

/// One row of a timeline or a thread.
#[derive(Debug, Clone, PartialEq)]
pub struct TimelineItem {
    /// Identifies the row. The row of this user's outgoing message keeps its id once the cluster
    /// has stored the message.
    pub id: String,
    /// What the row shows.
    pub content: ItemContent,
}

/// What a row of a timeline shows.
#[expect(clippy::large_enum_variant, reason = "nearly all rows are stored messages")]
#[derive(Debug, Clone, PartialEq)]
pub enum ItemContent {
    /// A message that the cluster has stored.
    Stored {
        /// The message.
        message: Message,
    },
    /// One of this user's messages that is waiting to be sent, or was refused.
    Outgoing {
        /// The message.
        message: PendingMessage,
    },
    /// A message that is still being written, such as the answer of an assistant.
    Partial {
        /// Who is writing it.
        sender: String,
        /// The id to pass to `Messages::stop_stream`.
        message_id: String,
        /// The text so far.
        text: String,
    },
    /// Devices have joined an encrypted conversation, and can read it from here on.
    NewDevices {
        /// The position of this notice in the conversation.
        seq: u64,
        /// When they joined, in Unix milliseconds.
        at_ms: u64,
        /// The devices.
        devices: Vec<UserDevice>,
    },
    /// Messages that this device does not have. They are fetched as soon as a node can be reached.
    Gap {
        /// How many are missing, at most.
        count: u64,
    },
}

/// The state of a timeline that an application shows besides the rows.
#[derive(Debug, Clone, PartialEq)]
pub struct TimelineStatus {
    /// The conversation, for the header of the screen.
    pub conversation: Conversation,
    /// Whether `load_older` may add messages.
    pub has_older: bool,
    /// Whether the timeline ends before the conversation's newest message. If so, new messages do
    /// not appear in it.
    pub has_newer: bool,
    /// The ids of the users who are typing.
    pub typing: Vec<String>,
}

/// The messages of a conversation, oldest first, kept up to date. It has up to 1,000 of them. Drop it
/// when it is no longer on screen.
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(messenger: Messenger) -> Result<()> {
/// let bob = Peer::user("bob");
/// let timeline = messenger.timeline(&bob, 50)?;
/// let (mut updates, mut items) = (timeline.subscribe(), Vec::new());
/// timeline.load_older().await?; // when the user scrolls up
/// while let Some(update) = updates.next().await {
///     update.diffs.into_iter().for_each(|diff| diff.apply(&mut items));
///     if let Some(TimelineItem { content: ItemContent::Stored { message }, .. }) = items.last() {
///         messenger.conversations().mark_read(&bob, message.seq).await?;
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Timeline(ViewHandle<TimelineView>);

impl Messenger {
    /// Returns the timeline of a conversation. It starts with the newest `page_size` messages, and
    /// each further page that is loaded has the same size. `page_size` must be from 1 to 500.
    pub fn timeline(&self, peer: &Peer, page_size: u32) -> Result<Timeline> {
        let page_size = u64::from(page_size);
        if !(1..=MESSAGES_MAX / 2).contains(&page_size) {
            return Err(SynodError::invalid(
                "page_size",
                format!("must be from 1 to {}", MESSAGES_MAX / 2),
            ));
        }
        let view = TimelineView {
            address: self.shared.address(peer)?,
            page_size,
            window: Window { before: None, count: page_size, anchor: None },
            shown: (0, 0),
            cluster_last: 0,
            absent: Vec::new(),
            checked_at: None,
            generation: 0,
            last_fetch: None,
            _registered: self.shared.list.lock().views.clone(),
        };
        Ok(Timeline(ViewHandle::spawn(&self.shared, view)))
    }
}

/// Each method that moves the window returns when the subscriptions can see the result.
///
/// If a method needs messages from the cluster while the client is offline, the timeline shows what
/// is stored, and the method fails with [`SynodError::Unavailable`]. The missing messages are added
/// when a node can be reached.
impl Timeline {
    /// Subscribes to the timeline. The subscription first yields the current rows, and then each
    /// change to them.
    pub fn subscribe(&self) -> Subscription<TimelineItem, TimelineStatus> {
        Subscription::new(self.0.latest.clone(), |item| &item.id)
    }

    /// Adds a page of older messages.
    pub async fn load_older(&self) -> Result<()> {
        self.0
            .edit(|view| {
                let (count, last) = (view.shown.0 + view.page_size, view.shown.1);
                let excess = count.saturating_sub(MESSAGES_MAX);
                let before = if excess > 0 {
                    Some((last + 1).saturating_sub(excess))
                } else {
                    view.window.before
                };
                view.window = Window { before, count: count - excess, anchor: None };
            })
            .await
    }

    /// Adds a page of newer messages, after a jump or a long scroll into the past.
    pub async fn load_newer(&self) -> Result<()> {
        self.0
            .edit(|view| {
                if let Some(before) = view.window.before {
                    let count = (view.shown.0 + view.page_size).min(MESSAGES_MAX);
                    view.window =
                        Window { before: Some(before + view.page_size), count, anchor: None };
                }
            })
            .await
    }

    /// Replaces the rows with a page that has the message `seq` in its middle.
    pub async fn jump_to(&self, seq: u64) -> Result<()> {
        parse_seq("seq", seq)?;
        self.0
            .edit(move |view| {
                let before = Some(seq + view.page_size / 2 + 1);
                view.window = Window { before, count: view.page_size, anchor: None };
            })
            .await
    }

    /// Replaces the rows with the newest page.
    pub async fn jump_to_end(&self) -> Result<()> {
        self.0
            .edit(|view| view.window = Window { before: None, count: view.page_size, anchor: None })
            .await
    }
}

/// Which stored messages a timeline shows.
struct Window {
    /// The window ends before this seq. If `None`, it follows the end of the conversation.
    before: Option<u64>,
    /// The minimum number of messages in the window, if the conversation has that many.
    count: u64,
    /// The window's first seq. It is set once all of the window's messages are loaded, so that new
    /// messages extend the window instead of pushing old ones out.
    anchor: Option<u64>,
}

struct TimelineView {
    address: Address,
    page_size: u64,
    window: Window,
    /// The number of messages that the window had when it was last read, and the seq of the last of
    /// them.
    shown: (u64, u64),
    /// The conversation's last seq, as a node last reported it.
    cluster_last: u64,
    /// The seqs that the cluster does not show this user, such as those from before they joined.
    absent: Vec<RangeInclusive<u64>>,
    /// When the cluster was last asked for the conversation's last seq. `None` if the cluster must
    /// be asked again.
    checked_at: Option<Instant>,
    /// Incremented whenever the conversation's last seq must be fetched again, for example after a
    /// reconnect. A fetch that started before the latest increment does not set `checked_at`.
    generation: u64,
    /// The seq before which the last fetch asked for a page of messages.
    last_fetch: Option<u64>,
    _registered: super::list::ViewCount,
}

impl TimelineView {
    /// Returns the range of seqs to fetch between `after` and `before`, both exclusive.
    ///
    /// The seqs in `absent` are not worth fetching, because the cluster does not show them to this
    /// user. If they divide the interval into several ranges, the newest range is returned.
    fn missing_between(&self, after: u64, before: u64) -> Option<RangeInclusive<u64>> {
        let mut last = before.checked_sub(1)?;
        while let Some(range) = self.absent.iter().find(|range| range.contains(&last)) {
            last = range.start().checked_sub(1)?;
        }
        let floor = self
            .absent
            .iter()
            .map(|range| *range.end())
            .filter(|end| *end < last)
            .fold(after, u64::max);
        (last > floor).then(|| floor + 1..=last)
    }

    /// Updates `cluster_last` and `absent` from a fetched `page`. The page was requested to end
    /// just before the seq `before`.
    fn on_page(&mut self, before: u64, page: &MessagePage) {
        self.cluster_last = page.last_seq.0;
        let first = page.messages.last().map_or(0, |message| message.seq).saturating_add(1);
        let ranges = [first..=before.saturating_sub(1).min(page.last_seq.0), 1..=page.expired.0];
        for range in ranges.into_iter().filter(|range| !range.is_empty()) {
            self.absent.retain(|old| old.start() != range.start());
            self.absent.push(range);
        }
    }

    /// Returns a fetch that finds the conversation's current end, by requesting its last `limit`
    /// messages and its list entry. If the store has no messages, the caller passes a whole page as
    /// `limit`.
    fn check_end(&self, shared: &Arc<Shared>, limit: u64) -> Fetch<Self> {
        let (shared, address, generation) = (shared.clone(), self.address.clone(), self.generation);
        Box::pin(async move {
            let (shared, address) = (&shared, &address);
            let page = shared.with_client(|client| async move {
                let limit = limit.min(PAGE_MAX.into()) as u32;
                let page = history::fetch_before(&client, address, u64::MAX, limit);
                // Ignore a failure to fetch the list entry. The conversation's header can be shown
                // without it, and the conversation list's background task tries again.
                tokio::join!(page, list::fetch_entry(shared, &client, address.id)).0
            });
            let page = page.await?;
            Ok(Box::new(move |view: &mut Self| {
                view.on_page(u64::MAX, &page);
                view.checked_at = (view.generation == generation).then(Instant::now);
            }) as Edit<Self>)
        })
    }

    fn fetch_page(
        &self,
        shared: &Arc<Shared>,
        missing: &RangeInclusive<u64>,
        limit: u64,
    ) -> Fetch<Self> {
        let (shared, address, before) =
            (shared.clone(), self.address.clone(), missing.end().saturating_add(1));
        let limit = (before - missing.start()).min(limit).clamp(1, PAGE_MAX.into()) as u32;
        let is_repeated = self.last_fetch == Some(before);
        Box::pin(async move {
            if is_repeated {
                tokio::time::sleep(REFETCH_DELAY).await;
            }
            let page = shared.with_client(|client| async move {
                history::fetch_before(&client, &address, before, limit).await
            });
            let page = page.await?;
            Ok(Box::new(move |view: &mut Self| {
                view.on_page(before, &page);
                view.last_fetch = Some(before);
            }) as Edit<Self>)
        })
    }

    /// Reads the window. `last_seq` is the end of the conversation.
    async fn read_window(
        &mut self,
        shared: &Shared,
        last_seq: u64,
        gone_up_to: u64,
    ) -> Result<StoredMessages> {
        let window = &mut self.window;
        // If the user jumped to a seq beyond the end of the conversation, make the window follow
        // the end instead. Do this only after the cluster has answered, because until then
        // `last_seq` may not be the real end.
        window.before.take_if(|before| *before > last_seq && self.checked_at.is_some());
        let span = window
            .anchor
            .map_or(0, |first| window.before.unwrap_or(last_seq + 1).saturating_sub(first));
        let (id, before) = (self.address.id, window.before.map(Seq));
        let limit = window.count.max(span).min(MESSAGES_MAX) as usize;
        let select =
            move |store: &mut dyn Store| Ok(vec![crate::timeline::page(store, id, before, limit)?]);
        let mut stored = StoredMessages::read(shared, &shared.client()?, id, select).await?;
        // Drop the messages that precede the window. `span` is a count of seqs, including hidden
        // and missing ones, so the query may have returned more messages than the window covers.
        let counted = stored
            .frames
            .iter()
            .rev()
            .filter(|it| !crate::EncryptionStatus::is_edit_or_reaction(it));
        let first = counted.map(|message| message.seq).nth(window.count as usize - 1).unwrap_or(0);
        let first = window.anchor.map_or(first, |anchor| anchor.min(first));
        stored.frames.retain(|message| message.seq >= first && message.seq > gone_up_to);
        Ok(stored)
    }
}

impl View for TimelineView {
    type Item = TimelineItem;
    type Status = TimelineStatus;

    fn note(&mut self, scope: Scope) -> bool {
        if scope == Scope::Connection || scope == Scope::Outdated(self.address.id) {
            self.generation += 1;
            (self.checked_at, self.last_fetch) = (None, None);
        }
        if scope == Scope::Outdated(self.address.id) {
            // Forget what is known about the conversation's seqs. Its history may have been
            // rewritten, or the user may have joined again.
            (self.cluster_last, self.absent) = (0, Vec::new());
        }
        scope.concerns(self.address.id)
    }

    async fn read(&mut self, shared: &Arc<Shared>) -> Result<Reading<Self>> {
        let client = shared.client()?;
        let row = read_row(shared, &client, &self.address).await?;
        // Once a node has reported the conversation's last seq, use that instead of the one in the
        // list entry. The entry may date from before the cluster was restored from a backup.
        let known_last = if self.checked_at.is_some() {
            self.cluster_last
        } else {
            row.conversation.last_seq.max(self.cluster_last)
        };
        let stored = self
            .read_window(shared, row.conversation.last_seq.max(known_last), row.gone_up_to)
            .await?;
        let end = self.window.before.unwrap_or(u64::MAX).min(known_last.saturating_add(1));
        let device = client.credentials().device.0;
        let mut items = Vec::new();
        let mut newest_gap = None;
        for (index, message) in stored.frames.iter().enumerate() {
            items.extend(stored_item(
                shared,
                &self.address,
                &stored,
                message,
                &row.conversation,
                device,
            ));
            let next = stored.frames.get(index + 1).map_or(end, |next| next.seq);
            if let Some(missing) = self.missing_between(message.seq, next) {
                let content = ItemContent::Gap { count: missing.end() - missing.start() + 1 };
                items.push(TimelineItem { id: format!("gap/{}", message.seq), content });
                newest_gap = Some(missing);
            }
        }
        count_replies(&mut items);
        let first = stored.frames.first().map_or(end, |message| message.seq);
        let older = self.missing_between(row.gone_up_to, first);
        let count = stored
            .frames
            .iter()
            .filter(|it| !crate::EncryptionStatus::is_edit_or_reaction(it))
            .count() as u64;
        self.shown = (count, stored.frames.last().map_or(0, |message| message.seq));
        let lacking = self.window.count.saturating_sub(count);
        self.window.anchor = (newest_gap.is_none() && count > 0).then_some(first);
        let has_expiry = row.conversation.retention_seconds.is_some() && !shared.is_in_background();
        let check_at = self.checked_at.filter(|_| has_expiry).map(|at| at + EXPIRY_CHECK_INTERVAL);
        let fetch = match (newest_gap, &older) {
            _ if self.checked_at.is_none() || check_at.is_some_and(|at| at <= Instant::now()) => {
                Some(self.check_end(
                    shared,
                    if count == 0 && self.window.before.is_none() { lacking } else { 1 },
                ))
            }
            (Some(gap), _) => Some(self.fetch_page(shared, &gap, self.window.count)),
            (None, Some(older)) if lacking > 0 => {
                Some(self.fetch_page(shared, older, lacking.max(self.page_size)))
            }
            (None, _) => None,
        };
        let has_newer = self
            .window
            .before
            .is_some_and(|before| before <= row.conversation.last_seq.max(known_last));
        let live = shared.activity.lock().live_items(self.address.id);
        let status = TimelineStatus {
            conversation: row.conversation,
            has_older: older.is_some(),
            has_newer,
            typing: live.typists,
        };
        add_unsent(&mut items, stored.pending, &status);
        // Hide a partial message whose finished message is already stored. A partial message can
        // arrive after the finished one.
        let is_unfinished = |it: &proto::frames::Partial| {
            !has_newer
                && !stored
                    .frames
                    .iter()
                    .any(|sent| sent.sender == it.user && sent.message_id == it.message_id)
        };
        let partials = Vec::from_iter(live.partials.into_iter().filter(is_unfinished));
        for partial in partials.iter().skip(partials.len().saturating_sub(PARTIALS_MAX)).cloned() {
            let id = format!("partial/{}/{}", partial.user, partial.message_id);
            let content = ItemContent::Partial {
                sender: partial.user,
                message_id: partial.message_id,
                text: partial.text,
            };
            items.push(TimelineItem { id, content });
        }
        let expires_at =
            live.expires_at.into_iter().chain(check_at.filter(|at| *at > Instant::now())).min();
        Ok(Reading { items, status, fetch, expires_at })
    }
}

/// Returns the timeline row for a stored message, or `None` if the message is not shown. `device`
/// is this device's id.
pub(super) fn stored_item(
    shared: &Shared,
    address: &Address,
    stored: &StoredMessages,
    message: &proto::frames::Message,
    conversation: &Conversation,
    device: u64,
) -> Option<TimelineItem> {
    let devices =
        Vec::from_iter(NewDevice::announced_by(message).into_iter().map(UserDevice::from));
    let content = if devices.is_empty() {
        ItemContent::Stored {
            message: stored.present(shared, address, message, &conversation.pinned_messages)?,
        }
    } else {
        ItemContent::NewDevices { seq: message.seq, at_ms: message.at_ms, devices }
    };
    let is_from_here = message.device == device && message.sender == shared.user.as_str();
    let id = if is_from_here { own_id(&message.message_id) } else { message.seq.to_string() };
    Some(TimelineItem { id, content })
}

pub(super) fn outgoing_item(message: PendingMessage) -> TimelineItem {
    TimelineItem { id: own_id(&message.message_id), content: ItemContent::Outgoing { message } }
}

fn own_id(message_id: &str) -> String {
    format!("own/{message_id}")
}

/// Raises each message's reply count to at least the number of its replies in the window.
///
/// A stored count may be too low: it dates from when the message was fetched, and the cluster
/// cannot count encrypted replies.
fn count_replies(items: &mut [TimelineItem]) {
    let mut counts = std::collections::BTreeMap::<u64, u64>::new();
    for item in items.iter_mut().rev() {
        let ItemContent::Stored { message } = &mut item.content else { continue };
        message.reply_count = message.reply_count.max(counts.remove(&message.seq).unwrap_or(0));
        if let Some(root) = message.thread.filter(|_| !message.is_deleted) {
            *counts.entry(root).or_default() += 1;
        }
    }
}

/// Adds the unsent messages to `items`.
///
/// A message that is still waiting to be sent goes at the end. A refused message is placed among
/// the stored messages, by the time at which it was written. In both cases, the message is left out
/// if its place is outside the loaded part of the timeline.
fn add_unsent(items: &mut Vec<TimelineItem>, unsent: Vec<PendingMessage>, status: &TimelineStatus) {
    for message in unsent {
        let is_later = |item: &TimelineItem| matches!(&item.content, ItemContent::Stored { message: other } if other.sent_at_ms > message.written_at_ms);
        let has_place = message.failure.is_some() && message.written_at_ms > 0;
        match items.iter().position(is_later).filter(|_| has_place) {
            Some(0) if status.has_older => {}
            Some(index) => items.insert(index, outgoing_item(message)),
            None if status.has_newer => {}
            None => items.push(outgoing_item(message)),
        }
    }
}
