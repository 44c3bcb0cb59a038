//! Tests of object storage on one node with a fake cluster and an in-memory object store.

use bytes::Bytes;
use futures::stream;
use shard::testing::{FakeCluster, user};

use super::*;
use crate::UploadRequest;
use crate::testing::assets_with_object_store;
use std::sync::Arc;
use std::sync::atomic::Ordering;

fn body(bytes: &'static [u8]) -> impl futures::Stream<Item = Result<Bytes, Problem>> + Unpin {
    stream::iter(bytes.chunks(5).map(|chunk| Ok(Bytes::from_static(chunk))).collect::<Vec<_>>())
}

fn upload_request() -> UploadRequest {
    let media_type = "application/octet-stream".to_owned();
    UploadRequest {
        owner: user("anna"),
        name: String::new(),
        media_type,
        size: None,
        quota_bytes: u64::MAX,
    }
}

fn setup() -> (Arc<FakeCluster>, ObjectStoreClient, AssetService) {
    let fake = FakeCluster::new();
    fake.create_user("anna", 1);
    let objects = ObjectStoreClient::in_memory();
    let assets = assets_with_object_store(&fake, Some(objects.clone()));
    (fake, objects, assets)
}

async fn object_names(objects: &ObjectStoreClient) -> Vec<String> {
    objects.list().map(|listed| listed.expect("listed").name).collect().await
}

#[tokio::test]
async fn upload_goes_to_object_store_and_leaves_no_local_copy() {
    let (_fake, objects, assets) = setup();
    let uploaded =
        assets.upload(upload_request(), body(b"all of the bytes.")).await.expect("accepted");
    let record = assets.current_record(uploaded.id).await.expect("readable").expect("recorded");
    assert_eq!(record.holders, BTreeSet::from([Holder::STORE]));
    assert_eq!(object_names(&objects).await, [uploaded.id.to_string()]);
    assert!(
        assets.deps.local.open(uploaded.id).await.expect("readable").is_none(),
        "no local copy remains"
    );
    for range in [0..17, 0..0, 3..17, 7..9] {
        let mut chunks =
            assets.read_range(uploaded.id, &record, range.clone()).await.expect("served");
        let mut read = Vec::new();
        while let Some(chunk) = chunks.next().await {
            read.extend_from_slice(&chunk.expect("served"));
        }
        let from = range.start as usize;
        let to = range.end as usize;
        assert_eq!(read, b"all of the bytes."[from..to]);
    }
}

#[tokio::test]
async fn upload_to_unreachable_store_fails_and_leaves_no_data() {
    let fake = FakeCluster::new();
    fake.create_user("anna", 1);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("credentials.toml");
    let credentials = "aws_access_key_id = \"test\"\naws_secret_access_key = \"test\"\n";
    std::fs::write(&file, credentials).expect("written");
    let settings = runtime::config::ObjectStoreConfig {
        endpoint: Some("http://127.0.0.1:1".to_owned()),
        allow_plain: true,
        credentials: Some(file),
        ..runtime::config::ObjectStoreConfig::default()
    };
    let objects =
        ObjectStoreClient::open("s3://bucket", &settings).expect("the settings are valid");
    let assets = assets_with_object_store(&fake, Some(objects));
    let refused = assets
        .upload(upload_request(), body(b"bytes"))
        .await
        .expect_err("the object store is unreachable");
    assert_eq!(refused.code, ProblemCode::Unavailable);
    assert!(refused.retry_after.is_some(), "{refused:?}");
    assert_eq!(
        assets.deps.local.list_dirs().await.expect("readable"),
        [""; 0],
        "no local data remains"
    );
}

#[tokio::test]
async fn sweep_removes_old_objects_without_a_record() {
    let (fake, objects, assets) = setup();
    let uploaded = assets.upload(upload_request(), body(b"kept")).await.expect("accepted");
    let orphan = assets.new_id();
    for name in [orphan.to_string(), "somebody else's".to_owned()] {
        let bytes = stream::iter([Ok(Bytes::from_static(b"left"))]).boxed();
        objects.put(&name, 4, bytes).await.expect("put");
    }
    let mut listed: Vec<ObjectInfo> =
        objects.list().map(|object| object.expect("listed")).collect().await;
    assert_eq!(listed.len(), 3);
    let now = runtime::clock::Clock::now(&*fake.clock).0;
    let ttl_ms = u64::try_from(assets.unsent_ttl().as_millis()).expect("short");
    for (age, remaining) in [(ttl_ms - 1, 3), (ttl_ms, 2)] {
        for object in &mut listed {
            object.modified_at_ms = now - age;
        }
        assets.sweep_objects(&listed).await;
        assert_eq!(object_names(&objects).await.len(), remaining, "{age} ms old");
    }
    assert!(
        object_names(&objects).await.contains(&uploaded.id.to_string()),
        "an object with a record stays"
    );
}

#[tokio::test(start_paused = true)]
async fn partitioned_node_does_not_discard_expired_uploads() {
    let (fake, _objects, assets) = setup();
    let (id, _) = assets
        .create_upload(&UploadRequest { size: Some(5), ..upload_request() })
        .await
        .expect("started");
    fake.clock.advance(u64::try_from(assets.unsent_ttl().as_millis()).expect("short"));
    for partitioned in [true, false] {
        fake.partitioned.store(partitioned, Ordering::Relaxed);
        assets.sweep_uploads(vec![id]).await;
        assert_eq!(assets.deps.local.has_upload_info(id).await, partitioned);
    }
}
