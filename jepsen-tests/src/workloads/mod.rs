//! Workloads: the client traffic that runs while faults are injected. Each has its own file.
//!
//! A workload creates the znodes that it needs, runs concurrent workers until the time is up, and performs
//! final reads. It also provides the checkers for the recorded history. Each worker's random choices derive
//! from the seed and the worker's number, so the same seed gives it the same operations in the same order.

pub mod append;
pub mod bank;
pub mod consul;
pub mod counter;
pub mod election;
pub mod ephemeral;
pub mod exactly_once;
pub mod fifo;
pub mod linked;
pub mod lock;
pub mod probes;
pub mod protocol;
pub mod python;
pub mod register;
pub mod registry;
pub mod sequence;
pub mod set;
pub mod shards;
pub mod watch;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::Client;
use tonic::async_trait;

use crate::checkers::Checker;
use crate::history::{Operation, Process, Recorder};

pub use protocol::{Protocol, Session};

/// The protocol list of a workload that supports both gRPC and ZooKeeper.
const BOTH_PROTOCOLS: &[Protocol] = &[Protocol::Grpc, Protocol::Zookeeper];
/// How long a worker waits for a response before it records an unknown outcome and continues.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The workers' session timeout, which is the minimum that members grant by default.
const SESSION_TIMEOUT: Duration = Duration::from_secs(4);

/// The state that a workload's workers share: the cluster's addresses, the history recorder and the stop
/// flag.
#[derive(Clone, Debug)]
pub struct WorkloadContext {
    /// The protocol that the workers use.
    pub protocol: Protocol,
    /// The client addresses of all members, for the protocol in use.
    pub endpoints: Vec<String>,
    /// The client address of a second cluster, from which the cluster under test imports services. `None` if
    /// the workload needs no second cluster.
    pub guest: Option<String>,
    /// The current members' addresses, and whether a fault is active.
    pub topology: probes::Topology,
    /// Records the history of the run.
    pub recorder: Recorder,
    /// How many workers run.
    pub workers: u32,
    /// The maximum number of operations per second for each worker. Keeps the history small enough to check.
    pub rate: f64,
    /// Set when the run's time is up and the workers must stop.
    pub stop: Rc<Cell<bool>>,
}

/// A pattern of client operations, with the checkers that verify its history.
#[async_trait(?Send)]
pub trait Workload {
    /// Returns the name used on the command line.
    fn name(&self) -> &'static str;
    /// Returns a one-line description for `jepsen-tests list`.
    fn about(&self) -> &'static str;
    /// Returns the client protocols that the workload supports.
    fn protocols(&self) -> &'static [Protocol] {
        &[Protocol::Grpc]
    }
    /// Returns whether the workers use Consul's API, which members then serve on their ZooKeeper address.
    fn uses_consul(&self) -> bool {
        false
    }
    /// Returns whether the workload needs a second cluster to link to.
    fn needs_guest(&self) -> bool {
        false
    }
    /// Returns whether the checkers in [`crate::checkers::during_fault`] apply to this workload. They verify
    /// what clients observe while a fault is active.
    fn checks_during_faults(&self) -> bool {
        false
    }
    /// Waits until the workload's clients are connected and working normally. The harness calls this before
    /// and after each long fault (one that outlasts a session timeout), because such a fault can end the
    /// clients' sessions.
    async fn settle(&self) -> quorate::Result<()> {
        Ok(())
    }
    /// Creates the nodes that the workers need.
    async fn prepare(&self, _context: WorkloadContext) -> quorate::Result<()> {
        Ok(())
    }
    /// Runs one worker until [`WorkloadContext::stop`] is set.
    async fn work(&self, context: WorkloadContext, process: Process, random: fastrand::Rng);
    /// Performs any final reads, after all workers have finished and all faults are healed.
    async fn finish(&self, _context: WorkloadContext) -> quorate::Result<()> {
        Ok(())
    }
    /// Returns the checkers for this workload's history.
    fn checkers(&self) -> Vec<Box<dyn Checker>>;
}

/// Returns the workloads that can be run by name.
pub fn named() -> impl Iterator<Item = Box<dyn Workload>> {
    all()
        .into_iter()
        .chain([Box::new(python::Python) as Box<dyn Workload>, Box::new(shards::Shards::advisory())])
}

/// Returns all workloads that must pass and need nothing installed.
pub fn all() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(register::Register),
        Box::new(append::Append),
        Box::new(bank::Bank),
        Box::new(counter::Counter),
        Box::new(set::Set),
        Box::new(sequence::Sequence),
        Box::new(exactly_once::ExactlyOnce),
        Box::new(fifo::Fifo),
        Box::new(lock::Lock),
        Box::new(election::Election),
        Box::new(ephemeral::Ephemeral),
        Box::new(watch::Watch::default()),
        Box::new(registry::Registry::default()),
        Box::new(shards::Shards::default()),
        Box::new(shards::Shards::even()),
        Box::new(linked::Linked),
        Box::new(consul::ConsulRegister),
        Box::new(consul::ConsulLock),
        Box::new(probes::Probes::default()),
    ]
}

impl WorkloadContext {
    /// Connects an SDK client, with all members as endpoints. It is pinned, because the checkers reason about sessions.
    pub async fn connect(&self) -> quorate::Result<Client> {
        Client::builder()
            .endpoints(self.endpoints.clone())
            .session_timeout(SESSION_TIMEOUT)
            .connect_timeout(Duration::from_secs(60))
            .connect()
            .await
            .map(|client| client.pinned())
    }

    /// Opens a session over this run's protocol.
    pub async fn open(&self) -> quorate::Result<Session> {
        Session::open(self.protocol, &self.endpoints, SESSION_TIMEOUT).await
    }

    /// Sleeps for a random interval, so that a worker averages at most [`WorkloadContext::rate`] operations per second.
    pub async fn pace(&self, random: &mut fastrand::Rng) {
        let mean = 1.0 / self.rate;
        tokio::time::sleep(Duration::from_secs_f64(mean * (0.5 + random.f64()))).await;
    }

    /// Runs a worker's main loop: opens a session, and calls `step` with it at the configured rate until the
    /// test's time is up. `step` returns `true` if the session is no longer usable, and a new one is then
    /// opened.
    pub async fn operate(
        &self,
        random: &mut fastrand::Rng,
        mut step: impl AsyncFnMut(&Session, &mut fastrand::Rng) -> bool,
    ) {
        while !self.stop.get() {
            let Ok(session) = self.open().await else { continue };
            while !self.stop.get() {
                self.pace(random).await;
                if step(&session, random).await {
                    break;
                }
            }
        }
    }

    /// Awaits `call` and records its invocation and outcome in the history: ok, failed or unknown.
    /// `completion` converts a successful response into the completed operation and its zxid.
    pub async fn record<T>(
        &self,
        process: Process,
        invocation: Operation,
        call: impl Future<Output = quorate::Result<T>>,
        completion: impl FnOnce(&T) -> (Operation, Option<u64>),
    ) -> Recorded<T> {
        self.record_within(RESPONSE_TIMEOUT, process, invocation, call, completion).await
    }

    /// Like [`WorkloadContext::record`], but with a custom timeout.
    pub async fn record_within<T>(
        &self,
        timeout: Duration,
        process: Process,
        invocation: Operation,
        call: impl Future<Output = quorate::Result<T>>,
        completion: impl FnOnce(&T) -> (Operation, Option<u64>),
    ) -> Recorded<T> {
        self.recorder.invoke(process, invocation.clone());
        match tokio::time::timeout(timeout, call).await {
            Ok(Ok(response)) => {
                let (operation, zxid) = completion(&response);
                self.recorder.ok(process, operation, zxid);
                Recorded::Ok(response)
            }
            Ok(Err(error @ quorate::Error::Refused { zxid, .. })) => {
                self.recorder.fail(process, invocation, Some(zxid.0), error.to_string());
                Recorded::Rejected(error)
            }
            Ok(Err(error)) => {
                // The outcome is unknown if the session ended with the request in flight, or if the response
                // was malformed. With any other error, the request was never sent.
                match error {
                    quorate::Error::OutcomeUnknown | quorate::Error::Protocol(_) => {
                        self.recorder.info(process, invocation, Some(error.to_string()));
                    }
                    _ => self.recorder.fail(process, invocation, None, error.to_string()),
                }
                Recorded::Ended
            }
            Err(_) => {
                self.recorder.info(process, invocation, Some(format!("no response within {timeout:?}")));
                Recorded::Ended
            }
        }
    }
}

/// The outcome of a recorded operation, as returned to the worker.
#[derive(Debug)]
pub enum Recorded<T> {
    /// The operation succeeded with this response.
    Ok(T),
    /// The cluster rejected the operation, so it was not applied.
    Rejected(quorate::Error),
    /// The session ended or the request timed out. The worker must connect a new client.
    Ended,
}

impl<T> Recorded<T> {
    /// Maps the response of a successful operation.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Recorded<U> {
        match self {
            Recorded::Ok(response) => Recorded::Ok(change(response)),
            Recorded::Rejected(error) => Recorded::Rejected(error),
            Recorded::Ended => Recorded::Ended,
        }
    }
}

/// Creates a node and its missing ancestors in a temporary session.
async fn prepare_path(context: &WorkloadContext, path: &str) -> quorate::Result<()> {
    let session = context.open().await?;
    session.ensure_path(path).await?;
    session.close().await
}

/// Parses node data as a decimal number.
fn parse(data: Option<&[u8]>) -> Option<u64> {
    std::str::from_utf8(data?).ok()?.parse().ok()
}

/// Parses the sequence number at the end of a sequential node's name.
fn number_of(name: &str) -> Option<u64> {
    name.rsplit('-').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Kind;

    #[test]
    fn malformed_response_leaves_the_outcome_unknown() -> Result<(), Box<dyn std::error::Error>> {
        use quorate::Error;
        let cases = [
            (Error::OutcomeUnknown, Kind::Info),
            (Error::Protocol("garbage".into()), Kind::Info),
            (Error::SessionExpired, Kind::Fail),
            (Error::Closed, Kind::Fail),
        ];
        for (error, kind) in cases {
            let recorder = Recorder::start(None)?;
            let context = WorkloadContext {
                protocol: Protocol::Grpc,
                endpoints: Vec::new(),
                guest: None,
                topology: Default::default(),
                recorder: recorder.clone(),
                workers: 1,
                rate: 1.0,
                stop: Rc::new(Cell::new(false)),
            };
            let invocation = Operation::Add { element: 1 };
            let completion = invocation.clone();
            let call = async { Err::<(), _>(error.clone()) };
            let noting = context.record(1, invocation, call, |()| (completion, None));
            let recorded = crate::run_local(async { Ok::<_, std::io::Error>(noting.await) })?;
            assert!(matches!(recorded, Recorded::Ended), "{recorded:?}");
            assert_eq!(recorder.finish()?.entries[1].kind, kind, "{error}");
        }
        Ok(())
    }
}
