//! Tests `/healthz` and `/readyz`: a member is healthy while it waits for bootstrap, and reports not ready as
//! soon as it begins to stop.

use std::time::{Duration, Instant};

use quorate_config::Settings;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::in_process::{InProcess, WITH_ABSENT_PEER, listen};
use crate::ports::free_port;
use crate::support::WAIT_TIMEOUT;

/// Connects to a port as soon as a starting member has opened it.
pub async fn connect(port: u16) -> TcpStream {
    let started = Instant::now();
    loop {
        match TcpStream::connect(("127.0.0.1", port)).await {
            Ok(stream) => return stream,
            Err(error) => assert!(started.elapsed() < WAIT_TIMEOUT, "the port stays closed: {error}"),
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// Sends a GET request and returns the response's status and body.
async fn get(stream: &mut TcpStream, path: &str) -> (u16, String) {
    get_as(stream, "member", path).await
}

/// Like [`get`], with the given `Host` header.
async fn get_as(stream: &mut TcpStream, host: &str, path: &str) -> (u16, String) {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("a live connection");
    let mut response = Vec::new();
    let responded = async {
        loop {
            let read = stream.read_buf(&mut response).await.expect("a live connection");
            assert!(read > 0, "the member closed the connection");
            let text = String::from_utf8_lossy(&response);
            let Some((head, page)) = text.split_once("\r\n\r\n") else { continue };
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            if page.len() == length.expect("a length").parse::<usize>().expect("a number") {
                let status = head.split(' ').nth(1).expect("a status").parse().expect("a number");
                return (status, page.to_owned());
            }
        }
    };
    timeout(WAIT_TIMEOUT, responded).await.expect("a response")
}

#[tokio::test]
async fn a_bootstrapping_member_is_healthy_but_not_ready() {
    let port = free_port();
    let initial_cluster = Some(WITH_ABSENT_PEER.into());
    let _member =
        InProcess::spawn(Settings { initial_cluster, http_listen: listen(port), ..Settings::default() });
    let mut stream = connect(port).await;
    assert_eq!(get(&mut stream, "/healthz").await, (200, "ok\n".into()));
    assert_eq!(get(&mut stream, "/metrics").await.0, 200);
    let (status, page) = get(&mut stream, "/readyz").await;
    assert!(status == 503 && page.contains("not part of its cluster yet"), "{status} {page}");
}

#[tokio::test]
async fn a_stopping_member_reports_not_ready() {
    let port = free_port();
    let member = InProcess::start(Settings { http_listen: listen(port), ..Settings::default() }).await;
    // Connect before stopping the member. An established connection is served for as long as the test's
    // runtime exists.
    let mut stream = connect(port).await;
    assert_eq!(get(&mut stream, "/readyz").await, (200, "ready\n".into()));
    let first_failure = async {
        loop {
            match get(&mut stream, "/readyz").await {
                (200, _) => {}
                response => return response,
            }
        }
    };
    let ((), (status, page)) = tokio::join!(member.stop(), first_failure);
    assert!(status == 503 && page.contains("stopping"), "{status} {page}");
}

/// Checks that the HTTP port rejects an unknown `Host` header, even on loopback. This prevents DNS rebinding,
/// in which a web page makes its own host name resolve to this machine in order to read local endpoints.
#[tokio::test]
async fn unknown_host_headers_are_rejected_on_loopback() {
    let port = free_port();
    let _member = InProcess::start(Settings { http_listen: listen(port), ..Settings::default() }).await;
    let mut stream = connect(port).await;
    for path in ["/metrics", "/healthz", "/readyz"] {
        let (status, page) = get_as(&mut stream, &format!("evil.example:{port}"), path).await;
        assert_eq!(status, 421, "{path}: {page}");
        assert!(page.contains("http_hosts"), "{page}");
        assert_eq!(get_as(&mut stream, &format!("127.0.0.1:{port}"), path).await.0, 200, "{path}");
    }
}
