//! Calls the application's before-send hook, which allows or rejects a message or an edit.
//!
//! The node that received the request makes the call, before proposing, so the state machines know
//! nothing of it. See `docs/reference/before-send-hook.md`.

use std::sync::Arc;
use std::time::Duration;

use api_types::hooks::{HookCall, HookMessage, HookVerdict};
use api_types::scalars::Name;
use chat::{CanonicalId, ChangeMessage, Command, DeviceId, MessageOp, SendMessage, UserId};
use cluster_config::BeforeSendHook;
use proto::{Destination, Problem, ProblemCode};
use ring::digest::{SHA256, digest};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Proposal;
use crate::delivery::feed::signed_request;
use crate::delivery::push::PushHttpClient;
use crate::runtime::clock::Clock;
use crate::shard::config_watch::ClusterConfigWatch;

/// Most concurrent calls of one node. Each may need a connection of its own.
const CALLS_MAX: usize = 256;
/// Longest reason that is passed on to the sender, in characters.
const REASON_CHARS_MAX: usize = 256;
/// Retry delay suggested when the hook could not be asked.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Calls the hook of the current cluster config.
pub(crate) struct HookClient {
    config: ClusterConfigWatch,
    http: Arc<dyn PushHttpClient>,
    clock: Arc<dyn Clock>,
    calls: Semaphore,
}

impl HookClient {
    pub(crate) fn new(
        config: ClusterConfigWatch,
        http: Arc<dyn PushHttpClient>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { config, http, clock, calls: Semaphore::new(CALLS_MAX) }
    }

    /// Returns whether a hook is set, as known on this node.
    pub(crate) fn is_set(&self) -> bool {
        self.config.borrow().as_ref().is_some_and(|config| config.before_send_hook.is_some())
    }

    fn current(&self) -> Option<BeforeSendHook> {
        self.config.borrow().as_ref()?.before_send_hook.clone()
    }

    /// Asks the hook, if one is set.
    ///
    /// # Errors
    /// `message_rejected` with the hook's reason, `unavailable` if it fails closed, or `overloaded`.
    pub(super) async fn call(&self, call: &HookCall) -> Result<(), Problem> {
        let Some(hook) = self.current() else { return Ok(()) };
        let limit = Duration::from_millis(hook.timeout_ms);
        // This never fails open: a flood would then be a way around the hook.
        let Ok(_permit) = timeout(limit, self.calls.acquire()).await else {
            count("overloaded");
            let detail = "too many messages are waiting for the before-send hook";
            return Err(Problem::new(ProblemCode::Overloaded, detail).with_retry_after(RETRY_AFTER));
        };
        let verdict = timeout(limit, self.request(&hook, call)).await;
        match verdict.unwrap_or_else(|_| Err("no answer within the timeout".to_owned())) {
            Ok(HookVerdict { allow: true, .. }) => {
                count("allowed");
                Ok(())
            }
            Ok(HookVerdict { reason, .. }) => {
                count("rejected");
                let code = ProblemCode::MessageRejected;
                let reason = reason.as_deref().unwrap_or(code.title());
                Err(Problem::new(code, reason.chars().take(REASON_CHARS_MAX).collect::<String>()))
            }
            Err(error) => {
                count("failed");
                tracing::warn!(%error, fail_open = hook.fail_open, "the before-send hook failed");
                let detail = "the application's before-send hook gave no answer; send again later";
                let problem = Problem::new(ProblemCode::Unavailable, detail);
                if hook.fail_open { Ok(()) } else { Err(problem.with_retry_after(RETRY_AFTER)) }
            }
        }
    }

    async fn request(&self, hook: &BeforeSendHook, call: &HookCall) -> Result<HookVerdict, String> {
        let body = serde_json::to_string(call).map_err(|error| error.to_string())?;
        // The id is a hash of the body, so the hook sees the same id when a client retries.
        let id = format!("msg_{}", hex::encode(digest(&SHA256, body.as_bytes())));
        let request = signed_request((&hook.url, &hook.secret), id, self.clock.now(), body);
        let response = self.http.send_pooled(request).await.map_err(|error| error.to_string())?;
        if !(200..300).contains(&response.status) {
            return Err(format!("HTTP status {}", response.status));
        }
        serde_json::from_slice(&response.body).map_err(|error| format!("invalid answer: {error}"))
    }
}

fn count(outcome: &'static str) {
    metrics::counter!("synod_hook_calls_total", "outcome" => outcome).increment(1);
}

/// Returns who wrote the content that the hook must see, or `None` if the proposal has none.
pub(super) fn author(proposal: &Proposal) -> Option<&UserId> {
    match &proposal.command {
        Command::Send(message) if message.body.handshake().is_none() => Some(&message.sender),
        Command::Change(ChangeMessage { by, op: MessageOp::Edit(_), .. }) => Some(by),
        _ => None,
    }
}

/// Describes a send or an edit by `author` to the hook.
pub(super) fn describe(proposal: &Proposal, author: &UserId, to: Destination<'_>) -> HookCall {
    let conversation = proposal.conversation;
    let canonical_id = |seq| CanonicalId { conversation, seq }.into();
    let name = |name: &str| Some(Name(name.to_owned()));
    let (receiver_id, group_id) = match to {
        Destination::Receiver(receiver) => (name(receiver), None),
        Destination::Group(group) => (None, name(group)),
    };
    let common = |device| HookMessage {
        sender_id: author.into(),
        receiver_id,
        group_id,
        conversation_id: conversation.into(),
        backend: device == DeviceId::backend(author),
        message_text: String::new(),
        message_id: None,
        canonical_id: None,
        attachment_uri: Vec::new(),
        reply_to: None,
        thread_id: None,
        mentions: Vec::new(),
        custom: None,
        system: false,
        encrypted: false,
    };
    match &proposal.command {
        Command::Send(SendMessage { device, message_id, body, .. }) => {
            HookCall::Send(HookMessage {
                message_text: body.text.clone(),
                message_id: Some(message_id.as_str().to_owned()),
                attachment_uri: body.attachment_uris.clone(),
                reply_to: body.reply_to.map(canonical_id),
                thread_id: body.thread.map(canonical_id),
                mentions: body.mentions.iter().map(Into::into).collect(),
                custom: body.custom.as_ref().map(Into::into),
                system: body.system,
                encrypted: body.encrypted.is_some(),
                ..common(*device)
            })
        }
        Command::Change(ChangeMessage { device, seq, op: MessageOp::Edit(text), .. }) => {
            let (message_text, canonical_id) = (text.clone(), Some(canonical_id(*seq)));
            HookCall::Edit(HookMessage { message_text, canonical_id, ..common(*device) })
        }
        _ => unreachable!("only sends and edits have an author"),
    }
}
