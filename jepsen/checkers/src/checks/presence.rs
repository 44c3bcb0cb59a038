//! Checks that presence is eventually consistent: once a user's state has been stable for long
//! enough, every presence query reports it.
//!
//! Queries are not checked shortly after a change in the user's connections or in the faults. They
//! are not checked while a fault is active either, because a user who is connected to an
//! unreachable node appears offline.

use super::{Checker, IndexedHistory};
use crate::history::{FaultPhase, OpValue};
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};

pub(super) struct PresenceChecker {
    /// Nanoseconds without a change after which presence must have converged.
    pub(super) stable_ns: u64,
}

/// A user's number of open connections, with the time and op index of its last change.
#[derive(Clone, Copy, Debug, Default)]
struct UserConnections {
    open: u32,
    changed_at: u64,
    op: u64,
}

impl Checker for PresenceChecker {
    fn name(&self) -> &'static str {
        "presence"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let mut findings = Findings::default();
        let mut users = IntMap::<u32, UserConnections>::default();
        let mut last_fault_at = 0;
        let mut active_faults = IntMap::<&str, u32>::default();
        for op in &history.ops {
            match op.value {
                OpValue::Connect { device, .. } | OpValue::Disconnect { device, .. } => {
                    let connections = users.entry(history.names.user_of(device).0).or_default();
                    let is_connect = matches!(op.value, OpValue::Connect { .. });
                    connections.open = if is_connect {
                        connections.open + 1
                    } else {
                        connections.open.saturating_sub(1)
                    };
                    connections.changed_at = op.time;
                    connections.op = op.index;
                }
                OpValue::Fault { ref name, phase, .. } => {
                    last_fault_at = op.time;
                    let count = active_faults.entry(name).or_default();
                    match phase {
                        FaultPhase::Install => *count += 1,
                        FaultPhase::Skipped | FaultPhase::Healed => {
                            *count = count.saturating_sub(1)
                        }
                        FaultPhase::Installed | FaultPhase::Heal => {}
                    }
                }
                OpValue::Presence { user, online, .. }
                    if active_faults.values().all(|count| *count == 0) =>
                {
                    let Some(connections) = users.get(&user.0) else { continue };
                    let since = connections.changed_at.max(last_fault_at);
                    if op.time.saturating_sub(since) > self.stable_ns {
                        findings.check(online == (connections.open > 0), || {
                            let description =
                                "stale-presence: the reported presence is wrong long after \
                                 the user's last change";
                            Violation::new(description, [connections.op, op.index])
                        });
                    }
                }
                _ => {}
            }
        }
        findings.into_verdict()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Recorder;
    use crate::verdict::Outcome;

    fn outcome_when_reported_offline(heals: bool) -> Outcome {
        let recorder = Recorder::new();
        let device = recorder.device("alice", "1");
        let user = recorder.user("alice");
        recorder.record_observation(1, 1, OpValue::Connect { device, connection: 1 });
        recorder.record_fault(2, "isolate", "", FaultPhase::Install, true);
        recorder.record_fault(3, "isolate", "", FaultPhase::Installed, true);
        if heals {
            recorder.record_fault(4, "isolate", "", FaultPhase::Heal, true);
            recorder.record_fault(5, "isolate", "", FaultPhase::Healed, true);
        }
        recorder.record_observation(
            100,
            2,
            OpValue::Presence { observer: device, user, online: false },
        );
        PresenceChecker { stable_ns: 50 }.check(&recorder.finish()).outcome()
    }

    #[test]
    fn online_user_reported_offline_is_violation_unless_fault_is_active() {
        assert_eq!(outcome_when_reported_offline(true), Outcome::Violated);
        assert_ne!(outcome_when_reported_offline(false), Outcome::Violated);
    }
}
