//! `synod start` and `synod config check`.
//!
//! The node itself is `node::run`. This module adds what a process needs around it: loading the
//! configuration, logging, the runtime, signal handling and the exit code.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    os::unix::process::CommandExt as _,
    path::Path,
    sync::Arc,
    time::Duration,
};

use common::exit::{
    CommandResult, Exit, Failure, exit_for_io_error, exit_for_store_error, identity_failure,
};
use common::node_config::load_config;
use common::outln;
use node::config::{Config, LogConfig};
use node::identity::{self, JoinOutcome, JoinToken};
use node::{ConfigReloader, LogQueue, ReloadReport, SetLogFilter};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, fmt};

use crate::server::args::StartArgs;
use crate::server::log_fields::LastValues;

/// How long a node may take to stop gracefully after its parent process is gone. Also limits the
/// runtime's shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an exiting process waits for stderr to take its last log lines.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a node until SIGTERM, SIGINT or a fatal error.
pub(crate) fn run(args: &StartArgs) -> CommandResult {
    // Fail early if the working directory does not exist, because the storage engine reads it and
    // would panic.
    std::env::current_dir().map_err(|error| {
        Failure::usage(format!("the working directory no longer exists, use another one: {error}"))
    })?;
    let config = load_config(&args.config)?;
    let queue = LogQueue::start(std::io::stderr())
        .map_err(|e| Failure::internal(format!("cannot start the log thread: {e}")))?;
    report_panics_to(queue.clone());
    // From here on, nothing writes to stderr directly, because a write to a full pipe would block
    // and keep the process from exiting.
    let exit = serve(args, config, &queue).unwrap_or_else(|failure| {
        queue.push(format!("synod: {failure}\n").into_bytes());
        failure.exit
    });
    queue.flush(LOG_FLUSH_TIMEOUT);
    Ok(exit)
}

/// Installs a panic hook that writes to the log queue. The default hook writes to stderr directly,
/// which can block.
fn report_panics_to(queue: LogQueue) {
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        let backtrace = Backtrace::capture();
        let mut report = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
        if backtrace.status() == BacktraceStatus::Captured {
            report.push_str(&backtrace.to_string());
        }
        queue.push(report.into_bytes());
        queue.flush(LOG_FLUSH_TIMEOUT);
    }));
}

fn serve(args: &StartArgs, config: Config, queue: &LogQueue) -> CommandResult {
    let set_log_filter = init_logging(&config.log, queue.clone())?;
    let reload = Arc::new(ConfigReloader::new(&args.config, &config, set_log_filter));
    let threads = config.runtime.connection_thread_count();
    // If only one thread is configured, run the node and its connections together on the current
    // thread. A message then moves to another thread only to reach its Raft group.
    let mut builder = match threads {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = builder
        .worker_threads(threads)
        .enable_all()
        .build()
        .map_err(|e| Failure::internal(format!("cannot start the async runtime: {e}")))?;
    let outcome = runtime.block_on(run_node(args, config, reload));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    outcome
}

/// Runs `synod config check`: validates a node's configuration file and the files that it names.
pub(crate) async fn check_config(path: &Path, as_json: bool) -> CommandResult {
    let config = load_config(path)?;
    parse_log_filter(&config.log)?;
    node::check_config(&config).await.map_err(|error| node_failure(&error))?;
    let cluster = &config.cluster;
    let file = path.display();
    if as_json {
        let data = &config.data;
        let is_static = config.is_static_cluster();
        outln!(
            "{}",
            json!({ "schema": "synod/config-check/v1", "file": path, "data": data, "staticMembership": is_static })
        );
    } else if config.is_static_cluster() {
        outln!(
            "{file}: valid; node {} of cluster {}, {} bootstrap nodes, {} shards, {} replicas",
            config.node,
            cluster.id,
            cluster.nodes.len(),
            cluster.shard_count(),
            cluster.replication
        );
    } else {
        outln!(
            "{file}: valid; the node can bootstrap or join a cluster, with its data in {}",
            config.data.display()
        );
    }
    Ok(Exit::Ok)
}

/// Loads the configuration of a stopped node.
///
/// If `node_key` is given, it replaces the configured path of the key file. This is needed when the
/// configured file exists only while the service runs, as a systemd credential does.
pub(crate) fn load_stopped_config(path: &Path, node_key: Option<&Path>) -> Result<Config, Failure> {
    let mut config = load_config(path)?;
    if let Some(key) = node_key {
        config.storage.node_key = Some(key.to_owned());
    }
    if let Some(key) = &config.storage.node_key
        && let Err(error) = std::fs::File::open(key)
    {
        let message = format!(
            "cannot read the node key {}: {error}. Pass the key file with --node-key; under \
             systemd it is the file that LoadCredential names in the unit, such as \
             /etc/synod/node.key",
            key.display()
        );
        return Err(Failure::new(exit_for_io_error(&error), message));
    }
    Ok(config)
}

fn parse_log_filter(log: &LogConfig) -> Result<EnvFilter, Failure> {
    EnvFilter::try_new(&log.filter)
        .map_err(|e| Failure::usage(format!("invalid log.filter `{}`: {e}", log.filter)))
}

/// Installs the log subscriber. Returns a callback that replaces the log filter.
fn init_logging(log: &LogConfig, queue: LogQueue) -> Result<SetLogFilter, Failure> {
    let (filter, handle) = tracing_subscriber::reload::Layer::new(parse_log_filter(log)?);
    let layer = fmt::layer().with_writer(move || queue.clone());
    let layer = if log.json {
        layer.json().boxed()
    } else {
        layer.with_ansi(false).fmt_fields(LastValues).boxed()
    };
    let installed = tracing_subscriber::registry().with(filter).with(layer).try_init();
    installed.map_err(|e| Failure::internal(format!("cannot initialize logging: {e}")))?;
    Ok(Box::new(move |filter| {
        let new = EnvFilter::try_new(filter).map_err(|e| format!("`{filter}`: {e}"))?;
        handle.reload(new).map_err(|e| e.to_string())
    }))
}

/// Joins the cluster, unless this node is already a member. `token` is the join token, or `@FILE`
/// to read it from a file.
async fn join_cluster(config: &Config, token: &str) -> Result<(), Failure> {
    let token = match token.strip_prefix('@') {
        Some(file) => std::fs::read_to_string(file)
            .map_err(|e| Failure::new(exit_for_io_error(&e), format!("{file}: {e}")))?,
        None => token.to_owned(),
    };
    let token = JoinToken::parse(&token).map_err(|error| identity_failure(&error))?;
    match identity::join(config, &token).await.map_err(|error| identity_failure(&error))? {
        JoinOutcome::Joined { node, cluster } => {
            tracing::info!(node, cluster, "joined the cluster")
        }
        JoinOutcome::AlreadyMember { node, cluster } => {
            tracing::info!(
                node,
                cluster,
                "node is already a cluster member; ignoring the join token"
            );
        }
    }
    Ok(())
}

async fn run_node(args: &StartArgs, config: Config, reload: Arc<ConfigReloader>) -> CommandResult {
    let version = env!("CARGO_PKG_VERSION");
    let commit = env!("SYNOD_COMMIT");
    tracing::info!(version, commit, config = %args.config.display(), "starting synod");
    if let Some(token) = &args.join {
        join_cluster(&config, token).await?;
    }
    let stop = CancellationToken::new();
    let reload_task = tokio::spawn(reload_on_sighup(Arc::clone(&reload)));
    let mut node = node::run_reloadable(config, Some(reload), stop.clone());
    let result = tokio::select! {
        // Check stdin before the node's result. Once stdin has closed, another node of the same
        // parent process may delete the directory that they share, which can make this node fail.
        // That failure should not be reported.
        biased;
        stdin_result = wait_for_stdin_close(args.until_stdin_ends) => {
            stdin_result?;
            stop.cancel();
            // The parent process is gone, so nobody would read the node's result. Wait for the node
            // to stop, but ignore its result.
            let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut node).await;
            return args.cleanup_dir.as_deref().map_or(Ok(Exit::Ok), exit_and_remove);
        }
        signal_result = wait_for_stop_signal() => {
            signal_result?;
            None
        }
        result = &mut node => Some(result),
    };
    let result = match result {
        Some(result) => result,
        None => {
            stop.cancel();
            node.await
        }
    };
    reload_task.abort();
    result.map(|()| Exit::Ok).map_err(|error| node_failure(&error))
}

/// Reloads the configuration on each SIGHUP, like `synod config reload`, and logs the result.
async fn reload_on_sighup(reload: Arc<ConfigReloader>) {
    let Ok(mut hangups) = signal(SignalKind::hangup()) else {
        tracing::warn!("cannot install the SIGHUP handler; use `synod config reload` instead");
        return;
    };
    while hangups.recv().await.is_some() {
        let reload = Arc::clone(&reload);
        match tokio::task::spawn_blocking(move || reload.reload()).await {
            Ok(Ok(ReloadReport { applied, needs_restart })) => {
                let applied = applied.join(", ");
                let needs_restart = needs_restart.join(", ");
                tracing::info!(%applied, %needs_restart, "configuration reloaded");
            }
            Ok(Err(error)) => {
                tracing::error!(%error, "configuration reload failed: nothing was changed")
            }
            Err(error) => tracing::error!(%error, "configuration reload task failed"),
        }
    }
}

/// Maps the error of a node that failed to start, or had to stop, to a failure with the matching
/// exit code.
fn node_failure(error: &node::Error) -> Failure {
    let exit = match error {
        node::Error::Identity(error) => return identity_failure(error),
        node::Error::Config(_) | node::Error::Tls(_) => Exit::Usage,
        node::Error::File { source, .. } => exit_for_io_error(source),
        node::Error::Store(error) => exit_for_store_error(error),
        node::Error::UnsupportedLevel(_) | node::Error::Rejected { .. } => Exit::Rejected,
        node::Error::Peer(_) | node::Error::Client(_) | node::Error::Operations { .. } => {
            let advice = "run `synod doctor --config FILE` for advice";
            return Failure::new(Exit::Rejected, format!("{error}; {advice}"));
        }
        node::Error::Raft(_) | node::Error::Fatal(_) => Exit::Internal,
    };
    Failure::new(exit, error)
}

/// Waits for SIGTERM or SIGINT.
async fn wait_for_stop_signal() -> Result<(), Failure> {
    let listen = |kind| signal(kind).map_err(Failure::internal);
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    tracing::info!("received a stop signal; shutting down");
    Ok(())
}

/// Waits until stdin closes, which means that the parent process is gone. Never returns unless
/// `enabled`.
async fn wait_for_stdin_close(enabled: bool) -> Result<(), Failure> {
    use std::os::fd::AsFd as _;
    if !enabled {
        return std::future::pending().await;
    }
    let not_a_pipe = |e: std::io::Error| Failure::usage(format!("stdin must be a pipe: {e}"));
    let stdin = std::io::stdin().as_fd().try_clone_to_owned().map_err(not_a_pipe)?;
    let pipe = tokio::net::unix::pipe::Receiver::from_owned_fd(stdin).map_err(not_a_pipe)?;
    let mut bytes = [0; 64];
    loop {
        pipe.readable().await.map_err(not_a_pipe)?;
        match pipe.try_read(&mut bytes) {
            Ok(0) => return Ok(()),
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(_) => return Ok(()),
        }
    }
}

/// Removes `dir` by replacing this process with `rm`. `dir` belongs to the parent process, which
/// has exited.
///
/// Storage threads can outlive the shutdown timeout. If this process removed the directory itself,
/// they could create files in it again. `exec` ends those threads before `rm` starts. So when the
/// last of the parent's nodes removes the directory, nothing is writing to it any more.
fn exit_and_remove(dir: &Path) -> CommandResult {
    // `exec` returns only if it fails, as in a container image without `rm`.
    let _ = std::process::Command::new("rm").args(["-rf", "--"]).arg(dir).exec();
    match std::fs::remove_dir_all(dir) {
        Err(error) if dir.exists() => Err(Failure::internal(error)),
        _ => Ok(Exit::Ok),
    }
}
