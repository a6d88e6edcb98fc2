//! The linked workload: one worker registers and deregisters instances in a linked cluster, and the others
//! read the imported instances from the cluster under test.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use quorate::registry::Instance;
use quorate::{Client, Error};
use quorate_proto::v1;
use quorate_proto::v1::links_client::LinksClient;
use tokio::time::{Instant, sleep};

use super::{Arena, Noted, Workload};
use crate::checkers::{Checker, mirror};
use crate::cluster::admin;
use crate::history::{Operation, Process};

const SERVICE: &str = "orders";
/// The names by which the remote and the local cluster refer to each other.
const THERE: &str = "guest";
const HERE: &str = "host";
/// The maximum number of instances registered in the remote cluster at a time.
const INSTANCES: usize = 5;
/// How long the last remote change may take to become visible in the local cluster.
const CONVERGENCE: Duration = Duration::from_secs(30);

/// The workload that imports a service from a linked cluster.
#[derive(Clone, Copy, Debug)]
pub struct Linked;

impl Workload for Linked {
    fn name(&self) -> &'static str {
        "linked"
    }

    fn about(&self) -> &'static str {
        "instance changes in a linked cluster (checker: mirror: imported completely and in order)"
    }

    fn needs_guest(&self) -> bool {
        true
    }

    fn prepare(&self, arena: Arena) -> LocalBoxFuture<'_, quorate::Result<()>> {
        async move {
            let there = arena.guest.clone().unwrap_or_default();
            let export = v1::ExportRequest { service: SERVICE.into(), to: HERE.into(), ..Default::default() };
            links(&there).await?.export(export).await.map_err(refused)?;
            let link = v1::Link {
                name: THERE.into(),
                endpoints: vec![there],
                own_name: HERE.into(),
                ..v1::Link::default()
            };
            let create = v1::CreateLinkRequest { link: Some(link), ..Default::default() };
            links(&arena.endpoints[0]).await?.create(create).await.map_err(refused)?;
            Ok(())
        }
        .boxed_local()
    }

    fn work(&self, arena: Arena, process: Process, mut random: fastrand::Rng) -> LocalBoxFuture<'_, ()> {
        async move {
            if process == 1 {
                return change(&arena, process, &mut random).await;
            }
            while !arena.stop.get() {
                let Ok(client) = arena.connect().await else { continue };
                while !arena.stop.get() {
                    arena.pace(&mut random).await;
                    if matches!(look(&arena, process, &client).await, Noted::Ended) {
                        break;
                    }
                }
            }
        }
        .boxed_local()
    }

    fn finish(&self, arena: Arena) -> LocalBoxFuture<'_, quorate::Result<()>> {
        async move {
            let there = connect(&arena).await?;
            let wanted = numbers(&there).await?;
            let client = arena.connect().await?;
            let began = Instant::now();
            while numbers(&client).await? != wanted && began.elapsed() < CONVERGENCE {
                sleep(Duration::from_millis(100)).await;
            }
            look(&arena, 1, &client).await;
            Ok(())
        }
        .boxed_local()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(mirror::Mirror)]
    }
}

/// Registers and deregisters instances in the remote cluster until the run stops.
async fn change(arena: &Arena, process: Process, random: &mut fastrand::Rng) {
    let Ok(there) = connect(arena).await else { return };
    let (mut standing, mut count) = (BTreeSet::new(), 0);
    while !arena.stop.get() {
        arena.pace(random).await;
        let registry = there.registry();
        let leaving = standing.iter().nth(random.usize(..INSTANCES)).copied();
        let noted = match leaving {
            Some(number) => {
                standing.remove(&number);
                let asked = Operation::Deregister { instance: number };
                let id = number.to_string();
                let call = registry.deregister(SERVICE, &id);
                arena.note(process, asked.clone(), call, |_| (asked, None)).await.map(drop)
            }
            None => {
                count += 1;
                standing.insert(count);
                let asked = Operation::Register { instance: count };
                let call =
                    registry.register_lasting(SERVICE, Instance::new(count.to_string(), "10.0.0.1", 80));
                arena.note(process, asked.clone(), call, |()| (asked, None)).await
            }
        };
        // Stop after any failure, because the checker needs the exact sequence of remote states.
        if !matches!(noted, Noted::Ok(())) {
            return;
        }
    }
}

async fn look(arena: &Arena, process: Process, client: &Client) -> Noted<Vec<u64>> {
    let asked = Operation::Follow { instances: None, ring: None };
    let told = |seen: &Vec<u64>| (Operation::Follow { instances: Some(seen.clone()), ring: None }, None);
    arena.note(process, asked, numbers(client), told).await
}

/// Returns the sorted numbers of the service's instances, both local and imported.
async fn numbers(client: &Client) -> quorate::Result<Vec<u64>> {
    let service = client.registry().service(SERVICE).await?;
    let ids = service.entries().iter().filter_map(|entry| entry.instance.id.split('.').next()?.parse().ok());
    let mut numbers: Vec<u64> = ids.collect();
    numbers.sort_unstable();
    Ok(numbers)
}

async fn connect(arena: &Arena) -> quorate::Result<Client> {
    Client::builder().endpoints(arena.guest.clone()).connect().await
}

async fn links(address: &str) -> quorate::Result<LinksClient<tonic::transport::Channel>> {
    admin::channel(address).await.map(LinksClient::new).map_err(Error::BadArguments)
}

fn refused(status: tonic::Status) -> Error {
    Error::BadArguments(status.to_string())
}
