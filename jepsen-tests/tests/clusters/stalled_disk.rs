//! A member whose disk hangs lets writes wait, and can be stopped.

use bytes::Bytes;
use futures_util::future::join_all;
use jepsen_tests::cluster::{Cluster, Options, admin};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate_proto::v1;
use quorate_proto::v1::znodes_client::ZnodesClient;

use crate::stale_member::{TIMEOUT, eventually};

#[test]
fn calls_without_a_session_wait_while_the_proposal_queue_is_full() -> Result<(), Failure> {
    const VALUE_BYTES: usize = 1_000_000;
    const QUEUE_CAPACITY: usize = (64 << 20) / VALUE_BYTES;
    run_local(async {
        let mut cluster = Cluster::start(Options::members(1).with_fault_injection()).await?;
        let channel =
            admin::channel(&cluster.member(1).client).await.expect("the member accepts connections");
        let data = Bytes::from(vec![b'x'; VALUE_BYTES]);
        cluster.hang_fsync(1)?;
        let creates = join_all((0..QUEUE_CAPACITY + 20).map(async |number| {
            let (path, data) = (format!("/{number}"), Some(data.clone()));
            ZnodesClient::new(channel.clone())
                .create(v1::CreateRequest { path, data, ..Default::default() })
                .await
        }));
        let recovery = async {
            eventually("the queue is full", async || {
                admin::metric(&cluster.member(1).http, "quorate_proposal_queue").await
                    >= Some(QUEUE_CAPACITY as u64)
            })
            .await;
            cluster.heal()
        };
        let (results, healed) = tokio::join!(creates, recovery);
        healed?;
        let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
        assert!(errors.is_empty(), "{} calls failed, the first with {}", errors.len(), errors[0]);
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn a_leader_whose_disk_hangs_exits_on_sigterm() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3).with_fault_injection()).await?;
        let leader = cluster.leader().await?;
        cluster.hang_fsync(leader)?;
        assert_eq!(cluster.terminate(leader, TIMEOUT).await?.code(), Some(1));
        assert!(cluster.member(leader).log_tail(20).contains("the shutdown timed out"));
        cluster.leader_except(Some(leader)).await?;
        Ok(())
    })
}
