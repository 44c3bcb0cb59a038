//! Generates the AsyncAPI 3.0 document of the `/chat` protocol. JSON frames are described in full;
//! binary frames only by reference to their protobuf schema.

use api_types::frames::{client, server};
use proto::ProblemCode;
use serde_json::{Map, Value, json};
use utoipa::ToSchema;
use utoipa::openapi::{RefOr, Schema};

use super::{bound_integers, code_names, for_each_object};

// Schema attributes accept only literals, so the schema repeats the value of `WATCHED_MAX` as the
// literal 500. This assertion keeps the two values in sync.
const _: () = assert!(delivery::presence::WATCHED_MAX == 500);

/// Description of one type of JSON frame.
struct FrameSpec {
    name: &'static str,
    payload: RefOr<Schema>,
    /// The named schemas that the payload refers to.
    schemas: Vec<(String, RefOr<Schema>)>,
}

impl FrameSpec {
    fn of<T: ToSchema>(name: &'static str) -> Self {
        let mut schemas = Vec::new();
        T::schemas(&mut schemas);
        Self { name, payload: T::schema(), schemas }
    }
}

/// Frames that a client sends.
fn client_frames() -> Vec<FrameSpec> {
    vec![
        FrameSpec::of::<client::HelloFrame>("hello"),
        FrameSpec::of::<client::PayloadFrame>("payload"),
        FrameSpec::of::<client::ChangeRequestsFrame>("changeRequests"),
        FrameSpec::of::<client::SetTypingFrame>("setTyping"),
        FrameSpec::of::<client::WatchFrame>("watch"),
    ]
}

/// Frames that a node sends.
fn server_frames() -> Vec<FrameSpec> {
    vec![
        FrameSpec::of::<server::ConnectedFrame>("connected"),
        FrameSpec::of::<server::ResumeFrame>("resume"),
        FrameSpec::of::<server::MissedFrame>("missed"),
        FrameSpec::of::<server::ItemsFrame>("items"),
        FrameSpec::of::<server::ChangesFrame>("changes"),
        FrameSpec::of::<server::TypingFrame>("typing"),
        FrameSpec::of::<server::PartialFrame>("partial"),
        FrameSpec::of::<server::ReadFrame>("read"),
        FrameSpec::of::<server::ChannelsFrame>("channels"),
        FrameSpec::of::<server::HeadsFrame>("heads"),
        FrameSpec::of::<server::ListChangedFrame>("listChanged"),
        FrameSpec::of::<server::EntryChangedFrame>("entryChanged"),
        FrameSpec::of::<server::PresenceFrame>("presence"),
        FrameSpec::of::<server::ErrorFrame>("error"),
        FrameSpec::of::<server::GoAwayFrame>("goAway"),
    ]
}

const DESCRIPTION: &str = "A single ordered connection carries all real-time traffic. `encoding=text` uses the JSON \
     frames described here, and `encoding=binary` the protobuf frames of \
     proto/schema/frames.proto. QUIC with ALPN `synod/1` uses the protobuf frames. A \
     connection is authenticated once, by a bearer header or by its first frame.";

/// Builds the AsyncAPI document.
pub(super) fn document() -> Value {
    let client_frames = client_frames();
    let server_frames = server_frames();
    let frames = || client_frames.iter().chain(&server_frames);
    let all: Map<String, Value> =
        frames().map(|frame| (frame.name.to_owned(), message(frame))).collect();
    let mut components: Map<String, Value> = frames()
        .flat_map(|frame| &frame.schemas)
        .map(|(name, schema)| (name.clone(), json!(schema)))
        .collect();
    let in_channel = |name: &String| {
        let reference = format!("#/components/messages/{name}");
        (name.clone(), json!({ "$ref": reference }))
    };
    let channel: Map<String, Value> = all.keys().map(in_channel).collect();
    components["Error"]["properties"]["code"]["enum"] = code_names(ProblemCode::ALL);
    let mut document = json!({
        "asyncapi": "3.0.0",
        "info": {
            "title": "Synod real-time protocol",
            "version": env!("CARGO_PKG_VERSION"),
            "description": DESCRIPTION,
        },
        "defaultContentType": "application/json",
        "channels": {
            "chat": {
                "address": "/chat",
                "description": "WebSocket over HTTP/1.1, or over HTTP/2 with extended CONNECT (RFC 8441).",
                "messages": channel,
                "bindings": { "ws": { "method": "GET", "query": {
                    "type": "object",
                    "properties": { "encoding": { "type": "string", "enum": ["text", "binary"] } },
                } } },
            },
        },
        "operations": {
            "receiveFromClient": operation("receive", "Frames sent by the client", &client_frames),
            "sendToClient": operation("send", "Frames sent by the node", &server_frames),
        },
        "components": { "messages": all, "schemas": components },
    });
    bound_integers(&mut document);
    // Replace `oneOf` with `anyOf`, because the variants of an untagged enum overlap. For example,
    // a message also has all the fields of an acknowledgement.
    for_each_object(&mut document, &mut |schema| {
        if let Some(variants) = schema.remove("oneOf") {
            schema.insert("anyOf".to_owned(), variants);
        }
    });
    document
}

fn message(frame: &FrameSpec) -> Value {
    let payload = json!(frame.payload);
    let summary = payload["description"].as_str().map(|text| text.replace('\n', " "));
    json!({ "name": frame.name, "summary": summary, "payload": payload })
}

/// Builds an AsyncAPI operation. `action` is from the node's point of view, so the action for the
/// frames that a client sends is `receive`.
fn operation(action: &str, summary: &str, frames: &[FrameSpec]) -> Value {
    let reference = |frame: &FrameSpec| {
        let reference = format!("#/channels/chat/messages/{}", frame.name);
        json!({ "$ref": reference })
    };
    let messages: Vec<Value> = frames.iter().map(reference).collect();
    let channel = json!({ "$ref": "#/channels/chat" });
    json!({ "action": action, "summary": summary, "channel": channel, "messages": messages })
}
