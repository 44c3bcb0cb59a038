//! Reads of a conversation's rows that are bounded in bytes as well as in rows.
//!
//! A row may have a hundred bytes or several hundred thousand, so a limit on rows alone says little
//! about what a read costs.

use std::collections::BTreeMap;

use chat::{Change, ChangeKind, ChangeNumber, ConversationId, Message, MessagePatch, Seq};
use store::StoreError;

use super::{Direction, MessageRange, load_patches};
use crate::routing::rpc::encoded_len;
use crate::state::ShardReader;

/// The size limit of a page of messages, changes, matches or conversations, as measured by
/// [`message_bytes`]. A page has at least one item, however large.
pub const PAGE_BYTES_MAX: usize = 512 << 10;
/// The maximum number of bytes that a scan may read when it returns only a small result, such as a
/// count.
pub(crate) const SCAN_BYTES_MAX: usize = 4 << 20;
/// How many rows are read at once. A scan therefore reads at most this many rows beyond its size
/// limit.
pub(super) const ROWS_PER_STEP: usize = 16;

/// Returns about how many bytes the content of a message takes in a response.
pub fn message_bytes(message: &Message, patch: Option<&MessagePatch>) -> usize {
    let body = &message.body;
    let texts = body.attachment_uris.iter().chain([&body.text]);
    let texts = texts.chain(patch.and_then(|patch| patch.text.as_ref()));
    stored_bytes(message)
        + patch.map_or(0, MessagePatch::byte_len)
        + texts.map(|text| escape_bytes(text)).sum::<usize>()
}

fn stored_bytes(message: &Message) -> usize {
    let mentions = message.body.mentions.iter().map(|user| user.as_str().len());
    message.body.byte_len() + mentions.sum::<usize>()
}

/// Returns how many bytes JSON escaping adds to `text` (RFC 8259, section 7).
pub fn escape_bytes(text: &str) -> usize {
    let added = |byte| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 1,
        ..b' ' => 5,
        _ => 0,
    };
    text.bytes().map(added).sum()
}

/// Counts the bytes of a page while it is filled.
pub struct PageSize {
    bytes_max: usize,
    /// `None` before the first item.
    bytes: Option<usize>,
}

impl PageSize {
    /// Starts counting an empty page.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes: None }
    }

    /// Adds an item of this size if it still fits, and returns whether it did. The first item
    /// always fits. Once an item has been refused, all later ones are refused too.
    pub fn try_add(&mut self, item_bytes: usize) -> bool {
        let total = self.bytes.unwrap_or(0) + item_bytes;
        self.bytes.replace(total).is_none() || total <= self.bytes_max
    }
}

/// The result of a scan: the first messages of a range, in the range's direction.
#[derive(Default)]
pub struct MessageScan {
    /// The messages that were read.
    pub messages: Vec<Message>,
    /// Filled only by [`Self::read_page`].
    pub patches: BTreeMap<Seq, MessagePatch>,
    /// The scan stopped at its limit on rows or bytes, so the range may have more messages.
    pub is_partial: bool,
}

impl MessageScan {
    /// Reads up to `bytes_max` stored bytes of `range`, without patches.
    pub fn read(
        replica: &ShardReader,
        id: ConversationId,
        range: MessageRange,
        bytes_max: usize,
    ) -> Result<Self, StoreError> {
        Self::read_with(replica, id, range, false, bytes_max, |it, _| stored_bytes(it))
    }

    /// Reads messages of `range` with their patches (edits, deletions and reactions), until they
    /// would take `bytes_max` bytes in a response.
    ///
    /// `has_patches` says whether the conversation has any patches. The caller takes it from the
    /// conversation's head.
    pub fn read_page(
        replica: &ShardReader,
        id: ConversationId,
        range: MessageRange,
        has_patches: bool,
        bytes_max: usize,
    ) -> Result<Self, StoreError> {
        Self::read_with(replica, id, range, has_patches, bytes_max, message_bytes)
    }

    fn read_with(
        replica: &ShardReader,
        id: ConversationId,
        mut range: MessageRange,
        has_patches: bool,
        bytes_max: usize,
        measure: fn(&Message, Option<&MessagePatch>) -> usize,
    ) -> Result<Self, StoreError> {
        let mut scan = Self::default();
        let mut size = PageSize::new(bytes_max);
        'scan: while scan.messages.len() < range.limit {
            let limit = ROWS_PER_STEP.min(range.limit - scan.messages.len());
            let step = replica.messages(id, MessageRange { limit, ..range })?;
            let is_last_step = step.len() < limit;
            // A gap means that messages have expired since the last step. Stop here, because a page
            // must not skip any message.
            if let Some((last, next)) = scan.messages.last().zip(step.first())
                && last.seq.0.abs_diff(next.seq.0) > 1
            {
                break;
            }
            let mut patches = load_patches(replica, id, has_patches, &step)?;
            for message in step {
                let patch = patches.remove(&message.seq);
                if !size.try_add(measure(&message, patch.as_ref())) {
                    break 'scan;
                }
                skip_past(&mut range, message.seq);
                scan.patches.extend(patch.map(|patch| (message.seq, patch)));
                scan.messages.push(message);
            }
            if is_last_step {
                return Ok(scan);
            }
        }
        Ok(Self { is_partial: true, ..scan })
    }
}

/// Returns the first message of `range` that satisfies `is_match`. It gives up after reading
/// `SCAN_BYTES_MAX` bytes.
pub fn find_message(
    replica: &ShardReader,
    id: ConversationId,
    mut range: MessageRange,
    mut is_match: impl FnMut(&Message) -> bool,
) -> Result<Option<Message>, StoreError> {
    let mut bytes = 0;
    while range.limit > 0 && bytes < SCAN_BYTES_MAX {
        let limit = ROWS_PER_STEP.min(range.limit);
        let step = replica.messages(id, MessageRange { limit, ..range })?;
        range.limit = if step.len() < limit { 0 } else { range.limit - limit };
        for message in step {
            if is_match(&message) {
                return Ok(Some(message));
            }
            bytes += stored_bytes(&message);
            skip_past(&mut range, message.seq);
        }
    }
    Ok(None)
}

fn skip_past(range: &mut MessageRange, seq: Seq) {
    match range.direction {
        Direction::OldestFirst => range.after = seq,
        Direction::NewestFirst => range.before = Some(seq),
    }
}

/// Returns up to `limit` changes with a number above `after`, within [`PAGE_BYTES_MAX`].
pub fn read_change_page(
    replica: &ShardReader,
    id: ConversationId,
    after: ChangeNumber,
    limit: usize,
) -> Result<Vec<Change>, StoreError> {
    let mut page = Vec::<Change>::new();
    let mut size = PageSize::new(PAGE_BYTES_MAX);
    while page.len() < limit {
        let count = page.len();
        let wanted = ROWS_PER_STEP.min(limit - page.len());
        let step = replica.changes(id, page.last().map_or(after, |last| last.number), wanted)?;
        page.extend(step.into_iter().take_while(|change| size.try_add(change_bytes(change))));
        if page.len() < count + wanted {
            break;
        }
    }
    Ok(page)
}

fn change_bytes(change: &Change) -> usize {
    let escapes = match &change.kind {
        ChangeKind::Edited { text: Some(text), .. } => escape_bytes(text),
        _ => 0,
    };
    encoded_len(change) + escapes
}
