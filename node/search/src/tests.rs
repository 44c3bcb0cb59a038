//! Tests of search over an in-memory shard: results must match the stored messages.

use std::cell::Cell;

use chat::{
    Body, ChangeMessage, Command, ConversationId, GroupId, HistoryVisibility, MessageId, MessageOp,
    Outcome, Retention, SLOTS, Seq,
};
use parking_lot::RwLock;
use shard::read::profiles::Identity;
use shard::read::query::{Recency, Shards, TestPlacement};
use shard::testing::{FakeCluster, user};
use store::{ExecutionMode, MemoryDisk, SingleBlobDir};

use super::coordinator::MatchPage;
use super::*;

/// The size of each text of [`Fixture::fill_large`]. Sixteen of them use up the work limit of one
/// request.
const LARGE_BYTES: usize = 64_000;

/// A group of Alice's, which hides its history from new members.
struct Fixture {
    fake: Arc<FakeCluster>,
    alice: Identity,
    id: ConversationId,
    blobs: BlobStore,
    coordinator: SearchCoordinator,
    sent: Cell<u64>,
    /// The most bytes that one search indexes.
    index_bytes_max: usize,
}

fn with_messages(texts: &[&str]) -> Fixture {
    let fake = FakeCluster::new();
    let alice = fake.create_user("alice", 1);
    fake.create_user("bob", 2);
    let disk = Arc::new(MemoryDisk::new(ExecutionMode::Inline));
    let blobs = BlobStore::new(Arc::new(SingleBlobDir(disk)), None);
    let search = Search::open(blobs.clone()).expect("memory");
    fake.add_listener(search.clone());
    let coordinator = SearchCoordinator::for_test(search, fake.shards());
    let id = create_group(&fake, "team");
    let sent = Cell::new(0);
    let index_bytes_max = 1 << 30;
    let fixture = Fixture { fake, alice, id, blobs, coordinator, sent, index_bytes_max };
    texts.iter().for_each(|text| fixture.send(text));
    fixture
}

/// Like [`with_messages`], but also adds enough filler messages to make the conversation worth
/// indexing, and runs a search that builds the index.
async fn with_indexed(texts: &[&str]) -> Fixture {
    let fixture = with_messages(texts);
    fixture.fill(40);
    fixture.find("absent").await;
    assert_eq!(fixture.files().len(), 1);
    fixture
}

fn create_group(fake: &FakeCluster, name: &str) -> ConversationId {
    let group = GroupId::parse(name).expect("valid");
    let id = ConversationId::group(&group);
    let create = Command::CreateGroup {
        group,
        name: name.to_owned(),
        owner: user("alice"),
        members: [].into(),
        history: HistoryVisibility::SinceJoin,
        passive: false,
        custom: None,
        channel: None,
        origin: None,
        settings: Default::default(),
    };
    fake.apply(id, &create);
    id
}

fn seqs(page: &MatchPage) -> Vec<u64> {
    page.matches.iter().map(|found| found.message.seq.0).collect()
}

fn last_hit(page: &MatchPage) -> Option<SearchHit> {
    page.matches.last().map(|found| SearchHit::from(&found.message))
}

impl Fixture {
    fn send_in(&self, id: ConversationId, text: &str) {
        let name = format!("m{}", self.sent.replace(self.sent.get() + 1));
        let body = Body { text: text.to_owned(), ..Body::default() };
        self.fake.send_body(id, &self.alice, None, &name, body);
    }

    fn send(&self, text: &str) {
        self.send_in(self.id, text);
        self.fake.clock.advance(1000);
    }

    fn fill(&self, count: usize) {
        (0..count).for_each(|_| self.send("filler"));
    }

    fn fill_large(&self, count: usize) {
        (0..count).for_each(|_| self.send(&"x".repeat(LARGE_BYTES)));
    }

    fn apply(&self, command: &Command) {
        let outcome = self.fake.apply(self.id, command);
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
    }

    fn change(&self, seq: u64, op: MessageOp) {
        let head = self.fake.head(self.id).expect("memory").expect("it exists");
        self.apply(&Command::Change(ChangeMessage {
            by: self.alice.user.clone(),
            device: self.alice.device,
            change_id: MessageId::parse(&format!("c{}", head.last_change)).expect("valid"),
            seq: Seq(seq),
            op,
        }));
    }

    fn add_bob(&self) {
        let members = [user("bob")].into();
        self.apply(&Command::AddMembers { by: user("alice"), members, passive: false });
    }

    fn files(&self) -> Vec<String> {
        self.blobs.names().expect("memory")
    }

    /// Whether any file has `word`. The tests' files are not encrypted.
    fn is_on_disk(&self, word: &str) -> bool {
        self.files().iter().any(|name| {
            let blob = self.blobs.open(name).expect("memory").expect("listed");
            let bytes = blob.read(0, blob.bytes() as usize).expect("memory");
            bytes.windows(word.len()).any(|part| part == word.as_bytes())
        })
    }

    async fn compact(&self) {
        self.coordinator.local.compact(ShardReader::clone(&self.fake)).await.expect("memory");
    }

    async fn page(
        &self,
        name: &str,
        conversations: &[ConversationId],
        text: &str,
        limit: usize,
        before: Option<SearchHit>,
    ) -> MatchPage {
        let user = user(name);
        let terms = SearchQuery::parse(text).expect("a valid query");
        let scope = self.coordinator.scope(&user, conversations.into(), before, Recency::Monotonic);
        let scope = scope.await.expect("read");
        let request = SearchRequest { terms, before, limit };
        let page = self.coordinator.page_within(&user, scope, request, self.index_bytes_max);
        page.await.expect("searched")
    }

    /// Returns the seqs of the matches that Alice finds, newest first.
    async fn find(&self, text: &str) -> Vec<u64> {
        let page = self.page("alice", &[self.id], text, 100, None).await;
        assert!(!page.is_incomplete && !page.has_next && page.unavailable.is_empty());
        seqs(&page)
    }
}

#[tokio::test]
async fn one_account_cannot_fill_the_search_queue() {
    let fixture = with_messages(&[]);
    let admit = |name| fixture.coordinator.local.admit(&user(name));
    let permits: Vec<_> = (0..ADMITTED_MAX).filter_map(|_| admit("mallory").ok()).collect();
    assert_eq!(permits.len(), ADMITTED_MAX / 4);
    assert!(admit("alice").is_ok());
}

#[tokio::test]
async fn search_matches_all_words_and_returns_newest_first() {
    let texts = ["the red fox", "a red hen", "Fox and hen", "10.0.1.5", "10.0.5.1", "去上海"];
    for fixture in [with_messages(&texts), with_indexed(&texts).await] {
        assert_eq!(fixture.find("red").await, [2, 1]);
        assert_eq!(fixture.find("FOX ").await, [3, 1]);
        assert_eq!(fixture.find("hen fo").await, [3], "the last word is a prefix");
        assert_eq!(fixture.find("red fox hen").await, [0; 0]);
        assert_eq!(fixture.find("\"10.0.1.5\"").await, [4]);
        assert_eq!(fixture.find("上海").await, [6]);
    }
}

#[tokio::test]
async fn only_a_search_indexes_and_only_as_far_back_as_its_page_needs() {
    let fixture = with_messages(&["red old"]);
    fixture.fill(1100);
    ["red one", "red two"].iter().for_each(|text| fixture.send(text));
    assert!(fixture.files().is_empty());
    let page = fixture.page("alice", &[fixture.id], "red", 1, None).await;
    assert_eq!((seqs(&page), page.has_next, fixture.files().len()), (vec![1103], true, 1));
    assert_eq!(fixture.find("red").await, [1103, 1102, 1]);
    let files = fixture.files();
    fixture.send("red three");
    assert_eq!(fixture.find("red").await, [1104, 1103, 1102, 1]);
    assert_eq!((files.len(), fixture.files()), (2, files), "the index is kept");
}

#[tokio::test]
async fn conversation_that_is_searched_while_it_grows_has_few_files() {
    let fixture = with_messages(&[]);
    for round in 1..=10 {
        fixture.send("red");
        fixture.fill(39);
        assert_eq!(fixture.find("red").await.len(), round);
    }
    assert_eq!(fixture.files().len(), 2);
}

#[tokio::test]
async fn edit_in_a_history_of_large_messages_rebuilds_one_segment() {
    let fixture = with_messages(&[]);
    fixture.fill_large(140);
    fixture.find("red").await;
    let before = fixture.files();
    fixture.change(140, MessageOp::edit("red"));
    assert_eq!(fixture.find("red").await, [140]);
    let kept = fixture.files().iter().filter(|file| before.contains(file)).count();
    assert_eq!((before.len(), kept), (4, 3));
}

#[tokio::test]
async fn search_reflects_edits_deletions_and_expiry() {
    let fixture = with_indexed(&["red one", "the red fox", "a red hen", "red four"]).await;
    fixture.change(2, MessageOp::edit("the blue fox"));
    fixture.change(3, MessageOp::Delete);
    assert_eq!((fixture.find("red").await, fixture.find("blue").await), (vec![4, 1], vec![2]));
    let files = fixture.files();
    fixture.change(2, MessageOp::React("red".to_owned()));
    fixture.apply(&Command::Expire { up_to: Seq(2), cluster_retention: Some(Retention(1)) });
    assert_eq!((fixture.find("red").await, fixture.find("blue").await), (vec![4], vec![]));
    assert_eq!(fixture.files(), files, "neither needs a new segment");
}

#[tokio::test]
async fn large_history_yields_its_newest_matches_first_and_is_completed_by_repeating() {
    let mut fixture = with_messages(&[]);
    fixture.index_bytes_max = 1 << 20;
    for _ in 0..4 {
        fixture.send("red");
        fixture.fill_large(39);
    }
    fixture.send("red");
    let all = [161, 121, 81, 41, 1];
    let mut pages = Vec::new();
    while pages.last() != Some(&all.to_vec()) {
        assert!(pages.len() < 10, "each search must get further: {pages:?}");
        let page = fixture.page("alice", &[fixture.id], "red", 10, None).await;
        let found = seqs(&page);
        assert!(!found.is_empty() && all.starts_with(&found) && !page.has_next, "{found:?}");
        assert_eq!(page.is_incomplete, found.len() < all.len());
        pages.push(found);
    }
    assert!(pages.len() > 1);
}

#[tokio::test]
async fn incomplete_page_has_the_newest_matches_of_many_conversations() {
    let mut fixture = with_messages(&[]);
    fixture.index_bytes_max = 1 << 20;
    let ids: Vec<_> =
        (0..5).map(|number| create_group(&fixture.fake, &format!("g{number}"))).collect();
    for seq in 1..=400 {
        let text = if seq == 390 { "red".to_owned() } else { "x".repeat(1500) };
        ids.iter().for_each(|id| fixture.send_in(*id, &text));
        fixture.fake.clock.advance(1);
    }
    let page = fixture.page("alice", &ids, "red", 10, None).await;
    assert_eq!((seqs(&page), page.is_incomplete), (vec![390; 5], true));
}

#[tokio::test]
async fn hidden_messages_are_not_indexed_and_affect_neither_page_nor_mark() {
    let mut fixture = with_messages(&["red hidden"]);
    fixture.index_bytes_max = 1 << 20;
    fixture.fill_large(80);
    fixture.send("red hidden");
    fixture.add_bob();
    fixture.send("red visible");
    fixture.fill(40);
    let bobs_page = async || {
        let page = fixture.page("bob", &[fixture.id], "red", 1, None).await;
        (seqs(&page), page.has_next, page.is_incomplete)
    };
    assert_eq!(bobs_page().await, (vec![83], false, false));
    assert!(fixture.is_on_disk("visible") && !fixture.is_on_disk("hidden"));

    // Alice's search builds one segment with both the messages that are hidden from Bob and those
    // that he can see. Then she edits a hidden message.
    fixture.fake.install_snapshot();
    assert!(fixture.page("alice", &[fixture.id], "red", 10, None).await.is_incomplete);
    fixture.change(82, MessageOp::edit("red again"));
    let files = fixture.files();
    assert_eq!(bobs_page().await, (vec![83], false, false));
    assert_eq!(fixture.files(), files);
}

#[tokio::test]
async fn pagination_has_no_gaps_or_duplicates() {
    let fixture = with_messages(&[]);
    let ids = [fixture.id, create_group(&fixture.fake, "other")];
    for number in 0..150 {
        fixture.send_in(ids[usize::from(number % 3 == 0)], "word");
        // Many messages share a millisecond.
        fixture.fake.clock.advance(u64::from(number % 20 == 0));
    }
    let mut before = None;
    let mut seen = Vec::new();
    loop {
        let page = fixture.page("alice", &ids, "word", 7, before).await;
        seen.extend(page.matches.iter().map(|found| SearchHit::from(&found.message)));
        assert!(seen.is_sorted_by(|newer, older| newer > older));
        before = last_hit(&page);
        if !page.has_next {
            break;
        }
    }
    assert_eq!(seen.len(), 150);
}

#[tokio::test]
async fn page_of_large_messages_ends_at_its_size_limit() {
    let fixture = with_messages(&[]);
    fixture.fill_large(12);
    let first = fixture.page("alice", &[fixture.id], "xx", 100, None).await;
    let second = fixture.page("alice", &[fixture.id], "xx", 100, last_hit(&first)).await;
    assert_eq!((first.matches.len(), first.has_next), (8, true));
    assert_eq!((seqs(&second), second.has_next), (vec![4, 3, 2, 1], false));
}

#[tokio::test]
async fn damaged_index_is_rebuilt_from_tables() {
    let fixture = with_indexed(&["red one", "red two"]).await;
    fixture.blobs.remove(&fixture.files()[0]).expect("memory");
    assert_eq!(fixture.find("red").await, [2, 1]);
    let mut writer = fixture.blobs.create(&fixture.files()[0]).expect("memory");
    writer.append(&[0xff; 100]).expect("memory");
    writer.finish().expect("memory");
    assert_eq!(fixture.find("red").await, [2, 1]);
    assert!(fixture.is_on_disk("red"));
}

#[tokio::test]
async fn compaction_removes_erased_words_from_an_index_that_is_never_searched_again() {
    let erasures: [&dyn Fn(&Fixture); 4] = [
        &|fixture| fixture.change(1, MessageOp::Delete),
        &|fixture| fixture.change(1, MessageOp::edit("drum")),
        &|it| it.apply(&Command::Expire { up_to: Seq(1), cluster_retention: Some(Retention(1)) }),
        &|fixture| fixture.coordinator.local.on_removed(raft::GroupId(1), 0..SLOTS),
    ];
    for erase in erasures {
        let fixture = with_indexed(&["xylophone", "red"]).await;
        fixture.compact().await;
        assert!(fixture.is_on_disk("xylophone"), "a valid segment stays");
        erase(&fixture);
        fixture.compact().await;
        assert!(!fixture.is_on_disk("xylophone"));
        assert_eq!(fixture.find("red").await, [2]);
    }
}

#[tokio::test]
async fn opening_deletes_the_files_of_the_last_run() {
    let fixture = with_indexed(&["red"]).await;
    Search::open(fixture.blobs.clone()).expect("memory");
    assert!(fixture.files().is_empty());
}

#[tokio::test(start_paused = true)]
async fn replica_that_is_missing_or_behind_never_counts_as_having_no_matches() {
    let current = with_messages(&["red one", "red two"]);
    let stale = with_messages(&["red one"]);
    let alice = user("alice");
    let id = current.id;
    let placement = Arc::new(RwLock::new(TestPlacement::default()));
    let without_shard =
        Shards::with_test_placement(placement, stale.fake.shards().router().clone());
    for shards in [stale.fake.shards(), without_shard] {
        let scope = current.coordinator.scope(&alice, vec![id], None, Recency::Linearizable).await;
        let terms = SearchQuery::parse("red").expect("a valid query");
        let request = SearchRequest { terms, before: None, limit: 10 };
        let replica = SearchCoordinator::for_test(stale.coordinator.local.clone(), shards);
        let page = replica.page(&alice, scope.expect("read"), request).await.expect("searched");
        assert_eq!((seqs(&page), Vec::from_iter(page.unavailable)), (vec![], vec![id]));
    }
}

#[tokio::test]
async fn file_is_found_by_its_name_until_its_message_is_deleted() {
    let fixture = with_messages(&[]);
    let asset = "30313233343536373839616263646566".parse().expect("an id");
    let name = "Q3_budget.xlsx".to_owned();
    let body = Body {
        attachments: vec![chat::Attachment { asset, name, media_type: String::new(), size: 1 }],
        attachment_uris: vec![
            format!("/asset/{asset}"),
            "https://files.example/x/floor%20plan.pdf?key=secret".to_owned(),
        ],
        ..Body::default()
    };
    fixture.fake.send_body(fixture.id, &fixture.alice, None, "files", body);
    // Read directly, and then from the index.
    for _ in 0..2 {
        for query in ["budget", "q3_budget.xlsx", "floor plan"] {
            assert_eq!(fixture.find(query).await, [1], "{query}");
        }
        assert!(fixture.find("secret").await.is_empty());
        fixture.fill(40);
    }
    fixture.change(1, MessageOp::Delete);
    assert!(fixture.find("budget").await.is_empty());
}
