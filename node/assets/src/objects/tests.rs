//! Tests of the object store client against an in-memory store. `cargo xtask s3` runs the same code
//! against an S3 server.

use futures::stream;
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};

use super::*;

/// Streams `bytes` in chunks that do not align with parts.
fn chunked(bytes: &[u8]) -> UploadStream {
    let chunks: Vec<_> = bytes.chunks(3).map(Bytes::copy_from_slice).collect();
    // This stream panics if it is polled after its end, as streams from disk do.
    let steps = stream::unfold(chunks.into_iter(), |mut chunks| async move {
        let chunk = chunks.next()?;
        Some((Ok(chunk), chunks))
    });
    steps.boxed()
}

async fn read(
    objects: &ObjectStoreClient,
    name: &str,
    range: Range<u64>,
) -> Result<Vec<u8>, ObjectStoreError> {
    let mut chunks = objects.read(name, range).await?;
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next().await {
        bytes.extend_from_slice(&chunk?);
    }
    Ok(bytes)
}

async fn names(objects: &ObjectStoreClient) -> Vec<String> {
    let listed = objects.list().map(|listed| listed.expect("listed").name);
    let mut names: Vec<String> = listed.collect().await;
    names.sort();
    names
}

#[tokio::test]
async fn objects_of_any_length_are_read_back_in_full_and_in_ranges() {
    let objects = ObjectStoreClient::in_memory().with_prefix("here");
    let all: Vec<u8> = (0..23).collect();
    for length in [0, 1, 3, 4, 5, 8, 9, 23] {
        let bytes = &all[..length];
        objects.put("thing", length as u64, chunked(bytes)).await.expect("put");
        for (from, to) in [(0, length), (length / 3, length), (0, length / 2)] {
            let range = from as u64..to as u64;
            assert_eq!(read(&objects, "thing", range).await.expect("read"), bytes[from..to]);
        }
    }
}

#[tokio::test]
async fn short_long_or_failing_source_stores_nothing() {
    let objects = ObjectStoreClient::in_memory();
    for declared in [2, 9] {
        for sent in [declared - 1, declared + 1, declared + 20] {
            let bytes = vec![7; sent];
            let put = objects.put("thing", declared as u64, chunked(&bytes)).await;
            assert!(matches!(put, Err(ObjectStoreError::Source(_))), "{put:?}");
        }
    }
    let failing = chunked(&[1; 6]).chain(stream::iter([Err("the disk".to_owned())])).boxed();
    let put = objects.put("thing", 9, failing).await;
    assert_eq!(put, Err(ObjectStoreError::Source("the disk".to_owned())));
    assert_eq!(names(&objects).await, Vec::<String>::new());
}

#[tokio::test]
async fn listing_is_scoped_to_the_prefix_and_omits_removed_objects() {
    let objects = ObjectStoreClient::in_memory();
    let one = objects.clone().with_prefix("one");
    let other = objects.clone().with_prefix("one-other");
    one.put("a", 1, chunked(&[1])).await.expect("put");
    one.put("b/c", 5, chunked(&[1; 5])).await.expect("put");
    other.put("d", 1, chunked(&[1])).await.expect("put");
    assert_eq!(names(&one).await, ["a", "b/c"]);
    assert_eq!(names(&objects).await, ["one-other/d", "one/a", "one/b/c"]);
    one.remove("a").await.expect("removed");
    one.remove("a").await.expect("removed already");
    assert_eq!(names(&one).await, ["b/c"]);
    assert!(matches!(read(&one, "a", 0..1).await, Err(ObjectStoreError::NotFound(_))));
    let longer = read(&one, "b/c", 0..6).await;
    assert!(matches!(longer, Err(ObjectStoreError::Unavailable(_))), "{longer:?}");
}

#[tokio::test(start_paused = true)]
async fn every_operation_times_out_on_an_unresponsive_store() {
    let forever = Duration::from_secs(1 << 20);
    let config = ThrottleConfig {
        wait_delete_per_call: forever,
        wait_get_per_call: forever,
        wait_list_per_call: forever,
        wait_put_per_call: forever,
        ..ThrottleConfig::default()
    };
    let store = Arc::new(ThrottledStore::new(InMemory::new(), config));
    let objects = ObjectStoreClient::new(store, Path::default(), 4);
    for bytes in [&[1; 3][..], &[1; 9]] {
        let put = objects.put("thing", bytes.len() as u64, chunked(bytes)).await;
        assert_eq!(put, Err(timeout_error()));
    }
    assert_eq!(read(&objects, "thing", 0..1).await, Err(timeout_error()));
    assert_eq!(objects.remove("thing").await, Err(timeout_error()));
    assert_eq!(objects.list().next().await, Some(Err(timeout_error())));
}

#[tokio::test]
async fn cancelled_upload_releases_its_permit_and_stores_nothing() {
    let objects = ObjectStoreClient::in_memory();
    let (started, has_started) = tokio::sync::oneshot::channel();
    let mut started = Some(started);
    let endless = stream::iter(0..).then(move |_| {
        if let Some(started) = started.take() {
            let _ = started.send(());
        }
        async {
            tokio::task::yield_now().await;
            Ok(Bytes::from_static(b"more"))
        }
    });
    let put = objects.put("thing", u64::MAX, endless.boxed());
    tokio::select! {
        put = put => panic!("an endless upload finished: {put:?}"),
        started = has_started => started.expect("the upload started"),
    }
    let all = u32::try_from(UPLOADS_MAX).expect("few");
    let free = timeout(Duration::from_secs(20), objects.upload_permits.acquire_many(all)).await;
    assert!(free.is_ok(), "the upload released its permit");
    assert_eq!(names(&objects).await, Vec::<String>::new());
}
