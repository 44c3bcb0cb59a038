//! The half of a session that gives: messages in the order of their sequence, and what became of own ones.

use std::collections::BTreeSet;
use std::sync::Arc;

use chat::{ConversationId, DeviceId, Floors, Message, Seq, UserId};

use super::Session;
use crate::fanout::{Hint, Lag, Moved};
use crate::history::Stretches;
use crate::session::deliveries::{Batch, Pile, Position, Step};
use crate::session::sends::Sends;
use crate::session::words::{Action, Marks, News, Say};

/// Conversations that a link does not know yet, and in which others got further meanwhile. With more, it looks at all.
const EARLY_MAX: usize = 256;

/// What the client is sent.
impl Session {
    /// Where the device stands in all conversations of its user. With `fresh` slots the local replica has caught up.
    pub(crate) fn handle_opened(
        &mut self,
        positions: Vec<(ConversationId, Position)>,
        fresh: &BTreeSet<u16>,
    ) {
        self.handle_fresh(fresh);
        for conversation in self.deliveries.open(positions) {
            self.actions.push_back(Action::Refresh(conversation));
        }
        self.tell_caught_up();
    }

    /// Messages are said with how far they have got, as the JSON face does.
    pub(crate) fn say_with_status(&mut self) {
        self.with_status = true;
    }

    /// The link began with what an earlier one was given: it is told of the others' conversations as they have news.
    pub(crate) fn handle_resumed(&mut self) {
        self.resumed = true;
    }

    /// The link was to begin with what an earlier one was given, and began anew after all.
    pub(crate) fn handle_reset(&mut self) {
        if self.who().is_some() {
            self.say(Say::Resume { token: String::new(), reset: true });
        }
    }

    /// Something newer for the next link.
    pub(crate) fn handle_bookmark(&mut self, token: String) {
        if self.who().is_some() {
            self.say(Say::Resume { token, reset: false });
        }
    }

    /// The conversations of which the next link of this device would be sent something, whatever is known at this
    /// moment; `None` while that cannot be said.
    pub(crate) fn owed(&self) -> Option<BTreeSet<ConversationId>> {
        let mut owed = self.deliveries.owed()?;
        for action in &self.actions {
            match action {
                Action::Open => return None,
                Action::Refresh(conversation) | Action::Floors(conversation) => {
                    owed.insert(*conversation);
                }
                _ => {}
            }
        }
        owed.extend(self.early.keys().copied().chain(self.freshness.held()));
        Some(owed)
    }

    /// Whether there is news of own messages that was not said yet.
    pub(crate) fn holds_status(&self) -> bool {
        let is_status =
            |action: &Action| matches!(action, Action::Floors(_) | Action::Say(Say::Status(_)));
        !self.early.is_empty()
            || self.freshness.held().next().is_some()
            || self.actions.iter().any(is_status)
    }

    /// The last message of a conversation, as far as this link knows.
    pub(crate) fn last(&self, conversation: ConversationId) -> Seq {
        self.deliveries.known(conversation)
    }

    /// Whether the hint of an own message that has its answer is still to come and would say nothing new: it may be left out.
    pub(crate) fn foresees(&mut self, conversation: ConversationId, seq: Seq) -> bool {
        self.deliveries.foresees(conversation, seq)
    }

    /// Where the device stands in one conversation; `None`: the user has no part in it.
    pub(crate) fn handle_position(
        &mut self,
        conversation: ConversationId,
        position: Option<Position>,
    ) {
        if position.is_none() {
            self.tell_left(conversation);
        }
        self.deliveries.position(conversation, position);
        self.tell_early(conversation);
        self.tell_caught_up();
    }

    /// Something happened in one of the user's conversations.
    pub(crate) fn handle_hint(&mut self, hint: Hint) {
        let Some(who) = self.who() else { return };
        let step = match &hint {
            Hint::Message(delivery) => {
                let message = delivery.message();
                let (id, seq) = (message.conversation, message.seq);
                let mine = is_own(&self.sends, who.device, message);
                // Since an own message was stored, the client may have been told more of it elsewhere.
                if self.with_status && !mine && message.sender == who.user {
                    self.deliveries.announce(id, seq)
                } else {
                    self.deliveries.offer(id, seq, mine)
                }
            }
            Hint::Moved(moved) if moved.user == who.user => {
                let elsewhere = moved.read_on.filter(|(device, _)| *device != who.device);
                if let Some((_, seq)) = elsewhere {
                    self.say(Say::ReadElsewhere { conversation: moved.conversation, seq });
                }
                return;
            }
            Hint::Moved(moved) => {
                let user = who.user.clone();
                return self.moved(&user, moved);
            }
            Hint::Change(change) => self.deliveries.offer_change(change),
            Hint::Changed(conversation) => self.deliveries.changed(*conversation),
            // Who is writing is for `handle_typing`, which knows the time.
            Hint::Typing(_) => Step::Nothing,
            Hint::Removed(conversation) => {
                // Also where this link does not know the conversation: its client may.
                if !self.deliveries.has_left(*conversation) {
                    self.say(Say::Left(*conversation));
                }
                self.deliveries.drop_track(*conversation);
                // Before the positions are known it may still come back with them.
                let step = self.deliveries.changed(*conversation);
                self.tell_caught_up();
                step
            }
        };
        match (step, hint) {
            (Step::Deliver, Hint::Message(delivery)) => self.say(Say::Live(delivery)),
            (Step::Deliver, Hint::Change(change)) => self.say(Say::Changes(vec![change])),
            (Step::Refresh, hint) => {
                let conversation =
                    hint.conversation().expect("only a conversation is looked at again");
                self.actions.push_back(Action::Refresh(conversation));
            }
            (Step::Deliver | Step::Nothing, _) => {}
        }
    }

    /// Hints were lost: the log is asked instead.
    pub(crate) fn handle_lag(&mut self, lag: Lag) {
        if self.who().is_none() {
            return;
        }
        match lag {
            Lag::All => self.actions.push_back(Action::Open),
            Lag::Some(conversations) => {
                for conversation in conversations {
                    self.actions.push_back(Action::Refresh(conversation));
                    self.actions.push_back(Action::Floors(conversation));
                }
            }
        }
    }

    /// What [`Action::Read`] found; `None`: the user may not read there any more.
    pub(crate) fn handle_page(&mut self, conversation: ConversationId, page: Option<Pile>) {
        let Some(who) = self.who().cloned() else { return };
        if page.is_none() {
            self.tell_left(conversation);
        }
        let (sends, own_until) = (&self.sends, self.deliveries.own_until(conversation));
        let is_mine = |message: &Message| {
            let was_said = message.device == who.device && message.seq <= own_until;
            was_said || is_own(sends, who.device, message)
        };
        // Another node may have told the client more of an own message than is known here.
        let may_lag = self.with_status && !self.freshness.is_fresh(conversation);
        let must_wait = |message: &Message| may_lag && message.sender == who.user;
        if let Some(batch) = self.deliveries.page(conversation, page, is_mine, must_wait) {
            let Batch { kind, messages, overlays, catching_up } = batch;
            self.say(Say::Stored { kind, messages, overlays, catching_up });
        }
        if self.deliveries.is_stopped(conversation) {
            self.wait_until_fresh(conversation);
        }
        self.tell_caught_up();
    }

    /// The user has no part in a conversation any more. Whoever was sent something of it is told so.
    pub(super) fn tell_left(&mut self, conversation: ConversationId) {
        if self.deliveries.kind(conversation).is_some() {
            self.say(Say::Left(conversation));
        }
    }

    /// The local replica has caught up with these slots since the link began: what waited for that is looked at.
    pub(crate) fn handle_fresh(&mut self, slots: &BTreeSet<u16>) {
        for conversation in self.freshness.caught_up(slots) {
            self.deliveries.go_on(conversation);
            if self.freshness.holds(conversation) {
                self.want_floors(conversation);
            }
        }
    }

    /// Asks how far everybody is in a conversation, so that the client is told.
    pub(crate) fn want_floors(&mut self, conversation: ConversationId) {
        self.actions.push_back(Action::Floors(conversation));
    }

    /// How far everybody is, read rather than hinted.
    pub(crate) fn handle_floors(&mut self, conversation: ConversationId, floors: &Floors) {
        let Some(user) = self.who().map(|who| who.user.clone()) else { return };
        let floors = Marks { delivered: floors.delivered(&user), read: floors.read(&user) };
        if self.may_tell(conversation, &Stretches::default()) {
            let touched = self.freshness.release(conversation);
            self.tell_status(conversation, floors, touched);
            self.deliveries.note_floors(conversation);
        }
    }

    /// Others got so much of a conversation, and no hint told this link of it.
    pub(crate) fn handle_missed(&mut self, id: ConversationId, touched: &Stretches) {
        if self.deliveries.has_floors(id) {
            // How far they are now, beside how far this link was told, says what is news.
            self.want_floors(id);
        } else if self.deliveries.kind(id).is_none() {
            self.moved_early(id, touched);
        } else if self.may_tell(id, touched) {
            // What hints said meanwhile is part of it.
            let mut all = self.early.remove(&id).unwrap_or_default();
            all.add_all(&self.freshness.release(id));
            all.add_all(touched);
            self.tell_status(id, Marks::default(), all);
        }
    }

    /// It is not known since when the client has to be told: how these messages stand is told, whether it is news or not.
    pub(crate) fn handle_recalled(&mut self, id: ConversationId, newest: Stretches) {
        if self.deliveries.kind(id).is_some() && self.may_tell(id, &newest) {
            self.tell_status(id, Marks::default(), newest);
        }
    }

    /// Somebody else than `user`, whose link this is, got further.
    fn moved(&mut self, user: &UserId, moved: &Moved) {
        let id = moved.conversation;
        let floors =
            Marks { delivered: moved.floors.delivered(user), read: moved.floors.read(user) };
        let touched = moved.touched(user);
        if self.deliveries.kind(id).is_none() {
            self.moved_early(id, &touched);
        } else if self.deliveries.has_floors(id) {
            self.tell_status(id, floors, touched);
        } else {
            self.tell_as_read(id, &touched);
        }
    }

    /// The first hint of a conversation may have waited since before the node was fresh: how far everybody is, is read, and
    /// what the hint says is told with that.
    fn tell_as_read(&mut self, id: ConversationId, touched: &Stretches) {
        if self.may_tell(id, touched) && self.freshness.hold(id, touched) {
            self.want_floors(id);
        }
    }

    /// Whether a status may be told. On a node that may lag it may not; what there is to tell is told once that is past.
    fn may_tell(&mut self, id: ConversationId, touched: &Stretches) -> bool {
        if self.freshness.is_fresh(id) {
            return true;
        }
        self.freshness.hold(id, touched);
        self.wait_until_fresh(id);
        false
    }

    fn wait_until_fresh(&mut self, id: ConversationId) {
        if self.freshness.wait(id) {
            self.actions.push_back(Action::Freshen(id.slot()));
        }
    }

    /// Somebody got further where this link has not looked yet: in the moment in which it begins, an own message may
    /// already be read, and nobody says so twice.
    fn moved_early(&mut self, id: ConversationId, touched: &Stretches) {
        if self.early.len() == EARLY_MAX && !self.early.contains_key(&id) {
            self.early.clear();
            return self.actions.push_back(Action::Open);
        }
        self.early.entry(id).or_default().add_all(touched);
        if self.deliveries.changed(id) == Step::Refresh {
            self.actions.push_back(Action::Refresh(id));
        }
    }

    /// Tells of progress that came before the conversation was known here.
    fn tell_early(&mut self, id: ConversationId) {
        let Some(touched) = self.early.remove(&id) else { return };
        if self.who().is_some() && self.deliveries.kind(id).is_some() {
            self.tell_as_read(id, &touched);
        }
    }

    /// Tells what became of own messages if it is news: others got those of `touched`, or all have got further than this
    /// link was told. Where it was told nothing yet, only the former is known to be news.
    pub(super) fn tell_status(
        &mut self,
        id: ConversationId,
        floors: Marks,
        mut touched: Stretches,
    ) {
        let known = self.deliveries.has_floors(id);
        let before = self.deliveries.raise_floors(id, floors);
        let now = self.deliveries.floors(id);
        if let Some(before) = before.filter(|_| known) {
            touched.add(before.delivered, now.delivered);
            touched.add(before.read, now.read);
        }
        let floors_moved = before.is_some();
        let (Some(kind), Some(who)) = (self.deliveries.kind(id), self.who()) else { return };
        let is_news = floors_moved || !touched.is_empty();
        if is_news && !planted::bug(planted::Bug::ReceiptUntold) {
            let (user, kind) = (who.user.clone(), Arc::clone(kind));
            let news = News { user, conversation: id, kind, floors: now, floors_moved, touched };
            self.say(Say::Status(news));
        }
    }

    fn tell_caught_up(&mut self) {
        if self.who().is_some() && self.deliveries.take_caught_up() {
            self.say(Say::CaughtUp);
        }
    }
}

/// Whether this link sent the message and waits for its answer.
fn is_own(sends: &Sends, device: DeviceId, message: &Message) -> bool {
    message.device == device && sends.is_waiting(message.conversation, &message.message_id)
}
