//! Tests of the search index over an in-memory shard: results must match the stored messages.

use chat::{
    ChangeMessage, Command, ConversationId, MessageId, MessageOp, Outcome, Retention, SLOTS, Seq,
};
use shard::read::history::{Consistency, MessageRange};
use shard::read::profiles::Identity;
use shard::read::query::{Recency, TestPlacement};
use shard::testing::{FakeCluster, user};
use store::{ExecutionMode, MemoryDisk, SingleBlobDir};

use super::backlog::NewMessage;
use super::indexer::{DOCUMENTS_MAX, Indexer, SLOTS_MAX};
use super::*;

fn blobs() -> BlobStore {
    BlobStore::new(Arc::new(SingleBlobDir(Arc::new(MemoryDisk::new(ExecutionMode::Inline)))), None)
}

struct Fixture {
    fake: Arc<FakeCluster>,
    shards: Shards,
    alice: Identity,
    id: ConversationId,
    blobs: BlobStore,
    search: Search,
}

/// Returns a fixture in which Alice has sent `texts` to Bob and they are indexed.
fn with_messages(texts: &[&str]) -> Fixture {
    let fake = FakeCluster::new();
    let alice = fake.create_user("alice", 1);
    fake.create_user("bob", 2);
    let id = ConversationId::direct(&user("alice"), &user("bob"));
    let blobs = blobs();
    let search = Search::open(blobs.clone(), Arc::clone(&fake.clock) as _).expect("memory");
    let fixture = Fixture { shards: fake.shards(), fake, alice, id, blobs, search };
    texts.iter().for_each(|text| fixture.send(text));
    fixture.index_pending();
    fixture
}

impl Fixture {
    /// Sends a message and queues it, as the shard listener would.
    fn send(&self, text: &str) {
        let seq = self.fake.send_direct(&self.alice, "bob", text);
        self.fake.clock.advance(1000);
        let stored = self.fake.messages(self.id, MessageRange::single(seq)).expect("memory");
        self.search.backlog().add_messages(stored.iter().map(NewMessage::from).collect());
    }

    /// Queues a message that the tables need not hold.
    fn queue(&self, seq: u64, text: &str) {
        let hit = SearchHit { at: Timestamp(u64::MAX), seq: Seq(seq), conversation: self.id };
        self.search.backlog().add_messages(vec![NewMessage { hit, text: text.to_owned() }]);
    }

    fn reopen(&self) -> Search {
        Search::open(self.blobs.clone(), Arc::clone(&self.fake.clock) as _).expect("memory")
    }

    /// Returns the shards of a node that holds one slot, which is not the conversation's.
    fn other_shards(&self) -> Shards {
        let slot = (self.id.slot() + 1) % SLOTS;
        let tables = Arc::new(store::tables::MemoryTables::new());
        let shard = LocalShard::for_test(raft::GroupId(2), slot..slot + 1, tables);
        let placement = TestPlacement { local: vec![shard], remote: self.shards.all_local() };
        Shards::with_test_placement(Arc::new(RwLock::new(placement)), self.shards.router().clone())
    }

    fn segment_count(&self) -> usize {
        self.search.0.index.lock().segment_count()
    }

    fn change(&self, seq: u64, op: MessageOp) {
        let command = Command::Change(ChangeMessage {
            by: self.alice.user.clone(),
            device: self.alice.device,
            change_id: MessageId::parse(&format!("c{seq}{op:?}")).expect("valid"),
            seq: Seq(seq),
            op,
        });
        self.apply(&command);
    }

    fn apply(&self, command: &Command) {
        let outcome = self.fake.apply(self.id, command);
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
        self.search.backlog().mark_dirty(&[self.id].into());
    }

    fn index_pending(&self) {
        self.search.index_pending(&self.shards);
    }

    /// Returns the seqs of the matching messages, newest first.
    fn find(&self, text: &str) -> Vec<u64> {
        find(&self.search, self.id, text)
    }
}

fn full_scope(id: ConversationId) -> SearchScope {
    [(id, Seq(1))].into()
}

fn find(search: &Search, id: ConversationId, text: &str) -> Vec<u64> {
    let query = SearchQuery::parse(text).expect("a valid query");
    let found = search.0.searcher.read().find(&full_scope(id), &query, None, 100).expect("memory");
    found.0.into_iter().map(|hit| hit.seq.0).collect()
}

#[tokio::test]
async fn one_account_cannot_fill_the_search_queue() {
    let fixture = with_messages(&["red"]);
    let admit = |name| fixture.search.admit(&user(name));
    let permits: Vec<_> = (0..ADMITTED_QUERIES_MAX).filter_map(|_| admit("mallory").ok()).collect();
    assert_eq!(permits.len(), ADMITTED_QUERIES_MAX / 4);
    assert!(admit("alice").is_ok());
}

#[test]
fn search_matches_all_words_and_returns_newest_first() {
    let fixture = with_messages(&["the red fox", "a red hen", "Fox and hen", "nothing"]);
    assert_eq!(fixture.find("red"), [2, 1]);
    assert_eq!(fixture.find("FOX "), [3, 1]);
    assert_eq!(fixture.find("hen fo"), [3], "the last word is a prefix");
    assert!(fixture.find("red fox hen").is_empty());
    let other = ConversationId::direct(&user("alice"), &user("carol"));
    assert!(find(&fixture.search, other, "red").is_empty());
}

#[test]
fn search_reflects_edits_and_deletions() {
    let fixture = with_messages(&["the red fox", "a red hen"]);
    fixture.change(1, MessageOp::Edit("the blue fox".to_owned()));
    fixture.change(2, MessageOp::Delete);
    fixture.index_pending();
    assert!(fixture.find("red").is_empty());
    assert_eq!(fixture.find("blue"), [1]);
    fixture.change(1, MessageOp::React("red".to_owned()));
    fixture.index_pending();
    assert_eq!(fixture.find("blue"), [1], "reindexing must not duplicate the hit");
}

#[test]
fn message_edited_before_indexing_is_found_once() {
    let fixture = with_messages(&[]);
    fixture.send("one");
    fixture.change(1, MessageOp::Edit("two".to_owned()));
    fixture.index_pending();
    assert_eq!((fixture.find("one"), fixture.find("two")), (vec![], vec![1]));
}

#[test]
fn matches_before_the_first_visible_sequence_affect_neither_hits_nor_more() {
    let fixture = with_messages(&["red hidden", "red hidden too", "red visible"]);
    let query = SearchQuery::parse("red").expect("a valid query");
    let scope = [(fixture.id, Seq(3))].into();
    let (hits, more) =
        fixture.search.0.searcher.read().find(&scope, &query, None, 1).expect("memory");
    assert_eq!((hits.iter().map(|hit| hit.seq.0).collect::<Vec<_>>(), more), (vec![3], false));
}

#[test]
fn expired_messages_are_not_found() {
    let fixture = with_messages(&["red one", "red two", "red three"]);
    fixture.apply(&Command::Expire { up_to: Seq(1), cluster_retention: Some(Retention(2)) });
    fixture.index_pending();
    assert_eq!(fixture.find("red"), [3, 2]);
}

#[test]
fn message_edited_and_expired_before_indexing_is_skipped() {
    let fixture = with_messages(&[]);
    ["red one", "red two", "red three"].iter().for_each(|text| fixture.send(text));
    fixture.change(1, MessageOp::Edit("blue".to_owned()));
    fixture.apply(&Command::Expire { up_to: Seq(2), cluster_retention: Some(Retention(1)) });
    fixture.index_pending();
    assert_eq!((fixture.find("red"), fixture.find("blue")), (vec![3], vec![]));
}

#[test]
fn pagination_has_no_gaps_or_duplicates() {
    let texts: Vec<String> = (0..50).map(|number| format!("word {number}")).collect();
    let fixture = with_messages(&texts.iter().map(String::as_str).collect::<Vec<_>>());
    let query = SearchQuery::parse("word ").expect("a valid query");
    let (mut after, mut seen) = (None, Vec::new());
    for page in 0.. {
        assert!(page < 10, "pagination must terminate");
        let finder = fixture.search.0.searcher.read().clone();
        let (hits, more) = finder.find(&full_scope(fixture.id), &query, after, 7).expect("memory");
        seen.extend(hits.iter().map(|hit| hit.seq.0));
        after = hits.last().copied();
        if !more {
            break;
        }
    }
    assert_eq!(seen, (1..=50).rev().collect::<Vec<u64>>());
}

#[test]
fn messages_of_one_millisecond_are_all_found_once() {
    let fixture = with_messages(&[]);
    let total = 400;
    for number in 0..total {
        fixture.fake.send_direct(&fixture.alice, "bob", &format!("same {number}"));
    }
    fixture.search.backlog().mark_dirty(&[fixture.id].into());
    fixture.index_pending();
    let query = SearchQuery::parse("same ").expect("a valid query");
    let (mut after, mut seen) = (None, Vec::new());
    for page in 0.. {
        assert!(page < 10, "pagination must terminate");
        let finder = fixture.search.0.searcher.read().clone();
        let (hits, more) =
            finder.find(&full_scope(fixture.id), &query, after, 100).expect("memory");
        seen.extend(hits.iter().map(|hit| hit.seq.0));
        after = hits.last().copied();
        if !more {
            break;
        }
    }
    seen.sort_unstable();
    assert_eq!(seen, (1..=total).collect::<Vec<u64>>());
}

#[test]
fn restart_keeps_persisted_index_and_reindexes_the_rest() {
    let fixture = with_messages(&["red one", "red two"]);
    fixture.search.persist().expect("memory");
    fixture.send("red three");
    fixture.index_pending();
    let reopened = fixture.reopen();
    assert_eq!(find(&reopened, fixture.id, "red"), [2, 1], "before reindexing");
    reopened.index_pending(&fixture.shards);
    assert_eq!(find(&reopened, fixture.id, "red"), [3, 2, 1]);
}

#[test]
fn damaged_index_is_rebuilt_from_tables() {
    let fixture = with_messages(&["red one", "red two"]);
    fixture.search.persist().expect("memory");
    let names = fixture.blobs.names().expect("memory");
    assert!(names.len() > 2, "{names:?}");
    let is_json = |name: &String| name.ends_with("6a736f6e");
    names.iter().filter(|name| !is_json(name)).for_each(|name| {
        fixture.blobs.remove(name).expect("memory");
    });
    let reopened = fixture.reopen();
    reopened.index_pending(&fixture.shards);
    assert_eq!(find(&reopened, fixture.id, "red"), [2, 1]);
}

#[test]
fn index_of_another_version_is_rebuilt_from_tables() {
    let (fixture, blobs) = (with_messages(&["café", "去上海", "海上"]), blobs());
    let dir = directory::BlobDirectory::create_empty(blobs.clone()).expect("memory");
    let mut schema = tantivy::schema::Schema::builder();
    schema.add_text_field("words", tantivy::schema::TEXT);
    tantivy::Index::open_or_create(dir.clone(), schema.build()).expect("memory");
    dir.snapshot().expect("the index has files").persist().expect("memory");
    let reopened = Search::open(blobs, Arc::clone(&fixture.fake.clock) as _).expect("memory");
    reopened.index_pending(&fixture.shards);
    assert_eq!(find(&reopened, fixture.id, "cafe"), [1]);
    assert_eq!(find(&reopened, fixture.id, "上海"), [2]);
}

#[test]
fn obsolete_index_files_are_removed_from_disk() {
    let fixture = with_messages(&["red one"]);
    for number in 0..30 {
        fixture.send(&format!("red {number}"));
        fixture.index_pending();
        fixture.search.persist().expect("memory");
        let merge = fixture.search.0.index.lock().start_merge().expect("memory");
        if let Some(merge) = merge {
            merge.wait().expect("memory");
        }
    }
    fixture.search.0.index.lock().delete_merged_segments().expect("memory");
    fixture.search.persist().expect("memory");
    assert_eq!(fixture.search.0.index.lock().unpersisted_bytes(), 0);
    let names = fixture.blobs.names().expect("memory").len();
    assert!(names < 60, "{names} files is too many for a few segments");
    assert_eq!(fixture.find("red").len(), 31);
}

#[tokio::test(start_paused = true)]
async fn catch_up_waits_for_previously_applied_messages() {
    let fixture = with_messages(&["red one"]);
    let stop = CancellationToken::new();
    let worker = tokio::spawn(fixture.search.clone().run(fixture.shards.clone(), stop.clone()));
    fixture.send("red two");
    fixture.search.catch_up().await;
    assert_eq!(fixture.find("red"), [2, 1]);
    assert!(fixture.search.indexed_until().is_some());
    stop.cancel();
    worker.await.expect("no panic");
}

async fn eventually(description: &str, condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), poll).await.expect(description);
}

#[tokio::test]
async fn worker_merges_small_segments() {
    let fixture = with_messages(&["red one"]);
    let stop = CancellationToken::new();
    let worker = tokio::spawn(fixture.search.clone().run(fixture.shards.clone(), stop.clone()));
    for number in 0..16 {
        fixture.send(&format!("red {number}"));
        fixture.search.backlog().wait_for_commit().await;
    }
    eventually("segments are merged", || fixture.segment_count() < 8).await;
    assert_eq!(fixture.find("red").len(), 17);
    stop.cancel();
    worker.await.expect("no panic");
}

#[tokio::test]
async fn lag_returns_to_zero_without_a_query_and_a_local_query_then_sees_everything() {
    let fixture = with_messages(&["red one"]);
    (0..DOCUMENTS_MAX).for_each(|number| fixture.send(&format!("burst {number}")));
    fixture.send("red two");
    assert!(!fixture.search.backlog().lag().is_zero());
    let stop = CancellationToken::new();
    let worker = tokio::spawn(fixture.search.clone().run(fixture.shards.clone(), stop.clone()));
    eventually("the backlog is indexed", || fixture.search.backlog().lag().is_zero()).await;
    fixture.search.refresh().await;
    // Well before the first checkpoint would commit.
    let is_found = || fixture.find("red").len() == 2;
    let found = tokio::time::timeout(Duration::from_secs(20), eventually("a commit", is_found));
    found.await.expect("the query caused a commit");
    stop.cancel();
    worker.await.expect("no panic");
}

#[test]
fn rounds_share_one_commit_that_writes_no_progress() {
    let fixture = with_messages(&["red one"]);
    for number in 0..20 {
        fixture.send(&format!("red {number}"));
        fixture.search.run_indexer(&fixture.shards);
    }
    assert_eq!(fixture.segment_count(), 1, "no query has asked for a commit");
    fixture.index_pending();
    assert_eq!(fixture.segment_count(), 2);
    assert_eq!(fixture.search.0.searcher.read().document_count(), 21);
    fixture.search.persist().expect("memory");
    assert_eq!(fixture.search.0.searcher.read().document_count(), 22, "and one for the progress");
}

#[test]
fn next_message_is_indexed_without_reading_the_tables() {
    let fixture = with_messages(&["red one"]);
    for (seq, text) in [(1, "repeated"), (2, "next"), (4, "beyond a gap")] {
        fixture.queue(seq, text);
        fixture.index_pending();
        let expected = if text == "next" { vec![2] } else { vec![] };
        assert_eq!(fixture.find(text), expected, "{text}");
    }
}

#[test]
fn first_message_is_indexed_without_reading_the_tables() {
    let fixture = with_messages(&[]);
    fixture.queue(1, "first");
    fixture.index_pending();
    assert_eq!(fixture.find("first"), [1]);
}

#[test]
fn first_message_replayed_after_a_restart_is_not_indexed_again() {
    let fixture = with_messages(&["red one"]);
    fixture.search.persist().expect("memory");
    let fixture = Fixture { search: fixture.reopen(), ..fixture };
    fixture.queue(1, "replayed");
    fixture.index_pending();
    assert_eq!((fixture.find("red"), fixture.find("replayed")), (vec![1], vec![]));
}

#[test]
fn queued_text_does_not_replace_an_edit_that_was_read_first() {
    let fixture = with_messages(&["red one"]);
    fixture.fake.send_direct(&fixture.alice, "bob", "secret");
    fixture.change(2, MessageOp::Edit("public".to_owned()));
    fixture.index_pending();
    fixture.queue(2, "secret");
    fixture.index_pending();
    assert_eq!((fixture.find("secret"), fixture.find("public")), (vec![], vec![2]));
}

#[test]
fn index_ahead_of_the_tables_loses_only_the_excess() {
    let fixture = with_messages(&["red one"]);
    // A crash loses both messages from the tables, and only the first is replayed before the scan.
    fixture.queue(2, "blue two");
    fixture.queue(3, "blue three");
    fixture.index_pending();
    fixture.search.persist().expect("memory");
    fixture.fake.send_direct(&fixture.alice, "bob", "replayed");
    let reopened = fixture.reopen();
    reopened.index_pending(&fixture.shards);
    assert_eq!(find(&reopened, fixture.id, "blue"), [2], "message 2 was not indexed again");
}

#[test]
fn no_progress_is_reported_while_work_remains() {
    let fixture = with_messages(&[]);
    (0..=DOCUMENTS_MAX).for_each(|number| fixture.send(&format!("red {number}")));
    let (search, mut indexer) = (fixture.reopen(), Indexer::default());
    search.backlog().request_commit();
    indexer.step(&search, &fixture.shards).expect("memory");
    while indexer.is_busy() {
        assert_eq!(search.indexed_until(), None);
        indexer.step(&search, &fixture.shards).expect("memory");
    }
    assert!(search.indexed_until().is_some());
    assert_eq!(search.0.searcher.read().document_count(), DOCUMENTS_MAX as u64 + 1);
}

#[test]
fn scan_requested_during_a_scan_follows_it_instead_of_restarting_it() {
    let fixture = with_messages(&["red one"]);
    let (search, mut indexer) = (fixture.reopen(), Indexer::default());
    search.served_shards(&fixture.shards);
    let version_at_start = search.backlog().version();
    indexer.step(&search, &fixture.shards).expect("memory");
    for _ in 1..SLOTS.div_ceil(SLOTS_MAX) {
        search.backlog().mark_all_dirty();
        indexer.step(&search, &fixture.shards).expect("memory");
    }
    assert!(!indexer.is_busy(), "the first scan has finished");
    assert_eq!(find(&search, fixture.id, "red"), [1]);
    assert_eq!(search.backlog().watermark().version, version_at_start);
    // This message is not in the backlog, so only the second scan finds it.
    fixture.fake.send_direct(&fixture.alice, "bob", "red two");
    search.run_indexer(&fixture.shards);
    assert_eq!(find(&search, fixture.id, "red"), [2, 1]);
    assert_eq!(search.backlog().watermark().version, search.backlog().version());
}

#[tokio::test]
async fn compaction_removes_the_words_of_deleted_messages_from_the_files() {
    // One deletion in so many messages is too few for an ordinary merge.
    let others: Vec<String> = (0..49).map(|number| format!("red {number}")).collect();
    let texts: Vec<&str> =
        ["xylophone"].into_iter().chain(others.iter().map(String::as_str)).collect();
    let fixture = with_messages(&texts);
    let has_word = || fixture.search.0.index.lock().searcher().has_term("xylophone");
    let dictionaries = || {
        let mut names = fixture.blobs.names().expect("memory");
        // A blob's name is that of its file in hex, and this is ".term".
        names.retain(|name| name.ends_with("2e7465726d"));
        names
    };
    fixture.search.persist().expect("memory");
    let with_word = dictionaries();
    fixture.change(1, MessageOp::Delete);
    fixture.index_pending();
    fixture.search.persist().expect("memory");
    assert!(has_word() && !with_word.is_empty());
    let stop = CancellationToken::new();
    let worker = tokio::spawn(fixture.search.clone().run(fixture.shards.clone(), stop.clone()));
    fixture.search.compact().await.expect("memory");
    assert!(!has_word());
    assert!(!dictionaries().iter().any(|name| with_word.contains(name)), "the file is removed");
    assert_eq!(fixture.find("red").len(), 49);
    stop.cancel();
    worker.await.expect("no panic");
}

#[test]
fn hit_has_conversation_seq_and_timestamp() {
    let fixture = with_messages(&["red"]);
    let query = SearchQuery::parse("red ").expect("a valid query");
    let finder = fixture.search.0.searcher.read().clone();
    let (hits, _) = finder.find(&full_scope(fixture.id), &query, None, 1).expect("memory");
    let (at, conversation) = (Timestamp(1_700_000_000_000), fixture.id);
    assert_eq!(hits, [SearchHit { at, seq: Seq(1), conversation }]);
}

#[test]
fn shard_is_deleted_from_the_index_when_it_leaves_and_indexed_again_when_it_returns() {
    for restarts in [false, true] {
        let mut fixture = with_messages(&["red one", "red two"]);
        fixture.search.persist().expect("memory");
        if restarts {
            fixture.search = fixture.reopen();
        }
        fixture.send("red three");
        fixture.search.index_pending(&fixture.other_shards());
        fixture.search.persist().expect("memory");
        assert_eq!(fixture.reopen().0.searcher.read().document_count(), 0, "nor any progress");
        fixture.index_pending();
        assert_eq!(fixture.find("red"), [3, 2, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn search_reports_an_incomplete_index_and_names_conversations_without_any() {
    let fixture = with_messages(&["red one", "red two"]);
    let alice = &fixture.alice.user;
    let complete = SearchCoordinator::for_test(fixture.search.clone(), fixture.shards.clone());
    let scope = complete.scope(alice, vec![fixture.id], Recency::Linearizable).await.expect("read");
    let request = || SearchRequest {
        terms: SearchQuery::parse("red").expect("a valid query"),
        before: None,
        limit: 1,
        consistency: Consistency::Linearizable,
    };
    let page = complete.page(alice, &scope, request()).await.expect("searched");
    let seqs: Vec<Seq> = page.matches.iter().map(|(_, found)| found.message.seq).collect();
    assert_eq!((seqs, page.has_next, page.indexed_through.is_some()), (vec![Seq(2)], true, true));

    // The node has indexed its other shard, and this one has only just arrived.
    fixture.search.index_pending(&fixture.other_shards());
    let page = complete.page(alice, &scope, request()).await.expect("searched");
    assert!(page.matches.is_empty() && page.indexed_through.is_none());

    let elsewhere = SearchCoordinator::for_test(fixture.search.clone(), fixture.other_shards());
    let page = elsewhere.page(alice, &scope, request()).await.expect("searched");
    assert_eq!(Vec::from_iter(page.unavailable), [fixture.id]);
}
