//! `synod login`: starts a session for this device and saves it for the other chat commands.

use common::context::ClientProfile;
use common::exit::{CommandResult, Exit, call_failure};
use common::outln;
use serde_json::json;

use crate::user::args::LoginArgs;
use crate::user::input::{parse_user, read_password};

/// Runs `synod login`.
pub(crate) async fn run(args: LoginArgs) -> CommandResult {
    let profile = ClientProfile::from_args(&args.client)?;
    let user = parse_user(&args.user)?;
    let password = read_password(args.password_file.as_deref())?;
    let session = synod_client::login(&profile.config, &user, &password, &args.device).await;
    let session = session.map_err(|e| call_failure(&e))?;
    let device = session.device.to_string();
    let file = profile.save_session(&session)?;
    if args.json {
        let output = json!({
            "schema": "synod/login/v1", "userId": user.as_str(), "deviceId": device, "file": file,
        });
        outln!("{output}");
    } else {
        outln!(
            "signed in as {user} on device {device}; the session is stored in {}",
            file.display()
        );
    }
    Ok(Exit::Ok)
}
