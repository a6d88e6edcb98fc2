//! Tests of leases on shards, and of routing to their holders.

#[expect(dead_code, reason = "the example's `main` is not called")]
#[path = "../../examples/sharded_counter.rs"]
mod sharded_counter;

use std::cell::Cell;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate::registry::{
    Instance, Lease, ManagedRegistration, Route, ShardEvent, ShardOptions, Shards, shard_key, shard_of,
};
use quorate::{Client, ErrorKind, balance};
use tokio::sync::oneshot;

use crate::support::Fake;

const LONG: Duration = Duration::from_secs(600);

async fn soon<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), work).await.expect("the wait should end")
}

async fn until(condition: impl Fn() -> bool) {
    soon(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

struct Process {
    client: Client,
    me: ManagedRegistration,
    shards: Shards,
}

impl Process {
    async fn start(fake: &Fake, id: &str, count: u32) -> Process {
        Process::with(fake.client().await, id, ShardOptions::new(count).with_revocation_timeout(LONG)).await
    }

    async fn with(client: Client, id: &str, options: ShardOptions) -> Process {
        let me = register(&client, id).await;
        Process { shards: me.shards(options).await.expect("shards should start"), client, me }
    }

    async fn expect(&self, kind: fn(Lease) -> ShardEvent) -> Lease {
        let event = soon(self.shards.next()).await.expect("an event").expect("no error");
        let lease = event.lease().clone();
        assert_eq!(std::mem::discriminant(&event), std::mem::discriminant(&kind(lease.clone())), "{event:?}");
        lease
    }
}

/// Registers an instance, which replaces any earlier one with its id.
async fn register(client: &Client, id: &str) -> ManagedRegistration {
    let instance = Instance {
        generation: client.last_zxid().0,
        ..Instance::new(id, "127.0.0.1", id.as_bytes()[0].into())
    };
    client.registry().keep_registered("store", instance).await.expect("register should succeed")
}

#[test]
fn keys_map_to_the_documented_shards() {
    // The published XXH64 hash of the empty input is 0xef46db3751d8e999.
    assert_eq!(shard_of("", NonZeroU32::new(4096).expect("not zero")), 0x999);
    assert_eq!(shard_key(17), "shard-17");
}

#[tokio::test]
async fn a_join_moves_only_the_newcomers_shards_and_only_after_their_release() -> quorate::Result<()> {
    let fake = Fake::start().await;
    let a = Process::start(&fake, "a", 300).await;
    for _ in 0..300 {
        a.expect(ShardEvent::Acquired).await;
    }
    let b = Process::start(&fake, "b", 300).await;
    let ring = b.client.registry().follow("store").await?;
    let moves = |shard: &u32| ring.locate(shard_key(*shard)).is_some_and(|owner| owner.instance.id == "b");
    let chrooted = a.client.chroot("/elsewhere")?;
    for _ in (0..300).filter(moves) {
        let old = a.expect(ShardEvent::Revoked).await;
        chrooted.transaction().guard_lease(&old).await?;
        assert!(moves(&old.shard()) && old.is_held() && b.shards.lease(old.shard()).is_none());
        old.release();
        soon(old.released()).await;
        let stale = chrooted.transaction().guard_lease(&old).await.expect_err("the token is stale");
        assert_eq!(stale.kind(), ErrorKind::GuardFailed);
        let new = b.expect(ShardEvent::Acquired).await;
        assert!(new.shard() == old.shard() && new.token() > old.token() && !old.is_held());
    }
    assert!(!b.shards.leases().is_empty() && a.shards.next().now_or_never().is_none());
    assert_eq!(a.shards.leases().len() + b.shards.leases().len(), 300);
    Ok(())
}

#[tokio::test]
async fn a_replaced_removed_or_drained_instance_gives_its_shards_up() -> quorate::Result<()> {
    for way in ["replace", "remove", "drain"] {
        let fake = Fake::start().await;
        let old = Process::start(&fake, "a", 1).await;
        old.expect(ShardEvent::Acquired).await;
        match way {
            "remove" => assert!(old.client.registry().deregister("store", "a").await?),
            "drain" => old.me.drain(LONG).await?,
            _ => {}
        }
        let new = Process::start(&fake, if way == "replace" { "a" } else { "b" }, 1).await;
        let lease = old.expect(ShardEvent::Revoked).await;
        let resolver = balance::Builder::new(&new.client, "store").wait(LONG).resolver().await?;
        let headers = http::HeaderMap::new();
        let picked = resolver.pick(Some(b"key"), "/", &headers).ok().map(|pick| pick.entry.registered);
        assert_eq!(picked, (way == "drain").then(|| old.me.registered()), "{way}");
        assert!(new.shards.lease_for("key").is_none());
        if way == "drain" {
            let rejection = new.shards.rejection("key");
            assert_eq!(
                rejection.metadata().get("quorate-holder-endpoint").expect("a holder"),
                "127.0.0.1:97"
            );
        }
        lease.release();
        if way != "drain" {
            let pick = soon(resolver.pick_waiting(Some(b"key"), "/", &headers)).await?;
            assert_eq!(pick.entry.registered, new.me.registered());
            assert!(soon(old.shards.next()).await.is_none());
        }
        new.expect(ShardEvent::Acquired).await;
    }
    Ok(())
}

#[tokio::test]
async fn an_ignored_revocation_loses_the_lease_before_the_shard_moves() {
    let fake = Fake::start().await;
    let options = ShardOptions::new(1).with_revocation_timeout(Duration::from_millis(50));
    let old = Process::with(fake.client().await, "a", options).await;
    let lease = old.expect(ShardEvent::Acquired).await;
    Process::start(&fake, "a", 1).await.expect(ShardEvent::Acquired).await;
    assert!(!lease.is_held());
    old.expect(ShardEvent::Revoked).await;
    old.expect(ShardEvent::Lost).await;
}

#[tokio::test]
async fn revocations_that_wait_behind_others_do_not_time_out() {
    let (fake, limit) = (Fake::start().await, Duration::from_secs(2));
    let a =
        Process::with(fake.client().await, "a", ShardOptions::new(12).with_revocation_timeout(limit)).await;
    for _ in 0..12 {
        a.expect(ShardEvent::Acquired).await;
    }
    let flush_each = async {
        for _ in 0..12 {
            let lease = a.expect(ShardEvent::Revoked).await;
            tokio::time::sleep(limit / 10).await;
            assert!(lease.is_held());
            lease.release();
        }
    };
    tokio::join!(a.shards.leave(), flush_each);
}

#[tokio::test]
async fn a_paused_or_unheard_instance_loses_its_lease_and_joins_again() {
    let fake = Fake::start().await;
    let a = Process::with(fake.client_with_timeout(Duration::from_secs(2)).await, "a", 1.into()).await;
    let first = a.expect(ShardEvent::Acquired).await;
    std::thread::sleep(a.client.session_timeout());
    assert!(!first.is_held() && a.shards.lease_for("key").is_none());
    fake.member.expire(a.client.session_id());
    a.expect(ShardEvent::Lost).await;
    assert!(a.expect(ShardEvent::Acquired).await.token() > first.token());
    fake.member.faults.reject_connects.store(true, Ordering::SeqCst);
    fake.member.faults.ignore_heartbeats.store(true, Ordering::SeqCst);
    a.expect(ShardEvent::Lost).await;
}

#[tokio::test]
async fn writes_fail_until_the_application_knows_of_a_lost_lease() -> quorate::Result<()> {
    let fake = Fake::start().await;
    let a = Process::start(&fake, "a", 1).await;
    for reads_event in [true, false] {
        let (mut lease, session) = (Some(a.expect(ShardEvent::Acquired).await), a.client.pinned());
        fake.member.expire(session.session_id());
        session.ended().await;
        assert_eq!(a.client.set("/", "").await, Err(quorate::Error::SessionExpired));
        match reads_event {
            true => drop(a.expect(ShardEvent::Lost).await),
            false => drop(lease.take()),
        }
        a.client.set("/", "").await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_lease_ends_when_its_lock_is_deleted_and_before_its_client_closes() -> quorate::Result<()> {
    let fake = Fake::start().await;
    let a = Process::start(&fake, "a", 1).await;
    let first = a.expect(ShardEvent::Acquired).await;
    a.client.delete_recursive("/quorate/registry/default/store/shards").await?;
    a.expect(ShardEvent::Lost).await;
    let second = a.expect(ShardEvent::Acquired).await;
    assert!(second.token() > first.token() && second.is_held());
    let closed = a.client.clone().close();
    assert!(!second.is_held());
    closed.await
}

#[tokio::test]
async fn instances_that_take_no_shards_leave_none_without_a_holder() {
    let fake = Fake::start().await;
    let a = Process::start(&fake, "a", 32).await;
    let other = register(&a.client, "b").await;
    for count in [0, 33, 65_537] {
        assert_eq!(other.shards(count).await.expect_err("a wrong number").kind(), ErrorKind::BadArguments);
    }
    until(|| a.shards.leases().len() == 32).await;
    let c = Process::start(&fake, "c", 32).await;
    drop(a.shards);
    until(|| c.shards.leases().len() == 32).await;
}

/// Starts an instance that releases each revoked shard at once.
async fn diligent(fake: &Fake, id: &str, options: ShardOptions) -> Arc<Process> {
    let process = Arc::new(Process::with(fake.client().await, id, options).await);
    let shared = process.clone();
    tokio::spawn(async move {
        while let Some(Ok(event)) = shared.shards.next().await {
            if let ShardEvent::Revoked(lease) = event {
                lease.release();
            }
        }
    });
    process
}

fn held(process: &Process) -> Vec<u32> {
    process.shards.leases().iter().map(Lease::shard).collect()
}

#[tokio::test]
async fn an_instance_gets_a_few_shards_at_a_time_and_none_that_is_obsolete() {
    let fake = Fake::start().await;
    let options = ShardOptions::new(64).with_explicit_confirmation().with_revocation_timeout(LONG);
    let slow = Process::with(fake.client().await, "a", options).await;
    let service = slow.client.registry().follow("store").await.expect("a follower");
    let unheld = || service.shards().map(|map| map.summary().unheld);
    let first = slow.expect(ShardEvent::Acquired).await;
    until(|| unheld() == Some(60)).await;
    first.confirm();
    until(|| unheld() == Some(56)).await;
    slow.me.drain(LONG).await.expect("a drain");
    until(|| unheld() == Some(63)).await;
    assert_eq!(slow.expect(ShardEvent::Revoked).await.shard(), first.shard());
    assert!(slow.shards.next().now_or_never().is_none());
}

#[tokio::test]
async fn an_instance_that_dies_while_loading_gets_its_shards_again_at_once() -> quorate::Result<()> {
    let fake = Fake::start_on_simulated_time().await;
    let healthy = diligent(&fake, "a", 16.into()).await;
    let mut delays = Vec::new();
    for _ in 0..3 {
        until(|| held(&healthy).len() == 16).await;
        let began = tokio::time::Instant::now();
        let client = fake.client().await;
        let me = client.registry().register("store", Instance::new("b", "127.0.0.1", 2)).await?;
        let shards = me.shards(16).await?;
        soon(shards.next()).await.expect("a grant")?;
        delays.push(began.elapsed().as_secs() / 10);
        fake.member.expire(client.session_id());
    }
    assert_eq!(delays, [0, 0, 0]);
    Ok(())
}

#[tokio::test]
async fn even_placement_returns_an_instances_shards_and_yields_to_the_ring() -> quorate::Result<()> {
    let fake = Fake::start().await;
    let options = ShardOptions::new(64).with_even_placement();
    let mut all = Vec::new();
    for (id, share) in [("a", 64), ("b", 32), ("c", 21)] {
        let process = diligent(&fake, id, options).await;
        until(|| held(&process).len() == share).await;
        all.push(process);
    }
    let before: Vec<_> = all.iter().map(|process| held(process)).collect();
    all[1].shards.leave().await;
    until(|| held(&all[0]).len() == 32 && held(&all[2]).len() == 32).await;
    all[1] = diligent(&fake, "b", options).await;
    until(|| all.iter().map(|process| held(process)).eq(before.clone())).await;
    all[0].me.update(|instance| instance.weight = 2).await?;
    until(|| all.iter().map(|process| held(process).len()).eq([32, 16, 16])).await;

    let other = diligent(&fake, "d", 64.into()).await;
    let ring = other.client.registry().follow("store").await?;
    let is_of_a = |shard: &u32| ring.locate(shard_key(*shard)).is_some_and(|owner| owner.instance.id == "a");
    until(|| (0..64).filter(is_of_a).eq(held(&all[0]))).await;
    Ok(())
}

#[tokio::test]
async fn an_instances_abandoned_session_does_not_delay_its_return() {
    // The fake never expires a session by itself.
    let fake = Fake::start().await;
    let a = Process::with(fake.client_with_timeout(Duration::from_secs(2)).await, "a", 1.into()).await;
    a.expect(ShardEvent::Acquired).await;
    for is_down in [true, false] {
        fake.member.faults.reject_connects.store(is_down, Ordering::SeqCst);
        fake.member.faults.ignore_heartbeats.store(is_down, Ordering::SeqCst);
        soon(a.client.ended()).await;
    }
    a.expect(ShardEvent::Lost).await;
    a.expect(ShardEvent::Acquired).await;
}

#[tokio::test]
async fn a_service_with_routes_cannot_be_sharded() -> quorate::Result<()> {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client
        .registry()
        .set_routes("store", &[Route::default().with_prefix("/a").with_release("v2", 1)])
        .await?;
    let error = register(&client, "a").await.shards(4).await.expect_err("routes split the traffic");
    assert_eq!(error.kind(), ErrorKind::BadArguments);
    Ok(())
}

#[tokio::test]
async fn unread_events_are_bounded_and_keep_the_current_lease() {
    let fake = Fake::start().await;
    let a = Process::start(&fake, "a", 1).await;
    for _ in 0..30 {
        a.shards.leases().iter().for_each(Lease::release);
        until(|| a.shards.lease(0).is_some()).await;
    }
    let events: Vec<_> = std::iter::from_fn(|| a.shards.next().now_or_never()??.ok()).collect();
    assert!(events.len() <= 8 && events.last().is_some_and(|event| event.lease().is_held()), "{events:?}");
}

#[tokio::test]
async fn a_rolling_restart_of_the_example_loses_no_increment_and_fails_no_request() -> quorate::Result<()> {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let service = client.registry().follow("counter").await?;
    let channel = balance::Builder::new(&client, "counter").wait(LONG).connect().await?;
    let start = async |id: &'static str| {
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(sharded_counter::serve(fake.client().await, id, stopped));
        until(|| {
            service
                .shards()
                .map(|map| map.summary())
                .is_some_and(|now| now.held.contains_key(id) && now.moves.is_empty())
        })
        .await;
        (id, stop, task)
    };
    let (instances, is_done) = ([start("a").await, start("b").await, start("c").await], Cell::new(false));
    let restart = async {
        let mut restarted = Vec::new();
        for (id, stop, task) in instances {
            drop(stop);
            task.await.expect("no panic").expect("the instance should stop cleanly");
            restarted.push(start(id).await);
        }
        is_done.set(true);
        restarted
    };
    let load = async |key: String| {
        let mut count = 0;
        while !is_done.get() {
            count += 1;
            assert_eq!(sharded_counter::increment(&channel, &key).await.expect("no request fails"), count);
        }
        (key, count)
    };
    let (_running, counts) =
        soon(async { tokio::join!(restart, join_all((0..16).map(|key| load(format!("key-{key}"))))) }).await;
    for (key, count) in counts {
        assert_eq!(client.get(&format!("/counters/{key}")).await?.data, Some(count.to_string().into()));
    }
    Ok(())
}

#[tokio::test]
async fn a_draining_holder_keeps_the_shards_that_its_successor_is_not_ready_for() -> quorate::Result<()> {
    let fake = Fake::start_on_simulated_time().await;
    let old = diligent(&fake, "a", 32.into()).await;
    until(|| held(&old).len() == 32).await;
    let hung = diligent(&fake, "b", ShardOptions::new(32).with_explicit_confirmation()).await;
    until(|| held(&hung).len() == 4).await;
    old.me.drain(LONG).await?;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(held(&old).len(), 28);
    until(|| {
        hung.shards.leases().iter().for_each(Lease::confirm);
        held(&hung).len() == 32
    })
    .await;
    Ok(())
}
