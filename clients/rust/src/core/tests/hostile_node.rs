//! Tests of the core against a hostile node, which sends frames in any order and with arbitrary
//! values in their numeric fields.

use proptest::prelude::*;

use super::*;
use crate::core::has_valid_counters;

const FRAME_KINDS: u8 = 8;

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![6 => 0..8_u64, 1 => Just(1 << 62), 1 => Just(u64::MAX - 1), 1 => Just(u64::MAX)]
}

fn frame(kind: u8, tag: u64, numbers: [u64; 3]) -> ServerFrame {
    let [first, second, third] = numbers;
    let conversation = Bytes::copy_from_slice(with_bob().as_bytes());
    let sent = |result| {
        ServerFrame::Sent(frames::Sent { tag, result: Some(result), ..Default::default() })
    };
    match kind {
        0 => deliver(&numbers),
        1 => ServerFrame::HistoryPage(frames::HistoryPage {
            tag,
            conversation,
            messages: vec![message(first), message(second)],
            expired: third,
            ..Default::default()
        }),
        2 => sent(sent::Result::Stored(frames::Stored {
            seq: first,
            order: second,
            at_ms: third,
            duplicate: third & 1 == 1,
            contiguous: third & 2 == 2,
        })),
        3 => {
            let code = match third % 4 {
                0 => ProblemCode::OutOfOrder,
                1 => ProblemCode::WrongPredecessor,
                2 => ProblemCode::Conflict,
                _ => ProblemCode::RateLimited,
            };
            let problem = proto::Problem::from_code(code).with_expected(first);
            sent(sent::Result::Problem(Problem { retry_after_ms: second, ..problem.into() }))
        }
        4 => ServerFrame::ChannelHeads(frames::ChannelHeads {
            heads: vec![frames::ChannelHead {
                conversation,
                group: "news".into(),
                last_seq: first,
                last_change: second,
                read: third,
            }],
        }),
        5 => ServerFrame::Changes(frames::Changes {
            changes: vec![frames::Change { conversation, number: first, ..Default::default() }],
        }),
        6 => ServerFrame::Confirmed(frames::Confirmed {
            tag,
            conversation,
            delivered: first,
            read: second,
            problem: None,
        }),
        _ => ServerFrame::Status(frames::Status {
            conversation,
            delivered: third,
            read: third,
            unreadable: vec![frames::SeqRange { first, last: second }; 2],
        }),
    }
}

proptest! {
    #[test]
    fn no_frame_panics_the_core(
        steps in proptest::collection::vec((0..FRAME_KINDS, 0..4_u64, [number(), number(), number()]), 0..100),
    ) {
        let (mut harness, conn) = Harness::connected(1);
        for (step, (kind, age, numbers)) in steps.into_iter().enumerate() {
            if step % 4 == 0 {
                harness.send(&format!("m{step}"));
            }
            let frame = frame(kind, harness.core.last_tag.saturating_sub(age), numbers);
            if has_valid_counters(&frame) {
                harness.receive(conn, frame);
            }
            harness.advance(ms(15));
        }
    }
}
