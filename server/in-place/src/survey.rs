//! Lets the voters of a new cluster agree on whose ZooKeeper files to import, before they bootstrap.
//!
//! Each publishes what its files hold, and its choice once it has heard from all. It proceeds when all have
//! published the same choice, and then never changes it. So even a voter that restarts with other files cannot
//! bootstrap with a different choice.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_consensus::Platform;
use quorate_consensus::config::ReplicaConfig;
use quorate_migrate::in_place::{Condition, Plan, Source, choose};
use quorate_migrate::{Error, Result};
use quorate_runtime::backoff::Backoff;
use quorate_transport::peer::{PeerError, PeerSwitch};
use serde::{Deserialize, Serialize};

use super::progress::Progress;

/// The request for an [`Offer`]. A member without a zoo.cfg rejects it as malformed.
const REQUEST: &str = "zookeeper files";
/// The first timeout of a request, which doubles up to the second, because no delay is measured yet.
const TIMEOUTS: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(30));
/// How long a member still responds after it has found the import impossible, so that the others learn why.
const LINGER: Duration = Duration::from_secs(2);

/// A member's response, as JSON.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Offer {
    New {
        member: u64,
        condition: Condition,
        choice: Choice,
    },
    /// The member belongs to a cluster that started with this plan.
    Member(Option<Plan>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Choice {
    Pending,
    Made(Option<Plan>),
}

impl Offer {
    pub fn publish(&self, switch: &PeerSwitch) {
        switch.publish(REQUEST.into(), serde_json::to_vec(self).expect("an offer has no maps").into());
    }
}

/// Waits for all voters, and returns the common plan. `earlier` is what this member agreed to before a restart.
pub async fn agree(
    config: &ReplicaConfig,
    platform: &Platform,
    source: &Source,
    own: Condition,
    earlier: Option<Plan>,
) -> Result<Option<Plan>> {
    let (progress, member) = (Progress::new(&platform.switch), config.member.0);
    let publish = |choice| Offer::New { member, condition: own.clone(), choice }.publish(&platform.switch);
    let (mut published, mut backoff, mut timeouts) = (Choice::Pending, Backoff::default(), TIMEOUTS);
    let mut timeout = timeouts.next_delay();
    publish(published);
    loop {
        let peers = Vec::from_iter(config.initial_members.iter().filter(|(id, _)| **id != member));
        let requests =
            Vec::from_iter(peers.iter().map(|(_, address)| request(platform, &address.peer, timeout)));
        let mut conditions = BTreeMap::from([(member, own.clone())]);
        let (mut missing, mut dissenter) = (Vec::new(), None);
        for (response, (id, address)) in join_all(requests).await.into_iter().zip(peers) {
            match response {
                Ok(Offer::New { member, condition, choice }) if member == *id => {
                    conditions.insert(member, condition);
                    dissenter = dissenter.or((choice != published).then_some(member));
                }
                // Bootstrap decides whether this member belongs to that cluster.
                Ok(Offer::Member(plan)) => {
                    let plan = plan.filter(|plan| earlier == Some(*plan) && own.history() <= plan.history);
                    if plan.is_none() && own != Condition::Empty {
                        return Err(not_new(*id, source));
                    }
                    publish(Choice::Made(plan));
                    return Ok(plan);
                }
                Ok(Offer::New { member, .. }) => {
                    missing.push(format!("{id} ({} has the id {member})", address.peer))
                }
                Err(error) => {
                    if matches!(error, PeerError::Timeout(_)) {
                        timeout = timeouts.next_delay();
                    }
                    missing.push(format!("{id} ({}: {error})", address.peer));
                }
            }
        }
        if missing.is_empty() {
            let chosen = choose(&conditions, source.is_hierarchical);
            if chosen.is_err() && conditions.len() > 1 {
                tokio::time::sleep(LINGER).await;
            }
            let plan = chosen?;
            match dissenter {
                _ if published != Choice::Made(plan) => published = Choice::Made(plan),
                Some(id) => progress.show(&format!(
                    "waiting for member {id} to choose the same files; restart it if this lasts"
                )),
                None => return Ok(plan),
            }
            publish(published);
        } else {
            progress.show(&format!(
                "the first start needs quorated on all voters; waiting for member {}",
                missing.join(", ")
            ));
        }
        backoff.wait().await;
    }
}

async fn request(platform: &Platform, address: &str, timeout: Duration) -> Result<Offer, PeerError> {
    match platform.transport.call(address, REQUEST.into(), timeout).await {
        Ok(response) => {
            serde_json::from_slice(&response).map_err(|error| PeerError::rejected(error.to_string()))
        }
        Err(PeerError::Rejected(_)) => Ok(Offer::Member(None)),
        Err(error) => Err(error),
    }
}

fn not_new(peer: u64, source: &Source) -> Error {
    Error::conflict(format!(
        "cannot import ZooKeeper's files in {}: member {peer} already has a cluster's data, or runs without --zoo-cfg",
        source.directory.data_dir.display()
    ))
    .with_hint("start all voters with --zoo-cfg and without Quorate's data, or pass --join true to join that cluster")
}
