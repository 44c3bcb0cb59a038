//! Simulates a channel next to the devices' conversations, under the same faults. Its owner and an
//! admin post, other members try to post, and members join, leave and are removed.
//!
//! A channel has no delivery cursors. Instead of the posts that it missed, a connection gets the
//! channel's *head*, which has the latest seq. The history's delivery checks therefore do not
//! apply, and this module checks the following instead:
//! * A connection receives the posts after the latest head, without gaps, until it is sent `Left`.
//! * A member receives no post that was first sent after their removal was acknowledged.
//! * No post of an ordinary member is stored.
//! * In the end, open connections have the last post, or `Left` if their user was removed.

use proto::frame::ServerFrame;
use proto::frames;
use serde_json::json;

use super::World;
use super::script::Outcome;
use crate::network::{MS, SECOND, Time};
use crate::probe::Probe;
use crate::rng::SeededRng;
use crate::run_log::RunLog;

const CHANNEL: &str = "news";
/// After this time, a probe gives up on a connection that receives no frames, or on a request that
/// gets no response.
const SILENCE_TIMEOUT: Time = 5 * SECOND;

/// What a user does in the channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behavior {
    Owner,
    Admin,
    Stays,
    /// The user is removed and added again. A delayed request may change their membership at any
    /// time.
    Rejoins,
    /// Is removed for good.
    IsRemoved,
    /// Leaves for good.
    Leaves,
}

const BEHAVIORS: [Behavior; 6] = {
    use Behavior::{Admin, IsRemoved, Leaves, Owner, Rejoins, Stays};
    [Owner, Admin, Stays, Rejoins, IsRemoved, Leaves]
};

fn user_name(behavior: Behavior) -> String {
    format!("{behavior:?}").to_lowercase()
}

fn member_path(behavior: Behavior) -> String {
    format!("/v1/groups/{CHANNEL}/members/{}", user_name(behavior))
}

struct Participant {
    behavior: Behavior,
    probe: usize,
    reconnect_at: Time,
    /// The seq that the connection must receive next. It is `None` until the connection has
    /// received the channel's head, and again after a `Left` frame.
    next_seq: Option<u64>,
    /// The number of posts that had been sent when the user's final removal was acknowledged.
    removed_after: Option<u64>,
}

pub(super) struct ChannelWorkload {
    rng: SeededRng,
    /// In the order of [`BEHAVIORS`].
    participants: Vec<Participant>,
    /// The number of posts sent so far. A post's message id is its number.
    posts: u64,
    /// The highest seq that was acknowledged.
    last_seq: u64,
    next_post_at: Time,
    next_change_at: Time,
    /// The membership change in flight: the requesting probe and the affected participant.
    change: Option<(usize, usize)>,
    /// Whether the latest request for the user who rejoins was a removal.
    was_removed: bool,
}

impl World {
    /// Signs in the channel's users and creates it.
    pub(super) fn set_up_channel(&mut self) -> Outcome {
        let mut participants = Vec::new();
        for behavior in BEHAVIORS {
            let probe = self.add_probe(&user_name(behavior), 0)?;
            let next_seq = None;
            let removed_after = None;
            participants.push(Participant {
                behavior,
                probe,
                reconnect_at: 0,
                next_seq,
                removed_after,
            });
        }
        let owner = participants[0].probe;
        let members: Vec<String> = BEHAVIORS[1..].iter().copied().map(user_name).collect();
        let body =
            json!({"groupId": CHANNEL, "name": CHANNEL, "kind": "channel", "members": members});
        self.request_until_done(owner, 0, "POST", "/v1/groups", &body.to_string())?;
        let path = member_path(Behavior::Admin);
        let body = json!({"role": "admin"});
        self.request_until_done(owner, 0, "PUT", path.as_str(), &body.to_string())?;
        self.channel = Some(ChannelWorkload {
            rng: SeededRng::new(self.settings.seed, "channel"),
            participants,
            posts: 0,
            last_seq: 0,
            next_post_at: 0,
            next_change_at: self.now + SECOND,
            change: None,
            was_removed: false,
        });
        Ok(())
    }

    /// Checks the frames that have arrived, and performs the actions that are due.
    pub(super) fn drive_channel(&mut self) {
        let Some(channel) = &mut self.channel else { return };
        let now = self.now;
        let nodes = self.servers.len();
        channel.check_frames(&mut self.probes, now, &mut self.run_log);
        channel.reconnect(&mut self.probes, now, nodes, self.workload_active);
        channel.finish_change(&self.probes, now);
        if self.workload_active {
            channel.post(&mut self.probes, now);
            channel.change_member(&mut self.probes, now, nodes);
        }
    }

    /// Checks that every connection has caught up with the channel, and ends the channel workload.
    /// Call it once the run's workload has drained.
    pub(super) fn finish_channel(&mut self) {
        let behind = |world: &Self| world.channel.as_ref().and_then(ChannelWorkload::find_behind);
        if behind(self).is_some() {
            self.run_until(self.now + super::script::TIMEOUT, |world| behind(world).is_none());
        }
        if let Some(description) = behind(self) {
            self.run_log.record_violation(self.now, format!("channel: unseen: {description}"));
        }
        if let Some(channel) = self.channel.take() {
            self.notes.push(format!("the channel has {} acknowledged posts", channel.last_seq));
            channel.participants.iter().for_each(|it| self.probes[it.probe].disconnect());
        }
    }
}

impl ChannelWorkload {
    fn check_frames(&mut self, probes: &mut [Probe], now: Time, run_log: &mut RunLog) {
        for participant in &mut self.participants {
            for frame in std::mem::take(&mut probes[participant.probe].frames) {
                if let Err(violation) = participant.check_frame(&frame, &mut self.last_seq) {
                    let user = user_name(participant.behavior);
                    run_log.record_violation(now, format!("channel: {violation} (user {user})"));
                }
            }
        }
    }

    /// Replaces broken connections. While the workload runs, it also replaces a working connection
    /// now and then.
    fn reconnect(&mut self, probes: &mut [Probe], now: Time, nodes: usize, is_active: bool) {
        for participant in &mut self.participants {
            let probe = &mut probes[participant.probe];
            let silence = now - probe.last_received;
            let is_broken = silence > if probe.is_closed() { 200 * MS } else { SILENCE_TIMEOUT };
            if is_broken || (is_active && now >= participant.reconnect_at) {
                probe.connect(self.rng.index(nodes));
                participant.next_seq = None;
                participant.reconnect_at = now + self.rng.between(SECOND, 20 * SECOND);
            }
        }
    }

    fn post(&mut self, probes: &mut [Probe], now: Time) {
        if now < self.next_post_at {
            return;
        }
        self.next_post_at = now + self.rng.between(MS, 400 * MS);
        self.posts += 1;
        let authors = if self.rng.chance(800) { 2 } else { BEHAVIORS.len() };
        let author = self.participants[self.rng.index(authors)].probe;
        let to = frames::send::To::Group(CHANNEL.to_owned());
        probes[author].send_message(to, &self.posts.to_string());
    }

    fn change_member(&mut self, probes: &mut [Probe], now: Time, nodes: usize) {
        if now < self.next_change_at {
            return;
        }
        let affected = *self.rng.pick(&[3, 3, 3, 4, 5]);
        let Participant { behavior, probe, removed_after, .. } = self.participants[affected];
        if removed_after.is_some() {
            return;
        }
        let by = if behavior == Behavior::Leaves { probe } else { self.participants[0].probe };
        let node = self.rng.index(nodes);
        if behavior == Behavior::Rejoins && self.was_removed {
            let body = json!({"members": [user_name(behavior)]}).to_string();
            probes[by].request(node, "POST", &format!("/v1/groups/{CHANNEL}/members"), &body);
        } else {
            probes[by].request(node, "DELETE", &member_path(behavior), "");
        }
        self.was_removed ^= behavior == Behavior::Rejoins;
        self.change = Some((by, affected));
        self.next_change_at = now + SILENCE_TIMEOUT;
    }

    fn finish_change(&mut self, probes: &[Probe], now: Time) {
        let Some((by, affected)) = self.change else { return };
        let Some(status) = probes[by].status else { return };
        let participant = &mut self.participants[affected];
        if (200..300).contains(&status) && participant.behavior != Behavior::Rejoins {
            participant.removed_after = Some(self.posts);
        }
        self.change = None;
        self.next_change_at = now + self.rng.between(200 * MS, 2 * SECOND);
    }

    /// Describes a connection that is not up to date, if there is one.
    fn find_behind(&self) -> Option<String> {
        let behind = self.participants.iter().find(|it| match it.next_seq {
            _ if it.may_post() => false,
            Some(next) => next <= self.last_seq || it.removed_after.is_some(),
            None => it.behavior == Behavior::Stays,
        })?;
        let user = user_name(behind.behavior);
        let next = behind.next_seq;
        let last = self.last_seq;
        Some(format!("user {user} waits for seq {next:?}, and the last post has seq {last}"))
    }
}

impl Participant {
    fn may_post(&self) -> bool {
        matches!(self.behavior, Behavior::Owner | Behavior::Admin)
    }

    /// Checks a frame of the user's connection. The channel is their only conversation.
    fn check_frame(&mut self, frame: &ServerFrame, last_seq: &mut u64) -> Result<(), String> {
        match frame {
            ServerFrame::ChannelHeads(frame) => {
                self.next_seq = frame.heads.last().map(|head| head.last_seq + 1).or(self.next_seq);
            }
            ServerFrame::Left(_) => self.next_seq = None,
            ServerFrame::Status(_) => return Err("status: a channel has a receipt".to_owned()),
            ServerFrame::Sent(frames::Sent {
                result: Some(frames::sent::Result::Stored(stored)),
                ..
            }) => {
                *last_seq = stored.seq.max(*last_seq);
                if !self.may_post() {
                    return Err("member-posted: an ordinary member's post is stored".to_owned());
                }
            }
            // Check for gaps only if the user cannot post. A connection does not receive its own
            // posts, so an author sees gaps.
            ServerFrame::Deliver(deliver) if !self.may_post() => {
                return deliver.messages.iter().try_for_each(|post| self.check_post(post));
            }
            _ => {}
        }
        Ok(())
    }

    fn check_post(&mut self, post: &frames::Message) -> Result<(), String> {
        let seq = post.seq;
        let number = post.message_id.parse::<u64>().unwrap_or(0);
        let expected = self.next_seq.replace(seq + 1);
        if self.removed_after.is_some_and(|removed_after| number > removed_after) {
            return Err(format!("read-after-removal: a removed member receives seq {seq}"));
        }
        if expected == Some(seq) {
            Ok(())
        } else {
            Err(format!("order: a connection receives seq {seq} instead of {expected:?}"))
        }
    }
}
