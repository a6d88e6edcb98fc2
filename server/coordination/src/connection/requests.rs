//! Serves the requests of a session. One task takes them from its inbox, in order:
//! - Writes are pipelined, up to a limit on their number and size.
//! - A throttled write is rejected outside the log, so it delays no later request.
//! - A single-node read with session consistency is passed to the local state, which runs it between the
//!   session's preceding and following writes. It does not block the pipeline.
//! - Any other read waits until the session's earlier writes have been applied locally, and later writes wait
//!   for the read. Consecutive reads share one wait and one read barrier.
//! - A read that had arrived when an earlier write of its session was proposed needs no read barrier. That write
//!   follows everything that was committed before, so session consistency makes the read linearizable.
//! - Reads pause while the outbox is full of responses that the client has not consumed.
//!
//! As a result, pipelined requests take effect and get their responses in the order in which they were sent.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::reads::serving::Serving;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, SessionId, WriteNumber};
use quorate_core::operations::command::{Command, Operation, Origin};
use quorate_core::operations::reply::{ReadReply, ReadResult};
use quorate_core::operations::request::{Consistency, ReadRequest};
use quorate_core::state::{Caller, SKIPPED_REPLIES_MAX};
use quorate_state::client_memory::{IDLE_QUEUE_CAPACITY, SHORT_QUEUE_BYTES};
use quorate_state::load::path_of;
use quorate_state::local_state::LocalState;
use quorate_state::sessions::inbox::{InboxReceiver, Incoming, QueuedRequest, RequestPermit};
use quorate_state::sessions::outbox::{Outbox, Outgoing, RESERVED_REPLY_BYTES};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::SessionKind;
use crate::Sessions;
use crate::auth::merge_identities;
use crate::read::{check_paths, required_consistency};
use crate::restore_grace::too_early_for_locks;

/// Maximum number of requests taken from an inbox in one batch.
pub(super) const BATCH_MAX: usize = 512;
/// A session's requests renew it at most this many times within its timeout.
const TOUCHES_PER_TIMEOUT: u32 = 20;
/// How long a session may serve reads before it yields to the other connections on its worker thread.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// The maximum number of a reconnecting client's watches that are restored per acquisition of the state lock.
const REARM_STEP: usize = 1024;
/// A client whose outbox is full is disconnected if it consumes no response for this long.
const SLOW_CLIENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the requests of one attached session, in order.
pub(super) struct SessionLoop {
    pub sessions: Arc<Sessions>,
    pub id: (SessionId, AttachEpoch),
    pub kind: SessionKind,
    pub timeout: Duration,
    pub identities: Arc<[Identity]>,
    pub outbox: Outbox,
    pub progress: Arc<Notify>,
    pub submitted: WriteNumber,
    pub skipped: Option<Skipped>,
    /// Whether a write was proposed after the current batch of requests had arrived.
    pub has_written: bool,
}

/// A read that waits to be served together with the reads that follow it.
struct PendingRead {
    xid: u64,
    request: ReadRequest,
    consistency: Consistency,
    _permit: RequestPermit,
}

/// The session's latest writes, if they were rejected outside the log. Write numbers must have no gap, so an
/// [`Operation::SkipWrites`] for them precedes the next write.
pub(super) struct Skipped {
    pub first: WriteNumber,
    pub error: Error,
}

/// The error that ends a session's request loop when the session is no longer attached to its connection. The
/// error has no details, because the protocol frontend learns why the connection closed from its response
/// queue (`Outbox`).
struct Detached;

impl SessionLoop {
    pub async fn run(mut self, requests: InboxReceiver) {
        // After the client has half-closed the connection, still respond to its earlier requests.
        if self.serve(requests).await.is_ok() && self.wait_for_writes().await.is_ok() {
            self.outbox.finish();
        }
    }

    async fn serve(&mut self, mut requests: InboxReceiver) -> Result<(), Detached> {
        let sessions = self.sessions.clone();
        let (session, epoch) = self.id;
        let touch_interval = self.ping_interval();
        let mut taken = Vec::new();
        let mut touch_due = Instant::now();
        while requests.recv_many(&mut taken, BATCH_MAX).await > 0 {
            // Stop serving a client that no longer receives responses.
            if self.outbox.is_closed() {
                return Err(Detached);
            }
            let began = Instant::now();
            // Each renewal takes a quorum round, which costs about as much as a write.
            if began >= touch_due {
                sessions.touch(session, epoch);
                touch_due = began + self.timeout / TOUCHES_PER_TIMEOUT;
            }
            // The client's heartbeats may be stuck in the inbox behind this batch, so keep renewing the
            // session until the batch has been served.
            // Boxed, so that an idle session does not hold this future's memory.
            let mut serving = Box::pin(self.serve_batch(&mut taken));
            loop {
                match timeout(touch_interval, &mut serving).await {
                    Ok(served) => break served?,
                    Err(_) => sessions.touch(session, epoch),
                }
            }
            // The timer cannot fire during one long read. A ZooKeeper client's response needs a recent renewal.
            if began.elapsed() > touch_interval / 2 {
                sessions.touch(session, epoch);
            }
        }
        Ok(())
    }

    async fn serve_batch(&mut self, taken: &mut Vec<QueuedRequest>) -> Result<(), Detached> {
        let (session, epoch) = self.id;
        let mut reads = Vec::new();
        self.has_written = false;
        for waiting in taken.drain(..) {
            match *waiting.incoming {
                Incoming::Read { xid, request, consistency } => {
                    reads.push(PendingRead { xid, request, consistency, _permit: waiting.permit });
                    continue;
                }
                Incoming::Write { number, acknowledged, operation } => {
                    self.serve_reads(&mut reads).await?;
                    self.submit(number, acknowledged, operation).await?;
                }
                Incoming::Heartbeat { sequence } => self.sessions.heartbeat(session, epoch, sequence),
                Incoming::Rearm { xid, since, watches } => {
                    self.serve_reads(&mut reads).await?;
                    self.wait_for_writes().await?;
                    let limits = &self.sessions.limits;
                    let checked = watches.iter().try_for_each(|(_, path)| limits.check_path(path));
                    if checked.is_ok() {
                        let local = &self.sessions.local;
                        for (step, watches) in watches.chunks(REARM_STEP).enumerate() {
                            if step > 0 {
                                tokio::task::yield_now().await;
                            }
                            local.rearm_for_session(session, epoch, &self.identities, since, watches);
                        }
                    }
                    self.respond_to_read(xid, checked.map(|()| ReadResult::Watch));
                }
                Incoming::Identified { xid, identities } => {
                    self.serve_reads(&mut reads).await?;
                    self.wait_for_writes().await?;
                    let mut all = self.identities.to_vec();
                    let merged = merge_identities(&mut all, &identities);
                    self.identities = all.into();
                    self.sessions.local.identify(session, epoch, &self.identities);
                    let charged = Box::pin(self.sessions.charge_to_team(session, &self.identities)).await;
                    charged.map_err(|error| self.end(error))?;
                    self.respond_to_read(xid, merged.map(|()| ReadResult::Identities(identities)));
                }
                Incoming::Rejected { xid, error } => {
                    self.serve_reads(&mut reads).await?;
                    self.wait_for_writes().await?;
                    self.respond_to_read(xid, Err(error));
                }
            }
        }
        taken.shrink_to(IDLE_QUEUE_CAPACITY);
        self.serve_reads(&mut reads).await
    }

    async fn submit(
        &mut self,
        number: WriteNumber,
        acknowledged: WriteNumber,
        operation: Operation,
    ) -> Result<(), Detached> {
        if number <= self.submitted {
            return Ok(()); // resent after a reconnect: the reply comes from the reply cache
        }
        if number != self.submitted.next() {
            self.outbox.close(Error::bad_arguments(format!(
                "write_number: received {} after {}, but write numbers must increase by exactly 1",
                number.0, self.submitted.0
            )));
            return Err(Detached);
        }
        let mut delay =
            self.sessions.restore_delay_of(&operation).filter(|_| self.kind != SessionKind::Lease);
        // A rejection delays no later request, such as a registration, but ZooKeeper's clients would soon give up.
        while let Some(left) = delay
            && (self.kind == SessionKind::ZooKeeper || !self.may_skip(number, acknowledged))
        {
            tokio::time::sleep(left).await;
            delay = self.sessions.restore_delay();
        }
        self.sessions.availability.ensure_serving().await.map_err(|error| self.end(error))?;
        let limits = &self.sessions.limits;
        let bytes =
            if self.outbox.backlog().is_full() { SHORT_QUEUE_BYTES } else { limits.session_write_bytes };
        // This write counts towards the limit too.
        self.wait_in_flight(limits.session_writes - 1, bytes).await?;
        let is_denial_foreseen = self.sessions.writes.foresees_denial(&operation, &self.identities);
        if is_denial_foreseen {
            // An earlier write of the session may grant the right.
            self.wait_for_writes().await?;
        }
        let previous = std::mem::replace(&mut self.submitted, number);
        let command = self
            .sessions
            .writes
            .command_for_session(
                self.id,
                &self.identities,
                number,
                acknowledged,
                operation,
                is_denial_foreseen,
            )
            .await
            .map_err(|error| self.end(error))?;
        // A flood of rejected writes must not fill the log, so this member replies by itself.
        if self.may_skip(number, acknowledged)
            && let Some(error) = delay.map(too_early_for_locks).or_else(|| self.early_rejection(&command))
        {
            while !self.sessions.local.reject_write(self.id, number, error.clone(), limits.session_writes) {
                self.progress.notified().await;
            }
            self.skipped.get_or_insert(Skipped { first: number, error });
            return Ok(());
        }
        if let Some(Skipped { first, error }) = self.skipped.take() {
            let (session, epoch) = self.id;
            let origin = Origin::Session { session, epoch, number: first, acknowledged };
            let operation = Operation::SkipWrites { through: previous, error };
            self.propose(Command { origin, identities: self.identities.clone(), operation }).await?;
        }
        self.has_written = true;
        self.propose(command).await
    }

    async fn propose(&self, command: Command) -> Result<(), Detached> {
        if self.sessions.writes.propose_for_session(command).await { Ok(()) } else { Err(Detached) }
    }

    /// Returns why a write should stay out of the log, and audits a throttled one.
    fn early_rejection(&self, command: &Command) -> Option<Error> {
        // The writes of sessions without claims wait for disk space instead, because their clients would not retry the
        // release of a lock.
        if self.kind == SessionKind::WithClaims
            && let Some(why) = self.sessions.replica.write_rejection()
        {
            return Some(Error::new(ErrorKind::Overloaded, why));
        }
        let writes = &self.sessions.writes;
        let error = writes.throttled(command)?;
        writes.authorizer.audit_rejected_write(&command.operation, &command.identities, &error);
        Some(error)
    }

    /// Returns whether the next [`Operation::SkipWrites`] can include this write.
    fn may_skip(&self, number: WriteNumber, acknowledged: WriteNumber) -> bool {
        let first = self.skipped.as_ref().map_or(number, |skipped| skipped.first);
        number.0.saturating_sub(first.max(acknowledged).0) < SKIPPED_REPLIES_MAX
    }

    /// Serves a run of consecutive reads, ordered after the session's earlier writes and sharing one read
    /// barrier.
    async fn serve_reads(&mut self, reads: &mut Vec<PendingRead>) -> Result<(), Detached> {
        if reads.is_empty() {
            return Ok(());
        }
        if !reads.iter().all(|read| self.is_between_writes(&read.request, read.consistency)) {
            self.wait_for_writes().await?;
        }
        let mut is_linearizable = false;
        let mut at_least = None;
        for read in reads.iter() {
            match self.consistency_of(&read.request, read.consistency) {
                Consistency::Linearizable => is_linearizable = true,
                Consistency::AtLeast(zxid) => at_least = at_least.max(Some(zxid)),
                Consistency::Session => {}
            }
        }
        let began = Instant::now();
        let mut fresh = Ok(());
        if is_linearizable {
            fresh = self.sessions.reads.wait_fresh(Consistency::Linearizable).await;
        }
        if let (Ok(()), Some(zxid)) = (&fresh, at_least) {
            fresh = self.sessions.reads.wait_fresh(Consistency::AtLeast(zxid)).await;
        }
        if let (Err(_), Serving::Stale(reason)) = (&fresh, self.sessions.availability.serving()) {
            // Disconnect, so that the client retries the reads on another member.
            return Err(self.end(reason.into()));
        }
        // Deferred reads run during apply and cannot wait, so their replies must fit the outbox's reserve.
        let waiting_max = (RESERVED_REPLY_BYTES / self.sessions.limits.znode_bytes.max(1)).max(1);
        let now = Instant::now();
        if fresh.is_ok() {
            let path = path_of(&reads[0].request);
            let took = now - began;
            self.sessions.reads.slow.read(&self.sessions.replica, &self.identities, path, took);
        }
        let mut slice_end = now + TIME_SLICE;
        let backlog_deadline = slice_end + self.ping_interval();
        for PendingRead { xid, request, consistency, _permit } in reads.drain(..) {
            if !self.outbox.has_capacity() {
                self.wait_outbox_capacity().await?;
            }
            let rejection = match &fresh {
                Err(error) if self.consistency_of(&request, consistency) != Consistency::Session => {
                    Some(error.clone())
                }
                _ => check_paths(&self.sessions.limits, &request).err(),
            };
            match rejection {
                None => {
                    if self.outbox.backlog().admit_large().is_err() && Instant::now() < backlog_deadline {
                        Box::pin(self.wait_backlog(&request, backlog_deadline)).await;
                    }
                    let id = self.id;
                    let read = move |local: &LocalState, request: &ReadRequest| {
                        local.read_for_session(id, xid, request, waiting_max)
                    };
                    while !self.sessions.reads.run_read(&request, read).await {
                        self.progress.notified().await;
                    }
                }
                Some(error) => {
                    self.wait_for_writes().await?;
                    self.respond_to_read(xid, Err(error));
                }
            }
            // Replaying missed events may have scanned the whole change log, so it always ends the time slice.
            if matches!(request, ReadRequest::AddWatch { since: Some(_), .. }) || Instant::now() > slice_end {
                tokio::task::yield_now().await;
                slice_end = Instant::now() + TIME_SLICE;
            }
        }
        Ok(())
    }

    /// Returns the consistency for which a read must wait, besides the session's earlier writes.
    fn consistency_of(&self, request: &ReadRequest, requested: Consistency) -> Consistency {
        match required_consistency(request, requested) {
            Consistency::Linearizable if self.has_written => Consistency::Session,
            required => required,
        }
    }

    /// Returns whether a read can be pipelined with its session's writes, instead of waiting for them all to be
    /// applied. That holds for single-node reads that need only session consistency.
    fn is_between_writes(&self, request: &ReadRequest, requested: Consistency) -> bool {
        use ReadRequest::{Exists, Get, GetAcl, Sync};
        matches!(request, Get { .. } | Exists { .. } | GetAcl { .. } | Sync { .. })
            && self.consistency_of(request, requested) == Consistency::Session
    }

    /// Delays a read whose large response would be rejected, until other connections have drained the backlog
    /// or `deadline` has passed. Most ZooKeeper clients do not retry a rejected read.
    async fn wait_backlog(&self, request: &ReadRequest, deadline: Instant) {
        let backlog = self.outbox.backlog();
        let identities = self.identities.clone();
        let session = Some(self.id.0);
        let payer = backlog.clone();
        let is_admitted = move |local: &LocalState, request: &ReadRequest| {
            local.admits_read(&payer, &Caller { identities: &identities, session }, request)
        };
        if !self.sessions.reads.run_read(request, is_admitted).await {
            // After a timeout, the read itself reports the overload.
            let _ = timeout_at(deadline, backlog.wait_for_capacity()).await;
        }
    }

    /// Waits until the outbox has capacity. Reads complete faster than the network can send their responses,
    /// so they need this backpressure. Disconnects a client that consumes nothing for [`SLOW_CLIENT_TIMEOUT`].
    async fn wait_outbox_capacity(&self) -> Result<(), Detached> {
        let mut taken = Instant::now();
        while !self.outbox.has_capacity() {
            match timeout(self.ping_interval(), self.outbox.taken()).await {
                Ok(()) => taken = Instant::now(),
                Err(_) if taken.elapsed() < SLOW_CLIENT_TIMEOUT => {}
                Err(_) => self.outbox.close(Error::new(
                    ErrorKind::Overloaded,
                    format!(
                        "client reads too slowly: no response was consumed for {} s",
                        SLOW_CLIENT_TIMEOUT.as_secs()
                    ),
                )),
            }
            if self.outbox.is_closed() {
                return Err(Detached);
            }
        }
        Ok(())
    }

    fn end(&self, reason: Error) -> Detached {
        self.outbox.close(reason);
        Detached
    }

    fn respond_to_read(&self, xid: u64, result: Result<ReadResult, Error>) {
        let zxid = self.sessions.local.progress_now().zxid;
        self.outbox.push(Outgoing::Read { xid, reply: ReadReply { zxid, result } });
    }

    /// Returns the interval at which ZooKeeper's clients ping, which is a third of the session's timeout.
    fn ping_interval(&self) -> Duration {
        self.timeout / 3
    }

    /// Waits until this member has applied all of the session's writes.
    fn wait_for_writes(&self) -> impl Future<Output = Result<(), Detached>> {
        self.wait_in_flight(0, 0)
    }

    /// Waits until the session has at most `count_max` writes in flight, with a total size of at most
    /// `weight_max` bytes.
    async fn wait_in_flight(&self, count_max: usize, weight_max: usize) -> Result<(), Detached> {
        let (session, epoch) = self.id;
        loop {
            match self.sessions.local.in_flight(session, epoch) {
                None => return Err(Detached),
                Some((count, weight)) if count <= count_max && weight <= weight_max => return Ok(()),
                Some(_) => self.progress.notified().await,
            }
        }
    }
}
