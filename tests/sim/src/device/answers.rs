//! What a device makes of what a node says.

use checkers::{Entry, F, Kind};
use proto::frame::ServerFrame;
use proto::frames;

use super::{Around, Confirming, Device, Reading};
use crate::book::id_of;

impl Device {
    pub(super) fn take(&mut self, frame: ServerFrame, around: &mut Around<'_>) {
        let now = around.now;
        let Some(link) = self.link else { return };
        let link_number = self.link_number(link.id);
        match frame {
            ServerFrame::Welcome(_) => {
                if let Some(link) = &mut self.link {
                    link.welcomed = true;
                }
                self.moved = now;
                around.book.saw(now, link.node, F::Connect { d: self.d, link: link_number });
            }
            ServerFrame::Sent(sent) => self.sent(sent, around),
            ServerFrame::Deliver(deliver) => {
                self.moved = now;
                for message in &deliver.messages {
                    self.delivered(message, link_number, around);
                }
            }
            ServerFrame::Status(status) => self.status(&status, around),
            ServerFrame::Confirmed(confirmed) => self.confirmed(confirmed, around),
            ServerFrame::HistoryPage(page) => self.page(page, around),
            ServerFrame::CaughtUp(_) => {
                self.caught_up = true;
                self.moved = now;
                around.book.saw(
                    now,
                    link.node,
                    F::CaughtUp { d: self.d, link: link_number, last: false },
                );
            }
            // The link is about to end; where to next is drawn anyway.
            ServerFrame::Problem(_) | ServerFrame::Pong(_) | ServerFrame::GoAway(_) => {}
            // A device that leaves too soon is one more case.
            ServerFrame::Held(_) => {}
            ServerFrame::Changed(changed) => self.changed(changed, around),
            ServerFrame::Changes(changes) => self.changes(&changes, around),
            // Nobody here types, watches, waits for what was confirmed of changes, comes back by a token, or keeps a list.
            ServerFrame::ChangesConfirmed(_)
            | ServerFrame::Left(_)
            | ServerFrame::Presence(_)
            | ServerFrame::Resume(_)
            | ServerFrame::Nodes(_)
            | ServerFrame::Typing(_) => {}
        }
    }

    fn delivered(&mut self, message: &frames::Message, link: u32, around: &mut Around<'_>) {
        let Some(id) = id_of(&message.conversation) else {
            around.book.broken(around.now, "a message without a conversation");
            return;
        };
        let Entry { seq, from, k, h, chain, .. } = around.book.entry_of_frame(message);
        let c = around.book.conversation(id);
        let node = self.node();
        around.book.saw(
            around.now,
            node,
            F::Deliver { c, d: self.d, link, seq, from, k, h, chain },
        );
        if let Some(sealed) = message.body.as_ref().and_then(|body| body.sealed.as_ref()) {
            around.book.saw(around.now, node, F::Sealed { c, seq, epoch: sealed.epoch });
            self.opened(id, sealed);
        }
        let seen = self.seen.entry(id).or_default();
        seen.upto = seen.upto.max(seq);
    }

    fn status(&mut self, status: &frames::Status, around: &mut Around<'_>) {
        let Some(id) = id_of(&status.conversation) else { return };
        if self.is_second() {
            // What two links are told at two nodes may cross on its way.
            return;
        }
        let (c, d) = (around.book.conversation(id), self.d);
        let node = self.node();
        // A node that is behind tells lower floors than another one did before. They say nothing false, and a client
        // keeps the higher ones; that they fell is counted.
        let told = self.floors.entry(id).or_default();
        around.book.floors_fell += u64::from(status.delivered < told.0 || status.read < told.1);
        *told = (told.0.max(status.delivered), told.1.max(status.read));
        for (seq, read) in [(told.1, true), (told.0, false)] {
            // What is read is delivered: it is told once.
            if seq > 0 && (read || seq > told.1) {
                around.book.saw(around.now, node, F::Status { c, d, seq, delivered: true, read });
            }
        }
    }

    fn confirmed(&mut self, confirmed: frames::Confirmed, around: &mut Around<'_>) {
        if self.confirming.as_ref().is_none_or(|asked| asked.tag != confirmed.tag) {
            return;
        }
        let Some(asked) = self.confirming.take() else { return };
        let (now, what) = (around.now, asked.what);
        if let Some(problem) = confirmed.problem {
            let definite = !problem.unknown;
            let kind = if definite { Kind::Fail } else { Kind::Info };
            let f = self.confirm_op(&what, Some(around.book.recorder().code(&problem.code)));
            around.book.complete(now, asked.open, kind, f);
            if definite && !problem.retryable {
                // Not a member any more, say: it has nothing to confirm.
                let seen = self.seen.entry(what.id).or_default();
                (seen.asked, seen.asked_read) = (seen.upto, seen.upto);
            }
            return;
        }
        around.book.complete(now, asked.open, Kind::Ok, self.confirm_op(&what, None));
        let node = self.node();
        let (delivered, read) = (confirmed.delivered, confirmed.read);
        let f = F::Cursor { c: what.c, d: self.d, delivered, read, last: false };
        around.book.saw_by(now, self.observer(), node, f);
        let seen = self.seen.entry(what.id).or_default();
        seen.asked = seen.asked.max(what.seq);
        if what.read {
            seen.asked_read = seen.asked_read.max(what.seq);
        }
        self.moved = now;
    }

    fn page(&mut self, page: frames::HistoryPage, around: &mut Around<'_>) {
        if self.reading.as_ref().is_none_or(|asked| asked.tag != page.tag) {
            return;
        }
        let Some(asked) = self.reading.take() else { return };
        if let Some(problem) = page.problem {
            let error = Some(around.book.recorder().code(&problem.code));
            let f = self.read_op(&asked.what, Vec::new(), None, error);
            // A local read may be turned away by what is not so any more.
            let local = asked.what.level == checkers::Level::Local;
            let kind = if local { Kind::Info } else { Kind::Fail };
            around.book.complete(around.now, asked.open, kind, f);
            return;
        }
        let Reading { c, level, asked: since, .. } = asked.what;
        if level == checkers::Level::Linearizable {
            around.book.strongly_read(around.now, since, c, &page.messages);
        }
        let entries =
            page.messages.iter().map(|message| around.book.entry_of_frame(message)).collect();
        let f = self.read_op(&asked.what, entries, Some(page.last_seq), None);
        around.book.complete(around.now, asked.open, Kind::Ok, f);
    }

    pub(super) fn read_op(
        &self,
        what: &Reading,
        entries: Vec<Entry>,
        head: Option<u64>,
        error: Option<checkers::Code>,
    ) -> F {
        F::Read { c: what.c, d: self.d, level: what.level, after: what.after, entries, head, error }
    }

    pub(super) fn confirm_op(&self, what: &Confirming, error: Option<checkers::Code>) -> F {
        F::Confirm { c: what.c, d: self.d, seq: what.seq, read: what.read, error }
    }
}
