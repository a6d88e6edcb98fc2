//! Tests ZooKeeper clients against a multi-member cluster: read-only mode without a quorum, and reconfig.

use quorate_testing::zookeeper::code::{AUTH, CREATE, GET_DATA, GET_EPHEMERALS, PING, RECONFIG, SYNC};

use crate::support::{Member, Session, Wire, create, has, put_bytes, read};
use crate::zookeeper_permissions::authenticate;

#[test]
fn a_member_without_a_quorum_serves_read_only_clients() {
    let [first, second] = Member::start_pair(&[]);
    let (mut writer, known) = first.session();
    writer.send_request(1, CREATE, &create("/kept", b"value", 0));
    let created = writer.receive().expect("a response");
    assert_eq!(created.error, 0);
    writer.send_request(2, CREATE, &create("/own", b"", 1));
    assert_eq!(writer.receive().expect("a response").error, 0);
    assert_eq!(first.four_letter_word("isro"), "rw");
    // While there is a quorum, a client that allows read-only mode still gets a read-write session.
    let content = Session { read_only: true, ..Session::default() };
    let connect_response = first.connect().handshake(&content).expect("a connect response");
    assert!(!connect_response.read_only);

    drop(second);
    first.wait_until("the quorum is gone", |member| member.four_letter_word("isro") == "ro");
    // A client that requires read-write mode is rejected, so that it tries another member.
    assert!(first.connect().handshake(&Session::default()).is_none());
    let mut reader = first.connect();
    let request = Session { zxid: created.zxid, ..content.clone() };
    let session = reader.handshake(&request).expect("a connect response");
    assert!(session.read_only && session.id != 0);
    reader.send_request(1, GET_DATA, &read("/kept", true));
    let got = reader.receive().expect("a response");
    assert_eq!((got.error, &got.body[4..9]), (0, &b"value"[..]));
    reader.send_request(2, CREATE, &create("/new", b"", 0));
    assert_eq!(reader.receive().expect("a response").error, -119);
    let mut path = Vec::new();
    put_bytes(&mut path, Some(b"/kept"));
    reader.send_request(3, SYNC, &path);
    assert_eq!(reader.receive().expect("a response").error, -119);
    reader.send_request(-2, PING, &[]);
    assert_eq!(reader.receive().expect("a response").xid, -2);
    // An existing session can be resumed in read-only mode, but only with the right password.
    let mut resumed = first.connect();
    let resume = Session { read_only: true, ..known.clone() };
    assert_eq!(resumed.handshake(&resume).expect("a connect response").id, known.id);
    let mut own = 1_i32.to_be_bytes().to_vec();
    put_bytes(&mut own, Some(b"/own"));
    let mut prefix = Vec::new();
    put_bytes(&mut prefix, Some(b"/"));
    resumed.send_request(1, GET_EPHEMERALS, &prefix);
    assert_eq!(resumed.receive().expect("a response").body, own);
    // The limit of 64 identities, including the IP address, also applies in read-only mode.
    for number in (0..63).chain(0..63) {
        authenticate(&mut resumed, &format!("user-{number}:x"));
    }
    let mut record = vec![0; 4];
    put_bytes(&mut record, Some(b"digest"));
    put_bytes(&mut record, Some(b"another:x"));
    resumed.send_request(-4, AUTH, &record);
    assert_eq!(resumed.receive().expect("a response").error, -115);
    resumed.expect_end();
    let wrong = Session { password: vec![7; 16], ..resume };
    assert!(first.connect().handshake(&wrong).is_none());
    // A request to resume a read-only session gets a new session. If it were rejected, the client would retry
    // forever.
    let again = Session { read_only: true, ..session };
    let begun = first.connect().handshake(&again).expect("a connect response");
    assert!(begun.read_only && begun.id != 0);
}

fn reconfig(wire: &mut Wire, joining: Option<&str>, leaving: Option<&str>, version: i64) -> (i32, String) {
    let mut record = Vec::new();
    put_bytes(&mut record, joining.map(str::as_bytes));
    put_bytes(&mut record, leaving.map(str::as_bytes));
    put_bytes(&mut record, None);
    record.extend(version.to_be_bytes());
    wire.send_request(1, RECONFIG, &record);
    let response = wire.receive().expect("a response");
    (response.error, String::from_utf8_lossy(&response.body).into_owned())
}

#[test]
fn reconfig_adds_and_removes_an_observer() {
    const OBSERVER: &str = "server.100=127.0.0.1:1:2:observer;0.0.0.0:3";
    let member = Member::start(&[
        ("--zookeeper-reconfig", "true"),
        ("--super-digest", "super:D/InIHSb7yEEbrWz8b9l71RjZJU="),
    ]);
    let (mut wire, _) = member.session();
    assert_eq!(reconfig(&mut wire, Some("some thing"), None, -1).0, -8);
    assert_eq!(reconfig(&mut wire, Some(OBSERVER), None, 1 << 40).0, -103);
    assert_eq!(reconfig(&mut wire, Some(OBSERVER), None, -1).0, -102);
    authenticate(&mut wire, "super:test");
    assert_eq!(reconfig(&mut wire, None, Some("1"), -1).0, -8);
    let (error, members) = reconfig(&mut wire, Some(OBSERVER), None, -1);
    assert!(error == 0 && members.contains(OBSERVER), "{error}: {members}");
    let version =
        members.split("version=").nth(1).and_then(|text| text.split(|c: char| !c.is_ascii_hexdigit()).next());
    let version = i64::from_str_radix(version.expect("a version"), 16).expect("hexadecimal");
    let (error, members) = reconfig(&mut wire, None, Some("100"), version);
    assert!(error == 0 && !members.contains(OBSERVER), "{error}: {members}");
    // A removed member's id cannot be reused.
    assert_eq!(reconfig(&mut wire, Some(OBSERVER), None, -1).0, -8);

    let member = Member::start(&[]);
    let (mut wire, _) = member.session();
    assert_eq!(reconfig(&mut wire, Some(OBSERVER), None, -1).0, -123);
}

#[test]
fn a_cluster_grows_by_zookeepers_documented_procedure() {
    let [first, second] = Member::start_pair(&[
        ("--zookeeper-reconfig", "true"),
        ("--super-digest", "super:D/InIHSb7yEEbrWz8b9l71RjZJU="),
    ]);
    let (mut wire, _) = first.session();
    authenticate(&mut wire, "super:test");
    // Clients discover the other members from this configuration.
    let (_, members) = reconfig(&mut wire, None, None, -1);
    for member in [&first, &second] {
        assert!(members.contains(&format!("participant;127.0.0.1:{}\n", member.zookeeper_port)), "{members}");
    }
    // Adding a member that is not running is rejected, and its id remains usable.
    let absent = reconfig(&mut wire, Some("server.3=127.0.0.1:1:2:participant;3"), None, -1);
    assert_eq!(absent.0, -13, "{}", absent.1);

    let third = Member::start_joining(3, &[&first, &second]);
    let port = third.client_port();
    let line = format!("server.3=127.0.0.1:{}:{port}:participant;{}", port + 1, third.zookeeper_port);
    let (error, members) = reconfig(&mut wire, Some(&line), None, -1);
    assert!(error == 0 && members.contains(&line), "{error}: {members}");
    third.wait_until("the member serves clients", |member| member.four_letter_word("isro") == "rw");

    let leader = [&first, &second, &third]
        .into_iter()
        .find(|member| member.four_letter_word("mntr").contains("leader"));
    let leader = leader.expect("there is a leader").zookeeper_port;
    let counts = |member: &Member| {
        let text = member.four_letter_word("mntr");
        let count = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        (count("zk_followers"), count("zk_synced_followers"), count("zk_learners"))
    };
    let (leads, mut follow): (Vec<Member>, Vec<Member>) =
        [first, second, third].into_iter().partition(|member| member.zookeeper_port == leader);
    leads[0].wait_until("both followers are in sync", |leader| counts(leader) == (Some(2), Some(2), Some(2)));
    drop(follow.pop());
    leads[0]
        .wait_until("only one follower is in sync", |leader| counts(leader) == (Some(1), Some(1), Some(1)));

    // Removing the leader is rejected, because one of the two remaining voters is down.
    let (mut wire, _) = leads[0].session();
    authenticate(&mut wire, "super:test");
    let (_, members) = reconfig(&mut wire, None, None, -1);
    let line = members.lines().find(|line| line.ends_with(&format!(":{leader}"))).expect("the leader's line");
    let id = line.split_once("server.").and_then(|(_, rest)| rest.split_once('=')).expect("an id").0;
    assert_eq!(reconfig(&mut wire, None, Some(id), -1).0, -13);
    assert!(reconfig(&mut wire, None, None, -1).1.contains(line));
}

#[test]
fn a_member_publishes_the_address_that_it_advertises_or_none() {
    for (advertised, expected) in
        [("proxy.test:1", ":participant;proxy.test:1\n"), ("none", ":participant\n")]
    {
        let member = Member::start(&[("--zookeeper-advertise", advertised)]);
        member.wait_until(expected, |member| {
            let (mut wire, _) = member.session();
            wire.send_request(1, GET_DATA, &read("/zookeeper/config", false));
            wire.receive().is_some_and(|response| has(&response.body, expected.as_bytes()))
        });
    }
}
