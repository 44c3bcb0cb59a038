//! The load of `synod bench fanout` in MQTT 3.1.1, at least once (QoS 1): one thread, one publisher, and subscribers who
//! acknowledge what they have read with one write.
//!
//! Law: a message counts when the last subscriber has it, and a subscriber who gets another than the next one ends the run.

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

use super::{Fanout, Figures, MESSAGE_BYTES, READY_WITHIN, WARMUP};

const TOPIC: &str = "group";
/// Read at once, and the largest packet.
const READ_BYTES: usize = 32 << 10;

/// One run, on the connections that `connect` makes.
pub(super) fn measure<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    plan: &Fanout,
    under_way: u16,
    connect: impl AsyncFn() -> io::Result<S>,
) -> Result<Figures, String> {
    let run = async {
        let joined = async {
            let mut members = Vec::new();
            for number in 1..=plan.members {
                members.push(Link::open(connect().await?, number).await?.subscribed().await?);
            }
            io::Result::Ok((Link::open(connect().await?, 0).await?, members))
        };
        let (sender, members) = timeout_at(Instant::now() + READY_WITHIN, joined).await??;
        let (from, time) = (Instant::now() + WARMUP, Duration::from_secs(plan.seconds));
        let arrivals = Mutex::new(Arrivals::new(plan.members, from));
        let shared = Arc::new(Shared { arrivals, room: Notify::new() });
        let mut all = JoinSet::new();
        all.spawn(sender.publish(under_way.into(), Arc::clone(&shared)));
        for member in members {
            all.spawn(member.listen(Arc::clone(&shared)));
        }
        // They go on until then, unless something is wrong.
        if let Ok(Some(ended)) = timeout_at(from + time, all.join_next()).await {
            ended??;
        }
        shared.arrivals.lock().figures(time).ok_or(io::Error::other("nothing came to everybody"))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.and_then(|runtime| runtime.block_on(run)).map_err(|e| format!("mosquitto: {e}"))
}

struct Shared {
    arrivals: Mutex<Arrivals>,
    /// A message is under way no more.
    room: Notify,
}

/// Who has which message. They are numbered from 0, and each member gets them in order.
struct Arrivals {
    members: u16,
    /// What is with everybody sooner is not counted.
    from: Instant,
    /// Messages that everybody has.
    arrived: usize,
    /// Of the others, when they were sent and how many members lack them.
    under_way: VecDeque<(Instant, u16)>,
    /// How long each took that is counted.
    took: Vec<Duration>,
}

impl Arrivals {
    fn new(members: u16, from: Instant) -> Self {
        Self { members, from, arrived: 0, under_way: VecDeque::new(), took: Vec::new() }
    }

    /// The number of one more message, unless so many are under way.
    fn send(&mut self, most: usize) -> Option<usize> {
        let waiting = self.under_way.len();
        (waiting < most).then(|| {
            self.under_way.push_back((Instant::now(), self.members));
            self.arrived + waiting
        })
    }

    /// One more member has this message. Whether that was the last.
    fn arrive(&mut self, number: usize) -> bool {
        let (sent, lacking) = &mut self.under_way[number - self.arrived];
        *lacking -= 1;
        if *lacking > 0 {
            return false;
        }
        let now = Instant::now();
        self.took.extend((now >= self.from).then_some(now - *sent));
        self.under_way.pop_front();
        self.arrived += 1;
        true
    }

    fn figures(&mut self, time: Duration) -> Option<Figures> {
        self.took.sort_unstable();
        let last_member_ms = self.took.get(self.took.len() / 2)?.as_secs_f64() * 1000.0;
        let deliveries = self.took.len() as f64 * f64::from(self.members);
        Some(Figures { deliveries_per_s: deliveries / time.as_secs_f64(), last_member_ms })
    }
}

/// A connection to the broker.
struct Link<S> {
    stream: S,
    heard: BytesMut,
    to_say: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Link<S> {
    async fn open(stream: S, number: u16) -> io::Result<Self> {
        let mut link = Self { stream, heard: BytesMut::new(), to_say: BytesMut::new() };
        // It never pings.
        let hello = Connect { keep_alive: u16::MAX, ..Connect::new(format!("member-{number}")) };
        hello.write(&mut link.to_say).map_err(wrong)?;
        match link.ask().await? {
            Packet::ConnAck(answer) if answer.code == v4::ConnectReturnCode::Success => Ok(link),
            other => Err(wrong(other)),
        }
    }

    async fn subscribed(mut self) -> io::Result<Self> {
        let wish = Subscribe { pkid: 1, ..Subscribe::new(TOPIC, QoS::AtLeastOnce) };
        wish.write(&mut self.to_say).map_err(wrong)?;
        match self.ask().await? {
            Packet::SubAck(_) => Ok(self),
            other => Err(wrong(other)),
        }
    }

    /// Without end.
    async fn publish(mut self, under_way: usize, shared: Arc<Shared>) -> io::Result<()> {
        let mut packet_ids = (1..=u16::MAX).cycle();
        loop {
            let numbers = std::iter::from_fn(|| shared.arrivals.lock().send(under_way));
            for (number, pkid) in numbers.zip(&mut packet_ids) {
                let mut text = number.to_le_bytes().to_vec();
                text.resize(MESSAGE_BYTES, b'-');
                let message = Publish { pkid, ..Publish::new(TOPIC, QoS::AtLeastOnce, text) };
                message.write(&mut self.to_say).map_err(wrong)?;
            }
            self.say().await?;
            tokio::select! {
                () = shared.room.notified() => {}
                acknowledgements = self.hear() => acknowledgements.map(|()| self.heard.clear())?,
            }
        }
    }

    /// Without end.
    async fn listen(mut self, shared: Arc<Shared>) -> io::Result<()> {
        for number in 0_usize.. {
            match self.ask().await? {
                Packet::Publish(message) if message.payload.starts_with(&number.to_le_bytes()) => {
                    PubAck::new(message.pkid).write(&mut self.to_say).map_err(wrong)?;
                }
                other => return Err(wrong(other)),
            }
            if shared.arrivals.lock().arrive(number) {
                shared.room.notify_one();
            }
        }
        Ok(())
    }

    /// The next packet. What there is to say is said before it is waited for.
    async fn ask(&mut self) -> io::Result<Packet> {
        loop {
            match v4::read(&mut self.heard, READ_BYTES) {
                Err(Error::InsufficientBytes(_)) => self.say().await?,
                packet => return packet.map_err(wrong),
            }
            self.hear().await?;
        }
    }

    async fn say(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.to_say).await?;
        self.stream.flush().await
    }

    async fn hear(&mut self) -> io::Result<()> {
        self.heard.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.heard).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

fn wrong(what: impl Debug) -> io::Error {
    io::Error::other(format!("not expected: {what:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_message_makes_room_and_counts_when_the_last_member_has_it() {
        let ms = Duration::from_millis;
        let mut arrivals = Arrivals::new(2, Instant::now() + ms(5));
        assert_eq!([2; 3].map(|most| arrivals.send(most)), [Some(0), Some(1), None]);
        assert_eq!([0, 1, 0].map(|number| arrivals.arrive(number)), [false, false, true]);
        assert_eq!(arrivals.figures(ms(500)), None, "that was the warm-up");
        assert_eq!([2; 2].map(|most| arrivals.send(most)), [Some(2), None]);
        tokio::time::advance(ms(8)).await;
        assert_eq!([2, 1].map(|number| arrivals.arrive(number)), [false, true]);
        let figures = Figures { deliveries_per_s: 4.0, last_member_ms: 8.0 };
        assert_eq!(arrivals.figures(ms(500)), Some(figures));
    }
}
