//! Detects false alarms: a healthy cluster must hold no election and disconnect no client.

use std::time::Duration;

use super::{Failure, ensure};
use crate::cluster::{Cluster, admin};
use crate::history::{Operation, Recorder};
use crate::observation::Observation;
use crate::workloads::probes::{ProbeSet, Scope, Topology};

/// The session timeout of the monitor's ZooKeeper clients. It is the SDK's default.
pub(super) const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps gRPC sessions, streams and a ZooKeeper connection open on every member.
pub(super) struct Monitor {
    recorder: Recorder,
    probes: ProbeSet,
    terms: Vec<u64>,
}

impl Monitor {
    /// Starts the clients. The cluster must serve the ZooKeeper protocol.
    pub(super) async fn start(cluster: &Cluster) -> Result<Monitor, Failure> {
        let (recorder, topology) = (Recorder::start(None)?, Topology::default());
        topology.update(cluster);
        let probes = ProbeSet::start(recorder.clone(), topology, Scope::Connections, SESSION_TIMEOUT).await?;
        Ok(Monitor { recorder, probes, terms: terms(cluster).await? })
    }

    /// Fails if there was an election or a disconnect. Returns a summary otherwise.
    pub(super) async fn finish(self, cluster: &Cluster) -> Result<String, Failure> {
        self.probes.stop().await;
        let (before, after) = (self.terms, terms(cluster).await?);
        ensure(before == after, || format!("there was an election: terms {before:?} became {after:?}"))?;
        let (mut streams, mut disconnects) = (0, Vec::new());
        for entry in self.recorder.finish()?.entries {
            let reason = match entry.operation {
                Operation::Probe(Observation::Closed { reason: Some(reason) }) => reason,
                Operation::Probe(Observation::Disconnected { member }) => {
                    format!("session of member {member}")
                }
                Operation::Probe(Observation::Opened { .. }) => {
                    streams += 1;
                    continue;
                }
                _ => continue,
            };
            disconnects.push(format!("after {} ms, {reason}", entry.time_us / 1000));
        }
        ensure(disconnects.is_empty(), || {
            format!(
                "{} disconnects, first {:#?}",
                disconnects.len(),
                &disconnects[..disconnects.len().min(5)]
            )
        })?;
        let writes = self.recorder.completed();
        Ok(format!("no election (terms {after:?}) and no disconnect: {streams} streams, {writes} changes"))
    }
}

pub(super) async fn terms(cluster: &Cluster) -> Result<Vec<u64>, Failure> {
    let mut terms = Vec::new();
    for id in cluster.ids() {
        terms.push(admin::status(&cluster.member(id).client).await.map_err(Failure::Broken)?.term);
    }
    Ok(terms)
}
