//! Tests membership changes: removing and replacing members, and transferring leadership.

use std::time::{Duration, Instant};

use quorate_proto::v1::cluster_client::ClusterClient;
use quorate_proto::v1::{
    AddLearnerRequest, MemberRole, RemoveMemberRequest, ReplaceMemberRequest, StatusRequest,
    TransferLeaderRequest,
};

use crate::support::Member;
use tonic::Code;

#[tokio::test]
async fn the_id_of_a_removed_learner_cannot_be_reused() {
    let member = Member::start(&[]);
    let address = format!("http://127.0.0.1:{}", member.client_port());
    let mut cluster = ClusterClient::connect(address).await.expect("the port is open");
    let learner =
        AddLearnerRequest { id: 4, peer_address: "127.0.0.1:1".into(), client_address: "127.0.0.1:2".into() };
    cluster.add_learner(learner.clone()).await.expect("added");
    cluster.remove_member(RemoveMemberRequest { id: 4 }).await.expect("removed");
    let again = cluster.add_learner(learner).await.expect_err("its id was used");
    assert_eq!(again.code(), Code::InvalidArgument, "{again}");
}

#[tokio::test]
async fn replacing_a_healthy_voter_needs_a_flag_and_waits_for_catch_up() {
    let [member, other] = Member::start_pair(&[]);
    let address = format!("http://127.0.0.1:{}", member.client_port());
    let mut cluster = ClusterClient::connect(address).await.expect("the port is open");
    let leader = cluster.status(StatusRequest {}).await.expect("a response").into_inner().leader_id;
    let old_id = if leader == Some(1) { 2 } else { 1 };
    let replace = ReplaceMemberRequest {
        old_id,
        new_id: 7,
        peer_address: "127.0.0.1:1".into(),
        client_address: "127.0.0.1:2".into(),
        even_if_healthy: false,
    };
    let rejected = cluster.replace_member(replace.clone()).await.expect_err("the member is healthy");
    assert_eq!(rejected.code(), Code::InvalidArgument, "{rejected}");
    assert!(rejected.message().contains("--allow-healthy"), "{rejected}");

    // Member 7 is never started, so it cannot catch up.
    let replace = ReplaceMemberRequest { even_if_healthy: true, ..replace };
    let waiting = tokio::time::timeout(Duration::from_secs(3), cluster.replace_member(replace));
    assert!(waiting.await.is_err(), "the call must wait for member 7");
    let members = cluster.status(StatusRequest {}).await.expect("a response").into_inner().members;
    let roles: Vec<_> = members.iter().map(|member| (member.id, member.role())).collect();
    assert_eq!(roles, [(1, MemberRole::Voter), (2, MemberRole::Voter), (7, MemberRole::Learner)]);
    drop(other);
}

#[tokio::test]
async fn a_transfer_to_the_current_leader_causes_no_election() {
    let [member, _other] = Member::start_pair(&[]);
    let address = format!("http://127.0.0.1:{}", member.client_port());
    let mut cluster = ClusterClient::connect(address).await.expect("the port is open");
    let before = cluster.status(StatusRequest {}).await.expect("a response").into_inner();
    let id = before.leader_id.expect("there is a leader");
    cluster
        .transfer_leader(TransferLeaderRequest { to: Some(id) })
        .await
        .expect("a transfer to the current leader succeeds");
    // Watch for long enough that an election would have finished.
    let until = Instant::now() + Duration::from_secs(2);
    while Instant::now() < until {
        let after = cluster.status(StatusRequest {}).await.expect("a response").into_inner();
        assert_eq!((after.leader_id, after.term), (before.leader_id, before.term));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
