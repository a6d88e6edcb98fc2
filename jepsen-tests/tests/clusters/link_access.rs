//! Tests access control on a link between two clusters. Both clusters restrict what the link replicates, and
//! changes to those restrictions also apply to a link that is already connected.

use jepsen_tests::cluster::{Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate_core::access::acl::digest_id;
use serde_json::Value;

use crate::cli::{run_json, wait};
use crate::links::ids;

const ROOT: &str = "--auth digest:root:pw";
const ANN: &str = "--auth digest:ann:pw";
const REGISTER: &str = "service register orders one --address 10.0.0.1 --port 80 --persistent";

async fn start() -> Result<Cluster, Failure> {
    let options = Options::members(1).flag("--super-digest", digest_id(b"root:pw").unwrap_or_default());
    Ok(Cluster::start(options).await?)
}

/// Runs commands that must succeed.
async fn run(cluster: &Cluster, user: &str, commands: &[&str]) -> Result<(), Failure> {
    for command in commands {
        let line = format!("{user} {command}");
        let output = cluster.quorate(&line.split_whitespace().collect::<Vec<_>>()).await?;
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

fn has_problem(link: &Value, text: &str) -> bool {
    link["problem"].as_str().is_some_and(|problem| problem.contains(text))
}

fn is_error(output: &Value) -> bool {
    output.get("error").is_some()
}

#[test]
fn restricted_exports_stay_restricted_and_end_when_revoked() -> Result<(), Failure> {
    run_local(async {
        let (east, west) = (start().await?, start().await?);
        let close = [
            "role grant shop digest:ann:pw",
            "role allow shop cdrw /quorate/config/shop",
            "role allow shop cdrw service:orders",
        ];
        run(&west, ROOT, &close).await?;
        run(
            &west,
            ROOT,
            &[
                "role grant east ip:127.0.0.1",
                "role allow east r /quorate/config/shop",
                "role allow east r service:orders",
            ],
        )
        .await?;
        run(
            &west,
            ANN,
            &[
                REGISTER,
                "config put shop blue",
                "config export shop --to east",
                "service export orders --to east",
            ],
        )
        .await?;
        for command in [
            "config export shop --to north",
            "config export shop --to east --stop",
            "delete /quorate/config-exports/east/shop",
            "delete -r /quorate/config-exports",
        ] {
            assert!(is_error(&run_json(&west, command).await?), "{command}");
        }

        let link = format!(
            "link create west --endpoints {} --as east --accept service:orders,config:shop",
            west.member(1).client
        );
        run(&east, ROOT, &[&link]).await?;
        wait(&east, "link show west", |link| has_problem(link, "no role here may read it")).await?;
        let is_closed = async || -> Result<bool, Failure> {
            Ok(is_error(&run_json(&east, "config get shop").await?)
                && is_error(&run_json(&east, "get /quorate/config/shop/0000000001").await?)
                && ids(&run_json(&east, "service show orders").await?).is_empty())
        };
        assert!(is_closed().await?);
        run(&east, ROOT, &close).await?;
        wait(&east, &format!("{ANN} config get shop"), |value| !is_error(value)).await?;
        wait(&east, &format!("{ANN} service show orders"), |service| ids(service) == ["one.west"]).await?;
        assert!(is_closed().await?);

        run(&west, ROOT, &["role revoke east ip:127.0.0.1"]).await?;
        let link = wait(&east, "link show west", |link| link["state"] == "refused").await?;
        assert!(link["services"] == 0 && has_problem(&link, "2 of its exports"), "{link}");
        assert!(is_error(&run_json(&east, &format!("{ROOT} config get shop")).await?));
        Ok(())
    })
}

#[test]
fn a_link_adds_no_instances_to_a_closed_service() -> Result<(), Failure> {
    run_local(async {
        let (east, west) = (start().await?, start().await?);
        run(&west, ROOT, &[REGISTER, "service export orders --to east"]).await?;
        run(&east, ROOT, &[&format!("link create west --endpoints {} --as east", west.member(1).client)])
            .await?;
        wait(&east, "link show west", |link| link["instances"] == 1).await?;
        run(&east, ROOT, &["role grant shop digest:ann:pw", "role allow shop cdrw service:orders"]).await?;
        wait(&east, "link show west", |link| {
            link["instances"] == 0 && has_problem(link, "--accept service:orders")
        })
        .await?;
        run(&east, ROOT, &["role grant shop link:west"]).await?;
        wait(&east, "link show west", |link| link["instances"] == 1 && link["problem"].is_null()).await?;
        // Only a caller with access to the service learns where an instance comes from.
        for (user, exit_code) in [("digest:ann:pw", 2), ("digest:eve:pw", 6)] {
            let output =
                east.quorate(&["--auth", user, "service", "deregister", "orders", "one.west"]).await?;
            assert_eq!(output.status.code(), Some(exit_code), "{output:?}");
        }
        Ok(())
    })
}

#[test]
fn a_link_stored_by_an_earlier_release_imports_as_before_and_warns() -> Result<(), Failure> {
    run_local(async {
        let (east, west) = (start().await?, start().await?);
        run(&west, ROOT, &[REGISTER, "service export orders --to east"]).await?;
        let record = format!(
            r#"create -p /quorate/links/west {{"endpoints":["http://{}"],"own_name":"east"}}"#,
            west.member(1).client
        );
        run(&east, ROOT, &["role grant shop digest:ann:pw", "role allow shop cdrw service:orders", &record])
            .await?;
        wait(&east, "link show west", |link| {
            link["instances"] == 1 && has_problem(link, "is imported although")
        })
        .await?;
        Ok(())
    })
}
