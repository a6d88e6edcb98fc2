//! Tests `quorate find` and `quorate du`.

use jepsen_tests::cluster::{Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::{Client, CreateMode};
use quorate_proto::v1::ScanRequest;
use quorate_proto::v1::znodes_client::ZnodesClient;
use serde_json::json;

use crate::links::run_json;

/// Starts a member with eight nodes in the subtree `/t`. The client owns one of them, and may not read another.
async fn start() -> Result<(Cluster, Client), Failure> {
    let cluster = Cluster::start(Options::members(1)).await?;
    let large = format!("a/deep/large {}", "x".repeat(2000));
    for node in ["a/small.json needle", &large, "a-b xyz", "hidden needle --acl ip:192.0.2.1:cdrwa"] {
        let created = run_json(&cluster, &format!("create --parents /t/{node}")).await?;
        assert!(created["error"].is_null(), "{created}");
    }
    let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
    client.create("/t/held", "").mode(CreateMode::Ephemeral).await?;
    Ok((cluster, client))
}

#[test]
fn find_lists_the_nodes_that_meet_all_conditions_and_names_what_is_denied() -> Result<(), Failure> {
    run_local(async {
        let (cluster, client) = start().await?;
        for (conditions, expected) in [
            ("--name *.js?n", "/t/a/small.json\n"),
            ("--name a*", "/t/a\n/t/a-b\n"),
            ("--value eed", "/t/a/small.json\n"),
            ("--larger 1KiB", "/t/a/deep/large\n"),
            ("--larger 0 --smaller 6 --newer 1h", "/t/a-b\n"),
            ("--older 1h", ""),
            ("--kind ephemeral", "/t/held\n"),
            (&format!("--owner {}", client.session_id()), "/t/held\n"),
        ] {
            let arguments = Vec::from_iter(["find", "/t"].into_iter().chain(conditions.split(' ')));
            let found = cluster.quorate(&arguments).await?;
            assert_eq!(String::from_utf8_lossy(&found.stdout), expected, "{conditions}");
            assert!(String::from_utf8_lossy(&found.stderr).contains("/t/hidden"), "{conditions}: {found:?}");
        }
        Ok(())
    })
}

#[test]
fn du_ranks_the_subtrees_by_their_size() -> Result<(), Failure> {
    run_local(async {
        let (cluster, _client) = start().await?;
        let usage = run_json(&cluster, "du /t --depth 2 --limit 2").await?;
        assert_eq!(usage["nodes"], 8, "{usage}");
        let subtrees = usage["subtrees"].as_array().into_iter().flatten();
        let largest = Vec::from_iter(subtrees.map(|one| json!([one["path"], one["bytes"], one["nodes"]])));
        assert_eq!(largest, [json!(["/t/a", 2006, 4]), json!(["/t/a/deep", 2000, 2])]);
        assert_eq!(cluster.quorate(&["du", "/missing"]).await?.status.code(), Some(3));
        Ok(())
    })
}

#[test]
fn a_walk_of_several_pages_visits_each_node_once_and_in_order() -> Result<(), Failure> {
    run_local(async {
        let (cluster, client) = start().await?;
        // Large values end pages at every depth.
        let paths = ["a", "a/a", "a/a/a", "a/a/b", "a/b", "a-b", "b", "b/a", "b/a/a", "b/a/a/a", "c"];
        client.create("/w", "").await?;
        for path in paths {
            client.create(&format!("/w/{path}"), vec![b'x'; 600 << 10]).await?;
        }
        let found = cluster.quorate(&["find", "/w", "--value", "x"]).await?;
        assert_eq!(String::from_utf8_lossy(&found.stdout), paths.map(|path| format!("/w/{path}\n")).concat());
        let tree = cluster.quorate(&["tree", "/w", "--depth", "2", "--data"]).await?;
        let tree = String::from_utf8_lossy(&tree.stdout);
        let branches =
            Vec::from_iter(tree.lines().filter_map(|line| line.split_once("  xx")).map(|(start, _)| start));
        let expected = [
            "├── a",
            "│   ├── a … 2 children",
            "│   └── b",
            "├── a-b",
            "├── b",
            "│   └── a … 1 children",
            "└── c",
        ];
        assert_eq!(branches, expected);
        Ok(())
    })
}

#[test]
fn a_scan_fails_if_it_continues_in_a_subtree_that_has_become_unreadable() -> Result<(), Failure> {
    run_local(async {
        let (cluster, _client) = start().await?;
        let mut znodes = ZnodesClient::new(Client::builder().endpoints(cluster.endpoints()).channel().await?);
        let after =
            |path: &str| ScanRequest { path: "/t".into(), after: Some(path.into()), ..Default::default() };
        let denied =
            znodes.scan(after("/t/hidden/child")).await.expect_err("later children would be missing");
        assert_eq!(denied.code(), tonic::Code::PermissionDenied);
        znodes.scan(after("/t/hidden")).await.expect("the previous page has reported this node as denied");
        Ok(())
    })
}
