//! mosquitto on loopback, with and without TLS, at its fastest: it keeps nothing on a disk and asks nobody who they are.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use transport::authority::Authority;

use super::{LOOK, READY_WITHIN, Running};
use crate::clients::wire::Trust;
use crate::cluster::time::within;

/// Debian puts it where only root looks.
const PROGRAMS: [&str; 2] = ["mosquitto", "/usr/sbin/mosquitto"];

/// A broker that runs until this is dropped.
pub(super) struct Broker {
    plain: SocketAddr,
    tls: SocketAddr,
    trust: Trust,
    _running: Running,
}

impl Broker {
    /// At `port` and the one after it, with its files in `home`.
    pub(super) fn start(home: &Path, port: u16) -> Result<Self, String> {
        let [plain, tls] = [port, port + 1].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let (authority, _) = Authority::create("broker").map_err(|e| e.to_string())?;
        let issued = authority.issue_client_plane(&[]).map_err(|e| e.to_string())?;
        // Begun by root it would become somebody who may not read its key. For all others `user` means nothing.
        let settings = format!(
            "user root\nlog_dest none\nallow_anonymous true\nset_tcp_nodelay true\nmax_inflight_messages 0\n\
             listener {port} 127.0.0.1\nlistener {} 127.0.0.1\ncertfile broker.pem\nkeyfile broker.key\n",
            tls.port()
        );
        let files =
            [("conf", &settings), ("pem", &issued.certificate_pem), ("key", &issued.key_pem)];
        for (kind, text) in files {
            let file = home.join(format!("broker.{kind}"));
            fs::write(&file, text).map_err(|e| format!("{}: {e}", file.display()))?;
        }
        let start = |program| {
            let mut command = Command::new(program);
            command.args(["-c", "broker.conf"]).current_dir(home).stdin(Stdio::null()).spawn().ok()
        };
        let running = PROGRAMS.into_iter().find_map(start).map(Running);
        let running = running.ok_or("mosquitto is not there: apt-get install mosquitto")?;
        let listens = || std::net::TcpStream::connect(plain).ok();
        within(READY_WITHIN, LOOK, listens).ok_or(format!("mosquitto is not at {plain}"))?;
        let trust = Trust::new(authority.certificate_pem().as_bytes())?;
        Ok(Self { plain, tls, trust, _running: running })
    }

    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        let tcp = TcpStream::connect(self.plain).await?;
        tcp.set_nodelay(true)?;
        Ok(tcp)
    }

    pub(super) async fn connect_tls(&self) -> io::Result<TlsStream<TcpStream>> {
        self.trust.connect(self.tls).await
    }
}
