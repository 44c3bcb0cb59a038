//! Writes the archive of a three-node cluster with the binary of a release.
//!
//! The workload has three rounds that do the same things, so each kind of command is replayed both
//! on rows that the release wrote and on rows that the replay wrote. It includes the commands whose
//! rules have changed between releases.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use chat::ConversationId;
use flate2::{Compression, write::GzEncoder};
use harness::http::fetch_status;
use harness::{Cluster, Release};
use serde_json::{Value, json};
use tests::{RestClient, str_field};

use super::super::{Read, WRITTEN_AT, home_at, wrap_binary};
use super::{Expected, Host, NODES, SHARDS};
use crate::api::is_ready;
use crate::load::user;
use crate::synod::{TestHome, block_on, eventually};

/// The request for a whole conversation list.
pub(super) const LIST: &str = "/v1/conversations?limit=100";
/// How many of ann's contacts write to her in each round. The first two numbers make her list
/// crowded, so that its idle entries become dormant. The next round wakes some of them.
pub(super) const CONTACTS_BY_ROUND: [usize; 3] = [38, 34, 6];
/// How long the cluster is left alone between two rounds. Version 0.2 makes a conversation dormant
/// after 30 seconds for each member. The whole run must take under five minutes, after which the
/// scrub writes every node's rows to its tables.
const IDLE_TIME: Duration = Duration::from_secs(100);
const USERS: [&str; 3] = ["ann", "bob", "cat"];

pub(super) fn contact(number: usize) -> String {
    format!("contact-{number}")
}

/// Runs the workload on the binaries that the environment names, and returns the archive.
pub(super) fn write_archive(name: &str, host: &Host) -> Vec<u8> {
    let binary = std::env::var_os("SYNOD_FREEZE_BINARY").map(PathBuf::from);
    let binary = binary.expect("the archive exists, or SYNOD_FREEZE_BINARY is set to write it");
    let previous = std::env::var_os("SYNOD_FREEZE_PREVIOUS").map(PathBuf::from);
    let dir = TestHome::new();
    let home = home_at(&dir, previous.as_ref().unwrap_or(&binary), WRITTEN_AT);
    let release = Release::Other(wrap_binary(&dir, &binary, "release"));
    let mut cluster = Cluster::bootstrap(&home, host.node(&home, 1), 2).expect("it starts");
    let token = cluster.join_token.clone();
    for node in [2, 3] {
        cluster.add(host.node(&home, node), Some(&token)).expect("it joins");
    }
    eventually("every node votes in every shard, at the release's feature level", || {
        let listing = operator(&cluster, &["node", "ls"]);
        let votes = |node: usize| listing["nodes"][node]["votes"].as_array().map_or(0, Vec::len);
        (0..NODES.len()).all(|node| votes(node) == SHARDS as usize)
            && operator(&cluster, &["upgrade", "status"])["next"].is_null()
    });
    if previous.is_some() {
        operator(&cluster, &["settings", "set", "upgrade_automatic=false"]);
    }
    let api_key =
        str_field(&operator(&cluster, &["api-key", "create", "backend"]), "key").to_owned();
    let level = fetch_status(cluster.nodes[0].operations)["level"].clone();
    wait_until_ready(&cluster);
    let mut workload = Workload::start(host, &api_key, level.as_u64().expect("a level"));

    workload.run_round(0);
    std::thread::sleep(IDLE_TIME);
    if previous.is_some() {
        (0..NODES.len()).for_each(|index| restart(&mut cluster, index, &release));
    }
    workload.run_round(1);
    std::thread::sleep(IDLE_TIME);
    // A node that stops gracefully writes its rows to the tables, and one that is killed does not.
    restart(&mut cluster, 1, &release);
    cluster.nodes[2].kill();
    workload.run_round(2);
    let expected = Expected { api_key, reads: workload.read_all() };
    let status = fetch_status(cluster.nodes[0].operations);
    assert!(name.starts_with(str_field(&status, "version")), "{status}");
    assert_eq!(status["level"], level);
    cluster.nodes[1].kill();
    cluster.nodes[0].stop(home.polling).expect("the node stops");
    pack(&dir, &expected)
}

fn operator(cluster: &Cluster, args: &[&str]) -> Value {
    let args = cluster.operator_args(args, &cluster.addresses());
    cluster.home.run_json(&args).expect("the command succeeds")
}

fn restart(cluster: &mut Cluster, index: usize, release: &Release) {
    let node = &mut cluster.nodes[index];
    node.stop(cluster.home.polling).expect("the node stops");
    node.release = release.clone();
    node.start(&cluster.home, None);
    node.wait_until_serving();
    wait_until_ready(cluster);
}

fn wait_until_ready(cluster: &Cluster) {
    eventually("all nodes are ready", || cluster.nodes.iter().all(|it| is_ready(it.operations)));
}

fn pack(dir: &TestHome, expected: &Expected) -> Vec<u8> {
    let file = dir.path.join("expected.json");
    std::fs::write(&file, serde_json::to_vec(expected).expect("JSON")).expect("writable");
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::best()));
    archive.append_path_with_name(file, "expected.json").expect("readable");
    for data in NODES.map(|node| format!("site-{node}/data")) {
        archive.append_dir_all(&data, dir.path.join(&data)).expect("readable");
    }
    archive.into_inner().and_then(GzEncoder::finish).expect("memory is writable")
}

/// Makes requests to node 1.
struct Workload {
    backend: RestClient,
    /// Each user's newest session.
    sessions: BTreeMap<String, RestClient>,
    /// The cluster's feature level.
    level: u64,
    push_url: String,
    round: usize,
    /// The id of a message by bob that mentions ann, and that each round edits.
    old_message: String,
}

impl Workload {
    fn start(host: &Host, api_key: &str, level: u64) -> Workload {
        let mut workload = Workload {
            // The writer stops nodes, so a shard may have no leader for a moment.
            backend: RestClient::new(host.plain(1)).with_token(api_key).retrying(),
            sessions: BTreeMap::new(),
            level,
            push_url: host.push_url(),
            round: 0,
            old_message: String::new(),
        };
        USERS.into_iter().for_each(|user| workload.add_user(user));
        let contacts = (0..CONTACTS_BY_ROUND[0]).map(contact);
        workload.import(contacts.map(|id| json!({ "type": "user", "userId": id })));
        let team = json!({ "groupId": "team", "name": "Team", "members": ["bob", "cat"] });
        workload.act("ann", "POST /v1/groups", team);
        workload.old_message =
            workload.send("bob", "old", json!({ "groupId": "team", "mentions": ["ann"] }));
        workload
    }

    fn run_round(&mut self, round: usize) {
        self.round = round;
        self.write_messages();
        self.write_groups();
        self.write_channel();
        self.write_devices();
        self.write_deleted_user();
        self.write_lists();
    }

    fn admin(&self, request: &str, body: Value) -> Value {
        block_on(self.backend.ok(request, body))
    }

    /// Makes a request with the session of `user`. Unlike the backend's, a user's additions to the
    /// lists of others count as unsolicited.
    fn act(&self, user: &str, request: &str, body: Value) -> Value {
        block_on(self.sessions[user].ok(request, body))
    }

    fn add_user(&mut self, user: &str) {
        self.admin(&format!("PUT /v1/admin/users/{user}"), json!({ "displayName": user }));
        self.sign_in(user);
    }

    fn sign_in(&mut self, user: &str) {
        let session = self.admin(&format!("POST /v1/admin/users/{user}/sessions"), json!({}));
        let client = self.backend.with_token(str_field(&session, "accessToken"));
        self.sessions.insert(user.to_owned(), client);
    }

    fn import(&self, lines: impl IntoIterator<Item = Value>) {
        let lines: Vec<String> = lines.into_iter().map(|line| line.to_string()).collect();
        let body = lines.join("\n") + "\n";
        let response = block_on(self.backend.send("POST /v1/admin/import", &[], body.as_bytes()));
        assert_eq!(response.status, 200, "{}", response.json());
    }

    /// Returns `name` with the number of the round.
    fn name(&self, name: &str) -> String {
        format!("{name}-{}", self.round)
    }

    /// Sends a message, and returns its canonical id.
    fn send(&self, user: &str, text: &str, mut fields: Value) -> String {
        fields["messageId"] = self.name(text).into();
        fields["messageText"] = self.name(text).into();
        str_field(&self.act(user, "POST /v1/messages", fields), "canonicalId").to_owned()
    }

    fn edit(&self, user: &str, message: &str, edit: Value) {
        self.act(user, &format!("PATCH /v1/messages/{message}"), edit);
    }

    fn react(&self, user: &str, message: &str) {
        self.act(
            user,
            &format!("PUT /v1/messages/{message}/reaction"),
            json!({ "reaction": "👍" }),
        );
    }

    /// Marks the conversation of `user` with the group or the user `name` as read.
    fn read_to_end(&self, user: &str, name: &str) {
        let list = self.act(user, &format!("GET {LIST}"), Value::Null);
        let mut entries = list["conversations"].as_array().expect("a list").iter();
        let entry = entries.find(|it| it["groupId"] == name || it["userId"] == name);
        let entry = entry.expect("the conversation is listed");
        let path = format!("/v1/conversations/{}", str_field(entry, "conversationId"));
        self.act(user, &format!("PUT {path}/read"), json!({ "sequence": entry["lastSequence"] }));
    }

    /// Writes to the group `team`, which cat reads in every round and ann never does.
    fn write_messages(&self) {
        let fields = json!({ "groupId": "team", "mentions": ["ann"], "custom": { "a": 1 } });
        let root = self.send("bob", "root", fields);
        self.edit("bob", &root, json!({ "messageText": "edited", "mentions": ["cat"] }));
        // This edit repeats the text and one field, and changes only the mentions.
        let edit = json!({ "messageText": "edited", "custom": { "a": 1 }, "mentions": [] });
        self.edit("bob", &root, edit);
        let reply = json!({ "groupId": "team", "replyTo": root, "threadId": root });
        let reply = self.send("cat", "reply", reply);
        self.edit("cat", &reply, json!({ "messageText": "for ann", "mentions": ["ann"] }));
        self.send("bob", "nested", json!({ "groupId": "team", "threadId": reply }));
        self.read_to_end("cat", "team");
        let mentioned = USERS[(self.round + 2) % USERS.len()];
        let edit = json!({ "messageText": self.name("older"), "mentions": [mentioned] });
        self.edit("bob", &self.old_message, edit);
        self.react("cat", &root);
        let mistake = json!({ "groupId": "team", "threadId": root, "mentions": ["ann", "cat"] });
        let mistake = self.send("bob", "mistake", mistake);
        self.edit("bob", &mistake, json!({ "messageText": "worse", "mentions": ["cat"] }));
        self.act("bob", &format!("DELETE /v1/messages/{mistake}"), Value::Null);
        self.send("bob", "direct", json!({ "receiverId": "ann" }));
        self.read_to_end("ann", "bob");
        if self.level >= 3 {
            self.act("ann", &format!("PUT /v1/messages/{root}/pin"), json!({}));
            let unread = format!("PUT /v1/conversations/{}/unread", direct("ann", "bob"));
            self.act("ann", &unread, json!({}));
        }
    }

    fn write_groups(&self) {
        let club = self.name("club");
        let members = format!("/v1/groups/{club}/members");
        self.act("bob", "POST /v1/groups", json!({ "groupId": club, "members": ["ann"] }));
        self.send("bob", "welcome", json!({ "groupId": club }));
        self.act("bob", &format!("POST {members}"), json!({ "members": ["cat"] }));
        self.act("bob", &format!("DELETE {members}/cat"), Value::Null);
        self.send("ann", "without-cat", json!({ "groupId": club }));
        self.act("bob", &format!("PATCH /v1/groups/{club}"), json!({ "name": "Club" }));
        // Change the club of the previous round, which has been idle since.
        if let Some(round) = self.round.checked_sub(1) {
            let members = format!("/v1/groups/club-{round}/members");
            self.read_to_end("bob", &format!("club-{round}"));
            self.act("bob", &format!("POST {members}"), json!({ "members": ["cat"] }));
            self.act("ann", &format!("DELETE {members}/ann"), Value::Null);
        }
        let brief = self.name("brief");
        self.act("cat", "POST /v1/groups", json!({ "groupId": brief, "members": ["ann"] }));
        self.send("cat", "brief", json!({ "groupId": brief }));
        self.act("cat", &format!("DELETE /v1/groups/{brief}"), Value::Null);
    }

    /// Imports a channel with posts by members who are not its admins, and then uses it.
    fn write_channel(&self) {
        let news = self.name("news");
        let channel = json!({ "type": "group", "groupId": news, "name": "News", "kind": "channel", "members": USERS });
        let post = |sender: &str| json!({ "type": "message", "groupId": news, "senderId": sender, "messageId": sender, "messageText": "imported", "timestamp": "2020-02-02T02:02:02Z" });
        self.import([channel, post("bob"), post("cat"), post("ann")]);
        let post = self.send("ann", "post", json!({ "groupId": news, "mentions": ["cat"] }));
        self.edit("ann", &post, json!({ "messageText": "corrected", "mentions": ["bob"] }));
        self.react("cat", &post);
        self.read_to_end("cat", &news);
        let members = format!("/v1/groups/{news}/members");
        self.act("ann", &format!("PUT {members}/bob"), json!({ "role": "admin" }));
        self.send("bob", "promoted", json!({ "groupId": news }));
        self.act("ann", &format!("PUT {members}/bob"), json!({ "role": "member" }));
        self.act("ann", &format!("POST {members}"), json!({ "members": [contact(0)] }));
    }

    /// Replaces cat's device, and lets two users register the same push address.
    fn write_devices(&mut self) {
        self.act("cat", "DELETE /v1/sessions/current", Value::Null);
        self.sign_in("cat");
        let push = json!({ "kind": "webhook", "url": self.push_url });
        let registration = self.act("bob", "POST /v1/push", push.clone());
        self.act(
            "bob",
            &format!("DELETE /v1/push/{}", str_field(&registration, "id")),
            Value::Null,
        );
        self.act("cat", "POST /v1/push", push);
        // The example keys of RFC 8291.
        let subscription = json!({
            "kind": "webpush",
            "endpoint": self.push_url,
            "p256dh": "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4",
            "auth": "BTBZMqHH6r4Tts7J_aSIgg",
        });
        self.act("bob", "POST /v1/push", subscription.clone());
        self.act("cat", "POST /v1/push", subscription);
        self.send("bob", "pushed", json!({ "receiverId": "cat" }));
    }

    fn write_deleted_user(&mut self) {
        let gone = self.name("gone");
        self.add_user(&gone);
        self.act("ann", "POST /v1/groups/team/members", json!({ "members": [gone] }));
        self.send(&gone, "goodbye", json!({ "groupId": "team", "mentions": ["ann"] }));
        self.react(&gone, &self.send("cat", "farewell", json!({ "groupId": "team" })));
        self.send(&gone, "stranger", json!({ "receiverId": "ann" }));
        let path = format!("/v1/admin/users/{gone}");
        self.admin(&format!("DELETE {path}?messages=erase"), Value::Null);
        eventually("the deletion has finished", || {
            self.admin(&format!("GET {path}"), Value::Null)["deletion"]["finished"] == true
        });
    }

    fn write_lists(&self) {
        for number in 0..CONTACTS_BY_ROUND[self.round] {
            let text = self.name("hello");
            let message = json!({ "receiverId": "ann", "messageId": text, "messageText": text });
            block_on(self.backend.as_user(&contact(number)).ok("POST /v1/messages", message));
        }
        // These conversations get no more messages after the first round.
        let idle = |offset| contact(CONTACTS_BY_ROUND[1] + offset);
        self.read_to_end("ann", &idle(self.round));
        for (offset, flag) in ["pin", "mute", "archive"].into_iter().enumerate() {
            let method = if self.round == 1 { "DELETE" } else { "PUT" };
            let id = direct("ann", &idle(offset));
            self.act("ann", &format!("{method} /v1/conversations/{id}/{flag}"), Value::Null);
        }
        self.act("ann", &format!("PUT /v1/blocks/{}", contact(self.round)), Value::Null);
        self.act("ann", &format!("DELETE /v1/blocks/{}", contact(self.round)), Value::Null);
        // A request for a crowded list makes the node look for idle entries in it.
        self.act("ann", &format!("GET {LIST}"), Value::Null);
    }

    /// Reads each user's list and unread count, and the messages of each listed conversation.
    fn read_all(&self) -> Vec<Read> {
        let mut reads = Vec::new();
        for user in USERS {
            let read = |path: &str| {
                let mut response = block_on(self.backend.as_user(user).get(path));
                // A list's token changes with its summaries.
                response.as_object_mut().expect("an object").remove("token");
                Read { user: Some(user.to_owned()), path: path.to_owned(), response }
            };
            let list = read(LIST);
            for entry in list.response["conversations"].as_array().expect("a list") {
                let id = str_field(entry, "conversationId");
                reads.push(read(&format!("/v1/conversations/{id}/messages?limit=100")));
            }
            reads.extend([list, read("/v1/unread")]);
        }
        reads
    }
}

fn direct(one: &str, other: &str) -> ConversationId {
    ConversationId::direct(&user(one), &user(other))
}
