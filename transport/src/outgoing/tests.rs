//! Tests of URL validation, SSRF protection, redirects and timeouts.

use std::net::IpAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

fn is_public(address: &str) -> bool {
    ssrf::is_public(address.parse::<IpAddr>().expect("an address"))
}

#[test]
fn only_globally_routable_addresses_are_public() {
    for address in ["1.1.1.1", "100.63.0.1", "172.32.0.1", "198.20.0.1", "2606:4700::1111"] {
        assert!(is_public(address), "{address}");
    }
    let private = [
        "0.0.0.0",
        "10.1.2.3",
        "100.64.0.1",
        "127.0.0.1",
        "127.9.9.9",
        "169.254.169.254",
        "172.16.0.1",
        "192.168.1.1",
        "192.0.0.8",
        "192.0.2.1",
        "198.18.0.1",
        "224.0.0.1",
        "255.255.255.255",
        "::",
        "::1",
        "fe80::1",
        "fc00::1",
        "fd12::1",
        "ff02::1",
        "::ffff:127.0.0.1",
        "::ffff:10.0.0.1",
        "64:ff9b::7f00:1",
        "2002:7f00:1::",
        "2001:db8::1",
        "2001::1",
    ];
    for address in private {
        assert!(!is_public(address), "{address}");
    }
}

#[test]
fn check_url_rejects_private_and_malformed_urls() {
    for url in ["https://push.example.org/x?y", "https://1.1.1.1:8443/", "https://[2606:4700::1]/"]
    {
        assert_eq!(check_url(url, false, false), Ok(()), "{url}");
    }
    let private = [
        "https://localhost/",
        "https://LOCALHOST:1/",
        "https://a.localhost/",
        "https://127.0.0.1/",
        "https://[::1]/",
        "https://10.0.0.1/",
        "https://printer.local/",
        "https://[::ffff:10.0.0.1]/",
    ];
    for url in private {
        assert_eq!(check_url(url, false, false), Err(Error::PrivateAddress), "{url}");
        assert_eq!(check_url(url, false, true), Ok(()), "{url}");
    }
    let invalid = ["ftp://a/", "//a/", "/x", "", "https://", "https://u:p@a/", "https://a b/"];
    for url in invalid {
        assert!(matches!(check_url(url, true, true), Err(Error::InvalidUrl(_))), "{url}");
    }
    assert!(matches!(check_url("http://a.org/", false, false), Err(Error::InvalidUrl(_))));
    assert_eq!(check_url("http://a.org/", true, false), Ok(()));
}

#[test]
fn parsed_url_normalizes_host_port_and_path() {
    assert_eq!(origin("https://A.org").as_deref(), Ok("https://a.org"));
    assert_eq!(origin("https://a.org:8443/x?y=1").as_deref(), Ok("https://a.org:8443"));
    assert_eq!(origin("http://a.org:80/").as_deref(), Ok("http://a.org"));
    assert_eq!(origin("https://[::1]:9/x").as_deref(), Ok("https://[::1]:9"));
    assert_eq!(parse_url("https://a.org", false, false).expect("a valid URL").path(), "/");
}

fn client(allow_private: bool) -> Client {
    let config = Config { ca_pem: None, allow_plain: true, allow_private };
    Client::with_proxies(&config, Matcher::builder().build_lossy())
        .expect("no CA certificates are needed")
}

fn post(url: String) -> Request {
    Request { url, headers: vec![("x-one", "1".to_owned())], body: Bytes::from_static(b"{}") }
}

/// Starts a server that sends `response` on every connection. Returns its port and the requests it
/// received.
async fn start_server(response: &'static str) -> (u16, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 4096];
            let read = stream.read(&mut request).await.unwrap_or(0);
            recorded.lock().push(String::from_utf8_lossy(&request[..read]).into_owned());
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    (port, requests)
}

const NO_CONTENT_RESPONSE: &str = "HTTP/1.1 204 X\r\nRetry-After: 7\r\n\r\n";

#[tokio::test]
async fn obfuscated_loopback_hosts_are_rejected() {
    let (port, requests) = start_server(NO_CONTENT_RESPONSE).await;
    for host in ["127.1", "2130706433", "0x7f000001", "0x7f.1", "0177.0.0.1", "127.0.0.1."] {
        let result = client(false).send(post(format!("http://{host}:{port}/"))).await;
        assert_eq!(result.expect_err("private"), Error::PrivateAddress, "{host}");
    }
    assert!(requests.lock().is_empty(), "the server must get no connection");
    let response = client(true).send(post(format!("http://127.1:{port}/x?y"))).await;
    let response = response.expect("private addresses are allowed");
    assert_eq!((response.status, response.retry_after), (204, Some(Duration::from_secs(7))));
    let requests = requests.lock().join("");
    assert!(requests.starts_with("POST /x?y HTTP/1.1\r\n"), "{requests}");
    assert!(requests.contains(&format!("host: 127.0.0.1:{port}\r\n")), "{requests}");
    assert!(requests.contains("x-one: 1\r\n") && requests.ends_with("\r\n\r\n{}"), "{requests}");
}

#[tokio::test]
async fn name_that_resolves_to_a_private_address_is_rejected() {
    let (port, requests) = start_server(NO_CONTENT_RESPONSE).await;
    // Use the underlying client directly to bypass the URL check, which would reject this name
    // before it is resolved.
    let url = Url::parse(&format!("http://localhost:{port}/")).expect("a valid URL");
    let unchecked = client(false).client_for(&url.origin(), None).expect("a client");
    let error = unchecked.get(url).send().await.expect_err("private");
    assert_eq!(Error::from(error), Error::PrivateAddress);
    assert!(requests.lock().is_empty(), "the server must get no connection");
}

#[tokio::test]
async fn lost_response_is_not_retried_and_the_error_omits_the_url() {
    let (port, requests) = start_server("").await;
    let result = client(true).send(post(format!("http://127.0.0.1:{port}/secret"))).await;
    let Err(Error::Interrupted(detail)) = result else { panic!("{result:?}") };
    assert!(!detail.contains("secret"), "{detail}");
    assert_eq!(requests.lock().len(), 1);
}

#[tokio::test]
async fn requests_go_through_the_proxy_but_not_to_private_targets() {
    let (port, requests) = start_server(NO_CONTENT_RESPONSE).await;
    let proxies = Matcher::builder().all(format!("http://ann:secret@localhost:{port}"));
    let config = Config { ca_pem: None, allow_plain: true, allow_private: false };
    let client =
        Client::with_proxies(&config, proxies.no("exempt.invalid").build_lossy()).expect("valid");
    for host in ["10.0.0.1", "localhost", "database", "api.default.svc", "router.home.arpa."] {
        let result = client.send_pooled(post(format!("http://{host}/"))).await;
        assert_eq!(result.expect_err("private"), Error::PrivateAddress, "{host}");
    }
    assert_eq!(ssrf::check_proxied("localhost").await, Err(Error::PrivateAddress));
    assert!(client.send(post("http://exempt.invalid/".to_owned())).await.is_err());
    assert!(requests.lock().is_empty(), "the proxy must get no connection");

    let response = client.send_pooled(post("http://hooks.invalid/a".to_owned())).await;
    assert_eq!(response.expect("the proxy answers").status, 204);
    assert!(client.fetch("https://keys.invalid/b", 100).await.is_err(), "it opens no tunnel");
    let requests = requests.lock().clone();
    assert!(requests[0].starts_with("POST http://hooks.invalid/a HTTP/1.1"), "{requests:?}");
    assert!(requests[1].starts_with("CONNECT keys.invalid:443 HTTP/1.1"), "{requests:?}");
    for request in requests.iter().map(|request| request.to_lowercase()) {
        assert!(request.contains("proxy-authorization: basic "), "{request}");
        assert!(request.contains("user-agent: synod/"), "{request}");
    }
}

#[tokio::test]
async fn redirects_are_not_followed() {
    let (redirect_port, requests) = start_server(NO_CONTENT_RESPONSE).await;
    let response = format!(
        "HTTP/1.1 307 X\r\nLocation: http://127.0.0.1:{redirect_port}/\r\nContent-Length: 0\r\n\r\n"
    );
    let (port, _) = start_server(response.leak()).await;
    let response = client(true).send(post(format!("http://127.0.0.1:{port}/"))).await;
    assert_eq!(response.expect("a response").status, 307);
    assert!(requests.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn unresponsive_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    let response = client(true).send(post(format!("http://127.0.0.1:{port}/"))).await;
    assert!(matches!(response, Err(Error::Interrupted(_) | Error::Unreachable(_))), "{response:?}");
}
