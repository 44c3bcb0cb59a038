//! Batches the receipts of all of a node's connections into few proposals.
//!
//! A message to a thousand members causes a thousand receipts, and no user waits for a receipt. So
//! a node proposes receipts at most once per [`INTERVAL`], in one command per shard. If the node
//! had no receipts in the last interval, it sends a receipt at once. A busy leader may delay the
//! receipt by one more interval.
//!
//! A cursor only moves forward. So if a device has several waiting receipts of the same kind in one
//! conversation, they are merged into the one with the highest seq.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chat::{Command, ConversationId, DeviceId, Outcome, Seq, UserId};
use parking_lot::Mutex;
use runtime::cost::{self, Budget};
use runtime::stats;
use tokio::sync::oneshot;

use super::{OutcomeFuture, RouteError, Router};

/// The longest that a receipt waits to be sent to its leader.
const INTERVAL: Duration = Duration::from_millis(100);
/// Most receipts in one command.
const RECEIPTS_PER_COMMAND: usize = 256;

/// A [`Command::Confirm`] or [`Command::ConfirmInBackground`].
pub struct Receipt {
    /// The conversation that it confirms.
    pub conversation: ConversationId,
    /// The confirmation.
    pub command: Command,
    /// Whether the confirmed message is known to exist. If not, the shard may refuse this receipt,
    /// so the receipt is not merged with others.
    pub is_known: bool,
}

/// What a device has confirmed. Only receipts of the same kind merge.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReceiptKind {
    InBackground,
    Delivered,
    Read { hidden: bool },
}

type ReceiptKey = (DeviceId, ReceiptKind, UserId);

struct Waiting {
    conversation: ConversationId,
    command: Command,
    proposer: Proposer,
}

/// The device that is waiting for the result of a queued receipt. Holds the budget that is charged
/// for the CPU cost, and one reply channel for each receipt that was merged into the queued one.
struct Proposer {
    budget: Option<Arc<Budget>>,
    replies: Vec<oneshot::Sender<Result<Outcome, RouteError>>>,
}

impl Proposer {
    fn complete(self, result: Result<(Outcome, Duration), RouteError>) {
        if let Some(budget) = self.budget
            && let Ok((_, cost)) = &result
        {
            budget.charge_cpu(*cost);
        }
        let result = result.map(|(outcome, _)| outcome);
        self.replies.into_iter().for_each(|reply| drop(reply.send(result.clone())));
    }
}

/// The receipts that wait to be proposed. The queue has no limit of its own, because each
/// connection limits its pending receipts.
#[derive(Default)]
pub(super) struct ReceiptQueue {
    waiting: Vec<Waiting>,
    /// For each queued receipt that later receipts can be merged into, its index in `waiting`.
    mergeable: BTreeMap<(ConversationId, ReceiptKey), usize>,
    /// Whether a task is running that will propose the waiting receipts.
    is_scheduled: bool,
}

/// Queues `receipt`. It is proposed even if the future is dropped.
pub(super) fn submit(router: &Router, receipt: Receipt) -> OutcomeFuture {
    let (reply, replied) = oneshot::channel();
    stats::RECEIPTS.increment(1);
    let mut queue = router.receipts.lock();
    queue.add(receipt).proposer.replies.push(reply);
    if !std::mem::replace(&mut queue.is_scheduled, true) {
        tokio::spawn(propose_until_idle(router.clone()));
    }
    Box::pin(async { replied.await.unwrap_or(Err(RouteError::Unknown)) })
}

async fn propose_until_idle(router: Router) {
    while let Some(waiting) = take(&router.receipts) {
        for mut of_shard in router.group_by_shard(waiting, |it| it.conversation.slot()) {
            while !of_shard.is_empty() {
                let part = of_shard.drain(..of_shard.len().min(RECEIPTS_PER_COMMAND));
                let (receipts, proposers): (Vec<_>, Vec<_>) =
                    part.map(|it| ((it.conversation, it.command), it.proposer)).unzip();
                stats::RECEIPT_COMMANDS.increment(1);
                let results = router.backend.submit_receipts(receipts);
                // Wait for the results in a separate task, so that a shard without a leader does
                // not hold up the receipts for other shards.
                tokio::spawn(async move {
                    for (result, proposer) in results.await.into_iter().zip(proposers) {
                        proposer.complete(result);
                    }
                });
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Takes the waiting receipts. If there are none, returns `None` and marks the task as ended, so
/// that the next receipt starts a new one.
fn take(queue: &Arc<Mutex<ReceiptQueue>>) -> Option<Vec<Waiting>> {
    let mut queue = queue.lock();
    let waiting = std::mem::take(&mut queue.waiting);
    queue.mergeable.clear();
    queue.is_scheduled = !waiting.is_empty();
    queue.is_scheduled.then_some(waiting)
}

impl ReceiptQueue {
    fn add(&mut self, Receipt { conversation, command, is_known }: Receipt) -> &mut Waiting {
        let key = key_of(&command).filter(|_| is_known).map(|key| (conversation, key));
        if let Some(&index) = key.as_ref().and_then(|key| self.mergeable.get(key)) {
            merge(&mut self.waiting[index].command, command);
            return &mut self.waiting[index];
        }
        self.mergeable.extend(key.map(|key| (key, self.waiting.len())));
        let proposer = Proposer { budget: cost::current_budget(), replies: Vec::new() };
        self.waiting.push_mut(Waiting { conversation, command, proposer })
    }
}

fn key_of(command: &Command) -> Option<ReceiptKey> {
    let (user, device, kind) = match command {
        Command::ConfirmInBackground { user, device, .. } => {
            (user, device, ReceiptKind::InBackground)
        }
        Command::Confirm { user, device, read: false, .. } => {
            (user, device, ReceiptKind::Delivered)
        }
        Command::Confirm { user, device, hidden, .. } => {
            (user, device, ReceiptKind::Read { hidden: *hidden })
        }
        _ => return None,
    };
    Some((*device, kind, user.clone()))
}

/// Merges `later` into `earlier`, so that applying `earlier` has the same effect as applying both
/// in order. Both must be of the same kind.
fn merge(earlier: &mut Command, later: Command) {
    let raise = |seq: &mut Seq, to: Seq| *seq = to.max(*seq);
    match (earlier, later) {
        (
            Command::Confirm { seq, unreadable, .. },
            Command::Confirm { seq: to, unreadable: more, .. },
        ) => {
            // Up to `seq`, keep the unreadable ranges of the earlier receipt. From the later
            // receipt, take only the ranges after `seq`.
            *unreadable = unreadable.between(Seq(0), *seq).union(&more.between(*seq, to));
            raise(seq, to);
        }
        (
            Command::ConfirmInBackground { seq, .. },
            Command::ConfirmInBackground { seq: to, .. },
        ) => {
            raise(seq, to);
        }
        _ => unreachable!("both are of one kind"),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chat::{GroupId, Refusal, UnreadableRanges};
    use futures::future::{BoxFuture, join_all};
    use tokio::time::Instant;

    use super::super::{ReceiptResults, RouterBackend};
    use super::*;
    use crate::testing::user;

    const COST: Duration = Duration::from_millis(1);

    /// A fake router with two shards that have the same number of slots. It records each command,
    /// and refuses seqs above 100.
    #[derive(Default)]
    struct Recorder(Mutex<Vec<Vec<Command>>>);

    impl RouterBackend for Recorder {
        fn submit(&self, _slot: u16, _command: Bytes) -> OutcomeFuture {
            unreachable!("receipts are submitted together")
        }

        fn submit_receipts(&self, receipts: Vec<(ConversationId, Command)>) -> ReceiptResults {
            let result = |(_, command): &(_, Command)| match command {
                Command::Confirm { seq, .. } if seq.0 > 100 => {
                    Ok((Outcome::Refused(Refusal::BeyondEnd { last: Seq(100) }), COST))
                }
                _ => Ok((Outcome::Accepted(Default::default()), COST)),
            };
            let results = receipts.iter().map(result).collect();
            self.0.lock().push(receipts.into_iter().map(|(_, command)| command).collect());
            Box::pin(async { results })
        }

        fn read_barrier(&self, _slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
            unreachable!("nothing is read")
        }

        fn shard_end(&self, slot: u16) -> u16 {
            (slot + 1).next_multiple_of(chat::SLOTS / 2)
        }
    }

    fn setup() -> (Arc<Recorder>, Router) {
        let recorder = Arc::<Recorder>::default();
        (Arc::clone(&recorder), Router::new(recorder))
    }

    fn confirm(device: u64, seq: u64, read: bool, unreadable: &[(u64, u64)]) -> Command {
        let unreadable =
            UnreadableRanges::covering(unreadable.iter().map(|it| (Seq(it.0), Seq(it.1))));
        let user = user("bob");
        let device = DeviceId(device);
        let seq = Seq(seq);
        Command::Confirm { user, device, seq, read, hidden: false, unreadable }
    }

    fn receipt(group: u64, command: Command) -> Receipt {
        let group = GroupId::parse(&format!("g{group}")).expect("valid");
        let is_known = matches!(command, Command::Confirm { seq, .. } if seq.0 <= 100);
        Receipt { conversation: ConversationId::group(&group), command, is_known }
    }

    #[tokio::test(start_paused = true)]
    async fn receipts_of_many_devices_share_bounded_commands_once_per_interval() {
        let (recorder, router) = setup();
        let start = Instant::now();
        let submit =
            |group, device| router.submit_receipt(receipt(group, confirm(device, 1, false, &[])));
        submit(0, 0).await.expect("accepted");
        assert_eq!(start.elapsed(), Duration::ZERO, "the first does not wait");
        join_all((1..=1000).map(|device| submit(0, device))).await;
        assert_eq!(start.elapsed(), INTERVAL);
        let sizes = |commands: Vec<Vec<Command>>| Vec::from_iter(commands.iter().map(Vec::len));
        assert_eq!(sizes(std::mem::take(&mut recorder.0.lock())), [1, 256, 256, 256, 232]);

        // Drop the futures of these receipts, so that nobody waits for their results.
        (0..100).for_each(|group| drop(submit(group, 1)));
        tokio::time::sleep(2 * INTERVAL).await;
        let by_shard = sizes(std::mem::take(&mut recorder.0.lock()));
        assert_eq!((by_shard.len(), by_shard.iter().sum()), (2, 100));
    }

    #[tokio::test(start_paused = true)]
    async fn each_user_pays_for_their_part_of_a_shared_command() {
        let (_, router) = setup();
        let budgets = cost::Budgets::new(&Default::default());
        let payers = ["alice", "bob"].map(|name| budgets.of(&cost::Payer::User(user(name))));
        let submit = |payer: usize| {
            let submitted =
                async { router.submit_receipt(receipt(0, confirm(1, 999, false, &[]))).await };
            cost::metered(Some(Arc::clone(&payers[payer])), submitted)
        };
        join_all([0, 1, 1].map(submit)).await;
        assert_eq!(payers.map(|budget| budget.cpu_used()), [COST, 2 * COST]);
    }

    #[tokio::test(start_paused = true)]
    async fn receipts_of_one_device_and_kind_merge_unless_they_may_be_refused() {
        let (recorder, router) = setup();
        let commands = [
            confirm(1, 4, true, &[(2, 2)]),
            confirm(1, 20, false, &[]),
            confirm(1, 999, false, &[]),
            confirm(1, 7, true, &[(1, 6)]),
            confirm(1, 10, false, &[]),
            confirm(1, 9, true, &[]),
        ];
        let results = join_all(commands.map(|it| router.submit_receipt(receipt(0, it)))).await;
        let accepted = results.iter().map(|it| matches!(it, Ok(Outcome::Accepted(_))));
        assert_eq!(Vec::from_iter(accepted), [true, true, false, true, true, true]);
        let merged = vec![
            confirm(1, 9, true, &[(2, 2), (5, 6)]),
            confirm(1, 20, false, &[]),
            confirm(1, 999, false, &[]),
        ];
        assert_eq!(*recorder.0.lock(), [merged]);
    }
}
