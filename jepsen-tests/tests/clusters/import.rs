//! `quorate import` and `export` through the ZooKeeper frontend of another cluster.

mod keeper;

use std::process::{Command, Output};
use std::time::Duration;

use jepsen_tests::cluster::admin::status;
use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::{AclEntry, Client, CreateMode, ErrorKind, Permissions};
use quorate_core::operations::bulk::{BulkOperation, NodeImage};
use quorate_proto::v1;
use quorate_proto::v1::bulk_client::BulkClient;
use tonic::transport::{Channel, Endpoint};

/// Runs `quorate` against a cluster.
pub fn quorate(cluster: &Cluster, arguments: &[&str]) -> Result<Output, Failure> {
    let mut command = Command::new(Binaries::find()?.quorate);
    command.args(["--output", "json", "--endpoints", &cluster.endpoints().join(",")]).args(arguments);
    Ok(command.output()?)
}

/// Runs a bash script in the cluster's directory, with `quorate` connected to it. Every command must succeed.
pub fn shell(cluster: &Cluster, script: &str) -> Result<(), Failure> {
    let mut command = Command::new("bash");
    command.args(["-euxo", "pipefail", "-c", &format!("quorate() {{ \"$0\" \"$@\"; }}\n{script}")]);
    command.arg(Binaries::find()?.quorate.canonicalize()?).current_dir(cluster.base_dir());
    let output = command.env("QUORATE_ENDPOINTS", cluster.endpoints().join(",")).output()?;
    assert!(output.status.success(), "{}", printed(&output));
    Ok(())
}

/// Returns everything that a command has printed.
pub fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Returns a client of the first member's `Bulk` gRPC service, which reads and writes znodes together with
/// their metadata.
pub fn bulk_client(cluster: &Cluster) -> BulkClient<Channel> {
    let endpoint =
        Endpoint::from_shared(format!("http://{}", cluster.endpoints()[0])).expect("a valid address");
    BulkClient::new(endpoint.connect_lazy())
}

/// Returns an ACL that lets everyone read, and grants all permissions to an identity that no test client has.
pub fn foreign_acl() -> Vec<AclEntry> {
    let owner = AclEntry { permissions: Permissions::ALL, scheme: "sasl".into(), id: "kafka".into() };
    [vec![owner], AclEntry::readable()].concat()
}

/// Returns the line of `mntr` that counts the sessions.
fn session_count(address: &str) -> std::io::Result<String> {
    let mut stream = std::net::TcpStream::connect(address)?;
    std::io::Write::write_all(&mut stream, b"mntr")?;
    let text = std::io::read_to_string(stream)?;
    Ok(text.lines().find(|line| line.starts_with("zk_global_sessions")).expect(&text).to_owned())
}

#[test]
fn a_tree_moves_from_one_cluster_to_another_and_back() -> Result<(), Failure> {
    run_local(async {
        let source = Cluster::start(Options { zookeeper: true, ..Options::members(1) }).await?;
        let target = Cluster::start(Options::members(1)).await?;
        let client = Client::builder().endpoints(source.endpoints()).connect().await?;
        client.create("/moved", "a tree").await?;
        for index in 0..200 {
            client.create(&format!("/moved/{index}"), format!("number {index}")).await?;
        }
        let frontend = source.zookeeper_endpoints().join(",");
        let sessions = session_count(&frontend)?;

        client.create("/zookeeper/mine", "").await?;
        let import = printed(&quorate(&target, &["import", "zookeeper", "--from", &frontend, "--dry-run"])?);
        assert_eq!(session_count(&frontend)?, sessions, "the import closes its session");
        let export = printed(&quorate(&source, &["export", "zookeeper", "--to", &frontend, "--dry-run"])?);
        for text in [import, export] {
            assert!(text.contains("/zookeeper/mine") && !text.contains("/zookeeper/config"), "{text}");
        }

        let imported = quorate(&target, &["import", "zookeeper", "--from", &frontend, "--path", "/moved"])?;
        let printed = String::from_utf8_lossy(&imported.stdout);
        assert!(imported.status.success(), "{}", String::from_utf8_lossy(&imported.stderr));
        assert!(printed.contains("\"created\":201") && printed.contains("\"equal\":true"), "{printed}");
        let moved = Client::builder().endpoints(target.endpoints()).connect().await?;
        assert_eq!(moved.get("/moved/7").await?.data.as_deref(), Some(&b"number 7"[..]));

        client.delete("/moved/7").await?;
        let exported = quorate(&target, &["export", "zookeeper", "--to", &frontend, "--path", "/moved"])?;
        let printed = String::from_utf8_lossy(&exported.stdout);
        assert!(printed.contains("\"created\":1,") && printed.contains("\"equal\":true"), "{printed}");
        assert_eq!(client.get("/moved/7").await?.data.as_deref(), Some(&b"number 7"[..]));
        Ok(())
    })
}

#[test]
fn an_import_keeps_stats_counters_acls_and_quotas() -> Result<(), Failure> {
    run_local(async {
        let source = Cluster::start(Options::members(1).zookeeper()).await?;
        let target = Cluster::start(Options::members(1)).await?;
        let old = Client::builder().endpoints(source.endpoints()).connect().await?;
        old.ensure_path("/app/queue").await?;
        old.ensure_path("/app/closed/child").await?;
        old.set_acl("/app/closed", foreign_acl()).await?;
        for number in 0..5 {
            let item = old.transaction().create_with(
                "/app/queue/item-",
                "",
                CreateMode::PersistentSequential,
                AclEntry::open(),
            );
            item.set("/app", number.to_string()).send().await?;
        }
        old.delete("/app/queue/item-0000000004").await?;
        old.transaction().create_with("/leader", "", CreateMode::Ephemeral, AclEntry::open()).send().await?;
        assert!(quorate(&source, &["quota", "set", "/app", "--nodes", "9"])?.status.success());
        let import = ["import", "zookeeper", "--from", &source.zookeeper_endpoints().join(",")];

        let first = printed(&quorate(&target, &import)?);
        assert!(first.contains("\"equal\":true") && first.contains("/leader"), "{first}");
        let new = Client::builder().endpoints(target.endpoints()).connect().await?;
        for path in ["/app", "/app/closed", "/app/closed/child", "/app/queue", "/app/queue/item-0000000003"] {
            assert_eq!(new.acl(path).await?, old.acl(path).await?, "{path}");
        }

        // A node that the source has created again gets its new, lower version.
        old.set("/app/queue/item-0000000000", "x").await?;
        assert!(quorate(&target, &import)?.status.success());
        old.transaction()
            .delete("/app/queue/item-0000000000")
            .create("/app/queue/item-0000000000", "y")
            .send()
            .await?;
        assert!(quorate(&target, &import)?.status.success());
        assert_eq!(
            new.acl("/app/queue/item-0000000000").await?,
            old.acl("/app/queue/item-0000000000").await?
        );

        let next = printed(&quorate(&target, &["create", "--sequential", "/app/queue/item-"])?);
        assert!(next.contains("item-0000000006"), "{next}");
        assert!(new.get("/app/queue/item-0000000006").await?.stat.czxid > old.last_zxid());
        assert_eq!(
            new.create("/app/tenth", "").await.err().map(|error| error.kind()),
            Some(ErrorKind::QuotaExceeded)
        );

        // The same data under a higher version is not equal.
        new.set("/app", "4").await?;
        let again = printed(&quorate(&target, &import)?);
        assert!(again.contains("\"equal\":false") && again.contains("\"raised\":1"), "{again}");
        Ok(())
    })
}

#[test]
fn checkpoints_are_rarer_while_the_whole_tree_is_imported() -> Result<(), Failure> {
    const WRITE_KIB: usize = 128;
    run_local(async {
        let options = Options::members(1).flag("--checkpoint-log-mb", 1).flag("--checkpoint-seconds", 3600);
        let cluster = Cluster::start(options).await?;
        // Wait until the cluster has set its version, which bulk writes need.
        assert!(quorate(&cluster, &["migrate", "status"])?.status.success());
        let (mut bulk, mut written_kib) = (bulk_client(&cluster), 0);
        let (data, acl) = (Some(vec![1_u8; WRITE_KIB << 10].into()), AclEntry::open());
        let node = NodeImage { path: "/large".into(), data, acl, ..NodeImage::default() };
        let operations = [BulkOperation::BeginImport { path: "/".into() }, BulkOperation::Replace { node }];
        let request = v1::BulkWriteRequest {
            operations: operations.map(v1::BulkOperation::from).to_vec(),
            ..Default::default()
        };
        while status(&cluster.member(1).client).await.map_err(Failure::Broken)?.checkpoint_index == 0 {
            assert!(written_kib < 64 << 10, "the member writes no checkpoint");
            bulk.write(request.clone()).await.expect("the node is written");
            written_kib += WRITE_KIB;
            // Write slowly, so that an early checkpoint would be complete well before the expected size.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert!(written_kib >= 4 << 10, "a checkpoint after {written_kib} KiB");
        Ok(())
    })
}

#[test]
fn a_tree_is_served_only_when_it_is_complete() -> Result<(), Failure> {
    run_local(async {
        let source = Cluster::start(Options::members(1).zookeeper()).await?;
        let target = Cluster::start(Options::members(1).flag("--znode-bytes", 1024)).await?;
        let old = Client::builder().endpoints(source.endpoints()).connect().await?;
        old.transaction()
            .create("/a", "")
            .create("/a/large", vec![0; 2000])
            .create("/z", vec![0; 2000])
            .send()
            .await?;
        let import = ["import", "zookeeper", "--from", &source.zookeeper_endpoints().join(",")];

        let refused = quorate(&target, &import)?;
        let text = printed(&refused);
        assert!(
            !refused.status.success() && text.contains("/a/large: the data size") && text.contains("/z: "),
            "{text}"
        );
        assert_eq!(quorate(&target, &["get", "/a"])?.status.code(), Some(3), "nothing was written");

        // An interrupted import leaves this mark.
        let operation = Some(v1::bulk_operation::Operation::BeginImport("/".into()));
        let operations = vec![v1::BulkOperation { operation, updates_parent: false }];
        let request = v1::BulkWriteRequest { operations, ..Default::default() };
        bulk_client(&target).write(request).await.expect("the mark is set");
        let closed = printed(&quorate(&target, &["--timeout", "1s", "get", "/a"])?);
        assert!(closed.contains("the import of / is not complete"), "{closed}");

        old.transaction().delete("/a/large").delete("/z").send().await?;
        let resumed = quorate(&target, &import)?;
        assert!(resumed.status.success(), "{}", printed(&resumed));
        Client::builder().endpoints(target.endpoints()).connect().await?.get("/a").await?;
        Ok(())
    })
}
