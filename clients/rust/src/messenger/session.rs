//! The client's directory, and the session that is kept in it.
//!
//! | File | Content |
//! | --- | --- |
//! | `session.json` | The tokens, and what was learnt about the network. Replaced as a whole |
//! | `store.db`, `store.db-*` | The [`SqliteStore`] |
//! | `uploads/` | Copies of the files that wait to be sent |
//! | `avatars/` | Downloaded avatars |

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chat::{DeviceId, InstallationId, Timestamp, UserId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use url::{Host, Url};

use super::shared::blocking;
use super::{Result, SynodError};
use crate::rest::RestClient;
use crate::store::SqliteStore;
use crate::{Config, Credentials, RestError, TokenCallback, entropy};

const SESSION_FILE: &str = "session.json";
const STORE_FILE: &str = "store.db";
pub(super) const UPLOADS: &str = "uploads";
pub(super) const AVATARS: &str = "avatars";
const DNS_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the cluster is, and where this device keeps its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessengerOptions {
    /// The client address of a node or of the load balancer, such as `https://chat.example.com`.
    /// QUIC uses the same port over UDP. The client learns of the other nodes by itself.
    pub url: String,
    /// A directory for this user alone, which is created if needed.
    ///
    /// It holds the session, the messages and the encryption keys, all unencrypted. Exclude it from
    /// backups: a client that started from a restored copy would use encryption keys a second time.
    pub directory: String,
    /// The certificates of the CAs to trust, in PEM. Without it, the system's are trusted.
    pub ca_pem: Option<String>,
    /// Whether a node may skip a long backlog of messages in an unencrypted conversation. Timelines
    /// then fetch those messages on demand.
    ///
    /// Skipped messages cause no event. Set this in an application with a user interface.
    pub skips_backlog: bool,
}

impl MessengerOptions {
    /// Returns options that trust the system's CAs and do not let nodes skip backlogs.
    pub fn new(url: impl Into<String>, directory: impl Into<String>) -> MessengerOptions {
        let (url, directory) = (url.into(), directory.into());
        MessengerOptions { url, directory, ca_pem: None, skips_backlog: false }
    }
}

/// The content of `session.json`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SessionFile {
    /// Identifies this directory to the cluster as one device, no matter which of the application's
    /// JWTs the client signs in with.
    installation_id: String,
    /// The user id that the application gave when it signed in.
    pub(super) opened_for: String,
    tokens: Option<Tokens>,
    /// The `host:port` that `addresses` were resolved from.
    authority: String,
    addresses: Vec<SocketAddr>,
    /// QUIC is not tried before this time, in Unix milliseconds.
    pub(super) udp_blocked_until_ms: u64,
}

/// The stored form of [`Credentials`].
#[derive(Clone, Serialize, Deserialize)]
struct Tokens {
    user: UserId,
    device: DeviceId,
    access_token: String,
    refresh_token: String,
    expires_at: Option<Timestamp>,
    sends_installation_id: bool,
}

pub(super) struct Session {
    options: MessengerOptions,
    host: Host,
    port: u16,
    pub(super) token: Option<TokenCallback>,
    file: Mutex<SessionFile>,
    /// Held while the file is written, so that an older state cannot replace a newer one.
    saving: Mutex<()>,
    is_in_background: AtomicBool,
}

impl Session {
    /// Checks the options. The session is empty until [`Session::load`].
    pub(super) fn new(options: MessengerOptions, token: Option<TokenCallback>) -> Result<Session> {
        let url = Url::parse(&options.url)
            .ok()
            .filter(|url| url.scheme() == "https" && url.path() == "/" && url.query().is_none());
        let endpoint =
            url.and_then(|url| Some((url.host()?.to_owned(), url.port_or_known_default()?)));
        let Some((host, port)) = endpoint else {
            let detail = "must be https://HOST or https://HOST:PORT, with a node's client port or \
                          that of the load balancer. A node's plain HTTP port cannot be used";
            return Err(SynodError::invalid("url", detail));
        };
        if options.directory.is_empty() {
            return Err(SynodError::invalid("directory", "must not be empty"));
        }
        let (file, saving, is_in_background) = Default::default();
        Ok(Session { options, host, port, token, file, saving, is_in_background })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        Path::new(&self.options.directory).join(name)
    }

    pub(super) fn store_path(&self) -> PathBuf {
        self.path(STORE_FILE)
    }

    /// Opens the store, and then reads the session. The open store locks other clients out of the
    /// directory.
    pub(super) async fn open_store(self: &Arc<Self>) -> Result<SqliteStore> {
        let session = self.clone();
        blocking(move || {
            create_private_dir(&session.path(""))?;
            let path = session.store_path();
            let store = SqliteStore::open(&path).map_err(|it| SynodError::of_file(&path, it))?;
            session.load()?;
            Ok(store)
        })
        .await
    }

    pub(super) fn load(&self) -> Result<()> {
        let path = self.path(SESSION_FILE);
        let mut file: SessionFile = match fs::read(&path) {
            Ok(json) => proto::json::from_slice(&json).map_err(|error| {
                SynodError::of_file(&path, format!("{error}; delete the file and sign in again"))
            })?,
            Err(error) if error.kind() == ErrorKind::NotFound => SessionFile::default(),
            Err(error) => return Err(SynodError::of_file(&path, error)),
        };
        if InstallationId::parse(&file.installation_id).is_err() {
            let random = InstallationId::from_random(entropy::random_bytes());
            file.installation_id = random.as_str().to_owned();
        }
        let authority = format!("{}:{}", self.host, self.port);
        if file.authority != authority {
            file = SessionFile { authority, addresses: Vec::new(), ..file };
        }
        *self.file.lock() = file;
        Ok(())
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&SessionFile) -> T) -> T {
        read(&self.file.lock())
    }

    /// Changes the session in memory. [`Session::save`] makes that durable.
    pub(super) fn change(&self, change: impl FnOnce(&mut SessionFile)) {
        change(&mut self.file.lock());
    }

    pub(super) async fn save(self: &Arc<Self>) -> Result<()> {
        let session = self.clone();
        blocking(move || {
            let _saving = session.saving.lock();
            let json = session.read(serde_json::to_vec).expect("the session is valid JSON");
            let path = session.path(SESSION_FILE);
            replace_file(&path, &json).map_err(|error| SynodError::of_file(&path, error))
        })
        .await
    }

    /// Deletes all that the client has written to the directory. The store must be closed.
    pub(super) async fn erase(self: &Arc<Self>) -> Result<()> {
        let session = self.clone();
        blocking(move || {
            let _saving = session.saving.lock();
            session.change(|file| *file = SessionFile::default());
            let store = ["", "-wal", "-shm", "-lock"].map(|suffix| format!("{STORE_FILE}{suffix}"));
            let names = [SESSION_FILE, UPLOADS, AVATARS].into_iter();
            for path in names.chain(store.iter().map(String::as_str)).map(|it| session.path(it)) {
                let remove = if path.is_dir() { fs::remove_dir_all } else { fs::remove_file };
                match remove(path.clone()) {
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        return Err(SynodError::of_file(&path, error));
                    }
                    _ => {}
                }
            }
            Ok(())
        })
        .await
    }

    pub(super) fn credentials(&self) -> Option<Credentials> {
        let tokens = self.read(|file| file.tokens.clone())?;
        Some(Credentials {
            user: tokens.user,
            device: tokens.device,
            access_token: tokens.access_token,
            refresh_token: tokens.refresh_token,
            expires_at: tokens.expires_at,
            installation_id: self.installation_id().filter(|_| tokens.sends_installation_id),
        })
    }

    pub(super) fn set_credentials(&self, credentials: Option<Credentials>) {
        self.file.lock().tokens = credentials.map(|credentials| Tokens {
            user: credentials.user,
            device: credentials.device,
            access_token: credentials.access_token,
            refresh_token: credentials.refresh_token,
            expires_at: credentials.expires_at,
            sends_installation_id: credentials.installation_id.is_some(),
        });
    }

    fn installation_id(&self) -> Option<InstallationId> {
        self.read(|file| InstallationId::parse(&file.installation_id).ok())
    }

    pub(super) fn is_in_background(&self) -> bool {
        self.is_in_background.load(Ordering::Relaxed)
    }

    pub(super) fn set_background(&self, is_in_background: bool) {
        self.is_in_background.store(is_in_background, Ordering::Relaxed);
    }

    /// Looks the URL's host up, and keeps the addresses. Returns whether they have changed.
    pub(super) async fn resolve(&self) -> Result<bool> {
        let authority = format!("{}:{}", self.host, self.port);
        let found = tokio::time::timeout(DNS_TIMEOUT, tokio::net::lookup_host(&authority)).await;
        let found = found.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())).map_err(|error| {
            SynodError::unavailable(format!("cannot look up {}: {error}", self.host))
        })?;
        let addresses = Vec::from_iter(found);
        Ok(std::mem::replace(&mut self.file.lock().addresses, addresses.clone()) != addresses)
    }

    /// Returns the configuration of a [`Client`](crate::Client). It uses the addresses saved from
    /// the last DNS lookup, so that only the first start waits for DNS.
    pub(super) async fn config(&self) -> Result<Config> {
        if self.read(|file| file.addresses.is_empty()) {
            self.resolve().await?;
        }
        let ca_pem = self.options.ca_pem.clone();
        let nodes = self.read(|file| file.addresses.clone());
        let mut config = Config::new(nodes, ca_pem.clone().unwrap_or_default().into_bytes());
        if let Host::Domain(name) = &self.host {
            config.host_names = config.nodes.iter().map(|node| (*node, name.clone())).collect();
        }
        config.trusts_system_cas = ca_pem.is_none();
        config.skip_backlog = self.options.skips_backlog;
        Ok(config)
    }

    /// Opens a session with what the application's token function returns.
    pub(super) async fn sign_in_with_token(&self, token: &TokenCallback) -> Result<Credentials> {
        let rest = rest_client(&self.config().await?)?;
        let text = token.fetch(rest.timeout()).await?.trim().to_owned();
        if text.starts_with('{') {
            return Credentials::from_json(text.as_bytes()).map_err(|error| {
                SynodError::invalid("token", format!("returned JSON that is no session: {error}"))
            });
        }
        if text.split('.').count() != 3 || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(SynodError::invalid("token", "must return a JWT, or a session as JSON"));
        }
        let installation = self.installation_id();
        let rest = rest.with_installation(installation.as_ref());
        Ok(Credentials::of_jwt(text, &rest, installation.as_ref(), None).await?)
    }

    /// Returns new tokens for the device of `old`. It stores nothing.
    pub(super) async fn renew(
        &self,
        rest: &RestClient,
        old: &Credentials,
    ) -> std::result::Result<Credentials, RestError> {
        match &self.token {
            _ if !old.refresh_token.is_empty() => rest.refresh(old).await,
            Some(token) => token.credentials(rest, old.installation_id.as_ref(), Some(old)).await,
            None => Err(RestError::InvalidConfig(
                "the token has expired, and there is no token function".to_owned(),
            )),
        }
    }
}

pub(super) fn rest_client(config: &Config) -> Result<RestClient> {
    RestClient::new(config)
        .map_err(|error| SynodError::invalid("ca_pem", format!("is needed or invalid: {error}")))
}

/// Creates a directory that only its owner can enter, unless it exists.
pub(super) fn create_private_dir(path: &Path) -> Result<()> {
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path).map_err(|error| SynodError::of_file(path, error))
}

/// Writes a file that only its owner can read. After a crash it has the old content or the new.
pub(super) fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(Path::new("."));
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(directory)?.sync_all()
}
