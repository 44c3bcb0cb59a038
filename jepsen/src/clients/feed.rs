//! A consumer of the event feed, which asks each node in turn throughout the run.

use std::sync::Arc;
use std::time::Duration;

use checkers::{FeedConsumer, OpTransport, OpValue};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use transport::http::Method;

use super::shared::SharedState;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long it may take to get the first cursor.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// A task that follows the feed until the workload stops.
pub(super) type FeedTask = JoinHandle<Result<FeedConsumer, String>>;

/// Gets the first cursor, then follows the feed in a task.
pub(super) async fn start(shared: &Arc<SharedState>) -> Result<FeedTask, String> {
    let shared = Arc::clone(shared);
    let mut consumer = FeedConsumer::default();
    read_to_end(&shared, &mut consumer, START_TIMEOUT).await?;
    Ok(tokio::spawn(async move {
        while !shared.is_stopping() {
            poll(&shared, &mut consumer).await?;
            sleep(POLL_INTERVAL).await;
        }
        Ok(consumer)
    }))
}

/// Reads the rest of the feed. An error says why that failed.
pub(super) async fn finish(shared: &SharedState, task: FeedTask) -> Result<(), String> {
    let mut consumer = task.await.map_err(|error| error.to_string())??;
    read_to_end(shared, &mut consumer, Duration::from_secs(shared.plan.drain_seconds)).await
}

async fn read_to_end(
    shared: &SharedState,
    consumer: &mut FeedConsumer,
    timeout: Duration,
) -> Result<(), String> {
    let deadline = Instant::now() + timeout;
    while !poll(shared, consumer).await? {
        if Instant::now() >= deadline {
            return Err("the event feed was not read to its end in time".to_owned());
        }
        sleep(POLL_INTERVAL / 10).await;
    }
    Ok(())
}

/// Reads and records one page. Returns whether it was empty.
async fn poll(shared: &SharedState, consumer: &mut FeedConsumer) -> Result<bool, String> {
    let (node, path) = consumer.next_request(shared.plan.nodes.len());
    let number = u8::try_from(node + 1).unwrap_or(0);
    let record = |op| shared.recorder.record_observation(number, OpTransport::Rest, op);
    record(OpValue::FeedPoll);
    let address = shared.plan.nodes[node];
    let key = Some(shared.plan.api_key.as_str());
    let Ok(response) = shared.http.request(Method::GET, address, &path, key, None).await else {
        return Ok(false);
    };
    let observed = consumer.on_response(response.status, &response.body, shared.recorder.inner());
    let observed = observed.map_err(|error| format!("the event feed at n{number}: {error}"))?;
    let is_at_end = observed.last() == Some(&OpValue::FeedEnd);
    observed.into_iter().for_each(record);
    Ok(is_at_end)
}
