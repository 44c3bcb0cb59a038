//! The threads of a benchmark: each runs its connections on a single-threaded runtime of its own, so
//! that an answer never hops between threads on its way to the next send.

use std::{rc::Rc, sync::mpsc, thread::JoinHandle};

use tokio::{sync::watch, task::LocalSet};
use transport::LinkReader;

use super::{
    driver::{self, ConnectError, Load, Seat},
    measure::Window,
};
use crate::exit::Failure;

/// Connections that one thread opens at a time.
const DIALS: usize = 16;

/// What every thread is told when all connections stand.
pub(super) type Go = watch::Receiver<Option<Window>>;

/// What each connection does from then on.
pub(super) trait Work: Send + 'static {
    /// What a thread shares among its connections and gives back at the end.
    type Tally: Send + 'static;

    /// Made on its thread.
    fn load(&self) -> Load;
    fn drive(
        load: Rc<Load>,
        seat: Seat,
        link: transport::Link,
        window: Window,
    ) -> impl Future<Output = ()>;
    fn tally(load: Load) -> Self::Tally;
}

/// Threads whose connections are being opened.
pub(super) struct Crew<T> {
    threads: Vec<JoinHandle<Result<T, ConnectError>>>,
    ready: mpsc::Receiver<()>,
    go: watch::Sender<Option<Window>>,
}

impl<T: Send + 'static> Crew<T> {
    /// Starts a thread for each part of the seats.
    #[expect(clippy::disallowed_methods, reason = "a load of real connections on real threads")]
    pub(super) fn start<W: Work<Tally = T>>(parts: Vec<(W, Vec<Seat>)>) -> Result<Self, Failure> {
        let (go, told) = watch::channel(None);
        let (ready_here, ready) = mpsc::channel();
        let mut threads = Vec::new();
        for (work, seats) in parts {
            let (told, ready) = (told.clone(), ready_here.clone());
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(|e| Failure::internal(format!("cannot start a thread: {e}")))?;
            threads.push(std::thread::spawn(move || {
                runtime.block_on(LocalSet::new().run_until(thread(work, seats, told, ready)))
            }));
        }
        Ok(Crew { threads, ready, go })
    }

    /// Waits until every connection stands, or says why one does not. Blocks.
    pub(super) fn connected(self) -> Result<Self, Failure> {
        // A thread that cannot connect ends, and its line with it.
        if self.threads.iter().all(|_| self.ready.recv().is_ok()) {
            return Ok(self);
        }
        let Crew { threads, go, .. } = self;
        drop(go);
        let failed = threads.into_iter().find_map(|thread| join(thread).err());
        Err(failed.unwrap_or_else(|| Failure::internal("a thread ended early")))
    }

    /// Lets every connection begin.
    pub(super) fn go(&self, window: Window) {
        self.go.send_replace(Some(window));
    }

    /// What all threads counted. Blocks until they have ended.
    pub(super) fn finish(self) -> Result<Vec<T>, Failure> {
        self.threads.into_iter().map(join).collect()
    }
}

fn join<T>(thread: JoinHandle<Result<T, ConnectError>>) -> Result<T, Failure> {
    match thread.join() {
        Ok(tally) => tally.map_err(Failure::unavailable),
        Err(_) => Err(Failure::internal("a thread of the benchmark panicked")),
    }
}

async fn thread<W: Work>(
    work: W,
    seats: Vec<Seat>,
    told: Go,
    ready: mpsc::Sender<()>,
) -> Result<W::Tally, ConnectError> {
    use futures::{StreamExt as _, TryStreamExt as _};
    let load = Rc::new(work.load());
    let dialled: Result<Vec<_>, ConnectError> = futures::stream::iter(seats)
        .map(|seat| {
            let (load, told) = (load.clone(), told.clone());
            async move {
                let mut link = driver::connect(&load, &seat.account, seat.account.node).await?;
                Ok(tokio::task::spawn_local(async move {
                    if let Some(window) = stand_by(&mut link.reader, told).await {
                        W::drive(load, seat, link, window).await;
                    }
                }))
            }
        })
        .buffered(DIALS)
        .try_collect()
        .await;
    let tasks = dialled?;
    // Whoever started the threads waits for each, unless it gave up.
    let _ = ready.send(());
    drop(ready);
    for task in tasks {
        task.await.expect("no connection panics or is aborted");
    }
    Ok(W::tally(unshared(load)))
}

/// Waits until all connections stand; `None` when one did not come about. The link is read meanwhile: one that answers no ping for
/// five seconds is closed, and thousands take longer than that.
async fn stand_by(reader: &mut LinkReader, mut told: Go) -> Option<Window> {
    let listen = async {
        while let Ok(Some(_)) = reader.next().await {}
        // That it has ended is for the benchmark to count.
        std::future::pending().await
    };
    tokio::select! {
        biased;
        window = told.wait_for(Option::is_some) => *window.ok()?,
        never = listen => never,
    }
}

fn unshared(load: Rc<Load>) -> Load {
    Rc::into_inner(load).expect("every task that shared it has ended")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_link_is_read_while_the_others_are_dialled() {
        let ((mut node, mut link), (go, told)) = (transport::memory_link(), watch::channel(None));
        let dials = async {
            node.writer.send(&mut ["early".into()].into()).await.expect("the link lives");
            tokio::time::sleep(Duration::from_secs(9)).await;
            go.send_replace(Some(Window::starting_in(Duration::ZERO, Duration::ZERO)));
        };
        let (window, ()) = tokio::join!(stand_by(&mut link.reader, told), dials);
        assert!(window.is_some() && link.reader.try_next().is_none());
    }
}
