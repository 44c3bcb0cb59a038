//! Tests of the journal with I/O errors, a full disk and encryption.

use crate::journal as support;
use crate::journal::{config, record, state, wait};
use bytes::Bytes;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use store::disk::{DiskFile, DiskLock, DiskSpace, DiskThread, InjectedFault, ThreadTask};
use store::{
    Disk, ExecutionMode, FsDisk, Journal, JournalConfig, LogPosition, MemoryDisk, RecordCipher,
    StoreError,
};

/// A disk wrapper that can fail one fsync and block reads.
struct HookedDisk {
    inner: Arc<dyn Disk>,
    hooks: Arc<DiskHooks>,
}

#[derive(Default)]
struct DiskHooks {
    fail_next_sync: AtomicBool,
    reads: AtomicUsize,
    /// A test holds this to block reads.
    read_gate: Mutex<()>,
}

struct HookedFile {
    inner: Arc<dyn DiskFile>,
    hooks: Arc<DiskHooks>,
}

impl HookedDisk {
    fn wrap(&self, inner: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(HookedFile { inner, hooks: Arc::clone(&self.hooks) })
    }
}

impl DiskFile for HookedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.hooks.reads.fetch_add(1, Ordering::SeqCst);
        drop(self.hooks.read_gate.lock());
        self.inner.read_at(buffer, offset)
    }
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.inner.write_at(bytes, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        if self.hooks.fail_next_sync.swap(false, Ordering::SeqCst) {
            Err(io::Error::other("injected fsync failure"))
        } else {
            self.inner.sync_data()
        }
    }
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.inner.set_len(len)
    }
}

impl Disk for HookedDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(self.inner.open(name)?))
    }
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(self.inner.create(name)?))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }
    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }
    fn sync_dir(&self) -> io::Result<()> {
        self.inner.sync_dir()
    }
    fn lock(&self, name: &str) -> io::Result<Box<dyn DiskLock>> {
        self.inner.lock(name)
    }
    fn space(&self) -> Option<DiskSpace> {
        self.inner.space()
    }
    fn location(&self) -> String {
        self.inner.location()
    }
    fn execution_mode(&self) -> ExecutionMode {
        self.inner.execution_mode()
    }
    fn spawn(&self, name: &str, work: ThreadTask) -> io::Result<Box<dyn DiskThread>> {
        self.inner.spawn(name, work)
    }
}

#[test]
fn nothing_is_acknowledged_after_a_failed_fsync() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let inner = FsDisk::open(dir.path()).expect("opens");
    let hooks = Arc::new(DiskHooks::default());
    let disk = HookedDisk { inner: Arc::new(inner.clone()), hooks: Arc::clone(&hooks) };
    let journal = Journal::open(Arc::new(disk), config()).expect("opens");
    let log = journal.group(1);
    let hook_calls = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&hook_calls);
    journal.set_on_fatal(Box::new(move |error| {
        assert!(matches!(error, StoreError::Io { action: "sync", .. }));
        count.fetch_add(1, Ordering::SeqCst);
    }));
    wait(|done| log.append(vec![record(1, 1, 1)], done)).expect("durable");
    hooks.fail_next_sync.store(true, Ordering::SeqCst);
    let first = wait(|done| log.append(vec![record(1, 2, 1)], done)).expect_err("the fsync failed");
    assert!(first.is_fatal() && matches!(first, StoreError::Io { .. }));
    // The disk works again, but the journal stays poisoned.
    for index in 3..10 {
        let later = wait(|done| log.append(vec![record(1, index, 1)], done));
        assert!(matches!(later, Err(StoreError::Poisoned { .. })));
        assert!(wait(|done| log.save_vote(Bytes::new(), done)).is_err());
    }
    assert_eq!((hook_calls.load(Ordering::SeqCst), journal.fatal_error()), (1, Some(first)));
    drop((journal, log));
    let journal = Journal::open(Arc::new(inner), config()).expect("opens");
    let last = state(&journal, 1).last.expect("the first entry was acknowledged");
    assert!(last.index == 1 || last.index == 2, "entries after the failure were not written");
}

#[test]
fn failed_write_stops_all_writing() {
    let disk = MemoryDisk::default();
    let journal = support::open(disk.clone()).expect("opens");
    let log = journal.group(1);
    wait(|done| log.append(vec![record(1, 1, 1)], done)).expect("durable");
    disk.fail_next(InjectedFault::Write);
    assert!(wait(|done| log.append(vec![record(1, 2, 1)], done)).is_err());
    assert!(wait(|done| log.append(vec![record(1, 3, 1)], done)).is_err());
    let journal = support::open(disk.kill()).expect("half a batch is a torn tail");
    assert_eq!(state(&journal, 1).last, Some(record(1, 1, 1).position()));
}

#[test]
fn hook_set_after_a_failure_is_called_immediately() {
    let disk = MemoryDisk::default();
    let journal = support::open(disk.clone()).expect("opens");
    disk.fail_next(InjectedFault::Sync);
    assert!(wait(|done| journal.group(1).save_vote(Bytes::new(), done)).is_err());
    let hook_called = Arc::new(AtomicBool::new(false));
    let hook_flag = Arc::clone(&hook_called);
    journal.set_on_fatal(Box::new(move |_| hook_flag.store(true, Ordering::SeqCst)));
    assert!(hook_called.load(Ordering::SeqCst));
}

#[test]
fn panicking_completion_is_reported_as_fatal() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let disk = FsDisk::open(dir.path()).expect("opens");
    let journal =
        std::mem::ManuallyDrop::new(Journal::open(Arc::new(disk), config()).expect("opens"));
    journal.group(1).save_vote(Bytes::new(), Box::new(|_| panic!("intentional panic in a test")));
    support::wait_until("the panic is reported", || journal.fatal_error().is_some());
    support::wait_until("later calls fail", || {
        wait(|done| journal.group(1).save_vote(Bytes::new(), done)).is_err()
    });
}

#[test]
fn failed_read_is_an_error_not_the_end_of_the_log() {
    let disk = MemoryDisk::default();
    let journal = support::open(disk.clone()).expect("opens");
    wait(|done| journal.group(1).append((1..50).map(|index| record(1, index, 1)).collect(), done))
        .expect("durable");
    let journal = {
        drop(journal);
        support::open(disk.clone()).expect("opens")
    };
    disk.fail_next(InjectedFault::Read);
    assert!(matches!(
        journal.group(1).read(1, 50, 9000),
        Err(StoreError::Io { action: "read", .. })
    ));
    let refused = {
        drop(journal);
        disk.fail_next(InjectedFault::Read);
        support::open(disk.clone()).err()
    };
    assert!(
        matches!(refused, Some(StoreError::Io { .. })),
        "an unreadable file is not treated as empty"
    );
}

/// Appends until the disk is full and returns the last accepted index.
fn append_until_full(journal: &Journal, from: u64) -> u64 {
    for index in from.. {
        match wait(|done| journal.group(1).append(vec![record(1, index, 1)], done)) {
            Ok(()) => {}
            Err(StoreError::Full { .. }) => return index - 1,
            Err(other) => panic!("{other}"),
        }
    }
    unreachable!()
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the blocked read needs its own thread")]
fn segment_is_not_recycled_while_being_read() {
    let disk = MemoryDisk::default();
    let hooks = Arc::new(DiskHooks::default());
    let under_test = HookedDisk { inner: Arc::new(disk.clone()), hooks: Arc::clone(&hooks) };
    let config = JournalConfig { cache_bytes_per_group: 0, ..config() };
    let journal = Journal::open(Arc::new(under_test), config).expect("opens");
    let log = journal.group(1);
    wait(|done| log.append((1..=100).map(|index| record(1, index, 1)).collect(), done))
        .expect("durable");
    let read_gate = hooks.read_gate.lock().expect("not poisoned");
    let before = hooks.reads.load(Ordering::SeqCst);
    let reader = {
        let log = log.clone();
        std::thread::spawn(move || log.read(50, 51, 1))
    };
    support::wait_until("the reader is blocked on the disk", || {
        hooks.reads.load(Ordering::SeqCst) > before
    });
    for index in 101..2000 {
        wait(|done| log.append(vec![record(1, index, 1)], done)).expect("durable");
        wait(|done| log.purge(record(1, index, 1).position(), done)).expect("durable");
    }
    let names = disk.list().expect("a live disk");
    assert!(
        !names.contains(&"00000001.segment".to_owned()),
        "the segment was removed meanwhile: {names:?}"
    );
    drop(read_gate);
    let read = reader.join().expect("no panic");
    assert_eq!(read, Ok(vec![record(1, 50, 1)]));
}

#[test]
fn full_disk_rejects_entries_but_accepts_votes_truncations_and_purges() {
    let disk = MemoryDisk::default();
    let mut journal = support::open(disk.clone()).expect("opens");
    disk.set_capacity(400 << 10);
    let last = append_until_full(&journal, 1);
    assert!(journal.stats().disk_full && journal.stats().disk_low && last > 500);
    for restart in 0..3 {
        let log = journal.group(1);
        assert_eq!(
            log.state().last.map(|last| last.index),
            Some(last),
            "a refused entry is not there"
        );
        let refused = wait(|done| log.append(vec![record(1, last + 1, 1)], done));
        assert!(
            matches!(&refused, Err(error) if !error.is_fatal()) || restart > 0 && refused.is_ok()
        );
        if refused.is_ok() {
            wait(|done| log.truncate_after(Some(last), done))
                .expect("a full disk accepts truncations");
        }
        wait(|done| log.save_vote(Bytes::from(vec![restart; 16]), done))
            .expect("a full disk accepts votes");
        drop(log);
        assert_eq!(journal.fatal_error(), None);
        // The journal also opens without free space.
        journal.close();
        journal = support::open(disk.clone()).expect("opens on a full disk");
        assert_eq!(state(&journal, 1).vote, Some(Bytes::from(vec![restart; 16])));
    }
    // Check that a purge alone frees enough space for new entries. The test does not enlarge the
    // disk.
    let log = journal.group(1);
    let upto = log.position(last - 5).expect("the entry exists");
    wait(|done| log.purge(upto, done)).expect("a full disk accepts purges");
    let new_last = append_until_full(&journal, last + 1);
    assert!(new_last > last + 300, "{new_last} after {last}");
    journal.close();
    assert_eq!(
        state(&support::open(disk).expect("opens"), 1).last.map(|last| last.index),
        Some(new_last)
    );
}

#[test]
fn appends_resume_after_space_is_freed() {
    let disk = MemoryDisk::default();
    let journal = support::open(disk.clone()).expect("opens");
    disk.set_capacity(400 << 10);
    let last = append_until_full(&journal, 1);
    disk.set_capacity(2 << 20);
    let _ = wait(|done| journal.group(1).append(vec![record(1, last + 1, 1)], done)); // Retries the allocation.
    let next = journal.group(1).state().last.map_or(1, |last| last.index + 1);
    wait(|done| journal.group(1).append(vec![record(1, next, 1)], done))
        .expect("there is free space");
    assert!(!journal.stats().disk_full);
}

#[test]
fn disk_check_finds_freed_space_before_an_append_fails() {
    let disk = MemoryDisk::default();
    let journal = support::open(disk.clone()).expect("opens");
    disk.set_capacity(400 << 10);
    let last = append_until_full(&journal, 1);
    assert!(!journal.check_disk_health() && journal.stats().disk_full, "the disk is still full");
    disk.set_capacity(2 << 20);
    assert!(!journal.check_disk_health() && !journal.stats().disk_full);
    for index in last + 1..last + 500 {
        wait(|done| journal.group(1).append(vec![record(1, index, 1)], done))
            .expect("enough space");
    }
}

/// An insecure stand-in for a cipher that still detects a wrong key or wrong associated data.
struct XorCipher(u8);

impl RecordCipher for XorCipher {
    fn seal(&self, aad: &[u8], plaintext: &[u8]) -> Vec<u8> {
        let tag = crc32c::crc32c(aad) ^ u32::from(self.0);
        let mut ciphertext = tag.to_le_bytes().to_vec();
        ciphertext.extend(plaintext.iter().map(|byte| byte ^ self.0));
        ciphertext
    }

    fn open(&self, aad: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, StoreError> {
        let (tag, bytes) = ciphertext.split_at_checked(4).ok_or(StoreError::wrong_key("short"))?;
        if tag != (crc32c::crc32c(aad) ^ u32::from(self.0)).to_le_bytes() {
            return Err(StoreError::wrong_key("a record"));
        }
        Ok(bytes.iter().map(|byte| byte ^ self.0).collect())
    }
}

fn encrypted_config(key: u8) -> JournalConfig {
    JournalConfig { cipher: Some(Arc::new(XorCipher(key))), cache_bytes_per_group: 0, ..config() }
}

#[test]
fn payloads_are_encrypted_at_rest_and_need_the_same_key() {
    let disk = MemoryDisk::default();
    let open = |config| Journal::open(Arc::new(disk.clone()), config).expect("opens");
    let mut secret = record(1, 2, 1);
    secret.payload = Bytes::from_static(b"the plain words of somebody");
    let journal = open(encrypted_config(0x5a));
    wait(|done| journal.group(1).append(vec![record(1, 1, 1)], done)).expect("durable");
    wait(|done| journal.group(1).append(vec![secret.clone()], done)).expect("durable");
    assert_eq!(
        journal.group(1).read(1, 3, 1 << 20).expect("readable"),
        [record(1, 1, 1), secret.clone()]
    );
    // Entries that are copied forward stay encrypted and readable.
    for index in 1..1500 {
        let log = journal.group(2);
        wait(|done| log.append(vec![record(2, index, 1)], done)).expect("durable");
        wait(|done| log.purge(record(2, index, 1).position(), done)).expect("durable");
    }
    let first =
        disk.list().expect("a live disk").into_iter().find(|name| name.ends_with("segment"));
    assert!(first.expect("there are segments") != "00000001.segment", "they were copied");
    assert_eq!(
        journal.group(1).read(1, 3, 1 << 20).expect("readable"),
        [record(1, 1, 1), secret.clone()]
    );
    journal.close();
    for name in disk.list().expect("a live disk").iter().filter(|name| *name != "LOCK") {
        let bytes = disk.contents(name).expect("the file exists");
        assert!(!bytes.windows(11).any(|window| window == b"plain words"), "{name}");
    }
    for config in [config(), encrypted_config(0x11)] {
        let refused = open(config).group(1).read(2, 3, 1 << 20).err();
        assert!(matches!(refused, Some(StoreError::WrongKey { .. })));
    }
}

#[test]
fn plaintext_entry_is_rejected_by_recovery_and_by_reads() {
    let write = |config, payload: &'static [u8]| {
        let disk = MemoryDisk::default();
        let journal = Journal::open(Arc::new(disk.clone()), config).expect("opens");
        let entry = store::LogRecord { payload: Bytes::from_static(payload), ..record(1, 1, 1) };
        wait(|done| journal.group(1).append(vec![entry], done)).expect("durable");
        (disk, journal)
    };
    let is_rejected = |error: Option<StoreError>| matches!(error, Some(StoreError::Corrupt { detail: what, .. }) if what.contains("not encrypted"));
    // Forge an unencrypted entry, which needs no key. It has valid checksums, and the same length
    // as the encrypted entry that is written below.
    let (forged, journal) = write(config(), b"a forged entry");
    journal.close();
    assert!(is_rejected(Journal::open(Arc::new(forged.clone()), encrypted_config(0x5a)).err()));

    let (disk, journal) = write(encrypted_config(0x5a), b"a real one");
    let bytes = forged.contents("00000001.segment").expect("the file exists");
    disk.open("00000001.segment").and_then(|file| file.write_at(&bytes, 0)).expect("writable");
    assert!(is_rejected(journal.group(1).read(1, 2, 1 << 20).err()));
}

#[test]
fn associated_data_covers_group_index_term_node_and_kind() {
    let cipher = Arc::new(AadRecorder(Mutex::default()));
    let config = JournalConfig { cipher: Some(cipher.clone()), ..config() };
    let journal = Journal::open(Arc::new(MemoryDisk::default()), config).expect("opens");
    let identities = [
        (1, 5, 1, 1, 0),
        (2, 5, 1, 1, 0),
        (1, 6, 1, 1, 0),
        (1, 5, 2, 1, 0),
        (1, 5, 1, 2, 0),
        (1, 5, 1, 1, 7),
    ];
    for (group, index, term, node, kind) in identities {
        let log = journal.group(group);
        wait(|done| log.truncate_after(None, done)).expect("durable");
        let record = store::LogRecord { index, term, node, kind, payload: Bytes::new() };
        wait(|done| log.append(vec![record], done)).expect("durable");
    }
    let mut seen = cipher.0.lock().expect("not poisoned").clone();
    seen.sort();
    seen.dedup();
    assert_eq!(seen.len(), identities.len(), "each entry has distinct associated data");
    let _ = LogPosition { term: 0, node: 0, index: 0 };
}

struct AadRecorder(Mutex<Vec<Vec<u8>>>);

impl RecordCipher for AadRecorder {
    fn seal(&self, aad: &[u8], plaintext: &[u8]) -> Vec<u8> {
        self.0.lock().expect("not poisoned").push(aad.to_vec());
        plaintext.to_vec()
    }

    fn open(&self, _aad: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, StoreError> {
        Ok(ciphertext.to_vec())
    }
}
