//! Tests that finished blobs survive crashes and power loss, and that unfinished writes leave no
//! files behind.

use proptest::prelude::*;

use super::*;
use crate::MemoryDisk;
use crate::encryption::{DataCipher, Entropy, NodeKey};

const NAME: &str = "ab0123";
const BOUNDARY_LENGTHS: [usize; 7] = [
    0,
    1,
    SEGMENT_BYTES - 1,
    SEGMENT_BYTES,
    SEGMENT_BYTES + 1,
    2 * SEGMENT_BYTES,
    2 * SEGMENT_BYTES + 77,
];

struct CountingEntropy(std::sync::atomic::AtomicU8);

impl Entropy for CountingEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill_with(|| self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
    }
}

fn new_cipher(dir: &std::path::Path) -> Arc<dyn RecordCipher> {
    let entropy = CountingEntropy(Default::default());
    let key = NodeKey::load_or_create(&dir.join("node.key"), &entropy).expect("a key");
    Arc::new(DataCipher::open(&dir.join("data.keys"), key, Box::new(entropy)).expect("a ring"))
}

fn blob_store(disk: &MemoryDisk, cipher: Option<Arc<dyn RecordCipher>>) -> BlobStore {
    BlobStore::new(Arc::new(SingleBlobDir(Arc::new(disk.clone()))), cipher)
}

fn test_bytes(length: usize) -> Vec<u8> {
    (0..length).map(|at| u8::try_from(at % 251).expect("below 251")).collect()
}

fn write_blob(blobs: &BlobStore, content: &[u8]) {
    let mut writer = blobs.create(NAME).expect("a writer");
    for chunk in content.chunks(50_000) {
        writer.append(chunk).expect("enough space");
    }
    assert_eq!(writer.finish().expect("the disk works"), content.len() as u64);
}

#[test]
fn any_range_reads_back_with_and_without_encryption() {
    let dir = tempfile::tempdir().expect("a directory");
    for cipher in [None, Some(new_cipher(dir.path()))] {
        for length in BOUNDARY_LENGTHS {
            let disk = MemoryDisk::default();
            let blobs = blob_store(&disk, cipher.clone());
            let content = test_bytes(length);
            write_blob(&blobs, &content);
            let blob = blobs.open(NAME).expect("a disk").expect("a blob");
            assert_eq!(blob.bytes(), length as u64);
            assert_eq!(blob.read(0, length).expect("intact"), content);
            for at in BOUNDARY_LENGTHS.into_iter().filter(|at| *at < length) {
                let rest = blob.read(at as u64, length - at).expect("intact");
                assert_eq!(rest, content[at..], "from {at} of {length}");
                assert_eq!(blob.read(at as u64, 1).expect("intact")[0], content[at]);
            }
            let stored = disk.contents(NAME).expect("a file");
            let has_plaintext =
                length > 300 && stored.windows(200).any(|part| part == &content[..200]);
            assert_eq!(
                has_plaintext,
                length > 300 && cipher.is_none(),
                "plaintext is on disk only without encryption"
            );
        }
    }
}

#[test]
fn modified_truncated_or_renamed_blob_fails_to_read() {
    let disk = MemoryDisk::default();
    let blobs = blob_store(&disk, None);
    write_blob(&blobs, &test_bytes(2 * SEGMENT_BYTES));
    let intact = disk.contents(NAME).expect("a file");
    let read = |name: &str| {
        let blob = blobs.open(name)?.expect("a file");
        blob.read(0, usize::try_from(blob.bytes()).expect("small"))
    };
    assert!(read(NAME).is_ok());
    // Truncate at a segment boundary. The file then has a valid length, so the length alone does
    // not reveal the truncation.
    let cut = intact.len() - SEGMENT_BYTES - 4;
    disk.put(NAME, intact[..cut].to_vec());
    assert!(read(NAME).is_err());
    disk.put("ab9999", intact.clone());
    assert!(read("ab9999").is_err(), "under another name");
    for at in [0, 7, 8, 20, intact.len() - 1] {
        let mut altered = intact.clone();
        altered[at] ^= 4;
        disk.put(NAME, altered);
        assert!(read(NAME).is_err(), "byte {at}");
    }
}

#[test]
fn power_loss_keeps_finished_blobs_and_discards_partial_ones() {
    for seed in 0..20 {
        let disk = MemoryDisk::default();
        let blobs_before = blob_store(&disk, None);
        write_blob(&blobs_before, &test_bytes(70_000));
        let mut writer = blobs_before.create("ab7777").expect("a writer");
        writer.append(&test_bytes(200_000)).expect("enough space");
        std::mem::forget(writer);
        let disk = disk.power_loss(seed);
        let blobs = blob_store(&disk, None);
        blobs.remove_abandoned().expect("a disk");
        assert_eq!(blobs.names().expect("a disk"), [NAME]);
        assert_eq!(disk.list().expect("a disk"), [NAME], "no partial file is left");
        let blob = blobs.open(NAME).expect("a disk").expect("a blob");
        assert_eq!(blob.read(0, 70_000).expect("intact"), test_bytes(70_000));
    }
}

#[test]
fn abandoned_files_are_removed_but_active_writes_are_not() {
    let disk = MemoryDisk::default();
    let mut abandoned = blob_store(&disk, None).create("ab7777").expect("a writer");
    abandoned.append(&test_bytes(200_000)).expect("enough space");
    std::mem::forget(abandoned);
    let blobs = blob_store(&disk, None);
    let mut writer = blobs.create(NAME).expect("a writer");
    writer.append(&test_bytes(200_000)).expect("enough space");
    assert_eq!(blobs.clone().remove_abandoned_in("ab").expect("a disk"), 1);
    assert_eq!(writer.finish().expect("the partial file still exists"), 200_000);
    assert_eq!(disk.list().expect("a disk"), [NAME]);
    assert_eq!(blobs.remove_abandoned().expect("a disk"), 0);
}

#[test]
fn blobs_are_listed_one_directory_at_a_time() {
    let disk = MemoryDisk::default();
    let blobs = blob_store(&disk, None);
    for name in ["ab1", "cd1", "ab2"] {
        blobs.create(name).expect("a writer").finish().expect("a disk");
    }
    assert_eq!(blobs.dir_names().expect("a disk"), ["ab", "cd"]);
    assert_eq!(blobs.names_in("ab").expect("a disk"), ["ab1", "ab2"]);
    assert_eq!(blobs.names_in("cd").expect("a disk"), ["cd1"]);
    assert_eq!(blobs.names().expect("a disk"), ["ab1", "ab2", "cd1"]);
}

#[test]
fn dropped_or_failed_writer_leaves_no_file() {
    let disk = MemoryDisk::default();
    let blobs = blob_store(&disk, None);
    let mut writer = blobs.create(NAME).expect("a writer");
    writer.append(b"abc").expect("enough space");
    drop(writer);
    assert!(disk.list().expect("a disk").is_empty());
    disk.set_capacity(disk.used() + 100);
    let mut writer = blobs.create(NAME).expect("a writer");
    let full = writer.append(&test_bytes(3 * SEGMENT_BYTES));
    assert!(matches!(full, Err(StoreError::Full { .. })), "{full:?}");
    drop(writer);
    disk.set_capacity(u64::MAX);
    assert!(disk.list().expect("a disk").is_empty());
    assert!(blobs.open(NAME).expect("a disk").is_none());
}

#[test]
fn append_unless_disk_low_leaves_the_disk_reserve_free() {
    let disk = MemoryDisk::default();
    let blobs = blob_store(&disk, None);
    let capacity = 40 * SEGMENT_BYTES as u64;
    disk.set_capacity(capacity);
    let mut writer = blobs.create(NAME).expect("a writer");
    let chunk = test_bytes(SEGMENT_BYTES);
    let refused = loop {
        if let Err(error) = writer.append_unless_disk_low(&chunk) {
            break error;
        }
    };
    assert!(matches!(refused, StoreError::Full { .. }), "{refused:?}");
    let free = capacity - disk.used();
    assert!((capacity / 3..=capacity / 2).contains(&free), "{free} of {capacity}");
    writer.append(&chunk).expect("a plain append may use the reserve");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn paused_write_resumes_after_power_loss(
        steps in proptest::collection::vec(0..100_000_usize, 1..5), seed in any::<u64>(),
        unsaved in 0..150_000_usize,
    ) {
        let mut disk = MemoryDisk::default();
        let content = test_bytes(steps.iter().sum());
        let mut written = 0;
        for (count, step) in steps.iter().enumerate() {
            let blobs = blob_store(&disk, None);
            let mut replayed = Vec::new();
            let mut writer = match count {
                0 => blobs.create_resumable(NAME).expect("a writer"),
                _ => {
                    let writer = blobs.resume(NAME, |chunk| replayed.extend_from_slice(chunk));
                    writer.expect("a disk").expect("it was paused")
                }
            };
            // Everything before the pause survives; later data may survive too.
            prop_assert!(writer.bytes() >= written as u64);
            prop_assert_eq!(&replayed[..written.min(replayed.len())], &content[..written.min(replayed.len())]);
            prop_assert_eq!(replayed.len() as u64, writer.bytes());
            let have = usize::try_from(writer.bytes()).expect("small");
            if have > written {
                // Some of the filler bytes that were appended without a sync survived the power
                // loss. They are not part of `content`, so this test case cannot continue.
                return Ok(());
            }
            writer.append(&content[written..written + step]).expect("enough space");
            writer.pause().expect("a disk");
            written += step;
            writer.append(&vec![0xEE; unsaved]).expect("enough space");
            std::mem::forget(writer);
            disk = disk.power_loss(seed);
        }
        let blobs = blob_store(&disk, None);
        let writer = blobs.resume(NAME, |_| ()).expect("a disk").expect("it was paused");
        if writer.bytes() == written as u64 {
            writer.finish().expect("a disk");
            let blob = blobs.open(NAME).expect("a disk").expect("a blob");
            prop_assert_eq!(blob.read(0, written).expect("intact"), content);
        }
    }
}
