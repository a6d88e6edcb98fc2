//! Follows a running ZooKeeper ensemble as a non-voting observer, and reconnects after each leader election.
//!
//! A dedicated thread reads transactions from ZooKeeper's leader into a queue, and never waits for the
//! Quorate cluster. Otherwise a slow cluster would make that leader buffer transactions in its own memory. If
//! the queue fills up, the observer disconnects and starts again from a snapshot.

pub(crate) mod protocol;

use std::net::TcpStream;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use self::protocol::{Connection, Interruption};
use crate::ensemble::{Ensemble, connect};
use crate::replica::Replica;
use crate::transaction::Transaction;
use crate::{Error, Report};

/// The memory that queued transactions may take.
const QUEUE_BYTES: usize = 512 << 20;
/// The estimated memory overhead of one queued event, which is added to the event's encoded size.
const EVENT_BYTES: usize = 256;
/// The delay between attempts to find the leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long the leader may send nothing before it counts as dead. A live leader pings twice per ZooKeeper
/// tick.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// An event from the thread that follows the ZooKeeper ensemble as an observer.
#[derive(Debug)]
pub enum Event {
    /// A leader has sent its whole state. Transactions continue from there.
    Synchronized {
        replica: Box<Replica>,
        ensemble: Ensemble,
        epoch: u64,
        leader: Option<u64>,
    },
    Committed(Transaction),
    /// The connection to the leader has ended, for this reason.
    Disconnected(String),
    /// The ensemble has stopped: no server accepts connections. `last_leader` is the id of the server that
    /// led it last, or `None` if that is uncertain, for example because the observer may have missed an
    /// election.
    Stopped {
        last_leader: Option<u64>,
    },
    /// The observer has given up.
    Failed(Error),
}

/// The handle of the observer's thread. The thread ends at its next event after the handle is dropped.
pub struct Observer {
    /// Receives the events from the observer's thread.
    ///
    /// The channel is unbounded, so a semaphore limits its memory: each queued transaction holds one permit
    /// per byte. Connection events, such as disconnects, hold no permits. They cannot pile up, because the
    /// thread does not reconnect until all queued transactions have been consumed.
    events: mpsc::UnboundedReceiver<(Event, Option<OwnedSemaphorePermit>)>,
}

impl Observer {
    /// Starts observing the ensemble with these quorum addresses. The observer gives up if it finds no leader
    /// within `timeout` of starting.
    pub fn start(addresses: Vec<String>, timeout: Duration, report: Arc<dyn Report>) -> Observer {
        let (sender, events) = mpsc::unbounded_channel();
        let space = Arc::new(Semaphore::new(QUEUE_BYTES));
        let task = ObserverThread {
            addresses,
            sender,
            space,
            report,
            ensemble: None,
            leader: None,
            is_stopped: false,
        };
        thread::spawn(move || task.run(timeout));
        Observer { events }
    }

    /// Waits for the next event.
    pub async fn next(&mut self) -> Event {
        self.events.recv().await.expect("the thread reports a failure before it ends").0
    }

    /// Returns the number of queued events.
    pub fn backlog(&self) -> usize {
        self.events.len()
    }
}

struct ObserverThread {
    addresses: Vec<String>,
    sender: mpsc::UnboundedSender<(Event, Option<OwnedSemaphorePermit>)>,
    space: Arc<Semaphore>,
    report: Arc<dyn Report>,
    /// The ensemble's configuration, as received from the leader in the latest synchronization.
    ensemble: Option<Ensemble>,
    /// The server id and epoch of the ensemble's most recent leader. `None` if the observer has not received
    /// that leader's state, or may have missed an election since.
    leader: Option<(u64, u64)>,
    is_stopped: bool,
}

impl ObserverThread {
    fn run(mut self, timeout: Duration) {
        let started = Instant::now();
        while !self.sender.is_closed() {
            if self.space.available_permits() == QUEUE_BYTES {
                let failures = match self.try_servers() {
                    Ok(failures) => failures,
                    Err(error) => return self.send(Event::Failed(error)),
                };
                if self.ensemble.is_none() && started.elapsed() > timeout {
                    let error =
                        Error::unavailable(format!("found no ZooKeeper leader ({})", failures.join("; ")));
                    return self.send(Event::Failed(error.with_hint(
                        "--from takes the first port of each server.N line of zoo.cfg, usually 2888. A standalone \
                         server, sslQuorum and quorum.auth need `quorate migrate files` instead",
                    )));
                }
                self.note_if_stopped();
            }
            thread::sleep(RETRY_DELAY);
        }
    }

    /// Tries each server in turn until it finds the leader, then follows the leader until the connection
    /// ends. Returns an error message for each server that was tried without success.
    fn try_servers(&mut self) -> Result<Vec<String>, Error> {
        let mut failures = Vec::new();
        for address in self.addresses.clone() {
            let reason = match connect(address.as_str()).map(|stream| self.follow(&stream)) {
                Ok(Ok(reason)) => {
                    self.send(Event::Disconnected(reason));
                    break;
                }
                Ok(Err(Interruption::Fatal(error))) => return Err(error),
                Ok(Err(Interruption::Disconnected(reason))) => reason,
                Err(error) => error.to_string(),
            };
            failures.push(format!("{address}: {reason}"));
        }
        Ok(failures)
    }

    /// Receives the ZooKeeper leader's state over `stream`, then queues the leader's transactions until the
    /// connection ends or the queue is full. Returns `Ok` with a message that says why it stopped. Fails if
    /// the connection ends before the whole state has arrived, or on a fatal error.
    fn follow(&mut self, stream: &TcpStream) -> Result<String, Interruption> {
        let configured = stream.set_read_timeout(Some(READ_TIMEOUT)).and(stream.set_nodelay(true));
        let address = configured
            .and(stream.peer_addr())
            .map_err(|error| Interruption::Disconnected(error.to_string()))?;
        let mut connection = Connection::open(stream, stream)?;
        let epoch = connection.epoch;
        self.leader = self.leader.filter(|(_, known)| *known == epoch);
        self.is_stopped = false;
        let (replica, configuration) =
            connection.synchronize(&|nodes| self.report.set_status(&format!("read {nodes} nodes")))?;
        let ensemble = Ensemble::parse(&configuration, address.ip()).ok_or_else(|| {
            let error = Error::other(
                "the ZooKeeper leader did not send the ensemble's server list: following an ensemble \
                 requires ZooKeeper 3.5 or later",
            );
            Interruption::Fatal(error.with_hint("stop the ensemble, and use `quorate migrate files`"))
        })?;
        let leader = ensemble.id_at(address);
        self.leader = leader.map(|id| (id, epoch));
        self.add_addresses(&ensemble);
        self.ensemble = Some(ensemble.clone());
        let synchronized = Event::Synchronized { replica: Box::new(replica), ensemble, epoch, leader };
        let mut next = (synchronized, 0);
        while self.try_queue(next.0, next.1) {
            next = match connection.next_transaction() {
                Ok((transaction, bytes)) => (Event::Committed(transaction), bytes),
                Err(Interruption::Disconnected(reason)) => return Ok(reason),
                Err(fatal) => return Err(fatal),
            };
        }
        // Elections go unnoticed until the queue has drained.
        self.leader = None;
        Ok("the Quorate cluster cannot keep up with ZooKeeper's writes".into())
    }

    /// Adds all voters of `ensemble` to the addresses that are tried when searching for the leader. The
    /// operator may have listed only some of them, but any voter can become the next leader.
    fn add_addresses(&mut self, ensemble: &Ensemble) {
        for voter in &ensemble.voters {
            let (host, port) = (&voter.host, voter.quorum_port);
            let address =
                if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
            if !self.addresses.contains(&address) {
                self.addresses.push(address);
            }
        }
    }

    fn note_if_stopped(&mut self) {
        if !self.is_stopped && self.ensemble.as_ref().is_some_and(|ensemble| ensemble.check_stopped().is_ok())
        {
            self.is_stopped = true;
            self.send(Event::Stopped { last_leader: self.leader.map(|(id, _)| id) });
        }
    }

    /// Queues an event of `bytes` encoded bytes. Returns false if the queue is full or closed.
    fn try_queue(&self, event: Event, bytes: usize) -> bool {
        let permit = self.space.clone().try_acquire_many_owned((bytes + EVENT_BYTES) as u32);
        permit.is_ok_and(|permit| self.sender.send((event, Some(permit))).is_ok())
    }

    fn send(&self, event: Event) {
        // If the handle is gone, the main loop ends.
        let _ = self.sender.send((event, None));
    }
}
