//! Stores one batch of imported users.

use api_types::import::ImportCounts;
use chat::{AccountState, UserCommand};
use futures::future::try_join_all;
use proto::Problem;
use proto::row::Account;

use super::line::UserLine;
use super::{CONCURRENCY, NameOwner, Names, bad_line, first_difference};
use crate::ApiState;
use crate::extract::invalid_field;
use crate::proposals::require_accepted;

/// Stores `lines`, each with its line number, up to the first bad one. Each line is for a different
/// user.
pub(super) async fn store(
    state: &ApiState,
    lines: Vec<(u64, UserLine)>,
) -> Result<ImportCounts, Problem> {
    let names =
        Names::read(state, lines.iter().map(|(_, line)| line.user.clone()).collect()).await?;
    let mut counts = ImportCounts::default();
    for chunk in lines.chunks(CONCURRENCY) {
        let mut writes = Vec::new();
        let mut result = Ok(());
        for (number, line) in chunk {
            let stored = match &names.owners[&line.user] {
                NameOwner::Nobody => None,
                NameOwner::User(account) if names.issuers.is_application(&account.origin) => {
                    Some(account)
                }
                NameOwner::User(_) | NameOwner::Group => {
                    let reason =
                        "belongs to a group, or to an account that is not the application's";
                    result = Err(bad_line(*number, invalid_field("userId", reason)));
                    break;
                }
            };
            let suspends =
                line.is_suspended && stored.is_none_or(|it| it.state == AccountState::Active);
            counts.suspended += u64::from(suspends);
            match stored.map(|account| different_field(line, account)) {
                None => counts.users += 1,
                Some(None) if suspends => {}
                Some(field) => counts.count_existing(*number, field),
            }
            writes.push(async move {
                if stored.is_none() {
                    state.authenticator.names.reserve(&line.user).await?;
                    let application_issuer = names.issuers.application().map(str::to_owned);
                    let update = line.fields.clone();
                    propose(
                        state,
                        *number,
                        line,
                        UserCommand::Provision { application_issuer, update },
                    )
                    .await?;
                }
                if suspends {
                    propose(state, *number, line, UserCommand::Suspend { suspended: true }).await?;
                }
                Ok::<_, Problem>(())
            });
        }
        try_join_all(writes).await?;
        result?;
    }
    Ok(counts)
}

/// Returns the first field of the line that differs from the account. Only the fields that the line
/// has are compared. A deleted account has no fields left to compare.
fn different_field(line: &UserLine, account: &Account) -> Option<&'static str> {
    if account.state == AccountState::Deleted {
        return None;
    }
    first_difference([
        ("state", line.is_suspended || account.state == AccountState::Active),
        (
            "displayName",
            line.fields.display_name.as_ref().is_none_or(|it| *it == account.display_name),
        ),
        ("custom", line.fields.custom.as_ref().is_none_or(|it| *it == account.custom)),
    ])
}

async fn propose(
    state: &ApiState,
    number: u64,
    line: &UserLine,
    command: UserCommand,
) -> Result<(), Problem> {
    let outcome = state.propose_to_user(&line.user, &command).await?.outcome;
    require_accepted(&outcome).map_err(|problem| bad_line(number, problem.with_field("userId")))
}
