//! SQLite [`Store`] implementation: one database per device.
//!
//! The database runs in WAL mode, so a commit is one append. Only durable commits fsync
//! (`synchronous = FULL`), which also makes all earlier commits durable.
//!
//! One client at a time may write. It holds a lock on a second file, whose name ends in `-lock`, so
//! that another process can still read the database itself; see [`snapshot`]. The lock is released
//! when the process exits. Other libraries can have tables in the same file through [`SqliteStore::connection`].

mod migration;
mod read;
pub(super) mod snapshot;
mod write;

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use chat::{CanonicalId, ConversationId, InstallationId, Seq};
use proto::frames;
use rusqlite::{Connection, ErrorCode, TransactionBehavior};

use super::{
    ChainHead, CommitMode, ConversationProgress, KeyBackupMark, OutboxMessage, Record,
    RefusedMessage, STORED_MESSAGES_MAX, Store, StoreError, StoreOwner, StoredConversation,
    StoredPage, StoredSecret, StoredState,
};

/// The `application_id` that marks a file as a store of this client: "Synd".
const APPLICATION_ID: u32 = 0x5379_6e64;
/// Stored as `user_version`. It also covers the format of the stored MLS state.
const SCHEMA_VERSION: u32 = 6;
/// Messages written between checks of the size limit. Each check scans an index.
const MESSAGES_PER_EVICTION_CHECK: u64 = 1000;
/// How long a reading process and the writer may wait for each other. They only block each other
/// briefly, while one of them sets up or removes the write-ahead log.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);

/// A [`Store`] in a SQLite file.
#[derive(Debug)]
pub struct SqliteStore {
    connection: Connection,
    owner: Option<StoreOwner>,
    commit_mode: Option<CommitMode>,
    messages_max: u64,
    messages_since_eviction_check: u64,
    /// Holds the lock that keeps other writers out. This field is declared last, so that the
    /// database is closed before the lock is released.
    _writer_lock: Connection,
}

impl SqliteStore {
    /// Opens the store at `path`, creating it if needed. Only its owner can read a new store.
    ///
    /// # Errors
    /// - [`StoreError::InUse`] if another process has it open.
    /// - [`StoreError::UnsupportedVersion`] or [`StoreError::NotAStore`] if this client cannot use
    ///   the file, which is left unchanged.
    /// - [`StoreError::Failed`] on an I/O error.
    pub fn open(path: &Path) -> Result<SqliteStore, StoreError> {
        create_private_file(path);
        let writer_lock = lock_writer(path)?;
        let connection = Connection::open(path).map_err(store_error)?;
        connection.busy_timeout(BUSY_TIMEOUT).map_err(store_error)?;
        // Overwrite deleted keys instead of leaving them in free pages.
        connection.pragma_update(None, "secure_delete", "ON").map_err(store_error)?;
        let application_id: u32 = connection
            .query_row("PRAGMA application_id", [], |row| row.get(0))
            .map_err(store_error)?;
        let objects: u64 = connection
            .query_row("SELECT COUNT(*) FROM sqlite_schema", [], |row| row.get(0))
            .map_err(store_error)?;
        if application_id != APPLICATION_ID && (application_id != 0 || objects != 0) {
            return Err(StoreError::NotAStore);
        }
        let version: u32 = connection
            .query_row("PRAGMA user_version", [], |row| row.get(0))
            .map_err(store_error)?;
        if version != 0 && !migration::is_supported(version) {
            return Err(StoreError::UnsupportedVersion {
                found: version,
                supported: SCHEMA_VERSION,
            });
        }
        let mode: String = connection
            .query_row("PRAGMA journal_mode = WAL", [], |row| row.get(0))
            .map_err(store_error)?;
        if mode != "wal" {
            return Err(StoreError::Failed(format!(
                "cannot enable WAL mode: the journal mode is `{mode}`"
            )));
        }
        let mut store = SqliteStore {
            connection,
            owner: None,
            commit_mode: None,
            messages_max: STORED_MESSAGES_MAX,
            messages_since_eviction_check: MESSAGES_PER_EVICTION_CHECK,
            _writer_lock: writer_lock,
        };
        store.initialize(version, path)?;
        Ok(store)
    }

    /// Sets the limit on stored messages over all conversations. The default is
    /// [`STORED_MESSAGES_MAX`].
    #[must_use]
    pub fn with_messages_max(mut self, messages_max: u64) -> SqliteStore {
        self.messages_max = messages_max;
        self
    }

    /// Returns the id for [`Config::installation_id`](crate::Config::installation_id). The first call
    /// chooses it at random, and it lasts as long as the file.
    ///
    /// # Errors
    /// [`StoreError::Failed`] on an I/O error.
    pub fn installation_id(&mut self) -> Result<InstallationId, StoreError> {
        self.set_commit_mode(CommitMode::Durable)?;
        let create = "CREATE TABLE IF NOT EXISTS installation AS SELECT ?1 AS id";
        let random = InstallationId::from_random(crate::entropy::random_bytes());
        self.connection.execute(create, [random.as_str()]).map_err(store_error)?;
        let stored: String = self
            .connection
            .query_row("SELECT id FROM installation", [], |row| row.get(0))
            .map_err(store_error)?;
        InstallationId::parse(&stored)
            .map_err(|error| StoreError::Failed(format!("the stored installation id {error}")))
    }

    /// Returns the database connection, for the application's own tables. Finish any transaction on
    /// it before calling the store again.
    pub fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    /// Empties the store so that another user can use it, in one transaction.
    ///
    /// This deletes the previous user's identity, verifications and unsent messages, so check
    /// [`Store::pending`] first. Call [`Store::load`] afterwards.
    ///
    /// Does nothing if `owner` is a device of the same user. In that case `load` hands the store
    /// over to the new device.
    ///
    /// # Errors
    /// [`StoreError::OtherAccount`] if the store holds decrypted messages, because no node can
    /// supply their plaintext again. [`StoreError::Failed`] or [`StoreError::Corrupt`] if the
    /// database fails.
    pub fn transfer_to(&mut self, owner: &StoreOwner) -> Result<(), StoreError> {
        let stored_owner = read::owner(&self.connection)?;
        let Some(previous) = stored_owner.filter(|previous| previous.user != owner.user) else {
            return Ok(());
        };
        self.set_commit_mode(CommitMode::Durable)?;
        let behavior = TransactionBehavior::Immediate;
        let transaction =
            self.connection.transaction_with_behavior(behavior).map_err(store_error)?;
        if write::retain_decrypted(&transaction)? {
            let requested = owner.user.clone();
            return Err(StoreError::OtherAccount { owner: previous.user, requested });
        }
        transaction.execute_batch(include_str!("sqlite/transfer.sql")).map_err(store_error)?;
        write::insert_owner(&transaction, owner).map_err(store_error)?;
        transaction.commit().map_err(store_error)?;
        self.owner = None;
        Ok(())
    }

    /// Hands the store over to a new device of the same user, in one transaction.
    fn adopt(&mut self, previous: &StoreOwner, owner: &StoreOwner) -> Result<(), StoreError> {
        let records = read::stored_state(&self.connection)?.adoption_records(previous.device);
        self.set_commit_mode(CommitMode::Durable)?;
        let behavior = TransactionBehavior::Immediate;
        let transaction =
            self.connection.transaction_with_behavior(behavior).map_err(store_error)?;
        for record in &records {
            write::apply_record(&transaction, previous, record)?;
        }
        write::update_device(&transaction, owner).map_err(store_error)?;
        transaction.commit().map_err(store_error)
    }

    /// Creates the schema of a new file, whose `version` is 0, and brings any file up to date.
    fn initialize(&mut self, version: u32, path: &Path) -> Result<(), StoreError> {
        self.set_commit_mode(CommitMode::Durable)?;
        let behavior = TransactionBehavior::Immediate;
        let transaction =
            self.connection.transaction_with_behavior(behavior).map_err(store_error)?;
        if version == 0 {
            transaction.execute_batch(include_str!("sqlite/schema.sql")).map_err(store_error)?;
            transaction
                .pragma_update(None, "application_id", APPLICATION_ID)
                .map_err(store_error)?;
        }
        migration::upgrade(&transaction).map_err(store_error)?;
        transaction.commit().map_err(store_error)?;
        // A new file is durable only after its directory has been fsynced.
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        let dir = File::open(dir.unwrap_or(Path::new(".")));
        dir.and_then(|dir| dir.sync_all()).map_err(|e| StoreError::Failed(e.to_string()))
    }

    fn set_commit_mode(&mut self, mode: CommitMode) -> Result<(), StoreError> {
        if self.commit_mode == Some(mode) {
            return Ok(());
        }
        let synchronous = match mode {
            CommitMode::Buffered => "NORMAL",
            CommitMode::Durable => "FULL",
        };
        self.connection.pragma_update(None, "synchronous", synchronous).map_err(store_error)?;
        self.commit_mode = Some(mode);
        Ok(())
    }

    fn owner(&self) -> Result<StoreOwner, StoreError> {
        self.owner
            .clone()
            .ok_or_else(|| StoreError::Failed("the store has not been loaded".to_owned()))
    }
}

impl Store for SqliteStore {
    fn load(&mut self, owner: &StoreOwner) -> Result<StoredState, StoreError> {
        match read::owner(&self.connection)? {
            Some(stored_owner) => {
                super::check_user(&stored_owner, owner)?;
                if stored_owner.device != owner.device {
                    self.adopt(&stored_owner, owner)?;
                }
            }
            None => {
                self.set_commit_mode(CommitMode::Durable)?;
                write::insert_owner(&self.connection, owner).map_err(store_error)?;
            }
        }
        self.owner = Some(owner.clone());
        read::stored_state(&self.connection)
    }

    fn commit(
        &mut self,
        records: &[Record],
        mode: CommitMode,
    ) -> Result<Vec<ConversationId>, StoreError> {
        let owner = self.owner()?;
        self.set_commit_mode(mode)?;
        let behavior = TransactionBehavior::Immediate;
        let transaction =
            self.connection.transaction_with_behavior(behavior).map_err(store_error)?;
        let mut conflicts = Vec::new();
        for record in records {
            conflicts.extend(write::apply_record(&transaction, &owner, record)?);
            self.messages_since_eviction_check += u64::from(matches!(record, Record::Message(_)));
        }
        if self.messages_since_eviction_check >= MESSAGES_PER_EVICTION_CHECK {
            self.messages_since_eviction_check = 0;
            write::evict_oldest(&transaction, self.messages_max).map_err(store_error)?;
        }
        if mode == CommitMode::Durable {
            // Make sure that the transaction writes something. SQLite does not fsync an empty
            // transaction, which would leave earlier commits unsynced.
            write::increment_sync_counter(&transaction).map_err(store_error)?;
        }
        transaction.commit().map_err(store_error)?;
        Ok(conflicts)
    }

    fn secrets(&mut self, conversation: ConversationId) -> Result<Vec<StoredSecret>, StoreError> {
        read::secrets(&self.connection, conversation.as_bytes())
    }

    fn has_secret(
        &mut self,
        conversation: ConversationId,
        name: &[u8],
    ) -> Result<bool, StoreError> {
        read::has_secret(&self.connection, conversation, name)
    }

    fn next_with_secrets(
        &mut self,
        after: Option<ConversationId>,
    ) -> Result<Option<ConversationId>, StoreError> {
        read::next_with_secrets(&self.connection, after)
    }

    fn chain_heads(&mut self) -> Result<Vec<ChainHead>, StoreError> {
        read::chain_heads(&self.connection)
    }

    fn history(
        &mut self,
        conversation: ConversationId,
        before: Option<Seq>,
        limit: usize,
    ) -> Result<StoredPage, StoreError> {
        let messages = read::history(&self.connection, conversation, before, limit)?;
        let position = read::position(&self.connection, conversation)?;
        Ok(StoredPage { complete: super::is_complete(&messages, before, position), messages })
    }

    fn relations(
        &mut self,
        conversation: ConversationId,
        first: Seq,
        last: Seq,
    ) -> Result<Vec<frames::Message>, StoreError> {
        read::relations(&self.connection, conversation, first, last)
    }

    fn marked(
        &mut self,
        mark: KeyBackupMark,
        limit: usize,
    ) -> Result<Vec<CanonicalId>, StoreError> {
        read::marked(&self.connection, mark, limit)
    }

    fn conversations(&mut self) -> Result<Vec<StoredConversation>, StoreError> {
        let mut all = read::conversations(&self.connection)?;
        super::sort_newest_first(&mut all);
        Ok(all)
    }

    fn newest_messages(&mut self, limit: usize) -> Result<Vec<frames::Message>, StoreError> {
        read::newest_messages(&self.connection, limit)
    }

    fn progress(
        &mut self,
        conversation: ConversationId,
    ) -> Result<ConversationProgress, StoreError> {
        read::progress_of(&self.connection, conversation)
    }

    fn values(&mut self, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
        read::values(&self.connection, prefix)
    }

    fn pending(&mut self) -> Result<Vec<OutboxMessage>, StoreError> {
        read::outbox(&self.connection)
    }

    fn refusals(&mut self) -> Result<Vec<RefusedMessage>, StoreError> {
        read::refusals(&self.connection)
    }
}

/// Creates the database file, unless it exists. If SQLite created it, the file and its log would be
/// readable by everyone.
fn create_private_file(path: &Path) {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    // Ignore the result. A failure either means that the file already exists, which is fine, or has
    // a cause that also makes SQLite fail to open the file.
    let _ = options.write(true).create_new(true).open(path);
}

/// Takes the lock that lets only one client write to the store at `path`.
///
/// The lock is an open transaction on a second, empty database. SQLite's own locking is used
/// because it works on every system on which the store works.
fn lock_writer(path: &Path) -> Result<Connection, StoreError> {
    // Canonicalize the path, so that two paths to the same file use the same lock.
    let mut name = path.canonicalize().unwrap_or_else(|_| path.to_owned()).into_os_string();
    name.push("-lock");
    let lock = Connection::open(name).map_err(store_error)?;
    lock.busy_timeout(Duration::ZERO).map_err(store_error)?;
    lock.execute_batch("PRAGMA journal_mode = OFF; BEGIN EXCLUSIVE").map_err(store_error)?;
    Ok(lock)
}

/// Converts a SQLite error to a [`StoreError`].
fn store_error(error: rusqlite::Error) -> StoreError {
    match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => StoreError::InUse,
        Some(ErrorCode::NotADatabase) => StoreError::NotAStore,
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::ConstraintViolation) => {
            StoreError::Corrupt(error.to_string())
        }
        _ => StoreError::Failed(error.to_string()),
    }
}
