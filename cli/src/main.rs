//! The `synod` binary: the server, the operator's tools, the benchmarks, the demo and the terminal
//! client.
//!
//! This crate is a thin layer. A node is `node::run` and a client is `client::Client`; the code
//! here parses the command line, calls them and prints the results.

#[macro_use]
mod output;
mod address;
mod admin;
mod args;
mod commands;
mod context;
mod exit;
mod message_output;
mod node_clients;
mod operations;
mod random;
mod scrape;
mod signals;
mod style;
mod user_input;
mod user_session;
mod wait;

use args::{
    BackupCommand, BenchCommand, ChatGroup, ClusterGroup, Command, ConfigCommand, DebugCommand,
    DiagnosticsGroup, NodeCommand, RecoveryGroup, RunGroup, ShardCommand, ShellGroup,
};
use exit::{CommandResult, Failure};

/// Sessions, entries and rows are many small allocations that one thread makes and another frees.
/// The system allocator spent an eighth of a loaded node's CPU on them.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The release and the commit that it was built from, such as `0.1.0 (ebfc86c1a2)`.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("SYNOD_COMMIT"), ")");

/// Worker threads for commands other than `start`, which builds its own runtime.
const COMMAND_THREADS: usize = 2;

fn main() -> std::process::ExitCode {
    match dispatch(args::parse().command) {
        Ok(exit) => exit.into(),
        Err(failure) => {
            eprintln!("synod: {failure}");
            failure.exit.into()
        }
    }
}

fn dispatch(command: Command) -> CommandResult {
    match command {
        Command::Run(command) => dispatch_run(command),
        Command::Cluster(command) => dispatch_cluster(command),
        Command::Recovery(command) => dispatch_recovery(command),
        Command::Chat(command) => dispatch_chat(command),
        Command::Diagnostics(command) => dispatch_diagnostics(command),
        Command::Shell(ShellGroup::Completions { shell }) => commands::completions::run(shell),
    }
}

fn dispatch_run(command: RunGroup) -> CommandResult {
    match command {
        RunGroup::Demo(args) => block_on(commands::demo::demo(args)),
        RunGroup::Init(args) => commands::init::run(&args),
        RunGroup::Start(args) => commands::start::run(&args),
        RunGroup::Config(ConfigCommand::Check { config, json }) => {
            commands::start::check_config(&config, json)
        }
        RunGroup::Config(ConfigCommand::Default { json }) => commands::config::print_default(json),
        RunGroup::Config(ConfigCommand::Show { config, origin, json }) => {
            commands::config::show(&config, origin, json)
        }
        RunGroup::Config(ConfigCommand::Reload { config, operations, admin }) => {
            block_on(commands::config::reload(config, operations, admin))
        }
        RunGroup::Config(ConfigCommand::Schema) => commands::config::print_schema(),
    }
}

fn dispatch_cluster(command: ClusterGroup) -> CommandResult {
    match command {
        ClusterGroup::Status(args) => block_on(commands::status::run(args)),
        ClusterGroup::Health(args) => block_on(commands::status::health(args)),
        ClusterGroup::Node(NodeCommand::Ls(args)) => block_on(commands::node::list_nodes(args)),
        ClusterGroup::Node(NodeCommand::Show(args)) => block_on(commands::node::show_node(args)),
        ClusterGroup::Node(NodeCommand::JoinToken(args)) => {
            block_on(commands::node::create_join_token(args))
        }
        ClusterGroup::Node(NodeCommand::Drain(args)) => block_on(commands::node::drain_node(args)),
        ClusterGroup::Node(NodeCommand::Undrain(args)) => {
            block_on(commands::node::undrain_node(args))
        }
        ClusterGroup::Node(NodeCommand::ReleaseReserve(args)) => {
            block_on(commands::node::release_reserve(args))
        }
        ClusterGroup::Node(NodeCommand::Decommission(args)) => {
            block_on(commands::node::decommission_node(args))
        }
        ClusterGroup::Node(NodeCommand::Replace(args)) => {
            block_on(commands::node::replace_node(args))
        }
        ClusterGroup::Node(NodeCommand::RotateKey(args)) => commands::rotate_key::run(&args),
        ClusterGroup::Shard(ShardCommand::Ls(args)) => {
            block_on(commands::status::list_shards(args))
        }
        ClusterGroup::Shard(ShardCommand::Show(args)) => {
            block_on(commands::shard::show_shard(args))
        }
        ClusterGroup::Shard(ShardCommand::Explain(args)) => {
            block_on(commands::shard::explain_shard(args))
        }
        ClusterGroup::Shard(ShardCommand::Transfer(args)) => {
            block_on(commands::shard::transfer_shard(args))
        }
        ClusterGroup::Shard(ShardCommand::Freeze(args)) => {
            block_on(commands::shard::freeze_shard(args))
        }
        ClusterGroup::Shard(ShardCommand::Split(args)) => {
            block_on(commands::shard::split_shard(args))
        }
        ClusterGroup::Rebalance(args) => block_on(commands::rebalance::run(args)),
        ClusterGroup::Settings(args) => block_on(commands::settings::run(args)),
        ClusterGroup::Operator(args) => block_on(commands::operator::run(args)),
        ClusterGroup::ApiKey(args) => block_on(commands::api_key::run(args)),
        ClusterGroup::User(args) => block_on(commands::user::run(args)),
        ClusterGroup::Cert(args) => block_on(commands::cert::cert(args)),
        ClusterGroup::Upgrade(args) => block_on(commands::upgrade::run(args)),
        ClusterGroup::Audit(args) => block_on(commands::audit::run(args)),
        ClusterGroup::DeadLetter(args) => block_on(commands::dead_letter::run(args)),
    }
}

fn dispatch_recovery(command: RecoveryGroup) -> CommandResult {
    match command {
        RecoveryGroup::Backup(BackupCommand::Now(args)) => block_on(commands::backup::now(args)),
        RecoveryGroup::Backup(BackupCommand::Ls(args)) => block_on(commands::backup::list(args)),
        RecoveryGroup::Backup(BackupCommand::Fetch(args)) => {
            block_on(commands::backup::fetch(args))
        }
        RecoveryGroup::Backup(BackupCommand::Verify(args)) => commands::backup::verify(&args),
        RecoveryGroup::Restore(args) => commands::backup::restore(&args),
        RecoveryGroup::Recover(args) => commands::recover::run(&args),
    }
}

fn dispatch_chat(command: ChatGroup) -> CommandResult {
    match command {
        ChatGroup::Register(args) => block_on(commands::register::run(args)),
        ChatGroup::Login(args) => block_on(commands::login::run(args)),
        ChatGroup::Logout(args) => block_on(commands::logout::run(args)),
        ChatGroup::Chat(args) => block_on(commands::chat::chat(args)),
        ChatGroup::Send(args) => block_on(commands::send::run(args)),
        ChatGroup::History(args) => block_on(commands::history::run(args)),
        ChatGroup::Search(args) => block_on(commands::search::run(args)),
        ChatGroup::Tail(args) => block_on(commands::tail::run(args)),
    }
}

fn dispatch_diagnostics(command: DiagnosticsGroup) -> CommandResult {
    match command {
        DiagnosticsGroup::Doctor(args) => block_on(commands::doctor::run(args)),
        DiagnosticsGroup::Top(args) => block_on(commands::top::run(args)),
        DiagnosticsGroup::Trace(args) => block_on(commands::trace::run(args)),
        DiagnosticsGroup::Inspect(args) => commands::inspect::run(&args),
        DiagnosticsGroup::Debug(DebugCommand::Bundle(args)) => {
            block_on(commands::debug_bundle::bundle(args))
        }
        DiagnosticsGroup::Bench(BenchCommand::Send(args)) => block_on(commands::bench::send(args)),
        DiagnosticsGroup::Bench(BenchCommand::Fanout(args)) => {
            block_on(commands::bench::fanout(args))
        }
        DiagnosticsGroup::Bench(BenchCommand::Channel(args)) => {
            block_on(commands::bench::channel(args))
        }
        DiagnosticsGroup::Bench(BenchCommand::Connect(args)) => {
            block_on(commands::bench::connect(args))
        }
        DiagnosticsGroup::Bench(BenchCommand::History(args)) => {
            block_on(commands::bench::history(args))
        }
    }
}

/// Runs an async command to completion on a new runtime.
fn block_on(command: impl Future<Output = CommandResult>) -> CommandResult {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(COMMAND_THREADS)
        .enable_all()
        .build()
        .map_err(|e| Failure::internal(format!("cannot start the async runtime: {e}")))?;
    let outcome = runtime.block_on(command);
    // Do not let unfinished background tasks delay the exit.
    runtime.shutdown_background();
    outcome
}
