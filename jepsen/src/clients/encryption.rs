//! The end-to-end encryption workload: sets up encrypted conversations, quiesces them before the
//! final reads, and records what the replicas store.
//!
//! The harness cannot decrypt what a replica stores. It therefore identifies a stored message by
//! its id and requires all replicas to hold the same ciphertext. The plaintext is checked where a
//! device decrypts it.
//!
//! Clients send key changes (handshakes) without being asked, so the harness cannot record them
//! when they are sent. It adds them to the history after the final reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use checkers::{MessageEntry, OpKind, OpTransport, OpValue, payload_hash};
use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use proto::frames::{Message, sealed::Content};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};

use super::final_reads::{self, DeviceClients};
use super::native::NativeClient;
use super::population::Actor;
use super::reads::{self, RestResult};
use super::shared::{SharedState, chain_prefix};
use super::{CONCURRENT_LOGINS, RETRY_INTERVAL, TRIES_MAX};
use crate::cluster::now_ns;
use crate::recorder::OpContext;

/// What a replica stores at one seq of an encrypted conversation.
#[derive(Debug, Clone, Copy)]
struct StoredCiphertext {
    entry: MessageEntry,
    ciphertext_hash: u64,
    epoch: u64,
    is_handshake: bool,
}

/// The first ciphertext read from any replica, by conversation and seq.
#[derive(Debug, Default)]
pub(crate) struct CiphertextIndex {
    /// When encryption was first requested, in monotonic nanoseconds.
    started_at: AtomicU64,
    first_seen: Mutex<BTreeMap<(usize, u64), StoredCiphertext>>,
}

/// Waits until every member of an encrypted conversation has published a key package.
pub(super) async fn wait_for_key_packages(shared: &SharedState) -> Result<(), String> {
    let is_needed =
        |spec: &Actor| spec.chats.iter().any(|chat| shared.population.chats[*chat].encrypted);
    let all = shared.population.actors.iter().enumerate();
    for (actor, spec) in all.filter(|(_, spec)| is_needed(spec)) {
        let path = format!("/v1/users/{}/key-packages", reads::percent_encode(spec.user.as_str()));
        let mut tries = 0;
        loop {
            let response =
                reads::http_get(shared, actor % shared.plan.nodes.len(), actor, &path).await;
            match response {
                RestResult::Success(response) if response["keyPackages"][0].is_object() => break,
                _ if tries == TRIES_MAX => return Err(format!("{} has no key package", spec.user)),
                _ => tries += 1,
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
    Ok(())
}

/// Enables encryption in the conversations that are meant to be encrypted, and waits until all
/// members have received the keys.
pub(super) async fn encrypt_conversations(
    shared: &SharedState,
    native_clients: &[Arc<NativeClient>],
) -> Result<(), String> {
    shared.ciphertexts.started_at.store(now_ns(), Ordering::Relaxed);
    let all = shared.population.chats.iter().enumerate().filter(|(_, chat)| chat.encrypted);
    let requests =
        all.map(|(index, chat)| encrypt(shared, &native_clients[chat.members[0]], index));
    stream::iter(requests).buffer_unordered(CONCURRENT_LOGINS).try_collect::<()>().await?;
    for native in native_clients {
        let chats = &shared.population.actors[native.actor()].chats;
        for (chat_index, chat) in chats.iter().enumerate() {
            let chat = &shared.population.chats[*chat];
            let awaits_welcome = chat.encrypted && chat.members[0] != native.actor();
            let mut tries = 0;
            while awaits_welcome && native.received(chat_index) == 0 {
                tries += 1;
                if tries > TRIES_MAX {
                    return Err(format!(
                        "user {} did not receive the conversation's keys",
                        native.actor()
                    ));
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
    Ok(())
}

async fn encrypt(shared: &SharedState, owner: &NativeClient, chat: usize) -> Result<(), String> {
    let client = owner.client().expect("no device has disconnected yet");
    let mut last_error = String::new();
    for _ in 0..TRIES_MAX {
        match client.encrypt(shared.population.recipient(chat, owner.actor())).await {
            Ok(()) => return Ok(()),
            Err(error) => last_error = error.to_string(),
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err(format!("cannot encrypt conversation {chat}: {last_error}"))
}

/// Waits until all messages are sent and delivered, then disconnects the native clients. Returns
/// the outboxes that did not drain.
///
/// The clients are disconnected because a connected client may change keys at any time. That adds a
/// message to the conversation's log, and the logs must not change while replicas are compared.
pub(super) async fn quiesce(
    shared: &SharedState,
    devices: &DeviceClients,
    deadline: Instant,
) -> Vec<String> {
    let native_clients = &devices.native_clients;
    let unsent =
        join_all(native_clients.iter().map(|native| native.wait_for_empty_outbox(deadline))).await;
    loop {
        let before = final_reads::read_last_pages(shared, deadline).await;
        for native in native_clients {
            let received = |chat_index| native.received(chat_index);
            final_reads::wait_for_device(shared, native.actor(), &before, deadline, received).await;
        }
        join_all(native_clients.iter().map(|native| native.disconnect())).await;
        let last_seqs = |last_pages: &BTreeMap<usize, Vec<MessageEntry>>| -> Vec<Option<u64>> {
            last_pages.values().map(|entries| entries.last().map(|entry| entry.seq)).collect()
        };
        if last_seqs(&before) == last_seqs(&final_reads::read_last_pages(shared, deadline).await)
            || Instant::now() >= deadline
        {
            return unsent.into_iter().flatten().collect();
        }
        // A conversation has gained a message, which means that a client changed keys just before
        // it disconnected. Reconnect the clients and try again.
        native_clients.iter().for_each(|native| native.connect(native.actor()));
    }
}

/// Converts a message read from a replica into a history entry.
///
/// The ciphertext of an encrypted message is compared with the first copy that was read from any
/// replica. If the two differ, the entry gets a different hash, so that the history shows that the
/// replicas disagree.
pub(super) fn replica_entry(shared: &SharedState, chat: usize, message: &Message) -> MessageEntry {
    let entry = shared.history_entry(message);
    if !shared.population.chats[chat].encrypted {
        return entry;
    }
    let sealed = message.body.as_ref().and_then(|body| body.sealed.as_ref());
    let (plaintext, ciphertext_hash, is_handshake) =
        match sealed.and_then(|sealed| sealed.content.as_ref()) {
            Some(Content::Message(ciphertext_hash)) => {
                (shared.expected_text(chat, message), fingerprint(&[ciphertext_hash]), false)
            }
            Some(Content::Handshake(handshake)) => {
                let ciphertext_hash =
                    fingerprint(&[&handshake.commit, &handshake.welcome, &handshake.group_info]);
                (String::new(), ciphertext_hash, true)
            }
            // Plaintext is not allowed here. Use a hash that matches no send, so that the checker
            // reports it.
            None | Some(Content::Signer(_)) => {
                return MessageEntry {
                    hash: payload_hash(&message.message_id, "in the clear"),
                    ..entry
                };
            }
        };
    let entry = MessageEntry { hash: payload_hash(&message.message_id, &plaintext), ..entry };
    let epoch = sealed.map_or(0, |sealed| sealed.epoch);
    let stored = StoredCiphertext { entry, ciphertext_hash, epoch, is_handshake };
    let first = *shared.ciphertexts.first_seen.lock().entry((chat, entry.seq)).or_insert(stored);
    if first.ciphertext_hash == ciphertext_hash {
        entry
    } else {
        MessageEntry { hash: ciphertext_hash, ..entry }
    }
}

fn fingerprint(parts: &[&[u8]]) -> u64 {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    chain_prefix(&hasher.finalize())
}

/// Records the key epoch of every message, and the ops of every key change.
pub(super) fn record_key_epochs(shared: &SharedState) {
    let started_at = shared.ciphertexts.started_at.load(Ordering::Relaxed);
    let all = std::mem::take(&mut *shared.ciphertexts.first_seen.lock());
    for ((chat, seq), stored) in all {
        let conv = shared.conv_refs[chat];
        let StoredCiphertext { entry, ciphertext_hash, epoch, .. } = stored;
        if !stored.is_handshake {
            shared.recorder.record_observation(
                0,
                OpTransport::None,
                OpValue::MessageEpoch { conv, seq, epoch },
            );
            continue;
        }
        // The client library sent this handshake by itself, so its send is not in the history yet.
        // Record it now. The exact time is unknown, so use the time at which encryption was
        // requested, and record the outcome as unknown.
        let device = entry.from;
        let hash = entry.hash;
        let process = shared.recorder.new_process();
        for kind in [OpKind::Invoke, OpKind::Info] {
            let sent = OpValue::Send {
                conv,
                device,
                order: 0,
                hash,
                seq: 0,
                duplicate: false,
                error: None,
            };
            shared.recorder.inner().record(started_at, process, kind, 0, OpTransport::None, sent);
        }
        let context = OpContext {
            process: shared.recorder.new_process(),
            node: 0,
            transport: OpTransport::None,
        };
        let commit = |at_seq| OpValue::KeyCommit {
            conv,
            device,
            epoch,
            hash: ciphertext_hash,
            at_seq,
            stale: false,
        };
        shared.recorder.record(context, OpKind::Invoke, commit(None));
        shared.recorder.record(context, OpKind::Ok, commit(Some(seq)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_depends_on_part_boundaries() {
        assert_ne!(fingerprint(&[b"ab", b"c"]), fingerprint(&[b"a", b"bc"]));
        assert_eq!(fingerprint(&[b"ab", b"c"]), fingerprint(&[b"ab", b"c"]));
    }
}
