//! `quorate-bench shards`: measures a sharded service on a three-member cluster.
//!
//! All instances share this process's one thread, so a hand-over includes the time in which the others process it.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::StreamExt;
use futures_util::stream::{LocalBoxStream, SelectAll, unfold};
use quorate::Client;
use quorate::registry::{Instance, ManagedRegistration, ShardEvent, ShardOptions, Shards};

use crate::cluster::{Cluster, Programs};
use crate::failure::Outcome;
use crate::targets::Protocol;

const SERVICE: &str = "store";
/// The target for the median time that a planned hand-over leaves a shard without a holder.
const GAP_MAX: Duration = Duration::from_millis(100);
const IDLE_TIME: Duration = Duration::from_secs(5);
const EVENT_TIMEOUT: Duration = Duration::from_secs(120);
const WRITES: u32 = 20;
const LOOKUPS: u32 = 10_000;

/// Options of `quorate-bench shards`.
#[derive(Args)]
pub struct Options {
    /// Number of shards.
    #[arg(long, default_value = "4096")]
    shards: NonZeroU32,
    /// Numbers of instances to measure.
    #[arg(long, value_delimiter = ',', default_value = "10,100", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    instances: Vec<u16>,
    /// Number of times that one more instance joins and drains.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// Use even placement instead of the ring.
    #[arg(long)]
    even: bool,
}

impl Options {
    /// Prints the measurements, and returns whether all targets were met.
    pub async fn run(self) -> Outcome<bool> {
        let mut is_met = true;
        for instances in &self.instances {
            is_met &= self.measure(*instances).await?;
        }
        Ok(is_met)
    }

    async fn measure(&self, instances: u16) -> Outcome<bool> {
        let mut cluster = Cluster::start(Protocol::Quorate, &Programs::find()?).await?;
        let options = ShardOptions::new(self.shards.get());
        let mut fleet = Fleet {
            options: if self.even { options.with_even_placement() } else { options },
            client: connect(&cluster).await?,
            members: Vec::new(),
            events: SelectAll::new(),
            holders: vec![None; self.shards.get() as usize],
        };
        for _ in 0..instances {
            fleet.join(&cluster).await?;
            fleet.settle().await?;
        }
        let held = fleet.members.iter().map(|(_, shards)| shards.leases().len());
        let (min, max) = (held.clone().min().unwrap_or(0), held.max().unwrap_or(0));
        let mean = f64::from(self.shards.get()) / f64::from(instances);
        println!("{} shards on {instances} instances", self.shards);
        println!("  balance    {min} to {max} shards each, peak/mean {:.2}", max as f64 / mean);

        let (mut joins, mut drains, mut needless) = (Vec::new(), Vec::new(), 0);
        for _ in 0..self.rounds {
            let newcomer = fleet.join(&cluster).await?;
            let gaps = fleet.settle().await?;
            needless += gaps.len().abs_diff(fleet.members[newcomer].1.leases().len());
            joins.extend(gaps);
            fleet.members[newcomer].0.drain(Duration::from_secs(3600)).await?;
            drains.extend(fleet.settle().await?);
            fleet.members[newcomer].1.close().await;
        }
        let is_quick = report("join", joins) & report("drain", drains);
        println!("  needless   {needless} moves between other instances during joins");

        let before = fleet.client.sync("/").await?;
        tokio::time::sleep(IDLE_TIME).await;
        let writes = fleet.client.sync("/").await?.0 - before.0;
        println!("  idle       {writes} writes in {IDLE_TIME:?}");

        let began = Instant::now();
        for number in 0..WRITES {
            fleet.client.create(&format!("/baseline-{number}"), "").await?;
        }
        println!("  baseline   {:.1?} for one write", began.elapsed() / WRITES);

        // Without a cluster, a lookup that needed a request could not succeed.
        (0..cluster.endpoints().len()).for_each(|member| cluster.kill(member));
        let (began, members) = (Instant::now(), &fleet.members);
        let leases =
            |key: &u32| members.iter().filter_map(|(_, shards)| shards.lease_for(key.to_le_bytes())).count();
        let wrong = (0..LOOKUPS).filter(|key| leases(key) != 1).count();
        let each = began.elapsed() / LOOKUPS / members.len() as u32;
        println!(
            "  lease_for  {each:?} with the cluster stopped; {wrong} of {LOOKUPS} keys without exactly one lease"
        );
        Ok(is_quick && (!self.even || max - min <= 1) && needless == 0 && writes == 0 && wrong == 0)
    }
}

/// The instances of the service.
struct Fleet {
    options: ShardOptions,
    client: Client,
    members: Vec<(ManagedRegistration, Arc<Shards>)>,
    events: SelectAll<LocalBoxStream<'static, (usize, quorate::Result<ShardEvent>)>>,
    /// The index of each shard's holder.
    holders: Vec<Option<usize>>,
}

impl Fleet {
    /// Starts an instance, and returns its index, which is also its id.
    async fn join(&mut self, cluster: &Cluster) -> Outcome<usize> {
        let index = self.members.len();
        let instance = Instance::new(index.to_string(), "127.0.0.1", 10_000 + u16::try_from(index)?);
        let me = connect(cluster).await?.registry().keep_registered(SERVICE, instance).await?;
        let shards = Arc::new(me.shards(self.options).await?);
        let events = unfold(shards.clone(), move |shards| async move {
            let event = shards.next().await?;
            Some(((index, event), shards))
        });
        self.events.push(events.boxed_local());
        self.members.push((me, shards));
        Ok(index)
    }

    /// Handles events until the holders match the placement. Returns the time from each release to the next grant.
    async fn settle(&mut self) -> Outcome<Vec<Duration>> {
        let mut service = self.client.registry().follow(SERVICE).await?;
        let map = loop {
            // The placement is final once the newest instance takes part.
            let usable = service.ring().entries.len();
            match service.shards().filter(|map| map.participant_count() == usable) {
                Some(map) => break map,
                None => drop(service.changed().await?),
            }
        };
        drop(service);
        let owner = |shard| map.proposed(shard)?.instance.id.parse().ok();
        let expected: Vec<Option<usize>> = (0..).take(self.holders.len()).map(owner).collect();
        let mut misplaced =
            self.holders.iter().zip(&expected).filter(|(holder, owner)| holder != owner).count();
        let (mut released, mut gaps) = (vec![None::<Instant>; expected.len()], Vec::new());
        while misplaced > 0 {
            let (index, event) = tokio::time::timeout(EVENT_TIMEOUT, self.events.next())
                .await?
                .ok_or("all instances have stopped")?;
            let event = event?;
            let shard = event.lease().shard() as usize;
            misplaced += usize::from(self.holders[shard] == expected[shard]);
            match event {
                ShardEvent::Acquired(_) => {
                    self.holders[shard] = Some(index);
                    gaps.extend(released[shard].map(|at| at.elapsed()));
                }
                ShardEvent::Revoked(lease) => {
                    (self.holders[shard], released[shard]) = (None, Some(Instant::now()));
                    lease.release();
                }
                _ => return Err(format!("instance {index} lost shard {shard}").into()),
            }
            misplaced -= usize::from(self.holders[shard] == expected[shard]);
        }
        Ok(gaps)
    }
}

async fn connect(cluster: &Cluster) -> Outcome<Client> {
    Ok(Client::builder()
        .endpoints(cluster.endpoints())
        .session_timeout(Duration::from_secs(30))
        .connect()
        .await?)
}

/// Prints the times without a holder, and returns whether they meet the target.
fn report(label: &str, mut gaps: Vec<Duration>) -> bool {
    gaps.sort_unstable();
    let Some((median, max)) = gaps.get(gaps.len() / 2).zip(gaps.last()) else {
        println!("  {label:<10} no shard moved; use more shards");
        return false;
    };
    println!(
        "  {label:<10} {} moves; without a holder for {median:.1?} (median, target {GAP_MAX:?}), {max:.1?} (max)",
        gaps.len()
    );
    *median <= GAP_MAX
}
