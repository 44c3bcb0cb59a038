//! Tests of link previews. A real node uses its real HTTP client to fetch pages from a site on
//! loopback.

use serde_json::{Value, json};
use tests::{Cluster, RestClient};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

const CREATE: &str = "POST /v1/link-previews";
const PNG: &[u8] = b"\x89PNG\r\n\x1a\n";

/// Starts a site, and returns its origin.
async fn start_site() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let origin = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    origin
}

async fn serve(stream: TcpStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head).await? > 2 {}
    let page = |image: &str| {
        format!(
            "200 OK\r\ncontent-type: text/html\r\n\r\n<title>Bikes</title><meta property=og:image content={image}>"
        )
    };
    let path = head.split(' ').nth(1).unwrap_or_default();
    let response = match path {
        "/short" => "301 Moved\r\nlocation: /shop/bikes\r\n\r\n".to_owned(),
        "/loop" => "302 Found\r\nlocation: /loop\r\n\r\n".to_owned(),
        "/to-file" => "302 Found\r\nlocation: file:///etc/passwd\r\n\r\n".to_owned(),
        "/shop/bikes" => page("bike.png"),
        "/endless" => page("/endless.png"),
        "/shop/bike.png" | "/endless.png" => "200 OK\r\ncontent-type: image/png\r\n\r\n".to_owned(),
        "/silent" => return std::future::pending().await,
        _ => "404 Not Found\r\n\r\n".to_owned(),
    };
    stream.write_all(format!("HTTP/1.0 {response}").as_bytes()).await?;
    if response.contains("image/png") {
        stream.write_all(PNG).await?;
    }
    // This response is endless. It ends only when the node closes the connection.
    if path.starts_with("/endless") {
        loop {
            stream.write_all(&[b' '; 1 << 16]).await?;
        }
    }
    stream.shutdown().await
}

async fn preview(user: &RestClient, url: &str) -> (u16, Value) {
    user.call(CREATE, json!({ "url": url })).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preview_is_made_for_the_sender_and_only_if_allowed() {
    let site = start_site().await;
    let cluster = Cluster::builder().nodes(1).start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    let url = format!("{site}/short#top");
    assert_eq!(preview(&ann, &url).await.0, 403);
    cluster.change_setting("link_previews", json!(true)).await;
    assert_eq!(ann.get("/v1/policies").await["linkPreviews"], true);

    let image = "data:image/png;base64,iVBORw0KGgo=";
    assert_eq!(
        preview(&ann, &url).await,
        (200, json!({ "url": url, "title": "Bikes", "image": image }))
    );
    let url = format!("{site}/endless");
    assert_eq!(preview(&ann, &url).await, (200, json!({ "url": url, "title": "Bikes" })));
    let url = format!("{site}/shop/bike.png");
    assert_eq!(preview(&ann, &url).await, (200, json!({ "url": url })));
    for path in ["loop", "silent", "missing"] {
        assert_eq!(preview(&ann, &format!("{site}/{path}")).await.1["code"], "not_found", "{path}");
    }
    assert_eq!(preview(&ann, &format!("{site}/to-file")).await.1["code"], "target_not_allowed");
    assert_eq!(preview(&ann, "bikes").await.1["field"], "url");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn private_addresses_are_refused_and_requests_are_limited() {
    let site = start_site().await;
    let cluster = Cluster::builder().nodes(1).config("push.allow_private = false").start().await;
    cluster.change_setting("link_previews", json!(true)).await;
    let ann = cluster.create_user(1, "ann").await.rest();
    for host in ["127.0.0.1", "localhost", "0x7f.1", "[::ffff:127.0.0.1]", "169.254.169.254"] {
        let url = site.replace("127.0.0.1", host) + "/shop/bikes";
        assert_eq!(preview(&ann, &url).await.1["code"], "target_not_allowed", "{host}");
    }
    let burst = futures::future::join_all((0..60).map(|_| preview(&ann, &site))).await;
    assert!(burst.iter().any(|(status, _)| *status == 429));
}
