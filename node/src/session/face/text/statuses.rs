//! Own messages whose status reads otherwise, until the client is told: each by an item of its own.
//!
//! One step of somebody may cover a whole history. So what waits here are stretches and not messages. These are read when it
//! is their turn, some in each turn of the link, and in between it hears, answers and writes as ever. What becomes of a
//! message before its turn is told with it, once.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use chat::{Conversation, ConversationId, Seq};
use proto::Addressee;
use proto::spec_json::{Echo, Payload};
use store::StoreError;

use super::{Text, push};
use crate::history::{Direction, Span, Standings, Stretches};
use crate::session::face::Out;
use crate::session::words::News;

/// Messages that are read for this in one turn, whosever they are: all that is in memory of them at a time, and for how long
/// nothing else is done for the link.
pub(super) const READ_PER_TURN: usize = 64;
/// For how many messages a look at a conversation and its members counts.
const LOOK: usize = 8;

/// What is still to be told. Bounded by the number of the user's conversations.
#[derive(Debug, Default)]
pub(super) struct Statuses {
    waiting: BTreeMap<ConversationId, News>,
    /// Whose turn it is: each conversation that waits, once.
    line: VecDeque<ConversationId>,
}

impl Statuses {
    fn add(&mut self, news: News) {
        if news.touched.is_empty() {
            return;
        }
        match self.waiting.entry(news.conversation) {
            Entry::Vacant(place) => {
                self.line.push_back(news.conversation);
                place.insert(news);
            }
            Entry::Occupied(mut waiting) => {
                let waiting = waiting.get_mut();
                waiting.touched.add_all(&news.touched);
                waiting.floors.raise(news.floors);
            }
        }
    }

    fn take(&mut self) -> Option<News> {
        let first = self.line.pop_front()?;
        Some(self.waiting.remove(&first).expect("whoever is in line waits"))
    }
}

impl Text {
    /// Others got further.
    pub(super) fn news(&mut self, news: News) {
        if let Some((_, up_to)) = news.touched.newest() {
            self.answers.moved(news.conversation, up_to);
        }
        self.statuses.add(news);
    }

    pub(in crate::session::face) fn has_statuses(&self) -> bool {
        !self.statuses.line.is_empty()
    }

    /// Tells of as many as there is time for in one turn.
    pub(in crate::session::face) fn tell_statuses(&mut self, out: &mut Out) {
        let mut left = READ_PER_TURN;
        while left > 0
            && let Some(mut news) = self.statuses.take()
        {
            match self.tell_newest(&mut news, left, out) {
                Ok(read) => left = left.saturating_sub(read.max(LOOK)),
                Err(error) => return tracing::error!(%error, "the local replica cannot be read"),
            }
            self.statuses.add(news);
        }
    }

    /// One item for each own message among the newest of those that were touched, at most `limit`, which are then touched no
    /// more. Returns how many messages were read for it.
    fn tell_newest(
        &self,
        news: &mut News,
        limit: usize,
        out: &mut Out,
    ) -> Result<usize, StoreError> {
        let Some((from, to)) = news.touched.newest() else { return Ok(0) };
        let (before, direction) = (Some(to.next()), Direction::NewestFirst);
        let span = Span { after: from, before, limit, direction };
        let messages = self.replica.messages(news.conversation, span)?;
        // A page that is not full is the rest of its stretch.
        let oldest = messages.last().filter(|_| messages.len() == limit);
        news.touched.end_at(oldest.map_or(from, |oldest| Seq(oldest.seq.0 - 1)));
        let own = messages.iter().rev().filter(|message| message.sender == news.user);
        // So it is for all members but one, and a look at the conversation costs each of them a row for each other.
        if oldest.is_none() && own.clone().next().is_none() {
            return Ok(messages.len());
        }
        let conversation = self.replica.conversation(news.conversation)?;
        let visible_from = conversation.as_ref().and_then(|this| own_from(this, news));
        let visible = |seq: Seq| visible_from.is_some_and(|first| first <= seq);
        if !news.touched.newest().is_some_and(|(_, to)| visible(to)) {
            news.touched = Stretches::default();
        }
        let standings = Standings::new(conversation);
        let mut payload = Payload::new(&self.connection_id);
        for message in own.filter(|message| visible(message.seq)) {
            let mut standing = standings.of(message);
            standing.delivered |= message.seq <= news.floors.delivered;
            standing.read |= message.seq <= news.floors.read;
            let reached = standing.delivered || standing.counts.is_some_and(|counts| counts.0 > 0);
            if reached {
                let echo = Echo::of(message, Addressee::of(&news.kind, &message.sender));
                let place = message.canonical_id();
                payload.stored(echo, place, message.order, message.at, standing);
            }
        }
        push(payload, out);
        Ok(messages.len())
    }
}

/// The first message that the user may see; `None`: they have no part in the conversation any more, or never said a word.
fn own_from(this: &Conversation, news: &News) -> Option<Seq> {
    let speaks = this.producers.values().any(|producer| producer.user == news.user);
    this.visible_from(&news.user).filter(|_| speaks)
}
