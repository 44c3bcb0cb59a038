//! Exports message traces to an OpenTelemetry collector, as OTLP over HTTP with JSON (OTLP 1.x,
//! "JSON Protobuf Encoding").
//!
//! The trace id is derived from the message id, so all nodes sample the same messages and export
//! their own spans without coordination. Only what [`trace`](shard::trace) recorded is
//! exported: times and counts, never content. Export is best effort: nothing waits for the
//! collector, and spans that it does not accept are dropped.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use chat::CanonicalId;
use runtime::clock::Clock;
use runtime::config::TelemetryConfig;
use serde_json::{Value, json};
use shard::trace::{MessageTracer, Stage, StageRecord};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use transport::outgoing::{self, Client, Request};

const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between applying a message and exporting it. By then it has been acknowledged and
/// delivered to the connected recipients.
const EXPORT_DELAY_US: u64 = 1_000_000;
/// Maximum spans per request, at about 400 bytes each.
const SPANS_MAX: usize = 2048;
/// The 64-bit golden ratio constant. It is odd, so multiplying by it is a bijection.
const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The spans of a message's trace. Each covers the time between two stages on this node.
#[derive(Clone, Copy)]
enum SpanKind {
    /// From the arrival of the sender's frame until the outcome of the send is known. This is the
    /// time that the sender waits. The parent of all other spans.
    Send,
    /// The span from the time at which the leader stamped the message until this node applied it.
    Replicate,
    /// From apply until the local sessions have been notified.
    FanOut,
    /// From delivery to the first recipient's connection until delivery to the last.
    Deliver,
}

/// Exports recorded traces until `stop` is cancelled. Returns at once if no collector is
/// configured.
pub async fn export(
    settings: TelemetryConfig,
    node: u64,
    cluster: String,
    tracer: MessageTracer,
    clock: Arc<dyn Clock>,
    stop: CancellationToken,
) {
    let Some(endpoint) = &settings.endpoint else { return };
    let url = format!("{}/v1/traces", endpoint.trim_end_matches('/'));
    let client = match build_client(&settings) {
        Ok(client) => client,
        Err(error) => {
            return tracing::error!(%error, "trace export disabled: cannot create the HTTP client; check telemetry.ca_file");
        }
    };
    let exporting = async {
        let mut from = clock.now_us().saturating_sub(EXPORT_DELAY_US);
        let mut last_export_ok = true;
        loop {
            sleep(EXPORT_INTERVAL).await;
            let is_sampled = |message| trace_id(message).1.is_multiple_of(settings.sample_one_in);
            let messages =
                tracer.reached_between(next_export_window(&mut from, clock.now_us()), is_sampled);
            let spans: Vec<Value> =
                messages.iter().flat_map(|records| build_spans(node, records)).collect();
            for spans in spans.chunks(SPANS_MAX) {
                let sent = send(&client, &url, &export_request(node, &cluster, spans)).await;
                if let (Err(error), true) = (&sent, last_export_ok) {
                    tracing::warn!(
                        error,
                        url,
                        "cannot export traces to the collector: spans are dropped until it \
                         recovers"
                    );
                }
                last_export_ok = sent.is_ok();
            }
        }
    };
    stop.run_until_cancelled(exporting).await;
}

/// Returns the time window to export now: the messages that were applied within it are due.
/// Advances `from` to the end of the window.
fn next_export_window(from: &mut u64, now_us: u64) -> Range<u64> {
    let until = now_us.saturating_sub(EXPORT_DELAY_US);
    // If the clock was set back, part of the window is covered again. Exporting a message twice is
    // better than missing it.
    let start = (*from).min(until);
    *from = until;
    start..until
}

fn build_client(settings: &TelemetryConfig) -> Result<Client, String> {
    let ca_pem = settings.ca_file.as_ref().map(std::fs::read);
    let ca_pem = ca_pem.transpose().map_err(|error| error.to_string())?;
    let config = outgoing::Config { ca_pem, allow_plain: true, allow_private: true };
    Client::new(&config).map_err(|error| error.to_string())
}

async fn send(client: &Client, url: &str, body: &Value) -> Result<(), String> {
    let headers = vec![("content-type", "application/json".to_owned())];
    let request = Request { url: url.to_owned(), headers, body: body.to_string().into() };
    match client.send(request).await {
        Ok(response) if response.status < 300 => Ok(()),
        Ok(response) => Err(format!("the collector responded with status {}", response.status)),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the high and low halves of a message's trace id. The trace id is the conversation id,
/// with a hash of the message's seq mixed into the low half.
fn trace_id(message: CanonicalId) -> (u64, u64) {
    let (high, low) = message.conversation.as_bytes().split_at(8);
    let half = |bytes: &[u8]| {
        u64::from_be_bytes(bytes.try_into().expect("half of a 16-byte id is 8 bytes"))
    };
    (half(high), half(low) ^ message.seq.0.wrapping_mul(HASH_MULTIPLIER))
}

/// Derives a span id that is the same on every node and unique within its trace.
fn span_id(trace: u64, node: u64, kind: SpanKind) -> String {
    let is_root = matches!(kind, SpanKind::Send);
    let discriminant = if is_root { 0 } else { node << 2 | kind as u64 };
    format!("{:016x}", (trace ^ discriminant).wrapping_mul(HASH_MULTIPLIER).max(1))
}

/// Builds this node's spans for one message.
fn build_spans(node: u64, records: &[StageRecord]) -> Vec<Value> {
    let at = |stage| records.iter().find(move |record| record.stage == stage);
    let between = |from, to| Some((at(from)?.first_us, at(to)?.first_us));
    let delivered = at(Stage::Delivered);
    let candidates = [
        (SpanKind::Send, "send", between(Stage::Arrived, Stage::Acknowledged)),
        (SpanKind::Replicate, "replicate", between(Stage::Proposed, Stage::Applied)),
        (SpanKind::FanOut, "fan out", between(Stage::Applied, Stage::FannedOut)),
        (
            SpanKind::Deliver,
            "deliver",
            delivered
                .map(|record| (record.first_us, record.first_us + u64::from(record.duration_us))),
        ),
    ];
    let Some(message) = records.first().map(|record| record.message) else { return Vec::new() };
    let (high, low) = trace_id(message);
    let span = |(kind, name, times): (SpanKind, &str, Option<(u64, u64)>)| {
        let (from, to) = times?;
        let mut attributes = vec![string_attribute("synod.message", &message.to_string())];
        if let (SpanKind::Deliver, Some(record)) = (kind, delivered) {
            attributes.push(int_attribute("synod.deliveries", u64::from(record.count)));
        }
        let mut span = json!({
            "traceId": format!("{high:016x}{low:016x}"),
            "spanId": span_id(low, node, kind),
            "name": name,
            // OTLP span kinds: 2 is server, 1 is internal.
            "kind": if matches!(kind, SpanKind::Send) { 2 } else { 1 },
            "startTimeUnixNano": nanoseconds(from),
            // The span may start at the leader's timestamp. Clocks differ between nodes, so that
            // may be later than the local end time. Never let the span end before it starts.
            "endTimeUnixNano": nanoseconds(to.max(from)),
            "attributes": attributes,
        });
        if !matches!(kind, SpanKind::Send) {
            span["parentSpanId"] = span_id(low, node, SpanKind::Send).into();
        }
        Some(span)
    };
    candidates.into_iter().filter_map(span).collect()
}

fn export_request(node: u64, cluster: &str, spans: &[Value]) -> Value {
    let resource = [
        string_attribute("service.name", "synod"),
        string_attribute("service.namespace", cluster),
        string_attribute("service.instance.id", &node.to_string()),
        string_attribute("service.version", env!("CARGO_PKG_VERSION")),
    ];
    json!({ "resourceSpans": [{
        "resource": { "attributes": resource },
        "scopeSpans": [{ "scope": { "name": "synod" }, "spans": spans }],
    }]})
}

fn string_attribute(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

/// OTLP JSON encodes 64-bit integers as strings.
fn int_attribute(key: &str, value: u64) -> Value {
    json!({ "key": key, "value": { "intValue": value.to_string() } })
}

fn nanoseconds(us: u64) -> String {
    us.saturating_mul(1000).to_string()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use chat::{ConversationId, Seq, UserId};

    use super::*;

    fn message(seq: u64) -> CanonicalId {
        let [a, b] = ["anna", "ben"].map(|name| UserId::parse(name).expect("a valid user id"));
        CanonicalId { conversation: ConversationId::direct(&a, &b), seq: Seq(seq) }
    }

    #[test]
    fn spans_from_different_nodes_form_one_trace() {
        let record = |stage, first_us| StageRecord {
            message: message(7),
            stage,
            first_us,
            duration_us: 5,
            count: 3,
        };
        let node_1 = [
            record(Stage::Arrived, 100),
            record(Stage::Proposed, 1000),
            record(Stage::Applied, 900),
            record(Stage::FannedOut, 950),
            record(Stage::Acknowledged, 960),
        ];
        let node_2 = [record(Stage::Proposed, 1000), record(Stage::Applied, 1500)];
        let node_2 = [&node_2[..], &[record(Stage::Delivered, 1700)]].concat();
        let node_1 = build_spans(1, &node_1);
        let node_2 = build_spans(2, &node_2);
        let names = |spans: &[Value]| spans.iter().map(|span| span["name"].clone()).collect();
        let first: Vec<Value> = names(&node_1);
        let second: Vec<Value> = names(&node_2);
        assert_eq!(first, ["send", "replicate", "fan out"]);
        assert_eq!(second, ["replicate", "deliver"]);
        let all: Vec<&Value> = node_1.iter().chain(&node_2).collect();
        let ids: BTreeSet<String> = all.iter().map(|span| span["spanId"].to_string()).collect();
        assert_eq!(ids.len(), all.len(), "span ids are unique");
        assert!(all.iter().all(|span| span["traceId"] == node_1[0]["traceId"]));
        assert!(all[1..].iter().all(|span| span["parentSpanId"] == node_1[0]["spanId"]));
        assert_eq!(
            (&node_1[0]["startTimeUnixNano"], &node_1[0]["endTimeUnixNano"]),
            (&json!("100000"), &json!("960000"))
        );
        assert_eq!(node_1[1]["endTimeUnixNano"], "1000000", "a span never ends before it starts");
        assert_eq!(node_2[1]["attributes"][1], int_attribute("synod.deliveries", 3));
    }

    #[test]
    fn export_continues_after_the_clock_is_set_back() {
        let mut from = 90 * EXPORT_DELAY_US;
        let mut window = |now| next_export_window(&mut from, now * EXPORT_DELAY_US);
        assert_eq!(window(92), 90 * EXPORT_DELAY_US..91 * EXPORT_DELAY_US);
        assert!(window(50).is_empty());
        assert_eq!(
            window(51),
            49 * EXPORT_DELAY_US..50 * EXPORT_DELAY_US,
            "the window follows the new clock"
        );
    }

    #[test]
    fn sampling_selects_about_one_in_n_messages() {
        let sampled =
            (0..10_000).filter(|seq| trace_id(message(*seq)).1.is_multiple_of(100)).count();
        assert!((50..200).contains(&sampled), "{sampled}");
    }
}
