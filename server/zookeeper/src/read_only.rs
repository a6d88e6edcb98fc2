//! ZooKeeper's read-only mode. A client that opts in is still served while this member cannot reach a quorum:
//! reads return this member's last known state, and writes are rejected.
//!
//! Watches are not registered. The connection closes once this member has caught up again, and the client
//! registers its watches on its next connection.
//!
//! A session opened in this mode is not replicated, and ends with its connection. A client may also resume an
//! existing replicated session that this member knows. The read-only connection then does not take ownership
//! of that session, and does not close it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::{Consistency, ReadRequest};
use quorate_core::state::Caller;
use quorate_proto::zookeeper::jute::Reader as Jute;
use quorate_proto::zookeeper::records::{ConnectRequest, ConnectResponse, XID_PING, opcode};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::ZooKeeperFrontend;
use super::connection::{BUFFER_BYTES_MAX, CLOSE_TIMEOUT, Frames, SocketWriter};
use super::replies::{put_empty, put_read};
use super::requests::{self, DecodedRequest, ResponseType};

/// How long to wait for this member to reach the client's last seen zxid.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// The start of the id range for read-only sessions. A normal, replicated session can have an id this high
/// only if it was imported from ZooKeeper.
const FIRST_SESSION: u64 = 0x7f00_0000_0000_0000;

static LAST_SESSION: AtomicU64 = AtomicU64::new(FIRST_SESSION);

/// Serves reads until the client disconnects or this member can reach a quorum again.
pub(super) async fn serve(
    frontend: ZooKeeperFrontend,
    mut frames: Frames,
    mut writer: SocketWriter,
    connect_request: ConnectRequest,
    identities: Vec<Identity>,
) {
    let seen = Zxid(connect_request.last_zxid_seen.max(0).unsigned_abs());
    if frontend.coordinator.reads().wait_zxid(seen, CATCH_UP_TIMEOUT).await.is_err() {
        return;
    }
    let (session, password) = match connect_request.resume() {
        // The client is resuming a read-only session. Such a session ends with its connection and has no
        // state, so start a new one.
        Some((session, password)) if session.0 >= FIRST_SESSION && password == [0; 16] => new_session(),
        // If the session is unknown here, close without reporting expiry: other members may know it, and only
        // a quorum can decide that it has expired.
        Some((session, password)) => {
            match frontend.coordinator.view().with_state(|state| state.check_password(session, &password)) {
                true => (session, password),
                false => return,
            }
        }
        None => new_session(),
    };
    let requested_ms = u32::try_from(connect_request.timeout_ms).unwrap_or(0);
    let timeout_ms = frontend.coordinator.limits().session_timeout_ms(requested_ms);
    let mut out = BytesMut::new();
    let granted = i32::try_from(timeout_ms).unwrap_or(i32::MAX);
    let session_number = session.0.cast_signed();
    ConnectResponse { timeout_ms: granted, session: session_number, password, read_only: Some(true) }
        .put(&mut out);
    let mut reading = ReadOnlySession { frontend, identities, session };
    let idle_timeout = Duration::from_millis(timeout_ms.into());
    let coordinator = reading.frontend.coordinator.clone();
    let mut quorum_is_back = std::pin::pin!(coordinator.availability().until_current());
    loop {
        let written =
            timeout(idle_timeout, async { writer.write_all(&out).await.and(writer.flush().await) }).await;
        if !matches!(written, Ok(Ok(()))) {
            return;
        }
        if out.capacity() > BUFFER_BYTES_MAX {
            out = BytesMut::new();
        }
        out.clear();
        let frame = tokio::select! {
            frame = timeout(idle_timeout, frames.next()) => frame,
            () = &mut quorum_is_back => break,
        };
        let Ok(Some(frame)) = frame else { break };
        let mut jute = Jute::new(frame);
        let (Ok(xid), Ok(code)) = (jute.int(), jute.int()) else { break };
        if !reading.respond(&mut out, xid, code, &mut jute).await {
            let _ = timeout(CLOSE_TIMEOUT, writer.write_all(&out)).await; // the client may have disconnected
            break;
        }
    }
    let _ = timeout(CLOSE_TIMEOUT, writer.shutdown()).await; // the client may have disconnected
}

fn new_session() -> (SessionId, [u8; 16]) {
    (SessionId(LAST_SESSION.fetch_add(1, Ordering::Relaxed)), [0; 16])
}

struct ReadOnlySession {
    frontend: ZooKeeperFrontend,
    identities: Vec<Identity>,
    session: SessionId,
}

impl ReadOnlySession {
    /// Encodes the response to a request into `out`. Returns false if the connection must close after it.
    async fn respond(&mut self, out: &mut BytesMut, xid: i32, code: i32, jute: &mut Jute) -> bool {
        let zxid = self.frontend.coordinator.view().last_zxid().0;
        let request = requests::read(code, jute, self.session);
        if self.frontend.replay.fails_before(&request.0) {
            return false;
        }
        let (decoded, response_type) = self.frontend.require_authentication(&self.identities, request);
        let is_last = matches!(&decoded, DecodedRequest::Rejected(_, true)) || code == opcode::CLOSE_SESSION;
        let result = match decoded {
            DecodedRequest::Ping => {
                put_empty(out, (XID_PING, zxid), 0);
                return true;
            }
            DecodedRequest::Auth { scheme, credential } => {
                let result = self.frontend.authenticate(&mut self.identities, &scheme, &credential).await;
                if result.as_ref().is_err_and(|error| error.kind.is_retryable()) {
                    return false;
                }
                let result = result.map(|_| ReadResult::Watch);
                put_read(out, (xid, 0), &ResponseType::Empty, &result);
                return result.is_ok();
            }
            DecodedRequest::Sasl(token) => {
                let (reply, _) = self.frontend.sasl(&mut self.identities, token).await;
                reply.put(out, xid);
                return !reply.is_failure();
            }
            DecodedRequest::Write(_) if code == opcode::CLOSE_SESSION => Ok(ReadResult::Watch),
            DecodedRequest::Write(_) | DecodedRequest::Reconfig(_) => Err(no_quorum()),
            DecodedRequest::Read(request) => self.read(&request).await,
            DecodedRequest::Rearm { .. } => Ok(ReadResult::Watch),
            DecodedRequest::Rejected(error, _) => Err(error),
        };
        if crate::replies::is_oversized_batch(&response_type, &result) {
            return false;
        }
        put_read(out, (xid, zxid), &response_type, &result);
        !is_last
    }

    async fn read(&self, request: &ReadRequest) -> Result<ReadResult, Error> {
        self.frontend.coordinator.authorizer().check_credentials(&self.identities)?;
        match request {
            ReadRequest::Sync { .. } => Err(no_quorum()),
            ReadRequest::WhoAmI => Ok(ReadResult::Identities(self.identities.clone())),
            ReadRequest::Ephemerals { prefix } => {
                let coordinator = &self.frontend.coordinator;
                coordinator.limits().check_path(prefix)?;
                let caller = Caller { identities: &self.identities, session: Some(self.session) };
                coordinator.view().with_state(|state| state.read(request, &caller))
            }
            ReadRequest::AddWatch { .. } => Ok(ReadResult::Watch),
            ReadRequest::RemoveWatch { path, .. } | ReadRequest::CheckWatch { path, .. } => {
                Err(Error::new(ErrorKind::NoWatcher, path.clone()))
            }
            request => {
                self.frontend
                    .coordinator
                    .reads()
                    .read(&self.identities, request, Consistency::Session)
                    .await?
                    .result
            }
        }
    }
}

fn no_quorum() -> Error {
    Error::new(ErrorKind::NotReadOnly, "this member cannot reach a quorum and serves only reads")
}
