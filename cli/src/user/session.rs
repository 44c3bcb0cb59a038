//! Connects the commands that have no store as the logged-in user, and saves the session's tokens
//! when they are refreshed.

use std::time::Duration;

use common::args::ClientArgs;
use common::context::ClientProfile;
use common::exit::{CommandResult, Exit, Failure, call_failure};
use synod_client::messenger::ConnectionState;
use synod_client::{Client, ClientEvent, Credentials, Inbox};

/// Timeout for a send. It is short, because a person is waiting and a script can retry.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects with the saved session. With `auto_confirm`, the client sends delivery receipts.
pub(crate) fn connect(
    args: &ClientArgs,
    auto_confirm: bool,
) -> Result<(Client, Inbox, ClientProfile), Failure> {
    let profile = ClientProfile::from_args(args)?;
    let session = profile.load_session()?;
    let mut config = profile.config.clone();
    config.send_timeout = SEND_TIMEOUT;
    config.auto_confirm = auto_confirm;
    let (client, inbox) = Client::connect(config, session).map_err(|e| call_failure(&e))?;
    Ok((client, inbox, profile))
}

/// Runs `work`, saving the session's tokens whenever they are refreshed, and then stops the client.
///
/// The tokens are saved at once because other commands read the same session file. If one of those
/// commands reused an old refresh token, the session would end.
pub(crate) async fn run_saving_tokens(
    client: &Client,
    profile: &ClientProfile,
    work: impl Future<Output = CommandResult>,
) -> CommandResult {
    let mut tokens = client.watch_credentials();
    let save_on_refresh = async {
        while tokens.changed().await.is_ok() {
            save_session(profile, &client.credentials());
        }
        std::future::pending::<CommandResult>().await
    };
    let result = tokio::select! {
        result = work => result,
        result = save_on_refresh => result,
    };
    stop_and_save(client, profile).await;
    result
}

/// Stops the client and saves its tokens, which may have been refreshed.
pub(crate) async fn stop_and_save(client: &Client, profile: &ClientProfile) {
    client.stop().await;
    save_session(profile, &client.credentials());
}

pub(super) fn save_session(profile: &ClientProfile, session: &Credentials) {
    if let Err(failure) = profile.save_session(session) {
        eprintln!("synod: cannot save the session: {failure}");
    }
}

/// Returns the failure if this event permanently stops the client.
pub(crate) fn fatal_event(incoming: &ClientEvent) -> Option<Failure> {
    let state = match incoming {
        ClientEvent::SessionEnded { reason } => {
            ConnectionState::SignedOut { reason: reason.clone() }
        }
        ClientEvent::StoreFailed { reason } => ConnectionState::Failed { reason: reason.clone() },
        _ => return None,
    };
    check_running(&state).err()
}

/// Fails if the client has permanently stopped.
pub(crate) fn check_running(state: &ConnectionState) -> Result<(), Failure> {
    match state {
        ConnectionState::SignedOut { reason } => {
            Err(Failure::new(Exit::NotAllowed, format!("the session has ended: {reason}")))
        }
        ConnectionState::Failed { reason } => Err(Failure::internal(reason)),
        ConnectionState::Stopped => Err(Failure::internal("the client has stopped")),
        _ => Ok(()),
    }
}
