//! At the end of a run, records what a replica has stored for a conversation: its changes (such as
//! edits and deletions), and the content of its edited and deleted messages.

use std::collections::{BTreeMap, BTreeSet};

use chat::{Body, Change, ChangeKind, Message, MessagePatch, Seq};
use checkers::{ConversationRef, OpValue};

use crate::run_log::summarize_change;

/// Collects the final changes and message contents of one conversation on one replica.
pub(super) struct FinalChanges {
    location: (ConversationRef, u8),
    /// Messages that were edited or deleted.
    altered: BTreeSet<Seq>,
    patches: BTreeMap<Seq, MessagePatch>,
    pub(super) observations: Vec<OpValue>,
}

impl FinalChanges {
    pub(super) fn new(
        conv: ConversationRef,
        replica: u8,
        changes: &[Change],
        patches: BTreeMap<Seq, MessagePatch>,
    ) -> Self {
        let mut this = Self {
            location: (conv, replica),
            altered: BTreeSet::new(),
            patches,
            observations: Vec::new(),
        };
        for change in changes {
            let Some((seq, kind, hash)) = summarize_change(&change.by, &change.kind) else {
                continue;
            };
            let number = change.number.0;
            this.observations.push(OpValue::FinalChange { conv, replica, number, seq, kind, hash });
            if kind != checkers::ChangeKind::Reacted {
                this.altered.insert(Seq(seq));
            }
        }
        this
    }

    /// Records the final content of the next message in the log, if it was edited or deleted.
    pub(super) fn observe_message(&mut self, message: &Message) {
        let seq = message.seq;
        if !self.altered.contains(&seq) {
            return;
        }
        let client_timestamp = message.body.client_timestamp.clone();
        let is_empty = message.body == Body { client_timestamp, ..Body::default() };
        let original_text = (!is_empty).then(|| message.body.text.clone());
        let text = self.patches.get(&seq).and_then(|patch| patch.text.clone()).or(original_text);
        let content = summarize_change(
            &message.sender,
            &ChangeKind::Edited { seq, text, metadata: Default::default() },
        );
        let (conv, replica) = self.location;
        let hash = content.map_or(0, |(_, _, hash)| hash);
        self.observations.push(OpValue::FinalContent { conv, replica, seq: seq.0, hash });
    }
}
