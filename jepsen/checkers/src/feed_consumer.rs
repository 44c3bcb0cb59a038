//! A consumer of the event feed that behaves as the `feed` checker expects. It does no I/O, so that
//! both the simulator and the black-box suite can use it.

use serde_json::Value;

use crate::history::{OpValue, Recorder};

/// Page sizes, used in turn. The small sizes make a page end in the middle of a log entry's events.
const LIMITS: [u32; 7] = [1000, 3, 1000, 40, 1000, 1, 1000];

/// Follows the feed's cursors, with at most one request at a time.
#[derive(Debug, Default)]
pub struct FeedConsumer {
    cursor: Option<String>,
    requests: usize,
}

impl FeedConsumer {
    /// Returns whether the consumer has a cursor. No message may be sent before it has one.
    pub fn has_started(&self) -> bool {
        self.cursor.is_some()
    }

    /// Returns where to send the next request: the index of a node (less than `nodes`) and the
    /// path. The caller records [`OpValue::FeedPoll`] before it sends the request.
    pub fn next_request(&mut self, nodes: usize) -> (usize, String) {
        self.requests += 1;
        let cursor = self.cursor.as_deref();
        let limit = LIMITS[self.requests % LIMITS.len()];
        let path = format!("/v1/admin/events?limit={limit}&cursor={}", cursor.unwrap_or_default());
        (self.requests % nodes, path)
    }

    /// Processes the response to the latest request, and returns the observations to record. A
    /// failure that may be temporary yields no observations.
    ///
    /// # Errors
    /// A description if the cursor was refused or the page is malformed.
    pub fn on_response(
        &mut self,
        status: u16,
        body: &[u8],
        recorder: &Recorder,
    ) -> Result<Vec<OpValue>, String> {
        if !matches!(status, 200 | 400 | 410) {
            return Ok(Vec::new());
        }
        let page: Value = serde_json::from_slice(body).unwrap_or_default();
        let (Some(events), Some(cursor)) = (page["events"].as_array(), page["cursor"].as_str())
        else {
            return Err(format!("status {status}: {page}"));
        };
        self.cursor = Some(cursor.to_owned());
        let created = events.iter().filter(|event| event["type"] == "message.created");
        let messages = created.map(|event| OpValue::FeedMessage {
            conv: recorder
                .conversation(event["data"]["conversationId"].as_str().unwrap_or_default()),
            seq: event["data"]["sequence"].as_u64().unwrap_or(0),
        });
        Ok(messages.chain(events.is_empty().then_some(OpValue::FeedEnd)).collect())
    }
}
