//! Calls the application's before-send hook, which allows or rejects content before other users can
//! see it.
//!
//! The node that received the request calls the hook before it proposes the command, so the state
//! machines know nothing of the hook. If the hook cannot be asked, it either *fails open*, which
//! allows the content, or *fails closed*, which refuses it. See
//! `docs/reference/before-send-hook.md`.

use std::sync::Arc;
use std::time::Duration;

use api_types::hooks::{HookCall, HookFile, HookMessage, HookVerdict};
use api_types::scalars::{Base64, Name};
use auth::tokens::Identity;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chat::{
    Attachment, CanonicalId, ChangeMessage, Command, ConversationHead, ConversationId,
    ConversationKind, DeviceId, MessageOp, Permission, Permissions, SendMessage, UserCommand,
    UserId,
};
use cluster_config::BeforeSendHook;
use proto::{Destination, Problem, ProblemCode};
use ring::digest::{SHA256, digest};
use runtime::blocking::join_or_unwind;
use runtime::clock::Clock;
use runtime::outgoing::{OutgoingHttp, signed_request};
use runtime::pool::FairPool;
use shard::meta::config_watch::ClusterConfigWatch;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::Proposal;

/// Maximum number of concurrent hook calls on one node. Each call may need its own connection.
const CALLS_MAX: usize = 256;
/// Longest reason that is passed on to the sender, in characters.
const REASON_CHARS_MAX: usize = 256;
/// Retry delay suggested when the hook could not be asked.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Calls the hook of the current cluster config.
pub struct HookClient {
    config: ClusterConfigWatch,
    http: Arc<dyn OutgoingHttp>,
    clock: Arc<dyn Clock>,
    calls: FairPool,
}

impl HookClient {
    /// Creates a client for the hook that the cluster config names, if any.
    pub fn new(
        config: ClusterConfigWatch,
        http: Arc<dyn OutgoingHttp>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            config,
            http,
            clock,
            calls: FairPool::new("calls of the before-send hook", CALLS_MAX),
        }
    }

    /// Returns whether a hook is set, as known on this node.
    pub fn is_set(&self) -> bool {
        self.config.borrow().as_ref().is_some_and(|config| config.before_send_hook.is_some())
    }

    fn current(&self) -> Option<BeforeSendHook> {
        self.config.borrow().as_ref()?.before_send_hook.clone()
    }

    /// Asks the hook, if one is set, whether to allow a request of `user`. All hook calls go
    /// through this function.
    ///
    /// # Errors
    /// `message_rejected` with the hook's reason, `unavailable` if the call fails and the hook is
    /// set to fail closed, or as for [`FairPool::acquire`].
    pub(super) async fn call(&self, user: &UserId, call: &HookCall) -> Result<(), Problem> {
        let Some(hook) = self.current() else { return Ok(()) };
        let limit = Duration::from_millis(hook.timeout_ms);
        // If no permit is available, refuse the request even if the hook is set to fail open.
        // Otherwise a sender could bypass the hook by flooding it.
        let _permit = self.calls.acquire(user, limit).await.inspect_err(|_| count("overloaded"))?;
        match self.request(&hook, call).await {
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
                tracing::warn!(%user, %error, fail_open = hook.fail_open, "the before-send hook failed");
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
        let request = signed_request(&hook.url, &hook.secret, id, self.clock.now(), body);
        // Run the request in its own task, so that it makes progress even if the session's future
        // is not polled. A malicious sender can keep their own session from being polled. Without a
        // separate task, that would make the request time out, and a hook that fails open would
        // then let the message through unchecked.
        let sending =
            timeout(Duration::from_millis(hook.timeout_ms), self.http.send_pooled(request));
        let response = join_or_unwind(AbortOnDropHandle::new(tokio::spawn(sending))).await;
        let response = response.map_err(|_| "no answer within the timeout".to_owned())?;
        let response = response.map_err(|error| error.to_string())?;
        // Treat "payload too large" as a rejection. The sender chooses the size, so failing open
        // would let them bypass the hook.
        if response.status == 413 {
            let reason = "this is too large for the application to check; shorten it".to_owned();
            return Ok(HookVerdict { allow: false, reason: Some(reason) });
        }
        if !(200..300).contains(&response.status) {
            return Err(format!("HTTP status {}", response.status));
        }
        parse_verdict(&response.body)
    }
}

/// Parses the body of a 2xx answer.
///
/// A hook may quote the sender's text in its reason, so the sender has some control over the
/// answer. The sender could make the answer too long to be read completely, or make it invalid
/// JSON. Such an answer must not count as a failed call, because the sender could then bypass a
/// hook that fails open.
///
/// The returned error does not quote the body, because the body may contain the sender's text.
fn parse_verdict(body: &[u8]) -> Result<HookVerdict, String> {
    #[derive(serde::Deserialize)]
    struct WithoutReason {
        allow: bool,
    }

    proto::json::from_slice(body).or_else(|_| match proto::json::from_slice(body) {
        Ok(WithoutReason { allow }) => Ok(HookVerdict { allow, reason: None }),
        Err(error) if !error.is_data() && body.trim_ascii_start().starts_with(b"{") => {
            Ok(HookVerdict { allow: false, reason: None })
        }
        Err(_) => Err("the answer is not a JSON object with the boolean `allow`".to_owned()),
    })
}

fn count(outcome: &'static str) {
    metrics::counter!("synod_hook_calls_total", "outcome" => outcome).increment(1);
}

/// Returns who wrote the content that the hook must see, and the permissions that they need. Returns
/// `None` if the proposal has no content.
pub(super) fn author(proposal: &Proposal) -> Option<(&UserId, Permissions)> {
    match &proposal.command {
        Command::Send(SendMessage { sender, body, .. }) => {
            let required = Permissions::to_send(body);
            // `required` is empty only for a message that just changes encryption keys. Such a
            // message has no content, so return `None`.
            //
            // A system message from the backend has content, so it has an author. Require no
            // permission for it here, because the shard decides whether it needs one.
            (required != Permissions::NONE)
                .then_some((sender, if body.system { Permissions::NONE } else { required }))
        }
        Command::Change(ChangeMessage { by, op, .. }) => match op {
            MessageOp::Edit(_) => Some((by, Permission::Edit.into())),
            MessageOp::React(text) if !text.is_empty() => Some((by, Permission::React.into())),
            MessageOp::React(_) | MessageOp::Delete | MessageOp::Pin(_) => None,
        },
        _ => None,
    }
}

/// Builds the hook call for a proposal that has an [`author`]. `files` are the assets that the
/// proposal refers to.
pub(super) fn describe(
    proposal: &Proposal,
    author: &UserId,
    to: Destination<'_>,
    files: &[Attachment],
) -> HookCall {
    let conversation = proposal.conversation;
    let canonical_id = |seq| CanonicalId { conversation, seq }.into();
    let name = |name: &str| Some(Name(name.to_owned()));
    let (receiver_id, group_id) = match to {
        Destination::Receiver(receiver) => (name(receiver), None),
        Destination::Group(group) => (None, name(group)),
    };
    let common = |device, text: &str| HookMessage {
        receiver_id,
        group_id,
        conversation_id: Some(conversation.into()),
        ..text_by(author, device, text)
    };
    match &proposal.command {
        Command::Send(SendMessage { device, message_id, body, .. }) => {
            let call = if body.starts_encryption() { HookCall::Encrypt } else { HookCall::Send };
            let file = |file: &Attachment| HookFile {
                name: file.name.clone(),
                media_type: file.media_type.clone(),
                size: file.size,
            };
            call(HookMessage {
                message_id: Some(message_id.as_str().to_owned()),
                attachment_uri: body.attachment_uris.clone(),
                attachments: files.iter().map(file).collect(),
                timestamp: body.client_timestamp.clone(),
                reply_to: body.reply_to.map(canonical_id),
                thread_id: body.thread.map(canonical_id),
                mentions: body.mentions.iter().map(Into::into).collect(),
                mention_all: body.mention_all,
                link_preview: body.link_preview.as_deref().map(Into::into),
                custom: body.custom.as_ref().map(Into::into),
                system: body.system,
                encrypted: body.encrypted.is_some(),
                ..common(*device, &body.text)
            })
        }
        Command::Change(ChangeMessage { device, seq, op: MessageOp::Edit(edit), .. }) => {
            HookCall::Edit(HookMessage {
                canonical_id: Some(canonical_id(*seq)),
                mentions: edit.metadata.mentions.iter().flatten().map(Into::into).collect(),
                custom: edit.metadata.custom.iter().flatten().next().map(Into::into),
                ..common(*device, edit.text.as_deref().unwrap_or_default())
            })
        }
        Command::Change(ChangeMessage { device, seq, op: MessageOp::React(text), .. }) => {
            let canonical_id = Some(canonical_id(*seq));
            HookCall::React(HookMessage { canonical_id, ..common(*device, text) })
        }
        _ => unreachable!("only sends, edits and reactions have an author"),
    }
}

/// Builds the hook call for a command to group `id`. `head` is the group's head, if the group
/// exists. Returns `None` if the command contains no text that anyone would see.
pub(super) fn describe_group(
    caller: &Identity,
    id: ConversationId,
    head: Option<&ConversationHead>,
    command: &Command,
) -> Option<HookCall> {
    let ((Command::CreateGroup { group, name, .. }, _)
    | (_, Some(ConversationKind::Group { group, name, .. }))) =
        (command, head.map(|head| &head.kind))
    else {
        return None;
    };
    let common = HookMessage {
        group_id: Some(group.into()),
        conversation_id: Some(id.into()),
        ..text_by(&caller.user, caller.device, name)
    };
    Some(match command {
        Command::CreateGroup { members, custom, .. } => HookCall::CreateGroup(HookMessage {
            members: members.iter().map(Into::into).collect(),
            custom: custom.as_ref().map(Into::into),
            ..common
        }),
        Command::UpdateGroup { name, custom, settings, .. } => HookCall::UpdateGroup(HookMessage {
            avatar: settings
                .avatar
                .as_ref()
                .filter(|image| !image.is_empty())
                .map(|image| Base64(STANDARD.encode(image))),
            message_text: name.clone().unwrap_or_default(),
            custom: custom.as_ref().map(Into::into),
            ..common
        }),
        Command::AddMembers { members, .. } => HookCall::AddMembers(HookMessage {
            members: members.iter().map(Into::into).collect(),
            ..common
        }),
        _ => return None,
    })
}

/// Builds the hook call for a new display name or avatar. Returns `None` if `command` sets neither.
pub(super) fn describe_profile(caller: &Identity, command: &UserCommand) -> Option<HookCall> {
    let (text, avatar) = match command {
        UserCommand::SetProfile { display_name: name } if !name.is_empty() => (name.as_str(), None),
        UserCommand::SetAvatar { image } if !image.is_empty() => {
            ("", Some(Base64(STANDARD.encode(image))))
        }
        _ => return None,
    };
    Some(HookCall::UpdateUser(HookMessage { avatar, ..text_by(&caller.user, caller.device, text) }))
}

/// Builds a `HookMessage` with only the fields that every hook call has.
fn text_by(author: &UserId, device: DeviceId, text: &str) -> HookMessage {
    HookMessage {
        sender_id: author.into(),
        receiver_id: None,
        group_id: None,
        conversation_id: None,
        backend: device == DeviceId::backend(author),
        message_text: text.to_owned(),
        message_id: None,
        canonical_id: None,
        attachment_uri: Vec::new(),
        attachments: Vec::new(),
        timestamp: String::new(),
        members: Vec::new(),
        avatar: None,
        reply_to: None,
        thread_id: None,
        mentions: Vec::new(),
        mention_all: false,
        link_preview: None,
        custom: None,
        system: false,
        encrypted: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_that_cannot_be_read_does_not_turn_a_rejection_into_a_failure() {
        let allows = |body: &str| parse_verdict(body.as_bytes()).ok().map(|verdict| verdict.allow);
        for body in [
            r#"{"allow":false,"reason":"half an emoji \ud83d"}"#,
            r#"{"allow":false,"reason":{"word":"bad"}}"#,
            r#"{"allow":false,"reason":"an "unescaped" quote"}"#,
            r#"{"reason":"cut off at the size lim"#,
        ] {
            assert_eq!(allows(body), Some(false), "{body}");
        }
        assert_eq!(allows(r#"{"allow":true,"reason":7}"#), Some(true));
        for body in ["", "OK", "<html>", "{}", r#"{"allow":"yes"}"#] {
            assert_eq!(allows(body), None, "{body}");
        }
    }
}
