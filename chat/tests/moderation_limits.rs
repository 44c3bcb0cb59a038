//! Tests that the lists used for moderation are bounded, and that adding an entry to a full list is
//! refused.

use chat::limits::{BLOCKS_MAX, OPEN_REPORTS_MAX, REVOKED_INVITATIONS_MAX};
use chat::{
    AccountOrigin, BlockListEntry, CanonicalId, ChangeNumber, Command, ConversationId, GroupId,
    HistoryVisibility, InvitationId, OpenReports, Outcome, PrefetchedRows, Report, Seq, Timestamp,
    UserCommand, UserId, apply, apply_user, create_report,
};

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

/// Adds entries until one is refused. Returns how many were accepted, and the refusal's code.
fn fill(mut add: impl FnMut(u64) -> Outcome) -> (usize, &'static str) {
    let refusal = |accepted: usize| match add(accepted as u64 + 1) {
        Outcome::Refused(refusal) => Some((accepted, refusal.code())),
        _ => None,
    };
    (0..10_000).find_map(refusal).expect("the list is bounded")
}

#[test]
fn blocks_are_bounded() {
    let mut state = None;
    let at = Timestamp(1);
    let origin = AccountOrigin::Password;
    let create = UserCommand::Create { password_hash: String::new(), origin };
    apply_user(&mut state, at, &create, false);
    let (accepted, code) = fill(|number| {
        let entry = BlockListEntry { blocked: true, changed_at: at };
        let block = UserCommand::ListBlock { other: user(&format!("u{number}")), entry };
        apply_user(&mut state, at, &block, false).outcome
    });
    // The block list may accept more than `BLOCKS_MAX` entries. It is the API that enforces that
    // limit. The list itself has extra capacity for blocks that are made concurrently, and for
    // blocks that have been lifted.
    assert!(accepted >= BLOCKS_MAX, "{accepted}");
    assert_eq!(code, "too_many_blocks");
}

#[test]
fn open_reports_are_bounded() {
    let mut last = 0;
    let mut open = OpenReports::new();
    let conversation = ConversationId::direct(&user("ann"), &user("ben"));
    let filled = fill(|number| {
        let report = Report {
            reporter: user("ann"),
            message: CanonicalId { conversation, seq: Seq(number) },
            reason: String::new(),
            sender: user("ben"),
            text: String::new(),
            unverified: false,
            attachments: Vec::new(),
            context: chat::ReportContext::default(),
        };
        create_report(&mut last, &mut open, Timestamp(1), &report)
    });
    assert_eq!(filled, (OPEN_REPORTS_MAX, "too_many_reports"));
}

#[test]
fn revoked_invitations_are_bounded() {
    let group = GroupId::parse("team").expect("valid");
    let at = Timestamp(1);
    let id = ConversationId::group(&group);
    let mut state = None;
    let mut rows = PrefetchedRows::default();
    let create = Command::CreateGroup {
        group,
        name: String::new(),
        owner: user("ann"),
        members: [].into(),
        history: HistoryVisibility::All,
        passive: true,
        custom: None,
        channel: None,
        origin: None,
        settings: Default::default(),
    };
    apply(&mut state, id, at, create, &rows);
    let filled = fill(|number| {
        let invitation =
            InvitationId { expires_at: Timestamp(1 + number), change: ChangeNumber(0) };
        let revoke =
            Command::RevokeInvitation { by: user("ann"), inviter: user("ann"), invitation };
        let outcome = apply(&mut state, id, at, revoke, &rows).outcome;
        rows.revoked_invitations.insert(invitation);
        outcome
    });
    assert_eq!(filled, (REVOKED_INVITATIONS_MAX, "too_many_revocations"));
}
