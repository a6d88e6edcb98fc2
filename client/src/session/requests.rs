//! A session's outstanding requests in call order, kept for resending after a reconnect.
//!
//! Invariants:
//! - a request's id (xid) is its position among all requests of the session, so it serves as an index into
//!   the queue;
//! - writes are also numbered 1, 2, 3, … in call order. A resent write keeps its number, so that the cluster
//!   can detect duplicates;
//! - `Requests::acknowledged` is the highest write number up to which all responses have arrived;
//! - a read with [`ReadOrder::Strict`] is not resent once a later write has been applied, because it would
//!   see that write.

use std::collections::VecDeque;

use prost::Message;
use quorate_core::id::WriteNumber;
use quorate_proto::v1;

use super::{OnDenial, ReadOrder, Responder, Scope};
use crate::credential::Credential;

/// A request that has no response yet.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) request: v1::Request,
    pub(crate) respond: Responder,
    pub(crate) purpose: Purpose,
    pub(crate) scope: Scope,
    /// Whether the request was sent at least once. A write that was sent may have been applied.
    pub(crate) sent: bool,
    /// For a read that must not see later writes, the sequence number of the session's next write at the time
    /// when the read was queued. Once that write has been applied, the read must not be resent. `None` for
    /// all other requests.
    pub(super) next_write: Option<WriteNumber>,
}

/// The effect that a response has on the session, besides being returned to the caller.
#[derive(Debug)]
pub(crate) enum Purpose {
    /// The response does not change the session's state.
    Call,
    /// The response confirms that a watch is registered, starting at the response's zxid. The field is the
    /// watch's client-side id.
    Watch(u64),
    /// The response confirms this credential, which is then sent on every later connection.
    Auth(Credential),
    /// The response says whether a recipe's node is gone.
    Cleanup(OnDenial),
    /// The response confirms that the session is closed.
    Close,
}

/// The queue of a session's outstanding requests.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// The requests in xid order. `None` marks a completed request, and the front entry is never `None`.
    entries: VecDeque<Option<Entry>>,
    /// The xid of the front entry.
    front: u64,
    /// The xid of the next entry to send.
    next: u64,
    /// The request ids (xids) of the writes in call order, starting at the oldest write that has no response
    /// yet. `None` marks a later write whose response has arrived.
    writes: VecDeque<Option<u64>>,
    acknowledged: u64,
    /// The sequence number of the session's last applied write, as the server reported it at the last
    /// reconnect. The client does not resend writes up to this number, because the server resends their
    /// responses on its own.
    applied: u64,
}

impl Requests {
    /// Returns whether a caller is waiting for the response to a close request.
    pub(crate) fn is_close_awaited(&self) -> bool {
        let is_awaited =
            |entry: &Entry| matches!(entry.purpose, Purpose::Close) && !entry.respond.is_closed();
        self.entries.iter().flatten().any(is_awaited)
    }

    /// Returns the queue length, including completed requests that follow an outstanding one.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    pub(crate) fn has_unsent(&self) -> bool {
        self.next < self.front + self.entries.len() as u64
    }

    /// Returns the number that the next write must use.
    pub(crate) fn next_write_number(&self) -> WriteNumber {
        WriteNumber(self.acknowledged + self.writes.len() as u64 + 1)
    }

    /// Queues a request. A write must carry [`Requests::next_write_number`]. `order` applies only to reads,
    /// because writes are ordered by their numbers.
    pub(crate) fn push(
        &mut self,
        mut request: v1::Request,
        respond: Responder,
        purpose: Purpose,
        order: ReadOrder,
        scope: Scope,
    ) {
        let xid = self.front + self.entries.len() as u64;
        request.xid = xid;
        let mut next_write = None;
        if is_write(&request) {
            debug_assert_eq!(request.write_number, self.next_write_number().0);
            self.writes.push_back(Some(xid));
        } else if order == ReadOrder::Strict {
            next_write = Some(self.next_write_number());
        }
        self.entries.push_back(Some(Entry { request, respond, purpose, scope, sent: false, next_write }));
    }

    /// Returns the next batch of requests to send: at most `bytes_max` bytes, or a single larger request.
    /// `adjust` may modify each request before it is sent.
    pub(crate) fn take_unsent(
        &mut self,
        bytes_max: usize,
        mut adjust: impl FnMut(&Purpose, &mut v1::Request),
    ) -> Vec<v1::Request> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while self.has_unsent() && bytes < bytes_max {
            let index = usize::try_from(self.next - self.front).expect("a queue index fits in usize");
            if let Some(entry) = &mut self.entries[index] {
                // The member resends the response to an applied write on its own.
                if !is_write(&entry.request) || entry.request.write_number > self.applied {
                    let size = entry.request.encoded_len();
                    if !taken.is_empty() && bytes + size > bytes_max {
                        break;
                    }
                    bytes += size;
                    entry.sent = true;
                    let mut request = entry.request.clone();
                    adjust(&entry.purpose, &mut request);
                    taken.push(request);
                }
            }
            self.next += 1;
        }
        taken
    }

    /// Prepares the outstanding requests for resending on a new connection. `applied` is the number of the
    /// last write that the cluster has applied. Writes up to it are not resent, because the server resends
    /// their responses. Later writes are safe to resend, because the copies sent on earlier connections can
    /// no longer be applied.
    ///
    /// Removes and returns the reads that cannot be resent, because they must not see a later write that has
    /// been applied.
    #[must_use = "the callers of these reads are waiting for a response"]
    pub(crate) fn rewind(&mut self, applied: WriteNumber) -> Vec<Entry> {
        self.applied = applied.0;
        let is_overtaken = |entry: &mut Entry| entry.next_write.is_some_and(|write| write <= applied);
        let overtaken = self.entries.iter_mut().filter_map(|entry| entry.take_if(is_overtaken)).collect();
        self.pop_completed();
        self.next = self.front;
        overtaken
    }

    /// Removes and returns the write with this number. Returns `None` for a duplicate response.
    pub(crate) fn complete_write(&mut self, number: WriteNumber) -> Option<Entry> {
        let index = usize::try_from(number.0.checked_sub(self.acknowledged + 1)?).ok()?;
        let xid = self.writes.get_mut(index)?.take()?;
        while let Some(None) = self.writes.front() {
            self.writes.pop_front();
            self.acknowledged += 1;
        }
        self.complete(xid)
    }

    /// Removes and returns the request with this xid. Returns `None` for a duplicate response.
    pub(crate) fn complete(&mut self, xid: u64) -> Option<Entry> {
        let index = usize::try_from(xid.checked_sub(self.front)?).ok()?;
        let entry = self.entries.get_mut(index)?.take()?;
        self.pop_completed();
        self.next = self.next.max(self.front);
        Some(entry)
    }

    fn pop_completed(&mut self) {
        while let Some(None) = self.entries.front() {
            self.entries.pop_front();
            self.front += 1;
        }
    }

    /// Removes and returns all outstanding requests.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Entry> + '_ {
        self.entries.drain(..).flatten()
    }
}

/// Returns whether `request` is a write. Write numbers start at 1, and other requests have none.
pub(super) fn is_write(request: &v1::Request) -> bool {
    request.write_number != 0
}

#[cfg(test)]
mod tests {
    use quorate_core::operations::command::Operation;
    use quorate_core::operations::request::{Consistency, ReadRequest};
    use quorate_proto::convert::{read_request, write_request};
    use tokio::sync::oneshot;

    use super::*;

    fn write(requests: &mut Requests) -> u64 {
        let number = requests.next_write_number();
        let request = write_request(number, Operation::Delete { path: "/".into(), version: -1 });
        requests.push(
            request.expect("a session may send this write"),
            oneshot::channel().0,
            Purpose::Call,
            ReadOrder::Strict,
            Scope::Session,
        );
        number.0
    }

    fn read_at(requests: &mut Requests, order: ReadOrder) {
        let request = read_request(0, ReadRequest::WhoAmI, Consistency::Session);
        requests.push(
            request.expect("only multi reads can fail to encode"),
            oneshot::channel().0,
            Purpose::Call,
            order,
            Scope::Session,
        );
    }

    fn read(requests: &mut Requests) {
        read_at(requests, ReadOrder::Relaxed);
    }

    /// Simulates a reconnect, and returns the xids of the reads that were overtaken by a write.
    fn overtaken(requests: &mut Requests, applied: u64) -> Vec<u64> {
        requests.rewind(WriteNumber(applied)).iter().map(|entry| entry.request.xid).collect()
    }

    /// Takes the unsent requests, and returns each read as its xid and each write as its negated number.
    fn sent(requests: &mut Requests) -> Vec<i64> {
        let name = |request: &v1::Request| match request.write_number {
            0 => request.xid as i64,
            number => -(number as i64),
        };
        requests.take_unsent(usize::MAX, |_, _| {}).iter().map(name).collect()
    }

    #[test]
    fn requests_are_sent_once_in_call_order() {
        let mut requests = Requests::default();
        write(&mut requests);
        read(&mut requests);
        write(&mut requests);
        assert_eq!(sent(&mut requests), [-1, 1, -2]);
        assert!(!requests.has_unsent());
        read(&mut requests);
        assert_eq!(sent(&mut requests), [3]);
    }

    #[test]
    fn acknowledged_is_the_end_of_the_completed_prefix() {
        let mut requests = Requests::default();
        for _ in 0..4 {
            write(&mut requests);
        }
        assert!(requests.complete_write(WriteNumber(2)).is_some());
        assert_eq!(requests.acknowledged(), 0);
        assert!(requests.complete_write(WriteNumber(1)).is_some());
        assert_eq!(requests.acknowledged(), 2);
        assert!(requests.complete_write(WriteNumber(2)).is_none(), "a duplicate response is ignored");
        assert!(
            requests.complete_write(WriteNumber(5)).is_none(),
            "a response to an unknown write is ignored"
        );
        assert_eq!(write(&mut requests), 5);
        assert_eq!(requests.len(), 3);
    }

    #[test]
    fn a_reconnect_resends_only_outstanding_unapplied_requests() {
        let mut requests = Requests::default();
        write(&mut requests); // write 1: completed
        read(&mut requests); // read with xid 1: its response is lost
        write(&mut requests); // write 2: applied, but its response is lost
        write(&mut requests); // write 3: lost before it is applied
        sent(&mut requests);
        requests.complete_write(WriteNumber(1)).expect("write 1 is outstanding");
        write(&mut requests); // write 4: not sent yet
        assert!(overtaken(&mut requests, 2).is_empty(), "this read may see later writes");
        assert_eq!(sent(&mut requests), [1, -3, -4]);
        assert!(requests.complete_write(WriteNumber(2)).is_some(), "the member resends this response");
        assert!(requests.complete(1).is_some());
        assert_eq!(requests.drain().count(), 2);
    }

    #[test]
    fn a_strict_read_is_not_retried_after_a_later_write_applied() {
        let mut requests = Requests::default();
        read_at(&mut requests, ReadOrder::Strict); // xid 0
        write(&mut requests); // write 1: applied
        read_at(&mut requests, ReadOrder::Strict); // xid 2: after write 1
        write(&mut requests); // write 2: lost before it is applied
        read_at(&mut requests, ReadOrder::Strict); // xid 4
        sent(&mut requests);
        assert_eq!(overtaken(&mut requests, 1), [0]);
        assert_eq!(sent(&mut requests), [2, -2, 4]);
        assert!(requests.complete(0).is_none(), "the overtaken read was removed");

        // The connection fails again, and this time write 2 has been applied.
        assert_eq!(overtaken(&mut requests, 2), [2]);
        assert_eq!(sent(&mut requests), [4]);
        write(&mut requests); // write 3: not sent yet
        assert!(overtaken(&mut requests, 2).is_empty());
        assert_eq!(sent(&mut requests), [4, -3]);
    }

    #[test]
    fn a_completed_later_write_also_overtakes_a_read() {
        let mut requests = Requests::default();
        read_at(&mut requests, ReadOrder::Strict);
        read(&mut requests);
        write(&mut requests);
        sent(&mut requests);
        requests.complete_write(WriteNumber(1)).expect("write 1 is outstanding");
        assert_eq!(overtaken(&mut requests, 1), [0]);
        assert_eq!(sent(&mut requests), [1]);
    }

    #[test]
    fn a_batch_is_bounded_but_a_large_request_is_sent_alone() {
        let mut requests = Requests::default();
        let data = bytes::Bytes::from(vec![0; 1000]);
        for _ in 0..5 {
            let number = requests.next_write_number();
            let set = Operation::SetData { path: "/".into(), data: Some(data.clone()), version: -1 };
            let request = write_request(number, set).expect("a session may send this write");
            requests.push(request, oneshot::channel().0, Purpose::Call, ReadOrder::Strict, Scope::Session);
        }
        assert_eq!(requests.take_unsent(2500, |_, _| {}).len(), 2);
        assert_eq!(requests.take_unsent(10, |_, _| {}).len(), 1);
        assert_eq!(requests.take_unsent(usize::MAX, |_, _| {}).len(), 2);
    }
}
