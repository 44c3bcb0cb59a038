//! `synod user`: manages users with an operator's token.

use api_types::admin_users::{PutUserRequest, UserListQuery, UserPage};
use chat::UserId;
use common::exit::{CommandResult, Exit, Failure};
use common::output::print_table;
use common::{outln, row, style};
use serde::Serialize;
use serde_json::{Value, json};
use synod_client::AdminClient;

use crate::admin::{AdminArgs, admin_client, print_fields, print_response};
use crate::cluster::args::{UserArgs, UserCommand};
use crate::user::input::{parse_user, read_password};

const USER_SCHEMA: &str = "synod/user/v1";

/// Runs `synod user`.
pub(crate) async fn run(command: UserCommand) -> CommandResult {
    match command {
        UserCommand::Create { target, name, password_file } => {
            let (cluster, user) = resolve(&target)?;
            let password = password_file.map(|file| read_password(Some(&file))).transpose()?;
            let display_name = name.map(Some);
            let password = password.map(Some);
            let request = PutUserRequest { display_name, password, custom: None };
            print(&target.admin, USER_SCHEMA, &cluster.put_user(&user, &request).await?)
        }
        UserCommand::Show(target) => {
            let (cluster, user) = resolve(&target)?;
            print(&target.admin, USER_SCHEMA, &cluster.user(&user).await?)
        }
        UserCommand::Ls { admin, prefix, after, limit } => {
            let query = UserListQuery { prefix, after, limit: Some(limit) };
            let page = admin_client(&admin)?.list_users(&query).await?;
            print_response(&admin, &with_schema("synod/users/v1", &page), |_| print_page(&page))
        }
        UserCommand::Session { target, device } => {
            let (cluster, user) = resolve(&target)?;
            print(
                &target.admin,
                "synod/user-session/v1",
                &cluster.mint_session(&user, device).await?,
            )
        }
        UserCommand::ResetPassword { target, password_file } => {
            let (cluster, user) = resolve(&target)?;
            cluster.reset_password(&user, read_password(password_file.as_deref())?).await?;
            let response = json!({ "schema": "synod/password-reset/v1", "userId": user.as_str() });
            print_response(&target.admin, &response, |_| {
                outln!("{user} has a new password and is signed out on all devices");
            })
        }
        UserCommand::SignOut(target) => {
            let (cluster, user) = resolve(&target)?;
            cluster.sign_out(&user).await?;
            let response = json!({ "schema": "synod/user-signed-out/v1", "userId": user.as_str() });
            print_response(&target.admin, &response, |_| {
                outln!("{user} is signed out on all devices");
            })
        }
        UserCommand::Export(target) => export(&target).await,
        UserCommand::Delete { target, erase } => {
            let (cluster, user) = resolve(&target)?;
            print(&target.admin, USER_SCHEMA, &cluster.delete_user(&user, erase).await?)
        }
        UserCommand::Suspend(target) => set_suspended(&target, true).await,
        UserCommand::Unsuspend(target) => set_suspended(&target, false).await,
    }
}

fn resolve(target: &UserArgs) -> Result<(AdminClient, UserId), Failure> {
    let user = parse_user(&target.user)?;
    Ok((admin_client(&target.admin)?, user))
}

async fn set_suspended(target: &UserArgs, suspended: bool) -> CommandResult {
    let (cluster, user) = resolve(target)?;
    print(&target.admin, USER_SCHEMA, &cluster.set_suspended(&user, suspended).await?)
}

async fn export(target: &UserArgs) -> CommandResult {
    let (cluster, user) = resolve(target)?;
    let mut line = Vec::new();
    let print_lines = |chunk: &[u8]| {
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(part);
            if line.pop_if(|last| *last == b'\n').is_some() {
                outln!("{}", String::from_utf8_lossy(&std::mem::take(&mut line)));
            }
        }
    };
    cluster.export_user(&user, print_lines).await?;
    Ok(Exit::Ok)
}

fn with_schema(schema: &str, response: &impl Serialize) -> Value {
    let mut response = json!(response);
    response["schema"] = json!(schema);
    response
}

fn print(admin: &AdminArgs, schema: &str, response: &impl Serialize) -> CommandResult {
    print_response(admin, &with_schema(schema, response), print_fields)
}

fn print_page(page: &UserPage) {
    let rows = page.users.iter().map(|user| {
        let state = format!("{:?}", user.state).to_lowercase();
        row![user.user_id.0, style::sanitize(&user.display_name), state, user.created_at.0]
    });
    print_table(&["id", "name", "state", "created"], rows);
    if let Some(next) = &page.next {
        eprintln!("synod: there are more users; continue with --after {:?}", next.0);
    }
}
