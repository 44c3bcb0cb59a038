//! `synod logout`: ends this device's session and deletes its local data.

use common::context::ClientProfile;
use common::exit::{CommandResult, Exit, Failure, call_failure, request_failure};
use common::outln;
use synod_client::{Client, SignOutRisk};

use super::chat::{Backlog, start_client};
use super::encryption::backup_failure;
use crate::user::args::LogoutArgs;
use crate::user::session::run_saving_tokens;

/// Runs `synod logout`.
pub(crate) async fn run(args: LogoutArgs) -> CommandResult {
    let profile = ClientProfile::from_args(&args.client)?;
    let (client, inbox) = start_client(&profile, Backlog::Skip)?;
    // Drop the inbox, so that the client discards incoming events and does not confirm their
    // delivery.
    drop(inbox);
    let work = async {
        // Run the check even with `--force`, for its side effects: it uploads pending data and
        // renews an expired access token.
        let checked = check_nothing_is_lost(&client).await;
        if !args.force {
            checked?;
        }
        client.logout().await.map(|()| Exit::Ok).map_err(|error| call_failure(&error))
    };
    run_saving_tokens(&client, &profile, work).await?;
    profile.remove_device_files()?;
    outln!("signed out {}, and deleted this device's messages and keys", client.user());
    Ok(Exit::Ok)
}

async fn check_nothing_is_lost(client: &Client) -> Result<(), Failure> {
    // Ignore a failed upload to the key backup. The check below then reports the messages that were
    // not uploaded.
    let _ = client.flush_key_backup().await;
    let risk = client.sign_out_risk().await.map_err(|error| {
        let failure = backup_failure(error);
        Failure::new(
            failure.exit,
            format!("{}. --force signs out without this check", failure.message),
        )
    })?;
    let unsent = client.pending_sends().await.map_err(|error| request_failure(&error))?.len();
    match warning(risk, unsent) {
        Some(warning) => Err(Failure::new(Exit::Rejected, format!("{warning}, or pass --force"))),
        None => Ok(()),
    }
}

/// Returns what signing out would lose, and how to avoid that.
fn warning(risk: SignOutRisk, unsent: usize) -> Option<String> {
    if !risk.loses_history() {
        return (unsent > 0)
            .then(|| format!("{unsent} messages are not sent yet: run `synod chat`"));
    }
    let consequence = if risk.is_last_device {
        "This is your last device, so signing out loses them for good"
    } else {
        "Signing out loses those that your other devices do not have"
    };
    let command = if risk.has_backup { "/backup" } else { "/backup create or /backup restore KEY" };
    Some(format!(
        "{} encrypted messages are not backed up. {consequence}. Use {command} in `synod chat`",
        risk.not_backed_up
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unsent_or_not_backed_up_messages_cause_a_warning() {
        let safe = SignOutRisk { is_last_device: true, has_backup: true, not_backed_up: 0 };
        assert_eq!(warning(safe, 0), None);
        assert!(warning(safe, 2).expect("a warning").contains("2 messages are not sent"));
        let last = SignOutRisk { has_backup: false, not_backed_up: 3, ..safe };
        let text = warning(last, 0).expect("a warning");
        assert!(text.contains("last device") && text.contains("/backup create"), "{text}");
        let text = warning(SignOutRisk { is_last_device: false, ..last }, 0).expect("a warning");
        assert!(text.contains("other devices"), "{text}");
    }
}
