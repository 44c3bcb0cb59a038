//! One local `synod` process, with its own configuration file, data directory and log.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use serde_json::Value;

use crate::http::fetch_status;
use crate::ports::free;
use crate::{Home, Polling};

/// Builds the command that runs a binary, for example in a network namespace.
type Launcher = Box<dyn Fn(&Path) -> Command + Send + Sync>;

/// One node's addresses, files and process. Dropping it kills the process.
///
/// The methods panic if the node's files cannot be accessed, or if they need a process and the node
/// has none.
pub struct TestNode {
    /// The address for clients and operators.
    pub client: SocketAddr,
    /// The address for other nodes.
    pub peer: SocketAddr,
    /// The address of `/status`, `/readyz` and `/metrics`.
    pub operations: SocketAddr,
    /// The data directory.
    pub data: PathBuf,
    /// The build that the next start runs.
    pub release: Release,
    /// Environment variables for the next start.
    pub environment: Vec<(&'static str, PathBuf)>,
    /// How the next start runs the binary.
    pub launcher: Launcher,
    config_file: PathBuf,
    child: Option<Child>,
    /// The length of the log at the last start.
    log_start: usize,
}

/// Which build of the binary a node runs.
#[derive(Clone, Default)]
pub enum Release {
    /// The build under test.
    #[default]
    Current,
    /// The build under test, simulating the next release.
    Next,
    /// Like `Next`, but writes the new format before all nodes can read it.
    NextWritingEarly,
    /// The binary at this path.
    Other(PathBuf),
}

impl TestNode {
    /// Writes a configuration file that has the client, peer and operations addresses, followed by
    /// the text `config`.
    ///
    /// `config` may start with more keys of the `[listen]` section. Nodes that share `home` must
    /// each have a different `number`.
    pub fn new(home: &Home, number: usize, addresses: [SocketAddr; 3], config: &str) -> TestNode {
        let dir = home.path.join(format!("site-{number}"));
        fs::create_dir_all(&dir).expect("a directory");
        let [client, peer, operations] = addresses;
        let config_file = dir.join("node.toml");
        let text = format!(
            "data = \"data\"\n[listen]\nclient = \"{client}\"\npeer = \"{peer}\"\n\
             operations = \"{operations}\"\n{config}"
        );
        fs::write(&config_file, text).expect("writable");
        TestNode {
            client,
            peer,
            operations,
            data: dir.join("data"),
            release: Release::Current,
            environment: Vec::new(),
            launcher: Box::new(|binary| Command::new(binary)),
            config_file,
            child: None,
            log_start: 0,
        }
    }

    /// Writes a configuration with free ports and small test settings.
    pub fn prepare(home: &Home, number: usize) -> TestNode {
        TestNode::prepare_with(home, number, "")
    }

    /// Like [`Self::prepare`], with `extra_config` appended to the configuration.
    ///
    /// The configuration makes journal segments small, because each node fills two segments with
    /// zeros and reads them at every start.
    pub fn prepare_with(home: &Home, number: usize, extra_config: &str) -> TestNode {
        let config = format!(
            "[runtime]\nconnection_threads = 1\nraft_threads = 1\n[storage]\nsegment_bytes = 2097152\n\
             [cluster]\nopen_registration = true\nshards = 4\n{extra_config}"
        );
        TestNode::new(home, number, [free(), free(), free()], &config)
    }

    /// Prepares a node that uses the shipped default settings.
    ///
    /// Its configuration file only turns on open registration and sets the addresses.
    /// `extra_config` is appended, and may start with more keys of the `[listen]` section.
    pub fn with_defaults(home: &Home, number: usize, extra_config: &str) -> TestNode {
        let node = TestNode::new(home, number, [free(), free(), free()], extra_config);
        let listen = "[cluster]\nopen_registration = true\n[listen]";
        node.edit_config(|text| text.replacen("[listen]", listen, 1));
        node
    }

    /// Removes `open_registration` from the configuration, so that the cluster that this node
    /// bootstraps uses the default registration setting.
    pub fn with_default_registration(self) -> TestNode {
        self.edit_config(|text| text.replace("open_registration = true\n", ""));
        self
    }

    /// Makes the node advertise a host name, as nodes in containers do.
    pub fn with_host_name(self) -> TestNode {
        let port = self.client.port();
        self.edit_config(|text| format!("{text}[advertise]\nclient = \"localhost:{port}\"\n"));
        self
    }

    /// Assigns new ports, which take effect at the next start.
    pub fn change_ports(&mut self) {
        let new = [free(), free(), free()];
        for (old, new) in [self.client, self.peer, self.operations].iter().zip(new) {
            self.edit_config(|text| text.replace(&old.to_string(), &new.to_string()));
        }
        [self.client, self.peer, self.operations] = new;
    }

    /// Adds `peer` to the addresses at which the node looks for the cluster at its next start.
    pub fn add_seed_peer(&mut self, peer: SocketAddr) {
        self.edit_config(|text| format!("peers = [\"{peer}\"]\n{text}"));
    }

    fn edit_config(&self, edit: impl FnOnce(String) -> String) {
        let text = fs::read_to_string(&self.config_file).expect("the configuration file exists");
        fs::write(&self.config_file, edit(text)).expect("writable");
    }

    /// Returns the path of the configuration file.
    pub fn config_path(&self) -> &str {
        self.config_file.to_str().expect("plain")
    }

    /// Starts the process, with a join token if the node is new. Does not wait for it.
    pub fn try_start(&mut self, home: &Home, join: Option<&str>) -> Result<(), String> {
        let log = self.config_file.with_extension("log");
        let log = File::options().create(true).append(true).open(log).expect("writable");
        self.log_start = log.metadata().expect("the log exists").len() as usize;
        let (binary, simulate_next) = match &self.release {
            Release::Current => (&home.binary, None),
            Release::Next => (&home.binary, Some("1")),
            Release::NextWritingEarly => (&home.binary, Some("early")),
            Release::Other(binary) => (binary, None),
        };
        let args = ["start", "--config", self.config_path()];
        let mut command = home.configure((self.launcher)(binary), &args);
        command.args(join.iter().flat_map(|token| ["--join", token]));
        command.envs(simulate_next.map(|mode| ("SYNOD_REHEARSE_NEXT", mode)));
        command.envs(self.environment.iter().cloned());
        let child = command.stdout(Stdio::null()).stderr(log).spawn();
        self.child = Some(child.map_err(|error| format!("{}: {error}", binary.display()))?);
        Ok(())
    }

    /// Like [`Self::try_start`], but panics on failure.
    pub fn start(&mut self, home: &Home, join: Option<&str>) {
        self.try_start(home, join).expect("the binary runs");
    }

    /// Waits until the node reports its status. Fails with its log if it exits first.
    pub fn try_wait_until_serving(&mut self, polling: Polling) -> Result<(), String> {
        polling.until("the node serves", || {
            Ok(self.has_exited() || fetch_status(self.operations)["node"].is_u64())
        })?;
        let status = self.exit_status();
        status
            .map_or(Ok(()), |status| Err(format!("the node exited with {status}: {}", self.log())))
    }

    /// Like [`Self::try_wait_until_serving`], but panics on failure.
    pub fn wait_until_serving(&mut self) {
        self.try_wait_until_serving(Polling::TEST).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Returns this node's id if the output of `synod node ls` lists it as ready.
    pub fn id_if_ready(&self, listing: &Value) -> Option<u64> {
        // Match by port, because the node may advertise a host name.
        let port = format!(":{}", self.client.port());
        let is_this = |node: &Value| node["client"].as_str().is_some_and(|it| it.ends_with(&port));
        let mut nodes = listing["nodes"].as_array()?.iter();
        nodes.find(|node| is_this(node) && node["state"] == "ready")?["node"].as_u64()
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the node was started").id()
    }

    /// Returns the log since the last start.
    pub fn log(&self) -> String {
        let log = fs::read(self.config_file.with_extension("log")).expect("the node was started");
        String::from_utf8_lossy(&log[self.log_start..]).into_owned()
    }

    /// Prints the last lines of the log, if there is one. The node's directory is deleted when the
    /// test ends, so this output is the only way to diagnose a failure on another machine.
    #[allow(clippy::print_stderr, reason = "the test runner shows it with the failure")]
    fn print_log_end(&self) {
        const LINES: usize = 25;
        let Ok(log) = fs::read(self.config_file.with_extension("log")) else { return };
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        let end = lines[lines.len().saturating_sub(LINES)..].join("\n");
        eprintln!("-- the end of the log of the node at {}:\n{end}", self.client);
    }

    /// Returns whether the node was started and has not been killed since.
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    fn exit_status(&mut self) -> Option<ExitStatus> {
        let child = self.child.as_mut().expect("the node was started");
        child.try_wait().expect("waiting for the child succeeds")
    }

    /// Returns the exit code, or `None` if the process is running or was killed by a signal.
    pub fn exit_code(&mut self) -> Option<i32> {
        self.exit_status()?.code()
    }

    /// Returns whether the process has exited.
    pub fn has_exited(&mut self) -> bool {
        self.exit_status().is_some()
    }

    /// Sends SIGTERM, as a service manager does.
    pub fn terminate(&self) {
        signal(self.pid(), "TERM");
    }

    /// Sends SIGTERM and waits for the process to exit with 0, unless it has exited already.
    pub fn stop(&mut self, polling: Polling) -> Result<(), String> {
        if !self.has_exited() {
            self.terminate();
            polling.until("the node stops", || Ok(self.has_exited()))?;
            if self.exit_code() != Some(0) {
                return Err(format!("the node did not stop gracefully:\n{}", self.log()));
            }
        }
        self.child = None;
        Ok(())
    }

    /// Sends SIGKILL and waits for the process to exit, if there is one.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            self.print_log_end();
        }
    }
}

/// Sends the signal with this name, such as `TERM`. Panics if the process does not exist.
pub fn signal(pid: u32, name: &str) {
    let sent = Command::new("kill").args(["-s", name, &pid.to_string()]).status();
    assert!(sent.expect("kill runs").success(), "{name} could not be sent to {pid}");
}
