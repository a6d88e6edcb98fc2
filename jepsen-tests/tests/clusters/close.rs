//! Closing a session reports success only when the session has ended.

use std::time::Duration;

use jepsen_tests::cluster::{Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::{Client, CreateMode, Error};

/// How long the tests pause the members while a client is trying to close its session.
const PAUSE: Duration = Duration::from_secs(2);
/// A session timeout long enough for the session to survive while all members are paused for `PAUSE` and then
/// elect a leader.
const LONG_TIMEOUT: Duration = Duration::from_secs(40);
/// The timeout of a session that expires while the members are paused.
const SHORT_TIMEOUT: Duration = Duration::from_secs(4);

async fn holder(cluster: &Cluster, timeout: Duration) -> quorate::Result<Client> {
    let client = Client::builder().endpoints(cluster.endpoints()).session_timeout(timeout).connect().await?;
    client.create("/held", "").mode(CreateMode::Ephemeral).await?;
    Ok(client)
}

#[test]
fn close_waits_for_paused_members_or_reports_an_unknown_outcome() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let witness = Client::builder().endpoints(cluster.endpoints()).connect().await?;

        let client = holder(&cluster, LONG_TIMEOUT).await?;
        cluster.ids().into_iter().try_for_each(|id| cluster.pause(id))?;
        let closing = client.close();
        tokio::time::sleep(PAUSE).await;
        cluster.ids().into_iter().try_for_each(|id| cluster.resume(id))?;
        closing.await?;
        assert!(
            witness.exists("/held").await?.is_none(),
            "the ephemeral node is deleted before close returns"
        );

        let client = holder(&cluster, SHORT_TIMEOUT).await?;
        cluster.ids().into_iter().try_for_each(|id| cluster.pause(id))?;
        let closed = client.close().await;
        assert!(matches!(closed, Err(Error::OutcomeUnknown)), "{closed:?}");
        cluster.ids().into_iter().try_for_each(|id| cluster.resume(id))?;
        Ok(())
    })
}
