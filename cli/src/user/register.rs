//! `synod register`: creates a user account with a password.

use common::context::ClientProfile;
use common::exit::{CommandResult, Exit, call_failure};
use common::outln;
use serde_json::json;

use crate::user::args::RegisterArgs;
use crate::user::input::{parse_user, read_password};

/// Runs `synod register`.
pub(crate) async fn run(args: RegisterArgs) -> CommandResult {
    let profile = ClientProfile::from_args(&args.client)?;
    let user = parse_user(&args.user)?;
    let password = read_password(args.password_file.as_deref())?;
    synod_client::register(&profile.config, &user, &password)
        .await
        .map_err(|e| call_failure(&e))?;
    if args.json {
        outln!("{}", json!({ "schema": "synod/user/v1", "userId": user.as_str() }))
    } else {
        outln!("{user}")
    }
    Ok(Exit::Ok)
}
