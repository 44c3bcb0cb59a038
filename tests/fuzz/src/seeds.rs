//! Seed inputs for the fuzzer. Most are the golden encodings of `proto`, which the production
//! encoders wrote; the rest are written by hand.

/// The golden files of `proto` by family. Each line holds a name and a hex encoding.
const GOLDEN: [(&str, &str); 7] = [
    ("backup", include_str!("../../../proto/golden/backup.hex")),
    ("cluster", include_str!("../../../proto/golden/cluster.hex")),
    ("frames", include_str!("../../../proto/golden/frames.hex")),
    ("keys", include_str!("../../../proto/golden/keys.hex")),
    ("log", include_str!("../../../proto/golden/log.hex")),
    ("peer", include_str!("../../../proto/golden/peer.hex")),
    ("rows", include_str!("../../../proto/golden/rows.hex")),
];

fn golden_encodings(family: &str) -> Vec<Vec<u8>> {
    let text = GOLDEN.iter().find(|(name, _)| *name == family).map_or("", |(_, text)| text);
    let decode_line = |line: &str| hex::decode(line.split_once(' ')?.1).ok();
    text.lines().filter_map(decode_line).collect()
}

/// Prefixes every seed with each byte in `0..kinds`, for targets whose first byte selects the
/// decoder.
fn with_selector_bytes(kinds: u8, seeds: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let prefixed = |seed: Vec<u8>| (0..kinds).map(move |kind| [&[kind], seed.as_slice()].concat());
    seeds.into_iter().flat_map(prefixed).collect()
}

fn text_seeds<const N: usize>(strings: [&str; N]) -> Vec<Vec<u8>> {
    strings.map(|text| text.as_bytes().to_vec()).into()
}

/// Returns the seed inputs of the named target, or none if the name is unknown.
#[must_use]
pub fn seeds(target: &str) -> Vec<Vec<u8>> {
    match target {
        "client_frame" | "server_frame" | "session_binary" => golden_encodings("frames"),
        "spec_json" | "session_text" => json_seeds(),
        "nested_json" | "nested_binary" => nesting_seeds(),
        "websocket" => websocket_seeds(),
        "web_transport" => web_transport_seeds(),
        "token" => token_seeds(),
        "mls_messages" => e2ee::fuzzing::seed_inputs(),
        "config" => config_seeds(),
        "peer_message" => with_selector_bytes(8, golden_encodings("peer")),
        "raft_request" | "raft_response" | "snapshot_header" => golden_encodings("peer"),
        "snapshot_chunk" => with_selector_bytes(5, golden_encodings("peer")),
        "raft_disk" => with_selector_bytes(4, golden_encodings("peer")),
        "log_entry" | "command" | "outcome" => golden_encodings("log"),
        "cluster" => with_selector_bytes(3, golden_encodings("cluster")),
        "backup" => with_selector_bytes(2, golden_encodings("backup")),
        "key" => golden_encodings("keys"),
        "row" => golden_encodings("rows"),
        "journal_segment" | "journal_records" => journal_seeds(),
        "table_block" => table_block_seeds(),
        "table_manifest" => store::fuzzing::table_manifest_seeds(),
        _ => Vec::new(),
    }
}

fn json_seeds() -> Vec<Vec<u8>> {
    text_seeds([
        r#"{"token":"eyJ0eXAiOiJKV1QifQ.e30.c2ln"}"#,
        r#"{"connection_id":"x","payload":[{"senderId":"alice","receiverId":"bob","messageId":"m1","timestamp":"9:47PM","orderNumber":1,"attachment":false,"attachmentURI":"","messageText":"Hello"}]}"#,
        r#"{"payload":[{"groupId":"crew","messageId":"m2","attachment":true,"attachmentURI":["/v1.0/asset/1"],"messageText":null}]}"#,
        r#"{"payload":[{"conversationId":"0f5de558f20cf9d55647a4429142231f","sequence":300,"read":true},{"conversationId":"0f5de558f20cf9d55647a4429142231f","sequence":1,"delivered":true}]}"#,
        r#"{"payload":[{"senderId":7},{"messageId":"\ud83d\ude00","receiverId":"a","messageText":"\u0000"},[],null]}"#,
        "2026-11-22T20:20:06.123Z",
        "0f5de558f20cf9d55647a4429142231f-300",
        "00000000deadbeef",
    ])
}

/// Returns seed inputs for `targets::nesting`, three for each kind of nesting layer (such as an
/// array).
///
/// The first seed uses the layer once, the second uses it very often, and the third puts it between
/// other layers.
fn nesting_seeds() -> Vec<Vec<u8>> {
    (0..5)
        .flat_map(|kind| [vec![1, kind, 1], vec![255, kind, 255], vec![110, kind, 1, 0, 120]])
        .collect()
}

fn websocket_seeds() -> Vec<Vec<u8>> {
    // The first byte selects the side of the connection and the encoding; the second sets how the
    // input is split.
    let frames: [&[u8]; 6] = [
        b"\x81\x85\x01\x02\x03\x04iglmn",
        b"\x01\x82\0\0\0\0ab\x80\x81\0\0\0\0c",
        b"\x89\x82\0\0\0\0hi\x8a\x80\0\0\0\0",
        b"\x88\x82\0\0\0\0\x03\xe8",
        b"\x82\xfe\x00\x80\0\0\0\0",
        b"\x82\x05hello",
    ];
    frames.iter().flat_map(|frame| (0..4).map(|kind| [&[kind, 3], *frame].concat())).collect()
}

fn web_transport_seeds() -> Vec<Vec<u8>> {
    // The first byte selects a request, a response, settings or capsules.
    let seeds: [&[u8]; 5] = [
        b"\0\x01\x26\0\0\xcf\xd7\x50\x01x\x51\x05/chat\x27\x02:protocol\x0cwebtransport",
        b"\0\x01\x08\0\0\xd1\xd7\x50\x82\x1c\x64",
        b"\x01\x01\x03\0\0\xd9",
        b"\x02\0\x04\x05\x08\x01\x33\x01\x21",
        b"\x03\0\x09\x68\x43\x06\0\0\x03\xe8ok",
    ];
    seeds.map(<[u8]>::to_vec).into()
}

fn token_seeds() -> Vec<Vec<u8>> {
    text_seeds([
        "eyJ0eXAiOiJKV1QiLCJhbGciOiJFZERTQSIsImtpZCI6IjcifQ.eyJzdWIiOiJhbGljZSIsImRldmljZSI6IjAwMDAwMDAwMDAwMDAwMDciLCJpYXQiOjEsImV4cCI6Mn0.AAAA",
        "eyJhbGciOiJub25lIn0.e30.",
        "YWxpY2U.0000000000000007.AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA.AAAA",
        "NzoyMDAwOjA6Y3JldzphbGljZQ.AAAA",
        "...",
    ])
}

fn config_seeds() -> Vec<Vec<u8>> {
    text_seeds([
        "node = 1\ndata = \"data\"\n[listen]\nclient = \"127.0.0.1:1\"\npeer = \"127.0.0.1:2\"\noperations = \"127.0.0.1:3\"\nplain = \"127.0.0.1:4\"\n[tls]\nca_file = \"a\"\nclient_certificate = \"b\"\nclient_key = \"c\"\npeer_certificate = \"d\"\npeer_key = \"e\"\n[storage]\nengine = \"fjall\"\nsegment_bytes = 2097152\n[runtime]\nconnection_threads = 1\nraft_threads = 1\n[faults]\nenabled = true\n[cluster]\nid = \"test\"\nshards = 4\nreplication = 1\n[[cluster.nodes]]\nid = 1\nclient = \"127.0.0.1:1\"\npeer = \"127.0.0.1:2\"\noperations = \"127.0.0.1:3\"\n",
        "nod = 1\n",
        "[storage]\nengine = \"sledd\"\n",
    ])
}

/// Returns seed inputs for `store::fuzzing::recover_checksummed_records`. Each encodes batches of
/// journal records, with their kinds, groups, positions and payloads.
fn journal_seeds() -> Vec<Vec<u8>> {
    vec![
        vec![
            1, 1, 6, 0, 0, 1, 1, 1, 1, 4, b'a', b'b', b'c', b'd', 0, 2, 1, 1, 0, 1, 1, 1, 1, 2, 9,
            9, 1, 1, 0, 1, 1, 1, 2, 0,
        ],
        vec![
            1, 0, 0, 3, 2, 0, 0, 1, 1, 1, 1, 1, 7, 3, 0, 0, 1, 1, 1, 1, 1, 7, 4, 0, 2, 1, 0, 0, 0,
            0,
        ],
        vec![0, 1, 7, 0, 0, 0, 0, 0, 1, 0, 2, 0],
    ]
}

/// Returns a seed in the input format of `store::fuzzing::table_block`. The block has the row `ab`
/// with the value `xyz`, whose last byte is stored uncompressed, and a tombstone for `ac`.
fn table_block_seeds() -> Vec<Vec<u8>> {
    vec![b"\x11\x02\0\0\x01\0\x02\x01\x02ab\x01\x02\0\x01\x01\x02\0cxyz".to_vec()]
}
