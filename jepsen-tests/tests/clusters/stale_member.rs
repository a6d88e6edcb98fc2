//! Tests that a member stops serving when it is partitioned, is removed, or cannot apply log entries.

use std::time::Duration;

use jepsen_tests::cluster::admin::{channel, http_get};
use jepsen_tests::cluster::{Cluster, Options, PortBlock};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate_proto::v1::cluster_client::ClusterClient;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::znodes_client::ZnodesClient;
use quorate_proto::v1::{self, consistency::Level};
use quorate_testing::zookeeper::records::{Session, framed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status, Streaming};

/// The timeout for every wait in these tests. Faults last longer than this.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(45);

pub(crate) async fn eventually(what: &str, holds: impl AsyncFn() -> bool) {
    let started = Instant::now();
    while !holds().await {
        assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}");
        sleep(Duration::from_millis(100)).await;
    }
}

pub(crate) async fn is_ready(cluster: &Cluster, member: u64) -> bool {
    matches!(http_get(&cluster.member(member).http, "/readyz").await, Ok((200, _)))
}

type Znodes = ZnodesClient<tonic::transport::Channel>;

async fn znodes(cluster: &Cluster, member: u64) -> Znodes {
    ZnodesClient::new(channel(&cluster.member(member).client).await.expect("the port is open"))
}

async fn watch(client: &mut Znodes) -> Result<Streaming<v1::WatchResponse>, Status> {
    let request =
        v1::WatchRequest { path: "/".into(), kind: v1::WatchKind::Recursive.into(), ..Default::default() };
    Ok(client.watch(request).await?.into_inner())
}

async fn get_root(client: &mut Znodes, level: Level) -> Result<(), Code> {
    let consistency = Some(v1::Consistency { level: level.into(), ..Default::default() });
    let request = v1::GetRequest { path: "/".into(), consistency, ..Default::default() };
    client.get(request).await.map(drop).map_err(|status| status.code())
}

async fn end_of<M>(mut stream: Streaming<M>) -> Status {
    let end = async {
        loop {
            if let Err(status) =
                stream.message().await.map(|message| message.expect("the stream ends with an error status"))
            {
                return status;
            }
        }
    };
    timeout(TIMEOUT, end).await.expect("the stream ends")
}

/// Creates a znode, and asserts that the watch `stream` is still open and delivers an event.
async fn create_and_observe(
    cluster: &Cluster,
    stream: &mut Streaming<v1::WatchResponse>,
) -> Result<(), Failure> {
    assert!(cluster.quorate(&["create", "/after"]).await?.status.success());
    loop {
        let response = stream.message().await.expect("the watch is open").expect("the stream has not ended");
        if matches!(response.news, Some(v1::watch_response::News::Event(_))) {
            return Ok(());
        }
    }
}

/// A ZooKeeper client that never pings.
struct ZooKeeper(TcpStream);

impl ZooKeeper {
    async fn connect(address: &str, timeout_ms: i32) -> ZooKeeper {
        let mut client = ZooKeeper(TcpStream::connect(address).await.expect("the port is open"));
        let request = Session { timeout_ms, ..Session::default() }.encode();
        client.call(&request).await.expect("the session opens");
        client
    }

    /// Returns whether `exists("/")` got a response.
    async fn reads(&mut self) -> bool {
        self.call(b"\0\0\0\x01\0\0\0\x03\0\0\0\x01/\0").await.is_ok()
    }

    async fn call(&mut self, request: &[u8]) -> std::io::Result<()> {
        self.0.write_all(&framed(request)).await?;
        let mut response = vec![0; self.0.read_u32().await? as usize];
        self.0.read_exact(&mut response).await.map(drop)
    }
}

#[test]
fn a_cut_off_leader_ends_its_streams_and_keeps_only_session_reads() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3).with_fault_injection().zookeeper()).await?;
        let leader = cluster.leader().await?;
        let mut client = znodes(&cluster, leader).await;
        let stream = watch(&mut client).await.expect("the watch is registered");
        let mut zookeeper = ZooKeeper::connect(&cluster.member(leader).zookeeper, 40_000).await;
        cluster.cut_off(leader)?;

        assert_eq!(end_of(stream).await.code(), Code::Unavailable);
        // Another task closes this connection, and may wake up slightly later than the stream's.
        let end = timeout(Duration::from_secs(2), zookeeper.0.read_u8()).await;
        end.expect("the member closes the connection").expect_err("the member sends nothing");
        assert!(!is_ready(&cluster, leader).await && is_ready(&cluster, leader % 3 + 1).await);
        let mut client = znodes(&cluster, leader).await;
        assert_eq!(get_root(&mut client, Level::Session).await, Ok(()));
        assert_eq!(get_root(&mut client, Level::Linearizable).await, Err(Code::Unavailable));
        assert_eq!(
            watch(&mut client).await.map(drop).map_err(|status| status.code()),
            Err(Code::Unavailable)
        );
        let (_, metrics) =
            http_get(&cluster.member(leader).http, "/metrics").await.map_err(Failure::Broken)?;
        assert!(metrics.lines().any(|line| line == "quorate_is_leader 0"), "{metrics}");
        let (mut words, mut srvr) =
            (TcpStream::connect(&cluster.member(leader).zookeeper).await?, String::new());
        words.write_all(b"srvr").await?;
        words.read_to_string(&mut srvr).await?;
        assert!(srvr.contains("not currently serving"), "{srvr}");

        cluster.heal()?;
        eventually("the member serves again", async || is_ready(&cluster, leader).await).await;
        watch(&mut znodes(&cluster, leader).await).await.expect("the watch is registered");
        Ok(())
    })
}

#[test]
fn zookeeper_responses_are_withheld_before_the_member_is_stale() -> Result<(), Failure> {
    run_local(async {
        // With this election timeout, a partitioned member becomes stale only after ten seconds. The session
        // times out much earlier.
        let options = Options::members(3).with_fault_injection().zookeeper().flag("--election-max-ms", 2000);
        let cluster = Cluster::start(options).await?;
        let follower = cluster.leader().await? % 3 + 1;
        let mut client = ZooKeeper::connect(&cluster.member(follower).zookeeper, 4000).await;
        assert!(client.reads().await);
        cluster.cut_off(follower)?;
        let reading = async {
            while client.reads().await {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(TIMEOUT, reading).await.expect("the connection is closed");
        assert!(
            is_ready(&cluster, follower).await,
            "the connection is closed before the member becomes stale"
        );
        Ok(())
    })
}

#[test]
fn an_election_disconnects_no_client_but_a_removal_does() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(4).zookeeper()).await?;
        let old = cluster.leader().await?;
        let member = old % 4 + 1;
        let mut stream = watch(&mut znodes(&cluster, member).await).await.expect("the watch is registered");
        let mut zookeeper = ZooKeeper::connect(&cluster.member(member).zookeeper, 10_000).await;
        cluster.pause(old)?;
        assert!(zookeeper.reads().await);
        cluster.leader_except(Some(old)).await?;
        cluster.resume(old)?;
        create_and_observe(&cluster, &mut stream).await?;
        assert!(zookeeper.reads().await);

        cluster.remove_running(member).await?;
        assert_eq!(end_of(stream).await.code(), Code::Unavailable);
        assert!(!is_ready(&cluster, member).await);
        Ok(())
    })
}

#[test]
fn a_firewalled_leader_is_replaced_before_its_followers_are_stale() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(3).with_fault_injection()).await?;
        let old = cluster.leader().await?;
        let mut client = znodes(&cluster, old % 3 + 1).await;
        let mut stream = watch(&mut client).await.expect("the watch is registered");
        cluster.firewall(old)?;
        cluster.leader_except(Some(old)).await?;
        create_and_observe(&cluster, &mut stream).await
    })
}

#[test]
fn a_new_member_does_not_serve_its_empty_tree() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(1).with_fault_injection()).await?;
        cluster.add_slot(2, true)?;
        // The member can join, but receives no log entries.
        cluster.firewall(2)?;
        cluster.launch(2)?;
        let member = cluster.member(2);
        let add = ["cluster", "add", "2", "--peer", &member.peer, "--client", &member.client];
        assert!(cluster.quorate(&add).await?.status.success());
        eventually("the member has started", async || {
            // `Status` is no use here: it needs the access policy, which this member has not received.
            http_get(&member.http, "/readyz").await.is_ok_and(|(_, body)| body.contains("is not serving"))
        })
        .await;
        assert_eq!(get_root(&mut znodes(&cluster, 2).await, Level::Session).await, Err(Code::Unavailable));
        let joining = channel(&member.client).await.expect("the port is open");
        let status = ClusterClient::new(joining.clone()).status(v1::StatusRequest::default()).await;
        assert_eq!(status.err().map(|status| status.code()), Some(Code::Unavailable));
        // No call reaches its handler, which would reject this request as invalid.
        let invalid = RegistryClient::new(joining).register(v1::RegisterRequest::default()).await;
        assert_eq!(invalid.err().map(|status| status.code()), Some(Code::Unavailable));
        Ok(())
    })
}

#[test]
fn dns_marks_stale_responses_and_fails_after_the_configured_age() -> Result<(), Failure> {
    const SOA_QUERY_WITH_EDNS: &[u8] =
        b"\0\x01\0\0\0\x01\0\0\0\0\0\x01\x07quorate\x08internal\0\0\x06\0\x01\0\0\x29\x04\xd0\0\0\0\0\0\0";
    run_local(async {
        let options = Options::members(2).flag("--dns-listen", "127.0.0.1:0").flag("--dns-max-stale-s", 7);
        let (mut cluster, ports) = (Cluster::start(options).await?, PortBlock::take()?);
        let address = format!("127.0.0.1:{}", ports.first());
        cluster.kill(1)?;
        cluster.set_flag("--dns-listen", &address);
        cluster.restart(1).await?;
        // Returns the DNS response code and the Extended DNS Error code, if any.
        let query = async || {
            let (socket, mut response) = (UdpSocket::bind("127.0.0.1:0").await.ok()?, [0; 1232]);
            socket.send_to(SOA_QUERY_WITH_EDNS, &address).await.ok()?;
            let length = timeout(Duration::from_secs(1), socket.recv(&mut response)).await.ok()?.ok()?;
            let text = response[..length].windows(7).position(|bytes| bytes == b"data is");
            Some((response[3] & 0xf, text.map(|text| response[text - 1])))
        };
        eventually("DNS responds normally", async || query().await == Some((0, None))).await;
        cluster.kill(2)?;
        eventually("DNS reports Stale Answer", async || query().await == Some((0, Some(3)))).await;
        eventually("DNS returns SERVFAIL with Not Ready", async || query().await == Some((2, Some(14))))
            .await;
        cluster.kill(1)?;
        cluster.launch(1)?;
        eventually("DNS returns SERVFAIL after a restart", async || query().await == Some((2, Some(14))))
            .await;
        Ok(())
    })
}
