//! Imports of files: complete, damaged and interrupted.

use quorate_core::access::acl::AclEntry;
use quorate_core::id::{MemberId, SessionId};
use quorate_core::operations::bulk::NodeKind;
use quorate_core::operations::command::{Create, Operation};
use quorate_core::operations::reply::WriteResult;
use quorate_core::tree::znode::CreateMode;

use super::support::{Fixture, Memory, Warnings, bodies};
use crate::target::Target;
use crate::tree::{Node, Tree};
use crate::{DigestCheck, Error, ImportOptions, ServerFiles, Summary, abort, import_files};

const OPEN_SESSION: Operation = Operation::OpenSession { timeout_ms: 4000, member: MemberId(1) };

async fn import_with(
    cluster: &mut Memory,
    fixture: &Fixture,
    options: ImportOptions,
) -> Result<(Summary, String), Error> {
    let (files, warnings) = (ServerFiles::open(fixture.data_dir(), None)?, Warnings::default());
    let summary = import_files(&mut cluster.loader().await, &files, options, &warnings).await?;
    Ok((summary, warnings.0.into_inner()))
}

async fn import(cluster: &mut Memory, fixture: &Fixture) -> Result<(Summary, String), Error> {
    import_with(cluster, fixture, ImportOptions::default()).await
}

/// Imports `fixture`, and checks that the result equals the node listing that was recorded from the real
/// ZooKeeper server. Returns the import's summary and warnings.
async fn check_exact(fixture: &Fixture) -> (Summary, String) {
    let mut cluster = Memory::new();
    let imported = import(&mut cluster, fixture).await.expect("the import succeeds");
    assert_eq!(cluster.dump(), fixture.text("nodes"));
    imported
}

/// Checks that the import fails with `expected`, and writes nothing.
async fn check_rejected(mut cluster: Memory, fixture: &Fixture, expected: &str) {
    let before = cluster.state.borrow().digest();
    let message = import(&mut cluster, fixture).await.expect_err(expected).to_string();
    assert!(message.contains(expected), "{message}");
    assert_eq!(cluster.state.borrow().digest(), before);
}

#[tokio::test]
async fn every_format_yields_what_a_client_saw() {
    for name in ["3.9", "3.9-gz", "3.8-snappy", "3.9-legacy"] {
        let (summary, warnings) = check_exact(&Fixture::copy(name)).await;
        let digest = if name == "3.9-legacy" { DigestCheck::Absent } else { DigestCheck::Verified };
        assert_eq!((summary.digest, summary.sessions, &*warnings), (digest, 1, ""), "{name}");
    }
}

#[tokio::test]
async fn a_copy_is_exact_if_names_sort_before_the_slash() {
    let (mut cluster, warnings) = (Memory::new(), Warnings::default());
    let state = cluster.state.clone();
    let mut loader = cluster.loader().await;
    let mut target = Target::begin(&mut loader, &warnings).await.expect("the cluster is empty");
    for paths in [["/a", "/a/b", "/a-b", "/a-b/c", "/a.b"], ["/a", "/a/b", "/a/c", "/a b", "/a.b"]] {
        let mut tree = Tree::initial();
        for path in paths {
            tree.insert(path, Node { acl: AclEntry::open().into(), ..Node::default() });
        }
        target.copy_all(&tree).await.expect("the copy is verified");
        let all: Vec<String> = state.borrow().scan("/", None).map(|node| node.path).collect();
        assert_eq!(all.iter().filter(|path| path.starts_with("/a")).collect::<Vec<_>>(), paths);
    }
}

#[tokio::test]
async fn logs_without_a_snapshot_start_from_an_empty_tree() {
    for name in ["3.9", "3.9-legacy"] {
        let fixture = Fixture::copy(name);
        fixture.remove(&["snapshot."]);
        check_exact(&fixture).await;
    }
}

#[tokio::test]
async fn a_snapshot_may_contain_transactions_after_its_zxid() {
    for zxid in 1..0x32 {
        let fixture = Fixture::copy("3.9");
        let snapshot = fixture.read("snapshot.32");
        fixture.remove(&["snapshot."]);
        fixture.write(&format!("snapshot.{zxid:x}"), snapshot);
        assert_eq!(check_exact(&fixture).await.0.digest, DigestCheck::Verified);
        let options = ImportOptions { snapshot_only: true, ..ImportOptions::default() };
        let message =
            import_with(&mut Memory::new(), &fixture, options).await.expect_err("fuzzy").to_string();
        assert!(message.contains("needs their log"), "{message}");
    }
}

#[tokio::test]
async fn sessions_kinds_and_counters_carry_on() {
    let (fixture, mut cluster) = (Fixture::copy("3.9"), Memory::new());
    import(&mut cluster, &fixture).await.expect("the import succeeds");
    cluster.restart();
    let node = |path| cluster.state.borrow().node_image(path).expect("the node exists");
    assert_eq!(
        (node("/app/container").kind, node("/app/ttl").kind),
        (NodeKind::Container, NodeKind::Ttl(86_400_000))
    );

    let text = fixture.text("session");
    let (id, password) = text.trim().split_once(' ').expect("an id and a password");
    let session = SessionId(id.parse().expect("a number"));
    let password = u128::from_str_radix(password, 16).expect("hexadecimal").to_be_bytes();
    let attach = |session, password| {
        cluster.apply(Operation::Attach { session, password, member: MemberId(1), timeout_ms: 4000 })
    };
    assert!(attach(session, [0; 16]).is_err() && attach(session, password).is_ok());
    let Ok(WriteResult::SessionOpened(own)) = cluster.apply(OPEN_SESSION) else { panic!("no session") };
    assert!(attach(own.session, crate::password::password_of(own.session.0)).is_err());

    let (path, mode) = ("/app/queue/item-".into(), CreateMode::PersistentSequential);
    cluster
        .apply(Operation::Create(Create { path, data: None, acl: AclEntry::open(), mode }))
        .expect("a create");
    assert!(node("/app/queue/item-0000000012").czxid.0 > 1 << 32);
}

#[tokio::test]
async fn damaged_files_are_rejected_before_the_first_write() {
    type Damage = fn(&Fixture);
    let cases: [(Damage, &str); 11] = [
        (|files| files.edit("log.34", |log| log.fill(0)), "log.34: the file is empty or contains only zeros"),
        (|files| files.write("log.ffff", "ZKLG"), "log.ffff: truncated at byte 4"),
        (|files| files.edit("log.34", |log| log[25] = 0x7f), "more data follows"),
        (|files| files.edit("log.34", |log| log[40] ^= 1), "the checksum of a record does not match"),
        (|files| files.edit("log.34", |log| log[16..28].fill(0)), "more data follows"),
        (|files| files.write("log.34", "some other file"), "not a ZooKeeper transaction log"),
        (|files| files.remove(&["snapshot.2", "snapshot.3", "log.26"]), "between 0x25 and 0x34 are missing"),
        (
            |files| files.remove(&["log.26", "log.34"]),
            "the logs end at zxid 0x25, but the newest snapshot reaches",
        ),
        (|files| files.remove(&["log."]), "contains no transaction log"),
        (|files| files.remove(&["log.", "snapshot."]), "contains no ZooKeeper snapshot or transaction log"),
        (
            |files| {
                files.remove(&["log.1", "log.e"]);
                files.remove(&["snapshot.2"]);
                files.edit("snapshot.32", |snapshot| snapshot[9] ^= 1);
            },
            "snapshot.32: corrupt at byte",
        ),
    ];
    for (damage, expected) in cases {
        let fixture = Fixture::copy("3.9");
        damage(&fixture);
        check_rejected(Memory::new(), &fixture, expected).await;
    }
}

#[tokio::test]
async fn a_tree_with_another_digest_is_rejected_unless_the_operator_insists() {
    let fixture = Fixture::copy("3.9");
    fixture.edit("log.34", |log| {
        // Change the time of the last transaction, and give the record a valid checksum.
        let body = bodies(log).pop().expect("a transaction");
        log[body.start + 27] ^= 1;
        let checksum = adler2::adler32_slice(&log[body.clone()]);
        log[body.start - 8..body.start - 4].copy_from_slice(&checksum.to_be_bytes());
    });
    check_rejected(Memory::new(), &fixture, "does not match ZooKeeper's digest").await;
    let options = ImportOptions { ignore_digest: true, ..ImportOptions::default() };
    let (summary, _) = import_with(&mut Memory::new(), &fixture, options).await.expect("the import succeeds");
    assert_eq!(summary.digest, DigestCheck::Mismatch);
}

#[tokio::test]
async fn what_a_crash_leaves_behind_is_imported_with_a_warning() {
    for (name, snapshot) in
        [("3.9", "snapshot.32"), ("3.9-gz", "snapshot.35.gz"), ("3.8-snappy", "snapshot.2c.snappy")]
    {
        let fixture = Fixture::copy(name);
        fixture.edit(snapshot, |bytes| bytes.truncate(300));
        let (_, warnings) = check_exact(&fixture).await;
        assert!(warnings.contains("truncated") && warnings.contains("older snapshot"), "{warnings}");
    }
    let fixture = Fixture::copy("3.9");
    fixture.edit("log.34", |log| {
        let body = bodies(log).pop().expect("a transaction");
        log[body.start + 9..].fill(0);
    });
    let (summary, warnings) = import(&mut Memory::new(), &fixture).await.expect("the import succeeds");
    assert!(summary.zxid == 0x3a && warnings.contains("partly written"), "{summary:?} {warnings}");
    fixture.remove(&["log.34"]);
    let (_, warnings) = import(&mut Memory::new(), &fixture).await.expect("the import succeeds");
    assert!(warnings.contains("the newest log may be missing; check that 0x33 "), "{warnings}");
}

#[tokio::test]
async fn an_empty_or_half_written_last_log_is_accepted_as_in_zookeeper() {
    let fixture = Fixture::copy("3.9");
    fixture.write("log.3c", "");
    let (_, warnings) = check_exact(&fixture).await;
    assert!(warnings.contains("log.3c: ignored an empty last log"), "{warnings}");
    fixture.remove(&["log.3c"]);
    let whole = fixture.read("log.34");
    let body = bodies(&whole).pop().expect("a transaction");
    for length in [body.start - 5, body.start, body.start + 9, body.end] {
        fixture.write("log.34", &whole[..length]);
        let (summary, warnings) = import(&mut Memory::new(), &fixture).await.expect("the import succeeds");
        assert!(summary.zxid == 0x3a && warnings.contains("incomplete record"), "{summary:?} {warnings}");
    }
}

#[tokio::test]
async fn a_cluster_with_content_or_lower_limits_is_left_alone() {
    let fixture = Fixture::copy("3.9");
    let (with_node, with_session, mut limited) = (Memory::new(), Memory::new(), Memory::new());
    let create =
        Create { path: "/other".into(), data: None, acl: AclEntry::open(), mode: CreateMode::Persistent };
    with_node.apply(Operation::Create(create)).expect("a create");
    check_rejected(with_node, &fixture, "not empty: it has the node /other").await;
    with_session.apply(OPEN_SESSION).expect("a session");
    check_rejected(with_session, &fixture, "not empty: it has the session 0x1").await;
    limited.data_bytes_max = 19;
    let expected = "2 of the nodes:\n  /app: the data size in bytes is 26, but the limit is 19\n  \
                    /app/owned: the data size in bytes is 20, but the limit is 19";
    check_rejected(limited, &fixture, expected).await;
}

#[tokio::test]
async fn an_interrupted_import_serves_no_client_and_can_be_resumed_or_aborted() {
    let fixture = Fixture::copy("3.9");
    for requests in 1.. {
        for is_aborted in [false, true] {
            let mut cluster = Memory::new();
            let empty = cluster.dump();
            cluster.requests_left = requests;
            if import(&mut cluster, &fixture).await.is_ok() {
                return assert!(requests > 5);
            }
            cluster.restart();
            assert!(cluster.apply(OPEN_SESSION).is_err());
            if is_aborted {
                let mut low = cluster.connect();
                low.is_low_on_disk = true;
                if requests == 1 {
                    import(&mut low, &fixture).await.expect_err("an import needs disk space");
                }
                abort(&mut low.loader().await, &Warnings::default())
                    .await
                    .expect("the abort needs no disk space");
                assert_eq!((cluster.dump(), cluster.state.borrow().counts().sessions), (empty, 0));
            }
            import(&mut cluster.connect(), &fixture).await.expect("the import succeeds");
            assert_eq!(cluster.dump(), fixture.text("nodes"));
            assert!(cluster.apply(OPEN_SESSION).is_ok());
        }
    }
}
