//! Tests obtaining a public certificate from a real ACME server, `pebble`, which is available as a
//! package in Linux distributions.
//!
//! Build `synod` with `cargo build --workspace`, then run `cargo test --workspace --test acme`.
//! Plain `cargo test` skips this test, so that running the default tests requires only Rust.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustls::pki_types::ServerName;
use serde_json::json;
use tests::{Cluster, http, ports::free, tls};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};
use tokio_rustls::client::TlsStream;
use transport::ca::CertificateAuthority;

/// The only name that resolves to this host on every machine.
const HOST_NAME: &str = "localhost";
/// Time for one node to order the certificate, and for all to serve it.
const TIMEOUT: Duration = Duration::from_secs(90);

/// The ACME server process, killed on drop.
struct AcmeServer(Child);

impl Drop for AcmeServer {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts an ACME server that serves its directory at `directory` and its root certificate at
/// `roots`, and validates challenges at the port of `challenge_address`.
fn start_acme_server(
    dir: &Path,
    directory: SocketAddr,
    roots: SocketAddr,
    challenge_address: SocketAddr,
) -> AcmeServer {
    let (ca, issued) = CertificateAuthority::create("directory").expect("generated");
    let server_identity = ca.issue_server_certificate(&[HOST_NAME.to_owned()]).expect("signed");
    let write = |name: &str, text: &str| {
        let path = dir.join(name);
        std::fs::write(&path, text).expect("writable");
        path
    };
    write("directory.pem", &issued.certificate_pem);
    let settings = json!({ "pebble": {
        "listenAddress": directory,
        "managementListenAddress": roots,
        "certificate": write("server.pem", &server_identity.certificate_pem),
        "privateKey": write("server.key", &server_identity.key_pem),
        "httpPort": 1,
        "tlsPort": challenge_address.port(),
    }});
    let settings = write("server.json", &settings.to_string());
    let mut command = Command::new("pebble");
    // By default, pebble sleeps for several seconds before each validation.
    command.arg("-config").arg(settings).env("PEBBLE_VA_NOSLEEP", "1");
    let log = std::fs::File::create(dir.join("server.log")).expect("writable");
    command.stdout(log).stderr(Stdio::null());
    AcmeServer(command.spawn().expect("`pebble` is installed"))
}

/// Opens a TLS connection to [`HOST_NAME`], trusting only the CA in `pem`.
async fn connect(address: SocketAddr, pem: &[u8]) -> Option<TlsStream<TcpStream>> {
    let name = ServerName::try_from(HOST_NAME).expect("a name");
    tls::connect_with_name(address, name, pem, "http/1.1", None).await.ok()
}

async fn wait_for<T>(description: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = poll().await {
            return value;
        }
        assert!(start.elapsed() < TIMEOUT, "{description}");
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_orders_the_acme_certificate_and_every_node_serves_it() {
    let directory = free();
    let roots = free();
    let extra_config = format!(
        "[acme]\nnames = [\"{HOST_NAME}\"]\ndirectory = \"https://{HOST_NAME}:{}/dir\"\n\
         contact = \"operator@example.org\"\nca_file = \"../directory.pem\"\n",
        directory.port()
    );
    let mut cluster = Cluster::builder().nodes(3).config(&extra_config).prepare();
    let dir = cluster.node_dir(1).parent().expect("the cluster directory").to_owned();
    // The CA validates the challenge at node 3, whichever node placed the order.
    let _server = start_acme_server(&dir, directory, roots, cluster.client_address(3));
    for node in 1..=3 {
        cluster.start_node(node);
    }
    let directory_ca = std::fs::read(dir.join("directory.pem")).expect("written above");
    let root = wait_for("the ACME server serves its root certificate", async || {
        let client = tls::https_client(&directory_ca, "http/1.1", None).resolve(HOST_NAME, roots);
        let url = format!("https://{HOST_NAME}:{}/roots/0", roots.port());
        let response = http::request_https(client, "GET", &url, |request| request).await?;
        (response.status == 200).then_some(response.body)
    })
    .await;
    for node in 1..=3 {
        let address = cluster.client_address(node);
        wait_for("the node serves the public certificate", async || connect(address, &root).await)
            .await;
    }
    let metrics = cluster.metrics(2).await;
    assert!(
        metrics.contains("synod_certificate_expires_timestamp_seconds{certificate=\"public\"}")
    );
}
