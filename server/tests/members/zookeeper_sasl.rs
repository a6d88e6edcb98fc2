//! Tests how a member responds to ZooKeeper clients when SASL is not configured, and when it is required.
//! Successful SASL logins are tested with real clients in tests/third_party/sasl and tests/third_party/kazoo.

use quorate_proto::v1;
use quorate_proto::v1::znodes_client::ZnodesClient;
use quorate_testing::zookeeper::code::{GET_DATA, SASL};

use crate::support::{Member, has, put_bytes, read};

fn token(bytes: &[u8]) -> Vec<u8> {
    let mut record = Vec::new();
    put_bytes(&mut record, Some(bytes));
    record
}

#[test]
fn a_member_without_sasl_responds_with_a_null_token_and_goes_on() {
    let member = Member::start(&[]);
    let (mut wire, _) = member.session();
    wire.send_request(1, SASL, &token(b""));
    let response = wire.receive().expect("a response");
    assert_eq!((response.xid, response.zxid, response.error, response.body), (1, 0, 0, vec![0xff; 4]));
    wire.send_request(2, GET_DATA, &read("/", false));
    assert_eq!(wire.receive().expect("a response").error, 0);
}

#[tokio::test]
async fn required_authentication_leaves_no_way_in() {
    let jaas = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&jaas, "Server { DigestLoginModule required user_app=\"secret\"; };").expect("a file");
    let member = Member::start(&[
        ("--zookeeper-jaas-file", &jaas.path().display().to_string()),
        ("--zookeeper-required-auth", "sasl"),
        ("--grpc-clients", "false"),
    ]);
    for (code, body) in [(GET_DATA, read("/", false)), (SASL, token(b"username=\"app\""))] {
        let (mut wire, _) = member.session();
        wire.send_request(1, SASL, &token(b""));
        assert!(has(&wire.receive().expect("a challenge").body, b"nonce="));
        wire.send_request(2, code, &body);
        assert_eq!(wire.receive().expect("a response").error, -124);
        wire.expect_end();
    }
    assert!(member.four_letter_word("mntr").contains("zk_auth_failed_count\t2\n"));
    let endpoint =
        tonic::transport::Endpoint::from_shared(format!("http://127.0.0.1:{}", member.client_port()));
    let mut client = ZnodesClient::new(endpoint.expect("a URL").connect_lazy());
    client.sync(v1::SyncRequest { path: "/".into() }).await.expect_err("the gRPC port is closed");
}
