//! The backup manifest, a JSON file that lists the chunks of one backup.
//!
//! The field names are part of the stored format and must never change. The manifest holds no
//! secrets. The secrets in the cluster state are stored in the encrypted chunks.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::migration;
use crate::DecodeError;

/// Identifies the manifest format.
pub const SCHEMA: &str = "synod/backup/v1";
/// The format version that this build writes.
pub const FORMAT_VERSION: u32 = 8;
/// Maximum size of a manifest, which is read into memory at once. Enough for about 200,000 index
/// chunks, each of which lists about a thousand chunks of rows.
pub const MANIFEST_BYTES_MAX: u64 = 64 << 20;
/// Maximum size of an encrypted chunk. A chunk holds at least one row, and a row can be 16 MiB.
pub const CHUNK_BYTES_MAX: u64 = 32 << 20;
/// Maximum number of Raft groups in a cluster, including group 0.
const GROUPS_MAX: usize = 257;

/// The name of a chunk: 32 bytes, written as lowercase hex. Parsing is strict because the name
/// becomes part of a file path.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkName(pub [u8; 32]);

/// The name of a backup within its directory. Ids sort chronologically.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct BackupId(String);

/// The string is not a valid [`BackupId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a backup id must have 1 to {} characters from 0-9, A-Z, a-z and '-'", BackupId::BYTES_MAX)]
pub struct BackupIdError;

/// A reference from the manifest to a chunk of rows, assets or log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkRef {
    /// The chunk's name.
    pub name: ChunkName,
    /// The size of the chunk's file in bytes.
    pub bytes: u64,
    /// The SHA-256 of the chunk's file, so that a copy can be verified without the backup key.
    pub sha256: ChunkName,
}

/// The manifest's section for one Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSection {
    /// The group's id. Group 0 is the metadata group.
    pub group: u32,
    /// Start of the group's slot range. The range is empty for group 0.
    pub first_slot: u16,
    /// End of the group's slot range, exclusive.
    pub end_slot: u16,
    /// The term of the last log entry reflected in the conversation rows.
    pub term: u64,
    /// The index of the last log entry reflected in the conversation rows.
    pub index: u64,
    /// The index of the last log entry reflected in the user and asset rows. At least `index`.
    pub users_index: u64,
    /// The number of rows.
    pub rows: u64,
    /// The chunks of rows that are in no layer. A new backup has them only for group 0.
    pub chunks: Vec<ChunkRef>,
    /// The rows of a shard. Absent for group 0, in the log archive, and if they are in `chunks`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<ShardRows>,
}

/// One layer of rows, given as its index chunks in key order. An index chunk lists the chunks that
/// hold the rows.
///
/// A layer is a sorted run of rows and tombstones. Layers are listed oldest first, and the newest
/// one that has a key decides that key's value.
pub type LayerRef = Vec<ChunkRef>;

/// The rows of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRows {
    /// The checkpoint of the source replica's tables at [`GroupSection::index`]. Present only if
    /// that replica can list the changes made after the checkpoint.
    pub source: Option<SourceCheckpoint>,
    /// The replica's checksum of its rows at the group's `index`. It covers `conversations` and
    /// `base_users`.
    pub checksum: u64,
    /// The rows of conversations and of the Raft group's own state, at the group's `index`.
    pub conversations: Vec<LayerRef>,
    /// The user and asset rows at the group's `index`. The next backup builds on these layers.
    pub base_users: UserLayers,
    /// The user and asset rows at [`GroupSection::users_index`]. A restore uses these rows. They
    /// share most chunks with `base_users`.
    pub users: UserLayers,
}

/// A shard's user and asset rows, which are the rows that conversations refer to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserLayers {
    /// The accounts and all rows that belong to them.
    pub accounts: Vec<LayerRef>,
    /// The records of assets.
    pub assets: Vec<LayerRef>,
}

impl UserLayers {
    /// Returns the account layers and the asset layers. No key occurs in both kinds.
    pub fn layers(&self) -> impl Iterator<Item = &LayerRef> {
        self.accounts.iter().chain(&self.assets)
    }
}

/// A checkpoint of one node's tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceCheckpoint {
    /// The node.
    pub node: u64,
    /// Distinguishes this instance of the tables from every other instance.
    pub incarnation: u64,
    /// The number of batches that had been written to the tables at the checkpoint.
    pub generation: u64,
}

/// The manifest's section for assets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssetSection {
    /// The number of assets.
    pub count: u64,
    /// Their total size in bytes.
    pub bytes: u64,
    /// The number of assets whose data no node had.
    pub missing: u64,
    /// The result of checking the chunks that earlier backups wrote.
    #[serde(default, skip_serializing_if = "RereadStats::is_default")]
    pub reread: RereadStats,
    /// The chunks of the asset list that are in no layer. A new backup has none.
    pub chunks: Vec<ChunkRef>,
    /// The layers that hold the list of assets. No asset is in two layers, and there are no
    /// tombstones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layers: Vec<LayerRef>,
}

/// Statistics of the scrub, which re-reads every chunk periodically to detect corruption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RereadStats {
    /// The time up to which the scrub is complete, in milliseconds since the Unix epoch: every
    /// chunk that was due by then has been re-read. 0 if the scrub had not started.
    pub until_ms: u64,
    /// The number of chunks in this backup directory that had been re-read by `until_ms`.
    pub chunks: u64,
    /// The number of assets that had a corrupt chunk and had to be copied again.
    pub damaged: u64,
}

impl RereadStats {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The size of a backup, and how much of it was new to the backup directory. Sizes are file sizes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTotals {
    /// The number of chunks, including those of assets.
    pub chunks: u64,
    /// The size of all chunks in bytes.
    pub bytes: u64,
    /// The number of chunks that this backup wrote.
    pub new_chunks: u64,
    /// The size of the new chunks in bytes.
    pub new_bytes: u64,
}

/// Describes one backup or one log archive segment. A segment has log entries instead of rows,
/// except for the rows of group 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Always [`SCHEMA`].
    pub schema: String,
    /// [`FORMAT_VERSION`], or an earlier one that [`migration`] describes.
    pub version: u32,
    /// The backup's id.
    pub id: BackupId,
    /// The id of the cluster that was backed up.
    pub cluster: String,
    /// The cluster's history epoch.
    pub history_epoch: u64,
    /// The node that made the backup.
    pub node: u64,
    /// The start time in milliseconds since the Unix epoch. The backup contains every write
    /// acknowledged before it.
    pub started_at_ms: u64,
    /// The completion time in milliseconds since the Unix epoch.
    pub ended_at_ms: u64,
    /// The fingerprint of the backup key, in hex.
    pub key: String,
    /// Every Raft group, sorted by id.
    pub groups: Vec<GroupSection>,
    /// The assets.
    pub assets: AssetSection,
    /// The chunks of archived log entries, up to the indexes given in `groups`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub log: Vec<ChunkRef>,
    /// The size of the backup.
    pub totals: BackupTotals,
}

impl Manifest {
    /// Returns the section for the given Raft group.
    #[must_use]
    pub fn group(&self, group: u32) -> Option<&GroupSection> {
        self.groups.iter().find(|section| section.group == group)
    }

    /// Returns the layers of all shards.
    pub fn shard_layers(&self) -> impl Iterator<Item = &LayerRef> {
        self.groups.iter().flat_map(|section| &section.shard).flat_map(|rows| {
            rows.conversations.iter().chain(rows.base_users.layers()).chain(rows.users.layers())
        })
    }

    /// Returns every chunk that the manifest lists directly. Chunks that are only referenced from
    /// other chunks are not included.
    pub fn chunks(&self) -> impl Iterator<Item = &ChunkRef> {
        let rows = self.groups.iter().flat_map(|section| &section.chunks);
        let indexes = self.shard_layers().chain(&self.assets.layers).flatten();
        rows.chain(indexes).chain(&self.assets.chunks).chain(&self.log)
    }

    fn validate(&self) -> Result<(), DecodeError> {
        let require = |condition, field| {
            if condition { Ok(()) } else { Err(DecodeError::new(field, "out of bounds")) }
        };
        let groups: BTreeSet<u32> = self.groups.iter().map(|section| section.group).collect();
        let ascending = self.groups.windows(2).all(|pair| pair[0].group < pair[1].group);
        require(ascending && groups.len() <= GROUPS_MAX, "manifest.groups")?;
        require(groups.contains(&0), "manifest.groups")?;
        for section in &self.groups {
            require(section.first_slot <= section.end_slot, "manifest.groups.slots")?;
            require(section.end_slot <= chat::SLOTS, "manifest.groups.slots")?;
            require(section.index <= section.users_index, "manifest.groups.index")?;
            require(section.users_index < 1 << 62, "manifest.groups.index")?;
        }
        require(self.chunks().all(|chunk| chunk.bytes <= CHUNK_BYTES_MAX), "manifest.chunks.bytes")
    }
}

/// Encodes a manifest as pretty-printed JSON.
#[must_use]
pub fn encode_manifest(manifest: &Manifest) -> Bytes {
    serde_json::to_vec_pretty(manifest).expect("a manifest always serializes to JSON").into()
}

/// Decodes and validates a manifest.
///
/// # Errors
/// [`DecodeError`] if it is malformed, has another format version (the field is then
/// `manifest.version`), or has a value out of bounds.
pub fn decode_manifest(bytes: &[u8]) -> Result<Manifest, DecodeError> {
    #[derive(Deserialize)]
    struct Version {
        schema: String,
        version: u32,
    }
    if bytes.len() as u64 > MANIFEST_BYTES_MAX {
        return Err(DecodeError::new("manifest", "too long"));
    }
    // Check the version first, so that a newer format is reported as such and not as a missing
    // field.
    let found: Version =
        crate::json::from_slice(bytes).map_err(DecodeError::for_field("manifest"))?;
    let is_readable = found.version == FORMAT_VERSION || migration::is_readable(found.version);
    if found.schema != SCHEMA || !is_readable {
        let found = format!(
            "found {} version {}, expected {SCHEMA} version {FORMAT_VERSION}: use the release \
             that wrote it",
            found.schema, found.version
        );
        return Err(DecodeError::new("manifest.version", found));
    }
    let manifest: Manifest =
        crate::json::from_slice(bytes).map_err(DecodeError::for_field("manifest"))?;
    manifest.validate()?;
    Ok(manifest)
}

impl BackupId {
    /// Maximum length of an id. Generated ids, a timestamp and a node id, are much shorter.
    pub const BYTES_MAX: usize = 64;

    /// Returns the id as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for BackupId {
    type Err = BackupIdError;

    fn from_str(text: &str) -> Result<Self, BackupIdError> {
        let valid_chars = text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        let valid_length = (1..=Self::BYTES_MAX).contains(&text.len());
        if valid_chars && valid_length { Ok(Self(text.to_owned())) } else { Err(BackupIdError) }
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for BackupId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

impl ChunkName {
    fn parse(text: &str) -> Option<Self> {
        let mut name = [0; 32];
        hex::decode_to_slice(text, &mut name).ok()?;
        (!text.contains(char::is_uppercase)).then_some(Self(name))
    }
}

impl FromStr for ChunkName {
    type Err = DecodeError;

    fn from_str(text: &str) -> Result<Self, DecodeError> {
        Self::parse(text)
            .ok_or_else(|| DecodeError::new("name", "expected 64 lowercase hex digits"))
    }
}

impl fmt::Display for ChunkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for ChunkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for ChunkName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ChunkName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn manifest() -> Manifest {
        let chunk = ChunkRef { name: ChunkName([1; 32]), bytes: 9, sha256: ChunkName([2; 32]) };
        let section = |group| GroupSection {
            group,
            first_slot: 0,
            end_slot: 16,
            term: 3,
            index: 7,
            users_index: 8,
            rows: 5,
            chunks: vec![chunk],
            shard: None,
        };
        Manifest {
            schema: SCHEMA.into(),
            version: FORMAT_VERSION,
            id: "20261123T030000Z-n1".parse().expect("valid"),
            cluster: "demo".into(),
            history_epoch: 0,
            node: 1,
            started_at_ms: 1,
            ended_at_ms: 2,
            key: "00".into(),
            groups: vec![section(0), section(1)],
            assets: AssetSection { chunks: vec![chunk], ..AssetSection::default() },
            log: vec![chunk],
            totals: BackupTotals::default(),
        }
    }

    #[test]
    fn manifest_round_trips() {
        let manifest = manifest();
        assert_eq!(decode_manifest(&encode_manifest(&manifest)), Ok(manifest));
    }

    #[test]
    fn other_format_version_is_reported() {
        let newer = Manifest { version: FORMAT_VERSION + 1, ..manifest() };
        let error = decode_manifest(&encode_manifest(&newer)).expect_err("unsupported version");
        assert_eq!(error.field, "manifest.version");
        let bare = br#"{"schema":"synod/backup/v9","version":1}"#;
        assert_eq!(
            decode_manifest(bare).expect_err("unsupported schema").field,
            "manifest.version"
        );
    }

    #[test]
    fn invalid_manifest_error_names_the_field() {
        let error_field = |manifest: &Manifest| {
            decode_manifest(&encode_manifest(manifest)).expect_err("manifest is invalid").field
        };
        let mut duplicate_group = manifest();
        duplicate_group.groups[1].group = 0;
        assert_eq!(error_field(&duplicate_group), "manifest.groups");
        let mut bad_slots = manifest();
        bad_slots.groups[1].end_slot = chat::SLOTS + 1;
        assert_eq!(error_field(&bad_slots), "manifest.groups.slots");
        let mut bad_index = manifest();
        bad_index.groups[1].users_index = 6;
        assert_eq!(error_field(&bad_index), "manifest.groups.index");
        let mut oversized = manifest();
        oversized.assets.chunks[0].bytes = CHUNK_BYTES_MAX + 1;
        assert_eq!(error_field(&oversized), "manifest.chunks.bytes");
    }

    #[test]
    fn backup_ids_and_chunk_names_reject_paths() {
        for invalid in ["", "..", "a/b", "a.b", " a", &"a".repeat(65)] {
            assert!(invalid.parse::<BackupId>().is_err(), "{invalid}");
        }
        for invalid in ["", "../../etc/passwd", &"A".repeat(64), &"0".repeat(63), &"é".repeat(32)]
        {
            assert!(invalid.parse::<ChunkName>().is_err(), "{invalid}");
        }
        let name = ChunkName([0xa5; 32]);
        assert_eq!(name.to_string().parse(), Ok(name));
    }

    proptest! {
        #[test]
        fn random_text_never_panics(text in crate::arbitrary::text(60)) {
            let _ = decode_manifest(text.as_bytes());
            let _ = text.parse::<ChunkName>();
            let _ = text.parse::<BackupId>();
        }
    }
}
