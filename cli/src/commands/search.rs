//! `synod search`: runs a full-text search over the user's conversations.

use client::Recipient;

use crate::args::SearchArgs;
use crate::exit::{CommandResult, Exit, call_failure};
use crate::message_output::to_safe_json;
use crate::style::sanitize;
use crate::user_input::{parse_group, parse_user};
use crate::user_session::{connect, stop_and_save};

/// Runs `synod search`.
pub(crate) async fn run(args: SearchArgs) -> CommandResult {
    let scope = match (&args.group, &args.with) {
        (Some(name), _) => Some(Recipient::Group(parse_group(name)?)),
        (None, Some(name)) => Some(Recipient::User(parse_user(name)?)),
        (None, None) => None,
    };
    let (client, _inbox, profile) = connect(&args.client, false)?;
    let response = client.search(&args.words.join(" "), scope, args.limit).await;
    stop_and_save(&client, &profile).await;
    let response = response.map_err(|e| call_failure(&e))?;
    if args.json {
        let mut output = response;
        output["schema"] = "synod/search/v1".into();
        outln!("{}", to_safe_json(&output));
        return Ok(Exit::Ok);
    }
    if response["indexedThrough"].is_null() {
        eprintln!("synod: the node is still building its search index: results may be incomplete");
    }
    if response["leftOut"].as_array().is_some_and(|left_out| !left_out.is_empty()) {
        eprintln!("synod: encrypted conversations cannot be searched: read them with `synod chat`");
    }
    let pages = response["messages"].as_array().into_iter().flatten();
    let matches = pages.flat_map(|page| page["payload"].as_array().into_iter().flatten());
    for message in matches {
        let text = |field: &str| sanitize(message[field].as_str().unwrap_or_default());
        let recipient_field = if message["groupId"].is_string() { "groupId" } else { "receiverId" };
        let (at, sender) = (text("serverTimestamp"), text("senderId"));
        outln!("{at}  {sender} → {}  {}", text(recipient_field), text("messageText"));
    }
    Ok(Exit::Ok)
}
