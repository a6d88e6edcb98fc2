//! A session replaces its token with the next one of the same name.

use std::process::Command;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use quorate::proto::access_client::AccessClient;
use quorate::proto::cluster_client::ClusterClient;
use quorate::proto::{CloseSessionRequest, CreateTokenRequest, RevokeTokenRequest};
use quorate::recipes::Lock;
use quorate::{Client, Credential};
use quorate_core::access::accounts::{CREDENTIAL, Token};
use quorate_testing::launcher::{Process, member_flags, ports};

use crate::eventually;

fn id(token: &str) -> String {
    Token::id_in(token.as_bytes()).expect("a token").into()
}

/// Returns the ids of the tokens that a session relies on.
async fn tokens_of(client: &Client) -> Vec<String> {
    let identities = client.identities().await.expect("the session lives");
    let credentials = identities.iter().filter(|identity| identity.scheme == CREDENTIAL);
    credentials.filter_map(|identity| identity.id.split(['/', '@']).nth(1)).map(Into::into).collect()
}

#[tokio::test]
async fn a_lock_survives_100_renewals_without_a_reconnect() {
    let directory = tempfile::tempdir().expect("a directory");
    let listen = [(); 3].map(|()| format!("127.0.0.1:{}", ports::free_port()));
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorated"));
    command.args(["serve", "--super-identities=ip:127.0.0.1", "--default-access=deny"]);
    command.args(member_flags(1, &directory.path().join("data"), listen.each_ref()));
    let _member = Process::spawn(&mut command, &directory.path().join("log")).expect("the member starts");
    let builder =
        || Client::builder().endpoints([listen[0].as_str()]).heartbeat_interval(Duration::from_millis(10));
    eventually(async || builder().connect().await.is_ok(), true).await;
    let channel = builder().channel().await.expect("connected");
    let access = AccessClient::new(channel.clone());
    let create = async |name: &str| {
        let request = CreateTokenRequest { name: name.into(), ttl_ms: 3_600_000 };
        access.clone().create_token(request).await.expect("created").into_inner().token
    };
    let file = directory.path().join("token");
    let other = create("other").await;
    let mut token = create("app").await;
    std::fs::write(&file, &token).expect("written");
    let from_file = builder()
        .credential(Credential::from_file(&file).expect("readable"))
        .connect()
        .await
        .expect("connected");
    let by_call = builder()
        .auth("token", other.clone())
        .auth("token", token.clone())
        .connect()
        .await
        .expect("connected");
    let guard = Lock::new(&from_file, "/lock").acquire().await.expect("acquired");
    let mut events = from_file.session_events();
    while events.next().now_or_never().is_some() {}

    for _ in 0..100 {
        let old = std::mem::replace(&mut token, create("app").await);
        std::fs::write(&file, &token).expect("written");
        by_call.auth("token", token.clone()).await.expect("accepted");
        eventually(async || tokens_of(&from_file).await, [id(&token)]).await;
        access.clone().revoke_token(RevokeTokenRequest { id: id(&old) }).await.expect("revoked");
    }
    from_file.transaction().guard_lock("/lock", guard.token()).await.expect("the lock is held");
    assert!(events.next().now_or_never().is_none(), "the session was never suspended");

    let tokens_of_next_session = async |client: &Client| {
        let request = CloseSessionRequest { session_id: client.session_id().0 };
        ClusterClient::new(channel.clone()).close_session(request).await.expect("closed");
        client.ended().await;
        tokens_of(&client.ensure_session().await.expect("no revoked token is presented")).await
    };
    assert_eq!(tokens_of_next_session(&by_call).await, [id(&other), id(&token)]);

    std::fs::write(&file, &other).expect("written");
    eventually(async || tokens_of(&from_file).await.len(), 2).await;
    assert_eq!(tokens_of_next_session(&from_file).await, [id(&token)], "another name replaces nothing");
}
