//! In-memory [`Disk`] for tests and deterministic simulation. It can simulate a killed process,
//! power loss, I/O errors and a full disk.
//!
//! A *kill* keeps everything that was written, because the page cache survives. A *power loss*
//! keeps what was synced, plus a random subset of the unsynced blocks, of the sectors within a
//! block, and of the directory changes. A failed fsync behaves as on Linux: dirty pages are marked
//! clean, so a later fsync succeeds although the data never reached the disk.
//!
//! There are no threads, no clock and no source of randomness: the caller supplies the seed.

use super::{Disk, DiskFile, DiskLock, DiskSpace, DiskThread, ExecutionMode, ThreadTask};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

mod inode;

use inode::{Inode, SplitMix};

/// An I/O error to inject with [`MemoryDisk::fail_next`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// The next fsync fails, and no later fsync persists the data it covered.
    Sync,
    /// The next write fails after writing half of its bytes.
    Write,
    /// The next read fails.
    Read,
}

/// The bytes that were moved to and from the files of a [`MemoryDisk`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskTraffic {
    /// The bytes of all reads.
    pub read_bytes: u64,
    /// The bytes of all writes.
    pub written_bytes: u64,
}

#[derive(Clone)]
enum DirChange {
    Create(String, u64),
    Rename(String, String),
    Remove(String),
}

struct DiskState {
    inodes: BTreeMap<u64, Inode>,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    unsynced: Vec<DirChange>,
    next_inode: u64,
    incarnation: u64,
    locked: BTreeSet<String>,
    faults: Vec<InjectedFault>,
    operations_left: Option<u64>,
    operations: u64,
    traffic: DiskTraffic,
    capacity: u64,
    execution_mode: ExecutionMode,
}

/// A simulated disk. Clones share its state: keep one to reopen the disk after a kill or a power
/// loss.
#[derive(Clone)]
pub struct MemoryDisk {
    state: Arc<Mutex<DiskState>>,
    incarnation: u64,
}

impl Default for MemoryDisk {
    fn default() -> Self {
        Self::new(ExecutionMode::Inline)
    }
}

impl MemoryDisk {
    /// Creates an empty disk.
    ///
    /// # Panics
    /// If given `ExecutionMode::Threads`, which a simulated disk does not support.
    #[must_use]
    pub fn new(execution_mode: ExecutionMode) -> Self {
        assert!(execution_mode != ExecutionMode::Threads, "a simulated disk has no threads");
        let state = DiskState {
            inodes: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            unsynced: Vec::new(),
            next_inode: 1,
            incarnation: 0,
            locked: BTreeSet::new(),
            faults: Vec::new(),
            operations_left: None,
            traffic: DiskTraffic::default(),
            operations: 0,
            capacity: u64::MAX,
            execution_mode,
        };
        Self { state: Arc::new(Mutex::new(state)), incarnation: 0 }
    }

    /// Simulates SIGKILL: written data is kept, locks are released and all existing handles fail
    /// from now on. Returns the handle for the restarted process.
    #[must_use]
    pub fn kill(&self) -> Self {
        let mut state = self.state.lock();
        state.incarnation += 1;
        state.locked.clear();
        state.faults.clear();
        state.operations_left = None;
        state.inodes.values_mut().for_each(|inode| inode.handles = 0);
        Self { state: Arc::clone(&self.state), incarnation: state.incarnation }
    }

    /// Like [`MemoryDisk::kill`], but also loses a subset of the unsynced changes, chosen by
    /// `seed`.
    #[must_use]
    pub fn power_loss(&self, seed: u64) -> Self {
        let next = self.kill();
        let mut rng = SplitMix(seed);
        let mut state = self.state.lock();
        let mut names = std::mem::take(&mut state.durable_names);
        for change in std::mem::take(&mut state.unsynced) {
            if rng.below(2) == 1 {
                apply_dir_change(&mut names, change);
            }
        }
        state.inodes.retain(|id, _| names.values().any(|inode| inode == id));
        for inode in state.inodes.values_mut() {
            inode.lose_power(&mut rng);
        }
        state.durable_names.clone_from(&names);
        state.names = names;
        drop(state);
        next
    }

    /// Allows `operations` more mutations (writes, fsyncs, directory and length changes) and fails
    /// all later ones, as if the machine had stopped. Follow with [`MemoryDisk::kill`] or
    /// [`MemoryDisk::power_loss`].
    pub fn stop_after(&self, operations: u64) {
        self.state.lock().operations_left = Some(operations);
    }

    /// Returns the number of mutations so far.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.state.lock().operations
    }

    /// Returns the traffic since the last call.
    pub fn take_traffic(&self) -> DiskTraffic {
        std::mem::take(&mut self.state.lock().traffic)
    }

    /// Makes the next operation of the given kind fail.
    pub fn fail_next(&self, fault: InjectedFault) {
        self.state.lock().faults.push(fault);
    }

    /// Limits the total size of all files. Growing beyond it fails as on a full disk.
    pub fn set_capacity(&self, bytes: u64) {
        self.state.lock().capacity = bytes;
    }

    /// Returns the total size of all files in bytes.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.state.lock().used()
    }

    /// Returns an independent disk with the currently visible contents of this one, synced or not.
    #[must_use]
    pub fn copy(&self) -> Self {
        let copy = Self::new(ExecutionMode::Inline);
        let state = self.state.lock();
        for (name, inode) in &state.names {
            copy.put(name, state.inodes[inode].bytes().to_vec());
        }
        drop(state);
        copy
    }

    /// Returns an independent disk with only the synced contents of this one: what a power loss
    /// would leave if no unsynced change survived.
    #[must_use]
    pub fn durable_copy(&self) -> Self {
        let copy = Self::new(ExecutionMode::Inline);
        let state = self.state.lock();
        for (name, inode) in &state.durable_names {
            copy.put(name, state.inodes[inode].durable_bytes().to_vec());
        }
        drop(state);
        copy
    }

    /// Returns a copy of a file's contents.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn contents(&self, name: &str) -> io::Result<Vec<u8>> {
        let state = self.state.lock();
        Ok(state.inodes[&state.inode(name)?].bytes().to_vec())
    }

    /// Simulates bit rot: XORs `mask` into one byte of a file, in both its cached and its durable
    /// contents.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist or is too short.
    pub fn flip_bits(&self, name: &str, offset: u64, mask: u8) -> io::Result<()> {
        let mut state = self.state.lock();
        let inode = state.inode(name)?;
        inode_mut(&mut state, inode)?.flip_bits(offset, mask)
    }

    /// Creates or replaces a file durably, without an fsync. Tests use it to plant corrupt files.
    pub fn put(&self, name: &str, bytes: Vec<u8>) {
        let mut state = self.state.lock();
        let id = state.next_inode;
        state.next_inode += 1;
        state.inodes.insert(id, Inode::with_durable_contents(bytes));
        state.names.insert(name.to_owned(), id);
        state.durable_names.insert(name.to_owned(), id);
    }
}

fn apply_dir_change(names: &mut BTreeMap<String, u64>, change: DirChange) {
    match change {
        DirChange::Create(name, inode) => {
            names.insert(name, inode);
        }
        DirChange::Rename(from, to) => {
            if let Some(inode) = names.remove(&from) {
                names.insert(to, inode);
            }
        }
        DirChange::Remove(name) => {
            names.remove(&name);
        }
    }
}

impl DiskState {
    fn used(&self) -> u64 {
        let named: BTreeSet<u64> = self.names.values().copied().collect();
        named.iter().map(|id| self.inodes[id].bytes().len() as u64).sum()
    }

    fn inode(&self, name: &str) -> io::Result<u64> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Counts a mutation. Fails if the simulated process was killed or the machine has stopped.
    fn begin_mutation(&mut self, incarnation: u64) -> io::Result<()> {
        self.check_alive(incarnation)?;
        match &mut self.operations_left {
            Some(0) => return Err(io::Error::other("the simulated machine has stopped")),
            Some(left) => *left -= 1,
            None => {}
        }
        self.operations += 1;
        Ok(())
    }

    fn check_alive(&self, incarnation: u64) -> io::Result<()> {
        if self.incarnation == incarnation {
            return Ok(());
        }
        Err(io::Error::other("the simulated process was killed"))
    }

    fn take_fault(&mut self, fault: InjectedFault) -> io::Result<()> {
        let Some(at) = self.faults.iter().position(|injected| *injected == fault) else {
            return Ok(());
        };
        self.faults.remove(at);
        Err(io::Error::other(format!("injected fault: {fault:?}")))
    }

    fn record_dir_change(&mut self, change: DirChange) {
        self.unsynced.push(change.clone());
        apply_dir_change(&mut self.names, change);
    }

    /// Frees the inodes that can no longer be reached: they have no open handle and no name, and no
    /// power loss could bring a name back.
    fn free_unreferenced_inodes(&mut self) {
        let created = self.unsynced.iter().filter_map(|change| match change {
            DirChange::Create(_, inode) => Some(inode),
            DirChange::Rename(..) | DirChange::Remove(_) => None,
        });
        let named: BTreeSet<u64> = self
            .names
            .values()
            .chain(self.durable_names.values())
            .chain(created)
            .copied()
            .collect();
        self.inodes.retain(|id, inode| inode.handles > 0 || named.contains(id));
    }

    fn open_handle(&mut self, disk: &MemoryDisk, inode: u64) -> Arc<dyn DiskFile> {
        if let Some(file) = self.inodes.get_mut(&inode) {
            file.handles += 1;
        }
        Arc::new(MemoryFile { disk: disk.clone(), inode })
    }
}

struct MemoryFile {
    disk: MemoryDisk,
    inode: u64,
}

impl MemoryFile {
    fn with_state<T>(
        &self,
        operation: impl FnOnce(&mut DiskState, u64) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.disk.state.lock();
        state.check_alive(self.disk.incarnation)?;
        operation(&mut state, self.inode)
    }
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.incarnation != self.disk.incarnation {
            return;
        }
        if let Some(file) = state.inodes.get_mut(&self.inode) {
            file.handles -= 1;
        }
        state.free_unreferenced_inodes();
    }
}

fn inode_mut(state: &mut DiskState, inode: u64) -> io::Result<&mut Inode> {
    state.inodes.get_mut(&inode).ok_or_else(|| io::ErrorKind::NotFound.into())
}

impl DiskFile for MemoryFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.with_state(|state, inode| {
            state.take_fault(InjectedFault::Read)?;
            state.traffic.read_bytes += buffer.len() as u64;
            inode_mut(state, inode)?.read(buffer, offset)
        })
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.with_state(|state, inode| {
            state.begin_mutation(self.disk.incarnation)?;
            let end = offset + bytes.len() as u64;
            let growth = end.saturating_sub(inode_mut(state, inode)?.bytes().len() as u64);
            if state.used().saturating_add(growth) > state.capacity {
                return Err(io::ErrorKind::StorageFull.into());
            }
            if let Err(error) = state.take_fault(InjectedFault::Write) {
                inode_mut(state, inode)?.write(&bytes[..bytes.len() / 2], offset);
                return Err(error);
            }
            inode_mut(state, inode)?.write(bytes, offset);
            state.traffic.written_bytes += bytes.len() as u64;
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with_state(|state, inode| {
            state.begin_mutation(self.disk.incarnation)?;
            if let Err(error) = state.take_fault(InjectedFault::Sync) {
                inode_mut(state, inode)?.mark_clean();
                return Err(error);
            }
            inode_mut(state, inode)?.sync();
            Ok(())
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.with_state(|state, inode| Ok(inode_mut(state, inode)?.bytes().len() as u64))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with_state(|state, inode| {
            state.begin_mutation(self.disk.incarnation)?;
            let growth = len.saturating_sub(inode_mut(state, inode)?.bytes().len() as u64);
            if state.used().saturating_add(growth) > state.capacity {
                return Err(io::ErrorKind::StorageFull.into());
            }
            inode_mut(state, inode)?.set_len(len);
            Ok(())
        })
    }
}

struct MemoryLock {
    disk: MemoryDisk,
    name: String,
}

impl DiskLock for MemoryLock {}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.incarnation == self.disk.incarnation {
            state.locked.remove(&self.name);
        }
    }
}

impl Disk for MemoryDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state.lock();
        state.check_alive(self.incarnation)?;
        let inode = state.inode(name)?;
        Ok(state.open_handle(self, inode))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state.lock();
        state.begin_mutation(self.incarnation)?;
        let inode = state.next_inode;
        state.next_inode += 1;
        state.inodes.insert(inode, Inode::default());
        state.record_dir_change(DirChange::Create(name.to_owned(), inode));
        Ok(state.open_handle(self, inode))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        state.begin_mutation(self.incarnation)?;
        state.inode(from)?;
        state.record_dir_change(DirChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        state.begin_mutation(self.incarnation)?;
        state.inode(name)?;
        state.record_dir_change(DirChange::Remove(name.to_owned()));
        Ok(())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let state = self.state.lock();
        state.check_alive(self.incarnation)?;
        Ok(state.names.keys().cloned().collect())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        state.begin_mutation(self.incarnation)?;
        state.take_fault(InjectedFault::Sync)?;
        state.durable_names = state.names.clone();
        state.unsynced.clear();
        state.free_unreferenced_inodes();
        Ok(())
    }

    fn lock(&self, name: &str) -> io::Result<Box<dyn DiskLock>> {
        let mut state = self.state.lock();
        state.check_alive(self.incarnation)?;
        if !state.locked.insert(name.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(MemoryLock { disk: self.clone(), name: name.to_owned() }))
    }

    fn space(&self) -> Option<DiskSpace> {
        let state = self.state.lock();
        let free_bytes = state.capacity.saturating_sub(state.used());
        Some(DiskSpace { free_bytes, total_bytes: state.capacity })
    }

    fn location(&self) -> String {
        "memory".to_owned()
    }

    fn execution_mode(&self) -> ExecutionMode {
        self.state.lock().execution_mode
    }

    fn spawn(&self, _name: &str, _work: ThreadTask) -> io::Result<Box<dyn DiskThread>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsynced_changes_are_visible_but_not_durable() {
        let disk = MemoryDisk::default();
        let old = disk.create("old").expect("enough space");
        let new = disk.create("new").expect("enough space");
        disk.remove("new").expect("the file exists");
        disk.sync_dir().expect("no fault is injected");
        old.write_at(b"durable", 0).expect("enough space");
        old.sync_data().expect("no fault is injected");
        old.write_at(b"pending", 0).expect("enough space");
        drop(new);
        disk.create("later").expect("enough space");
        let copy = disk.copy();
        let durable = disk.durable_copy();
        assert_eq!(copy.contents("old").expect("the file exists"), b"pending");
        assert_eq!(durable.contents("old").expect("the file exists"), b"durable");
        assert!(copy.contents("later").is_ok() && durable.contents("later").is_err());
        // Copies are independent of the original.
        copy.open("old").expect("the file exists").write_at(b"elsewhere", 0).expect("enough space");
        assert_eq!(disk.contents("old").expect("the file exists"), b"pending");
    }
}
