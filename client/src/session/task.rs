//! The session task: one loop that sends requests, receives responses and events, sends heartbeats, and
//! reconnects to another member when the connection fails.
//!
//! Invariants:
//! - a write is resent only with its original number and only in its own session. When the session ends,
//!   writes in flight fail with `OutcomeUnknown`;
//! - events are delivered before any response that arrived after them;
//! - a caller may have dropped its future, so a failure to pass it a response is ignored.
//!
//! [`Heartbeats`] has the session's deadline, and [`MemberSearch`] decides when to leave a slow member.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::id::{SessionId, WriteNumber, Zxid};
use quorate_core::operations::command::{CloseReason, Operation};
use quorate_core::operations::reply::{ReadReply, ReadResult, WriteReply};
use quorate_core::watches::change::WatchEvent;
use quorate_proto::convert::{SessionReply, read_request, write_request};
use quorate_proto::v1;
use quorate_proto::v1::server_message::Message;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};

use super::events::Publisher;
use super::heartbeats::Heartbeats;
use super::member_search::MemberSearch;
use super::requests::{Entry, Purpose, Requests, is_write};
use super::watches::Watches;
use super::{
    Control, Handle, Job, JobKind, OnDenial, Outcome, ReadOrder, Response, SessionState, SharedState,
};
use crate::connector::{AttemptError, Connection, Connector, stream_error, unavailable};
use crate::credential::{Credential, RENEWAL_GRACE};
use crate::error::{Error, Result, rejected};
use crate::failover::{self, Backoff};
use crate::options::Options;
use crate::renewal::Renewal;

/// The maximum number of jobs to dequeue at once.
const JOB_BATCH_MAX: usize = 1024;
/// The maximum size of the requests batched into one frame. A single larger request is sent alone.
const FRAME_BYTES_MAX: usize = 256 << 10;
/// The maximum size of one request, leaving headroom for the rest of its frame. A member closes the
/// connection on an oversized frame.
const REQUEST_BYTES_MAX: usize = 64 << 20;
/// How long to try to close the session after the last handle is dropped. After that the session is left to
/// expire.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum time that a member gets to resume the session before another one is tried as well.
const RESUME_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// The session's id until a member has accepted it.
const NO_SESSION: SessionId = SessionId(0);
/// The xid of a request until [`Requests::push`] assigns one.
const XID_UNASSIGNED: u64 = 0;

/// The state of the background task that drives a session.
#[derive(Debug)]
struct Task {
    options: Options,
    connector: Connector,
    /// The member that was found to replace a slow one, until it is tried.
    replacement: Option<failover::Connection>,
    jobs: mpsc::Receiver<Job>,
    control: mpsc::UnboundedReceiver<Control>,
    state: Publisher,
    /// Publishes the session's deadline to the client handles.
    deadlines: watch::Sender<std::time::Instant>,
    shared: Arc<SharedState>,

    requests: Requests,
    /// The cleanups that are waiting for another attempt, at most one for each node of a recipe.
    rejected_cleanups: Vec<Entry>,
    cleanups_due: Instant,
    cleanup_backoff: Backoff,
    watches: Watches,
    renewal: Renewal,
    session: SessionId,
    password: Bytes,
    last_zxid: Zxid,
    heartbeats: Heartbeats,
    /// Whether a frame has arrived on this connection.
    has_received: bool,
    /// The last [`Requests::acknowledged`] that was sent on this connection.
    acknowledged_sent: u64,
    /// Whether all client handles were dropped, so that no more requests can arrive.
    closing: bool,
    /// Whether a member reported that the session expired. It is false if only the client's local deadline
    /// passed.
    is_expiry_confirmed: bool,
}

/// The reason why the session task stopped using a connection.
enum ConnectionEnd {
    /// The connection failed. The task reconnects to another member.
    Lost(Rejection),
    /// The session has ended.
    Ended(Error),
}

/// Opens a session and starts its task.
pub(crate) async fn open(options: Options, connector: Connector) -> Result<Handle> {
    let (jobs, jobs_receiver) = mpsc::channel(options.outstanding_max);
    // An unbounded channel is safe here, because the number of watches limits the number of control messages.
    let (control, control_receiver) = mpsc::unbounded_channel();
    let shared = Arc::new(SharedState::default());
    let (publisher, state, events) = Publisher::channel();
    let (deadlines, deadline) = watch::channel(std::time::Instant::now());
    let task = Task {
        heartbeats: Heartbeats::new(&options),
        options,
        connector: connector.clone(),
        replacement: None,
        jobs: jobs_receiver,
        control: control_receiver,
        state: publisher,
        deadlines,
        shared: shared.clone(),
        requests: Requests::default(),
        rejected_cleanups: Vec::new(),
        cleanups_due: Instant::now(),
        cleanup_backoff: Backoff::default(),
        watches: Watches::default(),
        renewal: Renewal::default(),
        session: NO_SESSION,
        password: Bytes::new(),
        last_zxid: Zxid(0),
        has_received: false,
        acknowledged_sent: 0,
        closing: false,
        is_expiry_confirmed: false,
    };
    task.start().await?;
    let runtime = tokio::runtime::Handle::current();
    Ok(Handle { jobs, control, state, events, deadline, shared, connector, runtime })
}

impl Task {
    /// Opens the session, then spawns the task that drives it.
    async fn start(mut self) -> Result<()> {
        let give_up = Instant::now() + self.options.connect_timeout;
        let mut last: Option<Rejection> = None;
        let connection = loop {
            let left = give_up.saturating_duration_since(Instant::now());
            if left.is_zero() {
                *crate::sync::locked(&self.connector.last_failure) = last.as_ref().map(|last| last.kind);
                return Err(Error::Connect(last.map_or_else(
                    || "the connect timeout elapsed before any member was contacted".into(),
                    |last| last.to_string(),
                )));
            }
            match self.connector.attempt(self.connect_frame(), None, left, left).await {
                Ok(connection) => break connection,
                Err(failure) if self.renews_credentials(&failure, left / 2).await => {
                    last = Some(failure.error)
                }
                Err(AttemptError { error, .. }) if ends_session(&error) => return Err(rejected(error)),
                // Keep the previous error: it is more informative than that of an attempt cut short by the
                // deadline.
                Err(_) if last.is_some() && Instant::now() >= give_up => {}
                Err(failure) => last = Some(failure.error),
            }
            tokio::time::timeout_at(give_up, self.connector.pause()).await.ok();
        };
        self.attached(&connection);
        tokio::spawn(self.run(connection));
        Ok(())
    }

    async fn run(mut self, mut connection: Connection) {
        let error = loop {
            let reason = match self.serve(&mut connection).await {
                ConnectionEnd::Ended(error) => break error,
                ConnectionEnd::Lost(reason) => reason,
            };
            tracing::info!(session = %self.session, %reason, "lost the connection to the member");
            if self.is_abandoned() || self.shared.ended.get().is_some() {
                // Do not reconnect just to close the session. The cluster will expire it.
                break Error::Closed;
            }
            // Close the old stream before opening a new one.
            self.connector.abandon(connection);
            self.state.publish(SessionState::Suspended);
            if reason.kind == ErrorKind::SessionMoved || !self.has_received {
                // Either another connection took over the session (an abandoned attempt of this client, or
                // another client with the session password), or members close streams immediately. Sleep to
                // avoid a tight loop.
                tokio::time::sleep(crate::failover::backoff(1)).await;
            }
            match self.reconnect().await {
                Ok(next) => connection = next,
                Err(error) => break error,
            }
            self.shared.rejection.store(None);
            self.attached(&connection);
            self.state.publish(SessionState::Connected);
        };
        self.end(error);
    }

    /// Drives one connection until the connection fails or the session ends.
    async fn serve(&mut self, connection: &mut Connection) -> ConnectionEnd {
        let Connection { member, outbound, inbound, .. } = connection;
        let mut jobs = Vec::with_capacity(JOB_BATCH_MAX);
        let mut heartbeat = tokio::time::interval(self.heartbeats.interval());
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let deadline = tokio::time::sleep_until(self.heartbeats.deadline());
        let overdue = tokio::time::sleep_until(self.heartbeats.renewal_overdue_at());
        tokio::pin!(deadline, overdue);
        let mut search = MemberSearch::new(member);
        loop {
            let deadline_before = self.heartbeats.deadline();
            let has_capacity = self.requests.len() < self.options.outstanding_max;
            let cleanups_due = self.cleanups_due;
            let cleanup_timer = async move { tokio::time::sleep_until(cleanups_due).await };
            tokio::select! {
                count = self.jobs.recv_many(&mut jobs, JOB_BATCH_MAX), if has_capacity && !self.closing => {
                    if count == 0 {
                        self.closing = true;
                        // No caller waits for the close, so it gets only a short time.
                        if self.is_abandoned() {
                            self.queue_close();
                            deadline.as_mut().reset(self.heartbeats.deadline().min(Instant::now() + CLOSE_TIMEOUT));
                        }
                    }
                    for job in jobs.drain(..) {
                        self.accept(job);
                    }
                }
                Some(control) = self.control.recv() => self.control(control),
                permit = outbound.reserve(), if self.has_something_to_send() => match permit {
                    Ok(permit) => permit.send(self.next_frame()),
                    Err(_) => return ConnectionEnd::Lost(unavailable("the request stream to the member was closed")),
                },
                frame = inbound.message() => match frame {
                    Ok(Some(frame)) => if let Err(end) = self.receive(frame) {
                        return end;
                    },
                    Ok(None) => return ConnectionEnd::Lost(unavailable("the member ended the session's stream")),
                    Err(status) => return ConnectionEnd::Lost(stream_error(&status)),
                },
                () = cleanup_timer, if !self.rejected_cleanups.is_empty() && !self.closing => self.retry_cleanups(),
                _ = heartbeat.tick() => {
                    self.heartbeats.schedule();
                    let renewed = self.renewal.new_in_files(&self.options.credentials);
                    self.queue_auth(renewed);
                }
                () = &mut overdue, if !search.is_running() => {
                    self.heartbeats.schedule();
                    // The member gets its full time, even if a pause of this process has delayed the heartbeat.
                    match self.heartbeats.acknowledgement_overdue_at() {
                        Some(until) if until > Instant::now() => overdue.as_mut().reset(until),
                        _ => search.start(&self.connector, member, self.lease(), self.heartbeats.session_timeout()),
                    }
                }
                Some(alternative) = search.finish() => {
                    if let Some(sent) = alternative.renewed_at {
                        self.record_renewal(sent);
                    }
                    if search.should_move(member, &alternative, &self.heartbeats) {
                        self.replacement = Some(alternative.member);
                        return ConnectionEnd::Lost(unavailable("the member did not acknowledge a heartbeat in time"));
                    }
                }
                () = &mut deadline => {
                    return ConnectionEnd::Ended(if self.is_abandoned() { Error::Closed } else { Error::SessionExpired });
                }
            }
            if self.heartbeats.deadline() != deadline_before {
                search = MemberSearch::new(member);
                overdue.as_mut().reset(self.heartbeats.renewal_overdue_at());
                // Renewals must not extend the time for closing an abandoned session.
                if !self.is_abandoned() {
                    deadline.as_mut().reset(self.heartbeats.deadline());
                }
            }
        }
    }

    /// Queues `auth` requests for which no caller waits.
    fn queue_auth(&mut self, credentials: Vec<Credential>) {
        for credential in credentials {
            let request = auth_request(&credential);
            self.requests.push(request, oneshot::channel().0, Purpose::Auth(credential), ReadOrder::Relaxed);
        }
    }

    fn lease(&self) -> v1::Lease {
        v1::Lease { session_id: self.session.0, password: self.password.clone(), ..Default::default() }
    }

    /// Tries members until one resumes the session or the session's deadline passes.
    async fn reconnect(&mut self) -> Result<Connection> {
        let mut first_rejected = None;
        let mut final_error = Error::SessionExpired;
        loop {
            let left = self.heartbeats.deadline().saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(final_error);
            }
            let connect_frame = self.connect_frame();
            // One frozen member must not use up the session's time.
            let handshake_max = (self.heartbeats.session_timeout() / 3).max(RESUME_TIMEOUT_MIN);
            let first = self.replacement.take();
            let attempt = async {
                let connection = self.connector.attempt(connect_frame, first, left, handshake_max).await;
                if connection.is_err() {
                    self.connector.pause().await;
                }
                connection
            };
            match tokio::time::timeout_at(self.heartbeats.deadline(), attempt).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(failure)) if failure.error.kind == ErrorKind::SessionExpired => {
                    self.is_expiry_confirmed = true;
                    return Err(Error::SessionExpired);
                }
                Ok(Err(AttemptError { error, .. })) if error.kind == ErrorKind::AuthFailed => {
                    final_error = rejected(error);
                    if self.shared.rejection.swap(Some(Arc::new(final_error.clone()))).is_none() {
                        tracing::warn!(session = %self.session, error = %final_error, "cannot resume the session; retrying");
                    }
                    // A file may still get a valid credential. Any other credential only needs the time to try the
                    // other members.
                    let has_file = self.options.credentials.iter().any(Credential::is_renewable);
                    let rejected_for = first_rejected.get_or_insert_with(Instant::now).elapsed();
                    if !has_file && rejected_for >= RENEWAL_GRACE.min(self.heartbeats.session_timeout() / 5) {
                        return Err(final_error);
                    }
                    self.options.credentials =
                        self.options.credentials.iter().map(Credential::reloaded).collect();
                }
                Ok(Err(AttemptError { error, .. })) if ends_session(&error) => return Err(rejected(error)),
                Ok(Err(AttemptError { error, .. })) => {
                    final_error = Error::SessionExpired;
                    tracing::debug!(session = %self.session, %error, "failed to resume the session")
                }
                Err(_) => return Err(final_error),
            }
        }
    }

    /// Waits up to `limit` for a new credential in the files, if `failure` has rejected the current one. Returns whether
    /// one has appeared.
    async fn renews_credentials(&mut self, failure: &AttemptError, limit: Duration) -> bool {
        failure.error.kind == ErrorKind::AuthFailed
            && !failure.is_certificate_denied
            && tokio::time::timeout(limit, Credential::renew(&mut self.options.credentials)).await == Ok(true)
    }

    /// Builds the handshake frame that opens or resumes the session.
    fn connect_frame(&self) -> v1::ClientFrame {
        let resume = (self.session != NO_SESSION)
            .then(|| v1::ResumeSession { session_id: self.session.0, password: self.password.clone() });
        let timeout = self.options.session_timeout.as_millis();
        v1::ClientFrame {
            receipt: false,
            connect: Some(v1::Connect {
                with_claims: false,
                whole_values: false,
                resume,
                timeout_ms: u32::try_from(timeout).unwrap_or(u32::MAX),
                last_zxid_seen: self.last_zxid.0,
                credentials: self.options.credentials.iter().map(Into::into).collect(),
            }),
            requests: Vec::new(),
            heartbeat: None,
            acknowledged: self.requests.acknowledged(),
        }
    }

    /// Updates the state after a member has accepted the session, and schedules outstanding requests for
    /// resending.
    fn attached(&mut self, connection: &Connection) {
        let connected = &connection.connected;
        let resumed = self.session != NO_SESSION;
        self.session = SessionId(connected.session_id);
        self.password = connected.password.clone();
        let timeout = Duration::from_millis(connected.timeout_ms.max(1).into());
        self.heartbeats.restart(timeout, connection.connect_sent_at);
        self.publish_deadline();
        self.has_received = false;
        self.acknowledged_sent = self.requests.acknowledged();
        self.shared.set_credentials(&self.options.credentials);
        self.shared.session.store(connected.session_id, Ordering::Relaxed);
        self.shared.timeout_ms.store(connected.timeout_ms.into(), Ordering::Relaxed);
        self.shared.member.store(connected.member_id, Ordering::Relaxed);
        self.observe_zxid(Zxid(connected.zxid));
        if resumed {
            for entry in self.requests.rewind(WriteNumber(connected.last_applied_write)) {
                if let Purpose::Watch(key) = entry.purpose {
                    // If the old member registered this watch, the registration ended with that connection.
                    self.watches.forget(key);
                }
                let _ = entry.respond.send(Err(Error::Overtaken));
            }
            self.watches.reconnected();
        }
        tracing::debug!(session = %self.session, member = connected.member_id, resumed, "session attached to a member");
    }

    /// Converts a job into a wire request and queues it.
    fn accept(&mut self, job: Job) {
        let Job { kind, respond } = job;
        // After `close_after_denial`, the session has ended for its callers, although the task still runs.
        if let Some(error) = self.shared.ended.get().filter(|_| !matches!(kind, JobKind::Close)) {
            return drop(respond.send(Err(error.clone())));
        }
        let order = match &kind {
            JobKind::Read(_, _, order, _) => *order,
            // These requests need no protection from being overtaken. Writes are ordered by their write
            // numbers, and an auth request gives the same result whenever it is retried.
            JobKind::Write(_) | JobKind::Cleanup(..) | JobKind::Close | JobKind::Auth(..) => {
                ReadOrder::Relaxed
            }
        };
        let (request, purpose) = match kind {
            JobKind::Write(operation) => {
                (write_request(self.requests.next_write_number(), operation), Purpose::Call)
            }
            JobKind::Cleanup(operation, on_denial) => {
                (write_request(self.requests.next_write_number(), operation), Purpose::Cleanup(on_denial))
            }
            JobKind::Close => (self.close_request(), Purpose::Close),
            JobKind::Read(request, consistency, _, None) => {
                (read_request(XID_UNASSIGNED, request, consistency), Purpose::Call)
            }
            JobKind::Read(mut request, consistency, _, Some(sender)) => {
                let key = sender.key;
                let id = self.watches.expect(sender);
                use quorate_core::operations::request::ReadRequest::{AddWatch, Exists, Get, List};
                match &mut request {
                    Get { watch, .. } | Exists { watch, .. } | List { watch, .. } => *watch = Some(id),
                    AddWatch { id: own, .. } => *own = id,
                    _ => {}
                }
                (read_request(XID_UNASSIGNED, request, consistency), Purpose::Watch(key))
            }
            JobKind::Auth(credential) => {
                let earlier = self.renewal.without_owner(&self.options.credentials, &credential);
                self.queue_auth(earlier);
                (Ok(auth_request(&credential)), Purpose::Auth(credential))
            }
        };
        match request {
            Ok(request) if request.encoded_len() > REQUEST_BYTES_MAX => {
                let detail = format!(
                    "the request is too large: it has {} bytes, but the limit is {REQUEST_BYTES_MAX} bytes",
                    request.encoded_len()
                );
                let error = quorate_core::error::Error::new(ErrorKind::TooLarge, detail);
                drop(respond.send(Err(rejected(error))));
            }
            Ok(request) => self.requests.push(request, respond, purpose, order),
            Err(error) => drop(respond.send(Err(Error::BadArguments(error.to_string())))),
        }
    }

    fn close_request(&self) -> Result<v1::Request, quorate_proto::convert::WireError> {
        let close = Operation::CloseSession { session: self.session, reason: CloseReason::ByOwner };
        write_request(self.requests.next_write_number(), close)
    }

    /// Returns whether the application has dropped all client handles, and is not waiting for a `close` call
    /// to finish. The task then closes the session on a best-effort basis.
    fn is_abandoned(&self) -> bool {
        self.closing && !self.requests.is_close_awaited()
    }

    /// Queues a close request after all outstanding requests.
    fn queue_close(&mut self) {
        let request = self.close_request().expect("a session may close itself");
        self.requests.push(request, oneshot::channel().0, Purpose::Close, ReadOrder::Relaxed);
    }

    /// Closes the session because it may not delete one of its ephemeral nodes, which would otherwise block a
    /// lock for all clients. The session's other users see an expiry before their nodes are deleted.
    fn close_after_denial(&mut self) {
        // The application is closing the session already.
        if self.closing || self.requests.is_close_awaited() {
            return;
        }
        // An earlier denial has queued the close.
        if self.shared.ended.set(Error::SessionExpired).is_err() {
            return;
        }
        tracing::warn!(session = %self.session, "closing the session, because it may not delete its own ephemeral node");
        self.deadlines.send_replace(Instant::now().into_std());
        self.watches.fail(&Error::SessionExpired);
        self.state.publish(SessionState::Expired);
        self.queue_close();
    }

    fn postpone_cleanup(&mut self, rejected: Entry) {
        if self.rejected_cleanups.is_empty() {
            self.cleanups_due = Instant::now() + self.cleanup_backoff.next_delay();
        }
        self.rejected_cleanups.push(rejected);
    }

    /// Queues the rejected cleanups again. They need new write numbers, or they would get the same responses.
    fn retry_cleanups(&mut self) {
        for Entry { mut request, respond, purpose, .. } in self.rejected_cleanups.drain(..) {
            request.write_number = self.requests.next_write_number().0;
            self.requests.push(request, respond, purpose, ReadOrder::Relaxed);
        }
    }

    fn control(&mut self, control: Control) {
        match control {
            Control::Remove(key) => self.watches.remove(key),
            Control::Resume(key) => self.watches.resume(key),
            Control::Position(key, respond) => _ = respond.send(self.watches.since(key)),
            Control::IsCurrent(key, through, respond) => {
                _ = respond.send(self.watches.is_current(key, through))
            }
        }
    }

    fn has_something_to_send(&self) -> bool {
        self.heartbeats.has_unsent() || self.watches.has_requests() || self.requests.has_unsent()
    }

    fn next_frame(&mut self) -> v1::ClientFrame {
        let mut requests = self.watches.take_requests();
        let watches = &self.watches;
        requests.extend(self.requests.take_unsent(FRAME_BYTES_MAX, |purpose, request| {
            // Start each watch after its last delivered event, so that resending the request repeats no
            // event.
            if let (Purpose::Watch(key), Some(v1::request::Operation::AddWatch(add))) =
                (purpose, &mut request.operation)
            {
                add.since = watches.since(*key).map(Into::into);
            }
        }));
        let heartbeat = self.heartbeats.take_unsent();
        let acknowledged = self.requests.acknowledged();
        let has_changed = acknowledged != self.acknowledged_sent;
        self.acknowledged_sent = acknowledged;
        v1::ClientFrame {
            connect: None,
            requests,
            heartbeat,
            // Zero acknowledges nothing new, and takes no space in the frame.
            acknowledged: if has_changed { acknowledged } else { 0 },
            receipt: false,
        }
    }

    fn receive(&mut self, frame: v1::ServerFrame) -> Result<(), ConnectionEnd> {
        self.has_received = true;
        for message in frame.messages {
            match message.message {
                Some(Message::Reply(reply)) => self.reply(reply)?,
                Some(Message::Event(event)) => self.event(event),
                Some(Message::Heartbeat(response)) => self.handle_heartbeat_response(&response),
                None => tracing::debug!("ignoring a server message of an unknown type"),
            }
        }
        Ok(())
    }

    fn event(&mut self, event: v1::WatchEvent) {
        let watches = event.watch_ids.clone();
        match WatchEvent::try_from(event) {
            Ok(event) => {
                self.observe_zxid(event.body.position.zxid);
                self.watches.event(&event);
            }
            // Fail the affected watches, because skipping the event would lose it without notice.
            Err(error) => self.watches.fail_some(&watches, &Error::Protocol(error.to_string())),
        }
    }

    fn reply(&mut self, reply: v1::Reply) -> Result<(), ConnectionEnd> {
        let xid = reply.xid;
        let number = WriteNumber(reply.write_number);
        let (entry, zxid, outcome) = match SessionReply::try_from(reply) {
            Ok(SessionReply::Write { number, reply: WriteReply { zxid, result } }) => {
                (self.requests.complete_write(number), zxid, result.map(Outcome::Write))
            }
            Ok(SessionReply::Read { xid, reply: ReadReply { zxid, result } }) => {
                self.observe_zxid(zxid);
                if self.watches.handle_response(xid, zxid, result.as_ref().err()) {
                    return Ok(());
                }
                (self.requests.complete(xid), zxid, result.map(Outcome::Read))
            }
            Err(error) => {
                let entry = match number {
                    // Only writes are numbered.
                    WriteNumber(0) => self.requests.complete(xid),
                    number => self.requests.complete_write(number),
                };
                if let Some(entry) = entry {
                    let _ = entry.respond.send(Err(Error::Protocol(error.to_string())));
                }
                return Ok(());
            }
        };
        self.observe_zxid(zxid);
        // Ignore the duplicate response to a write that was sent twice.
        let Some(entry) = entry else { return Ok(()) };
        let closed = matches!(entry.purpose, Purpose::Close) && outcome.is_ok();
        match entry.purpose {
            Purpose::Call | Purpose::Close => {}
            Purpose::Cleanup(on_denial) => match &outcome {
                Err(error) if error.kind.is_retryable() => {
                    self.postpone_cleanup(entry);
                    return Ok(());
                }
                Err(error) if error.kind == ErrorKind::NoAuth && on_denial == OnDenial::CloseSession => {
                    self.close_after_denial()
                }
                _ => self.cleanup_backoff.reset(),
            },
            Purpose::Auth(credential) => {
                if let Ok(outcome) = &outcome {
                    let owner = match outcome {
                        Outcome::Read(ReadResult::Identities(identities)) => identities.first(),
                        _ => None,
                    };
                    self.renewal.adopt(&mut self.options.credentials, credential, owner);
                    self.shared.set_credentials(&self.options.credentials);
                }
            }
            Purpose::Watch(key) => match &outcome {
                Ok(_) => self.watches.mark_registered(key, zxid),
                // An `exists` request registers its watch even if the node is missing.
                Err(error) if error.kind == ErrorKind::NoNode && is_exists(&entry.request) => {
                    self.watches.mark_registered(key, zxid);
                }
                Err(_) => self.watches.forget(key),
            },
        }
        let response = match outcome {
            Ok(outcome) => Ok(Response { zxid, outcome }),
            Err(error) => Err(Error::Refused { error, zxid }),
        };
        let _ = entry.respond.send(response);
        if closed { Err(ConnectionEnd::Ended(Error::Closed)) } else { Ok(()) }
    }

    fn handle_heartbeat_response(&mut self, response: &v1::HeartbeatAnswer) {
        if let Some(sent) = self.heartbeats.acknowledge(response.sequence) {
            self.record_renewal(sent);
        }
        self.observe_zxid(Zxid(response.zxid));
        if let Some(position) = response.delivered_through {
            self.watches.delivered_through(position.into());
        }
    }

    fn record_renewal(&mut self, sent: Instant) {
        self.heartbeats.extend_deadline(sent);
        self.publish_deadline();
    }

    fn publish_deadline(&self) {
        // Once the handles have seen the session end, a late renewal must not revive their locks.
        if self.shared.ended.get().is_none() {
            self.deadlines.send_replace(self.heartbeats.deadline().into_std());
        }
    }

    fn observe_zxid(&mut self, zxid: Zxid) {
        if zxid > self.last_zxid {
            self.last_zxid = zxid;
            self.shared.last_zxid.store(zxid.0, Ordering::Relaxed);
        }
    }

    /// Ends the session: fails all outstanding requests and watches, and rejects new requests.
    fn end(mut self, error: Error) {
        tracing::info!(session = %self.session, %error, "session ended");
        let is_confirmed = self.is_expiry_confirmed || error == Error::Closed;
        let error = self.shared.ended.get_or_init(|| error).clone();
        // The cluster may still have the session and its locks, so `SessionOwner` ends it there later.
        if !is_confirmed {
            self.shared.unconfirmed.get_or_init(|| self.lease());
        }
        self.jobs.close();
        for entry in self.requests.drain() {
            let may_be_applied = entry.sent && is_write(&entry.request);
            let error = match (&entry.purpose, may_be_applied) {
                // The session is known to have ended, so report the pending close request as successful.
                (Purpose::Close, true) if is_confirmed => Error::Closed,
                (_, true) => Error::OutcomeUnknown,
                (_, false) => error.clone(),
            };
            let _ = entry.respond.send(Err(error));
        }
        for entry in self.rejected_cleanups {
            let _ = entry.respond.send(Err(error.clone()));
        }
        while let Ok(job) = self.jobs.try_recv() {
            let _ = job.respond.send(Err(error.clone()));
        }
        self.watches.fail(&error);
        let closed = error == Error::Closed;
        self.state.publish(if closed { SessionState::Closed } else { SessionState::Expired });
    }
}

fn auth_request(credential: &Credential) -> v1::Request {
    v1::Request { operation: Some(v1::request::Operation::Auth(credential.into())), ..Default::default() }
}

fn is_exists(request: &v1::Request) -> bool {
    matches!(request.operation, Some(v1::request::Operation::Exists(_)))
}

/// Returns whether a handshake error is permanent, so that trying another member is pointless.
fn ends_session(error: &Rejection) -> bool {
    use ErrorKind::{AuthFailed, BadArguments, SessionExpired, Unimplemented};
    matches!(error.kind, AuthFailed | BadArguments | SessionExpired | Unimplemented)
}
