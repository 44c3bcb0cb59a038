//! The two wire encodings of a session: protobuf frames, and the JSON of
//! `docs/design/specification.md`.
//!
//! A codec only translates between frames and session types. The only thing that it decides by
//! itself is how much data goes into one frame.

mod binary;
mod json;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use chat::UserId;
use chat::limits::{
    ATTACHMENT_BYTES_MAX, ATTACHMENTS_MAX, ID_BYTES_MAX, MEMBERS_MAX, MENTIONS_MAX,
    REACTION_BYTES_MAX, REACTIONS_MAX, TEXT_BYTES_MAX,
};
use delivery::presence::WATCHED_MAX;
use proto::{Problem, ProblemCode};
use runtime::clock::Clock;
use tokio::time::Instant;
use transport::Encoding;
use transport::connection::{FRAME_BYTES_MAX, WRITE_BATCH_BYTES};

pub(crate) use self::json::{AckStatuses, READS_PER_ITERATION};
use super::RedirectAddresses;
use super::protocol::{ClientRequest, SessionOutput};

/// Maximum number of bytes of messages in one frame, unless a single message is larger.
///
/// Frames are kept small because most clients see no progress until a frame has arrived completely.
/// At 64 kbit/s, a frame of this size takes two seconds.
const BATCH_BYTES_MAX: usize = WRITE_BATCH_BYTES / 4;

/// A history page ends once its messages reach this many bytes.
///
/// The value is far below the frame size limit, because the page's last message may take the page
/// over this value by up to the maximum message size.
const PAGE_BYTES_MAX: usize = 256 << 10;

const _: () = assert!(PAGE_BYTES_MAX + chat::limits::MESSAGE_BYTES_MAX < FRAME_BYTES_MAX);

/// The most that JSON escaping expands one byte: a control character is written as `\u0001`.
const JSON_ESCAPE_BYTES_MAX: usize = 6;
/// The maximum encoded size of a user id in a JSON list. In the worst case, every character is a
/// quote that must be escaped.
const JSON_ID_BYTES_MAX: usize = 2 * ID_BYTES_MAX + 3;

const _: () = assert!(
    BATCH_BYTES_MAX
        + chat::limits::CUSTOM_BYTES_MAX
        + JSON_ESCAPE_BYTES_MAX * (TEXT_BYTES_MAX + ATTACHMENTS_MAX * ATTACHMENT_BYTES_MAX)
        + (MENTIONS_MAX + 2 + REACTIONS_MAX) * JSON_ID_BYTES_MAX
        + JSON_ESCAPE_BYTES_MAX * REACTIONS_MAX * REACTION_BYTES_MAX
        < FRAME_BYTES_MAX
);
const _: () = assert!(BATCH_BYTES_MAX + MEMBERS_MAX * JSON_ID_BYTES_MAX < FRAME_BYTES_MAX);

/// Encoded frames that wait to be written to the connection.
#[derive(Debug, Default)]
pub(crate) struct FrameBuffer {
    pub(crate) frames: VecDeque<Bytes>,
    pub(crate) bytes: usize,
}

impl FrameBuffer {
    fn push(&mut self, frame: Bytes) {
        self.bytes += frame.len();
        self.frames.push_back(frame);
    }
}

/// Rejects a presence watch list with too many users.
fn check_watch_limit(users: BTreeSet<UserId>) -> Result<BTreeSet<UserId>, Problem> {
    if users.len() <= WATCHED_MAX {
        Ok(users)
    } else {
        let detail = format!("users must have at most {WATCHED_MAX} entries");
        Err(Problem::new(ProblemCode::InvalidRequest, detail).with_field("users"))
    }
}

/// The encoder and decoder of one connection.
pub(crate) enum Codec {
    Binary(binary::BinaryCodec),
    Json(Box<json::JsonCodec>),
}

impl Codec {
    /// Creates the codec for `encoding`. `redirects` lists the other nodes for clients that ask for
    /// them. `encryption_forbidden` is reported to a binary client in its welcome frame.
    pub(crate) fn new(
        encoding: Encoding,
        node: u64,
        clock: Arc<dyn Clock>,
        redirects: RedirectAddresses,
        encryption_forbidden: bool,
    ) -> Self {
        match encoding {
            Encoding::Binary => {
                Self::Binary(binary::BinaryCodec::new(node, clock, redirects, encryption_forbidden))
            }
            Encoding::Text => Self::Json(Box::default()),
        }
    }

    /// Decodes a frame and appends its requests, in order, to `requests`.
    ///
    /// # Errors
    /// If a binary frame is malformed. The connection must then be closed.
    pub(crate) fn decode(
        &mut self,
        frame: Bytes,
        requests: &mut Vec<ClientRequest>,
    ) -> Result<(), Problem> {
        match self {
            Self::Binary(codec) => codec.decode(frame, requests),
            Self::Json(codec) => {
                codec.decode(&frame, requests);
                Ok(())
            }
        }
    }

    /// Encodes `output` into frames. Some may stay buffered until [`Codec::flush`].
    pub(crate) fn encode(&mut self, output: SessionOutput, out: &mut FrameBuffer) {
        match self {
            Self::Binary(codec) => codec.encode(output, out),
            Self::Json(codec) => codec.encode(output, Instant::now(), out),
        }
    }

    /// Finishes the frames that are being batched.
    pub(crate) fn flush(&mut self, out: &mut FrameBuffer) {
        if let Self::Json(codec) = self {
            codec.flush(Instant::now(), out);
        }
    }

    /// Returns the JSON codec, if this connection uses it. The driver needs it in order to supply
    /// the delivery statuses that the JSON protocol reports.
    pub(crate) fn as_json(&mut self) -> Option<&mut json::JsonCodec> {
        match self {
            Self::Binary(_) => None,
            Self::Json(codec) => Some(&mut **codec),
        }
    }

    /// Whether any output waits for the driver to read delivery statuses.
    pub(crate) fn has_pending(&self) -> bool {
        match self {
            Self::Binary(_) => false,
            Self::Json(codec) => codec.has_statuses(),
        }
    }

    /// Returns when [`Codec::flush`] must be called even without new output.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        match self {
            Self::Binary(_) => None,
            Self::Json(codec) => codec.poll_timeout(),
        }
    }
}
