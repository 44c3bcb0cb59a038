//! `synod bench channel`: one owner posts to a channel with many connected members.
//!
//! It measures how long a post takes to reach half of the members and all of them, and the nodes'
//! memory per connection.
//!
//! Posts are sent one at a time, with `POST /v1/messages`. Each member has a task that only checks
//! the seq of each post and records its arrival time. The task that sends the posts is woken only
//! once per post.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use common::exit::{CommandResult, Exit, Failure};
use common::outln;
use futures::{StreamExt as _, future::try_join_all};
use proto::frames::server_frame::Frame;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use transport::{FramedConnection, http};

use super::{
    accounts::{Account, Provisioner},
    connect::settled_memory,
    driver::{self, WorkerState},
    stats::{LatencyHistogram, count_to_f64},
    target::TargetCluster,
    wire::RunClock,
};
use crate::args::BenchChannelArgs;

/// Connections that are opened concurrently.
const DIAL_CONCURRENCY: usize = 16;
/// Open files that the benchmark needs besides one per member.
const FILES_RESERVE: u64 = 256;
/// How long a connection may wait for the channel's head (its latest seq). The node sends the head
/// to a new member only once the user's shard has learned of the membership.
const HEAD_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for a post to arrive. A member that has not received the post by then counts as
/// having missed it.
const POST_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the benchmark and prints the result.
pub(crate) async fn channel(args: BenchChannelArgs) -> CommandResult {
    let connected = args.connected.unwrap_or(args.members);
    if connected > args.members {
        return Err(Failure::usage("--connected must not exceed --members"));
    }
    reserve_open_files(u64::from(connected) + FILES_RESERVE)?;
    let target = TargetCluster::discover(&args.client, &args.operations).await?;
    let tls = target.config.tls().map_err(Failure::usage)?;
    let provisioner = Provisioner::new(http::Client::new(tls), &target);
    let members = args.members as usize;
    eprintln!("creating {} accounts on {} nodes", members + 1, target.config.nodes.len());
    let accounts = provisioner.create_many_users(members + 1, connected as usize + 1).await?;
    let result = Box::pin(measure(&args, &target, &provisioner, &accounts)).await;
    provisioner.log_out_all(&accounts).await;
    let result = result?;
    if args.json {
        outln!("{}", result.to_json(&args, &target));
    } else {
        result.print(&args);
    }
    Ok(Exit::Ok)
}

/// Raises this process's soft limit of open files to `needed`, if it is lower.
fn reserve_open_files(needed: u64) -> Result<(), Failure> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_none_or(|current| current >= needed) {
        return Ok(());
    }
    setrlimit(Resource::Nofile, Rlimit { current: Some(needed), maximum }).map_err(|error| {
        Failure::usage(format!(
            "cannot open {needed} files: {error}; raise `ulimit -Hn` or lower --connected"
        ))
    })
}

struct ChannelResult {
    connected: u32,
    /// For each post, the time from the send until half of the connected members had it.
    median_member: LatencyHistogram,
    /// For each post, the time from the send until all connected members had it.
    last_member: LatencyHistogram,
    /// The resident memory of all nodes in bytes, before the first connection and after the last
    /// post.
    memory: Option<(f64, f64)>,
}

/// Runs the benchmark. The first of `accounts` owns the channel, and the others connect as its
/// members.
async fn measure(
    args: &BenchChannelArgs,
    target: &TargetCluster,
    provisioner: &Provisioner<'_>,
    accounts: &[Account],
) -> Result<ChannelResult, Failure> {
    let (owner, members) = accounts.split_first().expect("the owner is logged in");
    eprintln!("adding {} members", args.members);
    let channel = provisioner.create_channel(owner, args.members as usize).await?;
    let memory_before = total_memory(args, target).await?;
    eprintln!("connecting {} members", members.len());
    let arrivals = Arc::new(PostArrivals::new(members.len()));
    // Keep the reader tasks until the end of this function, because dropping them closes their
    // connections.
    let _readers = connect_members(target, members, &arrivals).await?;
    eprintln!("sending {} posts", args.posts);
    let mut median_member = LatencyHistogram::new();
    let mut last_member = LatencyHistogram::new();
    let clock = RunClock::new();
    let token = Some(owner.token.as_str());
    for number in 1..=u64::from(args.posts) {
        sleep(args.pause).await;
        let sent_at = Instant::now();
        let body = json!({
            "groupId": channel,
            "messageId": clock.message_id(number),
            "messageText": clock.stamped_text(sent_at, args.size as usize),
        });
        provisioner.call(http::Method::POST, owner.node, "/v1/messages", token, &body).await?;
        let times = arrivals.wait_for_all().await?;
        median_member.record(times[(times.len() - 1) / 2] - sent_at);
        last_member.record(times[times.len() - 1] - sent_at);
    }
    let memory = memory_before.zip(total_memory(args, target).await?);
    // Fail if a member has lost its connection since the last post, because the memory reading
    // would then be too low.
    arrivals.check()?;
    let connected = args.connected.unwrap_or(args.members);
    Ok(ChannelResult { connected, median_member, last_member, memory })
}

/// Returns the settled resident memory of all nodes in bytes, or `None` if it is not measured.
async fn total_memory(
    args: &BenchChannelArgs,
    target: &TargetCluster,
) -> Result<Option<f64>, Failure> {
    if args.no_memory || target.operations.len() < target.config.nodes.len() {
        return Ok(None);
    }
    eprintln!("waiting for the nodes' memory usage to settle");
    let per_node = try_join_all(target.operations.iter().map(settled_memory)).await?;
    Ok(Some(per_node.iter().sum()))
}

/// Connects every member, and returns the tasks that read their connections.
async fn connect_members(
    target: &TargetCluster,
    members: &[Account],
    arrivals: &Arc<PostArrivals>,
) -> Result<JoinSet<()>, Failure> {
    let state = WorkerState::new(&target.config);
    let dials = members.iter().map(|member| connect_member(&state, member));
    let mut dials = futures::stream::iter(dials).buffer_unordered(DIAL_CONCURRENCY);
    let mut readers = JoinSet::new();
    while let Some(conn) = dials.next().await {
        let mut conn = conn?;
        let arrivals = Arc::clone(arrivals);
        readers.spawn(async move {
            let failure = read_posts(&mut conn, &arrivals).await;
            arrivals.fail(failure);
        });
    }
    Ok(readers)
}

/// Connects a member and waits until the node sends the channel's head (its latest seq). From then
/// on, the node sends every new post to this connection.
async fn connect_member(
    state: &WorkerState,
    member: &Account,
) -> Result<FramedConnection, Failure> {
    let connecting = Box::pin(driver::connect(state, member, member.node));
    let mut conn = connecting.await.map_err(Failure::unavailable)?;
    let no_head =
        |_| Failure::unavailable(format!("{} did not get the channel's head", member.user));
    loop {
        match timeout(HEAD_TIMEOUT, driver::read_frame(&mut conn)).await.map_err(no_head)?? {
            Some(Frame::ChannelHeads(frame)) if !frame.heads.is_empty() => return Ok(conn),
            _ => {}
        }
    }
}

/// Records the arrival time of each post, until the member misses a post or loses its connection.
/// Returns a description of that failure.
async fn read_posts(conn: &mut FramedConnection, arrivals: &PostArrivals) -> String {
    let mut last_seq = 0;
    loop {
        match driver::read_frame(conn).await {
            Ok(Some(Frame::Deliver(deliver))) => {
                for message in &deliver.messages {
                    if message.seq != last_seq + 1 {
                        return format!("a member got post {} after post {last_seq}", message.seq);
                    }
                    last_seq = message.seq;
                    arrivals.record(Instant::now());
                }
            }
            Ok(Some(Frame::ChannelHeads(frame)))
                if frame.heads.iter().any(|head| head.last_seq > last_seq) =>
            {
                return format!("a node skipped post {} for a member", last_seq + 1);
            }
            Ok(_) => {}
            Err(failure) => return format!("a member lost its connection: {failure}"),
        }
    }
}

/// When each connected member received the post that is in flight.
struct PostArrivals {
    members: usize,
    state: Mutex<ArrivalState>,
    /// Notified when all members have the post, or one has failed.
    finished: Notify,
}

#[derive(Default)]
struct ArrivalState {
    times: Vec<Instant>,
    /// A description of the first failure of any member.
    failure: Option<String>,
}

impl PostArrivals {
    fn new(members: usize) -> PostArrivals {
        PostArrivals { members, state: Mutex::default(), finished: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, ArrivalState> {
        self.state.lock().expect("lock is not poisoned")
    }

    fn record(&self, at: Instant) {
        let mut state = self.state();
        state.times.push(at);
        if state.times.len() == self.members {
            self.finished.notify_one();
        }
    }

    fn fail(&self, reason: String) {
        self.state().failure.get_or_insert(reason);
        self.finished.notify_one();
    }

    /// Fails if a member has missed a post or lost its connection.
    fn check(&self) -> Result<(), Failure> {
        let failure = self.state().failure.clone();
        failure.map_or(Ok(()), |reason| Err(Failure::new(Exit::VerificationFailed, reason)))
    }

    /// Waits until every member has the post, and returns the arrival times in ascending order.
    async fn wait_for_all(&self) -> Result<Vec<Instant>, Failure> {
        // A timeout needs no handling here: the check below then finds too few arrivals.
        let _ = timeout(POST_TIMEOUT, self.finished.notified()).await;
        self.check()?;
        let mut times = std::mem::take(&mut self.state().times);
        if times.len() != self.members {
            let arrived = times.len();
            let members = self.members;
            let reason =
                format!("a post reached {arrived} of {members} members in {POST_TIMEOUT:?}");
            return Err(Failure::new(Exit::VerificationFailed, reason));
        }
        times.sort_unstable();
        Ok(times)
    }
}

impl ChannelResult {
    fn memory_per_connection(&self) -> Option<f64> {
        let (before, after) = self.memory?;
        Some((after - before) / count_to_f64(u64::from(self.connected)))
    }

    fn to_json(&self, args: &BenchChannelArgs, target: &TargetCluster) -> Value {
        let memory = self.memory.map(|(before, after)| json!({ "before": before, "after": after }));
        json!({
            "schema": "synod/bench/v1",
            "kind": "channel",
            "transport": args.client.transport.unwrap_or_default().name(),
            "nodes": target.config.nodes.len(),
            "members": args.members,
            "connected": self.connected,
            "posts": args.posts,
            "size": args.size,
            "median_member_ms": self.median_member.to_json(),
            "last_member_ms": self.last_member.to_json(),
            "server_memory_bytes": memory,
            "memory_bytes_per_connection": self.memory_per_connection(),
        })
    }

    fn print(&self, args: &BenchChannelArgs) {
        outln!("{} posts to {} members, {} connected", args.posts, args.members, self.connected);
        outln!("median member {}", self.median_member.summary());
        outln!("last member   {}", self.last_member.summary());
        if let Some(bytes) = self.memory_per_connection() {
            outln!("memory        {:.1} KiB per connection", bytes / 1024.0);
        } else if !args.no_memory {
            outln!("memory        unknown: pass every node's operations port with --operations");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proto::frame::{ServerFrame, encode_server_frame};
    use proto::frames::{Deliver, Message};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn post_that_misses_a_member_fails_the_run() {
        let arrivals = PostArrivals::new(2);
        let now = Instant::now();
        let later = now + Duration::from_millis(5);
        arrivals.record(later);
        arrivals.record(now);
        assert_eq!(arrivals.wait_for_all().await, Ok(vec![now, later]));
        arrivals.record(later);
        let failure = arrivals.wait_for_all().await.expect_err("one member is missing");
        assert_eq!(failure.exit, Exit::VerificationFailed);
    }

    #[tokio::test]
    async fn member_reports_a_skipped_post() {
        let (mut node, mut conn) = transport::memory_connection();
        let messages = [1, 3].map(|seq| Message { seq, ..Message::default() }).into();
        let deliver = ServerFrame::Deliver(Deliver { messages, catching_up: false });
        let mut frames = VecDeque::from([encode_server_frame(deliver)]);
        node.writer.send(&mut frames).await.expect("the connection is open");
        let failure = read_posts(&mut conn, &PostArrivals::new(1)).await;
        assert_eq!(failure, "a member got post 3 after post 1");
    }
}
