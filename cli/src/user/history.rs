//! `synod history`: prints the newest messages of a conversation.

use chat::Seq;
use common::exit::{CommandResult, Exit, Failure, request_failure};
use proto::frames::Message;
use synod_client::{Client, Consistency, HistoryQuery};

use crate::user::args::HistoryArgs;
use crate::user::input::parse_conversation;
use crate::user::message_output::print_message;
use crate::user::session::{connect, stop_and_save};

const HISTORY_PAGE_MAX: u32 = 100;

/// Runs `synod history`.
pub(crate) async fn run(args: HistoryArgs) -> CommandResult {
    let (client, _inbox, profile) = connect(&args.client, false)?;
    let result = fetch_newest(&client, &args).await;
    stop_and_save(&client, &profile).await;
    for message in result? {
        print_message(&message, args.json);
    }
    Ok(Exit::Ok)
}

/// Fetches the newest `args.limit` messages, in ascending order.
async fn fetch_newest(client: &Client, args: &HistoryArgs) -> Result<Vec<Message>, Failure> {
    let conversation = parse_conversation(&args.conversation)?;
    let consistency = if args.local { Consistency::Local } else { Consistency::Linearizable };
    let mut messages: Vec<Message> = Vec::new();
    let mut before = None;
    while messages.len() < args.limit as usize {
        let remaining = args.limit - u32::try_from(messages.len()).expect("fewer than the limit");
        // The first page ends at the highest possible seq.
        let below = before.unwrap_or(Seq(u64::MAX));
        let query = HistoryQuery {
            conversation: conversation.clone(),
            after: Seq(0),
            before: Some(below),
            limit: remaining.min(HISTORY_PAGE_MAX),
            consistency,
        };
        let page = client.history(query).await.map_err(|e| request_failure(&e))?;
        let Some(first) = page.messages.first() else { break };
        before = Some(Seq(first.seq));
        messages.splice(0..0, page.messages);
    }
    Ok(messages)
}
