//! Runs views. A view is a list or a value that an application observes, and each has a background
//! task that keeps it up to date.
//!
//! A view never applies events to its own state. When something that it shows may have changed, it
//! reads the store again and publishes the result. If the store lacks something, the view also
//! returns a *fetch*, a request to the cluster for the missing data. The task runs that fetch
//! concurrently with further reads, and repeats it after a failure.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::observe::{Latest, Snapshot};
use super::shared::{Backoff, Scope, Shared};
use super::{ConnectionState, Result, SynodError};

/// Changes that occur within this delay are handled by a single read. The delay is shorter than one
/// display frame.
const COALESCE_DELAY: Duration = Duration::from_millis(10);
/// The scope that is passed to a view that was too slow and has missed notifications. Anything may
/// have changed, so the view does the same as after a reconnect.
const ANYTHING: Scope = Scope::Connection;

/// A list or value for the application, which is computed from the store and from the client's
/// memory.
pub(super) trait View: Send + Sized + 'static {
    type Item: PartialEq + Send + Sync;
    type Status: PartialEq + Send + Sync;

    /// Notes a change, and returns whether the view must be read again.
    fn note(&mut self, scope: Scope) -> bool;

    fn read(&mut self, shared: &Arc<Shared>) -> impl Future<Output = Result<Reading<Self>>> + Send;
}

/// A change to a view, made by its handle or by the result of a fetch.
pub(super) type Edit<V> = Box<dyn FnOnce(&mut V) + Send>;
/// A request to the cluster. It does nothing until it is polled.
pub(super) type Fetch<V> = BoxFuture<'static, Result<Edit<V>>>;

pub(super) struct Reading<V: View> {
    pub(super) items: Vec<V::Item>,
    pub(super) status: V::Status,
    /// Fetches the next thing that is missing.
    pub(super) fetch: Option<Fetch<V>>,
    /// The time at which this reading becomes outdated even if nothing changes.
    pub(super) expires_at: Option<Instant>,
}

impl<V: View> Reading<V> {
    pub(super) fn of_status(status: V::Status) -> Self {
        Reading { items: Vec::new(), status, fetch: None, expires_at: None }
    }
}

type Request<V> = (Edit<V>, oneshot::Sender<Result<()>>);

/// A handle to a view's task. The task ends when its last handle and its last subscription have
/// been dropped.
pub(super) struct ViewHandle<V: View> {
    pub(super) latest: watch::Receiver<Latest<V::Item, V::Status>>,
    requests: mpsc::UnboundedSender<Request<V>>,
}

impl<V: View> std::fmt::Debug for ViewHandle<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ViewHandle")
    }
}

impl<V: View> ViewHandle<V> {
    pub(super) fn spawn(shared: &Arc<Shared>, view: V) -> Self {
        let (publisher, latest) = watch::channel(None);
        let (requests, incoming) = mpsc::unbounded_channel();
        let task = ViewTask {
            shared: shared.clone(),
            view,
            publisher,
            changes: shared.changes(),
            fetch: None,
            failure: None,
            backoff: Backoff::default(),
            wake_at: None,
            waiters: Vec::new(),
        };
        shared.runtime.spawn(task.run(incoming));
        ViewHandle { latest, requests }
    }

    /// Applies `edit` to the view, and waits until the view has published its complete new
    /// contents.
    ///
    /// If some of the contents cannot be fetched, the view publishes what it has, and this returns
    /// the error.
    pub(super) async fn edit(&self, edit: impl FnOnce(&mut V) + Send + 'static) -> Result<()> {
        let (reply, result) = oneshot::channel();
        self.requests.send((Box::new(edit), reply)).map_err(|_| SynodError::Stopped)?;
        result.await.unwrap_or(Err(SynodError::Stopped))
    }
}

struct ViewTask<V: View> {
    shared: Arc<Shared>,
    view: V,
    publisher: watch::Sender<Latest<V::Item, V::Status>>,
    changes: broadcast::Receiver<Scope>,
    fetch: Option<Fetch<V>>,
    /// Why the last fetch failed, and when to try again.
    failure: Option<(SynodError, Instant)>,
    backoff: Backoff,
    wake_at: Option<Instant>,
    waiters: Vec<oneshot::Sender<Result<()>>>,
}

impl<V: View> ViewTask<V> {
    async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Request<V>>) {
        self.refresh().await;
        loop {
            tokio::select! {
                biased;
                () = self.publisher.closed() => return,
                // Read the view one last time, so that it publishes that the client has stopped.
                () = self.shared.stopped.cancelled() => return self.refresh().await,
                Some((edit, waiter)) = requests.recv() => {
                    edit(&mut self.view);
                    self.waiters.push(waiter);
                    self.failure = None;
                }
                Some(fetched) = OptionFuture::from(self.fetch.as_mut()) => self.on_fetched(fetched),
                Some(()) = OptionFuture::from(self.wake_at.map(sleep_until)) => {}
                scope = self.changes.recv() => {
                    if !self.note(scope.unwrap_or(ANYTHING)) {
                        continue;
                    }
                    sleep(COALESCE_DELAY).await;
                }
            }
            self.refresh().await;
        }
    }

    fn note(&mut self, scope: Scope) -> bool {
        if scope == Scope::Connection {
            self.failure = None;
        }
        self.view.note(scope) || scope == Scope::Connection
    }

    fn on_fetched(&mut self, fetched: Result<Edit<V>>) {
        self.fetch = None;
        match fetched {
            Ok(edit) => {
                edit(&mut self.view);
                self.backoff = Backoff::default();
            }
            Err(error) => self.failure = Some((error, Instant::now() + self.backoff.next_delay())),
        }
    }

    /// Recomputes the view's contents and publishes them. If the view needs data from the cluster,
    /// also starts that fetch.
    async fn refresh(&mut self) {
        loop {
            match self.changes.try_recv() {
                Ok(scope) => self.note(scope),
                Err(TryRecvError::Lagged(_)) => self.note(ANYTHING),
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            };
        }
        let reading = match Box::pin(self.view.read(&self.shared)).await {
            Ok(reading) => reading,
            Err(error) => {
                // Retry on a timer only if the store was busy. Any other error means that the
                // client is not running, and this task is woken when it runs again.
                let is_busy = matches!(error, SynodError::Unavailable { .. });
                self.wake_at = is_busy.then(|| Instant::now() + self.backoff.next_delay());
                return self.answer_waiters(&Err(error));
            }
        };
        let is_missing = reading.fetch.is_some();
        let outcome = self.start_fetch(reading.fetch);
        let retry_at = self.failure.as_ref().map(|(_, at)| *at);
        self.wake_at = reading.expires_at.into_iter().chain(retry_at).min();
        let snapshot = Snapshot {
            items: reading.items,
            status: reading.status,
            is_loading: is_missing && outcome.is_none(),
            error: self.failure.as_ref().map(|(error, _)| error.to_string()),
        };
        if self.publisher.borrow().as_deref() != Some(&snapshot) {
            self.publisher.send_replace(Some(Arc::new(snapshot)));
        }
        outcome.inspect(|outcome| self.answer_waiters(outcome));
    }

    /// Starts `fetch` if it can run now.
    ///
    /// Returns `Some(Ok(()))` if there is nothing to fetch, and `Some(Err(_))` if the last fetch
    /// failed or the client is offline. Returns `None` while the view is still loading.
    fn start_fetch(&mut self, fetch: Option<Fetch<V>>) -> Option<Result<()>> {
        self.failure.take_if(|(_, retry_at)| fetch.is_none() || *retry_at <= Instant::now());
        let Some(fetch) = fetch else { return Some(Ok(())) };
        match (self.shared.connection(), &self.failure) {
            (_, Some((error, _))) => Some(Err(error.clone())),
            (ConnectionState::Offline { reason }, _) => Some(Err(SynodError::unavailable(reason))),
            (ConnectionState::Online { .. }, _) => {
                self.fetch.get_or_insert(fetch);
                None
            }
            _ => None,
        }
    }

    fn answer_waiters(&mut self, outcome: &Result<()>) {
        for waiter in self.waiters.drain(..) {
            // The caller may have stopped waiting.
            let _ = waiter.send(outcome.clone());
        }
    }
}
