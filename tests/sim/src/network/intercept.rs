//! Lets a scripted scenario record the typed requests that one node sends to its peers, and delay
//! the requests that have a given name.
//!
//! Such a delay is realistic: a node handles typed requests concurrently, so any request may finish
//! after later ones.

use bytes::Bytes;
use prost::Message as _;
use proto::peer::ForwardRequest;
use proto::peer::forward_request::Request;

use super::{SimNetwork, Time};

/// The earliest times at which a request and its response arrive.
#[derive(Clone, Copy, Default)]
pub(crate) struct Delay {
    pub(crate) request_until: Time,
    pub(crate) response_until: Time,
}

/// The state of recording and delaying the requests that one node sends.
pub(super) struct Intercept {
    pub(super) node: usize,
    delayed: Option<(&'static str, Delay)>,
    names: Vec<String>,
}

impl Intercept {
    /// Records a request on the forward lane, and returns its delay.
    pub(super) fn observe(&mut self, request: &Bytes) -> Option<Delay> {
        let Request::Typed(typed) = ForwardRequest::decode(request.clone()).ok()?.request? else {
            return None;
        };
        let delayed = self.delayed.filter(|(name, _)| *name == typed.name.as_str());
        self.names.push(typed.name);
        delayed.map(|(_, delay)| delay)
    }
}

impl SimNetwork {
    /// Starts recording the requests that `node` sends, and delaying those whose name is given in
    /// `delayed`. This lasts until the next call of this method, or until the network is healed.
    pub(crate) fn intercept(&self, node: usize, delayed: Option<(&'static str, Delay)>) {
        self.0.lock().intercept = Some(Intercept { node, delayed, names: Vec::new() });
    }

    /// Returns the names of the requests that were recorded.
    pub(crate) fn intercepted(&self) -> Vec<String> {
        self.0.lock().intercept.as_ref().map(|it| it.names.clone()).unwrap_or_default()
    }
}
