//! Checks the size and count limits that depend only on the command, not on any state.
//!
//! Each state machine runs these checks before anything else. A node also runs them before
//! proposing, so a command that exceeds a limit never reaches the log. The `match` expressions have
//! no wildcard arm, so that each new command must be added to them.

use crate::asset::AssetCommand;
use crate::change::MessageOp;
use crate::command::{CleanupCommand, Command, GroupSettings, UserCommand};
use crate::limits::{
    ATTACHMENTS_MAX, AVATAR_BYTES_MAX, CHANNEL_BATCH_MAX, CLIENT_TIMESTAMP_BYTES_MAX,
    HANDSHAKE_BYTES_MAX, HOLDERS_MAX, KEY_PACKAGE_BYTES_MAX, MEDIA_TYPE_BYTES_MAX, MEMBERS_MAX,
    MENTIONS_MAX, NAME_BYTES_MAX, PASSWORD_HASH_BYTES_MAX, PREVIEW_IMAGE_BYTES_MAX,
    PREVIEW_TEXT_BYTES_MAX, PREVIEW_URL_BYTES_MAX, PUSH_TOKEN_BYTES_MAX, REACTION_BYTES_MAX,
    REASON_BYTES_MAX, REPORT_REASON_BYTES_MAX, START_SEQS_MAX, TEXT_BYTES_MAX, URI_BYTES_MAX,
};
use crate::message::Body;
use crate::outcome::Refusal;
use crate::push::{PushCommand, PushTarget};
use crate::report::Report;
use crate::tag::TAGS_MAX;

impl Command {
    /// Checks the limits that do not depend on the conversation.
    ///
    /// # Errors
    /// `TooLarge`, `TooManyMembers`, `TooManyAttachments` or `TooManyMentions`.
    pub fn check_size(&self) -> Result<(), Refusal> {
        match self {
            Self::Send(message) | Self::Import { message, .. } => check_body(&message.body),
            Self::ImportReaction { reaction, .. } => {
                check_bytes(reaction.len(), REACTION_BYTES_MAX)
            }
            Self::Change(change) => match &change.op {
                MessageOp::Edit(edit) => {
                    check_mentions(edit.metadata.mentions.as_ref().map_or(0, |all| all.len()))?;
                    check_optional(edit.text.as_deref(), TEXT_BYTES_MAX)
                }
                MessageOp::React(reaction) => check_bytes(reaction.len(), REACTION_BYTES_MAX),
                MessageOp::Delete | MessageOp::Pin(_) => Ok(()),
            },
            Self::CreateGroup { name, owner, members, channel, settings, group, .. } => {
                check_settings(settings)?;
                check_bytes(name.len(), NAME_BYTES_MAX)?;
                let others = members.len() - usize::from(members.contains(owner));
                match channel {
                    Some(_) => check_members(others, CHANNEL_BATCH_MAX),
                    None if owner.as_str() == group.as_str() => check_members(others, MEMBERS_MAX),
                    None => check_members(others + 1, MEMBERS_MAX),
                }
            }
            Self::AddMembers { members, .. } => check_members(members.len(), MEMBERS_MAX),
            Self::UpdateGroup { name, settings, .. } => {
                check_settings(settings)?;
                check_optional(name.as_deref(), NAME_BYTES_MAX)
            }
            Self::Cleanup(CleanupCommand::PurgeMembers { members }) => {
                check_members(members.len(), CHANNEL_BATCH_MAX)
            }
            Self::Cleanup(
                CleanupCommand::DeleteMessage { .. }
                | CleanupCommand::EraseReaction { .. }
                | CleanupCommand::CloseDirect { .. }
                | CleanupCommand::DeleteDirect
                | CleanupCommand::LeaveChannel { .. }
                | CleanupCommand::RemoveDevice { .. },
            )
            | Self::RemoveMember { .. }
            | Self::AcceptInvitation { .. }
            | Self::RevokeInvitation { .. }
            | Self::SetBan { .. }
            | Self::DeleteGroup { .. }
            | Self::SetBlock { .. }
            | Self::SetRole { .. }
            | Self::SetRetention { .. }
            | Self::MarkExpired { .. }
            | Self::Expire { .. }
            | Self::ConfirmChanges { .. }
            | Self::ClearHistory { .. }
            | Self::MarkUnread { .. }
            | Self::Confirm { .. }
            | Self::ConfirmInBackground { .. } => Ok(()),
        }
    }
}

fn check_settings(settings: &GroupSettings) -> Result<(), Refusal> {
    check_bytes(settings.avatar.as_ref().map_or(0, Vec::len), AVATAR_BYTES_MAX)?;
    let tags = settings.tags.as_ref().map_or(0, |tags| tags.len());
    check(tags, TAGS_MAX).map_err(|limit| Refusal::TooLarge { limit })
}

impl UserCommand {
    /// Checks the limits that do not depend on the account.
    ///
    /// # Errors
    /// `TooLarge` or `TooManyConversations`.
    pub fn check_size(&self) -> Result<(), Refusal> {
        match self {
            Self::Create { password_hash: hash, .. } | Self::ChangePassword { new: hash, .. } => {
                check_bytes(hash.len(), PASSWORD_HASH_BYTES_MAX)
            }
            Self::SignOut { password_hash } => {
                check_optional(password_hash.as_deref(), PASSWORD_HASH_BYTES_MAX)
            }
            Self::Provision { update, .. } => {
                check_optional(update.display_name.as_deref(), NAME_BYTES_MAX)?;
                check_optional(update.password_hash.as_deref(), PASSWORD_HASH_BYTES_MAX)
            }
            Self::MintSession { name, start_seqs, .. }
            | Self::OpenSession { name, start_seqs, .. }
            | Self::AdmitDevice { name, start_seqs, .. } => {
                check_bytes(name.len(), NAME_BYTES_MAX)?;
                check(start_seqs.len(), START_SEQS_MAX)
                    .map_err(|limit| Refusal::TooManyConversations { limit })
            }
            Self::SetIssuerName(claim) => check_bytes(claim.name.len(), NAME_BYTES_MAX),
            Self::SetProfile { display_name } => check_bytes(display_name.len(), NAME_BYTES_MAX),
            Self::SetKeyPackage { key_package, .. } => {
                check_bytes(key_package.len(), KEY_PACKAGE_BYTES_MAX)
            }
            Self::SetAvatar { image } => check_bytes(image.len(), AVATAR_BYTES_MAX),
            Self::Push { command, .. } => check_push(command),
            Self::CreateSuspended
            | Self::RecordUndatedToken(_)
            | Self::Suspend { .. }
            | Self::RefreshSession { .. }
            | Self::EndSession { .. }
            | Self::AddToList { .. }
            | Self::UpdateSummary { .. }
            | Self::WakeEntry { .. }
            | Self::DiscardSummary { .. }
            | Self::RemoveFromList { .. }
            | Self::SetNotifications { .. }
            | Self::SetListFlag { .. }
            | Self::RecordParticipation { .. }
            | Self::Rewind { .. }
            | Self::ListBlock { .. }
            | Self::Configure { .. }
            | Self::HidePresence { .. }
            | Self::MarkSeen { .. }
            | Self::Delete { .. }
            | Self::FinishCleanup { .. } => Ok(()),
        }
    }
}

impl AssetCommand {
    /// Checks the limits that do not depend on the asset's record.
    ///
    /// # Errors
    /// `TooLarge`, or `NotAllowed` for too many holders.
    pub fn check_size(&self) -> Result<(), Refusal> {
        match self {
            Self::Create { media_type, holders, .. } => {
                check_bytes(media_type.len(), MEDIA_TYPE_BYTES_MAX)?;
                check(holders.len(), HOLDERS_MAX).map_err(|_| Refusal::NotAllowed)
            }
            Self::Grant { .. }
            | Self::Revoke { .. }
            | Self::AddHolder { .. }
            | Self::SetHold { .. }
            | Self::Delete { .. }
            | Self::DeleteByOwner { .. } => Ok(()),
        }
    }
}

impl Report {
    /// Checks the lengths of the reason and the text.
    ///
    /// # Errors
    /// `TooLarge`.
    pub fn check_size(&self) -> Result<(), Refusal> {
        check_bytes(self.reason.len(), REPORT_REASON_BYTES_MAX)?;
        check_bytes(self.text.len(), TEXT_BYTES_MAX)
    }
}

fn check_body(body: &Body) -> Result<(), Refusal> {
    check_bytes(body.text.len(), TEXT_BYTES_MAX)?;
    if let Some(payload) = &body.encrypted {
        let limit = payload.handshake().map_or(TEXT_BYTES_MAX, |_| HANDSHAKE_BYTES_MAX);
        check_bytes(payload.byte_len(), limit)?;
    }
    check_bytes(body.client_timestamp.len(), CLIENT_TIMESTAMP_BYTES_MAX)?;
    check(body.attachment_uris.len(), ATTACHMENTS_MAX)
        .map_err(|limit| Refusal::TooManyAttachments { limit })?;
    check_mentions(body.mentions.len())?;
    if let Some(preview) = &body.link_preview {
        check_bytes(preview.url.len(), PREVIEW_URL_BYTES_MAX)?;
        check_bytes(preview.title.len().max(preview.description.len()), PREVIEW_TEXT_BYTES_MAX)?;
        check_bytes(preview.image.len(), PREVIEW_IMAGE_BYTES_MAX)?;
    }
    body.attachment_uris.iter().try_for_each(|uri| check_bytes(uri.len(), URI_BYTES_MAX))
}

fn check_push(command: &PushCommand) -> Result<(), Refusal> {
    match command {
        PushCommand::Add { target, .. } => {
            let limit = match target {
                PushTarget::Webhook { .. } | PushTarget::WebPush { .. } => URI_BYTES_MAX,
                PushTarget::Apns { .. } | PushTarget::Fcm { .. } => PUSH_TOKEN_BYTES_MAX,
            };
            check_bytes(target.address().len(), limit)
        }
        PushCommand::GiveUp { reason, .. } => check_bytes(reason.len(), REASON_BYTES_MAX),
        PushCommand::Remove
        | PushCommand::Notify { .. }
        | PushCommand::MarkPushed { .. }
        | PushCommand::Replay { .. }
        | PushCommand::RetryDeadLetter { .. }
        | PushCommand::DiscardDeadLetter { .. } => Ok(()),
    }
}

fn check_optional(text: Option<&str>, limit: usize) -> Result<(), Refusal> {
    check_bytes(text.map_or(0, str::len), limit)
}

fn check_bytes(bytes: usize, limit: usize) -> Result<(), Refusal> {
    check(bytes, limit).map_err(|limit| Refusal::TooLarge { limit })
}

fn check_mentions(count: usize) -> Result<(), Refusal> {
    check(count, MENTIONS_MAX).map_err(|limit| Refusal::TooManyMentions { limit })
}

fn check_members(count: usize, limit: usize) -> Result<(), Refusal> {
    check(count, limit).map_err(|limit| Refusal::TooManyMembers { limit })
}

/// Returns `Err(limit)` if `amount` exceeds `limit`.
fn check(amount: usize, limit: usize) -> Result<(), u64> {
    if amount <= limit { Ok(()) } else { Err(limit as u64) }
}
