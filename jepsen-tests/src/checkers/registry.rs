//! Checks that the clients that subscribe to a service's instances converge. Once changes stop, all
//! subscribers must have the cluster's instance list, and their hash rings must map each key to the same
//! instance. The list must not contain a deregistered instance. It must contain instance 0, which the
//! workload registers without a session, and which therefore never expires.
//!
//! Each subscriber records its list and a hash of its ring in a `Follow` history entry. A `Follow` entry
//! without a hash holds the expected list, read directly from the cluster. With fewer than two subscribers,
//! the verdict is unknown.

use std::collections::BTreeMap;

use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation};

/// Checks that all clients subscribed to a service end up with the cluster's instance list.
#[derive(Clone, Copy, Debug)]
pub struct Registry;

impl Checker for Registry {
    fn name(&self) -> &'static str {
        "registry"
    }

    fn check(&self, history: &History) -> Verdict {
        // For each instance: its last operation, the outcome, and the completion index.
        let mut instances: BTreeMap<u64, (Operation, Kind, usize)> = BTreeMap::new();
        let mut views: Vec<(usize, &Vec<u64>, u64)> = Vec::new();
        let mut truths: Vec<(usize, &Vec<u64>)> = Vec::new();
        for pair in history.pairs() {
            let end = pair.end.unwrap_or(pair.begin);
            match &pair.completion.unwrap_or(pair.invoke).operation {
                operation @ (Operation::Register { instance } | Operation::Deregister { instance }) => {
                    instances.insert(*instance, (operation.clone(), pair.kind(), end));
                }
                Operation::Follow { instances: Some(known), ring: Some(ring) } if pair.kind() == Kind::Ok => {
                    views.push((end, known, *ring));
                }
                Operation::Follow { instances: Some(held), ring: None } if pair.kind() == Kind::Ok => {
                    truths.push((end, held));
                }
                _ => {}
            }
        }
        let mut anomalies = Vec::new();
        let Some((first, known, ring)) = views.first() else {
            return Verdict::Unknown { reason: "no follower reported its instances".into() };
        };
        for (end, other, other_ring) in &views[1..] {
            if other != known {
                let what = format!("followers have different instances: {known:?} and {other:?}");
                anomalies.push(Anomaly::new(what, [*first, *end]));
            } else if other_ring != ring {
                anomalies.push(Anomaly::new("followers map keys to different instances", [*first, *end]));
            }
        }
        for (end, held) in &truths {
            if held != known {
                let what = format!("a follower has {known:?}, but the members have {held:?}");
                anomalies.push(Anomaly::new(what, [*first, *end]));
            }
        }
        for (instance, (operation, kind, end)) in &instances {
            let is_present = known.contains(instance);
            match (operation, kind) {
                (Operation::Deregister { .. }, Kind::Ok) if is_present => {
                    let what = format!("instance {instance} is listed after it was deregistered");
                    anomalies.push(Anomaly::new(what, [*end, *first]));
                }
                (Operation::Register { .. }, Kind::Fail) if is_present => {
                    let what =
                        format!("instance {instance} is listed although its registration was rejected");
                    anomalies.push(Anomaly::new(what, [*end, *first]));
                }
                _ => {}
            }
        }
        for instance in known.iter().filter(|instance| !instances.contains_key(instance)) {
            anomalies.push(Anomaly::new(format!("no client registered instance {instance}"), [*first]));
        }
        // Instance 0 is persistent and belongs to no session, so it must survive every fault.
        if let Some((_, Kind::Ok, end)) = instances.get(&0)
            && !known.contains(&0)
        {
            anomalies.push(Anomaly::new("the persistent instance is missing", [*end, *first]));
        }
        if anomalies.is_empty() {
            if views.len() < 2 {
                return Verdict::Unknown { reason: "only one follower reported its instances".into() };
            }
            if truths.is_empty() {
                return Verdict::Unknown { reason: "the members' instance list was not read".into() };
            }
        }
        Verdict::of(
            anomalies,
            format!(
                "{} registrations, {} followers agree on {} instances",
                instances.len(),
                views.len(),
                known.len()
            ),
        )
    }
}
