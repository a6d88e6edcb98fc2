//! Tests `quorate backup restore --subtree` on a running cluster, with and without permission for bulk
//! writes.

use jepsen_tests::cluster::admin::status;
use jepsen_tests::cluster::{Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::{AclEntry, Client, CreateMode, ErrorKind};
use quorate_proto::v1;

use crate::import::{bulk_client, foreign_acl, printed, quorate, shell};
use crate::quotas::administer;

/// Runs `quorate`, which must succeed, and returns what it has printed.
fn succeed(cluster: &Cluster, arguments: &[&str]) -> Result<String, Failure> {
    let output = quorate(cluster, arguments)?;
    assert!(output.status.success(), "{arguments:?}: {}", printed(&output));
    Ok(printed(&output))
}

/// Reads a subtree with all its metadata.
async fn images(cluster: &Cluster, path: &str) -> Vec<v1::NodeImage> {
    let request = v1::BulkReadRequest { path: path.into(), after: None, limit: 0 };
    bulk_client(cluster).read(request).await.expect("the subtree is read").into_inner().nodes
}

#[test]
fn a_restore_is_exact_and_never_lowers_a_counter() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let location = cluster.base_dir().join("backup").display().to_string();
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        let open = AclEntry::open;
        let enqueue = || {
            client
                .transaction()
                .create_with("/app/queue/job-", "", CreateMode::PersistentSequential, open())
                .send()
        };
        client.create("/app", "first").await?;
        let kinds = client.transaction().create_with("/app/queue", "", CreateMode::Container, open());
        kinds
            .create_with("/app/lease", "", CreateMode::Ttl { ttl_ms: 3_600_000 }, foreign_acl())
            .send()
            .await?;
        for _ in 0..3 {
            enqueue().await?;
        }
        client.delete("/app/queue/job-0000000000").await?;
        client.create("/zookeeper/mine", "").await?;
        succeed(&cluster, &["create", "/limited"])?;
        succeed(&cluster, &["quota", "set", "/limited", "--nodes", "1"])?;
        let before = images(&cluster, "/app").await;
        succeed(&cluster, &["backup", "run", "--once", "--to", &location])?;
        let restore = ["backup", "restore", "--from", &location, "--subtree", "/app", "--delete"];

        client.delete_recursive("/app").await?;
        let planned = succeed(&cluster, &[&restore[..], &["--dry-run"]].concat())?;
        assert!(planned.contains("\"created\":5") && client.exists("/app").await?.is_none(), "{planned}");
        assert!(!succeed(&cluster, &restore)?.contains("another cluster"));
        assert_eq!(images(&cluster, "/app").await, before);

        // Changes after the backup are undone under new versions, whether or not the nodes still exist.
        for (version, job, is_deleted) in [(1, 3, false), (3, 4, true)] {
            assert_eq!(client.set("/app", "second").await?.version, version);
            enqueue().await?;
            let job = format!("/app/queue/job-{job:010}");
            assert!(client.exists(&job).await?.is_some(), "the counter was lowered");
            if is_deleted {
                client.delete_recursive("/app").await?;
            }
            succeed(&cluster, &restore)?;
            let node = client.get("/app").await?;
            assert_eq!((node.data.as_deref(), node.stat.version), (Some(&b"first"[..]), version + 1));
            assert!(client.exists(&job).await?.is_none());
        }
        enqueue().await?;
        client.get("/app/queue/job-0000000005").await?;

        // A restore of the root names what it leaves out of /zookeeper, and how to get the quotas back.
        succeed(&cluster, &["quota", "delete", "/limited"])?;
        let root = succeed(&cluster, &[&restore[..5], &["/", "--dry-run"]].concat())?;
        for warning in ["/zookeeper/mine", "--subtree /zookeeper/quota"] {
            assert!(root.contains(warning) && !planned.contains(warning), "{root}{planned}");
        }
        succeed(&cluster, &[&restore[..5], &["/zookeeper/quota"]].concat())?;
        let over = client.create("/limited/child", "").await;
        assert_eq!(over.err().map(|error| error.kind()), Some(ErrorKind::QuotaExceeded));
        Ok(())
    })
}

#[test]
fn an_unprivileged_restore_checks_permissions_first_and_says_what_it_loses() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let location = cluster.base_dir().join("backup").display().to_string();
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        for path in ["/acl/closed/child", "/open/job-0000000007", "/role/a", "/role/b"] {
            client.ensure_path(path).await?;
        }
        client.set_acl("/acl/closed", foreign_acl()).await?;
        succeed(&cluster, &["backup", "run", "--once", "--to", &location])?;
        administer(
            &cluster,
            &[
                "delete -r /acl",
                "delete -r /open",
                "set /role/a changed",
                "set /role/b changed",
                "role grant admin digest:root:secret",
                "role grant viewer world:anyone",
                "role allow viewer r /role/b",
            ],
        )?;
        let restore =
            |path| quorate(&cluster, &["backup", "restore", "--from", &location, "--subtree", path]);

        for (top, denied) in [("/acl", "/acl/closed/child: "), ("/role", "/role/b: ")] {
            let refused = restore(top)?;
            assert!(
                refused.status.code() == Some(6) && printed(&refused).contains(denied),
                "{}",
                printed(&refused)
            );
        }
        assert_eq!(client.get("/acl").await.err().map(|error| error.kind()), Some(ErrorKind::NoNode));
        assert_eq!(client.get("/role/a").await?.data.as_deref(), Some(&b"changed"[..]));

        let restored = restore("/open")?;
        let text = printed(&restored);
        assert!(
            restored.status.success() && text.contains("role admin") && text.contains("sequence counters"),
            "{text}"
        );
        client.get("/open/job-0000000007").await?;
        Ok(())
    })
}

#[test]
fn a_restore_into_another_cluster_warns_and_names_both() -> Result<(), Failure> {
    run_local(async {
        let (origin, target) =
            (Cluster::start(Options::members(1)).await?, Cluster::start(Options::members(1)).await?);
        let location = origin.base_dir().join("backup").display().to_string();
        succeed(&origin, &["create", "/app"])?;
        succeed(&origin, &["backup", "run", "--once", "--to", &location])?;
        let id = async |cluster: &Cluster| {
            status(&cluster.member(1).client).await.map(|status| status.cluster_id).map_err(Failure::Broken)
        };
        let (origin_id, target_id) = (id(&origin).await?, id(&target).await?);
        let warning = format!("is of cluster {origin_id}, but the endpoints belong to cluster {target_id}");
        let dry_run = ["backup", "restore", "--from", &location, "--subtree", "/app", "--dry-run"];
        for command in [&dry_run[..], &dry_run[..6]] {
            let text = succeed(&target, command)?;
            assert!(text.contains(&warning), "{text}");
        }
        succeed(&target, &["get", "/app"])?;
        Ok(())
    })
}

#[test]
fn a_copy_fails_if_it_would_skip_its_own_path() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1).zookeeper()).await?;
        let location = cluster.base_dir().join("backup").display().to_string();
        let frontend = cluster.zookeeper_endpoints().join(",");
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        client.create("/held", "").mode(CreateMode::Ephemeral).await?;
        client.create("/zookeeper/mine", "").await?;
        succeed(&cluster, &["backup", "run", "--once", "--to", &location])?;
        for copy in [
            ["backup", "restore", "--from", &location, "--subtree"],
            ["import", "zookeeper", "--from", &frontend, "--path"],
            ["export", "zookeeper", "--to", &frontend, "--path"],
        ] {
            for (path, code) in [("/held", 2), ("/zookeeper", 2), ("/zookeeper/mine", 2), ("/mistyped", 3)] {
                let output = quorate(&cluster, &[&copy[..], &[path]].concat())?;
                assert_eq!(
                    (output.status.code(), output.stdout.len()),
                    (Some(code), 0),
                    "{copy:?} {path}: {}",
                    printed(&output)
                );
            }
        }
        Ok(())
    })
}

#[test]
fn a_team_copies_its_subtree_without_reading_the_ancestors() -> Result<(), Failure> {
    run_local(async {
        const ANN: &str = "digest:ann:secret";
        let home = Cluster::start(Options::members(1).zookeeper()).await?;
        let other = Cluster::start(Options::members(1).zookeeper()).await?;
        let (frontend, remote) =
            (home.zookeeper_endpoints().join(","), other.zookeeper_endpoints().join(","));
        let location = home.base_dir().join("backup").display().to_string();
        administer(
            &home,
            &[
                "policy set --default-access deny",
                &format!("team create shop {ANN}"),
                "create /apps/shop/settings one",
                &format!("backup run --once --to {location}"),
            ],
        )?;
        let run = |cluster, line: &str| {
            succeed(cluster, &line.split(' ').chain(["--auth", ANN]).collect::<Vec<_>>())
        };
        assert_eq!(quorate(&home, &["--auth", ANN, "get", "/apps"])?.status.code(), Some(6));

        let flags = format!("--path /apps/shop --zookeeper-auth {ANN}");
        succeed(&other, &["create", "/apps"])?;
        for (cluster, outwards) in [
            (&home, format!("export zookeeper --to {remote} {flags}")),
            (&other, format!("import zookeeper --from {frontend} {flags}")),
        ] {
            succeed(&other, &["delete", "--recursive", "/apps"])?;
            assert!(run(cluster, &outwards)?.contains("created empty"), "{outwards}");
            assert!(run(&other, "get /apps/shop/settings")?.contains("\"one\""), "{outwards}");
        }
        for (cluster, inwards) in [
            (&home, format!("backup restore --from {location} --subtree /apps/shop")),
            (&home, format!("import zookeeper --from {remote} {flags}")),
            (&other, format!("export zookeeper --to {frontend} {flags}")),
        ] {
            for damage in ["set /apps/shop/settings two", "delete --recursive /apps/shop"] {
                administer(&home, &[damage])?;
                run(cluster, &inwards)?;
                assert!(run(&home, "get /apps/shop/settings")?.contains("\"one\""), "{damage}, {inwards}");
            }
        }

        let script = r"printf '%s\n' 'create -p /apps/shop/a/b' 'create -pe /apps/shop/c/d' 'tree /apps/shop' \
            'ls -R /apps/shop' 'lock /apps/shop/lock -- true' 'delete -r /apps/shop/a'";
        shell(&home, &format!("{script} | quorate --auth {ANN} shell"))
    })
}
