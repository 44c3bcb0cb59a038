//! The one task of a link: reads frames, carries out what the core wants, writes what it says.
//!
//! It works in turns. A turn takes what is ready (frames, hints, outcomes), carries out the actions that follow,
//! and writes everything that was said at once. Nothing is spawned for a message, and proposals are submitted in
//! the order of their frames, because submitting takes the place in line.

mod counting;
mod flight;
mod going;
mod handing;
mod hearing;
mod interrupts;
mod listening;
mod reading;
mod resuming;
mod sharing;
mod watching;

use flight::Flight;
pub(super) use going::Ways;
use sharing::Pace;

use std::sync::Arc;

use bytes::Bytes;
use chat::{Command, ConversationId, Fence, Outcome, UserId};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use proto::Problem;
use store::StoreError;
use tokio::time::{Instant, sleep_until};
use transport::{CloseReason, Encoding, Link, LinkError, LinkReader, LinkWriter};

use super::Others;
use super::core::{Greeting, NoOutcome, Session};
use super::face::{Face, Out};
use super::leaving::{Departure, Leaving};
use super::line::Line;
use super::open::{self, Admission, Opened};
use super::words::{Action, Ask, Proposal, Ticket};
use crate::fanout::{Hint, Mailbox};
use crate::gateway::limits::NextTurn;
use crate::gateway::tokens::Identity;
use crate::gateway::{Parts, problems};
use crate::history::{Page, Stretches};
use crate::presence::{Told, Watching};
use crate::resume::{Bookmark, Stand};
use crate::router::{RouteError, Turns};

/// Hints taken at once.
const HINTS_PER_TURN: usize = 256;
/// Bytes gathered before they are written, so that a long catch-up does not pile up here.
const WRITE_BYTES: usize = 512 << 10;

/// Something rarer that was waited for.
enum Done {
    Admitted(Result<Admission, Problem>),
    Opened(Result<Opened, StoreError>),
    /// The local replica has caught up with this slot.
    Fresh(u16),
    /// The message at the head of its conversation's line may be proposed, or not.
    HandedOn(ConversationId, Result<Fence, Problem>),
    History(Ticket, Result<Page, Problem>),
    /// This node stops.
    Stop,
    /// Whether this node is to be left has changed.
    Leave(Leaving),
    /// Other nodes came or went, or are in another place.
    Others(Others),
    /// The device's session has ended.
    Ended,
    /// This turn of the user is nearer, or has come.
    Waited(NextTurn),
    Nothing,
}

/// What a turn waits for.
enum Event {
    Frame(Result<Option<Bytes>, LinkError>),
    /// Those of a frame that the last turn had no room for.
    Asks,
    Hints,
    Outcome(Ticket, Result<Outcome, RouteError>),
    Done(Done),
    Presence(Vec<(UserId, Told)>),
    Time,
    More,
}

/// How a link ends.
enum End {
    /// With a reason that the client is told.
    Close(CloseReason),
    /// The link is gone.
    Gone(LinkError),
    /// The client ended it.
    Left,
}

struct Driver {
    parts: Arc<Parts>,
    session: Session,
    face: Face,
    binary: bool,
    /// The positions were taken once.
    opened: bool,
    /// Times that they are being looked up.
    opening: usize,
    /// Where an earlier link of the device was, until the positions are looked up.
    begin: Option<Bookmark>,
    /// What the device has not missed of its own, until the positions are looked up.
    said: Option<open::Ends>,
    /// The client asked for what lets its next link begin where this one is.
    wants_bookmarks: bool,
    /// When it is given that again.
    bookmark_at: Option<Instant>,
    /// The newest messages, of whose status the client is told when it has caught up.
    recalled: Vec<(ConversationId, Stretches)>,
    /// Up to there a client that speaks JSON was told of every status, here or on an earlier link.
    told: Stand,
    /// Up to there everything was taken, and is told or about to be.
    taken: Option<Stand>,
    who: Option<Identity>,
    mailbox: Option<Mailbox>,
    /// Set once the client watches somebody.
    watching: Option<Watching>,
    departure: Departure,
    /// Until the client is admitted: who is not knows nothing that another node should go on with.
    leaving: Option<Leaving>,
    /// Likewise, for a client that may ask for them.
    others: Option<Others>,
    outcomes: FuturesUnordered<Flight>,
    rest: FuturesUnordered<BoxFuture<'static, Done>>,
    /// Messages that wait until their assets are handed on.
    line: Line,
    /// What was proposed keeps its order.
    turns: Turns,
    pace: Pace,
    out: Out,
    asks: Vec<Ask>,
    hints: Vec<Hint>,
}

/// Serves one link until it ends.
///
/// An idle link keeps this future, which has room for the largest thing that it may ever wait for. So what is rare is boxed, and this
/// is no `async fn`, which would have room for its arguments twice.
pub(super) fn run(link: Link, parts: Arc<Parts>, ways: Ways) -> impl Future<Output = ()> {
    let Link { mut reader, mut writer, encoding, bearer, resume, .. } = link;
    // It is among the rarer things that this task waits for.
    reader.ignore_stop();
    let greeting = bearer.map(|token| (token, resume));
    let mut driver = Driver::new(parts, encoding, greeting, &ways);
    async move {
        let end = driver.serve(&mut reader, &mut writer, &ways).await;
        Box::pin(close(driver, (reader, writer), end, ways)).await;
    }
}

/// Says farewell, and notes when the device was last seen.
async fn close(
    mut driver: Driver,
    (reader, mut writer): (LinkReader, LinkWriter),
    end: End,
    ways: Ways,
) {
    // Nobody is here any more: a farewell that is not heard must not keep them online.
    let (who, parts) = (driver.who.take(), Arc::clone(&driver.parts));
    drop(driver);
    // What is left to write keeps no connection open.
    let farewell = async move {
        let _reader = reader;
        match end {
            End::Close(reason) => writer.close(reason).await,
            End::Gone(error) => {
                tracing::debug!(%error, "a link is gone");
                writer.close(error.close_reason()).await;
            }
            End::Left => writer.close(CloseReason::Normal).await,
        }
    };
    let mark = async {
        if let Some(who) = who.filter(|who| !parts.directory.is_here(who)) {
            // A node that stops writes nothing more; whoever goes elsewhere is marked there.
            ways.stop.run_until_cancelled(parts.presence.left(&who)).await;
        }
    };
    futures::future::join(farewell, mark).await;
}

impl Driver {
    fn new(parts: Arc<Parts>, encoding: Encoding, greeting: Option<Greeting>, ways: &Ways) -> Self {
        let clock = Arc::clone(&parts.clock);
        let replica = Arc::clone(&parts.replica);
        let rest = FuturesUnordered::new();
        rest.push(interrupts::stop(ways.stop.clone()));
        let mut leaving = ways.leaving.clone();
        // A link that begins while this node is to be left is told as well.
        leaving.mark_changed();
        let binary = encoding == Encoding::Binary;
        let mut others = ways.others.clone();
        // Those of now are told when the link begins.
        others.mark_unchanged();
        Self {
            session: Session::new(Instant::now(), greeting),
            face: Face::new(encoding, parts.node, clock, replica, Arc::clone(&ways.elsewhere)),
            binary,
            opened: false,
            opening: 0,
            begin: None,
            said: None,
            wants_bookmarks: false,
            bookmark_at: None,
            recalled: Vec::new(),
            told: Stand::new(),
            taken: None,
            parts,
            who: None,
            mailbox: None,
            watching: None,
            departure: Departure::default(),
            leaving: Some(leaving),
            others: binary.then_some(others),
            outcomes: FuturesUnordered::new(),
            rest,
            line: Line::default(),
            turns: Turns::default(),
            pace: Pace::Free,
            out: Out::default(),
            asks: Vec::new(),
            hints: Vec::new(),
        }
    }

    async fn serve(
        &mut self,
        reader: &mut LinkReader,
        writer: &mut LinkWriter,
        ways: &Ways,
    ) -> End {
        loop {
            let close = self.carry_out().await;
            let mut more = self.out.bytes >= WRITE_BYTES;
            self.face.flush(&mut self.out);
            if close.is_none() {
                more |= self.face.go_on(&mut self.out);
                self.note_told();
            }
            if !self.out.frames.is_empty() {
                if let Err(error) = writer.send(&mut self.out.frames).await {
                    return End::Gone(error);
                }
                self.out.bytes = 0;
            }
            if let Some(reason) = close {
                return End::Close(reason);
            }
            let event = self.wait(reader, more).await;
            let end = match event {
                Event::Frame(Ok(None)) => Some(End::Left),
                Event::Frame(Ok(frame)) => self.listen(frame, reader),
                Event::Frame(Err(error)) => self.unreadable(error),
                Event::Asks => self.listen(None, reader),
                Event::Done(Done::Stop) => {
                    let resume = self.bookmark();
                    self.session.handle_stop((ways.elsewhere)(), resume);
                    None
                }
                event => {
                    if matches!(event, Event::Time) {
                        self.go(ways);
                    }
                    self.take(event);
                    None
                }
            };
            if let Some(end) = end {
                return end;
            }
            self.take_ready(more);
        }
    }

    async fn wait(&mut self, reader: &mut LinkReader, more: bool) -> Event {
        let listens = self.pace != Pace::Waiting && self.session.wants_frames();
        if listens && !self.asks.is_empty() {
            return Event::Asks;
        }
        let timeouts = [
            self.session.poll_timeout(),
            self.face.poll_timeout(),
            self.bookmark_at,
            self.departure.at(),
        ];
        let timeout = timeouts.into_iter().flatten().min();
        // Most links wait for no moment, and make no timer.
        let time = async {
            match timeout {
                Some(at) => sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        let presence = watching::news(self.watching.as_ref());
        let mailbox = self.mailbox.as_ref();
        let has_mailbox = mailbox.is_some();
        let hints = async {
            match mailbox {
                Some(mailbox) => mailbox.receive(&mut self.hints, HINTS_PER_TURN).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            Some((ticket, result)) = self.outcomes.next() => Event::Outcome(ticket, result),
            _ = hints, if has_mailbox => Event::Hints,
            frame = reader.next(), if listens => Event::Frame(frame),
            Some(done) = self.rest.next() => Event::Done(done),
            news = presence => Event::Presence(news),
            () = time => Event::Time,
            // Others on this thread have their turn as well.
            () = tokio::task::yield_now(), if more => Event::More,
        }
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Hints => self.take_hints(),
            Event::Outcome(ticket, result) => {
                self.outcome(ticket, result.map_err(NoOutcome::Route));
            }
            Event::Done(done) => self.done(done),
            Event::Presence(news) => self.session.handle_presence(news),
            Event::Time => {
                self.session.handle_timeout(Instant::now());
                self.bookmark_again();
            }
            Event::More | Event::Frame(_) | Event::Asks => {}
        }
    }

    /// Takes what else is ready, so that it is told in the same write. While there is `more` to write, hints wait in the mailbox,
    /// which is bounded.
    fn take_ready(&mut self, more: bool) {
        while let Some(Some((ticket, result))) = self.outcomes.next().now_or_never() {
            self.outcome(ticket, result.map_err(NoOutcome::Route));
        }
        if let Some(mailbox) = self.mailbox.as_ref().filter(|_| !more)
            && mailbox.receive(&mut self.hints, HINTS_PER_TURN).now_or_never().is_some()
        {
            self.take_hints();
        }
    }

    fn done(&mut self, done: Done) {
        match done {
            Done::Admitted(Ok(Admission { admitted, mailbox, begin, said, wants_bookmarks })) => {
                self.rest.extend(self.leaving.take().map(interrupts::leave));
                self.rest.extend(self.others.take().map(interrupts::others));
                if self.binary {
                    mailbox.skip_counts();
                }
                self.mailbox = Some(mailbox);
                (self.begin, self.said, self.wants_bookmarks) = (begin, said, wants_bookmarks);
                self.begin_telling();
                if !(self.binary || self.wants_bookmarks) {
                    self.session.skip_old_changes();
                }
                self.who = Some(admitted.who.clone());
                self.session.handle_admitted(Ok(admitted));
                self.join_line();
            }
            Done::Admitted(Err(problem)) => self.session.handle_admitted(Err(problem)),
            Done::Opened(Ok(opened)) => self.begin_from(opened),
            Done::Opened(Err(error)) => self.broken(&error),
            Done::HandedOn(id, result) => self.handed_on(id, result),
            Done::Fresh(slot) => self.session.handle_fresh(&[slot].into()),
            Done::History(ticket, result) => self.session.handle_history(ticket, result),
            Done::Leave(mut leaving) => {
                let over = *leaving.borrow_and_update();
                self.plan_to_go(over);
                self.rest.push(interrupts::leave(leaving));
            }
            Done::Others(others) => {
                self.session.handle_others();
                self.rest.push(interrupts::others(others));
            }
            Done::Ended => self.session.handle_ended(),
            Done::Waited(turn) => self.wait_on(turn),
            Done::Stop | Done::Nothing => {}
        }
    }

    /// The disk failed: this link can promise nothing any more.
    fn broken(&mut self, error: &StoreError) {
        self.session.fail(problems::of_store(error), CloseReason::Internal);
    }

    /// Carries out actions until there are none or enough is gathered to be written. Returns why to close, if so.
    async fn carry_out(&mut self) -> Option<CloseReason> {
        while self.out.bytes < WRITE_BYTES {
            match self.session.poll_action()? {
                Action::Say(say) => self.say(say),
                Action::Propose { ticket, proposal } => self.propose(ticket, proposal).await,
                Action::Close(reason) => return Some(reason),
                Action::Read { conversation, after } => self.read(conversation, after),
                Action::ReadChanges { conversation, after } => {
                    self.read_changes(conversation, after);
                }
                Action::TellTyping(typing) => self.tell_typing(typing),
                Action::Watch(users) => self.watch(users),
                Action::Refresh(conversation) => self.refresh(conversation),
                Action::Floors(conversation) => self.floors(conversation),
                Action::Freshen(slot) => {
                    let fresh = open::fresh(Arc::clone(&self.parts), slot);
                    self.rest.push(fresh.map(move |()| Done::Fresh(slot)).boxed());
                }
                Action::Authenticate { token, resume } => {
                    // A client that speaks frames counts by its own words, and is told of them again.
                    let admit = open::admit(Arc::clone(&self.parts), token, resume, !self.binary);
                    self.rest.push(admit.map(Done::Admitted).boxed());
                }
                Action::Open => self.open(),
                Action::History { ticket, query } => self.read_page(ticket, query),
            }
        }
        None
    }

    async fn propose(&mut self, ticket: Ticket, mut proposal: Proposal) {
        if let Command::Confirm { user, read: true, hidden, .. } = &mut proposal.command {
            // As this node has the user's record; a disk that cannot be read gives nothing away.
            *hidden = self.parts.replica.hides_read(user).unwrap_or(true);
        }
        if let Command::Send(message) = &proposal.command
            && message.body.sealed.is_some()
            && let Err(problem) = self.parts.must_encrypt()
        {
            return self.outcome(ticket, Err(NoOutcome::NotProposed(problem)));
        }
        let id = proposal.conversation;
        if let Command::Send(message) = &proposal.command
            && let Some(receiver) = &proposal.begins_with
            && let Err(problem) =
                Box::pin(self.parts.may_begin(id, &message.sender, receiver)).await
        {
            return self.outcome(ticket, Err(NoOutcome::NotProposed(problem)));
        }
        if let Some(waiting) = self.line.pass(ticket, proposal) {
            self.submit(waiting);
        }
        self.hand_on();
    }

    fn open(&mut self) {
        let who = self.who.clone().expect("only an admitted session opens");
        let again = self.opened || self.opening > 0;
        self.opening += 1;
        // Until one look has ended, another may overtake it.
        let (begin, said) = (self.begin.take(), self.said.clone());
        let (parts, device) = (Arc::clone(&self.parts), who.clone());
        self.rest.push(Box::pin(async move {
            // Among what this link was not told may be that its session has ended.
            match again && open::has_ended(&parts, &device).await {
                true => Done::Ended,
                false => Done::Opened(open::open(parts, device, begin, said).await),
            }
        }));
        let presence = self.parts.presence.clone();
        self.rest.push(Box::pin(async move {
            presence.began(&who).await;
            Done::Nothing
        }));
    }
}
