//! ejabberd: one node with TLS, and one PostgreSQL with fsync. Nothing is replicated.
//!
//! A message is acknowledged with stream management (XEP-0198), after it is archived (XEP-0313).
//! A group is a room (XEP-0045). The paths are those of Debian's packages.

use std::os::unix::{fs::chown, process::CommandExt as _};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::{StreamExt as _, stream};
use quick_xml::{Reader, events::Event};
use serde_json::json;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::{client::TlsStream, rustls::ClientConfig};

use super::{
    Conversation, PAGE_MESSAGES, Sender, System, Texts, USERS_MAX, connect_tls, port, trust,
};
use crate::servers::{Servers, retry};

const SCHEMA: &str = "/usr/share/ejabberd/sql/pg.sql";
/// The user and group `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65534;
const STREAM_HEADER: &str = "<stream:stream to='localhost' version='1.0' xmlns='jabber:client' \
    xmlns:stream='http://etherx.jabber.org/streams'>";

pub struct Ejabberd {
    tls: Arc<ClientConfig>,
}

impl Ejabberd {
    pub async fn start(servers: &mut Servers) -> Result<Self> {
        start_postgres(servers).await?;
        let (certificate, key) = servers.write_certificate()?;
        // JSON is valid YAML.
        let config = json!({
            "hosts": ["localhost"],
            "loglevel": "error",
            "certfiles": [certificate, key],
            // Without `ca_file`, each connection would load all root certificates of the machine.
            "ca_file": certificate,
            "listen": [{ "ip": "127.0.0.1", "port": port(0, 0), "module": "ejabberd_c2s", "tls": true }],
            "auth_method": "sql",
            "default_db": "sql",
            "sql_type": "pgsql",
            "sql_server": "127.0.0.1",
            "sql_port": port(0, 1),
            "sql_database": "postgres",
            "sql_username": "postgres",
            "sql_pool_size": 16,
            "modules": {
                "mod_mam": { "default": "always" },
                "mod_muc": { "history_size": 0, "default_room_options": { "mam": true } },
                "mod_stream_mgmt": {},
            },
        });
        let mut erl = Command::new("erl");
        erl.env("EJABBERD_CONFIG_PATH", servers.write("ejabberd.yml", &format!("{config:#}"))?);
        erl.env("EJABBERD_LOG_PATH", servers.path("ejabberd.log"));
        erl.env("ERL_LIBS", format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH));
        // Keep Erlang's schedulers from spinning while they are idle, which would take CPU time
        // from the database and the clients.
        erl.args(["+sbwt", "none", "+sbwtdcpu", "none", "+sbwtdio", "none"]);
        servers.spawn(erl.args(["-noinput", "-s", "ejabberd"]))?;
        let ejabberd = Self { tls: trust(&certificate)? };
        retry(async || ejabberd.sign_in(USERS_MAX).await).await?;
        Ok(ejabberd)
    }

    async fn sign_in(&self, user: usize) -> Result<Connection> {
        let stream = BufReader::new(connect_tls(&self.tls, port(0, 0)).await?);
        let mut connection = Connection { xml: Reader::from_reader(stream), received: 0 };
        let secret = STANDARD.encode(format!("\0u{user}\0password"));
        let auth = format!(
            "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{secret}</auth>"
        );
        let bind = "<iq type='set' id='1'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>";
        connection.request(STREAM_HEADER, "stream:features").await?;
        connection.request(&auth, "success").await?;
        connection.request(STREAM_HEADER, "stream:features").await?;
        connection.request(bind, "iq").await?;
        Ok(connection)
    }
}

async fn start_postgres(servers: &mut Servers) -> Result<()> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").context("install postgresql")?;
    let newest: Option<PathBuf> = versions.flatten().map(|version| version.path()).max();
    let programs = newest.context("install postgresql")?.join("bin");
    let data = servers.path("postgres");
    let port = port(0, 1).to_string();
    std::fs::create_dir(&data)?;
    let owner = rustix::process::geteuid().is_root().then_some(NOBODY);
    chown(&data, owner, owner)?;
    let command = |name: &str| {
        let mut command = Command::new(programs.join(name));
        if let Some(owner) = owner {
            command.uid(owner).gid(owner);
        }
        command.env("PGDATA", &data).env("PGPORT", &port).env("PGHOST", "127.0.0.1");
        command
    };
    servers.run(command("initdb").args([
        "-U",
        "postgres",
        "-A",
        "trust",
        "--no-locale",
        "-E",
        "UTF8",
    ]))?;
    servers.spawn(command("postgres").args(["-h", "127.0.0.1", "-k", "", "-B", "512MB"]))?;
    retry(async || servers.run(&mut command("pg_isready"))).await?;
    let users = format!(
        "INSERT INTO users (username, password) \
         SELECT 'u' || number, 'password' FROM generate_series(0, {USERS_MAX}) number"
    );
    servers.run(command("psql").args(["-q", "-U", "postgres", "-f", SCHEMA, "-c", &users]))
}

/// An XMPP client's stream.
struct Connection {
    xml: Reader<BufReader<TlsStream<TcpStream>>>,
    /// Stanzas received since stream management was enabled.
    received: u32,
}

/// A top-level element of the stream.
struct Element {
    name: String,
    /// The text of the `body` element that this element contains, if any.
    body: Option<String>,
}

impl Connection {
    async fn write(&mut self, xml: &str) -> Result<()> {
        self.xml.get_mut().write_all(xml.as_bytes()).await?;
        Ok(self.xml.get_mut().flush().await?)
    }

    /// Writes `xml` and reads up to the element named `response`. Returns the message bodies that
    /// were read until then.
    async fn request(&mut self, xml: &str, response: &str) -> Result<Vec<String>> {
        self.write(xml).await?;
        let mut bodies = Vec::new();
        loop {
            let element = self.read().await?;
            bodies.extend(element.body);
            match element.name.as_str() {
                "message" | "presence" | "iq" => self.received += 1,
                "r" => {
                    self.write(&format!("<a xmlns='urn:xmpp:sm:3' h='{}'/>", self.received)).await?
                }
                _ => {}
            }
            if element.name == response {
                return Ok(bodies);
            }
        }
    }

    async fn read(&mut self) -> Result<Element> {
        let mut buffer = Vec::new();
        let mut open = Vec::<String>::new();
        let mut body = None;
        loop {
            buffer.clear();
            let closed = match self.xml.read_event_into_async(&mut buffer).await? {
                Event::Start(tag) => {
                    // Do not track the stream's root element, which stays open for the whole
                    // connection.
                    open.extend(
                        Some(tag.name().as_ref().to_owned()).filter(|it| it != "stream:stream"),
                    );
                    continue;
                }
                Event::Text(text) if open.last().is_some_and(|name| name == "body") => {
                    body = Some(text.to_string());
                    continue;
                }
                Event::Empty(tag) => tag.name().as_ref().to_owned(),
                Event::End(_) => open.pop().context("the stream has ended")?,
                Event::Eof => bail!("disconnected"),
                _ => continue,
            };
            if open.last().is_some_and(|name| name.ends_with("error") || name == "failure") {
                bail!("refused: {closed}");
            }
            if open.is_empty() {
                return Ok(Element { name: closed, body });
            }
        }
    }

    /// Joins a chat room. Waits for the room's subject, which is the last thing that the server
    /// sends in response to a join.
    async fn join(&mut self, room: &str, user: usize) -> Result<()> {
        let muc = "<x xmlns='http://jabber.org/protocol/muc'/>";
        self.request(&format!("<presence to='{room}/u{user}'>{muc}</presence>"), "message").await?;
        Ok(())
    }
}

fn address(conversation: Conversation) -> String {
    if conversation.is_group() {
        format!("g{}@conference.localhost", conversation.sender)
    } else {
        format!("u{}@localhost", conversation.sender + 1)
    }
}

impl System for Ejabberd {
    type Sender = EjabberdSender;

    async fn open(&self, conversation: Conversation) -> Result<EjabberdSender> {
        let mut connection = self.sign_in(conversation.sender).await?;
        let to = address(conversation);
        if conversation.is_group() {
            connection.join(&to, conversation.sender).await?;
        }
        connection.request("<enable xmlns='urn:xmpp:sm:3'/>", "enabled").await?;
        connection.received = 0;
        let kind = if conversation.is_group() { "groupchat" } else { "chat" };
        Ok(EjabberdSender { connection, to, kind })
    }

    async fn subscribe(&self, conversation: Conversation, reader: usize) -> Result<Texts> {
        let mut connection = self.sign_in(reader).await?;
        connection.request("<presence/>", "presence").await?;
        if conversation.is_group() {
            connection.join(&address(conversation), reader).await?;
        }
        let texts = stream::try_unfold(connection, async |mut connection| {
            loop {
                if let Some(body) = connection.read().await?.body {
                    return Ok(Some((body, connection)));
                }
            }
        });
        Ok(texts.boxed_local())
    }
}

pub struct EjabberdSender {
    connection: Connection,
    to: String,
    /// The XMPP `type` attribute of this sender's messages.
    kind: &'static str,
}

impl Sender for EjabberdSender {
    /// Sends `text` and returns the current time in microseconds as the message's position, because
    /// ejabberd's archive uses such times as positions.
    async fn send(&mut self, text: &str) -> Result<u64> {
        let Self { connection, to, kind } = self;
        let message = format!("<message type='{kind}' to='{to}'><body>{text}</body></message>");
        connection.request(&(message + "<r xmlns='urn:xmpp:sm:3'/>"), "a").await?;
        Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros() as u64)
    }

    fn turn_to(&mut self, recipient: usize) {
        self.to = format!("u{recipient}@localhost");
    }

    async fn read_page(&mut self, position: u64) -> Result<Vec<String>> {
        let query = format!(
            "<iq type='set' id='1'><query xmlns='urn:xmpp:mam:2'>\
             <set xmlns='http://jabber.org/protocol/rsm'>\
             <max>{PAGE_MESSAGES}</max><after>{position}</after></set></query></iq>"
        );
        self.connection.request(&query, "iq").await
    }
}
