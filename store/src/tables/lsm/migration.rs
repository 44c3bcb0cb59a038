//! Converts the manifests of versions 0.2 and 0.3 to the current form, when they are loaded.
//!
//! - Version 0.2 wrote no extension. Its runs count as mixed, and its vital rows have to be copied
//!   from the table files.
//! - Version 0.3 put a prefix before a manifest that has lost ranges.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::manifest::Manifest;
use super::scan::{MergedScan, ScanSpec};
use super::storage::Storage;
use crate::StoreError;
use crate::tables::Partition;

/// The prefix of version 0.3. It is not a valid encoding of a number, so no other manifest starts
/// with it.
const HAS_LOST_RANGES: [u8; 10] = [0xff; 10];

/// Returns the manifest in `plain`, or `None` if that is not a manifest of an earlier version.
pub(super) fn convert_manifest(
    storage: &Storage,
    plain: &[u8],
) -> Result<Option<Manifest>, StoreError> {
    if let Some(current) = plain.strip_prefix(&HAS_LOST_RANGES) {
        return Ok(Manifest::decode(current));
    }
    let Some((mut manifest, [])) = Manifest::decode_without_extension(plain) else {
        return Ok(None);
    };
    manifest.vital_rows = Arc::new(read_vital_rows(storage, &manifest)?);
    Ok(Some(manifest))
}

/// Reads the vital rows, without which the node cannot even start a repair, from the table files.
fn read_vital_rows(
    storage: &Storage,
    manifest: &Manifest,
) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StoreError> {
    let mut rows = BTreeMap::new();
    let is_vital = |partition: &&Partition| (storage.layout.is_vital)(partition.prefix());
    // The table files hold the only copy of these rows. Damage to them is therefore reported as
    // corruption, just like damage to the manifest.
    let unrecoverable = |error| match error {
        StoreError::Damaged { file, detail } => StoreError::corrupt(file, 0, detail),
        error => error,
    };
    for partition in manifest.partitions.keys().filter(is_vital) {
        let mut scan = MergedScan::new(&manifest.runs, &ScanSpec::sequential(partition.range()));
        while let Some(entry) = scan.next(storage).map_err(unrecoverable)? {
            rows.extend(entry.value.map(|value| (entry.key.to_vec(), value.to_vec())));
        }
    }
    Ok(rows)
}
