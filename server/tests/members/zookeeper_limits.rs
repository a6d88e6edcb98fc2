//! Tests clients that overload the ZooKeeper port by reading nothing, sending nothing, sending byte by byte
//! or watching everything. Each hits a limit, and other clients are not affected.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::thread::scope;
use std::time::{Duration, Instant};

use quorate_core::access::acl::digest_id;
use quorate_proto::v1::UserPasswordRequest;
use quorate_proto::v1::access_client::AccessClient;
use quorate_testing::zookeeper::code::{
    ADD_WATCH, AUTH, CREATE, EXISTS, GET_DATA, MULTI_READ, SET_DATA, SET_WATCHES,
};

use crate::support::{Member, Session, WAIT_TIMEOUT, Wire, create, put_bytes, read, request, set};

/// The maximum number of watches per connection.
const WATCHES_MAX: i32 = 100_000;
const RECURSIVE: i32 = 1;
const SEQUENTIAL: i32 = 2;

/// Opens a ZooKeeper session and returns two handles to its connection: the raw socket, and a [`Wire`] that
/// sends and receives protocol messages.
fn raw_session(member: &Member) -> (TcpStream, Wire) {
    let stream = TcpStream::connect(("127.0.0.1", member.zookeeper_port)).expect("the port is open");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a live socket");
    stream.set_write_timeout(Some(WAIT_TIMEOUT)).expect("a live socket");
    let mut wire = Wire::over(stream.try_clone().expect("a live socket"));
    wire.handshake(&Session::default()).expect("a connect response");
    (stream, wire)
}

/// Sends `frames` repeatedly until the member closes the connection.
fn send_until_disconnected(mut stream: TcpStream, frames: &[u8]) {
    // Allow extra time, because a 64 MiB queue has to fill up first.
    let started = Instant::now();
    while started.elapsed() < WAIT_TIMEOUT * 4 {
        match stream.write_all(frames) {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {
                return;
            }
            Err(error) => panic!("the member neither read the data nor closed the connection: {error}"),
        }
    }
    panic!("the member did not disconnect a client that reads nothing");
}

fn add_watch(path: &str, mode: i32) -> Vec<u8> {
    let mut record = Vec::new();
    put_bytes(&mut record, Some(path.as_bytes()));
    record.extend(mode.to_be_bytes());
    record
}

/// Encodes a setWatches request that contains only exists watches.
fn set_watches<'a>(paths: impl ExactSizeIterator<Item = &'a str>) -> Vec<u8> {
    let mut record = vec![0; 12];
    record.extend((paths.len() as i32).to_be_bytes());
    paths.for_each(|path| put_bytes(&mut record, Some(path.as_bytes())));
    record.extend([0; 4]);
    record
}

/// Encodes a multiRead request that reads the same node `times` times.
fn multi_read(path: &str, times: usize) -> Vec<u8> {
    let mut record = Vec::new();
    for _ in 0..times {
        record.extend(GET_DATA.to_be_bytes());
        record.push(0);
        record.extend((-1_i32).to_be_bytes());
        record.extend(read(path, false));
    }
    record.extend((-1_i32).to_be_bytes());
    record.push(1);
    record.extend((-1_i32).to_be_bytes());
    record
}

#[test]
#[ignore = "slow; CI runs it"]
fn a_client_that_reads_nothing_is_disconnected() {
    let member = Member::start(&[]);
    let (mut witness, _) = member.session();
    witness.send_request(1, CREATE, &create("/large", &vec![b'x'; 500_000], 0));
    assert_eq!(witness.receive().expect("a response").error, 0);
    // Use two kinds of large response: node data, and create responses with a long path.
    let path = format!("/{}", "x".repeat(4_000));
    let large = request(1, GET_DATA, &read("/large", false)).repeat(100);
    let writes = request(1, CREATE, &create(&path, b"", SEQUENTIAL)).repeat(100);
    scope(|scope| {
        for frames in [&large, &writes] {
            let (stream, _) = raw_session(&member);
            scope.spawn(move || send_until_disconnected(stream, frames));
        }
    });
    let (mut witness, _) = member.session();
    witness.send_request(1, EXISTS, &read("/large", false));
    assert_eq!(witness.receive().expect("a response").error, 0);
}

#[test]
fn a_client_that_reads_gets_more_than_a_queue_holds() {
    let member = Member::start(&[]);
    let (mut witness, _) = member.session();
    witness.send_request(1, CREATE, &create("/large", &vec![b'x'; 500_000], 0));
    assert_eq!(witness.receive().expect("a response").error, 0);
    // Request 200 MB of responses at once.
    let (mut stream, mut wire) = raw_session(&member);
    scope(|scope| {
        scope.spawn(move || {
            stream
                .write_all(&request(1, GET_DATA, &read("/large", false)).repeat(400))
                .expect("a live socket");
        });
        for _ in 0..400 {
            assert_eq!(wire.receive().expect("every request gets a response").error, 0);
        }
    });
}

#[test]
fn only_idle_connections_time_out() {
    let member = Member::start(&[]);
    let partial_handshake = [0, 0, 0, 45, 0, 0, 0, 0];
    let half_a_request = &request(1, CREATE, &create("/half", b"data", 0))[..20];
    scope(|scope| {
        // This session is the oldest, so it would expire first if its requests did not keep it alive.
        let (mut active, _) = member.session();
        let mut idle = Vec::new();
        // Test connections that go idle before the handshake, during it, and after it. After the handshake,
        // the session timeout closes the connection.
        for beginning in [&[][..], &partial_handshake] {
            let mut wire = member.connect();
            wire.send_raw(beginning);
            idle.push(scope.spawn(move || wire.expect_end()));
        }
        for beginning in [&[][..], half_a_request] {
            let (mut wire, _) = member.session();
            wire.send_raw(beginning);
            idle.push(scope.spawn(move || wire.expect_end()));
        }
        let mut request_slowly = || {
            for byte in request(1, EXISTS, &read("/", false)) {
                active.send_raw(&[byte]);
                // Without a pause, the member would read the whole request at once.
                std::thread::sleep(Duration::from_millis(10));
            }
            assert_eq!(active.receive().expect("the active session stays open").error, 0);
        };
        while !idle.iter().all(|thread| thread.is_finished()) {
            request_slowly();
        }
        request_slowly();
    });
}

#[test]
fn watch_count_and_path_length_are_limited() {
    let member = Member::start(&[]);
    let (mut wire, _) = member.session();
    for number in 0..=WATCHES_MAX {
        wire.send_request(number, ADD_WATCH, &add_watch(&format!("/{number}"), RECURSIVE));
    }
    for number in 0..=WATCHES_MAX {
        let response = wire.receive().expect("a response");
        let rejected = if number < WATCHES_MAX { 0 } else { -8 };
        assert_eq!((response.xid, response.error), (number, rejected));
    }

    // A reconnecting client restores its watches in batches. The limits on watch count and path length apply
    // to these batches too.
    let (mut wire, _) = member.session();
    let paths: Vec<String> = (0..WATCHES_MAX * 2).map(|number| format!("/{number}")).collect();
    let too_long = format!("/{}", "x".repeat(900_000));
    wire.send_request(-8, SET_WATCHES, &set_watches([too_long.as_str()].into_iter()));
    assert_eq!(wire.receive().expect("a response").error, -8);
    let mut frames = paths.chunks(WATCHES_MAX as usize * 2 / 3);
    wire.send_request(
        -8,
        SET_WATCHES,
        &set_watches(frames.next().expect("paths").iter().map(String::as_str)),
    );
    assert_eq!(wire.receive().expect("a response").error, 0);
    wire.send_request(
        -8,
        SET_WATCHES,
        &set_watches(frames.next().expect("paths").iter().map(String::as_str)),
    );
    wire.expect_end();
}

#[test]
fn the_path_limit_includes_the_sequence_suffix() {
    let member = Member::start(&[]);
    let (mut wire, _) = member.session();
    // A path may have 4,096 bytes, and a sequential create must leave 11 of them for the sequence suffix.
    wire.send_request(1, CREATE, &create(&format!("/{}", "x".repeat(4_085)), b"", SEQUENTIAL));
    assert_eq!(wire.receive().expect("a response").error, -8);
    wire.send_request(2, CREATE, &create(&format!("/{}", "x".repeat(4_084)), b"", SEQUENTIAL));
    let created = wire.receive().expect("a response");
    assert_eq!(created.error, 0);
    wire.send_request(3, EXISTS, &[&created.body[..], &[0]].concat());
    assert_eq!(wire.receive().expect("a response").error, 0);
}

#[test]
fn a_stalled_watcher_does_not_block_other_watchers() {
    const WATCHERS: usize = 50;
    const CHANGES: usize = 200;
    let member = Member::start(&[]);
    let mut watchers: Vec<Wire> = (0..WATCHERS).map(|_| member.session().0).collect();
    for wire in &mut watchers {
        wire.send_request(1, ADD_WATCH, &add_watch("/", RECURSIVE));
        assert_eq!(wire.receive().expect("a response").error, 0);
    }
    // Add a watcher that never reads its events.
    let (_non_reader, mut wire) = raw_session(&member);
    wire.send_request(1, ADD_WATCH, &add_watch("/", RECURSIVE));
    let (mut writer, _) = member.session();
    for number in 0..CHANGES {
        writer.send_request(number as i32, CREATE, &create(&format!("/{number}"), b"", 0));
    }
    for wire in &mut watchers {
        for number in 0..CHANGES {
            let event = wire.receive().expect("an event");
            assert_eq!((event.xid, &event.body[12..]), (-1, format!("/{number}").as_bytes()));
        }
    }
    for _ in 0..CHANGES {
        assert_eq!(writer.receive().expect("a response").error, 0);
    }
}

#[test]
fn an_oversized_multi_read_closes_the_connection_with_or_without_a_quorum() {
    let [first, second] = Member::start_pair(&[]);
    let (mut writer, _) = first.session();
    writer.send_request(1, CREATE, &create("/large", &vec![b'x'; 1_000_000], 0));
    let created = writer.receive().expect("a response");
    assert_eq!(created.error, 0);
    for (times, error) in [(2, Some(0)), (40, None), (20_000, None)] {
        let (mut writer, _) = first.session();
        writer.send_request(2, MULTI_READ, &multi_read("/large", times));
        assert_eq!(writer.receive().map(|response| response.error), error, "{times}");
    }
    drop(second);
    first.wait_until("the quorum is gone", |member| member.four_letter_word("isro") == "ro");
    for (times, error) in [(2, Some(0)), (40, None), (20_000, None)] {
        let mut reader = first.connect();
        let content = Session { read_only: true, zxid: created.zxid, ..Session::default() };
        assert!(reader.handshake(&content).expect("a connect response").read_only);
        reader.send_request(2, MULTI_READ, &multi_read("/large", times));
        assert_eq!(reader.receive().map(|response| response.error), error, "{times}");
    }
}

#[test]
fn a_client_that_has_missed_its_ping_gets_no_events_and_expires() {
    let member = Member::start(&[("--session-timeout-max-ms", "6000")]);
    let (mut idle, session) = member.session();
    idle.send_request(1, CREATE, &create("/ephemeral", b"", 1));
    idle.send_request(2, ADD_WATCH, &add_watch("/ephemeral", RECURSIVE));
    assert_eq!([(); 2].map(|()| idle.receive().expect("a response").error), [0, 0]);
    // Be idle until the ping is overdue.
    std::thread::sleep(Duration::from_millis(session.timeout_ms.unsigned_abs().into()) * 3 / 4);
    member.wait_until("the session expires despite its busy watch", |member| {
        let (mut writer, _) = member.session();
        writer.send_request(1, SET_DATA, &set("/ephemeral", b"changed"));
        writer.receive().is_some_and(|response| response.error == -101)
    });
    assert!(idle.receive().is_none(), "an event would have needed a renewal");
}

#[tokio::test]
async fn logins_from_one_address_wait_and_get_no_final_error_from_a_limit() {
    let member = Member::start(&[("--super-digest", &digest_id(b"root:pw").expect("a digest"))]);
    let mut access = AccessClient::new(crate::grpc_services::connect(&member).await);
    let log_in = |wire: &mut Wire, user: usize, password: &str| {
        let mut record = vec![0; 4];
        put_bytes(&mut record, Some(b"user"));
        put_bytes(&mut record, Some(format!("app{user}:{password}").as_bytes()));
        wire.send_request(-4, AUTH, &record);
    };
    for user in 0..16 {
        let request = UserPasswordRequest { name: format!("app{user}"), password: "right-secret".into() };
        let request = crate::roles::with(request, "authorization", "Basic cm9vdDpwdw==");
        access.add_user(request).await.expect("the user is added");
    }
    let mut wires = [(); 16].map(|()| member.session().0);
    wires.iter_mut().enumerate().for_each(|(user, wire)| log_in(wire, user, "right-secret"));
    assert_eq!(wires.map(|mut wire| wire.receive().expect("a response").error), [0; 16]);

    let mut wires = [(); 16].map(|()| member.session().0);
    wires.iter_mut().enumerate().for_each(|(guess, wire)| log_in(wire, 0, &guess.to_string()));
    let errors = wires.map(|mut wire| wire.receive().map(|response| response.error));
    assert!(errors.contains(&None), "a throttled client is disconnected: {errors:?}");
    assert!(errors.iter().flatten().all(|error| *error == -115), "{errors:?}");
}

#[test]
fn large_reads_of_many_clients_wait_for_a_full_backlog() {
    let member = Member::start(&[("--client-memory-mb", "64"), ("--session-timeout-min-ms", "40000")]);
    let mut wires = [(); 12].map(|()| member.session().0);
    wires[0].send_request(1, CREATE, &create("/large", &vec![b'x'; 1_000_000], 0));
    assert_eq!(wires[0].receive().expect("a response").error, 0);
    // Each response exceeds a socket's buffers, and three exceed this address's share of the backlog.
    wires.iter_mut().for_each(|wire| wire.send_request(2, MULTI_READ, &multi_read("/large", 10)));
    scope(|scope| {
        for mut wire in wires {
            scope.spawn(move || assert_eq!(wire.receive().expect("a response").error, 0));
        }
    });
}
