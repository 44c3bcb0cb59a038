//! The load of `synod bench fanout`, expressed in MQTT 3.1.1 with at-least-once delivery (QoS 1).
//!
//! One thread runs the publisher and all subscribers. A subscriber acknowledges everything it has
//! read with a single write. A message counts once the last subscriber has it, and an out-of-order
//! delivery fails the run.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use mqttbytes::v4::{self, Connect, Packet, PubAck, Publish, Subscribe};
use mqttbytes::{Error, QoS};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::{FanoutArgs, FanoutResult, MESSAGE_BYTES, READY_TIMEOUT, WARMUP};

const TOPIC: &str = "group";
/// The read buffer size, which is also the maximum packet size.
const READ_BYTES: usize = 32 << 10;

/// Measures one run, using `connect` to open each connection.
pub(super) fn measure<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    args: &FanoutArgs,
    in_flight: u16,
    connect: impl AsyncFn() -> io::Result<S>,
) -> Result<FanoutResult, String> {
    let run = async {
        let connect_all = async {
            let mut members = Vec::new();
            for number in 1..=args.members {
                members
                    .push(MqttConnection::open(connect().await?, number).await?.subscribe().await?);
            }
            io::Result::Ok((MqttConnection::open(connect().await?, 0).await?, members))
        };
        let (sender, members) = timeout_at(Instant::now() + READY_TIMEOUT, connect_all).await??;
        let (measure_from, duration) = (Instant::now() + WARMUP, Duration::from_secs(args.seconds));
        let tracker = Mutex::new(DeliveryTracker::new(args.members, measure_from));
        let shared = Arc::new(Shared { tracker, completed: Notify::new() });
        let mut tasks = JoinSet::new();
        tasks.spawn(sender.publish_loop(in_flight.into(), Arc::clone(&shared)));
        for member in members {
            tasks.spawn(member.receive_loop(Arc::clone(&shared)));
        }
        // The tasks run forever, so one that finishes early has failed.
        if let Ok(Some(result)) = timeout_at(measure_from + duration, tasks.join_next()).await {
            result??;
        }
        shared
            .tracker
            .lock()
            .result(duration)
            .ok_or(io::Error::other("no message reached all subscribers"))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.and_then(|runtime| runtime.block_on(run)).map_err(|e| format!("mosquitto: {e}"))
}

struct Shared {
    tracker: Mutex<DeliveryTracker>,
    /// Notified when a message has reached all members.
    completed: Notify,
}

/// Tracks how many members have received each message. Messages are numbered from 0, and each
/// member receives them in order.
struct DeliveryTracker {
    members: u16,
    /// Messages that complete before this time belong to the warm-up.
    measure_from: Instant,
    /// The number of messages that all members have received.
    completed_count: usize,
    /// For each incomplete message, its send time and the number of members that still lack it.
    in_flight: VecDeque<(Instant, u16)>,
    /// The time until the last member received it, for each measured message.
    latencies: Vec<Duration>,
}

impl DeliveryTracker {
    fn new(members: u16, measure_from: Instant) -> Self {
        Self {
            members,
            measure_from,
            completed_count: 0,
            in_flight: VecDeque::new(),
            latencies: Vec::new(),
        }
    }

    /// Returns the next message number, or `None` if `max_in_flight` messages are in flight.
    fn try_send(&mut self, max_in_flight: usize) -> Option<usize> {
        let pending = self.in_flight.len();
        (pending < max_in_flight).then(|| {
            self.in_flight.push_back((Instant::now(), self.members));
            self.completed_count + pending
        })
    }

    /// Records that one more member received the message. Returns whether all members now have it.
    fn record_delivery(&mut self, number: usize) -> bool {
        let (sent, remaining) = &mut self.in_flight[number - self.completed_count];
        *remaining -= 1;
        if *remaining > 0 {
            return false;
        }
        let now = Instant::now();
        self.latencies.extend((now >= self.measure_from).then_some(now - *sent));
        self.in_flight.pop_front();
        self.completed_count += 1;
        true
    }

    fn result(&mut self, duration: Duration) -> Option<FanoutResult> {
        self.latencies.sort_unstable();
        let last_member_ms = self.latencies.get(self.latencies.len() / 2)?.as_secs_f64() * 1000.0;
        let deliveries = self.latencies.len() as f64 * f64::from(self.members);
        Some(FanoutResult { deliveries_per_s: deliveries / duration.as_secs_f64(), last_member_ms })
    }
}

/// A connection to the broker.
struct MqttConnection<S> {
    stream: S,
    read_buf: BytesMut,
    write_buf: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    async fn open(stream: S, number: u16) -> io::Result<Self> {
        let mut conn = Self { stream, read_buf: BytesMut::new(), write_buf: BytesMut::new() };
        // This client sends no pings, so use the longest keep-alive.
        let connect = Connect { keep_alive: u16::MAX, ..Connect::new(format!("member-{number}")) };
        connect.write(&mut conn.write_buf).map_err(unexpected)?;
        match conn.next_packet().await? {
            Packet::ConnAck(ack) if ack.code == v4::ConnectReturnCode::Success => Ok(conn),
            other => Err(unexpected(other)),
        }
    }

    async fn subscribe(mut self) -> io::Result<Self> {
        let subscribe = Subscribe { pkid: 1, ..Subscribe::new(TOPIC, QoS::AtLeastOnce) };
        subscribe.write(&mut self.write_buf).map_err(unexpected)?;
        match self.next_packet().await? {
            Packet::SubAck(_) => Ok(self),
            other => Err(unexpected(other)),
        }
    }

    /// Publishes until an error occurs, keeping `in_flight` messages in flight.
    async fn publish_loop(mut self, in_flight: usize, shared: Arc<Shared>) -> io::Result<()> {
        let mut packet_ids = (1..=u16::MAX).cycle();
        loop {
            let numbers = std::iter::from_fn(|| shared.tracker.lock().try_send(in_flight));
            for (number, pkid) in numbers.zip(&mut packet_ids) {
                let mut text = number.to_le_bytes().to_vec();
                text.resize(MESSAGE_BYTES, b'-');
                let message = Publish { pkid, ..Publish::new(TOPIC, QoS::AtLeastOnce, text) };
                message.write(&mut self.write_buf).map_err(unexpected)?;
            }
            self.flush().await?;
            tokio::select! {
                () = shared.completed.notified() => {}
                acknowledgements = self.fill_read_buf() => acknowledgements.map(|()| self.read_buf.clear())?,
            }
        }
    }

    /// Receives and acknowledges messages until an error occurs.
    async fn receive_loop(mut self, shared: Arc<Shared>) -> io::Result<()> {
        for number in 0_usize.. {
            match self.next_packet().await? {
                Packet::Publish(message) if message.payload.starts_with(&number.to_le_bytes()) => {
                    PubAck::new(message.pkid).write(&mut self.write_buf).map_err(unexpected)?;
                }
                other => return Err(unexpected(other)),
            }
            if shared.tracker.lock().record_delivery(number) {
                shared.completed.notify_one();
            }
        }
        Ok(())
    }

    /// Returns the next packet. Flushes pending writes before waiting for more input.
    async fn next_packet(&mut self) -> io::Result<Packet> {
        loop {
            match v4::read(&mut self.read_buf, READ_BYTES) {
                Err(Error::InsufficientBytes(_)) => self.flush().await?,
                packet => return packet.map_err(unexpected),
            }
            self.fill_read_buf().await?;
        }
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.write_buf).await?;
        self.stream.flush().await
    }

    async fn fill_read_buf(&mut self) -> io::Result<()> {
        self.read_buf.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.read_buf).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

fn unexpected(what: impl Debug) -> io::Error {
    io::Error::other(format!("unexpected MQTT packet or error: {what:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn message_completes_when_last_member_receives_it() {
        let ms = Duration::from_millis;
        let mut tracker = DeliveryTracker::new(2, Instant::now() + ms(5));
        assert_eq!(
            [2; 3].map(|max_in_flight| tracker.try_send(max_in_flight)),
            [Some(0), Some(1), None]
        );
        assert_eq!([0, 1, 0].map(|number| tracker.record_delivery(number)), [false, false, true]);
        assert_eq!(tracker.result(ms(500)), None, "the warm-up should not be measured");
        assert_eq!([2; 2].map(|max_in_flight| tracker.try_send(max_in_flight)), [Some(2), None]);
        tokio::time::advance(ms(8)).await;
        assert_eq!([2, 1].map(|number| tracker.record_delivery(number)), [false, true]);
        let result = FanoutResult { deliveries_per_s: 4.0, last_member_ms: 8.0 };
        assert_eq!(tracker.result(ms(500)), Some(result));
    }
}
