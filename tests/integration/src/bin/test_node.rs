//! Runs one node as its own process, as the product's binary does, for tests that measure
//! per-process resource use.
//!
//! Usage: `test_node <node.toml> [--cheap-passwords]`. The node stops when standard input is
//! closed.

use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::ExitCode;

use node::config::Config;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio_util::sync::CancellationToken;

/// The product's allocator, because it determines how much memory is returned to the OS.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // As in `cli/src/main.rs`.
    mimalloc::option_set(mimalloc::sys::mi_option_page_max_reclaim, 4);
    let Some(path) = std::env::args().nth(1) else { return ExitCode::FAILURE };
    let cheap_passwords = std::env::args().any(|argument| argument == "--cheap-passwords");
    let config = match Config::load(Path::new(&path)) {
        Ok(config) => Config { cheap_passwords, ..config },
        Err(error) => return report_failure(&error),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let Ok(runtime) = runtime else { return ExitCode::FAILURE };
    let result = runtime.block_on(async {
        let stop = CancellationToken::new();
        let node = node::run(config, stop.clone());
        tokio::pin!(node);
        tokio::select! {
            result = &mut node => return result,
            () = wait_for_stdin_close() => stop.cancel(),
        }
        node.await
    });
    runtime.shutdown_background();
    result.map_or_else(|error| report_failure(&error), |()| ExitCode::SUCCESS)
}

/// Waits until the pipe on standard input is closed: the parent has exited or wants the node to
/// stop.
async fn wait_for_stdin_close() {
    let stdin = std::io::stdin().as_fd().try_clone_to_owned().expect("standard input is open");
    let mut pipe = Receiver::from_owned_fd(stdin).expect("standard input is a pipe");
    let _ = pipe.read_u8().await;
}

fn report_failure(error: &dyn std::fmt::Display) -> ExitCode {
    eprintln!("test_node: {error}");
    ExitCode::FAILURE
}
