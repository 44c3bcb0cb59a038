//! Contexts: named cluster profiles, similar to `kubectl` contexts, stored as files in the user's
//! configuration directory.
//!
//! A running demo writes the context `demo`. A context may also have one device's session, in a
//! file that only its owner can read.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use api_types::cluster::ClaimRequest;
use serde::{Deserialize, Serialize};
use synod_client::{AdminClient, Credentials};
use tokio::{runtime::Handle, task::block_in_place};

use crate::address::{self, Address};
use crate::args::{ClientArgs, ClusterArgs};
use crate::exit::{Exit, Failure, exit_for_io_error};

/// Name of the context that a running demo writes.
pub const DEMO: &str = "demo";
/// Environment variable that selects the context if `--ctx` is not given.
const CONTEXT_ENV_VAR: &str = "SYNOD_CTX";
const CA_HINT: &str = "get the CA certificate with `synod cert ca`, or from identity/ca.pem in any node's data \
     directory";

/// The contents of a context file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Context {
    /// Client addresses of nodes.
    pub nodes: Vec<Address>,
    /// Operations ports of nodes on this machine.
    #[serde(default)]
    pub operations: Vec<Address>,
    /// Path to the CA certificate.
    pub ca: PathBuf,
    /// A cached copy of the contents of the file `ca`. It is used if the file is missing or empty.
    /// The file is empty while a shell redirection is overwriting it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_copy: Option<String>,
    /// Path to the session file, if it is not next to the context file. A demo that runs with
    /// `--data` stores the session in its data directory, so that the next run can reuse it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<PathBuf>,
    /// Process ID of the demo that wrote this context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demo: Option<u32>,
}

impl Context {
    /// Returns the CA certificate in PEM format, falling back to the cached copy.
    pub fn ca_pem(&self) -> Result<Vec<u8>, Failure> {
        match (fs::read(&self.ca), &self.ca_copy) {
            (Ok(pem), _) if !pem.is_empty() => Ok(pem),
            (_, Some(copy)) => Ok(copy.clone().into_bytes()),
            (read, None) => {
                let error = read.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into());
                let reason = format!("{}: {error}; {CA_HINT}", self.ca.display());
                Err(Failure::new(exit_for_io_error(&error), reason))
            }
        }
    }

    /// Refreshes the cached copy of the CA certificate.
    fn with_cached_ca(self) -> Context {
        let ca_copy = self.ca_pem().ok().and_then(|pem| String::from_utf8(pem).ok());
        Context { ca_copy, ..self }
    }

    /// Resolves the nodes' addresses and returns a client configuration. Blocks the current task
    /// during the DNS lookups.
    pub fn client_config(&self) -> Result<synod_client::Config, Failure> {
        let ca_pem = self.ca_pem()?;
        let resolve = || Handle::current().block_on(address::client_config(&self.nodes, ca_pem));
        block_in_place(resolve).map_err(Failure::unavailable)
    }

    /// Registers `token` as the token of the operator `name`. Idempotent.
    pub async fn register_operator(
        &self,
        secret: &str,
        name: &str,
        token: &str,
    ) -> Result<(), Failure> {
        let client = AdminClient::new(&self.client_config()?, None)?;
        let request = ClaimRequest {
            secret: secret.to_owned(),
            name: name.to_owned(),
            token: token.to_owned(),
        };
        client.claim(&request).await?;
        Ok(())
    }
}

/// The JSON format of a session file.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct SessionFile {
    schema: String,
    user: String,
    device: String,
    access: String,
    refresh: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
}

const SESSION_SCHEMA: &str = "synod/session/v1";

/// A client's connection settings and the location of its session.
#[derive(Clone)]
pub struct ClientProfile {
    /// The nodes, the CA certificate and the transport.
    pub config: synod_client::Config,
    /// Name of the context, or `None` if `--addr` and `--ca` were given.
    context: Option<String>,
    token_file: Option<PathBuf>,
}

impl ClientProfile {
    /// Loads the selected context and resolves its addresses.
    pub fn from_args(args: &ClientArgs) -> Result<ClientProfile, Failure> {
        let (profile, context) = resolve(&args.cluster)?;
        let mut config = profile.client_config()?;
        config.transport = args.transport.map(TryInto::try_into).transpose()?.unwrap_or_default();
        Ok(ClientProfile {
            config,
            context,
            token_file: args.token_file.clone().or(profile.session),
        })
    }

    fn session_file(&self) -> Result<PathBuf, Failure> {
        match (&self.token_file, &self.context) {
            (Some(file), _) => Ok(file.clone()),
            (None, Some(context)) => session_file(context),
            (None, None) => {
                Err(Failure::usage("--addr requires --token-file to identify the user"))
            }
        }
    }

    /// Loads the saved session.
    pub fn load_session(&self) -> Result<Credentials, Failure> {
        let file = self.session_file()?;
        let bytes = fs::read(&file).map_err(|error| {
            let hint = "log in first with `synod login`";
            Failure::new(Exit::NotAllowed, format!("{}: {error}; {hint}", file.display()))
        })?;
        parse_session(&bytes)
            .map_err(|reason| Failure::usage(format!("{}: {reason}", file.display())))
    }

    /// Saves the session for later commands and returns the file's path.
    ///
    /// If another process has already saved newer tokens for the same device, they are kept.
    /// Overwriting them would make a later command reuse an old refresh token, which ends the
    /// session.
    pub fn save_session(&self, session: &Credentials) -> Result<PathBuf, Failure> {
        let file = self.session_file()?;
        let is_newer = |saved: Credentials| {
            saved.device == session.device && saved.expires_at > session.expires_at
        };
        if !self.load_session().is_ok_and(is_newer) {
            write_session(&file, session).map_err(|e| write_failure(&file, &e))?;
        }
        Ok(file)
    }

    /// Returns the path of the local database of `synod chat`. It is next to the session file,
    /// because both belong to the same device.
    pub fn store_file(&self) -> Result<PathBuf, Failure> {
        Ok(store_file(&self.session_file()?))
    }

    /// Deletes the saved session, the local database and its write-ahead log.
    pub fn remove_device_files(&self) -> Result<(), Failure> {
        let session = self.session_file()?;
        let store = store_file(&session);
        for file in [store.with_extension("db-wal"), store, session] {
            match fs::remove_file(&file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(write_failure(&file, &error));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn contexts_dir() -> Result<PathBuf, Failure> {
    let env_path =
        |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    env_path("XDG_CONFIG_HOME")
        .or_else(|| env_path("HOME").map(|home| home.join(".config")))
        .map(|dir| dir.join("synod").join("contexts"))
        .ok_or_else(|| {
            Failure::new(
                Exit::NotFound,
                "cannot find the configuration directory: neither XDG_CONFIG_HOME nor HOME is set",
            )
        })
}

fn context_file(name: &str) -> Result<PathBuf, Failure> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if name.is_empty() || !name.chars().all(is_allowed) {
        return Err(Failure::usage(format!(
            "invalid context name `{name}`: use only letters, digits, `-` and `_`"
        )));
    }
    Ok(contexts_dir()?.join(format!("{name}.toml")))
}

fn session_file(name: &str) -> Result<PathBuf, Failure> {
    Ok(context_file(name)?.with_extension("session.json"))
}

fn store_file(session: &Path) -> PathBuf {
    session.with_extension("db")
}

/// Returns the path of a context's operator token.
pub fn operator_token_file(name: &str) -> Result<PathBuf, Failure> {
    Ok(context_file(name)?.with_extension("operator"))
}

/// Reads a token file.
pub fn read_token(file: &Path) -> io::Result<String> {
    fs::read_to_string(file).map(|text| text.trim().to_owned())
}

/// Writes a secret to a file that only its owner can read.
pub fn write_secret(path: &Path, secret: &str) -> Result<(), Failure> {
    write_private(path, secret.as_bytes()).map_err(|e| write_failure(path, &e))
}

fn write_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::NotAllowed, format!("{}: {error}", path.display()))
}

/// Returns the selected context and its name, or an unnamed context built from `--addr` and `--ca`.
pub fn resolve(args: &ClusterArgs) -> Result<(Context, Option<String>), Failure> {
    let Some(ca) = &args.ca else {
        let name = selected_name(args)?;
        return Ok((load(&name)?, Some(name)));
    };
    let ca = std::path::absolute(ca).map_err(Failure::internal)?;
    Ok((Context { nodes: args.addr.clone(), ca, ..Context::default() }, None))
}

/// Returns the name of the selected context: the one given explicitly, else the only one, else
/// `demo`.
pub fn selected_name(args: &ClusterArgs) -> Result<String, Failure> {
    match explicit_name(args) {
        Some(name) => Ok(name),
        None => default_name(&list_names()?),
    }
}

/// Returns the context name given by `--ctx` or the environment.
fn explicit_name(args: &ClusterArgs) -> Option<String> {
    let from_env = || std::env::var(CONTEXT_ENV_VAR).ok().filter(|name| !name.is_empty());
    args.ctx.clone().or_else(from_env)
}

fn default_name(names: &[String]) -> Result<String, Failure> {
    match names {
        [only] => Ok(only.clone()),
        names if names.iter().any(|name| name == DEMO) => Ok(DEMO.to_owned()),
        [] => Err(Failure::new(
            Exit::NotFound,
            format!("no context exists: {}", selection_hint(names)),
        )),
        _ => Err(Failure::usage(format!("several contexts exist: {}", selection_hint(names)))),
    }
}

/// Returns a hint on how to select or create a context.
fn selection_hint(names: &[String]) -> String {
    match names {
        [] => "create one with `synod operator claim`, or pass --addr, --ca and --token-file"
            .to_owned(),
        names => format!("set --ctx or {CONTEXT_ENV_VAR} to one of {}", names.join(", ")),
    }
}

/// Returns the names of all contexts, sorted.
fn list_names() -> Result<Vec<String>, Failure> {
    let files =
        fs::read_dir(contexts_dir()?).into_iter().flatten().flatten().map(|file| file.path());
    let contexts = files.filter(|path| path.extension().is_some_and(|kind| kind == "toml"));
    let mut names: Vec<String> =
        contexts.filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned())).collect();
    names.sort_unstable();
    Ok(names)
}

/// Reads a context.
pub fn load(name: &str) -> Result<Context, Failure> {
    let path = context_file(name)?;
    let text = fs::read_to_string(&path).map_err(|_| {
        let hint = selection_hint(&list_names().unwrap_or_default());
        Failure::new(Exit::NotFound, format!("context `{name}` not found: {hint}"))
    })?;
    toml::from_str(&text).map_err(|e| Failure::usage(format!("{}: {e}", path.display())))
}

/// Writes a context, and its session if there is one.
pub fn save(name: &str, context: &Context, session: Option<&Credentials>) -> Result<(), Failure> {
    let path = context_file(name)?;
    let text = toml::to_string_pretty(&context.clone().with_cached_ca())
        .expect("a context is serializable");
    write_private(&path, text.as_bytes()).map_err(|e| write_failure(&path, &e))?;
    if let Some(session) = session {
        let path = context.session.clone().map_or_else(|| session_file(name), Ok)?;
        write_session(&path, session).map_err(|e| write_failure(&path, &e))?;
    }
    Ok(())
}

/// Loads the session in `file`, or returns `None` if it is missing or invalid.
pub fn try_load_session(file: &Path) -> Option<Credentials> {
    parse_session(&fs::read(file).ok()?).ok()
}

/// Updates a context's node addresses and cached CA certificate, if they have changed.
///
/// Write errors are ignored: the old context is still usable, and the next command tries again.
pub fn refresh(name: &str, current_nodes: impl FnOnce(&[Address]) -> Vec<Address>) {
    let Ok(context) = load(name) else { return };
    let nodes = current_nodes(&context.nodes);
    let refreshed = Context { nodes, ..context.clone() }.with_cached_ca();
    if refreshed != context {
        let _ = save(name, &refreshed, None);
    }
}

/// Removes a context and its files if this process wrote the context. If another demo has since
/// overwritten the context, it is not removed.
pub fn remove_if_owned(name: &str) {
    let Ok(path) = context_file(name) else { return };
    if load(name).is_ok_and(|context| context.demo == Some(std::process::id())) {
        // Errors are ignored: the next demo overwrites these files.
        let _ = fs::remove_file(path);
        if let Ok(session) = session_file(name) {
            let _ = fs::remove_file(store_file(&session));
            let _ = fs::remove_file(session);
        }
        if let Ok(operator) = operator_token_file(name) {
            let _ = fs::remove_file(operator);
        }
    }
}

fn write_session(path: &Path, session: &Credentials) -> io::Result<()> {
    let session = SessionFile {
        schema: SESSION_SCHEMA.to_owned(),
        user: session.user.to_string(),
        device: session.device.to_string(),
        access: session.access_token.clone(),
        refresh: session.refresh_token.clone(),
        expires_at_ms: session.expires_at.map(|at| at.0),
    };
    write_private(path, &serde_json::to_vec_pretty(&session).expect("a session is serializable"))
}

fn parse_session(bytes: &[u8]) -> Result<Credentials, String> {
    let invalid = |e| format!("not a session file written by `synod login`: {e}");
    let session: SessionFile = proto::json::from_slice(bytes).map_err(invalid)?;
    if session.schema != SESSION_SCHEMA {
        return Err(format!("unsupported session file: expected schema {SESSION_SCHEMA}"));
    }
    Ok(Credentials {
        user: chat::UserId::parse(&session.user).map_err(|e| e.to_string())?,
        device: session
            .device
            .parse()
            .map_err(|_| "invalid session file: the device ID must be 16 hex digits".to_owned())?,
        access_token: session.access,
        refresh_token: session.refresh,
        expires_at: session.expires_at_ms.map(chat::Timestamp),
        installation_id: None,
    })
}

/// Atomically writes a file that only its owner can read.
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temp_path = path.with_extension(format!("{}.new", std::process::id()));
    let mut file = open_private(&temp_path)?;
    file.set_len(0)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temp_path, path)
}

/// Opens a file for writing, creating it with mode 0600 if it does not exist.
pub fn open_private(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_round_trips_and_its_file_is_private() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("deep/alice.json");
        let session = Credentials {
            user: chat::UserId::parse("alice").expect("valid"),
            device: chat::DeviceId(0xab),
            access_token: "a".into(),
            refresh_token: "r".into(),
            expires_at: Some(chat::Timestamp(77)),
            installation_id: None,
        };
        write_session(&path, &session).expect("writable");
        assert!(try_load_session(&path) == Some(session));
        let mode = fs::metadata(&path).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(parse_session(b"{}").is_err());
    }

    #[test]
    fn default_context_is_the_only_one_or_demo() {
        let choose =
            |names: &str| default_name(&names.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(choose("synod"), Ok("synod".to_owned()));
        assert_eq!(choose("demo synod"), Ok("demo".to_owned()));
        let several = choose("east west").expect_err("the choice is ambiguous");
        assert_eq!(several.exit, Exit::Usage);
        assert!(several.message.ends_with("to one of east, west"), "{several}");
        assert_eq!(super::default_name(&[]).expect_err("no context exists").exit, Exit::NotFound);
    }

    #[test]
    fn old_context_format_loads_and_host_names_round_trip() {
        let old_format = "nodes = [\"10.0.0.5:7400\", \"[::1]:7410\"]\nca = \"/ca.pem\"\n";
        let mut context: Context = toml::from_str(old_format).expect("readable");
        assert_eq!(context.nodes[1], Address::Ip("[::1]:7410".parse().expect("an address")));
        context.nodes.push(Address::Name("n1".to_owned(), 7400));
        let text = toml::to_string_pretty(&context).expect("a context is serializable");
        assert!(text.contains("\"n1:7400\""), "{text}");
        assert_eq!(toml::from_str::<Context>(&text).expect("readable"), context);
    }

    #[test]
    fn cached_ca_is_used_only_if_the_file_is_missing_or_empty() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let ca = dir.path().join("ca.pem");
        let context = || Context { ca: ca.clone(), ..Context::default() };
        let missing = context().ca_pem().expect_err("the file is missing");
        assert_eq!(missing.exit, Exit::NotFound);
        fs::write(&ca, "one").expect("writable");
        let cached = context().with_cached_ca();
        // Simulate `synod cert ca > ca.pem`, where the shell truncates the file before the command
        // starts. The cached copy must then be used.
        fs::write(&ca, "").expect("writable");
        assert_eq!(cached.ca_pem(), Ok(b"one".to_vec()));
        let message = context().ca_pem().expect_err("the file is empty").to_string();
        assert!(message.contains("synod cert ca"), "{message}");
        fs::write(&ca, "another").expect("writable");
        assert_eq!(cached.ca_pem(), Ok(b"another".to_vec()));
        let refreshed = cached.with_cached_ca();
        fs::remove_file(&ca).expect("the file exists");
        assert_eq!(refreshed.ca_pem(), Ok(b"another".to_vec()));
    }

    #[test]
    fn saving_a_session_does_not_overwrite_newer_tokens() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let profile = ClientProfile {
            config: synod_client::Config::new(Vec::new(), Vec::new()),
            context: None,
            token_file: Some(dir.path().join("alice.json")),
        };
        let session = |device, access: &str, expires_at| Credentials {
            user: chat::UserId::parse("alice").expect("valid"),
            device: chat::DeviceId(device),
            access_token: access.into(),
            refresh_token: "r".into(),
            expires_at: Some(chat::Timestamp(expires_at)),
            installation_id: None,
        };
        let saved_token = || profile.load_session().expect("saved").access_token;
        for (credentials, expected) in [
            (session(1, "first", 10), "first"),
            (session(1, "renewed", 20), "renewed"),
            (session(1, "first", 10), "renewed"),
            (session(2, "of a new login", 15), "of a new login"),
        ] {
            profile.save_session(&credentials).expect("a writable directory");
            assert_eq!(saved_token(), expected);
        }
    }

    #[test]
    fn context_name_cannot_escape_the_contexts_directory() {
        for name in ["", "../x", "a/b", "x.toml"] {
            assert!(context_file(name).is_err(), "{name}");
        }
    }
}
