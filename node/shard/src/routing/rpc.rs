//! Typed requests between nodes. A request and its response are serde types, encoded with postcard
//! and sent on the forward lane.
//!
//! The encoding is not self-describing. Once a release has used a request's name, a change to its
//! types needs a new name, which senders use from the next feature level on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use parking_lot::RwLock;
use raft::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use transport::peer::{PeerError, code};

use super::peers::{NOT_READY, PeerClient};

/// A request to one node. The request and its response must each be smaller than 8 MiB encoded.
pub trait PeerRequest: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Identifies the request on the wire. Unique among requests and queries.
    const NAME: &'static str;
    /// The other node's answer.
    type Response: Serialize + DeserializeOwned + Send + 'static;
}

/// Resolves to an encoded response, or to an error code of the peer transport.
pub type ResponseFuture = BoxFuture<'static, Result<Bytes, String>>;
type Handler = Arc<dyn Fn(NodeId, Bytes) -> ResponseFuture + Send + Sync>;

/// The handlers of this node, by request name. Cheap to clone.
#[derive(Clone, Default)]
pub struct RpcHandlers(Arc<RwLock<BTreeMap<&'static str, Handler>>>);

impl RpcHandlers {
    /// Handles requests of type `R` from now on. `handler` also gets the sender's id. It is called
    /// on the task that reads from the peer, so slow work belongs in the future that it returns.
    pub fn register<R: PeerRequest, F>(
        &self,
        handler: impl Fn(NodeId, R) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = R::Response> + Send + 'static,
    {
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
        let previous = self.0.write().insert(name, Arc::new(handler));
        assert!(previous.is_none(), "two requests are named `{name}`");
    }

    /// Passes a request to its handler. Fails with `not_ready` while there is none.
    pub fn dispatch(&self, from: NodeId, name: &str, body: Bytes) -> ResponseFuture {
        let handler = self.0.read().get(name).cloned();
        handler.map_or_else(|| refuse(NOT_READY), |handler| handler(from, body))
    }

    /// Returns a guard that removes all handlers when it is dropped. Handlers refer to the peer
    /// network, which refers to them, so they would otherwise keep a stopped node's tables open.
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
    postcard::to_stdvec(value).expect("every sequence in a request has a known length").into()
}

/// Returns the size of `value` in a request or a response.
pub fn encoded_len(value: &impl Serialize) -> usize {
    postcard::experimental::serialized_size(value)
        .expect("every sequence in a request has a known length")
}

/// Returns `None` if `bytes` is not an encoded `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes).ok()
}

/// For `#[serde(with)]`: encodes [`Bytes`] with one copy, where a `Vec<u8>` takes a call per byte.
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
