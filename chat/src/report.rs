//! Reports of messages to the application's moderators.
//!
//! All reports are stored in one slot, where they are numbered. Each report holds a copy of the
//! message, so the reported content remains available if the author deletes the message.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::custom::CustomData;
use crate::id::UserId;
use crate::limits::OPEN_REPORTS_MAX;
use crate::message::{Attachment, LinkPreview};
use crate::number::{OrderNumber, Timestamp};
use crate::outcome::{CommitInfo, Outcome, Refusal};
use crate::slot::CanonicalId;

/// The slot that stores all reports.
pub const REPORTS_SLOT: u16 = 0;

/// The numbers of one user's open reports, by message.
pub type OpenReports = BTreeMap<CanonicalId, u64>;

/// A report, with a copy of the message as it was when it was reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The user who reported the message.
    pub reporter: UserId,
    /// The message.
    pub message: CanonicalId,
    /// The reporter's explanation, at most [`REPORT_REASON_BYTES_MAX`](crate::limits::REPORT_REASON_BYTES_MAX) bytes.
    pub reason: String,
    /// The message's sender.
    pub sender: UserId,
    /// The message's text, including edits.
    pub text: String,
    /// Whether the message is encrypted. If so, the server cannot verify `text`, which is only what
    /// the reporter claims the message said.
    pub unverified: bool,
    /// The file name of each attachment, or the attachment's URI if it has no file name.
    pub attachments: Vec<String>,
    /// The other parts of the message that the reporter saw.
    pub context: ReportContext,
}

/// The parts of a reported message besides its text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportContext {
    /// The sender's display name.
    pub sender_name: String,
    /// The URIs of the attachments.
    pub attachment_uris: Vec<String>,
    /// The attachments that are uploaded files. The report [holds](crate::Asset::holds) each file,
    /// which keeps the file from being deleted.
    pub files: Vec<Attachment>,
    /// The application's data, including edits.
    pub custom: Option<CustomData>,
    /// The mentioned users, with any edits of the message applied.
    pub mentions: BTreeSet<UserId>,
    /// The preview of a link.
    #[serde(default)]
    pub link_preview: Option<Box<LinkPreview>>,
    /// Each user's reaction.
    pub reactions: BTreeMap<UserId, String>,
}

/// A command for the reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReportCommand {
    /// Stores a report; see [`create_report`]. The proposer has checked that the reporter may see
    /// the message.
    Create(Box<Report>),
    /// Deletes the report with this number, if it exists.
    Delete(u64),
}

/// Assigns a number to a new report.
///
/// `last` is the number of the latest report ever created, and `open` holds the reporter's open
/// reports. If the report is accepted, this function updates both, and the caller stores the
/// report.
///
/// The outcome's `order` is the report's number. If a user reports the same message again while
/// their first report is still open, the outcome is a duplicate.
pub fn create_report(
    last: &mut u64,
    open: &mut OpenReports,
    at: Timestamp,
    report: &Report,
) -> Outcome {
    if let Err(refusal) = report.check_size() {
        return Outcome::Refused(refusal);
    }
    let info = |number| CommitInfo { at, order: OrderNumber(number), ..CommitInfo::default() };
    if let Some(number) = open.get(&report.message) {
        return Outcome::Duplicate(info(*number));
    }
    if open.len() >= OPEN_REPORTS_MAX {
        return Outcome::Refused(Refusal::TooManyReports { limit: OPEN_REPORTS_MAX as u64 });
    }
    *last += 1;
    open.insert(report.message, *last);
    Outcome::Accepted(info(*last))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConversationId, Seq};

    #[test]
    fn reports_are_numbered_once_and_bounded_per_reporter() {
        let user = UserId::parse("alice").expect("valid");
        let conversation = ConversationId::direct(&user, &user);
        let mut last = 7;
        let mut open = OpenReports::new();
        let mut create = |seq: u64| {
            let report = Report {
                reporter: user.clone(),
                message: CanonicalId { conversation, seq: Seq(seq) },
                reason: String::new(),
                sender: user.clone(),
                text: String::new(),
                unverified: false,
                attachments: Vec::new(),
                context: ReportContext::default(),
            };
            create_report(&mut last, &mut open, Timestamp(0), &report)
        };
        let info = |number| CommitInfo { order: OrderNumber(number), ..CommitInfo::default() };
        let limit = OPEN_REPORTS_MAX as u64;
        for seq in 1..=limit {
            assert_eq!(create(seq), Outcome::Accepted(info(7 + seq)));
        }
        assert_eq!(create(limit + 1), Outcome::Refused(Refusal::TooManyReports { limit }));
        assert_eq!(create(1), Outcome::Duplicate(info(8)));
    }
}
