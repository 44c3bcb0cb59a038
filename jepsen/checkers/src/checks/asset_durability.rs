//! Checks that acknowledged assets are durable: a later fetch returns exactly the uploaded bytes or
//! reports the asset as gone. Also checks that no message references an asset that was never
//! acknowledged.

use super::{Checker, IndexedHistory};
use crate::history::{OpKind, OpValue};
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};

pub(super) struct AssetDurabilityChecker;

impl Checker for AssetDurabilityChecker {
    fn name(&self) -> &'static str {
        "media"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let mut findings = Findings::default();
        let mut stored = IntMap::<u32, (u64, u64)>::default();
        for op in &history.ops {
            if let OpValue::Upload { asset, hash } = op.value
                && op.kind == OpKind::Ok
            {
                stored.insert(asset, (hash, op.index));
            }
        }
        for op in &history.ops {
            match op.value {
                OpValue::Fetch { asset, hash, gone, is_final } => {
                    let Some(&(uploaded_hash, upload_op)) = stored.get(&asset) else { continue };
                    let differs = op.kind == OpKind::Ok && !gone && hash != uploaded_hash;
                    findings.check(!differs, || {
                        Violation::new(
                            "other-bytes: a fetched asset differs from what was uploaded",
                            [upload_op, op.index],
                        )
                    });
                    let lost = is_final && op.kind == OpKind::Fail && !gone && upload_op < op.index;
                    findings.check(!lost, || {
                        Violation::new(
                            "lost-asset: an acknowledged asset cannot be fetched",
                            [upload_op, op.index],
                        )
                    });
                }
                OpValue::AssetReference { conv, seq, asset } => findings.check(stored.contains_key(&asset), || {
                    let description =
                        "dangling: a stored message references an asset that was never \
                         acknowledged";
                    Violation::new(description, [op.index]).in_conversation(conv, [seq])
                }),
                _ => {}
            }
        }
        findings.into_verdict()
    }
}
