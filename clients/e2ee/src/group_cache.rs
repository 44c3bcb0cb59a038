//! Keeps the MLS state of the conversations in use in memory, and loads the others on demand.

use std::cell::{Cell, Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use chat::ConversationId;

use crate::KeysError;
use crate::group_state::MlsGroupState;

/// How many conversations stay in memory, besides those with work in progress.
const IDLE_GROUPS_MAX: usize = 32;

/// The first byte in the name of each marker. A marker is a stored secret that records that one
/// message has been shown to the user.
///
/// A conversation has one marker for each message, so markers are looked up one by one and never
/// loaded together. The names of all other secrets sort before them.
pub const SHOWN_PREFIX: u8 = 0xff;

/// The name and the value of a stored secret.
pub type Secret = (Vec<u8>, Vec<u8>);

/// Gives the keyring read access to the secrets that the driver (the client that uses this crate)
/// has stored.
///
/// The driver gets those secrets from [`Keyring::take_changes`](crate::Keyring::take_changes).
/// Reads must reflect every change that has been taken so far.
pub trait SecretSource: Send {
    /// Returns the conversation's secrets, without those whose name begins with [`SHOWN_PREFIX`].
    ///
    /// # Errors
    /// Any error. The next `take_changes` then fails, and the keyring must be dropped.
    fn load(&self, conversation: ConversationId) -> Result<Vec<Secret>, KeysError>;

    /// Returns whether the conversation has a secret of this name. The keyring uses this to look
    /// for a marker, which is a secret that records that a message has been shown before.
    ///
    /// A driver that cannot read its store synchronously may return false. The driver must then do
    /// the check itself. For each decrypted message, it looks up the names of the message's
    /// markers, and hides the message if any of the markers is stored.
    ///
    /// # Errors
    /// As for [`SecretSource::load`].
    fn contains(&self, conversation: ConversationId, name: &[u8]) -> Result<bool, KeysError>;
}

struct CachedGroup {
    state: MlsGroupState,
    used_at: Cell<u64>,
}

pub(crate) struct GroupCache {
    source: Box<dyn SecretSource>,
    /// How many times the user has signed in again with this key store. The MLS groups of an
    /// earlier sign-in are discarded when they are loaded.
    generation: u64,
    groups: RefCell<BTreeMap<ConversationId, CachedGroup>>,
    /// Conversations whose secrets may have changed since they were last stored.
    dirty: BTreeSet<ConversationId>,
    /// A counter that is incremented on each access. Each group records its value, so that the
    /// least recently used group can be found.
    uses: Cell<u64>,
    /// The error of the first read that failed. After a failed read, callers get an empty group,
    /// which cannot be used to send. No change to that group is ever stored.
    failure: RefCell<Option<KeysError>>,
}

impl GroupCache {
    pub(crate) fn new(source: Box<dyn SecretSource>, generation: u64) -> GroupCache {
        GroupCache {
            source,
            generation,
            groups: RefCell::default(),
            dirty: BTreeSet::new(),
            uses: Cell::new(0),
            failure: RefCell::new(None),
        }
    }

    /// Returns the conversation's state, which is empty if nothing is stored. The caller must drop
    /// the result before it requests another conversation.
    pub(crate) fn get(&self, id: ConversationId) -> Ref<'_, MlsGroupState> {
        if !self.groups.borrow().contains_key(&id) {
            let loaded = self.source.load(id);
            let state = loaded.and_then(|rows| MlsGroupState::restore(id, rows, self.generation));
            let state = self.or_fail(state).unwrap_or_else(|| MlsGroupState::new(id));
            self.groups.borrow_mut().insert(id, CachedGroup { state, used_at: Cell::new(0) });
        }
        self.uses.set(self.uses.get() + 1);
        Ref::map(self.groups.borrow(), |groups| {
            groups[&id].used_at.set(self.uses.get());
            &groups[&id].state
        })
    }

    pub(crate) fn get_mut(&mut self, id: ConversationId) -> &mut MlsGroupState {
        drop(self.get(id));
        self.dirty.insert(id);
        &mut self.groups.get_mut().get_mut(&id).expect("loaded above").state
    }

    /// Whether the store has this secret. Returns true if the store cannot be read.
    pub(crate) fn is_stored(&self, id: ConversationId, name: &[u8]) -> bool {
        self.or_fail(self.source.contains(id, name)).unwrap_or(true)
    }

    fn or_fail<T>(&self, result: Result<T, KeysError>) -> Option<T> {
        result.inspect_err(|error| self.fail(error)).ok()
    }

    fn fail(&self, error: &KeysError) {
        self.failure.borrow_mut().get_or_insert_with(|| error.clone());
    }

    pub(crate) fn loaded(&self) -> Vec<ConversationId> {
        self.groups.borrow().keys().copied().collect()
    }

    /// Returns the conversations that may have changed, and clears the set of dirty conversations.
    pub(crate) fn take_dirty(&mut self) -> Result<BTreeSet<ConversationId>, KeysError> {
        match self.failure.get_mut() {
            Some(error) => Err(error.clone()),
            None => Ok(std::mem::take(&mut self.dirty)),
        }
    }

    /// Like `get_mut`, but marks the conversation as clean. Used while its changes are being
    /// stored.
    pub(crate) fn get_clean(&mut self, id: ConversationId) -> &mut MlsGroupState {
        self.get_mut(id);
        self.dirty.remove(&id);
        &mut self.groups.get_mut().get_mut(&id).expect("loaded above").state
    }

    /// Evicts the least recently used idle groups from memory. Call this only when no group has
    /// unsaved changes.
    pub(crate) fn evict(&mut self, is_busy: impl Fn(ConversationId) -> bool) {
        let groups = self.groups.get_mut();
        if groups.len() <= IDLE_GROUPS_MAX {
            return;
        }
        let idle =
            groups.iter().filter(|(id, it)| !is_busy(**id) && !it.state.has_pending_handshake());
        let idle: BTreeMap<_, _> = idle.map(|(id, it)| (it.used_at.get(), *id)).collect();
        for id in idle.values().rev().skip(IDLE_GROUPS_MAX) {
            groups.remove(id);
        }
    }
}
