//! An instance of the sharded service, with its own faults.
//!
//! It has its own thread and runtime. Blocking the thread pauses the SDK like a stopped process, and dropping the
//! runtime ends it without cleanup, like a crash. Its connections pass through relays that can stall.
//!
//! An instance uses the SDK, or only [stubs](super::stub).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quorate::registry::{Instance, ManagedRegistration, ShardEvent, ShardOptions, shard_key};
use quorate::{Client, balance};
use quorate_proto::v1;
use quorate_proto::v1::registry_client::RegistryClient;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::transport::Channel;

use super::{Variant, stub};
use crate::history::Process;
use crate::workloads::SESSION_TIMEOUT;

pub(super) const SHARDS: u32 = 32;
/// The worker whose instance starts alone, and is cut off while the others join.
pub(super) const FIRST: Process = 1;
pub(super) const SERVICE: &str = "store";
/// How often an instance checks what it owns.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// An interval in which every check confirmed the ownership of a shard.
pub(super) struct Owned {
    pub(super) shard: u32,
    pub(super) token: Option<u64>,
    pub(super) from: Instant,
    pub(super) until: Instant,
}

#[derive(Default)]
struct State {
    owned: BTreeMap<u32, Owned>,
    ended: Vec<Owned>,
    last_tokens: BTreeMap<u32, u64>,
    was_cut_off: bool,
    must_heal: bool,
    is_healed: bool,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<State>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

/// A thread that starts an instance again whenever it has ended.
pub(super) struct Runner {
    shared: Shared,
    /// Dropping the sender ends the thread.
    thread: Option<(watch::Sender<()>, JoinHandle<()>)>,
}

impl Runner {
    pub(super) fn start(
        process: Process,
        members: Vec<String>,
        variant: Variant,
        mut random: fastrand::Rng,
    ) -> Runner {
        let (shared, (stop, mut stopped)) = (Shared::default(), watch::channel(()));
        let mut life = Incarnation { process, generation: 0, members, variant, shared: shared.clone() };
        let thread = std::thread::spawn(move || {
            while stopped.has_changed().is_ok() {
                if life.generation > 0 {
                    std::thread::sleep(Duration::from_millis(random.u64(..1000)));
                }
                life.generation += 1;
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.expect("a runtime can be built").block_on(async {
                    tokio::select! {
                        // An instance that fails is restarted, as by a supervisor.
                        _ = life.run(random.fork()) => {}
                        _ = stopped.changed() => {}
                    }
                });
                let State { owned, ended, .. } = &mut *life.shared.lock();
                ended.extend(std::mem::take(owned).into_values());
            }
        });
        Runner { shared, thread: Some((stop, thread)) }
    }

    pub(super) fn take_ended(&self) -> Vec<Owned> {
        std::mem::take(&mut self.shared.lock().ended)
    }

    pub(super) fn last_token(&self, shard: u32) -> Option<u64> {
        self.shared.lock().last_tokens.get(&shard).copied()
    }

    pub(super) fn was_cut_off(&self) -> bool {
        self.shared.lock().was_cut_off
    }

    /// Makes the current fault the last one.
    pub(super) fn heal(&self) {
        self.shared.lock().must_heal = true;
    }

    /// Returns the instance's shards, or `None` until its last fault has ended.
    pub(super) fn owned_when_healed(&self) -> Option<Vec<u32>> {
        let state = self.shared.lock();
        state.is_healed.then(|| state.owned.keys().copied().collect())
    }

    pub(super) fn stop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            thread.join().expect("an instance does not panic");
        }
    }
}

struct Incarnation {
    process: Process,
    generation: u64,
    members: Vec<String>,
    variant: Variant,
    shared: Shared,
}

impl Incarnation {
    async fn run(&self, mut random: fastrand::Rng) -> Outcome {
        let (is_cut, mut endpoints) = (watch::Sender::new(false), Vec::new());
        for member in &self.members {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            endpoints.push(listener.local_addr()?.to_string());
            tokio::spawn(relay(listener, member.clone(), is_cut.subscribe()));
        }
        // Nothing connects to this address. A new port gives each incarnation other shards.
        let id = format!("store-{}", self.process);
        let instance =
            Instance { generation: self.generation, ..Instance::new(&id, "127.0.0.1", random.u16(1..)) };
        if self.process % 3 == 2 && self.variant != Variant::Advisory {
            return self.run_stubs(instance, endpoints, &is_cut, random).await;
        }
        self.run_sdk(instance, endpoints, &is_cut, random).await
    }

    async fn run_stubs(
        &self,
        instance: Instance,
        endpoints: Vec<String>,
        is_cut: &watch::Sender<bool>,
        mut random: fastrand::Rng,
    ) -> Outcome {
        let mut members = Vec::new();
        for endpoint in endpoints {
            members.push(
                Channel::from_shared(format!("http://{endpoint}"))?
                    .timeout(SESSION_TIMEOUT / 3)
                    .connect_lazy(),
            );
        }
        let mut registry = RegistryClient::new(members[random.usize(..members.len())].clone());
        let removal = v1::DeregisterRequest {
            service: SERVICE.into(),
            instance_id: instance.id.clone(),
            ..Default::default()
        };
        let registration = v1::RegisterRequest {
            service: SERVICE.into(),
            instance: Some(instance.into()),
            ttl_ms: SESSION_TIMEOUT.as_millis() as u32,
            ..Default::default()
        };
        let placement =
            if self.variant == Variant::Even { v1::ShardPlacement::Even } else { v1::ShardPlacement::Ring };
        let request = v1::RenewRequest {
            lease: registry.register(registration).await?.into_inner().lease,
            shard_count: SHARDS,
            placement: placement.into(),
            wait_ms: 400,
            revocation_timeout_ms: 500,
            ..Default::default()
        };
        let holdings = stub::Holdings::default();
        let has_left = Cell::new(false);
        let leave = async {
            registry.deregister(removal).await?;
            has_left.set(true);
            std::future::pending().await
        };
        let sample = || self.sample(|shard| holdings.token(shard).map(Some));
        tokio::select! {
            ended = self.inject_faults(leave, is_cut, random.fork(), sample) => ended,
            ended = holdings.renew(&members, request, &has_left, random) => Ok(ended?),
        }
    }

    async fn run_sdk(
        &self,
        instance: Instance,
        endpoints: Vec<String>,
        is_cut: &watch::Sender<bool>,
        mut random: fastrand::Rng,
    ) -> Outcome {
        let client =
            Client::builder().endpoints(endpoints).session_timeout(SESSION_TIMEOUT).connect().await?;
        let id = instance.id.clone();
        let me = client.registry().keep_registered(SERVICE, instance).await?;
        if self.variant == Variant::Advisory {
            let ring = balance::Builder::new(&client, SERVICE).resolver().await?;
            let sample = || self.sample(|shard| ring.may_own(&id, shard_key(shard)).then_some(None));
            return self.inject_faults(drain(&me), is_cut, random, sample).await;
        }
        let options = ShardOptions::new(SHARDS).with_revocation_timeout(Duration::from_millis(500));
        let shards = me
            .shards(if self.variant == Variant::Even { options.with_even_placement() } else { options })
            .await?;
        let sample = || self.sample(|shard| shards.lease(shard).map(|lease| Some(lease.token().0)));
        let faults = self.inject_faults(drain(&me), is_cut, random.fork(), sample);
        let events = async {
            while let Some(event) = shards.next().await {
                // Some revocations are ignored.
                if let ShardEvent::Revoked(lease) = event?
                    && random.u8(..4) > 0
                {
                    lease.release();
                }
            }
            Ok(())
        };
        tokio::select! {
            ended = faults => ended,
            ended = events => ended,
        }
    }

    /// Injects faults until one ends the instance. Meanwhile calls `sample`.
    async fn inject_faults(
        &self,
        leave: impl Future<Output = Outcome>,
        is_cut: &watch::Sender<bool>,
        mut random: fastrand::Rng,
        sample: impl Fn(),
    ) -> Outcome {
        let cut_off = async |length| {
            is_cut.send_replace(true);
            self.shared.lock().was_cut_off = true;
            sleep(length).await;
            is_cut.send_replace(false);
        };
        let faults = async {
            if self.process == FIRST && !self.shared.lock().was_cut_off {
                while self.shared.lock().owned.is_empty() && !self.shared.lock().must_heal {
                    sleep(SAMPLE_INTERVAL).await;
                }
                cut_off(SESSION_TIMEOUT).await;
            }
            loop {
                sleep(Duration::from_millis(random.u64(300..3000))).await;
                if self.shared.lock().must_heal {
                    self.shared.lock().is_healed = true;
                    return std::future::pending().await;
                }
                // About half of the pauses and cuts outlast the session.
                let length = SESSION_TIMEOUT.mul_f64(0.25 + 1.25 * random.f64());
                match random.u8(..5) {
                    0 => return Ok(()),
                    1 => return leave.await,
                    2 => {
                        std::thread::sleep(length);
                        // Check before the SDK's tasks have run.
                        sample();
                    }
                    _ => cut_off(length).await,
                }
            }
        };
        tokio::pin!(faults);
        loop {
            tokio::select! {
                ended = &mut faults => return ended,
                () = sleep(SAMPLE_INTERVAL) => sample(),
            }
        }
    }

    /// Calls `check` for each shard. It returns `Some` for an owned shard, with the token if there is one.
    fn sample(&self, check: impl Fn(u32) -> Option<Option<u64>>) {
        for shard in 0..SHARDS {
            self.record(shard, Instant::now(), check(shard), Instant::now());
        }
    }

    fn record(&self, shard: u32, before: Instant, result: Option<Option<u64>>, after: Instant) {
        let State { owned, ended, last_tokens, .. } = &mut *self.shared.lock();
        match (owned.get_mut(&shard), result) {
            (Some(known), Some(token)) if known.token == token => known.until = before,
            (_, Some(token)) => {
                last_tokens.extend(token.map(|token| (shard, token)));
                ended.extend(owned.insert(shard, Owned { shard, token, from: after, until: after }));
            }
            (_, None) => ended.extend(owned.remove(&shard)),
        }
    }
}

async fn drain(me: &ManagedRegistration) -> Outcome {
    me.drain(Duration::from_millis(500)).await?;
    me.state().wait_for(|state| state.is_final()).await?;
    Ok(())
}

/// Forwards connections to a member, except while the instance is cut off. Ends with the runtime.
async fn relay(listener: TcpListener, member: String, is_cut: watch::Receiver<bool>) {
    while let Ok((near, _)) = listener.accept().await {
        tokio::spawn(forward(near, member.clone(), is_cut.clone()));
    }
}

async fn forward(
    mut near: TcpStream,
    member: String,
    mut is_cut: watch::Receiver<bool>,
) -> std::io::Result<()> {
    let mut far = TcpStream::connect(member).await?;
    near.set_nodelay(true).and(far.set_nodelay(true))?;
    let mut copy = std::pin::pin!(copy_bidirectional(&mut near, &mut far));
    loop {
        let is_open = !*is_cut.borrow_and_update();
        tokio::select! {
            ended = &mut copy, if is_open => return ended.map(drop),
            changed = is_cut.changed() => changed.map_err(std::io::Error::other)?,
        }
    }
}
