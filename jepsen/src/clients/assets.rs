//! The asset workload: devices upload assets to random nodes and fetch them from random nodes. At
//! the end, every acknowledged asset is fetched from every node.
//!
//! Assets are text, so that `payload_hash` can hash them even if they arrive corrupted.

use std::sync::Arc;
use std::time::Duration;

use checkers::{OpKind, OpTransport, OpValue, payload_hash};
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use transport::Certainty;
use transport::http::Method;

use super::reads::request_raw;
use super::shared::SharedState;
use crate::recorder::OpContext;
use crate::rng::SeededRng;

/// Number of upload tasks. Each uploads one asset at a time.
const UPLOADERS: u64 = 4;
/// Concurrency of the final fetches.
const CONCURRENT_FETCHES: usize = 8;
/// Delay between attempts of a final fetch.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of assets per run, since each is fetched from every node at the end.
const ASSETS_MAX: usize = 2000;
/// Placeholder id for an upload to which the server has not assigned one.
const UNASSIGNED_ASSET_ID: &str = "-";

/// An asset whose upload was acknowledged.
#[derive(Debug, Clone)]
struct UploadedAsset {
    uri: String,
    interned_id: u32,
    owner: usize,
}

/// All acknowledged assets of a run.
#[derive(Debug, Default)]
pub(crate) struct UploadedAssets(Mutex<Vec<UploadedAsset>>);

impl UploadedAssets {
    fn is_full(&self) -> bool {
        self.0.lock().len() >= ASSETS_MAX
    }

    fn push(&self, asset: UploadedAsset) {
        self.0.lock().push(asset);
    }

    fn choose(&self, rng: &mut SeededRng) -> Option<UploadedAsset> {
        let assets = self.0.lock();
        (!assets.is_empty()).then(|| rng.pick(&assets).clone())
    }
}

/// Starts the upload tasks, if the workload has uploads.
pub(crate) fn start(shared: &Arc<SharedState>, seed: u64, tasks: &mut JoinSet<()>) {
    if shared.plan.workload.uploads > 0 {
        for uploader in 0..UPLOADERS {
            let rng = SeededRng::new(seed, 7000 + uploader);
            tasks.spawn(upload_loop(Arc::clone(shared), rng));
        }
    }
}

async fn upload_loop(shared: Arc<SharedState>, mut rng: SeededRng) {
    let per_mille = u64::from(shared.plan.workload.uploads);
    let mut process = shared.recorder.new_process();
    let mut next = Instant::now();
    while !shared.is_stopping() {
        next += Duration::from_micros(1_000_000_000 * UPLOADERS / per_mille);
        next = next.max(Instant::now());
        sleep_until(next).await;
        if !shared.assets.is_full() && !upload(&shared, process, &mut rng).await {
            process = shared.recorder.new_process();
        }
        let Some(asset) = shared.assets.choose(&mut rng) else { continue };
        let node = rng.index(shared.plan.nodes.len());
        if fetch(&shared, process, node, &asset, false).await == OpKind::Info {
            process = shared.recorder.new_process();
        }
    }
}

fn rest_context(process: u32, node: usize) -> OpContext {
    OpContext { process, node: u8::try_from(node + 1).unwrap_or(0), transport: OpTransport::Rest }
}

/// Uploads one asset. Returns `false` if the outcome is unknown.
async fn upload(shared: &SharedState, process: u32, rng: &mut SeededRng) -> bool {
    let owner = rng.index(shared.slots.len());
    let node = rng.index(shared.plan.nodes.len());
    let max_bytes = u64::from(shared.plan.workload.asset_bytes).max(2);
    let len = 1 + rng.below(max_bytes);
    let text = random_text(rng, len);
    let hash = payload_hash("asset", &text);
    let context = rest_context(process, node);
    let unassigned = shared.recorder.asset(UNASSIGNED_ASSET_ID);
    shared.recorder.record(context, OpKind::Invoke, OpValue::Upload { asset: unassigned, hash });
    let response =
        request_raw(shared, Method::POST, node, owner, "/asset", Some(text.into())).await;
    let (kind, asset) = match response {
        Ok(response) if response.status == 201 => match parse_uri(&response.body) {
            Some(uri) => {
                let interned_id = shared.recorder.asset(&uri);
                shared.assets.push(UploadedAsset { uri, interned_id, owner });
                (OpKind::Ok, interned_id)
            }
            None => (OpKind::Info, unassigned),
        },
        // The node may have stored the bytes before it refused the upload. The op still counts as
        // failed, because no client knows an id with which to fetch them.
        Ok(_) | Err(Certainty::Definite) => (OpKind::Fail, unassigned),
        Err(Certainty::Unknown) => (OpKind::Info, unassigned),
    };
    shared.recorder.record(context, kind, OpValue::Upload { asset, hash });
    kind != OpKind::Info
}

fn random_text(rng: &mut SeededRng, bytes: u64) -> String {
    let mut text = String::new();
    while (text.len() as u64) < bytes {
        text.push_str(&format!("{:016x}", rng.next_u64()));
    }
    text
}

fn parse_uri(body: &[u8]) -> Option<String> {
    let body: Value = serde_json::from_slice(body).ok()?;
    body["uri"].as_str().map(str::to_owned)
}

/// Fetches one asset from one node, records the op, and returns its outcome.
async fn fetch(
    shared: &SharedState,
    process: u32,
    node: usize,
    asset: &UploadedAsset,
    is_final: bool,
) -> OpKind {
    let context = rest_context(process, node);
    let value = |hash, gone| OpValue::Fetch { asset: asset.interned_id, hash, gone, is_final };
    shared.recorder.record(context, OpKind::Invoke, value(0, false));
    let response = request_raw(shared, Method::GET, node, asset.owner, &asset.uri, None).await;
    let (kind, value) = match response {
        Ok(response) if response.status == 200 => {
            let text = String::from_utf8_lossy(&response.body);
            (OpKind::Ok, value(payload_hash("asset", &text), false))
        }
        Ok(response) => (OpKind::Fail, value(0, response.status == 410)),
        Err(Certainty::Definite) => (OpKind::Fail, value(0, false)),
        Err(Certainty::Unknown) => (OpKind::Info, value(0, false)),
    };
    shared.recorder.record(context, kind, value);
    kind
}

/// Fetches every acknowledged asset from every node, retrying until the deadline. Returns the
/// fetches that never succeeded.
pub(crate) async fn final_fetches(shared: &SharedState, deadline: Instant) -> Vec<String> {
    let assets = shared.assets.0.lock().clone();
    let nodes = shared.plan.final_nodes;
    let all = assets.iter().flat_map(|asset| (0..nodes).map(move |node| (node, asset)));
    let reads = all.map(|(node, asset)| async move {
        loop {
            // Only the last attempt before the deadline is marked as the final fetch. Earlier
            // attempts are allowed to fail, because the node may still be catching up.
            let is_last = Instant::now() + RETRY_INTERVAL >= deadline;
            let process = shared.recorder.new_process();
            match fetch(shared, process, node, asset, is_last).await {
                OpKind::Ok => return None,
                _ if is_last => return Some(format!("asset {} at n{}", asset.uri, node + 1)),
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
    });
    let missing: Vec<Option<String>> =
        stream::iter(reads).buffer_unordered(CONCURRENT_FETCHES).collect().await;
    missing.into_iter().flatten().collect()
}
