//! ZooKeeper's read-only mode, for clients that accept a member without a quorum. Reads return this member's
//! last known state, and writes are rejected.
//!
//! Watches are not registered. The connection closes when this member is current again, and the client
//! registers its watches on its next connection. The session is local to this connection, unless the client
//! resumes one that this member knows. Such a session continues to exist, but is not attached.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use quorate_core::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::reply::ReadResult;
use quorate_core::request::{Consistency, ReadRequest};
use quorate_core::state::Caller;
use quorate_proto::zookeeper::jute::Reader as Jute;
use quorate_proto::zookeeper::records::{
    ConnectRequest, ConnectResponse, XID_PING, begin_frame, end_frame, opcode, put_reply_header,
};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::Door;
use super::connection::{BUFFER_KEPT, Frames, PARTING};
use super::replies::put_read;
use super::requests::{self, Asked, Shape};

/// How long to wait for this member to reach the client's last seen zxid.
const CATCH_UP: Duration = Duration::from_millis(500);
/// The lowest id of a read-only session. Replicated sessions never get ids this high.
const FIRST_SESSION: u64 = 0x7f00_0000_0000_0000;

static LAST_SESSION: AtomicU64 = AtomicU64::new(FIRST_SESSION);

/// Serves reads until the client leaves or the quorum is back.
pub(super) async fn serve<R, W>(
    door: Door,
    mut frames: Frames<R>,
    mut writer: W,
    hello: ConnectRequest,
    identities: Vec<Identity>,
) where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin + Send,
{
    let seen = Zxid(hello.last_zxid_seen.max(0).unsigned_abs());
    if door.coordinator.wait_zxid(seen, CATCH_UP).await.is_err() {
        return;
    }
    let (session, password) = match hello.resume() {
        // An earlier read-only session ended with its connection and had no state, so start a new one.
        Some((session, _)) if session.0 >= FIRST_SESSION => new_session(),
        // If the session is unknown here, close without reporting expiry: other members may know it, and only
        // a quorum can decide that it has expired.
        Some((session, password)) => {
            match door.coordinator.with_state(|state| state.check_password(session, &password)) {
                true => (session, password),
                false => return,
            }
        }
        None => new_session(),
    };
    let asked = u32::try_from(hello.timeout_ms).unwrap_or(0);
    let timeout_ms = door.coordinator.limits().session_timeout_ms(asked);
    let mut out = BytesMut::new();
    let granted = i32::try_from(timeout_ms).unwrap_or(i32::MAX);
    let session_number = session.0.cast_signed();
    ConnectResponse { timeout_ms: granted, session: session_number, password, read_only: Some(true) }
        .put(&mut out);
    let mut reading = Reading { door, identities, session };
    let silence = Duration::from_millis(timeout_ms.into());
    let coordinator = reading.door.coordinator.clone();
    let mut quorum_is_back = std::pin::pin!(coordinator.until_current());
    loop {
        let written =
            timeout(silence, async { writer.write_all(&out).await.and(writer.flush().await) }).await;
        if !matches!(written, Ok(Ok(()))) {
            return;
        }
        if out.capacity() > BUFFER_KEPT {
            out = BytesMut::new();
        }
        out.clear();
        let frame = tokio::select! {
            frame = timeout(silence, frames.next()) => frame,
            () = &mut quorum_is_back => break,
        };
        let Ok(Some(frame)) = frame else { break };
        let mut jute = Jute::new(frame);
        let (Ok(xid), Ok(code)) = (jute.int(), jute.int()) else { break };
        if !reading.answer(&mut out, xid, code, &mut jute).await {
            let _ = timeout(PARTING, writer.write_all(&out)).await; // the client may have disconnected
            break;
        }
    }
    let _ = timeout(PARTING, writer.shutdown()).await; // the client may have disconnected
}

fn new_session() -> (SessionId, [u8; 16]) {
    (SessionId(LAST_SESSION.fetch_add(1, Ordering::Relaxed)), [0; 16])
}

struct Reading {
    door: Door,
    identities: Vec<Identity>,
    session: SessionId,
}

impl Reading {
    /// Encodes the response to a request into `out`. Returns false if the connection must close after it.
    async fn answer(&mut self, out: &mut BytesMut, xid: i32, code: i32, jute: &mut Jute) -> bool {
        let zxid = self.door.coordinator.last_zxid().0;
        let (asked, shape) = requests::read(code, jute, self.session);
        let is_last = matches!(&asked, Asked::Refused(_, true)) || code == opcode::CLOSE_SESSION;
        let result = match asked {
            Asked::Ping => {
                let frame = begin_frame(out);
                put_reply_header(out, XID_PING, zxid, 0);
                end_frame(out, frame);
                return true;
            }
            Asked::Auth { scheme, credential } => {
                let result = self.door.prove(&mut self.identities, &scheme, &credential);
                let result = result.map(|_| ReadResult::Watch);
                put_read(out, (xid, 0), &Shape::Empty, &result);
                return result.is_ok();
            }
            Asked::Write(_) if code == opcode::CLOSE_SESSION => Ok(ReadResult::Watch),
            Asked::Write(_) | Asked::Reconfig(_) => Err(not_here()),
            Asked::Read(request) => self.read(&request).await,
            Asked::Rearm { .. } => Ok(ReadResult::Watch),
            Asked::Refused(error, _) => Err(error),
        };
        put_read(out, (xid, zxid), &shape, &result);
        !is_last
    }

    async fn read(&self, request: &ReadRequest) -> Result<ReadResult, Error> {
        match request {
            ReadRequest::Sync { .. } => Err(not_here()),
            ReadRequest::WhoAmI => Ok(ReadResult::Identities(self.identities.clone())),
            ReadRequest::Ephemerals { prefix } => {
                let coordinator = &self.door.coordinator;
                coordinator.limits().check_path(prefix)?;
                let caller = Caller { identities: &self.identities, session: Some(self.session) };
                coordinator.with_state(|state| state.read(request, &caller))
            }
            ReadRequest::AddWatch { .. } => Ok(ReadResult::Watch),
            ReadRequest::RemoveWatch { path, .. } | ReadRequest::CheckWatch { path, .. } => {
                Err(Error::new(ErrorKind::NoWatcher, path.clone()))
            }
            request => {
                self.door.coordinator.read(&self.identities, request, Consistency::Session).await?.result
            }
        }
    }
}

fn not_here() -> Error {
    Error::new(ErrorKind::NotReadOnly, "this member has no quorum")
}
