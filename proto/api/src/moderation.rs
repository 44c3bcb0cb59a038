//! Blocks, bans and reports.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::assets::Attachment;
use crate::messages::Reaction;
use crate::scalars::{CanonicalId, Custom, DateTime, Name};

/// A blocked or banned user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ListedUser {
    /// The user.
    pub user_id: Name,
}

impl From<&chat::UserId> for ListedUser {
    fn from(user: &chat::UserId) -> Self {
        Self { user_id: user.into() }
    }
}

/// The users whom the caller has blocked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlockList {
    /// All of them, sorted by id.
    pub blocks: Vec<ListedUser>,
}

/// Where a page of members, bans or reports starts.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct AfterQuery {
    /// The `next` of the previous page.
    #[serde(default, deserialize_with = "crate::query::cursor")]
    #[param(pattern = "^(?![.][.]?$)[!-~]{0,255}$")]
    pub after: Option<String>,
}

/// A page of a group's banned users, sorted by id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BanPage {
    /// The banned users.
    #[schema(max_items = 100)]
    pub bans: Vec<ListedUser>,
    /// The `after` of the next page; null at the end.
    #[schema(required)]
    pub next: Option<String>,
}

/// Reports a message to the application's moderators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreateReportRequest {
    /// The message.
    pub canonical_id: CanonicalId,
    /// Why it is reported. At most 4,096 bytes.
    pub reason: String,
    /// The decrypted text of an end-to-end encrypted message. Ignored for other messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_text: Option<String>,
}

/// Identifies a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportId {
    /// The report's id.
    pub id: String,
}

/// A report, with a copy of the message as it was at the time of the report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The report's id.
    pub id: String,
    /// The user who reported the message.
    pub reporter_id: Name,
    /// The message.
    pub canonical_id: CanonicalId,
    /// The reporter's explanation.
    pub reason: String,
    /// The message's sender.
    pub sender_id: Name,
    /// The message's text, even if it has since been edited or deleted.
    pub message_text: String,
    /// True if the message is end-to-end encrypted. The text was then supplied by the reporter, and
    /// the server cannot verify it.
    pub unverified: bool,
    /// The file name of each attachment, or its URI if it has none.
    pub attachments: Vec<String>,
    /// The sender's display name.
    pub sender_name: String,
    /// The URI of each attachment.
    #[serde(rename = "attachmentURI")]
    pub attachment_uri: Vec<String>,
    /// The uploaded files among the attachments. Each `uri` is a download path for moderators,
    /// which works until the report is deleted. The files of an encrypted message are ciphertext.
    pub files: Vec<Attachment>,
    /// The application's own data that was attached to the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub custom: Option<Custom>,
    /// The members whom the message mentions.
    pub mentions: Vec<Name>,
    /// The message's link preview.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub link_preview: Option<crate::link_previews::LinkPreview>,
    /// The reactions to the message.
    pub reactions: Vec<Reaction>,
    /// When the message was reported.
    pub created_at: DateTime,
}

impl Report {
    /// Describes the stored report `number`, which was created at `at`.
    pub fn new(number: u64, report: chat::Report, at: chat::Timestamp) -> Self {
        let context = report.context;
        let file = |file: &chat::Attachment| Attachment {
            uri: format!("/v1/admin/reports/{number}/files/{}", file.asset),
            ..file.into()
        };
        let reaction = |(user, reaction)| Reaction { user_id: Name::from(&user), reaction };
        Self {
            id: number.to_string(),
            reporter_id: (&report.reporter).into(),
            canonical_id: report.message.into(),
            reason: report.reason,
            sender_id: (&report.sender).into(),
            message_text: report.text,
            unverified: report.unverified,
            attachments: report.attachments,
            sender_name: context.sender_name,
            attachment_uri: context.attachment_uris,
            files: context.files.iter().map(file).collect(),
            custom: context.custom.as_ref().map(Into::into),
            mentions: context.mentions.iter().map(Into::into).collect(),
            link_preview: context.link_preview.as_deref().map(Into::into),
            reactions: context.reactions.into_iter().map(reaction).collect(),
            created_at: at.into(),
        }
    }
}

/// A page of reports, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportPage {
    /// The reports.
    #[schema(max_items = 100)]
    pub reports: Vec<Report>,
    /// The `after` of the next page; null at the end.
    #[schema(required)]
    pub next: Option<String>,
}
