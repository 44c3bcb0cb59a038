//! Reads a conversation's changes (such as edits and reactions) and message patches (the
//! accumulated changes of one message). The content of each is spread over several rows (decision
//! 0094).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use chat::{Change, ChangeKind, ChangeNumber, ConversationId, MessagePatch, Seq};
use proto::keys::{self, Key};
use proto::row::{self, StoredChange, TextSource};
use store::StoreError;

use super::ShardReader;
use crate::state::load::{self, corrupt_row};

impl ShardReader {
    /// Returns the patches of those messages in `from..=to` that have one. Only worth calling if
    /// the conversation [has patches](chat::ConversationHead::has_patches).
    pub fn patches(
        &self,
        id: ConversationId,
        from: Seq,
        to: Seq,
    ) -> Result<BTreeMap<Seq, MessagePatch>, StoreError> {
        let mut encoded = BTreeMap::<Seq, Vec<u8>>::new();
        for (key, value) in load::scan_all(&*self.tables, keys::patch_range(id, from, to.next()))? {
            match keys::parse(&key).map_err(corrupt_row)? {
                Key::MessagePatch(_, seq) | Key::EditedField(_, seq, _) => {
                    encoded.entry(seq).or_default().extend_from_slice(&value);
                }
                other => return Err(load::unexpected_key(&other)),
            }
        }
        encoded
            .into_iter()
            .map(|(seq, bytes)| Ok((seq, row::decode_patch(&bytes).map_err(corrupt_row)?)))
            .collect()
    }

    /// Returns up to `limit` changes with a number above `after`, in ascending order.
    ///
    /// It reads one extra row for each message that these changes react to, and one for each edit
    /// that left the message's text unchanged.
    pub fn changes(
        &self,
        id: ConversationId,
        after: ChangeNumber,
        limit: usize,
    ) -> Result<Vec<Change>, StoreError> {
        let Some(from) = after.0.checked_add(1).map(ChangeNumber) else { return Ok(Vec::new()) };
        let range = keys::change_range(id, from, ChangeNumber(u64::MAX));
        let mut patches = BTreeMap::new();
        let mut changes = Vec::new();
        for (key, value) in self.first_rows(range, limit)? {
            let (_, number) = keys::decode_change(&key).map_err(corrupt_row)?;
            let StoredChange { mut change, text_source } =
                row::decode_change(id, number, &value).map_err(corrupt_row)?;
            if let ChangeKind::Reacted { seq, .. } = change.kind {
                let patch = match patches.entry(seq) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(vacant) => {
                        let stored = self.read_row(&keys::patch(id, seq), row::decode_patch)?;
                        vacant.insert(stored.unwrap_or_default())
                    }
                };
                let reaction = patch.reaction_set_by(&change).unwrap_or_default().to_owned();
                change.kind = ChangeKind::Reacted { seq, reaction };
            } else if let ChangeKind::Edited { seq, text, .. } = &mut change.kind
                && let Some(source) = text_source
            {
                match self.kept_text(id, *seq, source)? {
                    Some(kept) => *text = Some(kept),
                    None => change.kind.erase(),
                }
            }
            changes.push(change);
        }
        Ok(changes)
    }

    /// Reads the text for an edit that left the text of message `seq` unchanged. Such an edit does
    /// not store the text itself, and `source` names the row that has it. Returns `None` if the
    /// message has just been erased.
    fn kept_text(
        &self,
        id: ConversationId,
        seq: Seq,
        source: TextSource,
    ) -> Result<Option<String>, StoreError> {
        Ok(match source {
            TextSource::Message => {
                let decode = |bytes: &[u8]| row::decode_message(id, seq, bytes);
                let message = self.read_row(&keys::message(id, seq), decode)?;
                message.filter(|it| it.erased.is_none()).map(|it| it.body.text)
            }
            TextSource::Edit(number) => {
                let decode = |bytes: &[u8]| row::decode_change(id, number, bytes);
                match self.read_row(&keys::change(id, number), decode)?.map(|it| it.change.kind) {
                    Some(ChangeKind::Edited { text, .. }) => text,
                    _ => None,
                }
            }
        })
    }
}
