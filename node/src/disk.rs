//! Opens everything durable of a node: the key that seals, the journal, the tables; one folder, one process.
//!
//! Law: of what is damaged nothing is deleted or mended in place. It is set aside once, under another name. Without tables the
//! node begins without a state: log and votes are whole, so each group takes what is missing from its log, or asks the others.
//! Without a journal it is another node (`identity::returning`), also where the journal is not damaged but gone: a node that
//! began anew under its old id would vote as if it had promised nothing. The same where the others say that it is an earlier one.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_config::ClusterConfig;
use futures::future::join_all;
use store::disk::{Disk as _, Space};
use store::seal::{NodeKey, Sealer, SystemEntropy};
use store::tables::{Engine, Tables, TablesOptions, acquit, are_suspect, open_tables};
use store::{Blobs, FsDisk, FsFolders, Journal, JournalConfig, StoreError};
use tokio::time::Instant;

use crate::clock::{Clock as _, SystemClock};
use crate::config;
use crate::damage::Damages;

/// The folder of the journal.
pub(crate) const JOURNAL: &str = "journal";
/// The folder of the tables.
pub(crate) const TABLES: &str = "tables";
/// The file beside a node's key that is there once it may have promised something.
const BEGUN: &str = "begun";
/// The file in the same place that is there once others have heard more from this node than its disk has.
const BEHIND: &str = "behind";
/// What stands between a folder's name and the time when it was set aside.
const DAMAGED: &str = ".damaged-";
/// How often is looked whether an operator has removed it, or made room.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
/// How long tables that may be damaged are read at a start: service managers give one ten minutes. The next start goes on.
const ACQUIT_WITHIN: Duration = Duration::from_secs(5 * 60);
/// How long a node goes on whose tables were read at its start, before it ends for them again.
const READ_AGAIN_AFTER: Duration = Duration::from_secs(60 * 60);

/// What a node keeps.
pub(crate) struct Opened {
    /// The log of all groups.
    pub(crate) journal: Journal,
    /// The state of all groups.
    pub(crate) tables: Arc<dyn Tables>,
    /// The bytes of assets.
    pub(crate) blobs: Blobs,
    /// The index of words.
    pub(crate) index: Blobs,
}

/// A data folder and whose it is.
pub(crate) struct Home<'a> {
    /// Where.
    pub(crate) folder: &'a Path,
    /// How things are kept.
    pub(crate) storage: &'a config::Storage,
    /// The cluster's name.
    pub(crate) cluster: &'a str,
    /// The node's id.
    pub(crate) node: u64,
    /// Whether there may be others who have what damaged tables had.
    pub(crate) has_others: bool,
    /// Files of which each shows that this node has had a journal, the first one written for that. None for a folder that is
    /// nobody's yet.
    pub(crate) begun: Vec<PathBuf>,
}

/// Opens the data folder of `config`, which is made when it is new.
///
/// # Errors
/// When another process has it, it belongs to another node or cluster, its key is wrong, or a file is corrupt.
pub(crate) fn open(config: &config::Config) -> Result<Opened, StoreError> {
    let home = home(config);
    let opened = open_home(&home)?;
    home.begin()?;
    Ok(opened)
}

/// The same of a node that may have to go on alone: nobody has what damaged tables had, so they stay where they are.
///
/// # Errors
/// As [`open`].
pub(crate) fn open_survivor(config: &config::Config) -> Result<Opened, StoreError> {
    open_home(&Home { has_others: false, ..home(config) })
}

fn home(config: &config::Config) -> Home<'_> {
    let (folder, storage) = (&config.data, &config.storage);
    // Whoever formed the cluster by itself may have been joined since, and has a log of that.
    let has_others = !config.is_formed_by_file() || config.cluster.nodes.len() > 1;
    // They go wherever the key goes by which the others know this node. Earlier builds wrote the second one alone.
    let begun = match config.is_formed_by_file() {
        true => vec![folder.join(BEGUN), folder.join("disk.key")],
        false => [BEGUN, "held.json"].map(|name| folder.join("identity").join(name)).to_vec(),
    };
    let (cluster, node) = (config.cluster.id.as_str(), config.node);
    Home { folder, storage, cluster, node, has_others, begun }
}

impl Home<'_> {
    /// Notes that there is a journal, before anything is promised in it.
    fn begin(&self) -> Result<(), StoreError> {
        self.begun.first().filter(|begun| !begun.exists()).map_or(Ok(()), |begun| note(begun))
    }

    /// Where it stands that this node is behind what it said.
    fn behind(&self) -> Option<PathBuf> {
        Some(self.begun.first()?.with_file_name(BEHIND))
    }

    /// Whether there was a journal here and is none. What cannot be looked at is an error, and not lost.
    fn has_lost(&self, journal: &Path) -> std::io::Result<bool> {
        for entry in std::fs::read_dir(journal)? {
            if entry?.path().extension().is_some_and(|end| end == "segment") {
                return Ok(false);
            }
        }
        for begun in &self.begun {
            if begun.try_exists()? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Makes an empty file, durably.
fn note(path: &Path) -> Result<(), StoreError> {
    let folder = path.parent().expect("it is in a folder");
    std::fs::File::create(path)
        .and_then(|file| file.sync_all())
        .and_then(|()| std::fs::File::open(folder)?.sync_all())
        .map_err(|error| StoreError::io(path, error))
}

/// Others have heard more from this node than its disk has: it is damaged from now on, as one without a journal.
///
/// # Errors
/// When that cannot be written down.
pub(crate) fn set_behind(config: &config::Config) -> Result<(), StoreError> {
    home(config).behind().map_or(Ok(()), |behind| note(&behind))
}

/// Opens a data folder, which is made when it is new.
///
/// # Errors
/// As [`open`].
pub(crate) fn open_home(home: &Home<'_>) -> Result<Opened, StoreError> {
    let folder = home.folder;
    std::fs::create_dir_all(folder).map_err(|error| StoreError::io(folder, error))?;
    let sealer = sealer(home)?;
    let journal = journal(home, &sealer)?;
    let folders = Arc::new(FsFolders::new(folder.join("assets")));
    // What is left in there of uploads goes later: there may be millions of files.
    let blobs = Blobs::new(folders, Some(sealer.clone()));
    let index = Arc::new(FsFolders::new(folder.join("search")));
    let index = Blobs::new(index, Some(sealer.clone()));
    index.sweep()?;
    let tables = match sound_tables(home, &sealer) {
        Err(damage @ StoreError::Corrupt { .. }) if home.has_others => {
            set_aside(folder, damage)?;
            tables(home, &sealer)?
        }
        opened => opened?,
    };
    Ok(Opened { journal, tables, blobs, index })
}

fn journal(home: &Home<'_>, sealer: &Arc<Sealer>) -> Result<Journal, StoreError> {
    let mut config = JournalConfig::new(identity(home));
    config.segment_bytes = home.storage.segment_bytes;
    config.seal = Some(sealer.clone());
    let folder = home.folder.join(JOURNAL);
    let disk = FsDisk::open(folder.clone())?;
    if home.has_lost(&folder).map_err(|error| StoreError::io(&folder, error))? {
        return Err(StoreError::corrupt(
            folder,
            0,
            "all of it is gone, and with it what this node promised",
        ));
    }
    if home.behind().is_some_and(|behind| behind.exists()) {
        return Err(StoreError::corrupt(
            folder,
            0,
            "it is an earlier state: other nodes have heard more from this one than it has",
        ));
    }
    Journal::open(Arc::new(disk), config)
}

fn tables(home: &Home<'_>, sealer: &Arc<Sealer>) -> Result<Arc<dyn Tables>, StoreError> {
    let options = TablesOptions::of_node(home.node);
    let options = TablesOptions { sealer: Some(sealer.clone()), ..options };
    open_tables(engine(home.storage.engine), home.folder.join(TABLES), &options)
}

/// The tables. Where they may be damaged, and others may have what they had, all of them is read first: they would open all the same,
/// and fail at the same place as often as the node is started.
fn sound_tables(home: &Home<'_>, sealer: &Arc<Sealer>) -> Result<Arc<dyn Tables>, StoreError> {
    let (tables, folder) = (tables(home, sealer)?, home.folder.join(TABLES));
    if home.has_others && are_suspect(&folder) {
        tracing::warn!("the tables failed and may be damaged: their rows are read first");
        let until = Instant::now() + ACQUIT_WITHIN;
        acquit(&*tables, &folder, || Instant::now() > until)?;
    }
    Ok(tables)
}

/// Whether the journal of `config` is damaged, and with it what this node promised.
pub(crate) fn has_forgotten(config: &config::Config) -> bool {
    let home = home(config);
    let opened = sealer(&home).and_then(|sealer| journal(&home, &sealer));
    matches!(opened, Err(StoreError::Corrupt { .. }))
}

/// What the cluster was when this node looked last, from its tables alone. `None` when it never did.
///
/// # Errors
/// When the tables cannot be opened.
pub(crate) fn map(config: &config::Config) -> Result<Option<ClusterConfig>, StoreError> {
    let home = home(config);
    let row = tables(&home, &sealer(&home)?)?.get(&proto::keys::cluster_config())?;
    let damaged = |error| StoreError::corrupt(home.folder.join(TABLES), 0, format!("{error}"));
    row.map(|row| proto::cluster::decode_cluster_config(&row).map_err(damaged)).transpose()
}

/// Returns when the disk of `folder` has room. A node that ended for want of it would end again as often as it is started, and
/// whoever starts it gives it up before there is room.
pub(crate) async fn await_room(folder: &Path, why: &str) {
    let disk = FsDisk::to_read(folder);
    await_end(|| disk.space().is_some_and(Space::is_spent), why).await;
}

async fn await_end(is_spent: impl Fn() -> bool, why: &str) {
    if is_spent() {
        tracing::error!(why, "ended; waits until the disk has room, to be started again");
    }
    while is_spent() {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

/// Returns when the journal in the folder `data` is not there any more: removed under its node, or its disk was taken away. What the
/// node writes then no start will find, and it would vouch for it all the same.
pub(crate) async fn gone(data: &Path) -> StoreError {
    let journal = data.join(JOURNAL);
    // What cannot be looked at may be there.
    while journal.try_exists().unwrap_or(true) {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    let what = "it was removed while the node ran, or its disk was. Start the node again; if it \
                belongs to no cluster then, `synod node replace` puts another in its place";
    StoreError::WrongFolder { path: journal.display().to_string(), what: what.to_owned() }
}

/// Whether the tables in the folder `data` failed, and nobody has read all of them since.
pub(crate) fn are_tables_suspect(data: &Path) -> bool {
    are_suspect(data.join(TABLES))
}

/// Returns when rows in the folder `data` could not be read and a start would mend that: no tables are set aside yet, and the node
/// `is_dispensable` meanwhile. Otherwise what it can still read is worth more. Where the tables `were_suspect` at this start already,
/// not within [`READ_AGAIN_AFTER`].
pub(crate) async fn damaged(data: &Path, were_suspect: bool, is_dispensable: impl Fn() -> bool) {
    if were_suspect {
        tokio::time::sleep(READ_AGAIN_AFTER).await;
    }
    while !(are_tables_suspect(data) && aside(data, TABLES).is_none() && is_dispensable()) {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

/// What was set aside in `folder` that was called `name`.
pub(crate) fn aside(folder: &Path, name: &str) -> Option<PathBuf> {
    let (entries, begins) = (std::fs::read_dir(folder).ok()?, format!("{name}{DAMAGED}"));
    let is_aside = |path: &PathBuf| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&begins))
    };
    entries.filter_map(|entry| Some(entry.ok()?.path())).find(is_aside)
}

/// Sets what is called `name` in `folder` aside, durably, and says where it is now.
///
/// # Errors
/// What the operating system says.
pub(crate) fn rename_aside(folder: &Path, name: &str, now_ms: u64) -> std::io::Result<PathBuf> {
    let to = folder.join(format!("{name}{DAMAGED}{now_ms}"));
    std::fs::rename(folder.join(name), &to)?;
    std::fs::File::open(folder)?.sync_all()?;
    Ok(to)
}

/// Moves damaged tables out of the way.
///
/// # Errors
/// The damage itself when there are such tables already: a disk that does this again is to be looked at by somebody.
fn set_aside(folder: &Path, damage: StoreError) -> Result<(), StoreError> {
    if aside(folder, TABLES).is_some() {
        return Err(damage);
    }
    let to = rename_aside(folder, TABLES, SystemClock.now().0)
        .map_err(|error| StoreError::io(folder, error))?;
    tracing::error!(%damage, to = %to.display(), "the tables are set aside");
    Ok(())
}

/// Tells of what was set aside for as long as it is there.
pub(crate) async fn tell_aside(folder: PathBuf, damages: Damages) {
    let tables = "its tables were damaged; the state comes from the log and from other nodes";
    let journal =
        "its journal was damaged; it came back as a new node, and has everything from others";
    let told = [(TABLES, tables), (JOURNAL, journal)];
    join_all(told.map(|(name, what)| tell(&folder, &damages, name, what))).await;
}

async fn tell(folder: &Path, damages: &Damages, name: &str, what: &str) {
    while let Some(found) = aside(folder, name) {
        let found = found.display();
        let told = format!(
            "{what}. What it had is `{found}`: remove that when all shards are well, and look at the disk"
        );
        damages.found(name, told);
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    damages.whole(name);
}

fn sealer(home: &Home<'_>) -> Result<Arc<Sealer>, StoreError> {
    let named = home.storage.node_key.clone();
    let path = named.unwrap_or_else(|| home.folder.join("node.key"));
    let data_keys = home.folder.join("data.keys");
    // Another one would be of no use, and stand where the right one belongs.
    if data_keys.exists() && !path.try_exists().unwrap_or(true) {
        let what = format!(
            "the node key {} is missing, and nothing there can be read without it: put it back",
            path.display()
        );
        return Err(StoreError::WrongFolder { path: home.folder.display().to_string(), what });
    }
    let node_key = NodeKey::load_or_create(&path, &SystemEntropy)?;
    let ring = Sealer::open(&data_keys, node_key, Box::new(SystemEntropy))?;
    Ok(Arc::new(ring))
}

fn engine(engine: config::Engine) -> Engine {
    match engine {
        config::Engine::Fjall => Engine::Fjall,
        config::Engine::Sled => Engine::Sled,
        config::Engine::Memory => Engine::Memory,
    }
}

/// Which node of which cluster a journal belongs to: 8 bytes of the cluster's name hashed, 8 bytes of the node's id.
fn identity(home: &Home<'_>) -> [u8; 16] {
    let hashed = ring::digest::digest(&ring::digest::SHA256, home.cluster.as_bytes());
    let mut identity = [0; 16];
    identity[..8].copy_from_slice(&hashed.as_ref()[..8]);
    identity[8..].copy_from_slice(&home.node.to_be_bytes());
    identity
}

#[cfg(test)]
mod tests {
    use store::{Batch, Direction, KeyRange};

    use super::*;

    const FORMED: &str = "data = \"data\"\n";
    const BY_FILE: &str = "node = 1\ndata = \"data\"\n[cluster]\nid = \"c\"\nreplication = 1\n[[cluster.nodes]]\n\
        id = 1\nclient = \"127.0.0.1:1\"\npeer = \"127.0.0.1:2\"\noperations = \"127.0.0.1:3\"\n\
        [tls]\nauthority = \"ca.pem\"\nclient_certificate = \"c.pem\"\nclient_key = \"c.key\"\n\
        peer_certificate = \"p.pem\"\npeer_key = \"p.key\"\n";

    #[tokio::test(start_paused = true)]
    async fn a_node_that_ended_for_want_of_room_goes_when_there_is_some() {
        let (looks, begun) = (std::cell::Cell::new(0), tokio::time::Instant::now());
        let is_spent = || looks.replace(looks.get() + 1) < 3;
        await_end(is_spent, "the disk is full").await;
        let waited = || begun.elapsed().as_secs() / LOOK_AGAIN.as_secs();
        assert_eq!(waited(), 2);
        await_end(|| false, "something else").await;
        assert_eq!(waited(), 2, "there is nothing to wait for");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_ends_for_its_rows_only_where_a_start_would_mend_them_and_not_again_and_again() {
        let folder = tempfile::tempdir().expect("a folder");
        let (data, soon) = (folder.path(), READ_AGAIN_AFTER / 2);
        let ends = async |within, were_suspect, is_dispensable| {
            let damaged = damaged(data, were_suspect, || is_dispensable);
            tokio::time::timeout(within, damaged).await.is_ok()
        };
        std::fs::create_dir(data.join(TABLES)).expect("writable");
        assert!(!ends(soon, false, true).await, "nothing is the matter");
        std::fs::write(data.join(TABLES).join("suspect"), "").expect("writable");
        assert!(ends(soon, false, true).await);
        assert!(!ends(soon, false, false).await, "a shard would be without its majority");
        assert!(!ends(soon, true, true).await && ends(3 * soon, true, true).await);
        std::fs::create_dir(data.join(format!("{TABLES}{DAMAGED}1"))).expect("writable");
        assert!(!ends(soon, false, true).await, "it would not start again");
    }

    #[test]
    fn a_node_key_that_is_missing_is_drawn_for_an_empty_folder_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        let config = config::Config::parse(FORMED, folder.path()).expect("a legal file");
        std::fs::create_dir_all(config.data.join("identity")).expect("a folder");
        open(&config).expect("it is new").journal.close();
        let key = config.data.join("node.key");
        std::fs::remove_file(&key).expect("it was drawn");
        let refused = open(&config).map(|_| ()).expect_err("nothing here can be read").to_string();
        assert!(refused.contains("node.key is missing"), "{refused}");
        assert!(!key.exists(), "the right one can be put back");
    }

    #[test]
    fn a_journal_that_was_there_is_not_begun_anew() {
        for file in [FORMED, BY_FILE] {
            let folder = tempfile::tempdir().expect("a folder");
            let config = config::Config::parse(file, folder.path()).expect("a legal file");
            std::fs::create_dir_all(config.data.join("identity")).expect("a folder");
            open(&config).expect("it is new").journal.close();
            open(&config).expect("it is there").journal.close();
            for lost in [JOURNAL, TABLES] {
                std::fs::remove_dir_all(config.data.join(lost)).expect("its folder");
            }
            // An earlier build left another sign.
            let [begun, before] = &home(&config).begun[..] else { panic!("two signs") };
            for sign in [begun, before] {
                let refused = open(&config).map(|_| ());
                assert!(matches!(refused, Err(StoreError::Corrupt { .. })), "{refused:?}");
                assert!(has_forgotten(&config));
                std::fs::rename(sign, before).expect("the first is there");
            }
        }
    }

    /// Files of rows below `folder`, the engine's journal left out.
    fn files_of_rows(folder: &Path) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
        let (folders, files): (Vec<_>, Vec<_>) =
            entries.map(|entry| entry.path()).partition(|path| path.is_dir());
        let is_of_rows = |file: &PathBuf| {
            let bytes = file.metadata().map_or(0, |about| about.len());
            bytes > 1 << 18 && file.extension().is_none()
        };
        let below = folders.iter().flat_map(|folder| files_of_rows(folder));
        files.into_iter().filter(is_of_rows).chain(below).collect()
    }

    /// Writes rows until some are in a file of their own, and too few for a merge.
    async fn fill(home: &Home<'_>) {
        let sealer = Some(sealer(home).expect("its keys"));
        let options = TablesOptions { memtable_bytes: 1 << 20, sealer, ..TablesOptions::default() };
        let folder = home.folder.join(TABLES);
        let tables = open_tables(Engine::Fjall, &folder, &options).expect("they are whole");
        for number in 0..160_u16 {
            let mut batch = Batch::new();
            batch.put([&b"row"[..], &number.to_be_bytes()].concat(), vec![1_u8; 16 << 10]);
            tables.write(batch).expect("there is room");
        }
        tables.flush().expect("there is room");
        while files_of_rows(&folder).is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn tables_that_failed_while_a_node_ran_are_read_at_its_next_start_and_set_aside() {
        let folder = tempfile::tempdir().expect("a folder");
        let config = config::Config::parse(FORMED, folder.path()).expect("a legal file");
        std::fs::create_dir_all(config.data.join("identity")).expect("a folder");
        let tables = config.data.join(TABLES);
        let home = home(&config);
        let filled = tokio::time::timeout(Duration::from_secs(60), fill(&home));
        filled.await.expect("rows are written out");
        for file in files_of_rows(&tables) {
            let mut bytes = std::fs::read(&file).expect("readable");
            let middle = bytes.len() / 2;
            bytes[middle] ^= 4;
            std::fs::write(file, bytes).expect("writable");
        }

        // The engine does not look, and the node would serve until somebody wants that row.
        let Opened { journal, tables: rows, .. } = open(&config).expect("it opens");
        let wanted = KeyRange::new("row", "rox");
        let read = rows.scan(wanted.clone(), Direction::Ascending, 1000);
        assert!(matches!(read, Err(StoreError::Corrupt { .. })), "{read:?}");
        journal.close();
        drop(rows);
        assert!(are_suspect(&tables));

        let Opened { journal, tables: rows, .. } = open(&config).expect("it begins without them");
        let read = rows.scan(wanted, Direction::Ascending, 1000).expect("these are new");
        assert!(read.is_empty() && !are_suspect(&tables));
        journal.close();
        drop(rows);
        let kept = aside(&config.data, TABLES).expect("nothing was deleted");
        assert!(!files_of_rows(&kept).is_empty());

        // What failed for another reason is whole, and stays.
        std::fs::write(tables.join("suspect"), "").expect("writable");
        open(&config).expect("it is whole").journal.close();
        assert!(!are_suspect(&tables));
    }
}
