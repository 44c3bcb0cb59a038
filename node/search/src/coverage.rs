//! Tracks for which slots the index of this node is complete.
//!
//! The indexer discards the changes of shards that the node does not serve. A slot is therefore
//! complete only after a scan that started while its shard was served, and only as long as it stays
//! served.

use std::ops::Range;

use chat::SLOTS;

#[derive(Clone, Copy, PartialEq, Eq)]
enum SlotState {
    NotServed,
    Unscanned,
    Scanning,
    Complete,
}

/// The state of every slot in the index.
pub(crate) struct Coverage {
    /// The slots of the served shards when they were last set.
    served: Vec<Range<u16>>,
    /// Indexed by slot.
    states: Vec<SlotState>,
}

impl Default for Coverage {
    fn default() -> Self {
        Self { served: Vec::new(), states: vec![SlotState::NotServed; usize::from(SLOTS)] }
    }
}

impl Coverage {
    /// Sets the slots of the served shards. Returns whether any slot was added or removed, which a
    /// split does not cause.
    pub(crate) fn set_served(&mut self, served: Vec<Range<u16>>) -> bool {
        if served == self.served {
            return false;
        }
        let mut has_changed = false;
        for (slot, state) in (0..SLOTS).zip(&mut self.states) {
            let is_served = served.iter().any(|slots| slots.contains(&slot));
            if is_served == (*state == SlotState::NotServed) {
                *state = if is_served { SlotState::Unscanned } else { SlotState::NotServed };
                has_changed = true;
            }
        }
        self.served = served;
        has_changed
    }

    /// Records that `slots` may have changed without the indexer's knowledge.
    pub(crate) fn invalidate(&mut self, slots: Range<u16>) {
        for (slot, state) in (0..SLOTS).zip(&mut self.states) {
            if slots.contains(&slot) && *state != SlotState::NotServed {
                *state = SlotState::Unscanned;
            }
        }
    }

    /// Records the start of a scan. Returns the slots that are not served, whose documents the scan
    /// must delete.
    pub(crate) fn start_scan(&mut self) -> Vec<Range<u16>> {
        self.advance(SlotState::Unscanned, SlotState::Scanning);
        let mut not_served: Vec<Range<u16>> = Vec::new();
        for (slot, state) in (0..SLOTS).zip(&self.states) {
            match not_served.last_mut() {
                _ if *state != SlotState::NotServed => {}
                Some(slots) if slots.end == slot => slots.end += 1,
                _ => not_served.push(slot..slot + 1),
            }
        }
        not_served
    }

    /// Records that queries see everything that the running scan has found.
    pub(crate) fn finish_scan(&mut self) {
        self.advance(SlotState::Scanning, SlotState::Complete);
    }

    pub(crate) fn is_complete(&self, slot: u16) -> bool {
        self.states.get(usize::from(slot)) == Some(&SlotState::Complete)
    }

    fn advance(&mut self, from: SlotState, to: SlotState) {
        self.states.iter_mut().filter(|state| **state == from).for_each(|state| *state = to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_is_complete_only_if_it_was_served_throughout_a_scan() {
        let mut coverage = Coverage::default();
        assert!(coverage.set_served(vec![0..10, 20..50]));
        assert_eq!(coverage.start_scan(), [10..20, 50..SLOTS]);
        assert!(!coverage.set_served(vec![0..10, 20..30, 30..50]), "a split needs no scan");
        assert!(coverage.set_served(vec![0..20, 30..50]));
        assert!(coverage.set_served(vec![0..20, 20..50]));
        coverage.invalidate(30..40);
        assert!(!coverage.is_complete(0));
        coverage.finish_scan();
        let complete = [0, 10, 20, 30, 40, 50].map(|slot| coverage.is_complete(slot));
        assert_eq!(complete, [true, false, false, false, true, false]);
    }
}
