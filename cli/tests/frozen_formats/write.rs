//! Writes the data for a frozen-format archive, by using every feature that stores something on one
//! node.

use std::fs;

use chat::{ConversationId, GroupId};
use harness::TestNode;
use serde_json::{Value, json};

use super::{Expected, Read, Site, WRITTEN_AT};
use crate::api::metric;
use crate::load::user;
use crate::synod::eventually;

pub(super) const PASSWORD: &str = "correct horse battery\n";
/// `LAST_SECRET` is the last encrypted message that both client stores have. `UNSENT_SECRET` is
/// only in dan's outbox.
pub(super) const LAST_SECRET: &str = "an old secret";
pub(super) const UNSENT_SECRET: &str = "an unsent secret";
/// The node's configuration. Small segments keep the archive small, and background work that
/// normally takes days is set to take seconds.
const CONFIG: &str = "[storage]\nsegment_bytes = 1048576\n\
                      [backup]\ndir = \"backups\"\nlog_every_seconds = 1\n\
                      [assets]\nsweep_seconds = 1\nunsent_seconds = 10\n\
                      [push]\nallow_plain = true\nallow_private = true\nattempts_max = 2\n";
/// Nothing listens here.
const DEAD_URL: &str = "http://127.0.0.1:9/";
/// The paths to read. `USER_READS` are read as ann, and `BACKEND_READS` with only the API key.
const USER_READS: &str = "/v1/conversations/team/messages /v1/conversations/team/changes \
    /v1/conversations/bob/messages /v1/conversations/news/messages /v1/conversations/old/messages \
    /v1/conversations/team/search?q=first /v1/conversations /v1/unread /v1/groups/team \
    /v1/groups/team/bans /v1/groups/news/members /v1/groups/crowd /v1/blocks /v1/users/ann \
    /v1/users/ann/avatar /v1/users/me/settings /v1/groups/ticket /v1/groups/ticket/avatar";
const BACKEND_READS: &str = "/v1/admin/users /v1/admin/groups /v1/admin/reports \
    /v1/admin/users/ann/export /v1/admin/users/bob/export";

struct Writer {
    site: Site,
    api_key: String,
    operator: Vec<String>,
}

/// Returns a site whose node was killed, so that its last writes are only in the journal.
pub(super) fn write_site() -> Site {
    let mut writer = Writer::start();
    writer.operator(&["backup", "now"]);
    writer.write_users();
    let file = writer.write_conversations();
    writer.write_moderation();
    writer.write_devices();
    writer.write_client_stores();
    writer.wait_for_background_work();
    let slow_retries = format!("{CONFIG}retry_min_ms = 3600000\n");
    writer.restart(&slow_retries);
    writer.send("bob", "a push that awaits its retry", json!({ "receiverId": "cat" }));
    writer.wait_for_metric("synod_pushes_total{kind=\"webhook\",outcome=\"failed\"}", 1);
    // Open and end a session just before the restart, so that the cleanup of its device is still
    // pending then.
    writer.admin("POST", "users/member-1/sessions", json!({}));
    writer.admin("DELETE", "users/member-1/sessions", json!({}));
    writer.restart(&slow_retries);
    writer.send("bob", "only in the journal", json!({ "groupId": "team" }));
    let replay_to = writer.wait_for_log_archive();
    writer.operator(&["backup", "now"]);
    let read = |user: Option<&str>, path: &str| {
        let mut response = writer.site.call(&format!("GET {path}"), &writer.api_key, user, b"");
        // Drop the fields that vary between runs: a search reports the time of the request, and a
        // conversation list's token changes with its summaries.
        if let Some(fields) = response.as_object_mut() {
            fields.retain(|name, _| name != "indexedThrough" && name != "token");
        }
        Read { user: user.map(str::to_owned), path: path.to_owned(), response }
    };
    let as_ann =
        USER_READS.split(' ').chain([file.as_str()]).map(|path| read(Some("ann"), &resolve(path)));
    let reads = as_ann.chain(BACKEND_READS.split(' ').map(|path| read(None, path))).collect();
    let Writer { mut site, api_key, .. } = writer;
    site.node.kill();
    assert_eq!(site.client("dan", &["chat", "eve"], UNSENT_SECRET).status.code(), Some(6));
    let expected = serde_json::to_vec_pretty(&Expected { api_key, replay_to, reads });
    fs::write(site.path("expected.json"), expected.expect("JSON")).expect("writable");
    site
}

impl Writer {
    fn start() -> Writer {
        let mut site = Site::new(WRITTEN_AT, CONFIG);
        let init = site.home.run_json(&["init", "--config", site.node.config_path()]);
        let init = init.expect("the cluster is created");
        site.start();
        let address = site.node.client.to_string();
        let ca = site.path("data/identity/ca.pem");
        let operator = ["--addr", &address, "--ca", &ca, "--ctx", "synod"].map(str::to_owned);
        let mut writer = Writer { site, api_key: String::new(), operator: operator.into() };
        writer.operator(&["operator", "claim", &text(&init["claim"]), "--name", "ada"]);
        writer.api_key = text(&writer.operator(&["api-key", "create", "backend"])["key"]);
        writer
    }

    fn operator(&self, args: &[&str]) -> Value {
        let args: Vec<&str> =
            args.iter().copied().chain(self.operator.iter().map(|it| &**it)).collect();
        self.site.home.run_json(&args).expect("the command succeeds")
    }

    fn admin(&self, method: &str, path: &str, body: Value) -> Value {
        let request = format!("{method} /v1/admin/{path}");
        self.site.call(&request, &self.api_key, None, body.to_string().as_bytes())
    }

    fn act(&self, user: &str, request: &str, body: Value) -> Value {
        self.site.call(&resolve(request), &self.api_key, Some(user), body.to_string().as_bytes())
    }

    /// Sends a message whose id is its text, and returns its path.
    fn send(&self, user: &str, text: &str, mut fields: Value) -> String {
        fields["messageId"] = text.into();
        fields["messageText"] = text.into();
        format!(
            "/v1/messages/{}",
            self::text(&self.act(user, "POST /v1/messages", fields)["canonicalId"])
        )
    }

    fn write_users(&self) {
        for user in ["ann", "bob", "cat", "dan", "eve", "gone", "troll"] {
            let profile = json!({ "displayName": user.to_uppercase(), "custom": { "plan": 1 }, "password": PASSWORD.trim() });
            self.admin("PUT", &format!("users/{user}"), profile);
        }
        self.site.call(
            "PUT /v1/users/me/avatar",
            &self.api_key,
            Some("ann"),
            b"\x89PNG\r\n\x1a\nimage",
        );
        self.act("ann", "PUT /v1/users/me/settings", json!({ "hidePresence": true }));
        self.admin("POST", "webhooks", json!({ "url": DEAD_URL }));
        // Add enough members that the group stores its receipts instead of computing them from the
        // cursors.
        let crowd: Vec<String> = (0..20).map(|number| format!("member-{number}")).collect();
        let mut lines: Vec<Value> =
            crowd.iter().map(|id| json!({ "type": "user", "userId": id })).collect();
        lines.extend([
            json!({ "type": "group", "groupId": "old", "name": "Imported", "members": ["ann"] }),
            json!({ "type": "message", "groupId": "old", "senderId": "bob", "messageId": "1", "messageText": "imported", "timestamp": "2020-02-02T02:02:02Z" }),
        ]);
        let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
        self.site.call("POST /v1/admin/import", &self.api_key, None, lines.as_bytes());
        self.act("ann", "POST /v1/groups", json!({ "groupId": "crowd", "members": crowd }));
        self.send("ann", "to many", json!({ "groupId": "crowd" }));
        self.act("member-0", "PUT /v1/conversations/crowd/read", json!({ "sequence": 1 }));
        let ticket = json!({ "groupId": "ticket", "members": ["ann", "bob"], "tags": ["open"] });
        self.admin("POST", "groups", ticket);
        let image = b"\x89PNG\r\n\x1a\nticket";
        self.site.call("PUT /v1/admin/groups/ticket/avatar", &self.api_key, None, image);
    }

    /// Writes the conversations of the fixture. Returns the URL path of a file that was sent in one
    /// of them.
    fn write_conversations(&self) -> String {
        let members = ["bob", "cat", "gone", "troll"];
        let team =
            json!({ "groupId": "team", "name": "Team", "members": members, "custom": { "a": 1 } });
        self.act("ann", "POST /v1/groups", team);
        let first = self.send("ann", "first", json!({ "groupId": "team" }));
        let id = first.trim_start_matches("/v1/messages/");
        let reply = json!({ "groupId": "team", "replyTo": id, "threadId": id, "mentions": ["ann"], "custom": { "b": [2] } });
        let reply = self.send("bob", "a reply", reply);
        // Make the edit large enough that the conversation reports the sender's storage usage to
        // the sender's shard.
        self.act(
            "bob",
            &format!("PATCH {reply}"),
            json!({ "messageText": "Grüße 你好 ".repeat(400) }),
        );
        self.act("bob", &format!("PUT {first}/reaction"), json!({ "reaction": "👍" }));
        let upload =
            |bytes| text(&self.site.call("POST /asset", &self.api_key, Some("ann"), bytes)["uri"]);
        let file = upload(b"\xff\x00 a file");
        self.send("ann", "a file", json!({ "groupId": "team", "attachmentURI": [file] }));
        let withdrawn = upload(b"\xff\x00 another");
        let deleted = self.send(
            "ann",
            "a mistake",
            json!({ "groupId": "team", "attachmentURI": [withdrawn] }),
        );
        self.act("ann", &format!("DELETE {deleted}"), json!({}));
        self.act("bob", "PUT /v1/conversations/team/read", json!({ "sequence": 3 }));
        self.act("ann", "PUT /v1/groups/team/retention", json!({ "days": 365 }));

        self.act("bob", "POST /v1/groups", json!({ "groupId": "brief", "members": [] }));
        self.send("bob", "soon expired", json!({ "groupId": "brief" }));
        self.act("bob", "PUT /v1/groups/brief/retention", json!({ "seconds": 1 }));

        self.send("bob", "hello", json!({ "receiverId": "ann" }));
        self.act("ann", "PUT /v1/conversations/bob/retention", json!({ "days": 30 }));
        for flag in ["bob/pin", "team/mute", "crowd/archive"] {
            self.act("ann", &format!("PUT /v1/conversations/{flag}"), json!({}));
        }
        let news = json!({ "groupId": "news", "kind": "channel", "posting": "members", "members": ["bob"] });
        self.act("ann", "POST /v1/groups", news);
        self.send("bob", "a member's post", json!({ "groupId": "news" }));
        let post = self.send("ann", "a post", json!({ "groupId": "news" }));
        self.act("bob", &format!("PUT {post}/reaction"), json!({ "reaction": "🎉" }));
        file
    }

    fn write_moderation(&self) {
        let insult = self.send("troll", "an insult", json!({ "groupId": "team" }));
        let id = insult.trim_start_matches("/v1/messages/");
        self.act("ann", "POST /v1/reports", json!({ "canonicalId": id, "reason": "rude" }));
        self.send("troll", "another", json!({ "receiverId": "ann" }));
        self.act("ann", "PUT /v1/blocks/troll", json!({}));
        self.act("ann", "PUT /v1/groups/team/bans/troll", json!({}));
        self.admin("PUT", "users/troll/suspension", json!({}));
        let invitation =
            text(&self.act("ann", "POST /v1/groups/team/invitations", json!({}))["token"]);
        self.act("ann", &format!("DELETE /v1/invitations/{invitation}"), json!({}));
        self.send("gone", "goodbye", json!({ "groupId": "team" }));
        self.admin("DELETE", "users/gone?messages=erase", json!({}));
    }

    /// Gives the user cat one device whose session has ended, and one whose push notifications
    /// fail.
    fn write_devices(&self) {
        let session = || text(&self.admin("POST", "users/cat/sessions", json!({}))["accessToken"]);
        let call = |token: &str, request: &str, body: Value| {
            self.site.call(request, token, None, body.to_string().as_bytes())
        };
        let ended = session();
        let phone = session();
        let message =
            json!({ "groupId": "team", "messageId": "1", "messageText": "from a device" });
        call(&ended, "POST /v1/messages", message);
        call(&ended, "DELETE /v1/sessions/current", json!({}));
        call(&phone, "POST /v1/push", json!({ "kind": "webhook", "url": DEAD_URL }));
        // The example keys of RFC 8291.
        let subscription = json!({
            "kind": "webpush",
            "endpoint": DEAD_URL,
            "p256dh": "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4",
            "auth": "BTBZMqHH6r4Tts7J_aSIgg",
        });
        call(&phone, "POST /v1/push", subscription);
        let key_id = "1".repeat(32);
        call(&phone, "PUT /v1/users/me/key-backup", json!({ "keyId": key_id }));
        let entries = json!({ "keyId": key_id, "put": [{ "id": "v/ann", "data": "AA==" }] });
        call(&phone, "PATCH /v1/users/me/key-backup/entries", entries);
        self.send("bob", "are you there?", json!({ "receiverId": "cat" }));
    }

    fn write_client_stores(&self) {
        let site = &self.site;
        fs::create_dir(site.path("clients")).expect("writable");
        for user in ["dan", "eve"] {
            site.client_ok(user, &["login", user], PASSWORD);
        }
        site.client_ok("dan", &["chat", "eve"], "in the open\n");
        eventually("eve has keys and encryption is on", || {
            site.client_ok("eve", &["chat", "dan"], "/members\n");
            site.client("dan", &["chat", "eve"], "/encrypt\n").status.success()
        });
        site.client_ok("dan", &["chat", "eve"], &format!("{LAST_SECRET}\n"));
        let found = site.client_ok("eve", &["chat", "dan"], "/search secret\n");
        assert!(found.contains(LAST_SECRET), "{found}");
    }

    /// Waits for three kinds of background work:
    ///
    /// - The deleted user, the signed-out device and the withdrawn file are cleaned up.
    /// - The node gives up on the failing push notification.
    /// - A message expires.
    fn wait_for_background_work(&self) {
        let history = resolve("GET /v1/conversations/brief/messages");
        eventually("the message has expired", || {
            self.site.call(&history, &self.api_key, Some("bob"), b"")["expiredUpTo"] == 1
        });
        self.wait_for_metric("synod_cleanup_passes_total{result=\"complete\"}", 2);
        self.wait_for_metric("synod_assets_expired_total", 1);
        self.wait_for_metric("synod_push_dead_letters_total{kind=\"webhook\"}", 1);
    }

    fn wait_for_metric(&self, series: &str, at_least: u32) {
        eventually(series, || metric(self.site.node.operations, series) >= f64::from(at_least));
    }

    /// Restarts the node gracefully, which writes all rows to the tables.
    fn restart(&mut self, config: &str) {
        let Site { home, node, plain, .. } = &mut self.site;
        node.stop(home.polling).expect("the node stops");
        let config = format!("plain = \"{plain}\"\n{config}");
        *node = TestNode::new(home, 1, [node.client, node.peer, node.operations], &config);
        self.site.start();
    }

    /// Waits until the log archive contains all writes so far. Returns a time that is after those
    /// writes, and up to which the log is archived.
    fn wait_for_log_archive(&self) -> String {
        let archived_until = || {
            let listing =
                self.site.home.run_json(&["backup", "ls", "--dir", &self.site.path("backups")]);
            listing.expect("readable")["directories"][0]["restoreWindows"][0]["until"]
                .as_str()
                .map(str::to_owned)
        };
        // Wait for the archive to advance several times. The first advance may come from an
        // archiving pass that began before the last write, and so lacks that write.
        let mut until = archived_until();
        for _ in 0..3 {
            let before = until.clone();
            eventually("the log archive advances", || {
                until = archived_until();
                until > before
            });
        }
        until.expect("it has advanced")
    }
}

/// Replaces the name after `/v1/conversations/` with the conversation's id. The name `bob` stands
/// for the direct conversation of ann and bob; any other name is a group.
fn resolve(path: &str) -> String {
    let Some((start, rest)) = path.split_once("/v1/conversations/") else { return path.to_owned() };
    let (name, rest) = rest.split_once('/').expect("a route below a conversation");
    let id = match name {
        "bob" => ConversationId::direct(&user("ann"), &user("bob")),
        group => ConversationId::group(&GroupId::parse(group).expect("valid")),
    };
    format!("{start}/v1/conversations/{id}/{rest}")
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string")).to_owned()
}
