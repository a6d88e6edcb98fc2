//! A lock whose node runs out of sequence numbers.

use jepsen_tests::cluster::{Cluster, Options, admin};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::Client;
use quorate::recipes::Lock;
use quorate_proto::v1;
use quorate_proto::v1::bulk_client::BulkClient;

use crate::cli::output;

#[test]
fn the_end_of_sequence_numbers_is_reported_with_a_remedy_that_works() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        client.create("/lock", "").await?;
        let mut bulk =
            BulkClient::new(admin::channel(&cluster.member(1).client).await.expect("the member is up"));
        let read = bulk.read(v1::BulkReadRequest { path: "/lock".into(), ..Default::default() }).await;
        let node = read.expect("the node exists").into_inner().nodes.remove(0);
        let put = v1::bulk_operation::Operation::Put(v1::NodeImage { sequence: i32::MAX, ..node });
        let operations = vec![v1::BulkOperation { operation: Some(put), updates_parent: false }];
        bulk.write(v1::BulkWriteRequest { operations, ..Default::default() }).await.expect("a valid write");
        let before = output(&cluster, &["cluster", "check"]).await;

        let lock = Lock::new(&client, "/lock");
        lock.acquire().await?.release().await?;
        let rejected = lock.acquire().await.expect_err("no number is left").to_string();
        assert!(rejected.contains("delete it"), "{rejected}");
        assert!(before.contains("/lock has 1 sequence numbers left"), "{before}");

        client.delete("/lock").await?;
        lock.acquire().await?.release().await?;
        let after = output(&cluster, &["cluster", "check"]).await;
        assert!(!after.contains("sequence numbers"), "{after}");
        Ok(())
    })
}
