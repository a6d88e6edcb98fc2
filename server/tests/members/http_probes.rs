//! Tests `/healthz` and `/readyz`: a member is healthy while it waits for bootstrap, and reports not ready as
//! soon as it begins to stop.

use std::time::{Duration, Instant};

use quorate_runtime::environment::Environment;
use quorate_server::config::{Config, Settings};
use quorate_server::server::serve;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::ports::free_port;

/// The upper bound on any wait in these tests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a configuration for member 1, and its HTTP port. `initial_members` is the value of the
/// `initial_cluster` setting.
fn config(directory: &tempfile::TempDir, initial_members: Option<&str>) -> (Config, u16) {
    let port = free_port();
    let settings = Settings {
        member_id: Some(1),
        data_dir: Some(directory.path().join("data")),
        initial_cluster: initial_members.map(Into::into),
        client_listen: Some("127.0.0.1:0".into()),
        peer_listen: Some("127.0.0.1:0".into()),
        http_listen: Some(format!("127.0.0.1:{port}")),
        ..Settings::default()
    };
    (settings.into_config().expect("valid settings"), port)
}

async fn connect(port: u16) -> TcpStream {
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
    let directory = tempfile::tempdir().expect("a temporary directory");
    // Nothing listens at member 2's address, so bootstrap never finishes.
    let (config, port) = config(&directory, Some("1=127.0.0.1:1/127.0.0.1:1,2=127.0.0.1:2/127.0.0.1:2"));
    let (ready, _) = oneshot::channel();
    let client_side = async {
        let mut stream = connect(port).await;
        assert_eq!(get(&mut stream, "/healthz").await, (200, "ok\n".into()));
        assert_eq!(get(&mut stream, "/metrics").await.0, 200);
        let (status, page) = get(&mut stream, "/readyz").await;
        assert!(status == 503 && page.contains("not part of its cluster yet"), "{status} {page}");
    };
    tokio::select! {
        outcome = serve(config, Environment::system(), std::future::pending(), ready) => panic!("{outcome:?}"),
        () = client_side => {}
    }
}

#[tokio::test]
async fn a_stopping_member_reports_not_ready() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (config, port) = config(&directory, None);
    let (ready, is_ready) = oneshot::channel();
    let (stop, stopped) = oneshot::channel::<()>();
    let stopped = async move {
        stopped.await.expect("the test sends the stop signal");
    };
    let client_side = async move {
        timeout(WAIT_TIMEOUT, is_ready).await.expect("a quorum of one").expect("served");
        // Connect before stopping the member. An established connection is served for as long as the test's
        // runtime exists.
        let mut stream = connect(port).await;
        assert_eq!(get(&mut stream, "/readyz").await, (200, "ready\n".into()));
        stop.send(()).expect("the member serves clients");
        loop {
            match get(&mut stream, "/readyz").await {
                (200, _) => {}
                (status, page) => {
                    assert!(status == 503 && page.contains("stopping"), "{status} {page}");
                    return;
                }
            }
        }
    };
    let (outcome, ()) = tokio::join!(serve(config, Environment::system(), stopped, ready), client_side);
    outcome.expect("the member shuts down cleanly");
}

/// Checks that the HTTP port rejects an unknown `Host` header, even on loopback. This prevents DNS rebinding,
/// in which a web page makes its own host name resolve to this machine in order to read local endpoints.
#[tokio::test]
async fn unknown_host_headers_are_rejected_on_loopback() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (config, port) = config(&directory, None);
    let (ready, is_ready) = oneshot::channel();
    let (_stop, stopped) = oneshot::channel::<()>();
    let shutdown = async { drop(stopped.await) };
    let running = tokio::spawn(serve(config, Environment::system(), shutdown, ready));
    timeout(WAIT_TIMEOUT, is_ready).await.expect("no timeout").expect("the member becomes ready");
    let mut stream = connect(port).await;
    for path in ["/metrics", "/healthz", "/readyz"] {
        let (status, page) = get_as(&mut stream, &format!("evil.example:{port}"), path).await;
        assert_eq!(status, 421, "{path}: {page}");
        assert!(page.contains("http_hosts"), "{page}");
        assert_eq!(get_as(&mut stream, &format!("127.0.0.1:{port}"), path).await.0, 200, "{path}");
    }
    running.abort();
}
