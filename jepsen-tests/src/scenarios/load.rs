//! A constant write load that creates sequential znodes. Each create is recorded in a history, so that a
//! checker can detect lost and duplicated writes.
//!
//! Each writer has its own client and one create in flight. The SDK handles retries. A create with an unknown
//! outcome is recorded as indeterminate.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::{Client, CreateMode};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{Failure, Measured, ensure, with_timeout};
use crate::checkers::sequence::Sequence;
use crate::checkers::{Checker, Verdict};
use crate::cluster::Cluster;
use crate::history::{Kind, NEMESIS, Operation, Process, Recorder};

/// The parent of the created nodes.
const PARENT: &str = "/load";
/// The pause between a writer's creates. It is short enough for a steady load, and leaves CPU time for the
/// members.
const PAUSE: Duration = Duration::from_millis(20);

/// A set of running writers.
#[derive(Debug)]
pub struct Load {
    recorder: Recorder,
    stop: Rc<Cell<bool>>,
    writers: Vec<JoinHandle<Result<(), Failure>>>,
}

impl Load {
    /// Starts `writers` writers on the current thread's `LocalSet`.
    ///
    /// # Errors
    /// Fails if the client cannot connect.
    pub async fn start(cluster: &Cluster, recorder: &Recorder, writers: u32) -> Result<Load, Failure> {
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        client.ensure_path(PARENT).await?;
        client.close().await?;
        let stop = Rc::new(Cell::new(false));
        let writers = (1..=writers)
            .map(|process| {
                let writer = write(cluster.endpoints(), recorder.clone(), stop.clone(), process);
                tokio::task::spawn_local(writer)
            })
            .collect();
        Ok(Load { recorder: recorder.clone(), stop, writers })
    }

    /// Stops the writers, lists the created nodes and checks the history.
    ///
    /// # Errors
    /// Fails if a writer failed or the checker rejects the history.
    pub async fn finish(self, cluster: &Cluster) -> Result<Measured, Failure> {
        self.stop.set(true);
        for writer in self.writers {
            with_timeout("a writer to finish", writer)
                .await?
                .map_err(|error| Failure::Broken(format!("a writer panicked: {error}")))??;
        }
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        let invocation = Operation::ReadSequence { nodes: None };
        self.recorder.invoke(0, invocation);
        let mut list = with_timeout("the final listing", client.list(PARENT).with_data().send()).await??;
        let mut children = std::mem::take(&mut list.children);
        while let Some(last) = children.last().filter(|_| list.more) {
            let page = client.list(PARENT).with_data().after(last.name.clone());
            list = with_timeout("the next page of the final listing", page.send()).await??;
            children.append(&mut list.children);
        }
        let nodes = children.iter().map(|child| {
            let tag = child.data.as_ref().and_then(|data| parse(data));
            Some((number_of(&child.name)?, tag?))
        });
        let nodes = nodes.collect::<Option<Vec<_>>>();
        ensure(nodes.is_some(), || format!("{PARENT} contains a node that no writer created"))?;
        self.recorder.ok(0, Operation::ReadSequence { nodes }, Some(list.zxid.0));
        client.close().await?;

        let history = self.recorder.finish()?;
        let mut measured = Measured::default();
        match Sequence.check(&history) {
            Verdict::Valid { summary } => measured.note(format!("no write lost or duplicated: {summary}")),
            verdict => return Err(Failure::Rejected { checker: Sequence.name(), verdict }),
        }
        let failed = history.entries.iter().filter(|e| e.process < NEMESIS && e.kind == Kind::Fail).count();
        ensure(failed == 0, || format!("{failed} creates were rejected unexpectedly"))?;
        Ok(measured)
    }
}

async fn write(
    endpoints: Vec<String>,
    recorder: Recorder,
    stop: Rc<Cell<bool>>,
    process: Process,
) -> Result<(), Failure> {
    let client = Client::builder().endpoints(endpoints).connect().await?;
    let mut count = 0;
    while !stop.get() {
        sleep(PAUSE).await;
        count += 1;
        let tag = u64::from(process) << 32 | count;
        let invocation = Operation::Sequence { tag, number: None };
        recorder.invoke(process, invocation.clone());
        let create = client.create(&format!("{PARENT}/n-"), tag.to_string());
        match create.mode(CreateMode::PersistentSequential).await {
            Ok(created) => {
                let response = Operation::Sequence { tag, number: number_of(&created.path) };
                recorder.ok(process, response, Some(created.stat.czxid.0));
            }
            Err(error @ quorate::Error::Refused { .. }) => {
                recorder.fail(process, invocation, None, error.to_string());
                if !error.is_retryable() {
                    return Err(error.into());
                }
            }
            // The session has ended and the create's outcome is unknown. Fail the scenario, because the load
            // would no longer be constant without this writer.
            Err(error) => {
                recorder.info(process, invocation, Some(error.to_string()));
                return Err(error.into());
            }
        }
    }
    client.close().await?;
    Ok(())
}

/// Parses the sequence number at the end of a sequential node's name.
pub fn number_of(name: &str) -> Option<u64> {
    name.rsplit('-').next()?.parse().ok()
}

/// Parses node data as a decimal number.
pub fn parse(data: &[u8]) -> Option<u64> {
    std::str::from_utf8(data).ok()?.parse().ok()
}
