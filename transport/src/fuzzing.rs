//! Fuzz entry points for this crate's private decoders. For tests only.

pub use crate::connection::{
    quic::session::fuzz_session as web_transport, websocket::fuzz_decoder as websocket,
};
