//! Tests the requests of a user whose own shard is available, while the shard of one of their
//! conversations is not.

use search::{Search, SearchCoordinator};
use shard::read::conversation_lists::ConversationLists;
use shard::read::history::HistoryReader;
use shard::read::history::contacts::is_contact;
use shard::testing::Outage;
use store::{BlobStore, ExecutionMode, MemoryDisk, SingleBlobDir};

use super::*;

const OUTAGES: [Outage; 2] = [Outage::NoLeader, Outage::NoReplica];

fn with_alice(name: &str) -> ConversationId {
    ConversationId::direct(&user("alice"), &user(name))
}

/// Creates a cluster in which Bob, Carol and Dave write to Alice in this order. The shard of
/// Carol's conversation then suffers `outage`. Also returns Alice's access token.
fn during(outage: Outage) -> (Arc<FakeCluster>, Arc<ApiState>, String) {
    let (fake, mut state) = fake_node();
    let alice = fake.create_user("alice", 1);
    for name in ["bob", "carol", "dave"] {
        fake.send_direct(&fake.create_user(name, 2), "alice", "hello");
        fake.clock.advance(1000);
    }
    let shards = fake.shards_during(outage, with_alice("carol").slot());
    let disk = Arc::new(MemoryDisk::new(ExecutionMode::Inline));
    let blobs = BlobStore::new(Arc::new(SingleBlobDir(disk)), None);
    let search = Search::open(blobs).expect("memory");
    let unshared = Arc::get_mut(&mut state).expect("the state is not shared yet");
    unshared.lists = Arc::new(ConversationLists::new(shards.clone(), Arc::clone(&fake.clock) as _));
    unshared.history = HistoryReader::new(shards.clone());
    unshared.search = Some(SearchCoordinator::for_test(search, shards));
    let token = token(&state, &alice);
    (fake, state, token)
}

async fn get_ok(state: &Arc<ApiState>, token: &str, path: &str) -> Value {
    let response = send_json(state, "GET", path, Some(token), Value::Null).await;
    assert_eq!(response.status, StatusCode::OK, "{path}: {}", response.body);
    response.body
}

/// Returns `field` of each element of `list`, which may be absent.
fn names(list: &Value, field: &str) -> Vec<String> {
    list.as_array().into_iter().flatten().map(|item| text(item, field).to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn list_names_the_conversations_of_an_unavailable_shard() {
    for outage in OUTAGES {
        let (_fake, state, token) = during(outage);
        let list = get_ok(&state, &token, "/v1/conversations").await;
        assert_eq!(names(&list["conversations"], "userId"), ["dave", "bob"], "{outage:?}");
        let id = with_alice("carol").to_string();
        let carol = json!({ "conversationId": id, "userId": "carol", "muted": false, "pinned": false, "archived": false });
        assert_eq!(list["unavailable"], json!([carol]), "{outage:?}");

        let mut listed = Vec::new();
        let mut unavailable = Vec::new();
        let mut after = String::new();
        for _ in 0..3 {
            let path = format!("/v1/conversations?limit=1&after={after}");
            let page = get_ok(&state, &token, &path).await;
            listed.extend(names(&page["conversations"], "userId"));
            unavailable.extend(names(&page["unavailable"], "userId"));
            let Some(next) = page["next_after"].as_str() else { break };
            next.clone_into(&mut after);
        }
        unavailable.dedup();
        assert_eq!(listed, ["dave", "bob"], "{outage:?}");
        assert_eq!(unavailable, ["carol"], "{outage:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn local_list_needs_no_leader() {
    let (_fake, state, token) = during(Outage::NoLeader);
    let list = get_ok(&state, &token, "/v1/conversations?consistency=local").await;
    assert_eq!(names(&list["conversations"], "userId"), ["dave", "carol", "bob"]);
    assert!(list["unavailable"].is_null(), "{list}");
}

#[tokio::test(start_paused = true)]
async fn search_names_the_conversations_of_an_unavailable_shard() {
    for outage in OUTAGES {
        let (_fake, state, token) = during(outage);
        let page = get_ok(&state, &token, "/v1/search?q=hello").await;
        assert_eq!(names(&page["messages"][0]["payload"], "senderId"), ["dave", "bob"]);
        assert_eq!(page["unavailable"], json!([with_alice("carol").to_string()]), "{outage:?}");
        let path = format!("/v1/conversations/{}/search?q=hello", with_alice("carol"));
        let only = send_json(&state, "GET", &path, Some(&token), Value::Null).await;
        assert_problem(&only, 503, "unavailable");
    }
}

#[tokio::test(start_paused = true)]
async fn sign_in_defers_only_the_start_that_no_replica_can_supply() {
    for (outage, expected) in
        OUTAGES.into_iter().zip([chat::Seq(1), chat::Device::START_AT_SIGN_IN])
    {
        let (_fake, state, _) = during(outage);
        let starts = state.lists.device_starts(&user("alice")).await.expect("her shard works");
        let starts = starts.start_seqs;
        assert_eq!(starts[&with_alice("bob")], chat::Seq(1));
        assert_eq!(starts[&with_alice("carol")], expected, "{outage:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn unavailable_group_hides_no_contact_of_another_group_and_denies_nobody() {
    let (fake, state, alice, _) = alice_and_bob();
    let carol = fake.create_user("carol", 3);
    let dave = fake.create_user("dave", 4);
    fake.create_team(&carol, &alice);
    fake.add_groups("alice", 0..1);
    let other = ConversationId::group(&GroupId::parse("group0").expect("valid"));
    let shards = fake.shards_during(Outage::NoReplica, other.slot());
    let scans = &state.lists.scan_locks;
    assert_eq!(is_contact(&shards, scans, &alice.user, &carol.user).await, Ok(true));
    let unknown = is_contact(&shards, scans, &alice.user, &dave.user).await;
    assert_eq!(unknown.map_err(|problem| problem.code), Err(ProblemCode::Unavailable));
}
