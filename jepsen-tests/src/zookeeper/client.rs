//! A client of ZooKeeper's protocol (jute over TCP), for the workloads.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate::{CreateMode, Error, ErrorKind, Result, Zxid};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::workloads::protocol::{Change, ReadResult, WriteResult};

/// How long one member may take to accept a session before the client tries the next.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(50);
/// A reply of this many bytes or more is treated as invalid.
const REPLY_MAX: i32 = 16 << 20;

const CREATE: i32 = 1;
const DELETE: i32 = 2;
const GET: i32 = 4;
const SET: i32 = 5;
const LIST: i32 = 8;
const SYNC: i32 = 9;
const PING: i32 = 11;
const CHECK: i32 = 13;
const MULTI: i32 = 14;
const CLOSE: i32 = -11;
/// The reserved xid of watch events.
const EVENT: i32 = -1;

/// A ZooKeeper session that sends one request at a time. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    connection: Arc<Mutex<Connection>>,
}

#[derive(Debug)]
struct Connection {
    /// The TCP stream, or `None` after a request has failed. That request has an unknown outcome, and later
    /// requests fail without being sent.
    stream: Option<TcpStream>,
    xid: i32,
    /// The number of watch events received.
    events: u64,
}

impl Client {
    /// Opens a session, trying the endpoints round-robin from a random start until `connect_timeout` has elapsed.
    pub async fn connect(
        endpoints: &[String],
        session: Duration,
        connect_timeout: Duration,
    ) -> Result<Client> {
        let started = Instant::now();
        let first = fastrand::usize(..endpoints.len().max(1));
        let mut last = "no endpoints were given".to_owned();
        for endpoint in endpoints.iter().cycle().skip(first) {
            match timeout(ATTEMPT_TIMEOUT, handshake(endpoint, session)).await {
                Ok(Ok(stream)) => {
                    let connection = Connection { stream: Some(stream), xid: 0, events: 0 };
                    return Ok(Client { connection: Arc::new(Mutex::new(connection)) });
                }
                Ok(Err(error)) => last = format!("{endpoint}: {error}"),
                Err(_) => last = format!("{endpoint}: no response within {ATTEMPT_TIMEOUT:?}"),
            }
            if started.elapsed() > connect_timeout {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(Error::Connect(last))
    }

    /// Reads a node from the connected member's local state, which may be stale.
    pub async fn get(&self, path: &str) -> Result<ReadResult> {
        self.get_data(path, false).await
    }

    /// Reads a node and sets a one-shot watch on it.
    pub async fn get_and_watch(&self, path: &str) -> Result<ReadResult> {
        self.get_data(path, true).await
    }

    /// Returns the number of watch events received so far. The client reads events only while it waits for a
    /// response, so the count omits events that followed the latest response.
    pub async fn events(&self) -> u64 {
        self.connection.lock().await.events
    }

    async fn get_data(&self, path: &str, watch: bool) -> Result<ReadResult> {
        let mut body = text(path);
        body.put_u8(watch.into());
        let (zxid, mut reply) = self.call(GET, body).await?;
        let data = buffer(&mut reply)?;
        Ok(ReadResult { data, version: Stat::read(&mut reply)?.version, zxid })
    }

    /// Sets a node's data if its version matches. Version -1 matches any version.
    pub async fn set(&self, path: &str, data: String, version: i32) -> Result<WriteResult> {
        let (zxid, mut reply) = self.call(SET, set_body(path, &data, version)).await?;
        Ok(WriteResult { path: path.into(), version: Stat::read(&mut reply)?.version, zxid })
    }

    /// Creates a node with an open ACL.
    pub async fn create(&self, path: &str, data: String, mode: CreateMode) -> Result<WriteResult> {
        let flags = match mode {
            CreateMode::Persistent => 0,
            CreateMode::Ephemeral => 1,
            CreateMode::PersistentSequential => 2,
            CreateMode::EphemeralSequential => 3,
            other => return Err(Error::BadArguments(format!("{other:?}"))),
        };
        let mut body = text(path);
        put_buffer(&mut body, data.as_bytes());
        body.put_i32(1);
        body.put_i32(31);
        body.extend_from_slice(&text("world"));
        body.extend_from_slice(&text("anyone"));
        body.put_i32(flags);
        let (zxid, mut reply) = self.call(CREATE, body).await?;
        let path = String::from_utf8_lossy(&buffer(&mut reply)?).into_owned();
        Ok(WriteResult { path, version: 0, zxid })
    }

    /// Deletes a node at any version.
    pub async fn delete(&self, path: &str) -> Result<()> {
        let mut body = text(path);
        body.put_i32(-1);
        self.call(DELETE, body).await.map(drop)
    }

    /// Lists a node's children.
    pub async fn list(&self, path: &str) -> Result<(Vec<String>, u64)> {
        let mut body = text(path);
        body.put_u8(0);
        let (zxid, mut reply) = self.call(LIST, body).await?;
        let count = integer(&mut reply)?;
        let names = (0..count).map(|_| buffer(&mut reply));
        let names = names.map(|name| name.map(|name| String::from_utf8_lossy(&name).into_owned()));
        Ok((names.collect::<Result<_>>()?, zxid))
    }

    /// Waits until the connected member has applied everything committed before this call.
    pub async fn sync(&self, path: &str) -> Result<()> {
        self.call(SYNC, text(path)).await.map(drop)
    }

    /// Applies all changes atomically and returns the transaction's zxid.
    pub async fn multi(&self, changes: Vec<Change>) -> Result<u64> {
        let mut body = BytesMut::new();
        for change in &changes {
            let (kind, bytes) = match change {
                Change::Set(path, data, version) => (SET, set_body(path, data, *version)),
                Change::Check(path, version) => {
                    let mut bytes = text(path);
                    bytes.put_i32(*version);
                    (CHECK, bytes)
                }
            };
            body.put_i32(kind);
            body.put_u8(0);
            body.put_i32(-1);
            body.extend_from_slice(&bytes);
        }
        body.put_i32(-1);
        body.put_u8(1);
        body.put_i32(-1);
        let (zxid, mut reply) = self.call(MULTI, body).await?;
        // If the transaction failed, every result is an error record.
        while reply.remaining() >= 9 {
            let kind = reply.get_i32();
            let is_done = reply.get_u8() != 0;
            let code = reply.get_i32();
            match kind {
                _ if is_done => break,
                SET => {
                    Stat::read(&mut reply)?;
                }
                CHECK => {}
                _ => {
                    let inner = integer(&mut reply)?;
                    let code = if inner != 0 { inner } else { code };
                    // Skip the codes of the other operations: 0 for those before the failed one, −2 for those
                    // after it.
                    if code != 0 && code != -2 {
                        return Err(error_from_code(code, zxid));
                    }
                }
            }
        }
        Ok(zxid)
    }

    /// Sends a heartbeat.
    pub async fn ping(&self) -> Result<()> {
        self.call(PING, BytesMut::new()).await.map(drop)
    }

    /// Closes the session.
    pub async fn close(self) -> Result<()> {
        self.call(CLOSE, BytesMut::new()).await.map(drop)
    }

    async fn call(&self, kind: i32, body: BytesMut) -> Result<(u64, Bytes)> {
        let mut connection = self.connection.lock().await;
        // Take the stream out of the connection until the response is complete. If the call is cancelled, the
        // stream is dropped, so that no later call reads half a response.
        let Some(mut stream) = connection.stream.take() else { return Err(Error::SessionExpired) };
        connection.xid += 1;
        let xid = if kind == PING { -2 } else { connection.xid };
        let mut request = BytesMut::new();
        request.put_i32(8 + body.len() as i32);
        request.put_i32(xid);
        request.put_i32(kind);
        request.extend_from_slice(&body);
        let exchange = async {
            stream.write_all(&request).await?;
            loop {
                let mut reply = frame(&mut stream).await?;
                if reply.remaining() < 16 {
                    return Err(std::io::ErrorKind::InvalidData.into());
                }
                let (reply_xid, zxid, code) = (reply.get_i32(), reply.get_i64() as u64, reply.get_i32());
                if reply_xid == xid {
                    return Ok((zxid, code, reply));
                }
                if reply_xid != EVENT {
                    return Err(std::io::ErrorKind::InvalidData.into());
                }
                connection.events += 1;
            }
        };
        let (zxid, code, reply) = exchange.await.map_err(|_: std::io::Error| Error::OutcomeUnknown)?;
        connection.stream = Some(stream);
        if code == 0 { Ok((zxid, reply)) } else { Err(error_from_code(code, zxid)) }
    }
}

async fn handshake(endpoint: &str, session: Duration) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(endpoint).await?;
    stream.set_nodelay(true)?;
    let mut connect_request = BytesMut::new();
    connect_request.put_i32(0);
    connect_request.put_i64(0);
    connect_request.put_i32(session.as_millis() as i32);
    connect_request.put_i64(0);
    put_buffer(&mut connect_request, &[0; 16]);
    connect_request.put_u8(0);
    let mut framed = BytesMut::new();
    put_buffer(&mut framed, &connect_request);
    stream.write_all(&framed).await?;
    let mut response = frame(&mut stream).await?;
    if response.remaining() < 16 || {
        response.advance(4);
        response.get_i32()
    } <= 0
    {
        return Err(std::io::Error::other("no session was granted"));
    }
    Ok(stream)
}

async fn frame(stream: &mut TcpStream) -> std::io::Result<Bytes> {
    let length = stream.read_i32().await?;
    if !(0..REPLY_MAX).contains(&length) {
        return Err(std::io::ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes.into())
}

/// The fields of a Stat that the workloads need.
struct Stat {
    version: i32,
}

impl Stat {
    fn read(reply: &mut Bytes) -> Result<Stat> {
        if reply.remaining() < 68 {
            return Err(Error::Protocol("truncated Stat".into()));
        }
        reply.advance(32);
        let version = reply.get_i32();
        reply.advance(32);
        Ok(Stat { version })
    }
}

fn error_from_code(code: i32, zxid: u64) -> Error {
    let kind = match code {
        -101 => ErrorKind::NoNode,
        -103 => ErrorKind::BadVersion,
        -110 => ErrorKind::NodeExists,
        -112 => return Error::SessionExpired,
        // ConnectionLoss, MarshallingError or OperationTimeout. The member may already have forwarded the
        // request to the leader, so the outcome is unknown.
        -4 | -5 | -7 => return Error::OutcomeUnknown,
        other => return Error::Protocol(format!("error {other}")),
    };
    Error::Refused { error: quorate_core::error::Error::new(kind, ""), zxid: Zxid(zxid) }
}

fn text(text: &str) -> BytesMut {
    let mut bytes = BytesMut::new();
    put_buffer(&mut bytes, text.as_bytes());
    bytes
}

fn put_buffer(bytes: &mut BytesMut, content: &[u8]) {
    bytes.put_i32(content.len() as i32);
    bytes.extend_from_slice(content);
}

fn set_body(path: &str, data: &str, version: i32) -> BytesMut {
    let mut body = text(path);
    put_buffer(&mut body, data.as_bytes());
    body.put_i32(version);
    body
}

fn integer(reply: &mut Bytes) -> Result<i32> {
    if reply.remaining() < 4 {
        return Err(Error::Protocol("truncated reply".into()));
    }
    Ok(reply.get_i32())
}

fn buffer(reply: &mut Bytes) -> Result<Bytes> {
    let length = integer(reply)?.max(0) as usize;
    if reply.remaining() < length {
        return Err(Error::Protocol("truncated reply".into()));
    }
    Ok(reply.split_to(length))
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::rc::Rc;

    use tokio::net::TcpListener;

    use super::*;
    use crate::history::Recorder;
    use crate::workloads::{Protocol, Workload, WorkloadContext, counter, register, set};

    /// Runs a mock server that returns canned replies and records the opcode of each request.
    async fn serve(listener: TcpListener, opcodes: Rc<RefCell<Vec<i32>>>) -> std::io::Result<()> {
        loop {
            let (mut stream, _) = listener.accept().await?;
            frame(&mut stream).await?;
            let mut granted = BytesMut::new();
            granted.put_i32(0);
            granted.put_i32(4_000);
            granted.put_i64(1);
            put_buffer(&mut granted, &[0; 16]);
            let mut framed = BytesMut::new();
            put_buffer(&mut framed, &granted);
            stream.write_all(&framed).await?;
            while let Ok(mut request) = frame(&mut stream).await {
                let (xid, kind) = (request.get_i32(), request.get_i32());
                opcodes.borrow_mut().push(kind);
                let mut reply = BytesMut::new();
                reply.put_i32(xid);
                reply.put_i64(7);
                reply.put_i32(0);
                match kind {
                    GET => {
                        put_buffer(&mut reply, b"0");
                        reply.put_bytes(0, 68);
                    }
                    LIST => reply.put_i32(0),
                    _ => put_buffer(&mut reply, b"/"),
                }
                let mut framed = BytesMut::new();
                put_buffer(&mut framed, &reply);
                stream.write_all(&framed).await?;
            }
        }
    }

    /// Returns the opcodes that a workload sends in its final phase.
    fn final_opcodes(workload: impl Workload) -> Result<Vec<i32>, Box<dyn std::error::Error>> {
        let recorder = Recorder::start(None)?;
        let opcodes = Rc::new(RefCell::new(Vec::new()));
        let finishing = async {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            let context = WorkloadContext {
                protocol: Protocol::Zookeeper,
                endpoints: vec![listener.local_addr()?.to_string()],
                guest: None,
                topology: Default::default(),
                recorder,
                workers: 1,
                rate: 1.0,
                stop: Rc::new(Cell::new(false)),
            };
            let member = tokio::task::spawn_local(serve(listener, opcodes.clone()));
            let finished = workload.finish(context).await;
            member.abort();
            finished.map_err(std::io::Error::other)
        };
        crate::run_local(finishing)?;
        Ok(opcodes.take())
    }

    #[test]
    fn final_reads_sync_first_except_for_registers() -> Result<(), Box<dyn std::error::Error>> {
        assert_eq!(final_opcodes(set::Set)?, [SYNC, LIST, CLOSE]);
        assert_eq!(final_opcodes(counter::Counter)?, [SYNC, GET, CLOSE]);
        assert_eq!(final_opcodes(register::Register)?, [GET, CLOSE]);
        Ok(())
    }
}
