//! Opens, resumes and ends a client's sessions.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use quorate_core::error::ErrorKind;
use quorate_core::id::{WriteNumber, Zxid};
use quorate_proto::v1;
use tokio::time::Instant;

use super::{Current, Task};
use crate::credential::{Credential, RENEWAL_GRACE};
use crate::error::{Error, rejected};
use crate::session::heartbeats::Heartbeats;
use crate::session::members::{Event, Fault, Stream};
use crate::session::requests::{Entry, Purpose, is_write};
use crate::session::rule::PROBE_TIMEOUT;
use crate::session::succession::{Access, Holding, Session, end_in_cluster};
use crate::session::{Scope, SessionState, is_permanent};
use crate::sync::locked;

/// A session that has ended.
pub(super) struct Ended {
    pub(super) session: Arc<Session>,
    /// Whether requests that were meant for it continue in its successor.
    pub(super) passes_reads: bool,
    /// The same for writes. None may take effect after an earlier one has failed.
    pub(super) passes_writes: bool,
    /// Names the session if it may still exist in the cluster.
    unconfirmed: Option<v1::Lease>,
}

impl Task {
    pub(super) async fn on_event(&mut self, event: Event, now: Instant) {
        match event {
            Event::Attached(stream) => self.on_attached(stream, now),
            Event::AttachFailed(fault) => {
                self.members.on_ended(&fault, now);
                self.on_fault(fault, now).await;
            }
            Event::Probed(probe) => {
                let outcome = probe.outcome.clone();
                let has_session = self.current.lease.is_some();
                if self.members.on_probed(probe, has_session, now) && self.stream.take().is_some() {
                    tracing::info!(session = %self.current.session.id(), "leaving a member that does not respond");
                    self.current.publisher.publish(SessionState::Suspended);
                }
                match outcome {
                    Ok(Some((session, sent))) if has_session && session == self.current.session.id().0 => {
                        self.record_renewal(sent);
                    }
                    Err(fault) if self.stream.is_none() => self.on_fault(fault, now).await,
                    _ => {}
                }
            }
        }
    }

    pub(super) fn on_stream_ended(&mut self, fault: Fault, now: Instant) {
        tracing::info!(session = %self.current.session.id(), reason = %fault.error, "lost the connection to the member");
        self.current.publisher.publish(SessionState::Suspended);
        // The session may have ended for its users already.
        if fault.error.kind == ErrorKind::SessionExpired || self.next.is_some() {
            return self.end_session(
                Error::SessionExpired,
                fault.error.kind == ErrorKind::SessionExpired,
                now,
            );
        }
        self.stream = None;
        self.members.on_ended(&fault, now);
    }

    /// Handles an attach or a probe that has failed while the client has no stream.
    async fn on_fault(&mut self, fault: Fault, now: Instant) {
        tracing::debug!(session = %self.current.session.id(), error = %fault.error, "a member has not accepted the session");
        if self.current.lease.is_none() {
            return self.on_opening_failed(fault, now).await;
        }
        match fault.error.kind {
            ErrorKind::SessionExpired => self.end_session(Error::SessionExpired, true, now),
            ErrorKind::AuthFailed => {
                let error = rejected(fault.error);
                if self.shared.rejection.swap(Some(Arc::new(error.clone()))).is_none() {
                    tracing::warn!(session = %self.current.session.id(), %error, "cannot resume the session; retrying");
                }
                // A file may still get a valid credential. Any other credential only needs the time to try the other
                // members.
                let has_file = self.options.credentials.iter().any(Credential::is_renewable);
                let rejected_for = now - *self.rejected_since.get_or_insert(now);
                if !has_file && rejected_for >= RENEWAL_GRACE.min(self.current.session.timeout() / 5) {
                    return self.end_session(error, false, now);
                }
                self.options.credentials =
                    self.options.credentials.iter().map(Credential::reloaded).collect();
            }
            _ if is_permanent(&fault.error) => self.end_session(rejected(fault.error), false, now),
            _ => {}
        }
    }

    async fn on_opening_failed(&mut self, fault: Fault, now: Instant) {
        if fault.is_rejected() && !fault.is_certificate_denied {
            let renewal = Credential::renew(&mut self.options.credentials);
            if tokio::time::timeout(self.options.connect_timeout / 2, renewal).await == Ok(true) {
                return;
            }
        }
        if is_permanent(&fault.error) {
            let error = rejected(fault.error.clone());
            self.fail_requests(&error);
            self.watches.fail(&error);
            self.wanted_until = now;
        }
        // Only the first session is sure to have a caller that gets this error.
        let is_at_limit = fault.error.kind == ErrorKind::Overloaded && self.current.session.number > 0;
        if is_at_limit && !std::mem::replace(&mut self.current.has_logged_limit, true) {
            tracing::warn!(error = %fault.error, "cannot replace the expired session; retrying");
        }
        self.shared.failure.send_replace(Some(fault.error));
    }

    /// Gives up the requests that have waited too long for a session. Returns when to call this again, or `None` if
    /// nothing needs a session.
    pub(super) fn advance_opening(&mut self, now: Instant) -> Option<Instant> {
        let current = &mut self.current;
        current.waiting_since = (current.requests.len() > 0).then(|| current.waiting_since.unwrap_or(now));
        let requests_due = current.waiting_since.map(|since| since + self.options.connect_timeout);
        if requests_due.is_some_and(|due| due <= now) {
            self.fail_requests(&Error::SessionExpired);
        }
        let for_watches = (!self.watches.is_empty()).then(|| now + PROBE_TIMEOUT);
        [requests_due, Some(self.wanted_until), for_watches]
            .into_iter()
            .flatten()
            .filter(|due| *due > now)
            .min()
    }

    /// Fails the requests of a session that is not open.
    fn fail_requests(&mut self, error: &Error) {
        self.current.waiting_since = None;
        for entry in std::mem::take(&mut self.current.requests).drain() {
            self.fail(entry, error.clone());
        }
    }

    pub(super) fn fail(&mut self, entry: Entry, error: Error) {
        if let Purpose::Watch(key) = entry.purpose {
            self.watches.forget(key);
        }
        let _ = entry.respond.send(Err(error));
    }

    /// Builds the handshake frame that opens or resumes the session.
    pub(super) fn connect_frame(&self) -> v1::ClientFrame {
        let resume = self.current.lease.as_ref();
        let connect = v1::Connect {
            resume: resume.map(|lease| v1::ResumeSession {
                session_id: lease.session_id,
                password: lease.password.clone(),
            }),
            timeout_ms: u32::try_from(self.options.session_timeout.as_millis()).unwrap_or(u32::MAX),
            // A cluster that was set up again would never reach the zxids of an earlier session.
            last_zxid_seen: resume.map_or(0, |_| self.current.session.last_zxid.load(Relaxed)),
            credentials: self.options.credentials.iter().map(Into::into).collect(),
            label: self.options.label.clone().unwrap_or_default(),
            own_failover: true,
            ..Default::default()
        };
        v1::ClientFrame {
            connect: Some(connect),
            acknowledged: self.current.requests.acknowledged(),
            ..Default::default()
        }
    }

    pub(super) fn set_timers(&mut self, session_timeout: Duration) {
        let interval = self.current.heartbeats.interval;
        self.members.rule.set_ttl(session_timeout, interval, self.options.keep_alive_timeout * 4 / 7);
    }

    /// Updates the state after a member has accepted the session, and schedules what must be sent again.
    fn on_attached(&mut self, stream: Box<Stream>, now: Instant) {
        let v1::Connected { session_id, member_id, timeout_ms, zxid, last_applied_write, .. } =
            stream.connected;
        let timeout = Duration::from_millis(timeout_ms.max(1).into());
        let renewed_until = self.current.lease.as_ref().map(|_| self.current.heartbeats.deadline);
        let lease =
            v1::Lease { session_id, password: stream.connected.password.clone(), ..Default::default() };
        let current = &mut self.current;
        current.lease = Some(lease);
        current.heartbeats =
            Heartbeats::new(timeout, self.options.heartbeat_interval, stream.connect_sent_at);
        current.acknowledged_sent = current.requests.acknowledged();
        current.waiting_since = None;
        current.claims.reconnected();
        let session = current.session.clone();
        session.id.store(session_id, Relaxed);
        session.timeout_ms.store(timeout_ms.into(), Relaxed);
        session.member.store(member_id, Relaxed);
        match renewed_until {
            // A probe may have renewed the session after the `Connect` was sent.
            Some(deadline) => {
                current.heartbeats.deadline = current.heartbeats.deadline.max(deadline);
                self.observe_zxid(Zxid(zxid));
            }
            None => {
                session.last_zxid.store(zxid, Relaxed);
                self.watches.start_session(Zxid(zxid));
                self.release_previous();
            }
        }
        for entry in self.current.requests.rewind(WriteNumber(last_applied_write)) {
            self.fail(entry, Error::Overtaken);
        }
        self.watches.reconnected();
        self.set_timers(timeout);
        self.members.rule.on_acknowledged(now);
        self.rejected_since = None;
        self.shared.rejection.store(None);
        *locked(&self.shared.credentials) = self.options.credentials.clone();
        self.record_renewal(stream.connect_sent_at);
        self.stream = Some(stream);
        session.is_open.store(true, SeqCst);
        self.current.publisher.publish(SessionState::Connected);
        tracing::debug!(session = %session.id(), member = member_id, "session attached to a member");
    }

    fn release_previous(&mut self) {
        while self.releases.try_join_next().is_some() {}
        if let Some(previous) = &mut self.previous
            && let Some(lease) = previous.unconfirmed.take()
        {
            let has_registered = !self.shared.own_instances.is_empty();
            let failover = self.shared.failover.clone();
            self.releases.spawn(end_in_cluster(previous.session.clone(), lease, failover, has_registered));
        }
    }

    pub(super) fn record_renewal(&mut self, sent: Instant) {
        self.current.heartbeats.extend_deadline(sent);
        // Once the handles have seen the session end, a late renewal must not revive their locks.
        if self.current.session.ended.get().is_none() {
            self.current.publisher.deadline.send_replace(self.current.heartbeats.deadline.into_std());
        }
    }

    /// Closes the session because it may not delete one of its ephemeral nodes, which would otherwise block a
    /// lock for all clients. The session's other users see an expiry before their nodes are deleted.
    pub(super) fn close_after_denial(&mut self, now: Instant) {
        let session = &self.current.session;
        // The session is being closed already.
        if self.close_due.is_some() || session.closing.get().is_some() || session.ended.get().is_some() {
            return;
        }
        tracing::warn!(session = %session.id(), "closing the session, because it may not delete its own ephemeral node");
        self.current.publisher.deadline.send_replace(now.into_std());
        self.announce_end(Error::SessionExpired);
        self.queue_close();
    }

    /// Ends the session for its users, and with it the watches that do not continue in the next.
    fn announce_end(&mut self, error: Error) {
        let session = self.current.session.clone();
        if !self.current.plain_nodes.is_empty() {
            // This affects every client that an earlier hold has affected, so that one is no longer needed.
            self.plain_nodes_lost = Some(session.hold(Holding::PlainNode));
        }
        self.next = self.shared.sessions.end(error.clone());
        let passes_reads =
            self.next.is_some() && error == Error::SessionExpired && !session.retains(Access::Read);
        self.watches.end_session(&error, passes_reads);
        self.current.publisher.publish(if error == Error::Closed {
            SessionState::Closed
        } else {
            SessionState::Expired
        });
        self.previous = Some(Ended { session, passes_reads, passes_writes: passes_reads, unconfirmed: None });
    }

    /// Ends the session, and passes on to the next one the requests that may continue. `is_confirmed` says whether the
    /// cluster has ended the session too.
    pub(super) fn end_session(&mut self, error: Error, is_confirmed: bool, now: Instant) {
        tracing::info!(session = %self.current.session.id(), %error, "session ended");
        if self.current.session.ended.get().is_none() {
            self.announce_end(error.clone());
        }
        let error = self.current.session.ended.get().cloned().unwrap_or(error);
        if self.stream.take().is_some() && is_confirmed {
            self.members.rule.on_acknowledged(now);
        } else {
            self.members.leave(now);
        }
        self.shared.failure.send_replace(None);
        self.wanted_until = now;
        let mut requests = std::mem::take(&mut self.current.requests);
        let cleanups = std::mem::take(&mut self.current.rejected_cleanups);
        let Some(mut previous) = self.previous.take() else { return };
        previous.unconfirmed = self.current.lease.take().filter(|_| !is_confirmed);
        match self.next.take() {
            Some((session, publisher)) => self.current = Current::new(session, publisher, &self.options),
            None => self.has_finished = true,
        }
        for entry in requests.drain().chain(cleanups) {
            let is_write = is_write(&entry.request);
            let may_be_applied = is_write && entry.sent;
            let passes = if is_write { previous.passes_writes && !entry.sent } else { previous.passes_reads };
            if passes && entry.scope == Scope::Client && entry.next_write.is_none() {
                self.requeue(entry);
                continue;
            }
            previous.passes_writes &= !is_write;
            let error = match entry.purpose {
                // The session is known to have ended, so report the pending close request as successful.
                Purpose::Close if may_be_applied && is_confirmed => Error::Closed,
                _ if may_be_applied => Error::OutcomeUnknown,
                _ => error.clone(),
            };
            self.fail(entry, error);
        }
        self.previous = Some(previous);
        if self.has_finished {
            self.jobs.close();
            while let Ok(job) = self.jobs.try_recv() {
                let _ = job.respond.send(Err(error.clone()));
            }
        }
    }
}
