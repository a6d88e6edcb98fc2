//! Tests that a tree cache shows only states that the cluster has had, at any size.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use quorate::recipes::TreeCache;
use quorate::{Client, Result, SessionState, Zxid};

use crate::support::Fake;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn changed(cache: &mut TreeCache) -> Result<Zxid> {
    tokio::time::timeout(TIMEOUT, cache.changed()).await.expect("the cache is updated")
}

#[tokio::test]
async fn a_cache_loads_and_advances_by_whole_transactions_while_writes_continue() -> Result<()> {
    // Events carry the first size, but not the second.
    for size in [8, 2000] {
        let fake = Fake::start_on_simulated_time().await;
        let (reader, writer) = (fake.client().await, fake.client().await);
        let pairs = [["/t/a", "/t/deep/er/a"], ["/t/b", "/t/deep/b"]];
        for path in pairs.as_flattened() {
            writer.ensure_path(path).await?;
        }
        let write = async {
            for (number, [one, other]) in pairs.iter().cycle().enumerate() {
                let value = format!("{number:size$}");
                let transaction = writer.transaction().set(one, value.clone()).create("/t/ghost", "");
                transaction.delete("/t/ghost").set(other, value).await?;
            }
            Ok(())
        };
        let read = async {
            for _ in 0..5 {
                let mut cache = TreeCache::start(&reader, "/t").await?;
                for _ in 0..10 {
                    changed(&mut cache).await?;
                    let nodes = cache.snapshot();
                    assert!(pairs.iter().all(|[one, other]| nodes[*one].data == nodes[*other].data));
                    assert!(!nodes.contains_key("/t/ghost"));
                }
            }
            Result::<()>::Ok(())
        };
        tokio::select! { result = write => result, result = read => result }?;
        tokio::time::resume();
    }
    Ok(())
}

#[tokio::test]
async fn a_cache_follows_and_loads_more_than_fits_into_a_response_or_a_queue() -> Result<()> {
    let fake = Fake::start().await;
    let writer = fake.client_with_timeout(TIMEOUT).await;
    let builder = Client::builder().endpoints([&fake.address]).session_timeout(TIMEOUT);
    let reader = builder.outstanding_max(16).connect().await?;
    let mut following = TreeCache::start(&reader, "/t").await?;
    writer.create("/t", "").await?;
    let large = Bytes::from(vec![7; 1 << 20]);
    for number in 0..34 {
        writer
            .transaction()
            .create(&format!("/t/{number}"), large.clone())
            .create(&format!("/t/{number}/a"), "")
            .await?;
    }
    while changed(&mut following).await? < writer.last_zxid() {}
    let before = following.snapshot().len();
    let many = (0..17_000).fold(writer.transaction(), |all, number| all.create(&format!("/t/n{number}"), ""));
    many.await?;
    changed(&mut following).await?;
    assert_eq!(following.snapshot().len(), before + 17_000);

    let loaded = TreeCache::start(&reader, "/t").await?;
    let contents = |cache: TreeCache| cache.snapshot().into_iter().map(|(path, node)| (path, node.data));
    assert!(contents(loaded).eq(contents(following)));
    Ok(())
}

#[tokio::test]
async fn updates_name_what_changed_even_across_an_expiry() -> Result<()> {
    let fake = Fake::start().await;
    let (reader, writer) = (fake.client().await, fake.client().await);
    writer.transaction().create("/t", "").create("/t/a", "").create("/t/b", "").await?;
    let cache = TreeCache::keep_current(&reader, "/t").await?;
    let (mut updates, session) = (cache.updates(), reader.session_events());
    let mut next = async || {
        let update =
            tokio::time::timeout(TIMEOUT, updates.next()).await.ok().flatten().expect("an update arrives")?;
        let changes = update
            .changes
            .iter()
            .map(|each| format!("{} {} {}", each.path, each.old.is_some(), each.new.is_some()));
        Result::<Vec<_>>::Ok(changes.collect())
    };
    assert_eq!(next().await?, ["/t false true", "/t/a false true", "/t/b false true"]);

    fake.member.expire(reader.session_id());
    let states: Vec<_> = session.map(|event| event.state).collect().await;
    assert_eq!(states, [SessionState::Connected, SessionState::Suspended, SessionState::Expired]);
    assert!(cache.is_stale() && cache.get("/t/a").is_some());
    writer.transaction().delete("/t/a").set("/t/b", "new").create("/t/c", "").await?;
    assert_eq!(next().await?, ["/t/a true false", "/t/b true true", "/t/c false true"]);
    assert!(!cache.is_stale());
    Ok(())
}
