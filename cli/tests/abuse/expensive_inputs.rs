//! Sends the most expensive legal input to every route, and in every kind of frame. A route or
//! frame without an input here fails the test.
//!
//! For each input, the test checks that the cost is charged to the right caller, and that the
//! response is bounded.
//!
//! The inputs are the largest group, texts that become six times as long when escaped in JSON, the
//! largest page sizes, and bodies that are padded to their limit.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::time::Duration;

use bytes::Bytes;
use chat::ConversationId;
use chat::limits::{
    AVATAR_BYTES_MAX, BACKUP_BATCH_ENTRIES_MAX, CUSTOM_BYTES_MAX, KEY_PACKAGE_BYTES_MAX,
    MEMBERS_MAX, MENTIONS_MAX, NAME_BYTES_MAX, REPORT_REASON_BYTES_MAX,
};
use futures::StreamExt as _;
use proto::frames::{self, change_message, read_history, send};
use tokio::time::sleep;
use transport::client_listener::{ANONYMOUS_BODY_BYTES_MAX, REQUEST_BODY_BYTES_MAX};

use self::Caller::{Anonymous, ApiKey, Operator, User};
use super::*;

/// No response may be larger, except those of [`UNPAGED`].
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The routes that are exempt from the size limit. The export streams its response, the OpenAPI
/// document is static, and a single message is bounded by the limit on its edits.
const UNPAGED: [&str; 3] =
    ["GET /v1/admin/users/{user}/export", "GET /openapi.json", "GET /v1/messages/{id}"];
/// The event feed has larger pages, because one reader must keep up with the whole cluster.
const FEED_PAGE_BYTES_MAX: usize = 4 << 20;
/// How many texts of the maximum size it takes to fill twice [`RESPONSE_BYTES_MAX`] when they are
/// encoded as JSON.
const LARGE_ITEMS: usize = 6;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq)]
enum Caller {
    Anonymous,
    User,
    ApiKey,
    Operator,
}

/// Sends the inputs, and records which routes have had one.
struct Inputs<'a> {
    target: &'a Target<'a>,
    /// The token of the user.
    token: String,
    /// Further headers for each request.
    headers: Vec<(&'static str, &'static str)>,
    /// The other members of the largest group.
    members: Vec<String>,
    /// The values of the path parameters, by name.
    parameters: BTreeMap<&'static str, String>,
    covered: BTreeSet<String>,
}

impl Inputs<'_> {
    fn set(&mut self, parameter: &'static str, value: impl Into<Value>) {
        self.parameters.insert(parameter, text(&value.into()));
    }

    fn charged(&self, caller: Caller) -> f64 {
        let label = match caller {
            Anonymous => "anonymous",
            User => "user",
            ApiKey | Operator => "backend",
        };
        self.target.metric(&format!("synod_caller_cpu_seconds_total{{caller=\"{label}\"}}"))
    }

    /// Sends `body` to `route`, such as `GET /v1/groups/{group}/bans?limit=100`.
    async fn try_send(&mut self, caller: Caller, route: &str, body: &[u8]) -> HttpResponse {
        let mut request = route.to_owned();
        for (name, value) in &self.parameters {
            request = request.replace(&format!("{{{name}}}"), value);
        }
        let token = match caller {
            Anonymous => "",
            User => &self.token,
            ApiKey => &self.target.key,
            Operator => &self.target.operator,
        };
        let before = self.charged(caller);
        let admitted = async {
            loop {
                // Retry after a 429 or an overload. An earlier input may have exceeded the caller's
                // rate limit, or left a backlog in the shards.
                match self.target.rest.with_token(token).send(&request, &self.headers, body).await {
                    HttpResponse { status: 429, .. } => sleep(RETRY_PAUSE).await,
                    busy if busy.status == 503 && busy.json()["code"] == "overloaded" => {
                        sleep(RETRY_PAUSE).await
                    }
                    response => return response,
                }
            }
        };
        let response = timeout(TEST_TIMEOUT, admitted).await.expect(route);
        assert!(self.charged(caller) > before, "{route} is charged to its caller");
        let route = route.split('?').next().unwrap_or(route);
        let bytes = response.body.len();
        let limit =
            if route == "GET /v1/admin/events" { FEED_PAGE_BYTES_MAX } else { RESPONSE_BYTES_MAX };
        assert!(bytes <= limit || UNPAGED.contains(&route), "{route}: {bytes} bytes");
        self.covered.insert(route.to_owned());
        response
    }

    async fn send_bytes(&mut self, caller: Caller, route: &str, body: &[u8]) -> HttpResponse {
        let response = self.try_send(caller, route, body).await;
        assert!(response.status < 300, "{route}: {}", response.json());
        response
    }

    async fn send(&mut self, caller: Caller, route: &str, body: Value) -> Value {
        self.send_bytes(caller, route, &padded(caller, &body)).await.json()
    }

    /// Calls routes that take no body.
    async fn call_each(&mut self, caller: Caller, routes: &[&str]) {
        for route in routes {
            self.send_bytes(caller, route, b"").await;
        }
    }

    /// Calls a route that this cluster must refuse, because the thing that the route acts on does
    /// not exist here.
    async fn send_refused(&mut self, caller: Caller, route: &str, body: Value) {
        let response = self.try_send(caller, route, &padded(caller, &body)).await;
        assert!((400..500).contains(&response.status), "{route}: {}", response.json());
    }
}

fn padded(caller: Caller, body: &Value) -> Vec<u8> {
    let limit = if caller == Anonymous { ANONYMOUS_BODY_BYTES_MAX } else { REQUEST_BODY_BYTES_MAX };
    let body = body.to_string();
    (" ".repeat(limit - body.len()) + &body).into_bytes()
}

/// Returns `custom` data that has as many JSON values as its size limit allows.
fn largest_custom() -> Value {
    json!({ "a": vec![0; CUSTOM_BYTES_MAX / 2 - 4] })
}

fn longest_name() -> String {
    "n".repeat(NAME_BYTES_MAX)
}

fn longest_password() -> String {
    "p".repeat(1024)
}

#[test]
fn every_route_and_frame_is_charged_for_its_most_expensive_input() {
    with_target(async |target| {
        let members: Vec<String> =
            (1..MEMBERS_MAX).map(|number| format!("member-{number}")).collect();
        let create = async |name| {
            target.prepare(&format!("PUT /v1/admin/users/{name}"), &target.key, json!({})).await;
        };
        futures::stream::iter(&members).for_each_concurrent(32, create).await;
        let inputs = &mut Inputs {
            target,
            token: String::new(),
            headers: Vec::new(),
            members,
            parameters: BTreeMap::new(),
            covered: BTreeSet::new(),
        };
        Box::pin(account_routes(inputs)).await;
        Box::pin(group_routes(inputs)).await;
        Box::pin(message_routes(inputs)).await;
        Box::pin(file_routes(inputs)).await;
        Box::pin(link_preview_route(inputs)).await;
        Box::pin(client_frames(inputs)).await;
        // This request hides the group's messages from the user, so it must come after the inputs
        // that read those messages.
        inputs.call_each(User, &["DELETE /v1/conversations/{conversation}/history"]).await;
        Box::pin(encryption_route(inputs)).await;
        Box::pin(backend_routes(inputs)).await;
        Box::pin(operator_routes(inputs)).await;

        let [client, cluster, _] = node::http_routes();
        let routes = client.iter().chain(&cluster).map(|(method, path)| format!("{method} {path}"));
        let missing: Vec<_> = routes.filter(|route| !inputs.covered.contains(route)).collect();
        assert!(missing.is_empty(), "add the most expensive input of {missing:?} to this test");
    });
}

async fn account_routes(inputs: &mut Inputs<'_>) {
    inputs.send(Operator, "PATCH /v1/cluster/settings", json!({ "user_search": true })).await;
    let public = ["GET /openapi.json", "GET /asyncapi.json", "GET /docs", "GET /v1/web-transport"];
    inputs.call_each(Anonymous, &public).await;
    let password = longest_password();
    let account = json!({ "userId": "mallory", "password": password });
    inputs.send(Anonymous, "POST /v1/users", account.clone()).await;
    let other = inputs.send(Anonymous, "POST /v1/sessions", account.clone()).await;
    let session = inputs.send(Anonymous, "POST /v1/sessions", account).await;
    let refresh = json!({ "refreshToken": session["refreshToken"] });
    let session = inputs.send(Anonymous, "POST /v1/sessions/refresh", refresh).await;
    inputs.token = text(&session["accessToken"]);
    inputs.set("device", other["deviceId"].clone());
    inputs.call_each(User, &["GET /v1/sessions", "DELETE /v1/sessions/{device}"]).await;

    let passwords = json!({ "oldPassword": password, "newPassword": password });
    inputs.send(User, "PUT /v1/users/me/password", passwords).await;
    inputs.send(User, "PUT /v1/users/me/profile", json!({ "displayName": longest_name() })).await;
    inputs.send(User, "PUT /v1/users/me/settings", json!({ "hideRead": true })).await;
    inputs.send_bytes(User, "PUT /v1/users/me/avatar", &largest_avatar()).await;
    let package = [1; KEY_PACKAGE_BYTES_MAX];
    inputs.send_bytes(User, "PUT /v1/sessions/current/key-package", &package).await;
    let key_id = "0".repeat(32);
    inputs.send(User, "PUT /v1/users/me/key-backup", json!({ "keyId": key_id })).await;
    let entry = |id: usize| json!({ "id": id.to_string(), "data": "A".repeat(680) });
    let entries = Vec::from_iter((0..BACKUP_BATCH_ENTRIES_MAX).map(entry));
    let entries = json!({ "keyId": key_id, "put": entries });
    inputs.send(User, "PATCH /v1/users/me/key-backup/entries", entries).await;
    let webhook = json!({ "kind": "webhook", "url": "http://127.0.0.1:9/" });
    let registration = inputs.send(User, "POST /v1/push", webhook).await;
    inputs.set("push", registration["id"].clone());
    inputs.try_send(User, "POST /v1/push/{push}/replay", br#"{"from":1}"#).await;
    inputs.set("user", "mallory");
    let routes = [
        "GET /v1/users?query=member&limit=50",
        "GET /v1/users/{user}",
        "GET /v1/users/{user}/avatar",
        "GET /v1/users/{user}/key-packages",
        "GET /v1/users/me/settings",
        "GET /v1/users/me/storage",
        "GET /v1/policies",
        "GET /v1/users/me/key-backup",
        "GET /v1/users/me/key-backup/entries?limit=500",
        "GET /v1/push",
        "DELETE /v1/push/{push}",
        "DELETE /v1/users/me/key-backup",
        "DELETE /v1/users/me/avatar",
    ];
    inputs.call_each(User, &routes).await;
}

fn largest_avatar() -> Vec<u8> {
    let mut image = b"\x89PNG\r\n\x1a\n".to_vec();
    image.resize(AVATAR_BYTES_MAX, 0);
    image
}

async fn group_routes(inputs: &mut Inputs<'_>) {
    let group =
        json!({ "name": longest_name(), "members": inputs.members, "custom": largest_custom() });
    let group = inputs.send(User, "POST /v1/groups", group).await;
    inputs.set("group", group["groupId"].clone());
    inputs.set("name", group["groupId"].clone());
    inputs.set("conversation", group["conversationId"].clone());
    inputs.set("user", "member-1");
    let update = json!({ "name": longest_name().to_uppercase(), "custom": largest_custom() });
    inputs.send(User, "PATCH /v1/groups/{group}", update).await;
    inputs.send_bytes(User, "PUT /v1/groups/{group}/avatar", &largest_avatar()).await;
    inputs.send(User, "PUT /v1/groups/{group}/members/{user}", json!({ "role": "admin" })).await;
    inputs.send(User, "PUT /v1/groups/{group}/retention", json!({ "days": 1 })).await;
    inputs.send(User, "PUT /v1/conversations/{conversation}/retention", json!({ "days": 2 })).await;
    let invitation = inputs.send(User, "POST /v1/groups/{group}/invitations", json!({})).await;
    inputs.set("invitation", invitation["token"].clone());
    inputs.send(User, "POST /v1/invitations", json!({ "token": invitation["token"] })).await;
    // For a presence request, a refusal is the most expensive case, because the node must check all
    // of the user's groups before it refuses.
    inputs.send_refused(User, "GET /v1/presence/{user}", json!({})).await;
    let routes = [
        "GET /v1/groups/{group}",
        "GET /v1/groups/{group}/avatar",
        "DELETE /v1/groups/{group}/avatar",
        "DELETE /v1/messages/partial?messageId=m&groupId={group}",
        "GET /v1/conversations?q=nothing",
        "GET /v1/groups/{group}/members?limit=1000",
        "GET /v1/invitations/{invitation}",
        "DELETE /v1/invitations/{invitation}",
        "DELETE /v1/groups/{group}/members/{user}",
        "PUT /v1/groups/{group}/bans/{user}",
        "GET /v1/groups/{group}/bans?limit=100",
        "DELETE /v1/groups/{group}/bans/{user}",
        "PUT /v1/blocks/{user}",
        "GET /v1/blocks",
        "DELETE /v1/blocks/{user}",
        "PUT /v1/conversations/{conversation}/mute",
        "DELETE /v1/conversations/{conversation}/mute",
        "PUT /v1/conversations/{conversation}/pin",
        "DELETE /v1/conversations/{conversation}/pin",
        "PUT /v1/conversations/{conversation}/archive",
        "DELETE /v1/conversations/{conversation}/archive",
    ];
    inputs.call_each(User, &routes).await;
    inputs
        .send(User, "POST /v1/groups/{group}/members", json!({ "members": inputs.members }))
        .await;
}

async fn message_routes(inputs: &mut Inputs<'_>) {
    let feed = inputs.send_bytes(ApiKey, "GET /v1/admin/events", b"").await.json();
    inputs.set("cursor", feed["cursor"].clone());
    for number in 0..LARGE_ITEMS {
        let mut message = json!({
            "groupId": inputs.parameters["group"],
            "messageId": number.to_string(),
            "messageText": largest_text(),
            "mentions": inputs.members[..MENTIONS_MAX],
            "custom": largest_custom(),
        });
        inputs.send(User, "POST /v1/messages/partial", message.clone()).await;
        let sent = inputs.send(User, "POST /v1/messages", message.clone()).await;
        inputs.set("id", sent["canonicalId"].clone());
        let edit = json!({ "messageText": largest_text().replace('\u{1}', "\u{2}") });
        inputs.send(User, "PATCH /v1/messages/{id}", edit).await;
        inputs.send_bytes(User, "PUT /v1/messages/{id}/pin", b"").await;

        // Create a direct conversation whose last message is large. The conversation list shows
        // that message, and the report below copies it.
        message["groupId"] = Value::Null;
        message["receiverId"] = json!("mallory");
        message["mentions"] = json!([]);
        let sender = inputs.target.preparing(&inputs.target.key).as_user(&inputs.members[number]);
        let sent = sender.ok("POST /v1/messages", message).await;
        let reason = "r".repeat(REPORT_REASON_BYTES_MAX);
        let report = json!({ "canonicalId": sent["canonicalId"], "reason": reason });
        inputs.send(User, "POST /v1/reports", report).await;
    }
    inputs.send(User, "PUT /v1/messages/{id}/reaction", json!({ "reaction": "👍" })).await;
    let read = json!({ "sequence": LARGE_ITEMS });
    inputs.send(User, "PUT /v1/conversations/{conversation}/read", read).await;
    // With the notification level `mentions`, computing the unread badge has to look for mentions
    // instead of only counting messages.
    let level = json!({ "level": "mentions" });
    inputs.send(User, "PUT /v1/conversations/{conversation}/notifications", level).await;
    let routes = [
        "GET /messages/{name}?limit=100",
        "GET /v1/conversations/{conversation}/messages?limit=100&around_id={id}",
        "GET /v1/conversations/{conversation}/changes?limit=100",
        "GET /v1/conversations/{conversation}/search?q=word&limit=100",
        "GET /v1/search?q=word&limit=100",
        "GET /v1/messages/{id}",
        "GET /v1/messages/{id}/replies?limit=100",
        "GET /v1/conversations/{conversation}/pins",
        "DELETE /v1/messages/{id}/pin",
        "PUT /v1/conversations/{conversation}/unread",
        "GET /v1/unread",
        "DELETE /v1/conversations/{conversation}/unread",
        "GET /v1/conversations/{conversation}",
        "DELETE /v1/messages/{id}/reactions/{user}",
        "DELETE /v1/messages/{id}/reaction",
        "DELETE /v1/messages/{id}",
    ];
    inputs.call_each(User, &routes).await;
    let mut route = Some("GET /v1/conversations?limit=100".to_owned());
    let mut listed = 0;
    while let Some(next) = route {
        let page = inputs.send_bytes(User, &next, b"").await.json();
        listed += page["conversations"].as_array().expect("a page").len();
        route =
            page["next_after"].as_str().map(|after| format!("GET /v1/conversations?after={after}"));
    }
    assert_eq!(listed, LARGE_ITEMS + 1, "short pages neither skip nor repeat");
}

/// Files are streamed and charged per chunk, so a file of several chunks is representative of any
/// size.
async fn file_routes(inputs: &mut Inputs<'_>) {
    let file = vec![b'x'; 768 << 10];
    let message = inputs.parameters["id"].clone();
    for path in ["/asset/{id}", "/v1.0/asset/{id}"] {
        let asset = inputs.send_bytes(User, "POST /asset", &file).await.json();
        inputs.set("id", asset["assetId"].clone());
        let link = inputs.send_bytes(User, "POST /v1/assets/{id}/link", b"").await.json();
        inputs.set("link", text(&link["url"]).rsplit('/').next());
        // Send no token: the link itself identifies the user who is charged.
        let token = std::mem::take(&mut inputs.token);
        inputs.send_bytes(User, "GET /v1/asset-links/{link}", b"").await;
        inputs.token = token;
        inputs.call_each(User, &[&format!("GET {path}"), &format!("DELETE {path}")]).await;
    }
    inputs.headers = vec![
        ("tus-resumable", "1.0.0"),
        ("upload-length", "2000000"),
        ("upload-offset", "0"),
        ("content-type", "application/offset+octet-stream"),
    ];
    let upload = inputs.send_bytes(User, "POST /v1/uploads", b"").await;
    inputs.set("upload", upload.header("location").expect("a location").rsplit('/').next());
    inputs.send_bytes(User, "PATCH /v1/uploads/{upload}", &file).await;
    let routes =
        ["OPTIONS /v1/uploads", "HEAD /v1/uploads/{upload}", "DELETE /v1/uploads/{upload}"];
    inputs.call_each(User, &routes).await;
    inputs.headers.clear();
    inputs.set("id", message);
}

/// Asks for the preview of a page that consists of short tags, and is longer than a node reads.
async fn link_preview_route(inputs: &mut Inputs<'_>) {
    let site = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/", site.local_addr().expect("it is bound"));
    std::thread::spawn(move || -> std::io::Result<()> {
        let (mut stream, _) = site.accept()?;
        // Skip the request, which ends with an empty line.
        BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
        let page = format!("<title>Tags</title>{}", "<meta a=b>".repeat(200_000));
        write!(stream, "HTTP/1.0 200 OK\r\ncontent-type: text/html\r\n\r\n{page}")
    });
    inputs.send(Operator, "PATCH /v1/cluster/settings", json!({ "link_previews": true })).await;
    let preview = inputs.send(User, "POST /v1/link-previews", json!({ "url": url })).await;
    assert_eq!(preview["title"], "Tags");
}

/// Returns the frame to send after `previous`.
///
/// The `match` is exhaustive, so a new kind of frame does not compile until it has an input here.
/// JSON frames are not tested separately, because they decode to the same requests.
fn next_frame(
    inputs: &Inputs<'_>,
    previous: &client_frame::Frame,
    id: &str,
) -> Option<client_frame::Frame> {
    use client_frame::Frame;
    let conversation: ConversationId = inputs.parameters["conversation"].parse().expect("valid");
    let tag = 1;
    let conversation = Bytes::copy_from_slice(conversation.as_bytes());
    Some(match previous {
        Frame::Hello(_) => Frame::Send(frames::Send {
            to: Some(send::To::Conversation(conversation)),
            message_id: id.to_owned(),
            body: Some(frames::MessageBody {
                text: largest_text(),
                mentions: inputs.members[..MENTIONS_MAX].to_vec(),
                custom: largest_custom().to_string(),
                ..Default::default()
            }),
            ..Default::default()
        }),
        Frame::Send(_) => {
            let change_id = id.to_owned();
            let op = Some(change_message::Op::Edit(largest_text()));
            Frame::ChangeMessage(frames::ChangeMessage { tag, conversation, seq: 1, change_id, op })
        }
        Frame::ChangeMessage(_) => {
            let seq = LARGE_ITEMS as u64;
            let unreadable = vec![frames::SeqRange { first: 1, last: 2 }];
            Frame::Confirm(frames::Confirm { tag, conversation, seq, read: true, unreadable })
        }
        Frame::Confirm(_) => {
            Frame::ConfirmChanges(frames::ConfirmChanges { tag, conversation, change: 1 })
        }
        Frame::ConfirmChanges(_) => {
            let of = Some(read_history::Of::Conversation(conversation));
            Frame::ReadHistory(frames::ReadHistory {
                of,
                limit: 100,
                around: 3,
                ..Default::default()
            })
        }
        Frame::ReadHistory(_) => {
            Frame::Typing(frames::Typing { conversation, on: true, ..Default::default() })
        }
        Frame::Typing(_) => Frame::WatchPresence(frames::WatchPresence {
            tag,
            users: inputs.members[..500].to_vec(),
        }),
        Frame::WatchPresence(_) => Frame::SetBackground(frames::SetBackground { background: true }),
        Frame::SetBackground(_) => Frame::Ping(Ping { tag }),
        Frame::Ping(_) => return None,
    })
}

/// WebTransport is not tested separately, because it runs the same code as QUIC once its session is
/// open.
async fn client_frames(inputs: &Inputs<'_>) {
    for kind in [TransportKind::Quic, TransportKind::WebSocket] {
        let mut connection = inputs.target.connect(kind, &inputs.token).await;
        let mut frame = client_frame::Frame::Hello(Hello::default());
        while let Some(next) = next_frame(inputs, &frame, kind.name()) {
            let before = inputs.charged(User);
            connection.exchange([next.clone()]).await;
            crate::synod::eventually("the frame is charged", || inputs.charged(User) > before);
            frame = next;
        }
    }
}

/// Encrypts a direct conversation with a handshake of nearly the largest size, and reads that back.
async fn encryption_route(inputs: &mut Inputs<'_>) {
    let id = ConversationId::direct(&crate::load::user("mallory"), &crate::load::user("member-2"));
    let label = vec![0; chat::limits::HANDSHAKE_BYTES_MAX / 2 - 1024];
    let chat::Handshake { welcome, group_info, .. } =
        crate::mls_framing::handshake(id, 0, 0, &label);
    let handshake = frames::Handshake {
        welcome: welcome.into(),
        group_info: group_info.into(),
        ..Default::default()
    };
    let content = Some(frames::sealed::Content::Handshake(handshake));
    let sealed = Some(frames::Sealed { content, ..Default::default() });
    let mut send = Some(client_frame::Frame::Send(frames::Send {
        to: Some(send::To::Receiver("member-2".to_owned())),
        message_id: "handshake".to_owned(),
        body: Some(frames::MessageBody { sealed, ..Default::default() }),
        ..Default::default()
    }));
    let mut connection = inputs.target.connect(TransportKind::Quic, &inputs.token).await;
    let is_answer = |frame: &server_frame::Frame| matches!(frame, server_frame::Frame::Sent(_));
    while !connection.exchange(send.take()).await.iter().any(is_answer) {}
    inputs.set("conversation", id.to_string());
    inputs.send_bytes(User, "GET /v1/conversations/{conversation}/encryption", b"").await;
}

async fn backend_routes(inputs: &mut Inputs<'_>) {
    let url = json!({ "url": "http://127.0.0.1:9/" });
    let password = longest_password();
    inputs.send(ApiKey, "PUT /v1/admin/hooks/before-send", url.clone()).await;
    let routes = [
        "GET /v1/admin/hooks/before-send",
        "DELETE /v1/admin/hooks/before-send",
        "GET /v1/admin/events?limit=10000&cursor={cursor}",
        "GET /v1/admin/users?limit=1000",
        "GET /v1/admin/reports?limit=100",
        "DELETE /v1/admin/messages/{id}/reactions/{user}",
        "DELETE /v1/admin/messages/{id}",
    ];
    inputs.call_each(ApiKey, &routes).await;
    inputs.set("id", "1");
    inputs.set("asset", "0".repeat(32));
    inputs.send_refused(ApiKey, "GET /v1/admin/reports/{id}/files/{asset}", json!({})).await;
    imported_group_routes(inputs).await;
    inputs.send_bytes(ApiKey, "DELETE /v1/admin/reports/{id}", b"").await;
    let webhook = inputs.send(ApiKey, "POST /v1/admin/webhooks", url).await;
    inputs.set("id", webhook["id"].clone());
    inputs.call_each(ApiKey, &["GET /v1/admin/webhooks", "DELETE /v1/admin/webhooks/{id}"]).await;

    let profile =
        json!({ "displayName": longest_name(), "custom": largest_custom(), "password": password });
    inputs.send(ApiKey, "PUT /v1/admin/users/{user}", profile).await;
    inputs
        .send(ApiKey, "PUT /v1/admin/users/{user}/password", json!({ "password": password }))
        .await;
    let session = inputs.send(ApiKey, "POST /v1/admin/users/{user}/sessions", json!({})).await;
    let mallory = std::mem::replace(&mut inputs.token, text(&session["accessToken"]));
    inputs.send_bytes(User, "DELETE /v1/sessions/current", b"").await;
    inputs.token = mallory;
    let routes = [
        "GET /v1/admin/users/{user}",
        "GET /v1/admin/users/{user}/export",
        "DELETE /v1/admin/users/{user}/sessions",
        "DELETE /v1/admin/users/{user}/avatar",
        "PUT /v1/admin/users/{user}/suspension",
        "DELETE /v1/admin/users/{user}/suspension",
        "DELETE /v1/admin/users/{user}?messages=erase",
    ];
    inputs.call_each(ApiKey, &routes).await;
    inputs.send_bytes(User, "DELETE /v1/groups/{group}", b"").await;
    inputs.send(User, "DELETE /v1/users/me?messages=erase", json!({ "password": password })).await;
}

async fn imported_group_routes(inputs: &mut Inputs<'_>) {
    let members = inputs.members.clone();
    let owner = inputs.members[0].clone();
    let group = json!({ "type": "group", "groupId": "old", "name": "", "members": members });
    let message = |id: usize| {
        json!({
            "type": "message", "senderId": owner, "groupId": "old", "messageId": id.to_string(),
            "timestamp": "2020-01-01T00:00:00Z", "messageText": largest_text(), "custom": largest_custom(),
        })
    };
    let lines = [group].into_iter().chain((0..LARGE_ITEMS).map(message));
    let lines: String = lines.map(|line| format!("{line}\n")).collect();
    inputs.send_bytes(ApiKey, "POST /v1/admin/import", lines.as_bytes()).await;
    let before = inputs.parameters.insert("group", "old".to_owned());
    let update = json!({ "name": longest_name(), "custom": largest_custom() });
    inputs.send(ApiKey, "PATCH /v1/admin/groups/{group}", update).await;
    inputs.send_bytes(ApiKey, "PUT /v1/admin/groups/{group}/avatar", &largest_avatar()).await;
    let tags = Vec::from_iter((0..chat::TAGS_MAX).map(|number| format!("{number:0128}")));
    let managed = json!({ "members": members, "tags": tags, "custom": largest_custom() });
    inputs.send(ApiKey, "POST /v1/admin/groups", managed).await;
    inputs
        .send(ApiKey, "POST /v1/admin/groups/{group}/members", json!({ "members": members }))
        .await;
    inputs
        .send(ApiKey, "PUT /v1/admin/groups/{group}/members/{user}", json!({ "role": "owner" }))
        .await;
    let routes = [
        "GET /v1/admin/groups?limit=1000",
        "GET /v1/admin/groups?tag=none",
        "GET /v1/admin/groups/{group}",
        "GET /v1/admin/groups/{group}/avatar",
        "DELETE /v1/admin/groups/{group}/avatar",
        "GET /v1/admin/groups/{group}/members?limit=1000",
        "DELETE /v1/admin/groups/{group}/members/{user}",
        "DELETE /v1/admin/groups/{group}",
        "DELETE /v1/admin/conversations?groupId={group}",
    ];
    inputs.call_each(ApiKey, &routes).await;
    inputs.set("group", before);
}

/// Calls the operator's routes. Some of them start work in the cluster, but only an operator can do
/// that. The test therefore asks for dry runs, and does not measure that work.
async fn operator_routes(inputs: &mut Inputs<'_>) {
    for (parameter, value) in [("node", "1"), ("group", "1"), ("name", "eve"), ("letter", "none")] {
        inputs.set(parameter, value);
    }
    inputs.set("id", format!("{}-1", inputs.parameters["conversation"]));
    let claim = inputs.send(Operator, "POST /v1/cluster/claims", json!({})).await;
    let claim = json!({ "secret": claim["secret"], "name": "eve", "token": "e".repeat(64) });
    inputs.send(Anonymous, "POST /v1/cluster/claim", claim).await;
    inputs.send_refused(Anonymous, "POST /v1/cluster/join", json!({ "secret": "guessed" })).await;
    inputs.send(Operator, "POST /v1/cluster/api-keys", json!({ "name": "eve" })).await;
    for path in [
        "",
        "/status",
        "/ready",
        "/health",
        "/metrics",
        "/nodes",
        "/nodes/{node}",
        "/nodes/{node}/backups",
        "/shards",
        "/shards/{group}",
        "/shards/{group}/explanation",
        "/plan",
        "/upgrade",
        "/settings",
        "/audit?limit=1000",
        "/certificates",
        "/trace/{id}",
        "/dead-letters",
        "/backups",
        "/api-keys",
        "/admission-secrets",
    ] {
        inputs.send_bytes(Operator, &format!("GET /v1/cluster{path}"), b"").await;
    }
    let unused = inputs.send(Operator, "POST /v1/cluster/claims", json!({})).await;
    inputs.set("id", unused["id"].clone());
    for route in [
        "DELETE /v1/cluster/admission-secrets/{id}",
        "DELETE /v1/cluster/api-keys/{name}",
        "DELETE /v1/cluster/operators/{name}",
        "POST /v1/cluster/join-tokens",
        "POST /v1/cluster/nodes/{node}/state",
        "POST /v1/cluster/nodes/{node}/reserve",
        "PATCH /v1/cluster/shards/{group}",
        "POST /v1/cluster/shards/{group}/split",
        "POST /v1/cluster/plan",
        "POST /v1/cluster/repair",
        "POST /v1/cluster/upgrade",
        "POST /v1/cluster/authority",
        "POST /v1/cluster/token-keys",
        "POST /v1/cluster/certificates",
        "POST /v1/cluster/backups",
    ] {
        inputs
            .send(Operator, route, json!({ "dryRun": true, "state": "ready", "frozen": true }))
            .await;
    }
    for route in
        ["DELETE /v1/cluster/dead-letters/{letter}", "POST /v1/cluster/dead-letters/{letter}/retry"]
    {
        inputs.send_refused(Operator, route, json!({})).await;
    }
}
