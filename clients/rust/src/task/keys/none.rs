//! No-op replacement for the MLS part of the client task, used without the `mls` feature.

use std::future::pending;

use proto::frames;

use super::ClientTask;

/// Uninhabited, because no key request is ever sent.
pub(super) enum KeyReply {}

#[derive(Default)]
pub(super) struct KeyRequestSet {}

impl KeyRequestSet {
    pub(super) async fn next(&mut self) -> KeyReply {
        pending().await
    }
}

impl ClientTask {
    pub(super) fn handle_key_reply(&mut self, reply: KeyReply) {
        match reply {}
    }

    #[expect(clippy::unused_async, reason = "reads the store with the `mls` feature")]
    pub(super) async fn drop_obsolete_relations(&mut self) -> bool {
        false
    }

    #[expect(clippy::unused_async, reason = "reads the store with the `mls` feature")]
    pub(super) async fn restore_decrypted_events(&mut self) {}

    #[expect(clippy::unused_async, reason = "reads the store with the `mls` feature")]
    pub(super) async fn restore_decrypted_page(&mut self, _: &mut [frames::Message]) {}
}
