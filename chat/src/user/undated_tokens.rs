//! Assigns a time of issue to those tokens of an issuer (an external identity provider) that do not
//! state one.
//!
//! A sign-out revokes the tokens that were issued before it, as determined by their `iat` claim.
//! Some providers leave that claim out. If such a token counted as old, its user could never sign
//! in again; if it counted as new, signing out would revoke nothing. So the account remembers when
//! each such token was first presented, and uses that time in place of `iat`.

use super::result::{accepted, outcome_only};
use crate::event::{UserApplyResult, UserWriteSet};
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Outcome};
use crate::state::{UndatedToken, User};

/// Records `at` as the time at which `token` was first presented, unless the token is already
/// known.
///
/// The recorded time serves as the token's time of issue. The outcome reports it in
/// [`CommitInfo::at`], whether it was recorded now or earlier.
pub(super) fn record(user: &mut User, at: Timestamp, token: UndatedToken) -> UserApplyResult {
    if let Some(at) = user.undated_tokens.issued_at(token) {
        return outcome_only(Outcome::Duplicate(CommitInfo { at, ..CommitInfo::default() }));
    }
    // Make sure that the token's time is later than the last sign-out, because this command comes
    // after that sign-out in the log. `at` alone does not guarantee it: the two commands may have
    // been timestamped by different leaders whose clocks disagree.
    let at = at.max(Timestamp(user.signed_out_at.0.saturating_add(1)));
    user.undated_tokens.insert(token, at);
    accepted(at, None, UserWriteSet { account: true, ..UserWriteSet::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::undated_tokens::TOKENS_MAX;
    use crate::{AccountOrigin, DeviceId, Refusal, UserCommand, apply_user};

    const LAPTOP: DeviceId = DeviceId(1);

    /// A test account. All commands are applied to it with the same timestamp, as if the leader's
    /// clock had stopped.
    struct Account(Option<User>);

    impl Account {
        fn new() -> Self {
            let mut account = Self(None);
            let origin = AccountOrigin::Issuer("issuer".to_owned());
            account.apply(&UserCommand::Create { password_hash: String::new(), origin });
            account
        }

        fn apply(&mut self, command: &UserCommand) -> Outcome {
            apply_user(&mut self.0, Timestamp(5_000), command, false).outcome
        }

        /// Signs in on the laptop device with the token that has this number, and returns whether
        /// the sign-in is accepted.
        fn present(&mut self, number: u64) -> bool {
            let token = UndatedToken { digest: number, expires_at: Timestamp(9_000 + number) };
            let (Outcome::Accepted(info) | Outcome::Duplicate(info)) =
                self.apply(&UserCommand::RecordUndatedToken(token))
            else {
                panic!("a token is always recorded");
            };
            let outcome = self.apply(&UserCommand::AdmitDevice {
                issuer: "issuer".to_owned(),
                is_application: false,
                device: LAPTOP,
                name: String::new(),
                issued_at: info.at,
                start_seqs: [].into(),
                list_start: None,
            });
            outcome != Outcome::Refused(Refusal::NoSuchDevice)
        }
    }

    #[test]
    fn each_sign_out_revokes_the_tokens_seen_so_far_and_no_others() {
        let mut account = Account::new();
        for number in 0..3 * TOKENS_MAX as u64 {
            assert!(account.present(number), "token {number} is new");
            account.apply(&match number % 2 {
                0 => UserCommand::EndSession { device: LAPTOP },
                _ => UserCommand::SignOut { password_hash: None },
            });
            assert!((0..=number).all(|old| !account.present(old)), "after token {number}");
        }
        assert_eq!(account.0.expect("created").undated_tokens.first_seen.len(), TOKENS_MAX);
    }
}
