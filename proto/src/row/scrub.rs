//! Encoding of the progress of a node's scrub, the background scan for corrupt data.

use bytes::Bytes;
use chat::Timestamp;
use prost::Message as _;

use crate::{DecodeError, rows};

/// The position of the scrubber, which periodically reads every row. It is persisted so that a pass
/// resumes after a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubProgress {
    /// The next slot to scrub, below [`chat::SLOTS`].
    pub slot: u16,
    /// When the current pass started.
    pub started_at: Timestamp,
}

/// Encodes the scrub progress.
pub fn encode_scrub(scrub: ScrubProgress) -> Bytes {
    let ScrubProgress { slot, started_at } = scrub;
    rows::ScrubProgress { slot: slot.into(), started_at_ms: started_at.0 }.encode_to_vec().into()
}

/// Decodes the scrub progress.
///
/// # Errors
/// [`DecodeError`] if the row is malformed or its slot is out of range.
pub fn decode_scrub(bytes: &[u8]) -> Result<ScrubProgress, DecodeError> {
    let row = rows::ScrubProgress::decode(bytes).map_err(DecodeError::for_field("scrub"))?;
    let slot = u16::try_from(row.slot).ok().filter(|slot| *slot < chat::SLOTS);
    let slot = slot.ok_or_else(|| DecodeError::new("scrub.slot", "slot out of range"))?;
    Ok(ScrubProgress { slot, started_at: Timestamp(row.started_at_ms) })
}
