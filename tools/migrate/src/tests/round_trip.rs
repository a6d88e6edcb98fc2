//! The choice of files for a move in place, and the way back.

use std::time::Duration;

use quorate_backup::Silent;
use quorate_core::access::acl::AclEntry;
use quorate_core::id::Timestamp;
use quorate_core::operations::bulk::{BulkOperation, BulkWrite, RETIREMENT_MARK};
use quorate_core::operations::command::{Create, Operation};
use quorate_core::tree::znode::CreateMode;
use tempfile::TempDir;

use super::support::{Fixture, Memory};
use crate::in_place::{Condition, Directory, History, choose};
use crate::{DigestCheck, Finding, ImportOptions, ServerFiles, back, import_files};

#[test]
fn files_are_ranked_as_in_an_election() {
    let intact = |epoch, zxid, logged| Condition::Intact {
        history: History { epoch, zxid },
        logged,
        accepted_epoch: epoch,
        rejected: None,
    };
    let damaged =
        || Condition::Damaged { history: History { epoch: 1, zxid: 9 }, problem: Finding::blocker("", "") };
    for (name, voters, is_hierarchical, expected) in [
        ("the epoch counts first", [intact(1, 9, 9), intact(2, 8, 8), intact(2, 7, 7)], false, Some(2)),
        ("an intact copy of the newest", [intact(1, 9, 9), intact(1, 8, 8), damaged()], false, Some(1)),
        ("groups need all", [intact(1, 9, 9), intact(1, 8, 8), damaged()], true, None),
        ("a synchronized follower", [intact(1, 9, 9), intact(2, 9, 0), Condition::Empty], false, Some(2)),
        ("lost logs", [intact(1, 9, 0), intact(1, 8, 0), intact(1, 8, 0)], false, None),
    ] {
        let chosen = choose(&(1..).zip(voters).collect(), is_hierarchical).ok();
        assert_eq!(chosen.map(|plan| plan.expect(name).member), expected, "{name}");
    }
}

#[tokio::test]
async fn a_retired_state_never_changes_and_its_files_hold_every_node() {
    let (fixture, mut cluster) = (Fixture::copy("3.9"), Memory::new());
    let files = ServerFiles::open(fixture.data_dir(), None).expect("the files exist");
    import_files(&mut cluster.loader().await, &files, ImportOptions::default(), &Silent)
        .await
        .expect("an import");
    cluster
        .apply(Operation::Upgrade { cluster_version: 4, release: String::new(), cluster: 7 })
        .expect("an upgrade");
    back::retire(&mut cluster.connect().loader().await).await.expect("the retirement");
    cluster.restart();
    let digest = cluster.state.borrow().digest();
    let create =
        Create { path: "/quorate".into(), data: None, acl: AclEntry::open(), mode: CreateMode::Persistent };
    let operations = vec![BulkOperation::EndImport { path: RETIREMENT_MARK.into() }];
    for write in
        [Operation::Create(create), Operation::Bulk(BulkWrite { operations, ..BulkWrite::default() })]
    {
        cluster.apply(write).expect_err("the cluster is retired");
    }
    assert_eq!(cluster.state.borrow().digest(), digest);

    let (target, mut copy) = (TempDir::new().expect("a directory"), Memory::new());
    let directory = Directory { data_dir: target.path().into(), log_dir: None };
    let options = back::Options { directory, ..back::Options::default() };
    let state = cluster.state.take();
    let written = back::from_backup(&state, None, &options, &Silent).await.expect("the files are written");
    assert!(
        matches!(&written.findings[..], [ttl, id] if ttl.problem.ends_with("/app/ttl") && id.problem.ends_with("myid")),
        "{written:?}"
    );
    let files = ServerFiles::open(target.path(), None).expect("the files exist");
    let options = ImportOptions { snapshot_only: true, ..ImportOptions::default() };
    let summary = import_files(&mut copy.loader().await, &files, options, &Silent).await.expect("an import");
    assert_eq!((summary.digest, summary.zxid), (DigestCheck::Verified, 10_001 << 32));
    assert!(copy.state.borrow().scan("/", None).eq(state.scan("/", None)));

    let restored = state.into_restored(8, 7, Timestamp(0));
    assert!(restored.cluster().imports.is_empty() && restored.counts().sessions == 0);
}

#[tokio::test(start_paused = true)]
async fn sessions_that_cannot_resume_are_waited_out_and_lose_their_nodes() {
    let (fixture, mut cluster) = (Fixture::copy("3.9"), Memory::new());
    let files = ServerFiles::open(fixture.data_dir(), None).expect("the files exist");
    import_files(&mut cluster.loader().await, &files, ImportOptions::default(), &Silent)
        .await
        .expect("an import");
    let (state, target) = (cluster.state.take(), TempDir::new().expect("a directory"));
    let timeout_ms = state.sessions().map(|view| view.timeout_ms).max().expect("the fixture has a session");
    let directory = Directory { data_dir: target.path().into(), log_dir: None };
    for (is_dry_run, waited_ms) in [(true, 0), (false, timeout_ms), (false, 0)] {
        let options = back::Options {
            directory: directory.clone(),
            epoch: Some(20_000),
            is_dry_run,
            drops_roles: false,
        };
        let started = tokio::time::Instant::now();
        back::from_backup(&state, None, &options, &Silent).await.expect("the files are written");
        assert_eq!(started.elapsed().as_secs(), Duration::from_millis(waited_ms.into()).as_secs());
        assert_eq!(target.path().read_dir().expect("a directory").next().is_none(), is_dry_run);
    }
    let (files, mut copy) = (ServerFiles::open(target.path(), None).expect("the files exist"), Memory::new());
    let options = ImportOptions { snapshot_only: true, ..ImportOptions::default() };
    let summary = import_files(&mut copy.loader().await, &files, options, &Silent).await.expect("an import");
    let node = |path| copy.state.borrow().node_image(path);
    assert_eq!((summary.digest, summary.sessions, node("/app/owned")), (DigestCheck::Verified, 0, None));
    assert_eq!(node("/app").map(|parent| parent.pzxid.0), Some(20_000 << 32), "watches on the children fire");
}
