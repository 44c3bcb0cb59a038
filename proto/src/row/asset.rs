//! Encoding of the rows for assets (uploaded files): their records, resumable uploads, storage
//! accounting, and each conversation's grant epoch.
//!
//! The grant epoch is a fencing token that invalidates older grants of access.

use bytes::Bytes;
use chat::{Asset, AssetCharge, GrantEpoch, Holder, StorageUsage, Timestamp, UserId};
use prost::Message as _;

use crate::{DecodeError, convert, rows};

/// Encodes an asset record.
pub fn encode_asset(asset: &Asset) -> Bytes {
    let grant_epochs = asset.grants.values().map(|grant_epoch| grant_epoch.0);
    let has_grant_epoch = grant_epochs.clone().any(|grant_epoch| grant_epoch != 0);
    let row = rows::Asset {
        owner: asset.owner.as_str().to_owned(),
        size: asset.size,
        sha256: Bytes::copy_from_slice(&asset.sha256.0),
        name: asset.name.clone(),
        media_type: asset.media_type.clone(),
        created_at_ms: asset.created_at.0,
        holders: asset.holders.iter().map(|holder| holder.0).collect(),
        grants: asset.grants.keys().map(|id| convert::conversation_bytes(*id)).collect(),
        holds: asset.holds.iter().copied().collect(),
        withdrawn: asset.withdrawn,
        // If all grant epochs are zero, omit them. The row then has the same bytes as in releases
        // that had no grant epochs.
        grant_epochs: if has_grant_epoch { grant_epochs.collect() } else { Vec::new() },
    };
    row.encode_to_vec().into()
}

/// Decodes an asset record.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_asset(bytes: &[u8]) -> Result<Asset, DecodeError> {
    let row = rows::Asset::decode(bytes).map_err(DecodeError::for_field("asset"))?;
    let grant_epochs = match row.grant_epochs.len() {
        0 => vec![0; row.grants.len()],
        count if count == row.grants.len() => row.grant_epochs,
        count => {
            return Err(DecodeError::new(
                "asset.grant_epochs",
                format!("expected one grant epoch per grant, found {count}"),
            ));
        }
    };
    let grants = row.grants.iter().zip(grant_epochs).map(|(id, grant_epoch)| {
        convert::conversation("asset.grants", id)
            .map(|conversation| (conversation, GrantEpoch(grant_epoch)))
    });
    Ok(Asset {
        owner: convert::user("asset.owner", &row.owner)?,
        size: row.size,
        sha256: convert::digest("asset.sha256", &row.sha256)?,
        created_at: Timestamp(row.created_at_ms),
        holders: row.holders.into_iter().map(Holder).collect(),
        grants: grants.collect::<Result<_, _>>()?,
        holds: row.holds.into_iter().collect(),
        withdrawn: row.withdrawn,
        name: row.name,
        media_type: row.media_type,
    })
}

/// Encodes a conversation's grant epoch.
pub fn encode_grant_epoch(grant_epoch: GrantEpoch) -> Bytes {
    rows::GrantEpoch { number: grant_epoch.0 }.encode_to_vec().into()
}

/// Decodes a conversation's grant epoch.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_grant_epoch(bytes: &[u8]) -> Result<GrantEpoch, DecodeError> {
    rows::GrantEpoch::decode(bytes)
        .map(|row| GrantEpoch(row.number))
        .map_err(DecodeError::for_field("grant_epoch"))
}

/// The metadata that a client declares when it creates a resumable upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadMetadata {
    /// The uploading user.
    pub owner: UserId,
    /// The total size in bytes.
    pub size: u64,
    /// The file name, or empty if it has none.
    pub name: String,
    /// The declared media type.
    pub media_type: String,
    /// When the upload was created.
    pub created_at: Timestamp,
}

/// Encodes the metadata of a resumable upload.
pub fn encode_upload(upload: &UploadMetadata) -> Bytes {
    let row = rows::UploadMetadata {
        owner: upload.owner.as_str().to_owned(),
        size: upload.size,
        name: upload.name.clone(),
        media_type: upload.media_type.clone(),
        created_at_ms: upload.created_at.0,
    };
    row.encode_to_vec().into()
}

/// Decodes the metadata of a resumable upload.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_upload(bytes: &[u8]) -> Result<UploadMetadata, DecodeError> {
    let row = rows::UploadMetadata::decode(bytes).map_err(DecodeError::for_field("upload"))?;
    Ok(UploadMetadata {
        owner: convert::user("upload.owner", &row.owner)?,
        size: row.size,
        name: row.name,
        media_type: row.media_type,
        created_at: Timestamp(row.created_at_ms),
    })
}

/// Encodes a user's total storage usage.
pub fn encode_storage_usage(usage: &StorageUsage) -> Bytes {
    rows::StorageUsage {
        bytes: usage.bytes,
        assets: usage.assets,
        message_bytes: usage.message_bytes,
        key_backup_bytes: usage.key_backup_bytes,
    }
    .encode_to_vec()
    .into()
}

/// Decodes a user's total storage usage.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_storage_usage(bytes: &[u8]) -> Result<StorageUsage, DecodeError> {
    let row = rows::StorageUsage::decode(bytes).map_err(DecodeError::for_field("storage"))?;
    Ok(StorageUsage {
        bytes: row.bytes,
        assets: row.assets,
        message_bytes: row.message_bytes,
        key_backup_bytes: row.key_backup_bytes,
    })
}

/// Encodes one asset's charge against a user's quota.
pub fn encode_storage_charge(charge: &AssetCharge) -> Bytes {
    rows::StorageCharge { bytes: charge.bytes, at_ms: charge.at.0 }.encode_to_vec().into()
}

/// Decodes one asset's charge against a user's quota.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_storage_charge(bytes: &[u8]) -> Result<AssetCharge, DecodeError> {
    let row =
        rows::StorageCharge::decode(bytes).map_err(DecodeError::for_field("storage_charge"))?;
    Ok(AssetCharge { bytes: row.bytes, at: Timestamp(row.at_ms) })
}
