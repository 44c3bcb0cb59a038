//! Typed requests between nodes. A request and its response are serde types, encoded as CBOR
//! (RFC 8949) with the names of their fields and variants, and sent on the forward lane.
//!
//! Two releases run together during an upgrade, so these types, and all that they contain, may
//! change only as follows (`docs/decisions/0092-peer-encoding.md`):
//!
//! * A struct may gain a field that is an `Option` or has `#[serde(default)]`. An older node drops
//!   it, so a field that affects stored state or access also needs a feature level.
//! * A new request or enum variant may be sent only from a new feature level on.
//! * Any other change needs a request with a new name.
//!
//! The test `node/tests/peer_schema.rs` compares every registered request with its committed shape.

#[cfg(any(test, feature = "testing"))]
pub mod schema;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use metrics::Counter;
use parking_lot::RwLock;
use raft::NodeId;
use runtime::stats;
use serde::Serialize;
use serde::de::DeserializeOwned;
use transport::peer::{PeerError, code};

use super::peers::{NOT_READY, PeerClient};

/// The initial size of an encoding buffer. It is enough for most requests, so the buffer rarely has
/// to grow.
const INITIAL_BUFFER_BYTES: usize = 256;

/// A request to one node. The request and its response must each be smaller than 8 MiB encoded.
pub trait PeerRequest: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Identifies the request on the wire. Unique among requests and queries.
    const NAME: &'static str;
    /// The other node's answer.
    type Response: Serialize + DeserializeOwned + Send + 'static;
}

/// Resolves to an encoded response, or to an error code of the peer transport.
pub type ResponseFuture = BoxFuture<'static, Result<Bytes, String>>;

struct Handler {
    respond: Box<dyn Fn(NodeId, Bytes) -> ResponseFuture + Send + Sync>,
    requests: Counter,
}

/// The handlers of this node, by request name. Cheap to clone.
#[derive(Clone, Default)]
pub struct RpcHandlers(Arc<RwLock<BTreeMap<&'static str, Arc<Handler>>>>);

impl RpcHandlers {
    /// Handles requests of type `R` from now on. `handler` also gets the sender's id. It is called
    /// on the task that reads from the peer, so slow work belongs in the future that it returns.
    pub fn register<R: PeerRequest, F>(
        &self,
        handler: impl Fn(NodeId, R) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = R::Response> + Send + 'static,
    {
        #[cfg(feature = "testing")]
        schema::record::<R, R::Response>(R::NAME);
        self.register_encoded(R::NAME, move |from, body| match decode(&body) {
            Some(request) => handler(from, request).map(|response| Ok(encode(&response))).boxed(),
            None => refuse(code::MALFORMED),
        });
    }

    pub(crate) fn register_encoded(
        &self,
        name: &'static str,
        handler: impl Fn(NodeId, Bytes) -> ResponseFuture + Send + Sync + 'static,
    ) {
        let handler = Handler { respond: Box::new(handler), requests: stats::peer_requests(name) };
        let previous = self.0.write().insert(name, Arc::new(handler));
        assert!(previous.is_none(), "two requests are named `{name}`");
    }

    /// Counts a request and passes it to its handler. Fails with `not_ready` if no handler is
    /// registered for it yet.
    pub fn dispatch(&self, from: NodeId, name: &str, body: Bytes) -> ResponseFuture {
        let handler = self.0.read().get(name).cloned();
        let Some(handler) = handler else {
            stats::PEER_UNKNOWN_REQUESTS.increment(1);
            return refuse(NOT_READY);
        };
        handler.requests.increment(1);
        (handler.respond)(from, body)
    }

    /// Returns a guard that removes all handlers when it is dropped.
    ///
    /// The handlers refer to the peer network, and the peer network refers to the handlers. Without
    /// the guard, this reference cycle would keep the tables of a stopped node open.
    pub fn clear_on_drop(&self) -> ClearHandlers {
        ClearHandlers(self.clone())
    }
}

/// See [`RpcHandlers::clear_on_drop`].
pub struct ClearHandlers(RpcHandlers);

impl Drop for ClearHandlers {
    fn drop(&mut self) {
        let handlers = std::mem::take(&mut *self.0.0.write());
        drop(handlers);
    }
}

impl PeerClient {
    /// Sends `request` to another node and waits up to `timeout` for its response.
    ///
    /// # Errors
    /// If the node is unreachable or has no handler yet, or if the response is late or malformed.
    pub async fn request<R: PeerRequest>(
        &self,
        node: NodeId,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, PeerError> {
        let response = self.send_typed(node, R::NAME, encode(request), timeout).await?;
        decode(&response).ok_or_else(|| PeerError::Refused(code::MALFORMED.to_owned()))
    }
}

pub(crate) fn refuse(code: &str) -> ResponseFuture {
    ready(Err(code.to_owned())).boxed()
}

/// Encodes a request or a response.
pub fn encode(value: &impl Serialize) -> Bytes {
    let mut serializer = minicbor_serde::Serializer::new(Vec::with_capacity(INITIAL_BUFFER_BYTES));
    value.serialize(&mut serializer).expect("CBOR can encode every serde type");
    serializer.into_encoder().into_writer().into()
}

/// Returns the size of `value` in a request or a response, in bytes.
pub fn encoded_len(value: &impl Serialize) -> usize {
    let mut serializer = minicbor_serde::Serializer::new(ByteCounter(0));
    value.serialize(&mut serializer).expect("CBOR can encode every serde type");
    serializer.encoder().writer().0
}

struct ByteCounter(usize);

impl minicbor::encode::Write for ByteCounter {
    type Error = Infallible;

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0 += bytes.len();
        Ok(())
    }
}

/// Returns `None` if `bytes` is not an encoded `T`. Skips the fields that `T` does not have.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    decode_prefix(bytes).map(|(value, _)| value)
}

/// Like [`decode`], and also returns the bytes after the value.
pub(crate) fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Option<(T, &[u8])> {
    let mut deserializer = minicbor_serde::Deserializer::new(bytes);
    let value = T::deserialize(&mut deserializer).ok()?;
    Some((value, bytes.get(deserializer.decoder().position()..)?))
}

/// A field that only the [simulated next release](runtime::upgrade::simulated_release) sends. Mark
/// it with `#[serde(skip_deserializing)]`, so that every receiver treats it as an unknown field.
#[cfg(feature = "testing")]
#[derive(Clone, Copy, Default, Serialize)]
pub(crate) struct SimulatedField(bool);

#[cfg(feature = "testing")]
impl SimulatedField {
    pub(crate) fn is_absent(&self) -> bool {
        runtime::upgrade::simulated_release::level().is_none()
    }
}

/// A module for `#[serde(with)]` that encodes [`Bytes`] with a single copy. By default, serde would
/// encode a `Vec<u8>` with one call per byte.
pub mod raw_bytes {
    use bytes::Bytes;
    use serde::{Deserialize as _, Deserializer, Serializer};

    /// Writes the length and the bytes.
    pub fn serialize<S: Serializer>(bytes: &Bytes, output: S) -> Result<S::Ok, S::Error> {
        output.serialize_bytes(bytes)
    }

    /// Reads what [`serialize`] wrote.
    pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Bytes, D::Error> {
        <&[u8]>::deserialize(input).map(Bytes::copy_from_slice)
    }
}

#[cfg(test)]
mod tests {
    use chat::{
        ChangeNumber, ConversationListEntry, CustomData, ListTarget, MetadataEdit, Timestamp,
    };
    use serde::Deserialize;

    use super::*;

    #[test]
    fn list_entries_with_one_more_field_are_read_in_both_directions() {
        #[derive(Serialize, Deserialize)]
        struct NextEntry {
            to: ListTarget,
            at: Timestamp,
            joined: ChangeNumber,
            #[serde(default)]
            starred: bool,
            muted: bool,
            pinned: bool,
            archived: bool,
            version: chat::ListVersion,
            summary: Option<chat::EntrySummary>,
            behind: Vec<chat::DeviceId>,
            device_starts: std::collections::BTreeMap<chat::ListVersion, chat::Seq>,
            notified: chat::Seq,
        }
        let to = ListTarget::Group("team".parse().expect("a valid id"));
        let entry = ConversationListEntry::new(to, Timestamp(7), ChangeNumber(3));
        let entries = vec![ConversationListEntry { muted: true, ..entry.clone() }, entry];

        let mut next: Vec<NextEntry> = decode(&encode(&entries)).expect("the field has a default");
        assert!(next[0].muted && !next[0].starred);
        next[1].starred = true;
        assert_eq!(decode(&encode(&next)), Some(entries));
    }

    #[test]
    fn edit_that_removes_custom_data_differs_from_one_that_keeps_it() {
        for custom in [None, Some(None), Some(CustomData::parse("{}").ok())] {
            let edit = MetadataEdit { custom, mentions: None };
            assert_eq!(encoded_len(&edit), encode(&edit).len());
            assert_eq!(decode(&encode(&edit)), Some(edit));
        }
    }

    /// The schema check covers only the types. This test fails if the CBOR library starts to encode
    /// the same types differently.
    #[test]
    fn encoding_is_stable() {
        #[derive(Serialize)]
        enum Sample {
            A,
            B { c: Option<u16>, d: (), e: serde_bytes::ByteBuf },
        }
        let samples = vec![Sample::A, Sample::B { c: None, d: (), e: vec![7].into() }];
        assert_eq!(&encode(&samples)[..], b"\x82\x61A\xa1\x61B\xa3\x61c\xf6\x61d\x80\x61e\x41\x07");
    }

    #[test]
    fn hostile_nesting_and_lengths_exhaust_neither_stack_nor_memory() {
        #[derive(Deserialize)]
        struct Empty {}
        let mut nested = b"\xa1\x61x".to_vec();
        nested.resize(200_000, 0x81);
        assert!(decode::<Empty>(&nested).is_none(), "the innermost list is cut off");
        nested.push(0);
        assert!(decode::<Empty>(&nested).is_some());
        assert_eq!(decode::<Vec<u64>>(b"\x9b\x7f\xff\xff\xff\xff\xff\xff\xff"), None);
    }
}
