//! Reports this process's state to the service manager with the sd_notify(3) protocol, one datagram
//! per notification.
//!
//! Does nothing without `NOTIFY_SOCKET`. A failure to reach the manager does not affect the node.
//!
//! The `sd-notify` crate does not fit: it lacks abstract socket addresses, and its send can block.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

/// A client for the service manager's notification socket.
pub(crate) struct SystemdNotifier {
    manager: Option<(UnixDatagram, SocketAddr)>,
    /// The watchdog timeout, within which the manager expects each keep-alive.
    watchdog: Option<Duration>,
}

impl SystemdNotifier {
    /// Configures the notifier from `NOTIFY_SOCKET` and `WATCHDOG_USEC`.
    pub(crate) fn from_environment() -> Self {
        let env_var = |name| std::env::var(name).ok().filter(|value: &String| !value.is_empty());
        let notifier =
            Self::open(env_var("NOTIFY_SOCKET").as_deref(), env_var("WATCHDOG_USEC").as_deref());
        notifier.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot set up notifications to the service manager");
            Self { manager: None, watchdog: None }
        })
    }

    fn open(socket: Option<&str>, watchdog_micros: Option<&str>) -> io::Result<Self> {
        let Some(name) = socket else { return Ok(Self { manager: None, watchdog: None }) };
        // `@` stands for the leading zero byte of an abstract socket address.
        let address = match name.strip_prefix('@') {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        let micros = watchdog_micros.and_then(|micros| micros.parse().ok());
        let watchdog = micros.filter(|micros| *micros > 0).map(Duration::from_micros);
        Ok(Self { manager: Some((socket, address)), watchdog })
    }

    fn send(&self, message: &str) {
        let Some((socket, address)) = &self.manager else { return };
        if let Err(error) = socket.send_to_addr(message.as_bytes(), address) {
            tracing::debug!(%error, message, "cannot notify the service manager");
        }
    }

    /// Reports readiness, then sends watchdog keep-alives until `stop` is cancelled, and then
    /// reports that the node is stopping.
    ///
    /// It runs on the same threads as the connections, so the watchdog notices if they hang.
    pub(crate) async fn run(self, address: std::net::SocketAddr, stop: CancellationToken) {
        self.send(&format!("READY=1\nSTATUS=Listening at {address}"));
        // Send two keep-alives per watchdog timeout, as sd_watchdog_enabled(3) recommends.
        let interval = self.watchdog.map(|watchdog| watchdog / 2);
        while let Some(interval) = interval {
            if stop.run_until_cancelled(tokio::time::sleep(interval)).await.is_none() {
                break;
            }
            self.send("WATCHDOG=1");
        }
        stop.cancelled().await;
        self.send("STOPPING=1\nSTATUS=Stopping");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(manager: &UnixDatagram) -> String {
        let mut bytes = [0; 256];
        let length = manager.recv(&mut bytes).expect("a datagram in time");
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    }

    async fn assert_lifecycle_notifications(name: &str, manager: UnixDatagram) {
        manager.set_read_timeout(Some(Duration::from_secs(20))).expect("the timeout is set");
        let notifier = SystemdNotifier::open(Some(name), Some("20000"));
        let stop = CancellationToken::new();
        let address = "127.0.0.1:7400".parse().expect("an address");
        let sender = tokio::spawn(notifier.expect("the notifier opens").run(address, stop.clone()));
        let receiver = tokio::task::spawn_blocking(move || {
            let first = [receive(&manager), receive(&manager), receive(&manager)];
            stop.cancel();
            let last = std::iter::repeat_with(|| receive(&manager));
            let last = last.take(1000).find(|message| message != "WATCHDOG=1");
            (first, last)
        });
        let (first, last) = receiver.await.expect("the receiver does not panic");
        assert_eq!(first[0], "READY=1\nSTATUS=Listening at 127.0.0.1:7400");
        assert_eq!(first[1..], ["WATCHDOG=1", "WATCHDOG=1"]);
        assert_eq!(last.as_deref(), Some("STOPPING=1\nSTATUS=Stopping"));
        sender.await.expect("the notifier stops with the node");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn manager_receives_ready_watchdog_and_stopping() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("notify");
        let manager = UnixDatagram::bind(&path).expect("a socket");
        assert_lifecycle_notifications(path.to_str().expect("a plain path"), manager).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn abstract_socket_address_is_supported() {
        let name = format!("synod-notify-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).expect("a name");
        let manager = UnixDatagram::bind_addr(&address).expect("a socket");
        assert_lifecycle_notifications(&format!("@{name}"), manager).await;
    }

    #[tokio::test]
    async fn unset_or_missing_socket_is_ignored() {
        let stop = CancellationToken::new();
        stop.cancel();
        let address = "127.0.0.1:7400".parse().expect("an address");
        for socket in [None, Some("/nowhere/at/all")] {
            let notifier = SystemdNotifier::open(socket, None).expect("no connection is needed");
            notifier.run(address, stop.clone()).await;
        }
    }
}
