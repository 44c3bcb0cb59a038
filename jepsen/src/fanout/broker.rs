//! Runs mosquitto on loopback, with and without TLS, in its fastest configuration: no persistence
//! and no authentication.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use transport::ca::CertificateAuthority;

use super::{POLL_INTERVAL, READY_TIMEOUT, ServerProcess};
use crate::clients::websocket::TlsDialer;
use crate::cluster::time::poll_until;

/// Debian installs mosquitto in `/usr/sbin`, which is only in root's `PATH`.
const MOSQUITTO_PATHS: [&str; 2] = ["mosquitto", "/usr/sbin/mosquitto"];

/// An MQTT broker that runs until dropped.
pub(super) struct Broker {
    plain: SocketAddr,
    tls: SocketAddr,
    dialer: TlsDialer,
    _process: ServerProcess,
}

impl Broker {
    /// Starts the broker with plain TCP on `port`, TLS on `port + 1`, and its files in `dir`.
    pub(super) fn start(dir: &Path, port: u16) -> Result<Self, String> {
        let [plain, tls] = [port, port + 1].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let (ca, _) = CertificateAuthority::create("broker").map_err(|e| e.to_string())?;
        let issued = ca.issue_server_certificate(&[]).map_err(|e| e.to_string())?;
        // When started as root, mosquitto would switch to a user who cannot read its key. Other
        // users are not affected by `user root`.
        let settings = format!(
            "user root\nlog_dest none\nallow_anonymous true\nset_tcp_nodelay true\nmax_inflight_messages 0\n\
             listener {port} 127.0.0.1\nlistener {} 127.0.0.1\ncertfile broker.pem\nkeyfile broker.key\n",
            tls.port()
        );
        let files =
            [("conf", &settings), ("pem", &issued.certificate_pem), ("key", &issued.key_pem)];
        for (extension, text) in files {
            let file = dir.join(format!("broker.{extension}"));
            fs::write(&file, text).map_err(|e| format!("{}: {e}", file.display()))?;
        }
        let start = |program| {
            let mut command = Command::new(program);
            command.args(["-c", "broker.conf"]).current_dir(dir).stdin(Stdio::null()).spawn().ok()
        };
        let process = MOSQUITTO_PATHS.into_iter().find_map(start).map(ServerProcess);
        let process = process.ok_or("mosquitto is not installed: run apt-get install mosquitto")?;
        let is_listening = || std::net::TcpStream::connect(plain).ok();
        poll_until(READY_TIMEOUT, POLL_INTERVAL, is_listening)
            .ok_or(format!("mosquitto is not listening on {plain}"))?;
        let dialer = TlsDialer::new(ca.certificate_pem().as_bytes())?;
        Ok(Self { plain, tls, dialer, _process: process })
    }

    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        let tcp = TcpStream::connect(self.plain).await?;
        tcp.set_nodelay(true)?;
        Ok(tcp)
    }

    pub(super) async fn connect_tls(&self) -> io::Result<TlsStream<TcpStream>> {
        self.dialer.connect(self.tls).await
    }
}
