//! Serves a client while full disks keep its session from being attached, which is a write.
//!
//! Reads and watches need no session, and renewing one needs only its password.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, Position, SessionId, WriteNumber};
use quorate_core::operations::reply::{Attachment, ReadReply};
use quorate_core::operations::request::Consistency;
use quorate_core::watches::WatcherId;
use quorate_runtime::tasks::TaskGuard;
use quorate_state::sessions::inbox::{InboxReceiver, Incoming, inbox};
use quorate_state::sessions::outbox::{Outbox, Outgoing, client_outbox};
use tokio::sync::watch;
use tokio::time::Instant;

use super::requests::BATCH_MAX;
use super::{Connect, Connection, ConnectionGuard};
use crate::Sessions;
use crate::read::check_paths;

/// How often a connection checks whether writes work again.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Sessions {
    pub(super) async fn connect_read_only(
        self: &Arc<Self>,
        connect: Connect,
        reason: Error,
    ) -> Result<Connection, Error> {
        // The client counts a successful connect as a heartbeat.
        let timeout_ms = match connect.resume {
            Some((session, password)) => self.keep_alive(session, password).await?,
            None => self.limits.session_timeout_ms(connect.timeout_ms),
        };
        let backlog = self.local.backlog().for_client(self.writes.authorizer.payer_of(&connect.identities));
        let (outbox, outbox_reader) =
            client_outbox(Some(&self.metrics.slow_clients_disconnected), backlog.clone());
        let watcher = self.local.add_watcher(outbox.clone(), connect.identities);
        // As in an attached session, the client then reconnects, and only the denied watch fails.
        self.local.report_denials(watcher, ErrorKind::Unavailable);
        let (inbox, requests) = inbox(backlog);
        let server = ReadOnlyLoop {
            sessions: self.clone(),
            session: connect.resume.map(|(session, _)| session),
            watcher,
            outbox: outbox.clone(),
        };
        // No session has this id or this epoch.
        let session = SessionId(0);
        let epoch = AttachEpoch(0);
        let _task = TaskGuard::spawn("read-only connection", server.run(requests));
        Ok(Connection {
            attachment: Attachment {
                session,
                password: [0; 16],
                timeout_ms,
                epoch,
                last_applied: WriteNumber(0),
            },
            zxid: self.local.progress_now().zxid,
            inbox,
            outbox: outbox_reader,
            confirmed_at: watch::channel(Instant::now()).1,
            closer: outbox,
            read_only: Some(reason),
            guard: ConnectionGuard { sessions: self.clone(), session, epoch, _task },
        })
    }
}

struct ReadOnlyLoop {
    sessions: Arc<Sessions>,
    /// The session that heartbeats renew.
    session: Option<SessionId>,
    watcher: WatcherId,
    outbox: Outbox,
}

impl ReadOnlyLoop {
    async fn run(self, requests: InboxReceiver) {
        let replica = &self.sessions.replica;
        let writable = async {
            while replica.write_rejection().is_some() {
                replica.ticker().next(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            served = self.serve(requests) => match served {
                Ok(()) => self.outbox.finish(),
                Err(error) => self.outbox.close(error),
            },
            () = writable => self.outbox.close(Error::new(ErrorKind::Unavailable, "writes work again; reconnect")),
        }
    }

    async fn serve(&self, mut requests: InboxReceiver) -> Result<(), Error> {
        let mut taken = Vec::new();
        while requests.recv_many(&mut taken, BATCH_MAX).await > 0 && !self.outbox.is_closed() {
            // One barrier satisfies every level of consistency.
            self.sessions.reads.wait_fresh(Consistency::Linearizable).await?;
            for queued in taken.drain(..) {
                while !self.outbox.has_capacity() {
                    self.outbox.taken().await;
                }
                self.respond(*queued.incoming).await?;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn respond(&self, incoming: Incoming) -> Result<(), Error> {
        let Sessions { local, reads, limits, .. } = &*self.sessions;
        match incoming {
            Incoming::Read { xid, request, .. } => match check_paths(limits, &request) {
                Ok(()) => {
                    let watcher = self.watcher;
                    reads
                        .run_read(&request, move |local, request| {
                            local.read_for_watcher(watcher, xid, request)
                        })
                        .await
                }
                Err(error) => self.reject(xid, error),
            },
            Incoming::Rejected { xid, error } => self.reject(xid, error),
            Incoming::Heartbeat { sequence } => {
                if let Some(session) = self.session {
                    self.sessions.renew(session).await?;
                }
                let zxid = local.progress_now().zxid;
                self.outbox.push(Outgoing::Heartbeat {
                    sequence,
                    zxid,
                    delivered_through: Position::after(zxid),
                });
            }
            Incoming::Write { .. } | Incoming::Identified { .. } | Incoming::Rearm { .. } => {
                return Err(Error::new(
                    ErrorKind::NotReadOnly,
                    "this stream serves only reads, watches and heartbeats",
                ));
            }
        }
        Ok(())
    }

    fn reject(&self, xid: u64, error: Error) {
        let zxid = self.sessions.local.progress_now().zxid;
        self.outbox.push(Outgoing::Read { xid, reply: ReadReply { zxid, result: Err(error) } });
    }
}

impl Drop for ReadOnlyLoop {
    fn drop(&mut self) {
        self.sessions.local.remove_watcher(self.watcher);
    }
}
