//! Conversions of [`UnreadableRanges`] to and from protobuf, for frames, commands and rows.

use chat::{Seq, UnreadableRanges};

use crate::{DecodeError, frames};

/// Converts ranges to the `unreadable` field of a [`frames::Confirm`] or [`frames::Status`].
pub fn unreadable_to_wire(ranges: &UnreadableRanges) -> Vec<frames::SeqRange> {
    ranges.iter().map(|(first, last)| frames::SeqRange { first: first.0, last: last.0 }).collect()
}

/// Validates and converts an `unreadable` field.
///
/// # Errors
/// [`DecodeError`] if there are too many ranges, or one is empty or out of order.
pub fn unreadable_from_wire(ranges: &[frames::SeqRange]) -> Result<UnreadableRanges, DecodeError> {
    UnreadableRanges::parse(ranges.iter().map(|range| (Seq(range.first), Seq(range.last))))
        .map_err(DecodeError::for_field("unreadable"))
}
