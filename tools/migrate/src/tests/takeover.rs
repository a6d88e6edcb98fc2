//! Tests `follow` and `cut_over` against a fake ZooKeeper leader that sends a fixture's snapshot and
//! transactions.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use quorate_proto::zookeeper::jute::{put_buffer, put_string};
use tokio::time::{sleep, timeout};

use super::support::{Fixture, Memory, Warnings, bodies};
use crate::{
    CutoverOptions, Error, FollowOptions, Phase, Record, ServerFiles, abort, cut_over, follow, status,
};

const CONFIRMED: CutoverOptions =
    CutoverOptions { is_stop_confirmed: true, ignore_digest: false, enforce_quota: false };
/// The size in bytes of a snapshot file's header.
const HEADER_BYTES: usize = 16;
const TRAILER_BYTES: usize = 3 * 13 + 20 + 8;

/// A fake ZooKeeper ensemble of three servers, each with a quorum port and an election port.
struct Ensemble {
    ports: Vec<[TcpListener; 2]>,
    fixture: Fixture,
}

impl Ensemble {
    fn new() -> Ensemble {
        let bind = |_| TcpListener::bind("127.0.0.1:0").expect("a free port");
        Ensemble { ports: (0..3).map(|_| [0, 1].map(bind)).collect(), fixture: Fixture::copy("3.9") }
    }

    fn options(&self) -> FollowOptions {
        let addresses = vec![self.ports[0][0].local_addr().expect("bound").to_string()];
        FollowOptions { addresses, timeout: Duration::from_secs(60), ignore_digest: false }
    }

    /// Plays the ZooKeeper leader on server 1, and accepts the migration's connection. Sends the fixture's
    /// snapshot that was taken at zxid `first`, and then the later transactions up to zxid `last`.
    async fn lead(&self, first: u64, last: u64) -> TcpStream {
        let listener = self.ports[0][0].try_clone().expect("a listener");
        let mut stream = tokio::task::spawn_blocking(move || listener.accept())
            .await
            .expect("no panic")
            .expect("a connection")
            .0;
        let mut out = BytesMut::new();
        put_packet(&mut out, 17, 0, &[0, 1, 0, 0]);
        put_packet(&mut out, 15, first, &[]);
        let snapshot = self.fixture.read(&format!("snapshot.{first:x}"));
        out.put_slice(&snapshot[HEADER_BYTES..snapshot.len() - TRAILER_BYTES]);
        put_string(&mut out, "BenWasHere");
        let mut transactions = self.transactions().take(last as usize).skip(first as usize);
        // The leader sends the first two ahead of NEWLEADER, which makes the snapshot consistent.
        for (zxid, body) in transactions.by_ref().take(2) {
            put_packet(&mut out, 2, zxid, &body);
            put_packet(&mut out, 4, zxid, &[]);
        }
        put_packet(&mut out, 10, 0, self.configuration().as_bytes());
        put_packet(&mut out, 12, u64::MAX, &[]);
        transactions.for_each(|(zxid, body)| put_packet(&mut out, 8, zxid, &body));
        stream.write_all(&out).expect("the observer reads");
        stream
    }

    fn transactions(&self) -> impl Iterator<Item = (u64, Vec<u8>)> {
        let logs = ["log.1", "log.e", "log.26", "log.34"].map(|name| self.fixture.read(name));
        (1..).zip(
            logs.into_iter().flat_map(|log| bodies(&log).into_iter().map(move |body| log[body].to_vec())),
        )
    }

    fn configuration(&self) -> String {
        let line = |(id, ports): (u64, &[TcpListener; 2])| {
            let [quorum, election] = ports.each_ref().map(|port| port.local_addr().expect("bound").port());
            format!("server.{id}=127.0.0.1:{quorum}:{election}:participant\n")
        };
        (1..).zip(&self.ports).map(line).collect()
    }
}

fn put_packet(out: &mut BytesMut, code: i32, zxid: u64, data: &[u8]) {
    out.put_i32(code);
    out.put_u64(zxid);
    put_buffer(out, Some(data));
    out.put_i32(-1);
}

/// Appends a `reconfig` transaction, which changes the ensemble's membership, to the transaction log `log`.
fn append_reconfig(log: &mut [u8]) {
    let mut body = BytesMut::zeroed(12);
    body.put_u64(0x3c);
    body.put_i64(0);
    body.put_i32(16);
    put_string(&mut body, "/zookeeper/config");
    put_string(&mut body, "server.4=zk4:2888:3888:participant");
    body.put_i32(-1);
    let mut record = BytesMut::new();
    record.put_u64(adler2::adler32_slice(&body).into());
    put_buffer(&mut record, Some(&body));
    record.put_u8(b'B');
    let start = bodies(log).last().expect("a transaction").end + 1;
    log[start..start + record.len()].copy_from_slice(&record);
}

/// Closes the leader's connection without a reset, which could discard what the observer has not read.
fn disconnect(mut stream: TcpStream) {
    stream.shutdown(Shutdown::Write).expect("an open connection");
    stream.read_to_end(&mut Vec::new()).expect("the observer closes its side");
}

/// Returns the data directory of a stopped ZooKeeper server with the given `id`. The `myid` file is renamed
/// to `myid.retired`, which keeps the server from restarting. A migration requires this before it can finish.
fn retired(id: u64) -> Fixture {
    let fixture = Fixture::copy("3.9");
    fixture.write("currentEpoch", "0");
    fs::write(fixture.data_dir().join("myid.retired"), format!("{id}\n")).expect("a writable directory");
    fixture
}

async fn wait_for(cluster: &Memory, condition: impl Fn(&Record) -> bool) {
    let reached = async {
        while !status(&mut cluster.connect().loader().await)
            .await
            .expect("a status")
            .is_some_and(|record| condition(&record))
        {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(60), reached).await.expect("the migration makes progress");
}

async fn try_cutover(
    cluster: &mut Memory,
    servers: &[&Fixture],
    options: CutoverOptions,
) -> Result<(), Error> {
    let open = |fixture: &&Fixture| ServerFiles::open(fixture.data_dir(), None).expect("there are files");
    let servers: Vec<_> = servers.iter().map(open).collect();
    cut_over(&mut cluster.loader().await, &servers, options, &Warnings::default()).await.map(drop)
}

async fn check_rejected(cluster: &Memory, servers: &[&Fixture], options: CutoverOptions, expected: &str) {
    let message =
        try_cutover(&mut cluster.connect(), servers, options).await.expect_err(expected).to_string();
    assert!(message.contains(expected), "{message}");
    assert!(cluster.state.borrow().is_importing_all());
}

/// Runs `script` while `follow` runs. Returns the result of `follow`.
async fn while_following(
    cluster: &Memory,
    options: FollowOptions,
    script: impl Future<Output = ()>,
) -> Result<(), Error> {
    let mut connection = cluster.connect();
    let mut loader = connection.loader().await;
    tokio::join!(follow(&mut loader, options, Arc::new(Warnings::default())), script).0
}

#[tokio::test]
async fn a_cutover_adds_what_the_observer_missed_from_the_last_leaders_files() {
    let (ensemble, cluster, leader) = (Ensemble::new(), Memory::new(), retired(1));
    let followed = while_following(&cluster, ensemble.options(), async {
        // After an election, the observer starts again from a snapshot.
        let first = ensemble.lead(0xc, 0x10).await;
        wait_for(&cluster, |record| record.seen == 0x10).await;
        disconnect(first);
        let second = ensemble.lead(0x24, 0x36).await;
        wait_for(&cluster, |record| record.seen == 0x36).await;
        check_rejected(&cluster, &[&leader], CONFIRMED, "server 1 is still running").await;
        drop(ensemble);
        disconnect(second);
        wait_for(&cluster, |record| record.phase == Phase::Stopped).await;

        check_rejected(&cluster, &[&leader], CutoverOptions::default(), "do not prove").await;
        check_rejected(&cluster, &[&retired(2)], CONFIRMED, "server 1 was the last leader").await;
        check_rejected(&cluster, &[&leader, &leader], CONFIRMED, "given twice").await;
        let (restartable, early, later_epoch, foreign) = (retired(1), retired(1), retired(1), retired(1));
        fs::write(restartable.data_dir().join("myid"), "1").expect("a writable directory");
        check_rejected(&cluster, &[&restartable], CONFIRMED, "can start again").await;
        early.remove(&["log.34"]);
        check_rejected(&cluster, &[&early], CONFIRMED, "the ensemble has committed 0x36").await;
        later_epoch.write("acceptedEpoch", "1");
        check_rejected(&cluster, &[&later_epoch], CONFIRMED, "did not stop in epoch 0").await;
        foreign.remove(&["log.", "snapshot."]);
        for name in ["snapshot.21.gz", "log.15", "log.23", "log.37"] {
            foreign.write(name, Fixture::copy("3.9-gz").read(name));
        }
        check_rejected(&cluster, &[&foreign], CONFIRMED, "not from the ensemble").await;
        let reconfigured = retired(1);
        reconfigured.edit("log.34", |log| append_reconfig(log));
        check_rejected(&cluster, &[&reconfigured], CONFIRMED, "servers changed").await;

        let mut connection = cluster.connect();
        try_cutover(&mut connection, &[&leader], CONFIRMED).await.expect("the cutover succeeds");
        assert_eq!(connection.scanned, 0, "the time of a cutover does not depend on reading the cluster");
    });
    followed.await.expect("the observer ends after the cutover");
    assert_eq!(cluster.dump(), leader.text("nodes"));
    assert!(!cluster.state.borrow().is_importing_all());
}

#[tokio::test]
async fn an_interrupted_cutover_resumes_from_the_most_recent_of_a_majority() {
    let (ensemble, cluster) = (Ensemble::new(), Memory::new());
    let (behind, recent) = (retired(3), retired(2));
    behind.remove(&["log.34"]);
    let followed = while_following(&cluster, ensemble.options(), async {
        let stream = ensemble.lead(0xc, 0x30).await;
        drop(ensemble);
        disconnect(stream);
        wait_for(&cluster, |record| record.phase == Phase::Stopped).await;
        for requests in 1.. {
            let mut connection = cluster.connect();
            connection.requests_left = requests;
            match try_cutover(&mut connection, &[&recent, &behind], CutoverOptions::default()).await {
                Ok(()) => break,
                Err(error) => assert!(error.to_string().contains("connection is lost"), "{error}"),
            }
        }
    });
    followed.await.expect("the observer ends after the cutover");
    assert_eq!(cluster.dump(), recent.text("nodes"));
}

#[tokio::test]
async fn an_observer_writes_nothing_after_an_abort() {
    let (ensemble, cluster) = (Ensemble::new(), Memory::new());
    let empty = cluster.dump();
    let followed = while_following(&cluster, ensemble.options(), async {
        let mut stream = ensemble.lead(0xc, 0x10).await;
        wait_for(&cluster, |record| record.seen == 0x10).await;
        abort(&mut cluster.connect().loader().await, &Warnings::default()).await.expect("the abort succeeds");
        let mut out = BytesMut::new();
        ensemble.transactions().skip(0x10).for_each(|(zxid, body)| put_packet(&mut out, 8, zxid, &body));
        stream.write_all(&out).expect("the observer reads");
        disconnect(stream);
    });
    assert_eq!(
        followed.await.expect_err("it is fenced").to_string(),
        "another command has taken over the migration"
    );
    assert_eq!(cluster.dump(), empty);
}
