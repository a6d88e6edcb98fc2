//! The client's task: one loop that sends requests, receives responses and events, and keeps a session.
//!
//! [`exchange`] has the requests and responses, and [`lifecycle`] opens, resumes and ends sessions. Invariants:
//! - a write is resent only with its original number and only in its own session. When the session ends,
//!   writes in flight fail with `OutcomeUnknown`;
//! - events are delivered before any response that arrived after them;
//! - nothing is sent after the session's deadline;
//! - a caller may have dropped its future, so a failure to pass it a response is ignored.

mod exchange;
mod lifecycle;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use quorate_proto::v1;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::claims::Claims;
use super::events::Publisher;
use super::heartbeats::Heartbeats;
use super::members::{Event, Fault, Members, Stream};
use super::plain_nodes::PlainNodes;
use super::requests::{Entry, Requests};
use super::rule::{PROBE_TIMEOUT, RESPONSE_DELAY_MAX};
use super::succession::{Hold, Session, Succession};
use super::watches::Watches;
use super::{Control, Handle, Job, SessionState, Shared};
use crate::error::{Error, Result, rejected};
use crate::failover::{Backoff, Connection, Failover};
use crate::options::Options;
use crate::renewal::Renewal;

/// The maximum number of jobs to dequeue at once.
const JOB_BATCH_MAX: usize = 1024;
/// How long to try to close the session after the last handle is dropped. After that the session is left to
/// expire.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the background task of a client and its clones.
struct Task {
    options: Options,
    shared: Arc<Shared>,
    jobs: mpsc::Receiver<Job>,
    control: mpsc::UnboundedReceiver<Control>,
    members: Members,
    stream: Option<Box<Stream>>,
    current: Current,
    /// The session that follows, once the current one has ended for its users.
    next: Option<(Arc<Session>, Publisher)>,
    watches: Watches,
    renewal: Renewal,
    /// Since when members have rejected the credential.
    rejected_since: Option<Instant>,
    /// Until when the client tries to open a session although no request or watch waits for one.
    wanted_until: Instant,
    /// The last session that has ended. Requests that were meant for it may still arrive.
    previous: Option<lifecycle::Ended>,
    /// Keeps the clients that predate the loss of plain ephemeral nodes from continuing.
    plain_nodes_lost: Option<Hold>,
    /// The tasks that end earlier sessions in the cluster.
    releases: JoinSet<()>,
    /// Set once all handles are dropped, so that no more requests can arrive: the limit for closing the session.
    close_due: Option<Instant>,
    has_finished: bool,
}

/// The task's state of one session.
struct Current {
    session: Arc<Session>,
    publisher: Publisher,
    /// The session's id and password, once a member has accepted it.
    lease: Option<v1::Lease>,
    heartbeats: Heartbeats,
    requests: Requests,
    /// Since when requests have waited without any response, or for the session to open.
    waiting_since: Option<Instant>,
    /// The last [`Requests::acknowledged`] that was sent on this stream.
    acknowledged_sent: u64,
    /// The cleanups that are waiting for another attempt, at most one for each node of a recipe.
    rejected_cleanups: Vec<Entry>,
    cleanups_due: Option<Instant>,
    cleanup_backoff: Backoff,
    claims: Claims,
    plain_nodes: PlainNodes,
    has_logged_limit: bool,
}

impl Current {
    fn new(session: Arc<Session>, publisher: Publisher, options: &Options) -> Current {
        let session_timeout = options.session_timeout.min(Duration::from_millis(u32::MAX.into()));
        Current {
            session,
            publisher,
            lease: None,
            heartbeats: Heartbeats::new(session_timeout, options.heartbeat_interval, Instant::now()),
            requests: Requests::default(),
            waiting_since: None,
            acknowledged_sent: 0,
            rejected_cleanups: Vec::new(),
            cleanups_due: None,
            cleanup_backoff: Backoff::default(),
            claims: Claims::default(),
            plain_nodes: PlainNodes::default(),
            has_logged_limit: false,
        }
    }
}

/// What has woken the task.
enum Wake {
    Jobs,
    Control(Control),
    Frame(Result<Option<v1::ServerFrame>, tonic::Status>),
    Members(Event),
    Other,
}

/// Starts a client's task, and waits until it has opened the first session.
pub(crate) async fn open(options: Options, failover: Failover) -> Result<Handle> {
    let give_up = Instant::now() + options.connect_timeout;
    // Only the rule may give a session's connection up, or a busy member would lose its clients.
    let of_sessions = failover.clone().with_keep_alive_timeout(PROBE_TIMEOUT);
    let first = first_connection(&of_sessions, give_up).await?;
    let (jobs, jobs_receiver) = mpsc::channel(options.outstanding_max);
    // An unbounded channel is safe here, because the number of watches and waiting callers limits its messages.
    let (control, control_receiver) = mpsc::unbounded_channel();
    let (sessions, publisher) = Succession::new();
    let session = sessions.latest();
    let shared = Arc::new(Shared::new(sessions, failover, &options));
    let mut task = Task {
        shared: shared.clone(),
        jobs: jobs_receiver,
        control: control_receiver,
        members: Members::new(of_sessions, first, options.compression),
        stream: None,
        current: Current::new(session.clone(), publisher, &options),
        next: None,
        watches: Watches::default(),
        renewal: Renewal::default(),
        rejected_since: None,
        wanted_until: give_up,
        previous: None,
        plain_nodes_lost: None,
        releases: JoinSet::new(),
        close_due: None,
        has_finished: false,
        options,
    };
    task.set_timers(task.options.session_timeout);
    // The task ends when the handle is dropped.
    tokio::spawn(task.run());
    let handle = Handle { jobs, control, shared, runtime: tokio::runtime::Handle::current() };
    handle.wait_until_open(&session, give_up).await?;
    Ok(handle)
}

/// Finds a member for the first session. Unlike the rule, this search does not wait for a member that is down.
async fn first_connection(failover: &Failover, give_up: Instant) -> Result<Connection> {
    let mut backoff = Backoff::default();
    let mut last: Option<Fault> = None;
    while Instant::now() < give_up {
        match failover.search(&[], give_up - Instant::now()).await.map_err(Fault::from) {
            Ok(connection) => return Ok(connection),
            Err(fault) if fault.is_certificate_denied => return Err(rejected(fault.error)),
            // The previous error says more than that of an attempt which the deadline has cut short.
            Err(_) if last.is_some() && Instant::now() >= give_up => {}
            Err(fault) => last = Some(fault),
        }
        tokio::time::timeout_at(give_up, backoff.wait()).await.ok();
    }
    let none_tried = || "the connect timeout elapsed before any member was contacted".into();
    Err(Error::Connect(last.map_or_else(none_tried, |last| last.error.to_string())))
}

impl Task {
    async fn run(mut self) {
        let mut jobs = Vec::with_capacity(JOB_BATCH_MAX);
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        let mut now = Instant::now();
        loop {
            let due = self.advance(now);
            if self.has_finished {
                return;
            }
            // An early wake-up costs less than moving the timer after each response.
            if let Some(due) = due.filter(|due| *due < timer.deadline() || timer.is_elapsed()) {
                timer.as_mut().reset(due);
            }
            let is_blocked = !self.send(now);
            let takes_jobs = self.current.requests.len() < self.options.outstanding_max
                && self.close_due.is_none()
                && self.next.is_none();
            let (outbound, inbound) =
                self.stream.as_deref_mut().map(|stream| (&stream.outbound, &mut stream.inbound)).unzip();
            let wake = tokio::select! {
                _ = self.jobs.recv_many(&mut jobs, JOB_BATCH_MAX), if takes_jobs => Wake::Jobs,
                Some(control) = self.control.recv() => Wake::Control(control),
                Some(Ok(_)) = OptionFuture::from(outbound.map(mpsc::Sender::reserve)), if is_blocked => Wake::Other,
                Some(frame) = OptionFuture::from(inbound.map(tonic::Streaming::message)) => Wake::Frame(frame),
                Some(event) = self.members.next() => Wake::Members(event),
                () = &mut timer, if due.is_some() => Wake::Other,
            };
            now = Instant::now();
            match wake {
                Wake::Jobs if jobs.is_empty() => self.abandon(now),
                Wake::Jobs => jobs.drain(..).for_each(|job| self.accept(job, now)),
                Wake::Control(control) => self.control(control, now),
                Wake::Frame(Ok(Some(frame))) => self.receive(frame, now),
                Wake::Frame(Ok(None)) => {
                    self.on_stream_ended(Fault::unavailable("the member ended the session's stream"), now);
                }
                Wake::Frame(Err(status)) => self.on_stream_ended(status.into(), now),
                Wake::Members(event) => {
                    Box::pin(self.on_event(event, now)).await;
                    now = Instant::now();
                }
                Wake::Other => {}
            }
        }
    }

    /// Does what is due, and returns when to call this again.
    fn advance(&mut self, now: Instant) -> Option<Instant> {
        let close_due = self.close_due.filter(|_| self.is_abandoned());
        if close_due.is_some_and(|due| due <= now || self.stream.is_none()) {
            // Do not reconnect just to close the session. The cluster will expire it.
            self.end_session(Error::Closed, true, now);
        } else if self.current.lease.is_some() && self.current.heartbeats.deadline <= now {
            let rejection = self.shared.rejection.load();
            self.end_session(rejection.as_deref().cloned().unwrap_or(Error::SessionExpired), false, now);
        }
        if self.has_finished {
            return None;
        }
        let session_due = match self.current.lease {
            Some(_) => self.current.heartbeats.deadline,
            None => match self.advance_opening(now) {
                Some(due) => due,
                None => return self.members.rest(now),
            },
        };
        if self.stream.is_none() && !self.members.rule.has_ended && !self.members.is_attaching() {
            self.members.attach(self.connect_frame(), now);
        }
        let stream_due = self.advance_stream(now);
        // A client whose credential was revoked must lose its locks. A lease that cannot exist only tests the member.
        let own = self.current.lease.as_ref().filter(|_| self.rejected_since.is_none());
        let no_session = || v1::Lease { password: vec![0; 16].into(), ..Default::default() };
        let probe_due = self.members.advance(now, || own.cloned().unwrap_or_else(no_session));
        [Some(session_due), stream_due, probe_due, close_due].into_iter().flatten().min()
    }

    /// Schedules the stream's heartbeats and retries, and reports whether its member responds.
    fn advance_stream(&mut self, now: Instant) -> Option<Instant> {
        self.members.check_progress(self.stream.as_deref()?, now);
        let current = &mut self.current;
        let is_waiting = current.requests.len() > 0 && !current.heartbeats.is_any_in_flight();
        current.waiting_since = is_waiting.then(|| current.waiting_since.unwrap_or(now));
        let late_at = current.waiting_since.map(|since| since + RESPONSE_DELAY_MAX);
        let is_due = current.heartbeats.due <= now;
        if is_due || late_at.is_some_and(|at| at <= now) {
            current.heartbeats.schedule(now);
            current.waiting_since = None;
            self.members.rule.on_sent(now);
        }
        if is_due {
            let renewed = self.renewal.new_in_files(&self.options.credentials);
            self.queue_auth(renewed);
        }
        if self.current.cleanups_due.take_if(|due| *due <= now).is_some() && self.close_due.is_none() {
            self.retry_cleanups();
        }
        let unresponsive_at = self.members.rule.unresponsive_at();
        self.current.publisher.publish(match unresponsive_at {
            Some(at) if at <= now => SessionState::Suspended,
            _ => SessionState::Connected,
        });
        let timers = [Some(self.current.heartbeats.due), late_at, unresponsive_at, self.current.cleanups_due];
        timers.into_iter().flatten().filter(|due| *due > now).min()
    }

    /// Closes the session, because all handles are dropped.
    fn abandon(&mut self, now: Instant) {
        self.close_due = Some(now + CLOSE_TIMEOUT);
        if self.is_abandoned() {
            self.queue_close();
        }
    }

    /// Returns whether the application has dropped all client handles, and is not waiting for a `close` call
    /// to finish. The task then closes the session on a best-effort basis.
    fn is_abandoned(&self) -> bool {
        self.close_due.is_some() && !self.current.requests.is_close_awaited()
    }
}
