//! Copies trees between real states: random ones along every path, and those with locks and private nodes.

mod cluster;

use std::collections::BTreeMap;
use std::io::Cursor;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use cluster::{Cluster, Hook, acl};
use futures_util::TryStreamExt;
use proptest::prelude::*;
use quorate_core::access::acl::{Identity, Permissions, permits};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::kv::Action;
use quorate_core::kv::LockChange::{Acquire, Keep, Release};
use quorate_core::operations::bulk::{NodeImage, NodeKind};
use quorate_core::operations::command::{Create, MultiOperation, Operation};
use quorate_core::registry::registration::register;
use quorate_core::registry::{HealthCheck, Instance, Probe, ServiceName};
use quorate_core::tree::path::{is_within, join};
use quorate_core::tree::znode::CreateMode;
use quorate_subtree::file::{ExportOptions, SubtreeFile, export};
use quorate_subtree::{
    Copier, Difference, Listed, Moved, Node, Options, Origin, Plan, Scope, Tree, WithoutSessionKeys,
    differences,
};

const OPEN: &str = "world:anyone:cdrwa";
const PRIVATE: &str = "user:ann:cdrwa";
const KV: &str = "/quorate/kv/db";
const UNINTERRUPTED: Hook<'static> = &|_| Ok(());

fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(future)
}

fn options<'a>(top: &str, origin: Origin<'a>, delete: bool) -> Options<'a> {
    let mut options = Options::new(Scope::without_access(top), origin);
    options.delete = delete;
    options
}

/// Checks, writes and compares. Returns the plans before and after.
fn copy(
    source: &dyn Tree<Error>,
    target: &Cluster,
    is_admin: bool,
    options: &Options<'_>,
    hook: Hook<'_>,
) -> Result<[Plan; 2], Error> {
    let target = target.connect(is_admin, hook);
    let copier = Copier { source, target: &target, writer: &target, options, progress: &() };
    wait(async {
        let plan = copier.check().await?;
        copier.write(&plan).await?;
        Ok([plan, copier.compare().await?])
    })
}

fn backup(cluster: &Cluster) -> WithoutSessionKeys<Listed> {
    WithoutSessionKeys(Listed::new(cluster.images("/").into_iter().map(Node::exact).collect()))
}

fn file_of(
    source: &dyn Tree<Error>,
    from: &str,
    with_counters: bool,
    to: &str,
) -> SubtreeFile<Cursor<String>> {
    let contents = ExportOptions { with_counters, allows_partial: true };
    let mut text = String::new();
    let mut sink = |part: &str| {
        text.push_str(part);
        Ok(())
    };
    wait(export(source, from, contents, &(), &mut sink)).expect("exported");
    open(text, to)
}

fn open(text: impl Into<String>, top: &str) -> SubtreeFile<Cursor<String>> {
    SubtreeFile::open(Cursor::new(text.into()), "file", top).expect("a valid file")
}

/// Returns whether an operation can change the tree, unlike a trial.
fn is_write(operation: &Operation) -> bool {
    !matches!(operation, Operation::Multi(parts) if matches!(parts.last(), Some(MultiOperation::Guard(_))))
}

/// The choices for one node: its parent, name, data, ACL and kind, and how often it is set.
type Seed = (prop::sample::Index, usize, usize, usize, usize, usize);

fn seeds() -> impl Strategy<Value = Vec<Seed>> {
    prop::collection::vec(
        (any::<prop::sample::Index>(), 0..7_usize, 0..4_usize, 0..4_usize, 0..6_usize, 0..3_usize),
        0..25,
    )
}

/// Builds a tree at `top`. Values that are not empty contain `owner`, so that they show which tree they are from.
fn grow(top: &str, owner: &str, seeds: &[Seed]) -> Cluster {
    let (cluster, mut paths) = (Cluster::new(), vec![top.to_owned()]);
    cluster.create(top, owner, OPEN);
    for (above, name, data, entries, kind, sets) in seeds {
        // These names sort differently as paths and as strings.
        let path = join(
            &paths[above.index(paths.len())],
            ["a", "a-b", "a b", "a0", "ü\"\\", "b", "n-0000000003"][*name],
        );
        if !cluster.images(&path).is_empty() {
            continue;
        }
        let binary = [b"\xff\0", owner.as_bytes()].concat();
        let data = [None, Some(Vec::new()), Some(format!("{owner}\r\n\u{2028}").into()), Some(binary)][*data]
            .clone();
        let acl =
            acl([OPEN, PRIVATE, "user:ann:cdrwa,user:bob:r", "user:ann:cdrwa,ip:10.0.0.1:rw"][*entries]);
        let mode = match kind {
            0 => {
                cluster.hold(&path);
                continue;
            }
            1 => CreateMode::Container,
            2 => CreateMode::Ttl { ttl_ms: 60_000 },
            _ => CreateMode::Persistent,
        };
        let data = data.map(Bytes::from);
        cluster.must(Operation::Create(Create { path: path.clone(), data: data.clone(), acl, mode }));
        for _ in 0..*sets {
            cluster.must(Operation::SetData { path: path.clone(), data: data.clone(), version: -1 });
        }
        paths.push(path);
    }
    cluster
}

fn by_path(images: Vec<NodeImage>, rename: impl Fn(&str) -> String) -> BTreeMap<String, NodeImage> {
    images
        .into_iter()
        .map(|image| (rename(&image.path), NodeImage { path: rename(&image.path), ..image }))
        .collect()
}

fn readers(node: &NodeImage) -> [bool; 3] {
    [("user", "bob"), ("ip", "10.0.0.1"), ("ip", "10.0.0.2")].map(|(scheme, id)| {
        permits(&node.acl, Permissions::READ, &[Identity { scheme: scheme.into(), id: id.into() }])
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_random_tree_survives_every_path_and_an_interruption(
        (source, target) in (seeds(), seeds()),
        (reads_all, writes_all, delete) in any::<(bool, bool, bool)>(),
        through_file in prop::option::of(any::<bool>()),
        stop_at in 0..12_usize,
    ) {
        let (source, target) = (grow("/from", "new", &source), grow("/to", "old", &target));
        let mut wanted = by_path(source.images("/from"), |path| path.replacen("/from", "/to", 1));
        wanted.retain(|_, node| !node.kind.is_ephemeral());
        let before = by_path(target.images("/to"), str::to_owned);
        let reader = source.connect(reads_all, UNINTERRUPTED);
        let (tree, origin): (Box<dyn Tree<Error>>, _) = match through_file {
            Some(with_counters) => (Box::new(file_of(&reader, "/from", with_counters, "/to")), Origin::File),
            None => (Box::new(Moved::new(&reader, "/from", "/to")), Origin::Quorate),
        };
        let (options, writes) = (options("/to", origin, delete), AtomicUsize::new(0));
        let hook = |operation: &Operation| {
            for node in target.images("/to").iter().filter(|node| node.data.as_ref().is_some_and(|data| !data.is_empty())) {
                let mut versions = [&wanted, &before].into_iter().filter_map(|tree| tree.get(&node.path));
                let own = versions.find(|own| own.data == node.data).expect("the value is from one of the trees");
                assert!(readers(node).iter().zip(readers(own)).all(|(now, then)| then || !now), "exposed: {node:?}");
            }
            match is_write(operation) && writes.fetch_add(1, Ordering::Relaxed) == stop_at {
                true => Err(ErrorKind::Unavailable.into()),
                false => Ok(()),
            }
        };
        let first = copy(&*tree, &target, writes_all, &options, &hook);
        let is_interrupted = first.is_err();
        let [_, last] = first.or_else(|_| copy(&*tree, &target, writes_all, &options, &hook)).expect("the second run ends");
        prop_assert_eq!(last.writes, 0);

        let after = by_path(target.images("/to"), str::to_owned);
        let held = Vec::from_iter(before.values().filter(|node| node.kind.is_ephemeral()));
        prop_assert_eq!(Vec::from_iter(after.values().filter(|node| node.kind.is_ephemeral())), held.clone());
        for (path, node) in &wanted {
            if held.iter().any(|held| is_within(path, &held.path)) {
                prop_assert!(last.blocked.items.contains(path));
                continue;
            }
            let (copied, old) = (&after[path], before.get(path));
            prop_assert_eq!((&copied.data, &copied.acl), (&node.data, &node.acl));
            let kind = match old {
                _ if reads_all && (writes_all || old.is_none()) => node.kind,
                old => old.map_or(NodeKind::Persistent, |old| old.kind),
            };
            prop_assert_eq!(copied.kind, kind);
            if let Some(old) = old {
                prop_assert!(copied.version >= old.version && copied.sequence >= old.sequence && copied.mzxid >= old.mzxid);
                prop_assert!(copied.version > old.version || copied.data == old.data);
            }
            if writes_all && through_file != Some(false) {
                prop_assert!(copied.version >= node.version && copied.sequence >= node.sequence);
                if old.is_none() && !is_interrupted {
                    prop_assert_eq!(copied, &NodeImage { kind, ..node.clone() });
                }
            }
        }
        for path in before.keys().chain(after.keys()).filter(|path| !wanted.contains_key(*path)) {
            let stays = before.contains_key(path) && (!delete || held.iter().any(|held| is_within(&held.path, path)));
            prop_assert_eq!(after.contains_key(path), stays, "{}", path);
        }
    }
}

/// Returns a cluster whose locks have all moved on since its backup.
fn failed_over() -> (Cluster, WithoutSessionKeys<Listed>) {
    let cluster = Cluster::new();
    let (one, lasting, two) = (cluster.session(true, 0), cluster.session(false, 0), cluster.session(true, 0));
    for key in ["db/leader", "db/members/one", "db/parent"] {
        assert!(cluster.put(key, "one", 0, Acquire(one)));
    }
    assert!(cluster.put("db/counted", "first", 0, Acquire(lasting)));
    for key in ["db/parent/child", "db/flagged", "db/delayed", "db/slots/.lock"] {
        assert!(cluster.put(key, "backed up", 0, Keep));
    }
    let backup = backup(&cluster);
    cluster.end(one);
    assert!(
        cluster.put("db/counted", "", 0, Release(lasting)) && cluster.put("db/counted", "", 0, Acquire(two))
    );
    assert!(cluster.put("db/counted", "later", 0, Release(two)));
    assert!(cluster.put("db/flagged", "backed up", 9, Keep) && cluster.put("db/slots/.lock", "two", 0, Keep));
    // The space sorts before `%lock`.
    assert!(cluster.put("db/job/ log", "later", 0, Keep) && cluster.put("db/new", "later", 1, Keep));
    for key in ["db/leader", "db/job", "db/new/held", "db/slots/two"] {
        assert!(cluster.put(key, "two", 42, Acquire(two)));
    }
    let gone = cluster.session(false, 30);
    assert!(
        cluster.put("db/delayed", "gone", 0, Acquire(gone))
            && cluster.put("db/waiting", "gone", 0, Acquire(gone))
    );
    cluster.end(gone);
    (cluster, backup)
}

#[test]
fn a_copy_leaves_consul_locks_alone() {
    for (is_admin, through_file) in [(true, false), (false, false), (true, true), (false, true)] {
        let (cluster, backup) = failed_over();
        let held = || {
            ["db/leader", "db/job", "db/new/held", "db/slots/two", "db/slots/.lock"]
                .map(|key| cluster.key(key))
        };
        let (before, flagged) = (held(), cluster.key("db/flagged").expect("a key"));
        let file = file_of(&backup.0, KV, true, KV);
        let (source, origin): (&dyn Tree<Error>, _) =
            if through_file { (&file, Origin::File) } else { (&backup, Origin::Quorate) };
        let [plan, last] =
            copy(source, &cluster, is_admin, &options(KV, origin, true), UNINTERRUPTED).expect("copied");
        assert_eq!((held(), last.differing.items), (before, vec![]));
        assert!(plan.held.items.contains(&format!("{KV}/leader")), "{:?}", plan.held);
        for key in ["db/members/one", "db/parent", "db/job/ log", "db/new", "db/waiting"] {
            assert_eq!(cluster.key(key), None, "{key}");
        }
        for key in ["db/parent/child", "db/flagged", "db/delayed"] {
            assert_eq!(
                cluster.key(key).map(|entry| (entry.value, entry.flags)),
                Some(("backed up".into(), 0)),
                "{key}"
            );
        }
        assert!(cluster.key("db/flagged").is_some_and(|entry| entry.modified > flagged.modified));
        assert_eq!(
            cluster.key("db/counted").map(|entry| (entry.value, entry.lock_index)),
            Some(("first".into(), 2))
        );
        let next = cluster.session(false, 0);
        for key in ["db/delayed", "db/waiting"] {
            assert!(!cluster.put(key, "", 0, Acquire(next)), "the lock-delay of {key} was shortened");
        }
    }
}

#[test]
fn a_lock_that_is_taken_during_the_copy_is_left_alone() {
    for (is_admin, key) in
        [true, false].into_iter().flat_map(|is_admin| ["db/a", "db/b", "db/c"].map(|key| (is_admin, key)))
    {
        let cluster = Cluster::new();
        assert!(["db/a", "db/b", "db/z"].iter().all(|key| cluster.put(key, "backed up", 1, Keep)));
        let (backup, session) = (backup(&cluster), cluster.session(false, 0));
        assert!(["db/a", "db/c", "db/z"].iter().all(|key| cluster.put(key, "later", 2, Keep)));
        assert!(cluster.kv("db/b", Action::Delete));
        // Take the lock after the copy has read the key, just before it writes it.
        let hook = |operation: &Operation| {
            let is_next = is_write(operation) && operation.steps().any(|step| step.path.contains(key));
            if is_next && cluster.key(key).is_none_or(|entry| entry.holder.is_none()) {
                assert!(cluster.put(key, "holder", 7, Acquire(session)));
            }
            Ok(())
        };
        copy(&backup, &cluster, is_admin, &options(KV, Origin::Quorate, true), &hook).expect("copied");
        let entry = cluster.key(key).expect("the key stays");
        assert_eq!((entry.value, entry.flags, entry.holder), ("holder".into(), 7, Some(session)), "{key}");
        assert_eq!(cluster.key("db/z").map(|entry| entry.value), Some("backed up".into()));
    }
}

#[test]
fn a_bulk_copy_raises_the_indexes_of_its_own_keys_only() {
    let cluster = Cluster::new();
    assert!(
        ["shop/state", "db/same", "db/changed", "db/deep/deleted"]
            .iter()
            .all(|key| cluster.put(key, "1", 0, Keep))
    );
    let backup = backup(&cluster);
    assert!(cluster.put("db/changed", "2", 0, Keep) && cluster.kv("db/deep/deleted", Action::Delete));
    let index = |key: &str| cluster.0.lock().kv_key_changed(key.as_bytes());
    let others = || (index("shop/state"), index("db/same"), cluster.0.lock().kv_prefix_changed(b"shop/"));
    let before = others();
    let seen = cluster.0.lock().zxid();
    copy(&backup, &cluster, true, &options(KV, Origin::Quorate, false), UNINTERRUPTED).expect("copied");
    assert_eq!(others(), before);
    for key in ["db/changed", "db/deep/deleted"] {
        assert!(index(key) > seen, "a blocking query for {key} would not return");
        assert_eq!(cluster.key(key).map(|entry| entry.modified), Some(index(key)), "compare-and-set fails");
    }
}

#[test]
fn a_restored_cluster_runs_every_lock_delay_again_and_keeps_compare_and_set_working() {
    let cluster = Cluster::new();
    let (holder, gone) = (cluster.session(true, 15), cluster.session(false, 15));
    assert!(cluster.put("held", "", 0, Acquire(holder)) && cluster.put("delayed", "", 0, Acquire(gone)));
    assert!(cluster.put("plain", "", 0, Keep));
    cluster.end(gone);
    let (now, day_ms) = (Timestamp(1 << 40), 86_400_000);
    let restored = cluster.0.into_inner().into_restored(8, 7, now);
    assert_eq!((restored.sessions().count(), restored.digest()), (0, restored.recompute_digest()));
    let delays = Vec::from_iter(restored.expirable_nodes());
    let cluster = Cluster(restored.into());
    let index = cluster.0.lock().kv_key_changed(b"plain");
    assert_eq!(cluster.key("plain").map(|entry| entry.modified), Some(index));

    // The new member starts a day after the restore.
    cluster.advance(Timestamp(now.0 + day_ms));
    let next = cluster.session(false, 0);
    let acquire = || ["held", "delayed"].map(|key| cluster.put(key, "", 0, Acquire(next)));
    assert_eq!(acquire(), [false; 2]);
    for delay in delays {
        assert_eq!(delay.kind, quorate_core::state::Expirable::Ttl { ttl_ms: 15_000 });
        let (path, czxid, mzxid, pzxid) = (delay.path, delay.czxid, delay.mzxid, delay.pzxid);
        cluster.must(Operation::ExpireNode { path, czxid, mzxid, pzxid });
    }
    assert_eq!(acquire(), [true; 2]);
}

#[test]
fn a_copy_that_cannot_finish_or_stay_private_writes_nothing() {
    let entry = |path: &str, acl: &str| format!(r#"{{"path":"{path}","value":"secret","acl":["{acl}"]}}"#);
    for (last, kind, word) in [
        (entry("/open", "user:ann:r"), ErrorKind::NoAuth, "exposed"),
        (entry("/z", "digest:bob:x:cdrwa"), ErrorKind::NoAuth, "ADMIN"),
        (entry("/z", "user:bob:cdrwa"), ErrorKind::NoAuth, "read the node"),
        (entry("/hidden", OPEN), ErrorKind::NoAuth, "target"),
        (entry("/y/orphan", OPEN), ErrorKind::NoNode, "parent"),
        (entry("/new/restricted", OPEN), ErrorKind::NoAuth, "roles"),
    ] {
        let cluster = Cluster::new();
        for (path, acl) in [
            ("/app", OPEN),
            ("/app/open", OPEN),
            ("/app/hidden", "user:bob:cdrwa"),
            ("/quorate", OPEN),
            ("/quorate/roles", OPEN),
        ] {
            cluster.create(path, "", acl);
        }
        cluster.create("/quorate/roles/other", "user:bob\ncdrwa /app/new/restricted\n", OPEN);
        let first =
            ["", "/new", "/new/1", "/new/2", "/new/3", "/new/4", "/new/5"].map(|path| entry(path, OPEN));
        let file = open(format!(r#"{{"format":1,"nodes":[{},{last}]}}"#, first.join(",")), "/app");
        let before = cluster.images("/");
        let error = copy(&file, &cluster, false, &options("/app", Origin::File, false), UNINTERRUPTED)
            .expect_err(&last);
        assert!(error.kind == kind && error.detail.contains(word), "{last}: {error}");
        assert_eq!(cluster.images("/"), before);
    }
}

#[test]
fn a_plan_names_wider_acls_checked_instances_and_missing_ancestors() {
    let (source, target) = (Cluster::new(), Cluster::new());
    for (cluster, opened, closed) in [(&source, OPEN, PRIVATE), (&target, PRIVATE, OPEN)] {
        cluster.create("/opened", "", opened);
        cluster.create("/closed", "", closed);
    }
    source.create("/opened/a", "", OPEN);
    source.create("/opened/a/b", "", OPEN);
    let service: ServiceName = "db".parse().expect("a valid name");
    service.parents().iter().for_each(|(path, _)| target.create(path, "", OPEN));
    let mut instance = Instance::new("plain", "10.0.0.1", 80);
    target.must(register(&service, &instance, None, None).expect("valid"));
    instance.id = "checked".into();
    instance.set_checks(&[HealthCheck::new("ttl", Probe::Ttl { ttl_ms: 1000 })]);
    target.must(register(&service, &instance, None, None).expect("valid"));

    let plan = |top| {
        let (options, target) = (options(top, Origin::Quorate, true), target.connect(true, UNINTERRUPTED));
        let copier = Copier {
            source: &backup(&source),
            target: &target,
            writer: &target,
            options: &options,
            progress: &(),
        };
        wait(copier.check()).expect("compared")
    };
    let warned: Vec<_> = plan("/").warnings().iter().map(|warning| warning.paths.items.clone()).collect();
    assert_eq!(warned, [["/opened".to_owned()], [service.instance_path("checked")]]);
    assert_eq!(plan("/opened/a/b").created, 2);
}

#[test]
fn a_released_file_keeps_acls_kinds_and_null_data_and_warns() {
    let cluster = Cluster::new();
    let (path, mode) = ("/app".into(), CreateMode::Container);
    cluster.must(Operation::Create(Create { path, data: None, acl: acl(PRIVATE), mode }));
    let file = open(r#"{"nodes": [{"path": "", "value": ""}, {"path": "/new"}]}"#, "/app");
    let [plan, _] =
        copy(&file, &cluster, true, &options("/app", Origin::File, false), UNINTERRUPTED).expect("copied");
    assert!(
        plan.warnings().iter().any(|warning| warning.heading.contains("ACL") && warning.paths.count == 2)
    );
    let [app, new] = &cluster.images("/app")[..] else { panic!("two nodes") };
    assert_eq!((&app.data, &app.acl, app.kind, app.sequence), (&None, &acl(PRIVATE), NodeKind::Container, 1));
    assert!(new.czxid > app.czxid && new.acl == acl(PRIVATE));
}

#[test]
fn a_subtree_that_the_export_could_not_read_is_not_deleted() {
    let cluster = Cluster::new();
    for (path, acl) in [("/app", OPEN), ("/app/hidden", "user:bob:cdrwa"), ("/app/hidden/below", OPEN)] {
        cluster.create(path, "", acl);
    }
    let (ann, before) = (cluster.connect(false, UNINTERRUPTED), cluster.images("/app"));
    let file = file_of(&ann, "/app", false, "/app");
    let [plan, _] =
        copy(&file, &cluster, true, &options("/app", Origin::File, true), UNINTERRUPTED).expect("copied");
    assert_eq!(
        (cluster.images("/app"), &plan.warnings()[0].paths.items[..]),
        (before, &["/app/hidden".to_owned()][..])
    );
    let (all, scope) = (backup(&cluster), Scope::subtree("/app"));
    let found: Result<Vec<_>, Error> = wait(differences(&file, &all, &scope, &|| ()).try_collect());
    assert_eq!(found, Ok(vec![Difference::Denied("/app/hidden".into())]));
}

#[test]
fn an_import_replaces_recreated_nodes_and_deletes_only_what_it_copied() {
    let cluster = Cluster::new();
    for path in ["/again", "/again/gone", "/later", "/ours", "/quorate"] {
        cluster.create(path, "", OPEN);
        cluster.must(Operation::SetData { path: path.into(), data: Some(Bytes::new()), version: -1 });
    }
    let node = |(path, zxid): (&str, u64)| {
        let (czxid, mzxid, pzxid, data) = (Zxid(zxid), Zxid(zxid), Zxid(zxid), Some(Bytes::new()));
        Node::without_kind(NodeImage {
            path: path.into(),
            data,
            acl: acl(OPEN),
            czxid,
            mzxid,
            pzxid,
            ..NodeImage::default()
        })
    };
    let source = Listed::new([("/", 0), ("/again", 50), ("/later", 1)].map(node).into());
    let copied = BTreeMap::from([("/again/gone".to_owned(), Zxid(2))]);
    let import = |delete| {
        copy(&source, &cluster, true, &options("/", Origin::ZooKeeper(&copied), delete), UNINTERRUPTED)
    };
    let own = || {
        let nodes = cluster
            .images("/")
            .into_iter()
            .filter(|node| node.path != "/" && !is_within(&node.path, "/zookeeper"));
        Vec::from_iter(nodes.map(|node| format!("{} {}", node.path, node.version)))
    };
    let [plan, last] = import(false).expect("imported");
    assert_eq!((plan.new_roots, plan.changed, plan.deleted), (vec!["/again".to_owned()], 1, 1));
    assert_eq!((last.raised.items, last.extra), (vec!["/later".to_owned()], 1));
    assert_eq!(own(), ["/again 0", "/later 1", "/ours 1", "/quorate 1"]);
    let [_, last] = import(true).expect("imported");
    assert_eq!(
        (own().join(", "), last.raised.count, last.extra),
        ("/again 0, /later 0, /quorate 1".into(), 0, 0)
    );
}

#[test]
fn a_copy_of_an_ephemeral_node_does_not_outlive_it() {
    let (source, target) = (Cluster::new(), Cluster::new());
    source.hold("/leader");
    target.create("/leader", "", OPEN);
    let (tree, copied) = (backup(&source), BTreeMap::from([("/leader".to_owned(), Zxid(1))]));
    copy(&tree, &target, false, &options("/", Origin::ZooKeeper(&copied), false), UNINTERRUPTED)
        .expect("copied");
    assert_eq!(target.images("/leader"), []);
}
