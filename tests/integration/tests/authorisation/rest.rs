//! Tests the authorisation of the user routes by calling every route as every kind of caller.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use proto::ProblemCode;
use serde_json::{Value, json};
use tests::authorisation::{
    AccessRule, AuthzMatrix, CallerKind, GROUP, GROUP_SECRET, REPLICATION_DELAY, Verdict, World,
    leaks_no_secret,
};
use tests::{ExternalClient, PASSWORD, holds_after};

/// A group with the same members and roles as [`GROUP`]. Cases use it if they would otherwise
/// change the main group's fingerprint (its members and message texts).
const SIDE_GROUP: &str = "az-side";
/// A channel with the same members and roles as the main group.
const CHANNEL: &str = "az-channel";
/// Two more groups with the same members and roles as the main group, so that each of the owner's
/// devices can delete one.
const DELETABLE_GROUPS: [&str; 2] = ["az-doomed-0", "az-doomed-1"];

struct RestRequest {
    path: String,
    body: Option<Value>,
}

/// Builds the request that a given caller sends.
type RequestBuilder = Box<dyn Fn(&RestFixtures, CallerKind) -> RestRequest>;

/// A row of the matrix: one way to call a route, and who may do so.
struct RestCase {
    method: &'static str,
    /// The route pattern as the router registers it.
    route: &'static str,
    label: &'static str,
    rule: AccessRule,
    build: RequestBuilder,
}

/// The resources that the cases need in addition to the [`World`].
struct RestFixtures {
    message_ids: [String; 2],
    /// A message that the owner sent to the group, and that the cases may delete. Its text is
    /// empty, so deleting it does not change `fingerprint`, the record of the group's members and
    /// message texts that the tests compare.
    deletable_message: String,
    /// An asset that was sent to the group, and one that was never sent.
    assets: [String; 2],
    /// Sessions that the cases may refresh or end.
    spare_sessions: BTreeMap<CallerKind, ExternalClient>,
    /// Push registrations of the owner's account.
    push_ids: [String; 2],
    /// The conversation id of the encrypted group.
    encrypted_group: String,
    /// A post in [`CHANNEL`].
    channel_post: String,
    /// An invitation token for each caller, each to a separate group.
    invitations: BTreeMap<CallerKind, String>,
    /// An invitation to [`SIDE_GROUP`], which the cases revoke.
    revocable_invitation: String,
    /// Assets of the owner that the cases delete: one for each route and device.
    deletable_assets: Vec<String>,
}

fn case(
    method: &'static str,
    route: &'static str,
    label: &'static str,
    rule: AccessRule,
    build: impl Fn(&RestFixtures, CallerKind) -> RestRequest + 'static,
) -> RestCase {
    RestCase { method, route, label, rule, build: Box::new(build) }
}

fn without_body(path: impl Into<String>) -> RestRequest {
    RestRequest { path: path.into(), body: None }
}

fn with_body(path: impl Into<String>, body: Value) -> RestRequest {
    RestRequest { path: path.into(), body: Some(body) }
}

/// Returns the name of the account that the caller registers.
fn new_user_name(caller: CallerKind) -> String {
    format!("az-new-{caller:?}")
}

fn all_cases() -> Vec<RestCase> {
    let mut cases = account_cases();
    cases.extend(change_cases());
    cases.extend(settings_cases());
    cases.extend(encryption_cases());
    cases.extend(key_backup_cases());
    // The order of the cases matters: once a case has removed a member, that member is missing in
    // all later cases.
    cases.extend(asset_cases());
    cases.extend(asset_link_cases());
    cases.extend(profile_cases());
    cases.extend(push_cases());
    cases.extend(invitation_cases());
    cases.extend(send_cases());
    cases.extend(conversation_cases());
    cases.extend(channel_cases());
    cases.extend(safety_cases());
    cases.extend(inbox_cases());
    cases.extend(deletion_cases());
    // The last of the group cases removes a member from the group.
    cases.extend(group_cases());
    cases.extend(history_cases());
    cases.extend(message_cases());
    cases.extend(search_cases());
    cases.push(case("GET", "/v1/conversations", "mine", AccessRule::Authenticated, |_, _| {
        without_body("/v1/conversations")
    }));
    // The owner's contacts are the other members of the group, and the other user of the direct
    // conversation.
    cases.push(case(
        "GET",
        "/v1/presence/{user}",
        "of a contact",
        AccessRule::OwnersContacts,
        |_, _| without_body("/v1/presence/az-owner"),
    ));
    cases.push(case("GET", "/v1/users/{user}", "of another", AccessRule::Authenticated, |_, _| {
        without_body("/v1/users/az-owner")
    }));
    for document in ["/openapi.json", "/asyncapi.json", "/docs", "/v1/web-transport"] {
        cases.push(case("GET", document, "by anybody", AccessRule::Public, move |_, _| {
            without_body(document)
        }));
    }
    cases
}

fn account_cases() -> Vec<RestCase> {
    const USERS: &str = "/v1/users";
    const SESSIONS: &str = "/v1/sessions";
    const REFRESH: &str = "/v1/sessions/refresh";
    let login = |user: &str, password: &str| {
        with_body(SESSIONS, json!({ "userId": user, "password": password, "deviceName": "x" }))
    };
    vec![
        case("POST", USERS, "a new one", AccessRule::Public, |_, caller| {
            with_body(USERS, json!({ "userId": new_user_name(caller), "password": PASSWORD }))
        }),
        case(
            "POST",
            USERS,
            "one that is taken",
            AccessRule::AlwaysRefused("name_taken"),
            |_, _| with_body(USERS, json!({ "userId": "az-owner", "password": PASSWORD })),
        ),
        case("POST", SESSIONS, "with the password", AccessRule::Public, move |_, caller| {
            login(&new_user_name(caller), PASSWORD)
        }),
        case(
            "POST",
            SESSIONS,
            "without it",
            AccessRule::AlwaysRefused("wrong_credentials"),
            move |_, _| login("az-owner", "a guess"),
        ),
        case(
            "POST",
            SESSIONS,
            "of an unknown user",
            AccessRule::AlwaysRefused("wrong_credentials"),
            move |_, _| login("az-nobody", PASSWORD),
        ),
        case("POST", REFRESH, "one's own", AccessRule::Public, |fixtures, caller| {
            with_body(REFRESH, json!({ "refreshToken": fixtures.spare_sessions[&caller].refresh }))
        }),
        case(
            "POST",
            REFRESH,
            "a made-up one",
            AccessRule::AlwaysRefused("stale_refresh"),
            |fixtures, _| {
                let real: Vec<&str> =
                    fixtures.spare_sessions[&CallerKind::Owner].refresh.split('.').collect();
                let guess = format!("{}.{}.{}", real[0], real[1], "A".repeat(43));
                with_body(REFRESH, json!({ "refreshToken": guess }))
            },
        ),
        case("GET", SESSIONS, "mine", AccessRule::Authenticated, |_, _| without_body(SESSIONS)),
        case(
            "DELETE",
            "/v1/sessions/{device}",
            "nobody's",
            AccessRule::RefusedAfterAuth("no_such_device"),
            |_, _| without_body("/v1/sessions/00000000deadbeef"),
        ),
        case(
            "DELETE",
            "/v1/sessions/{device}",
            "another user's",
            AccessRule::RefusedAfterAuth("no_such_device"),
            |fixtures, _| {
                without_body(format!(
                    "/v1/sessions/{}",
                    fixtures.spare_sessions[&CallerKind::Anonymous].device
                ))
            },
        ),
        case(
            "PUT",
            "/v1/users/me/password",
            "by a guess",
            AccessRule::RefusedAfterAuth("wrong_credentials"),
            |_, _| {
                let body = json!({ "oldPassword": "a guess", "newPassword": "another password" });
                with_body("/v1/users/me/password", body)
            },
        ),
        case("PUT", "/v1/users/me/profile", "mine", AccessRule::Authenticated, |_, _| {
            with_body("/v1/users/me/profile", json!({ "displayName": "x" }))
        }),
        case("DELETE", "/v1/sessions/current", "mine", AccessRule::Authenticated, |_, _| {
            without_body("/v1/sessions/current")
        }),
    ]
}

fn group_cases() -> Vec<RestCase> {
    const GROUPS: &str = "/v1/groups";
    const MEMBERS: &str = "/v1/groups/{group}/members";
    let add =
        |user: &str| with_body(format!("/v1/groups/{GROUP}/members"), json!({ "members": [user] }));
    let create = |group: &str| {
        with_body(GROUPS, json!({ "groupId": group, "name": "G", "members": ["az-temp"] }))
    };
    vec![
        case("POST", GROUPS, "a new one", AccessRule::Authenticated, move |_, user| {
            create(&format!("az-g-{user:?}"))
        }),
        case(
            "POST",
            GROUPS,
            "one that exists",
            AccessRule::RefusedAfterAuth("name_taken"),
            move |_, _| create(GROUP),
        ),
        case(
            "POST",
            GROUPS,
            "under a user's name",
            AccessRule::RefusedAfterAuth("name_taken"),
            move |_, _| create("az-owner"),
        ),
        case("GET", "/v1/groups/{group}", "the group", AccessRule::GroupMembers, |_, _| {
            without_body(format!("/v1/groups/{GROUP}"))
        }),
        case(
            "GET",
            "/v1/groups/{group}",
            "a user's name",
            AccessRule::RefusedAfterAuth("no_such_conversation"),
            |_, _| without_body("/v1/groups/az-owner"),
        ),
        case("GET", MEMBERS, "of the group", AccessRule::GroupMembers, |_, _| {
            without_body(format!("/v1/groups/{GROUP}/members"))
        }),
        case("POST", MEMBERS, "an existing member", AccessRule::GroupAdmins, move |_, _| {
            add("az-temp")
        }),
        case(
            "POST",
            MEMBERS,
            "one who does not exist",
            AccessRule::RefusedForAdmins("no_such_user"),
            move |_, _| add("az-nobody"),
        ),
        case("PATCH", "/v1/groups/{group}", "its name", AccessRule::GroupAdmins, |_, user| {
            with_body(format!("/v1/groups/{GROUP}"), json!({ "name": format!("{user:?}'s") }))
        }),
        case(
            "PUT",
            "/v1/groups/{group}/members/{user}",
            "a role",
            AccessRule::GroupOwner,
            |_, _| {
                with_body(
                    format!("/v1/groups/{GROUP}/members/az-temp"),
                    json!({ "role": "member" }),
                )
            },
        ),
        case("PUT", "/v1/groups/{group}/retention", "for ever", AccessRule::GroupOwner, |_, _| {
            with_body(format!("/v1/groups/{GROUP}/retention"), json!({ "days": null }))
        }),
        case(
            "DELETE",
            "/v1/groups/{group}/members/{user}",
            "another",
            AccessRule::GroupAdmins,
            |_, _| without_body(format!("/v1/groups/{GROUP}/members/az-temp")),
        ),
    ]
}

/// Returns the cases for group invitations. Any signed-in user can join a group with an invitation
/// token, but not by presenting another kind of token in its place.
fn invitation_cases() -> Vec<RestCase> {
    const ONE: &str = "/v1/invitations/{invitation}";
    const ACCEPT: &str = "/v1/invitations";
    const NO_SUCH_INVITATION: AccessRule = AccessRule::RefusedAfterAuth("no_such_invitation");
    let accept = |token: &str| with_body(ACCEPT, json!({ "token": token }));
    vec![
        case(
            "POST",
            "/v1/groups/{group}/invitations",
            "to the group",
            AccessRule::GroupAdmins,
            |_, _| with_body(format!("/v1/groups/{GROUP}/invitations"), json!({})),
        ),
        case("GET", ONE, "one's own", AccessRule::Authenticated, |fixtures, caller| {
            without_body(format!("/v1/invitations/{}", fixtures.invitations[&caller]))
        }),
        case("POST", ACCEPT, "one's own", AccessRule::Authenticated, move |fixtures, caller| {
            accept(&fixtures.invitations[&caller])
        }),
        case("POST", ACCEPT, "an access token", NO_SUCH_INVITATION, move |fixtures, _| {
            accept(&fixtures.spare_sessions[&CallerKind::Owner].token)
        }),
    ]
}

/// Returns the cases for editing, deleting and reacting to a message. Only the author, here the
/// owner, may edit the message. The author and group admins may delete it. Any member may react.
fn change_cases() -> Vec<RestCase> {
    const ONE: &str = "/v1/messages/{id}";
    const REACTION: &str = "/v1/messages/{id}/reaction";
    const CHANGES: &str = "/v1/conversations/{conversation}/changes";
    const RETENTION: &str = "/v1/conversations/{conversation}/retention";
    let not_found = "no_such_conversation";
    let retention = |id: &str| {
        let (conversation, _) = id.rsplit_once('-').expect("a canonical id");
        with_body(format!("/v1/conversations/{conversation}/retention"), json!({ "days": null }))
    };
    let page = |id: &str| {
        let (conversation, _) = id.rsplit_once('-').expect("a canonical id");
        without_body(format!("/v1/conversations/{conversation}/changes"))
    };
    let reaction =
        |id: &str| with_body(format!("/v1/messages/{id}/reaction"), json!({ "reaction": "+1" }));
    vec![
        case("PATCH", ONE, "of the owner in the group", AccessRule::GroupOwner, |fixtures, _| {
            let same = json!({ "messageText": GROUP_SECRET });
            with_body(format!("/v1/messages/{}", fixtures.message_ids[0]), same)
        }),
        case("DELETE", ONE, "of the owner in the group", AccessRule::GroupAdmins, |fixtures, _| {
            without_body(format!("/v1/messages/{}", fixtures.deletable_message))
        }),
        case("PUT", REACTION, "in the group", AccessRule::GroupMembers, move |fixtures, _| {
            reaction(&fixtures.message_ids[0])
        }),
        case(
            "PUT",
            REACTION,
            "in the direct conversation",
            AccessRule::DirectParties(not_found),
            move |fixtures, _| reaction(&fixtures.message_ids[1]),
        ),
        case("DELETE", REACTION, "in the group", AccessRule::GroupMembers, |fixtures, _| {
            without_body(format!("/v1/messages/{}/reaction", fixtures.message_ids[0]))
        }),
        case("PUT", RETENTION, "of the group", AccessRule::GroupOwner, move |fixtures, _| {
            retention(&fixtures.message_ids[0])
        }),
        case(
            "PUT",
            RETENTION,
            "of the direct conversation",
            AccessRule::DirectParties(not_found),
            move |fixtures, _| retention(&fixtures.message_ids[1]),
        ),
        case("GET", CHANGES, "of the group", AccessRule::GroupMembers, move |fixtures, _| {
            page(&fixtures.message_ids[0])
        }),
        case(
            "GET",
            CHANGES,
            "of the direct conversation",
            AccessRule::DirectParties(not_found),
            move |fixtures, _| page(&fixtures.message_ids[1]),
        ),
    ]
}

fn send_cases() -> Vec<RestCase> {
    const SEND: &str = "/v1/messages";
    let item = || json!({ "groupId": SIDE_GROUP, "messageId": "rest", "messageText": "x" });
    let item_with = move |field: &str, value: Value| {
        let mut item = item();
        item[field] = value;
        with_body(SEND, item)
    };
    let mut cases = vec![
        case("POST", SEND, "as the owner", AccessRule::OwnerAccount("not_allowed"), move |_, _| {
            item_with("senderId", json!("az-owner"))
        }),
        case(
            "POST",
            SEND,
            "a system message",
            AccessRule::RefusedAfterAuth("not_allowed"),
            move |_, _| item_with("system", json!(true)),
        ),
    ];
    for route in ["/v1/messages/partial", SEND] {
        cases.push(case("POST", route, "to a group", AccessRule::GroupMembers, move |_, _| {
            with_body(route, item())
        }));
    }
    cases.push(case(
        "DELETE",
        "/v1/messages/partial",
        "in a group",
        AccessRule::GroupMembers,
        |_, _| without_body(format!("/v1/messages/partial?messageId=m&groupId={GROUP}")),
    ));
    cases
}

/// Returns the cases for the conversation routes.
///
/// Anyone can compute a direct conversation's id from the user names. Callers who are not in the
/// conversation must therefore get the same answer as if it did not exist.
fn conversation_cases() -> Vec<RestCase> {
    let rules = [
        ("the group", AccessRule::GroupMembers),
        ("the direct conversation", AccessRule::DirectParties("no_such_conversation")),
    ];
    let mut cases = Vec::new();
    for (index, (label, rule)) in rules.into_iter().enumerate() {
        for (method, route) in [
            ("GET", "/v1/conversations/{conversation}"),
            ("GET", "/v1/conversations/{conversation}/messages"),
            ("PUT", "/v1/conversations/{conversation}/read"),
            ("GET", "/v1/conversations/{conversation}/pins"),
            ("PUT", "/v1/conversations/{conversation}/notifications"),
            ("PUT", "/v1/conversations/{conversation}/unread"),
            ("DELETE", "/v1/conversations/{conversation}/unread"),
            ("DELETE", "/v1/conversations/{conversation}/history"),
            ("PUT", "/v1/conversations/{conversation}/mute"),
            ("DELETE", "/v1/conversations/{conversation}/mute"),
            ("PUT", "/v1/conversations/{conversation}/pin"),
            ("DELETE", "/v1/conversations/{conversation}/pin"),
            ("PUT", "/v1/conversations/{conversation}/archive"),
            ("DELETE", "/v1/conversations/{conversation}/archive"),
        ] {
            cases.push(case(method, route, label, rule, move |fixtures, _| {
                let (id, _) = fixtures.message_ids[index].rsplit_once('-').expect("a canonical id");
                let path = route.replace("{conversation}", id);
                match route.rsplit('/').next() {
                    Some("read") => with_body(path, json!({ "sequence": 1 })),
                    Some("notifications") => with_body(path, json!({ "level": "all" })),
                    // Use `upTo=0`, which deletes nothing, because other cases need the messages.
                    Some("history") => without_body(format!("{path}?upTo=0")),
                    _ => without_body(path),
                }
            }));
        }
        for method in ["PUT", "DELETE"] {
            cases.push(case(method, "/v1/messages/{id}/pin", label, rule, move |fixtures, _| {
                without_body(format!("/v1/messages/{}/pin", fixtures.message_ids[index]))
            }));
        }
        let rule = [AccessRule::GroupMembers, AccessRule::DirectParties("no_such_message")][index];
        cases.push(case("POST", "/v1/reports", label, rule, move |fixtures, _| {
            let report = json!({ "canonicalId": fixtures.message_ids[index], "reason": "spam" });
            with_body("/v1/reports", report)
        }));
    }
    cases
}

/// Every member of a channel may read and react. Only the channel's owner and admins may post, list
/// the members or change them.
fn channel_cases() -> Vec<RestCase> {
    use AccessRule::{ChannelPosters, GroupAdmins, GroupMembers, GroupOwner};
    let post = json!({ "groupId": CHANNEL, "messageId": "rest", "messageText": "x" });
    let rows = [
        ("POST", "/v1/messages", ChannelPosters, Some(post)),
        ("GET", "/messages/{name}", GroupMembers, None),
        ("GET", "/v1/messages/{id}", GroupMembers, None),
        ("PUT", "/v1/messages/{id}/reaction", GroupMembers, Some(json!({ "reaction": "+1" }))),
        ("GET", "/v1/conversations/{conversation}/changes", GroupMembers, None),
        ("GET", "/v1/conversations/{conversation}/search", GroupMembers, None),
        (
            "PUT",
            "/v1/conversations/{conversation}/read",
            GroupMembers,
            Some(json!({ "sequence": 1 })),
        ),
        ("PUT", "/v1/conversations/{conversation}/mute", GroupMembers, None),
        ("GET", "/v1/groups/{group}", GroupMembers, None),
        ("GET", "/v1/groups/{group}/members", GroupAdmins, None),
        (
            "POST",
            "/v1/groups/{group}/members",
            GroupAdmins,
            Some(json!({ "members": ["az-temp"] })),
        ),
        ("PUT", "/v1/groups/{group}/members/{user}", GroupOwner, Some(json!({ "role": "member" }))),
        ("DELETE", "/v1/groups/{group}/members/{user}", GroupAdmins, None),
        ("PUT", "/v1/groups/{group}/bans/{user}", GroupAdmins, None),
        ("GET", "/v1/groups/{group}/bans", GroupAdmins, None),
        ("POST", "/v1/groups/{group}/invitations", GroupAdmins, Some(json!({}))),
    ];
    let cases = rows.map(|(method, route, rule, body)| {
        case(method, route, "in a channel", rule, move |fixtures, _| {
            let (conversation, _) = fixtures.channel_post.rsplit_once('-').expect("a canonical id");
            let path = route
                .replace("{group}", CHANNEL)
                .replace("{name}", CHANNEL)
                .replace("{user}", "az-temp")
                .replace("{id}", &fixtures.channel_post)
                .replace("{conversation}", conversation)
                .replace("/search", "/search?q=the");
            RestRequest { path, body: body.clone() }
        })
    });
    cases.into()
}

fn safety_cases() -> Vec<RestCase> {
    const INVITATION: &str = "/v1/invitations/{invitation}";
    let mut cases = vec![
        case("GET", "/v1/groups/{group}/bans", "of a group", AccessRule::GroupAdmins, |_, _| {
            without_body(format!("/v1/groups/{SIDE_GROUP}/bans"))
        }),
        case("DELETE", INVITATION, "the owner's", AccessRule::GroupAdmins, |fixtures, _| {
            without_body(format!("/v1/invitations/{}", fixtures.revocable_invitation))
        }),
    ];
    for route in ["/v1/blocks", "/v1/users/me/storage"] {
        cases.push(case("GET", route, "mine", AccessRule::Authenticated, move |_, _| {
            without_body(route)
        }));
    }
    for method in ["PUT", "DELETE"] {
        cases.push(case(
            method,
            "/v1/blocks/{user}",
            "another",
            AccessRule::Authenticated,
            |_, _| without_body("/v1/blocks/az-host"),
        ));
        let route = "/v1/groups/{group}/bans/{user}";
        cases.push(case(method, route, "an outsider", AccessRule::GroupAdmins, |_, _| {
            without_body(format!("/v1/groups/{SIDE_GROUP}/bans/az-host"))
        }));
    }
    cases
}

fn deletion_cases() -> Vec<RestCase> {
    const ME: &str = "/v1/users/me";
    let device = |caller| usize::from(caller == CallerKind::OwnersOtherDevice);
    let mut cases = vec![
        case(
            "DELETE",
            "/v1/groups/{group}",
            "a group",
            AccessRule::GroupOwner,
            move |_, caller| {
                without_body(format!("/v1/groups/{}", DELETABLE_GROUPS[device(caller)]))
            },
        ),
        case(
            "DELETE",
            ME,
            "by a guess",
            AccessRule::RefusedAfterAuth("wrong_credentials"),
            |_, _| with_body(ME, json!({ "password": "a guess" })),
        ),
    ];
    for (first, route) in [(0, "/asset/{id}"), (2, "/v1.0/asset/{id}")] {
        let rule = AccessRule::OwnerAccount("not_allowed");
        cases.push(case("DELETE", route, "the owner's", rule, move |fixtures, caller| {
            without_body(route.replace("{id}", &fixtures.deletable_assets[first + device(caller)]))
        }));
    }
    cases
}

/// These cases search for a word that occurs in both secret messages. Every response is checked for
/// leaked content, so a case passes only if callers find nothing but their own messages.
fn search_cases() -> Vec<RestCase> {
    const WITHIN: &str = "/v1/conversations/{conversation}/search";
    let within = |id: &str| {
        let (conversation, _) = id.rsplit_once('-').expect("a canonical id");
        without_body(format!("/v1/conversations/{conversation}/search?q=the"))
    };
    let mut cases = vec![
        case("GET", WITHIN, "the group", AccessRule::GroupMembers, move |fixtures, _| {
            within(&fixtures.message_ids[0])
        }),
        case(
            "GET",
            WITHIN,
            "the direct conversation",
            AccessRule::DirectParties("no_such_conversation"),
            move |fixtures, _| within(&fixtures.message_ids[1]),
        ),
    ];
    for query in ["treasure", "only+you", "treasure&consistency=local"] {
        cases.push(case("GET", "/v1/search", query, AccessRule::Authenticated, move |_, _| {
            without_body(format!("/v1/search?q={query}"))
        }));
    }
    cases
}

/// Only members may read a conversation's encryption state. Any signed-in user may fetch another
/// user's key packages.
fn encryption_cases() -> Vec<RestCase> {
    const ENCRYPTION: &str = "/v1/conversations/{conversation}/encryption";
    const KEY_PACKAGE: &str = "/v1/sessions/current/key-package";
    vec![
        case("PUT", KEY_PACKAGE, "mine", AccessRule::Authenticated, |_, caller| {
            with_body(KEY_PACKAGE, json!({ "any": format!("bytes of {caller:?}") }))
        }),
        case(
            "GET",
            "/v1/users/{user}/key-packages",
            "of another",
            AccessRule::Authenticated,
            |_, _| without_body("/v1/users/az-owner/key-packages"),
        ),
        case("GET", ENCRYPTION, "of a group", AccessRule::GroupMembers, |fixtures, _| {
            without_body(format!("/v1/conversations/{}/encryption", fixtures.encrypted_group))
        }),
        case(
            "GET",
            ENCRYPTION,
            "of an unknown conversation",
            AccessRule::RefusedAfterAuth("no_such_conversation"),
            |_, _| {
                without_body(format!(
                    "/v1/conversations/{}/encryption",
                    "0123456789abcdef".repeat(2)
                ))
            },
        ),
    ]
}

/// Returns the cases for the key backup routes. Every signed-in user has a key backup of their own,
/// which the first case creates.
fn key_backup_cases() -> Vec<RestCase> {
    const BACKUP: &str = "/v1/users/me/key-backup";
    const ENTRIES: &str = "/v1/users/me/key-backup/entries";
    const KEY_ID: &str = "0123456789abcdef0123456789abcdef";
    vec![
        case("PUT", BACKUP, "mine", AccessRule::Authenticated, |_, _| {
            with_body(BACKUP, json!({ "keyId": KEY_ID }))
        }),
        case("PATCH", ENTRIES, "mine", AccessRule::Authenticated, |_, _| {
            with_body(ENTRIES, json!({ "keyId": KEY_ID, "put": [{ "id": "a", "data": "AA==" }] }))
        }),
        case("GET", BACKUP, "mine", AccessRule::Authenticated, |_, _| without_body(BACKUP)),
        case("GET", ENTRIES, "mine", AccessRule::Authenticated, |_, _| without_body(ENTRIES)),
        case("DELETE", BACKUP, "mine", AccessRule::Authenticated, |_, _| without_body(BACKUP)),
    ]
}

fn settings_cases() -> Vec<RestCase> {
    const SETTINGS: &str = "/v1/users/me/settings";
    vec![
        case("GET", SETTINGS, "mine", AccessRule::Authenticated, |_, _| without_body(SETTINGS)),
        case("PUT", SETTINGS, "mine", AccessRule::Authenticated, |_, _| {
            with_body(SETTINGS, json!({ "hideRead": false }))
        }),
    ]
}

fn push_cases() -> Vec<RestCase> {
    const PUSH: &str = "/v1/push";
    const ONE: &str = "/v1/push/{push}";
    const REPLAY: &str = "/v1/push/{push}/replay";
    const NO_SUCH_REGISTRATION: &str = "no_such_registration";
    // The owner's account has two push registrations, so that each of the owner's two devices can
    // delete one.
    let owner_push_path = |fixtures: &RestFixtures, caller: CallerKind| {
        let index = usize::from(caller == CallerKind::OwnersOtherDevice);
        format!("/v1/push/{}", fixtures.push_ids[index])
    };
    vec![
        case("POST", PUSH, "a webhook", AccessRule::Authenticated, |_, caller| {
            with_body(
                PUSH,
                json!({ "kind": "webhook", "url": format!("https://127.0.0.1:9/{caller:?}") }),
            )
        }),
        case(
            "POST",
            PUSH,
            "a push service that is not enabled",
            AccessRule::RefusedAfterAuth("target_not_allowed"),
            |_, _| with_body(PUSH, json!({ "kind": "fcm", "token": "x" })),
        ),
        case("GET", PUSH, "mine", AccessRule::Authenticated, |_, _| without_body(PUSH)),
        case(
            "POST",
            REPLAY,
            "the owner's",
            AccessRule::OwnerAccount(NO_SUCH_REGISTRATION),
            move |fixtures, caller| {
                with_body(
                    format!("{}/replay", owner_push_path(fixtures, caller)),
                    json!({ "from": 1 }),
                )
            },
        ),
        case(
            "POST",
            REPLAY,
            "an unknown registration",
            AccessRule::RefusedAfterAuth(NO_SUCH_REGISTRATION),
            |_, _| with_body("/v1/push/0123456789abcdef/replay", json!({ "from": 1 })),
        ),
        case(
            "DELETE",
            ONE,
            "an unknown registration",
            AccessRule::RefusedAfterAuth(NO_SUCH_REGISTRATION),
            |_, _| without_body("/v1/push/0000000000000000"),
        ),
        case(
            "DELETE",
            ONE,
            "the owner's",
            AccessRule::OwnerAccount(NO_SUCH_REGISTRATION),
            move |fixtures, caller| without_body(owner_push_path(fixtures, caller)),
        ),
    ]
}

fn history_cases() -> Vec<RestCase> {
    const PAGE: &str = "/messages/{name}";
    let mut cases = Vec::new();
    for query in
        ["", "?consistency=linearizable", "?consistency=local", "?consistency=at_least&at_least=1"]
    {
        let path = format!("/messages/{GROUP}{query}");
        cases.push(case("GET", PAGE, "of the group", AccessRule::GroupMembers, move |_, _| {
            without_body(path.clone())
        }));
        let path = format!("/messages/az-owner{query}");
        let rule = if query.contains("at_least") {
            // Skip this query. `at_least` waits for a seq, and a caller who never wrote to the
            // owner has no seq to wait for.
            continue;
        } else {
            AccessRule::Authenticated
        };
        cases.push(case("GET", PAGE, "with another user", rule, move |_, _| {
            without_body(path.clone())
        }));
    }
    // These cases ask for the caller's conversation with `az-party`, relative to a message id. Only
    // the owner has written to `az-party`. For any other caller, that message id is beyond the end
    // of their own conversation with `az-party`.
    for (bound, rule) in [
        ("after_id", AccessRule::OwnerAccount("beyond_end")),
        ("before_id", AccessRule::Authenticated),
    ] {
        cases.push(case(
            "GET",
            PAGE,
            "of the group, from a message id",
            AccessRule::GroupMembers,
            move |fixtures, _| {
                without_body(format!("/messages/{GROUP}?{bound}={}", fixtures.message_ids[0]))
            },
        ));
        cases.push(case(
            "GET",
            PAGE,
            "with another user, from a message id of the owner's conversation",
            rule,
            move |fixtures, _| {
                without_body(format!("/messages/az-party?{bound}={}", fixtures.message_ids[1]))
            },
        ));
    }
    cases.push(case(
        "GET",
        PAGE,
        "of an unknown name",
        AccessRule::RefusedAfterAuth("no_such_user"),
        |_, _| without_body("/messages/az-nothing"),
    ));
    cases
}

fn inbox_cases() -> Vec<RestCase> {
    const REPLIES: &str = "/v1/messages/{id}/replies";
    const REACTION: &str = "/v1/messages/{id}/reactions/{user}";
    let of_message = |route: &'static str, index: usize| {
        move |fixtures: &RestFixtures, _| {
            let path = route.replace("{id}", &fixtures.message_ids[index]);
            without_body(path.replace("{user}", "az-nobody"))
        }
    };
    vec![
        case("GET", "/v1/unread", "mine", AccessRule::Authenticated, |_, _| {
            without_body("/v1/unread")
        }),
        case("GET", REPLIES, "in the group", AccessRule::GroupMembers, of_message(REPLIES, 0)),
        case(
            "GET",
            REPLIES,
            "in the direct conversation",
            AccessRule::DirectParties("not_found"),
            of_message(REPLIES, 1),
        ),
        case("DELETE", REACTION, "in the group", AccessRule::GroupAdmins, of_message(REACTION, 0)),
    ]
}

fn message_cases() -> Vec<RestCase> {
    const ONE: &str = "/v1/messages/{id}";
    let mut cases = Vec::new();
    for query in ["", "?consistency=local", "?consistency=at_least&at_least=1"] {
        cases.push(case(
            "GET",
            ONE,
            "of the group",
            AccessRule::GroupMembers,
            move |fixtures, _| {
                without_body(format!("/v1/messages/{}{query}", fixtures.message_ids[0]))
            },
        ));
        // A direct conversation's id can be computed from the user names, so its existence must not
        // be revealed.
        cases.push(case(
            "GET",
            ONE,
            "of the direct conversation",
            AccessRule::DirectParties("not_found"),
            move |fixtures, _| {
                without_body(format!("/v1/messages/{}{query}", fixtures.message_ids[1]))
            },
        ));
    }
    cases.push(case(
        "GET",
        ONE,
        "of the direct conversation, with a guessed seq",
        AccessRule::RefusedAfterAuth("not_found"),
        |fixtures, _| without_body(format!("/v1/messages/{}77", fixtures.message_ids[1])),
    ));
    cases.push(case(
        "GET",
        ONE,
        "of an unknown conversation",
        AccessRule::RefusedAfterAuth("not_found"),
        |_, _| without_body(format!("/v1/messages/{}-1", "0123456789abcdef".repeat(2))),
    ));
    cases
}

fn profile_cases() -> Vec<RestCase> {
    use AccessRule::{Authenticated, RefusedAfterAuth};
    const AVATAR: &str = "/v1/users/me/avatar";
    const GROUP_AVATAR: &str = "/v1/groups/{group}/avatar";
    let group_avatar = || format!("/v1/groups/{GROUP}/avatar");
    vec![
        case("GET", "/v1/policies", "the cluster's", Authenticated, |_, _| {
            without_body("/v1/policies")
        }),
        case(
            "POST",
            "/v1/link-previews",
            "while they are off",
            AccessRule::RefusedAfterAuth("not_allowed"),
            |_, _| with_body("/v1/link-previews", json!({ "url": "https://example.com" })),
        ),
        case(
            "PUT",
            GROUP_AVATAR,
            "no image",
            RefusedAfterAuth("unsupported_media_type"),
            move |_, _| with_body(group_avatar(), json!({})),
        ),
        case("DELETE", GROUP_AVATAR, "the group's", AccessRule::GroupAdmins, move |_, _| {
            without_body(group_avatar())
        }),
        case(
            "GET",
            GROUP_AVATAR,
            "none",
            AccessRule::RefusedForMembers("not_found"),
            move |_, _| without_body(group_avatar()),
        ),
        case("GET", "/v1/users", "a whole id", Authenticated, |_, _| {
            without_body("/v1/users?query=az-owner")
        }),
        case("PUT", AVATAR, "no image", RefusedAfterAuth("unsupported_media_type"), |_, _| {
            with_body(AVATAR, json!({}))
        }),
        case("DELETE", AVATAR, "mine", Authenticated, |_, _| without_body(AVATAR)),
        case("DELETE", AVATAR, "another's", RefusedAfterAuth("not_allowed"), |_, _| {
            without_body("/v1/users/az-owner/avatar")
        }),
        case("GET", "/v1/users/{user}/avatar", "none", RefusedAfterAuth("not_found"), |_, _| {
            without_body("/v1/users/az-owner/avatar")
        }),
    ]
}

/// Returns the cases for signed download links. Only a user who may read an asset gets a link to
/// it. An access token must not be accepted in place of a link.
fn asset_link_cases() -> Vec<RestCase> {
    const CREATE: &str = "/v1/assets/{id}/link";
    const CODE: &str = "asset_not_accessible";
    vec![
        case("POST", CREATE, "sent to the group", AccessRule::Recipients(CODE), |fixtures, _| {
            without_body(CREATE.replace("{id}", &fixtures.assets[0]))
        }),
        case("POST", CREATE, "never sent", AccessRule::OwnerAccount(CODE), |fixtures, _| {
            without_body(CREATE.replace("{id}", &fixtures.assets[1]))
        }),
        case(
            "GET",
            "/v1/asset-links/{link}",
            "an access token",
            AccessRule::AlwaysRefused("not_found"),
            |fixtures, _| {
                let token = &fixtures.spare_sessions[&CallerKind::Owner].token;
                without_body(format!("/v1/asset-links/{token}"))
            },
        ),
    ]
}

fn asset_cases() -> Vec<RestCase> {
    let mut cases =
        vec![case("POST", "/asset", "a file", AccessRule::Authenticated, |_, caller| {
            with_body("/asset", json!({ "by": format!("{caller:?}") }))
        })];
    // These requests lack the tus version header, so they are refused and do nothing. They still
    // test authentication, because the node checks it before the version.
    const VERSION: AccessRule = AccessRule::RefusedAfterAuth("unsupported_version");
    const UPLOAD: &str = "/v1/uploads/{upload}";
    let upload = || without_body("/v1/uploads/1-00000000000000000000000000000000");
    cases.push(case("OPTIONS", "/v1/uploads", "versions", AccessRule::Public, |_, _| {
        without_body("/v1/uploads")
    }));
    cases.push(case("POST", "/v1/uploads", "a resumable upload", VERSION, |_, _| {
        without_body("/v1/uploads")
    }));
    for method in ["HEAD", "PATCH", "DELETE"] {
        cases.push(case(method, UPLOAD, "a resumable upload request", VERSION, move |_, _| {
            upload()
        }));
    }
    for (route, prefix) in [("/asset/{id}", "/asset"), ("/v1.0/asset/{id}", "/v1.0/asset")] {
        for query in ["", "?consistency=local"] {
            let code = "asset_not_accessible";
            cases.push(case(
                "GET",
                route,
                "sent to the group",
                AccessRule::Recipients(code),
                move |fixtures, _| without_body(format!("{prefix}/{}{query}", fixtures.assets[0])),
            ));
            cases.push(case(
                "GET",
                route,
                "never sent",
                AccessRule::OwnerAccount(code),
                move |fixtures, _| without_body(format!("{prefix}/{}{query}", fixtures.assets[1])),
            ));
        }
        cases.push(case(
            "GET",
            route,
            "guessed",
            AccessRule::RefusedAfterAuth("not_found"),
            move |fixtures, _| {
                let mut digits: Vec<char> = fixtures.assets[0].chars().collect();
                digits.reverse();
                without_body(format!("{prefix}/{}", digits.iter().collect::<String>()))
            },
        ));
    }
    cases
}

/// Uploads two assets as the owner, sends the first to the group, and waits until every node serves
/// both.
async fn upload_assets(world: &World) -> [String; 2] {
    let ids = [upload_asset(world).await, upload_asset(world).await];
    let mut chat = world.owner.open_chat().await;
    let mut item = chat.group_message(GROUP, "file", "a file");
    item["attachmentURI"] = json!(format!("/v1.0/asset/{}", ids[0]));
    chat.send_ok(item).await;
    let path = |id: &str| format!("/asset/{id}?consistency=local");
    holds_after(REPLICATION_DELAY, "every node serves both assets", async || {
        let mut all_serve = true;
        for node in world.cluster.node_ids() {
            for (caller, id) in [(CallerKind::Member, &ids[0]), (CallerKind::Owner, &ids[1])] {
                all_serve &= world.request(caller, node, "GET", &path(id), None).await.0 == 200;
            }
        }
        all_serve
    })
    .await;
    ids
}

/// Uploads an asset as the owner, and returns its id.
async fn upload_asset(world: &World) -> String {
    let content = json!({ "secret": GROUP_SECRET });
    let created = world.owner.request_ok("POST", "/asset", Some(&content)).await;
    created["assetId"].as_str().expect("an id").to_owned()
}

/// Creates [`SIDE_GROUP`] and [`DELETABLE_GROUPS`], and returns an invitation to the former.
async fn create_side_groups(world: &World) -> String {
    for group in DELETABLE_GROUPS.into_iter().chain([SIDE_GROUP]) {
        let body = json!({ "groupId": group, "members": ["az-admin", "az-member"] });
        world.owner.request_ok("POST", "/v1/groups", Some(&body)).await;
        let path = format!("/v1/groups/{group}/members/az-admin");
        world.owner.request_ok("PUT", &path, Some(&json!({ "role": "admin" }))).await;
    }
    let path = format!("/v1/groups/{SIDE_GROUP}/invitations");
    let created = world.owner.request_ok("POST", &path, Some(&json!({}))).await;
    created["token"].as_str().expect("a token").to_owned()
}

/// Creates [`CHANNEL`], and returns the id of a post in it.
async fn create_channel(world: &World) -> String {
    let body =
        json!({ "kind": "channel", "groupId": CHANNEL, "members": ["az-admin", "az-member"] });
    world.owner.request_ok("POST", "/v1/groups", Some(&body)).await;
    let path = format!("/v1/groups/{CHANNEL}/members/az-admin");
    world.owner.request_ok("PUT", &path, Some(&json!({ "role": "admin" }))).await;
    let post = json!({ "groupId": CHANNEL, "messageId": "post", "messageText": GROUP_SECRET });
    let sent = world.owner.request_ok("POST", "/v1/messages", Some(&post)).await;
    sent["canonicalId"].as_str().expect("a canonical id").to_owned()
}

/// Checks every REST case. Fails if a route has no case, or a case has no route.
pub(crate) async fn check(world: &World, matrix: &AuthzMatrix) {
    let cases = all_cases();
    let [calls, _, _] = node::http_routes();
    let calls: BTreeSet<_> =
        calls.into_iter().filter(|(_, route)| !route.starts_with("/v1/admin/")).collect();
    let covered: BTreeSet<_> = cases.iter().map(|case| (case.method, case.route)).collect();
    assert_eq!(calls, covered, "the cases cover exactly the user routes");
    let push_ids = [register_webhook(world, "one").await, register_webhook(world, "other").await];
    let assets = upload_assets(world).await;
    let spare_sessions = create_spare_sessions(world).await;
    let deletable_message = send_deletable_message(world).await;
    let encrypted_group = world.encrypted_group.to_string();
    let invitations = create_invitations(world).await;
    let fixtures = RestFixtures {
        message_ids: world.message_ids.clone(),
        deletable_message,
        assets,
        spare_sessions,
        push_ids,
        encrypted_group,
        channel_post: create_channel(world).await,
        invitations,
        revocable_invitation: create_side_groups(world).await,
        deletable_assets: join_all([(); 4].map(|()| upload_asset(world))).await,
    };
    let before = world.fingerprint().await;
    for case in &cases {
        if case.method == "GET" || case.rule == AccessRule::Public {
            join_all(
                CallerKind::ALL.map(|caller| check_case(world, matrix, &fixtures, case, caller)),
            )
            .await;
            continue;
        }
        // First make the calls that must be refused, which must change nothing. Then make the
        // allowed calls.
        let (allowed, refused): (Vec<CallerKind>, Vec<CallerKind>) = CallerKind::ALL
            .iter()
            .partition(|caller| case.rule.expected_for(**caller) == Verdict::Allowed);
        join_all(
            refused.into_iter().map(|caller| check_case(world, matrix, &fixtures, case, caller)),
        )
        .await;
        let after = world.fingerprint().await;
        matrix.check_invariant(after == before, || {
            format!("{} {} was refused but changed the state: {after}", case.method, case.route)
        });
        join_all(
            allowed.into_iter().map(|caller| check_case(world, matrix, &fixtures, case, caller)),
        )
        .await;
    }
    check_at_least_reads_leak_nothing(world, matrix, &fixtures).await;
    // Delete the channel, because the later checks of frames do not expect one.
    world.owner.request_ok("DELETE", &format!("/v1/groups/{CHANNEL}"), None).await;
    // Add back the member that the allowed callers removed.
    let back = json!({ "members": ["az-temp"] });
    world.owner.request_ok("POST", &format!("/v1/groups/{GROUP}/members"), Some(&back)).await;
    assert_eq!(world.fingerprint().await, before);
}

async fn send_deletable_message(world: &World) -> String {
    let mut owner_chat = world.owner.open_chat().await;
    let item = owner_chat.group_message(GROUP, "doomed", "");
    owner_chat.send_ok(item).await["canonicalId"].as_str().expect("a canonical id").to_owned()
}

/// Checks that a non-member cannot learn a conversation's length from reads that wait for a seq.
async fn check_at_least_reads_leak_nothing(
    world: &World,
    matrix: &AuthzMatrix,
    fixtures: &RestFixtures,
) {
    let group = format!("/messages/{GROUP}");
    let [group_message, direct_message] =
        fixtures.message_ids.each_ref().map(|id| format!("/v1/messages/{id}"));
    for (path, rule) in [
        (group, AccessRule::GroupMembers),
        (group_message, AccessRule::GroupMembers),
        (direct_message, AccessRule::DirectParties("not_found")),
    ] {
        let outsiders = [CallerKind::ExMember, CallerKind::UnrelatedUser].map(async |caller| {
            for at_least in [1, 1000] {
                let path = format!("{path}?consistency=at_least&at_least={at_least}");
                let node = world.node_for(caller);
                let (_, response) = world.request(caller, node, "GET", &path, None).await;
                let actual = Verdict::refused(response["code"].as_str().unwrap_or("no code"));
                matrix.check_cell(
                    &format!("GET {path}"),
                    caller,
                    &rule.expected_for(caller),
                    &actual,
                );
            }
        });
        join_all(outsiders).await;
    }
}

/// Registers a webhook for the owner's account, and returns its id.
async fn register_webhook(world: &World, path: &str) -> String {
    let body = json!({ "kind": "webhook", "url": format!("https://127.0.0.1:9/{path}") });
    let created = world.owner.request_ok("POST", "/v1/push", Some(&body)).await;
    created["id"].as_str().expect("an id").to_owned()
}

/// Creates an invitation for each caller, each to a separate group. Callers who joined the same
/// group would become each other's contacts.
async fn create_invitations(world: &World) -> BTreeMap<CallerKind, String> {
    let host = world.cluster.create_user(1, "az-host").await;
    let invitations = CallerKind::ALL.map(async |caller| {
        let group = json!({ "groupId": format!("az-open-{caller:?}") });
        host.request_ok("POST", "/v1/groups", Some(&group)).await;
        let path = format!("/v1/groups/az-open-{caller:?}/invitations");
        let created = host.request_ok("POST", &path, Some(&json!({}))).await;
        (caller, created["token"].as_str().expect("a token").to_owned())
    });
    join_all(invitations).await.into_iter().collect()
}

/// Creates a spare session for each caller, which the cases may refresh or end. The session belongs
/// to the caller's own user, or to a new user if the caller has none.
async fn create_spare_sessions(world: &World) -> BTreeMap<CallerKind, ExternalClient> {
    let mut sessions = BTreeMap::new();
    // Create the sessions one at a time, because a node refuses sign-ins that wait in its queue for
    // too long.
    for caller in CallerKind::ALL {
        let node = world.cluster.plain_address(world.node_for(caller));
        let session = match caller.user() {
            Some(user) => ExternalClient::log_in(node, user, "spare").await,
            None => ExternalClient::register(node, &format!("az-spare-{caller:?}")).await,
        };
        sessions.insert(caller, session);
    }
    sessions
}

async fn check_case(
    world: &World,
    matrix: &AuthzMatrix,
    fixtures: &RestFixtures,
    case: &RestCase,
    caller: CallerKind,
) {
    let RestRequest { path, body } = (case.build)(fixtures, caller);
    let call = format!("{} {path} ({})", case.method, case.label);
    let ends_session = case.method == "DELETE" && case.route.starts_with("/v1/sessions");
    let (status, response) = if ends_session && caller.user().is_some() {
        fixtures.spare_sessions[&caller].request_json(case.method, &path, None).await
    } else {
        world.request(caller, world.node_for(caller), case.method, &path, body.as_ref()).await
    };
    let code = response["code"].as_str().unwrap_or("no code");
    let expected = case.rule.expected_for(caller);
    let actual = match status / 100 {
        2 => Verdict::Allowed,
        // A response to HEAD has no body, so only its status can be compared.
        _ if case.method == "HEAD" && expected.status() == Some(status) => expected.clone(),
        _ => Verdict::refused(code),
    };
    matrix.check_cell(&call, caller, &expected, &actual);
    if actual != Verdict::Allowed && case.method != "HEAD" {
        let listed = ProblemCode::from_code(code).map(ProblemCode::status);
        matrix.check_invariant(listed == Some(status), || {
            format!("{call} by {caller:?}: {status} with {code}")
        });
    }
    let text = response.to_string();
    matrix.check_invariant(leaks_no_secret(caller, text.as_bytes()), || {
        format!("{call} leaked a secret to {caller:?}: {text}")
    });
}
