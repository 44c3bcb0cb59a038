//! The background task of the key backup. It uploads shortly after messages change, and looks for
//! other devices' entries at growing intervals.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use proto::frames;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::KeyBackupError;
use crate::client::WeakClient;
use crate::store::index::initial_mark;
use crate::store::{KeyBackupMark, Record};
use crate::{Client, RequestError};

/// How long the task waits before it uploads, so that changes within this time share one request.
const BATCH_DELAY: Duration = Duration::from_millis(250);
/// The initial value of two delays: the interval between downloads after a message could not be
/// decrypted, and the delay before a retry after a failure. Both double up to [`INTERVAL_MAX`].
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(300);

/// State shared by the `Client` handles, the client's main task and the key backup's background
/// task.
#[derive(Debug, Default)]
pub(crate) struct KeyBackupSignals {
    /// Held during every operation on the backup, so that no operation uses a key while another is
    /// replacing it.
    pub(super) exclusive: tokio::sync::Mutex<()>,
    changed: Notify,
    wants_download: AtomicBool,
    error: Mutex<Option<KeyBackupError>>,
}

impl KeyBackupSignals {
    /// Signals that there may be something to upload or delete.
    pub(crate) fn wake(&self) {
        self.changed.notify_one();
    }

    /// Wakes the key backup's task if one of these store records may give it work. That is the case
    /// if the record may change a message's `KeyBackupMark`, which says what the backup has to do
    /// for the message.
    pub(crate) fn on_records(&self, records: &[Record]) {
        let changes_messages = |record: &Record| {
            matches!(
                record,
                Record::Message(_)
                    | Record::Sent { .. }
                    | Record::Change(_)
                    | Record::Expired { .. }
            )
        };
        if records.iter().any(changes_messages) {
            self.wake();
        }
    }

    /// Schedules a download if the device cannot read one of these messages and the backup may have
    /// its content.
    pub(crate) fn on_messages_read(&self, messages: &[frames::Message]) {
        if messages.iter().any(|message| initial_mark(message) == Some(KeyBackupMark::Missing)) {
            self.request_download();
        }
    }

    pub(super) fn request_download(&self) {
        self.wants_download.store(true, Ordering::Relaxed);
        self.wake();
    }

    pub(super) fn last_error(&self) -> Option<KeyBackupError> {
        self.error().clone()
    }

    fn error(&self) -> MutexGuard<'_, Option<KeyBackupError>> {
        self.error.lock().expect("lock is not poisoned")
    }
}

/// Starts the backup's background task, which ends when the client's task ends. It keeps the
/// client's task alive only while it is doing a round of work.
pub(crate) fn spawn_worker(client: &Client) {
    let signals = client.backup.clone();
    client.spawn_background(|client| run(client, signals));
}

async fn run(client: WeakClient, signals: Arc<KeyBackupSignals>) {
    let mut download_at = Instant::now();
    let mut interval = INTERVAL_MIN;
    let mut retry_delay = INTERVAL_MIN;
    loop {
        sleep(BATCH_DELAY).await;
        if signals.wants_download.swap(false, Ordering::Relaxed) {
            download_at = Instant::now();
            interval = INTERVAL_MIN;
        }
        let download = download_at <= Instant::now();
        let result = {
            let Some(client) = client.upgrade() else { return };
            client.sync_backup(download).await
        };
        *signals.error() = result.clone().err();
        match result {
            Err(KeyBackupError::Request(RequestError::Stopped)) => return,
            Err(error) => {
                tracing::warn!(%error, "key backup: cannot synchronise with the cluster");
                sleep(retry_delay).await;
                retry_delay = (retry_delay * 2).min(INTERVAL_MAX);
            }
            Ok(()) => {
                retry_delay = INTERVAL_MIN;
                if download {
                    download_at = Instant::now() + interval;
                    interval = (interval * 2).min(INTERVAL_MAX);
                }
                // A timeout means that the next download is due.
                let _ = timeout_at(download_at, signals.changed.notified()).await;
            }
        }
    }
}
