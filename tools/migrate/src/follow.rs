//! Continuously replicates a running ZooKeeper ensemble into the Quorate cluster. Replication runs until
//! another command, normally `quorate migrate cutover`, takes over.
//!
//! ZooKeeper's transactions are first applied to a replica in memory. The changed nodes are then written to
//! the cluster in batches, so a node that changes often is written once per batch.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::loader::{BulkApi, Loader};
use crate::observer::{Event, Observer};
use crate::record::Phase;
use crate::replica::Replica;
use crate::target::{Target, check_available, check_nodes};
use crate::{Error, Report};

/// How long transactions are collected before they are written.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// How often this process rewrites the migration's status node in the Quorate cluster while ZooKeeper is
/// idle. The node's timestamp shows the operator that the process is still running.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// How often to check, once the ensemble has stopped, whether another command has taken over the migration.
const TAKEOVER_POLL: Duration = Duration::from_millis(500);

/// The options of [`follow`].
#[derive(Clone, Debug)]
pub struct FollowOptions {
    /// The quorum addresses of the ensemble's servers.
    pub addresses: Vec<String>,
    /// How long to search for the ensemble's leader at startup.
    pub timeout: Duration,
    /// Whether to continue if the copied nodes do not match the digest (checksum) that ZooKeeper computed.
    pub ignore_digest: bool,
}

/// Continuously copies a running ZooKeeper ensemble into an empty Quorate cluster, or resumes such a copy.
/// Returns once the ensemble has stopped and another command, normally `quorate migrate cutover`, has taken
/// over the migration.
///
/// # Errors
/// Fails if no leader is found at startup, a node exceeds one of the cluster's limits, the copy does not
/// match ZooKeeper's digest, or a request to the cluster fails.
///
/// # Cancel safety
/// If the future is dropped, the cluster keeps the partial copy and serves no clients. A later call resumes
/// the copy.
pub async fn follow(
    cluster: &mut Loader<impl BulkApi>,
    options: FollowOptions,
    report: Arc<dyn Report>,
) -> Result<(), Error> {
    check_available(cluster).await?;
    let mut observer = Observer::start(options.addresses, options.timeout, report.clone());
    let first = observer.next().await;
    match first {
        Event::Synchronized { ref replica, .. } => check_replica(cluster, replica, options.ignore_digest)?,
        Event::Failed(error) => return Err(error),
        other => unreachable!("the observer starts with a snapshot or a failure, not {other:?}"),
    }
    let target = Target::begin(cluster, &*report).await?;
    let ignore_digest = options.ignore_digest;
    let mut follower = Follower { target, observer, replica: None, ignore_digest, report: &*report };
    follower.handle(first).await?;
    follower.run().await
}

fn check_replica(
    cluster: &Loader<impl BulkApi>,
    replica: &Replica,
    ignore_digest: bool,
) -> Result<(), Error> {
    if !ignore_digest {
        replica.check_digest()?;
    }
    check_nodes(cluster, replica.tree.entries())
}

struct Follower<'a, A> {
    target: Target<'a, A>,
    observer: Observer,
    /// An in-memory copy of the ZooKeeper leader's state, or `None` while disconnected from that leader.
    replica: Option<Box<Replica>>,
    ignore_digest: bool,
    report: &'a dyn Report,
}

impl<A: BulkApi> Follower<'_, A> {
    async fn run(mut self) -> Result<(), Error> {
        loop {
            let is_stopped = self.target.record.phase == Phase::Stopped;
            match timeout(if is_stopped { TAKEOVER_POLL } else { HEARTBEAT }, self.observer.next()).await {
                Ok(event) => {
                    self.handle(event).await?;
                    sleep(BATCH_DELAY).await;
                    for _ in 0..self.observer.backlog() {
                        let event = self.observer.next().await;
                        self.handle(event).await?;
                    }
                    self.write_changes().await?;
                }
                Err(_) if !is_stopped => self.target.save().await?,
                Err(_) if self.target.is_taken_over().await? => return Ok(()),
                Err(_) => {}
            }
        }
    }

    async fn handle(&mut self, event: Event) -> Result<(), Error> {
        match event {
            Event::Synchronized { mut replica, ensemble, epoch, leader } => {
                let record = &mut self.target.record;
                if record.ensemble.is_some() && record.phase != Phase::Copying {
                    self.report.note("comparing the ZooKeeper leader's data with the copy in the cluster");
                }
                (record.phase, record.complete, record.seen) = (Phase::Copying, None, replica.zxid);
                (record.ensemble, record.epoch, record.leader) = (Some(ensemble), epoch, leader);
                self.target.save().await?;
                check_replica(self.target.cluster(), &replica, self.ignore_digest)?;
                self.target.copy_all(&replica.tree).await?;
                let record = &mut self.target.record;
                (record.phase, record.complete) = (Phase::Following, Some(replica.position()));
                self.target.save().await?;
                let leader = leader.map_or("the leader".into(), |id| format!("server {id}"));
                let (nodes, sessions) = (replica.tree.node_count(), replica.tree.sessions().len());
                self.report.note(&format!(
                    "following {leader} in epoch {epoch}: {nodes} nodes, {sessions} sessions"
                ));
                replica.tree.take_dirty();
                self.replica = Some(replica);
            }
            Event::Committed(transaction) => {
                self.replica.as_mut().expect("a snapshot precedes transactions").apply(transaction)?;
            }
            Event::Disconnected(reason) => {
                self.write_changes().await?;
                self.replica = None;
                self.target.record.phase = Phase::Searching;
                self.target.save().await?;
                self.report.note(&format!("lost the connection to the ZooKeeper leader: {reason}"));
            }
            Event::Stopped { last_leader } => {
                (self.target.record.phase, self.target.record.leader) = (Phase::Stopped, last_leader);
                self.target.save().await?;
                self.report.note("the ensemble has stopped; run `quorate migrate cutover`");
            }
            Event::Failed(error) => return Err(error),
        }
        Ok(())
    }

    /// Updates the Quorate cluster with the nodes and sessions that have changed since the previous call.
    /// Also stores the migration's progress in the cluster.
    async fn write_changes(&mut self) -> Result<(), Error> {
        let seen = self.target.record.seen;
        let Some(replica) = self.replica.as_mut().filter(|replica| replica.zxid > seen) else {
            return Ok(());
        };
        if !self.ignore_digest {
            replica.check_digest()?;
        }
        let dirty = replica.tree.take_dirty().unwrap_or_default();
        check_nodes(self.target.cluster(), dirty.paths.iter().filter_map(|path| replica.tree.entry(path)))?;
        // The changes may take several requests, so record how far they reach before the first.
        self.target.record.seen = replica.zxid;
        self.target.save().await?;
        self.target.copy_dirty(&replica.tree, &dirty).await?;
        let lag = self.observer.backlog() as u64;
        (self.target.record.complete, self.target.record.lag) = (Some(replica.position()), lag);
        self.report.set_status(&format!("following ZooKeeper, {lag} transactions behind"));
        self.target.save().await
    }
}
