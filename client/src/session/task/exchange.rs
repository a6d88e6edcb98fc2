//! Turns callers' jobs into the frames that a session sends, and the frames that it receives into responses.

use std::sync::atomic::Ordering::Relaxed;

use prost::Message as _;
use quorate_core::error::ErrorKind;
use quorate_core::id::{WriteNumber, Zxid};
use quorate_core::operations::command::{CloseReason, Operation};
use quorate_core::operations::reply::{ReadReply, ReadResult, WriteReply};
use quorate_core::watches::change::WatchEvent;
use quorate_proto::convert::{SessionReply, read_request, write_request};
use quorate_proto::v1;
use quorate_proto::v1::server_message::Message;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Task;
use crate::credential::Credential;
use crate::error::{Error, rejected};
use crate::session::requests::{Entry, Purpose, is_write};
use crate::session::{Control, Job, JobKind, OnDenial, Outcome, ReadOrder, Response, Scope};
use crate::sync::locked;

/// The maximum size of the requests batched into one frame. A single larger request is sent alone.
const FRAME_BYTES_MAX: usize = 256 << 10;
/// The maximum size of one request, leaving headroom for the rest of its frame. A member closes the
/// connection on an oversized frame.
const REQUEST_BYTES_MAX: usize = 64 << 20;
/// The xid of a request until it is queued.
const XID_UNASSIGNED: u64 = 0;

impl Task {
    /// Converts a job into a wire request and queues it.
    pub(super) fn accept(&mut self, job: Job, now: Instant) {
        let Job { kind, respond, session, scope } = job;
        if matches!(kind, JobKind::Close) && self.current.lease.is_none() {
            self.end_session(Error::Closed, true, now);
            return drop(respond.send(Err(Error::SessionExpired)));
        }
        if let Some(error) = self.rejection_of(&kind, session, scope) {
            return drop(respond.send(Err(error)));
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
                (write_request(self.current.requests.next_write_number(), operation), Purpose::Call)
            }
            JobKind::Cleanup(operation, on_denial) => (
                write_request(self.current.requests.next_write_number(), operation),
                Purpose::Cleanup(on_denial),
            ),
            JobKind::Close => (self.close_request(), Purpose::Close),
            JobKind::Read(request, consistency, _, None) => {
                (read_request(XID_UNASSIGNED, request, consistency), Purpose::Call)
            }
            JobKind::Read(mut request, consistency, _, Some(sender)) => {
                let key = sender.key;
                let id = self.watches.expect(sender, scope == Scope::Client);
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
            Ok(request) => self.current.requests.push(request, respond, purpose, order, scope),
            Err(error) => drop(respond.send(Err(Error::BadArguments(error.to_string())))),
        }
    }

    /// Returns why a job fails, if the session for which it was meant has ended.
    fn rejection_of(&mut self, kind: &JobKind, session: u64, scope: Scope) -> Option<Error> {
        let is_current = session == self.current.session.number || matches!(kind, JobKind::Close);
        if is_current {
            return self.current.session.ended.get().filter(|_| !matches!(kind, JobKind::Close)).cloned();
        }
        let previous = self.previous.as_mut()?;
        let is_write = matches!(kind, JobKind::Write(_));
        let passes = if is_write { previous.passes_writes } else { previous.passes_reads };
        if passes && scope == Scope::Client && session == previous.session.number {
            return None;
        }
        previous.passes_writes &= !is_write;
        previous.session.ended.get().cloned()
    }

    /// Queues a request again. A write gets a new number, or it would get the same response.
    pub(super) fn requeue(&mut self, entry: Entry) {
        let Entry { mut request, respond, purpose, scope, .. } = entry;
        if is_write(&request) {
            request.write_number = self.current.requests.next_write_number().0;
        }
        self.current.requests.push(request, respond, purpose, ReadOrder::Relaxed, scope);
    }

    /// Queues `auth` requests for which no caller waits.
    pub(super) fn queue_auth(&mut self, credentials: Vec<Credential>) {
        for credential in credentials {
            let request = auth_request(&credential);
            self.current.requests.push(
                request,
                oneshot::channel().0,
                Purpose::Auth(credential),
                ReadOrder::Relaxed,
                Scope::Session,
            );
        }
    }

    fn close_request(&self) -> Result<v1::Request, quorate_proto::convert::WireError> {
        let close =
            Operation::CloseSession { session: self.current.session.id(), reason: CloseReason::ByOwner };
        write_request(self.current.requests.next_write_number(), close)
    }

    /// Queues a close request after all outstanding requests.
    pub(super) fn queue_close(&mut self) {
        let request = self.close_request().expect("a session may close itself");
        self.current.requests.push(
            request,
            oneshot::channel().0,
            Purpose::Close,
            ReadOrder::Relaxed,
            Scope::Session,
        );
    }

    fn postpone_cleanup(&mut self, rejected: Entry, now: Instant) {
        let current = &mut self.current;
        current.cleanups_due.get_or_insert_with(|| now + current.cleanup_backoff.next_delay());
        current.rejected_cleanups.push(Entry { sent: false, ..rejected });
    }

    pub(super) fn retry_cleanups(&mut self) {
        for entry in std::mem::take(&mut self.current.rejected_cleanups) {
            self.requeue(entry);
        }
    }

    pub(super) fn control(&mut self, control: Control, now: Instant) {
        match control {
            Control::Open => self.wanted_until = now + self.options.connect_timeout,
            Control::Claim { key, session, queue, notices } if session == self.current.session.number => {
                self.current.claims.add(key, queue, notices);
            }
            // Dropping its sender reports that the session has ended.
            Control::Claim { .. } => {}
            Control::Release(key) => self.current.claims.release(key),
            Control::Remove(key) => self.watches.remove(key),
            Control::Resume(key) => self.watches.resume(key),
            Control::Position(key, respond) => _ = respond.send(self.watches.since(key)),
            Control::IsCurrent(key, through, respond) => {
                _ = respond.send(self.watches.is_current(key, through))
            }
        }
    }

    /// Sends what is waiting. Returns false if some of it must wait for room in the stream.
    pub(super) fn send(&mut self, now: Instant) -> bool {
        while self.current.heartbeats.has_unsent
            || self.watches.has_requests()
            || self.current.requests.has_unsent()
            || self.current.claims.has_unsent()
        {
            if self.stream.as_ref().is_none_or(|stream| stream.outbound.capacity() == 0) {
                return false;
            }
            let frame = self.next_frame(now);
            // If the stream has closed, its inbound half reports why.
            if let Some(stream) = &self.stream {
                drop(stream.outbound.try_send(frame));
            }
        }
        true
    }

    fn next_frame(&mut self, now: Instant) -> v1::ClientFrame {
        let mut requests = self.watches.take_requests();
        requests.extend(self.current.claims.take_unsent());
        let watches = &self.watches;
        requests.extend(self.current.requests.take_unsent(FRAME_BYTES_MAX, |purpose, request| {
            // Start each watch after its last delivered event, so that resending the request repeats no
            // event.
            if let (Purpose::Watch(key), Some(v1::request::Operation::AddWatch(add))) =
                (purpose, &mut request.operation)
            {
                add.since = watches.since(*key).map(Into::into);
            }
        }));
        let heartbeat = self.current.heartbeats.take_unsent(now);
        let acknowledged = self.current.requests.acknowledged();
        let has_changed = acknowledged != self.current.acknowledged_sent;
        self.current.acknowledged_sent = acknowledged;
        v1::ClientFrame {
            connect: None,
            requests,
            heartbeat,
            // Zero acknowledges nothing new, and takes no space in the frame.
            acknowledged: if has_changed { acknowledged } else { 0 },
            receipt: false,
        }
    }

    pub(super) fn receive(&mut self, frame: v1::ServerFrame, now: Instant) {
        let mut has_progressed = frame.receiving;
        for message in frame.messages {
            // The session has ended with an earlier message.
            if self.stream.is_none() {
                return;
            }
            match message.message {
                Some(Message::Reply(reply)) if self.current.claims.handle_reply(&reply) => {}
                Some(Message::Reply(reply)) => {
                    has_progressed = true;
                    self.reply(reply, now);
                }
                Some(Message::Event(event)) => self.event(event),
                Some(Message::Heartbeat(response)) => self.handle_heartbeat_response(&response, now),
                None => tracing::debug!("ignoring a server message of an unknown type"),
            }
        }
        frame.notices.into_iter().for_each(|notice| self.current.claims.notice(notice));
        if has_progressed {
            self.members.rule.on_progress(now);
            self.current.waiting_since = None;
        }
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

    fn reply(&mut self, reply: v1::Reply, now: Instant) {
        let xid = reply.xid;
        let number = WriteNumber(reply.write_number);
        let (entry, zxid, outcome) = match SessionReply::try_from(reply) {
            Ok(SessionReply::Write { number, reply: WriteReply { zxid, result } }) => {
                (self.current.requests.complete_write(number), zxid, result.map(Outcome::Write))
            }
            Ok(SessionReply::Read { xid, reply: ReadReply { zxid, result } }) => {
                self.observe_zxid(zxid);
                if self.watches.handle_response(xid, zxid, result.as_ref().err()) {
                    return;
                }
                (self.current.requests.complete(xid), zxid, result.map(Outcome::Read))
            }
            Err(error) => {
                let entry = match number {
                    // Only writes are numbered.
                    WriteNumber(0) => self.current.requests.complete(xid),
                    number => self.current.requests.complete_write(number),
                };
                if let Some(entry) = entry {
                    let _ = entry.respond.send(Err(Error::Protocol(error.to_string())));
                }
                return;
            }
        };
        self.observe_zxid(zxid);
        // Ignore the duplicate response to a write that was sent twice.
        let Some(entry) = entry else { return };
        let closed = matches!(entry.purpose, Purpose::Close) && outcome.is_ok();
        match entry.purpose {
            Purpose::Call | Purpose::Close => {
                if let (Ok(Outcome::Write(result)), false) = (&outcome, entry.scope == Scope::Session) {
                    self.current.plain_nodes.record(&entry.request, result);
                }
            }
            Purpose::Cleanup(on_denial) => match &outcome {
                Err(error) if error.kind.is_retryable() => {
                    self.postpone_cleanup(entry, now);
                    return;
                }
                Err(error) if error.kind == ErrorKind::NoAuth && on_denial == OnDenial::CloseSession => {
                    self.close_after_denial(now)
                }
                _ => self.current.cleanup_backoff.reset(),
            },
            Purpose::Auth(credential) => {
                if let Ok(outcome) = &outcome {
                    let owner = match outcome {
                        Outcome::Read(ReadResult::Identities(identities)) => identities.first(),
                        _ => None,
                    };
                    self.renewal.adopt(&mut self.options.credentials, credential, owner);
                    *locked(&self.shared.credentials) = self.options.credentials.clone();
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
        if closed {
            self.end_session(Error::Closed, true, now);
        }
    }

    fn handle_heartbeat_response(&mut self, response: &v1::HeartbeatAnswer, now: Instant) {
        if let Some(sent) = self.current.heartbeats.acknowledge(response.sequence) {
            self.record_renewal(sent);
            self.members.rule.on_acknowledged(now);
            if self.current.heartbeats.is_any_in_flight() {
                self.members.rule.on_sent(now);
            }
        }
        self.observe_zxid(Zxid(response.zxid));
        if let Some(position) = response.delivered_through {
            self.watches.delivered_through(position.into());
        }
    }

    pub(super) fn observe_zxid(&mut self, zxid: Zxid) {
        let last = &self.current.session.last_zxid;
        if zxid.0 > last.load(Relaxed) {
            last.store(zxid.0, Relaxed);
        }
    }
}

fn auth_request(credential: &Credential) -> v1::Request {
    v1::Request { operation: Some(v1::request::Operation::Auth(credential.into())), ..Default::default() }
}

fn is_exists(request: &v1::Request) -> bool {
    matches!(request.operation, Some(v1::request::Operation::Exists(_)))
}
