//! Runs the steps of a differential test on one server (ZooKeeper or Quorate): holds the client sessions,
//! sends their requests and collects what the server sends back.

use super::Failure;
use super::generator::Step;
use super::jute::{Reader, Truncated};
use super::request::{Body, Field, Request, Since, join, read_reply};
use super::wire::{ConnectRequest, Connection, Incoming};

/// The number of simulated clients in a test case. Each has at most one session, and is identified by an
/// index called its slot.
pub const SLOTS: usize = 3;

/// A message or connection event received from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// The response to a connect request.
    ConnectResponse {
        /// The session id, or 0 if the session has expired.
        session: i64,
        /// The negotiated session timeout.
        timeout_ms: i32,
        /// The optional trailing `readOnly` byte.
        read_only: Option<u8>,
    },
    /// The response to a request.
    Reply {
        /// The xid of the request.
        xid: i32,
        /// The zxid in the reply header.
        zxid: i64,
        /// The error code, or 0 on success.
        error: i32,
        /// The decoded response record.
        fields: Vec<Field>,
    },
    /// A watch fired.
    Event {
        /// The zxid of the transaction that triggered the event.
        zxid: i64,
        /// The event type: node created, deleted, data changed or children changed.
        kind: i32,
        /// The connection's state.
        state: i32,
        /// The path of the node.
        path: String,
    },
    /// The server closed the connection.
    Closed,
    /// An expected message did not arrive before the timeout.
    TimedOut,
}

impl std::fmt::Display for Item {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Item::ConnectResponse { session, timeout_ms, read_only } => {
                write!(f, "connected s{session:#x} timeout {timeout_ms} readOnly {read_only:?}")
            }
            Item::Reply { xid, zxid, error, fields } => {
                write!(f, "reply {xid} z{zxid:#x} error {error} {}", join(fields))
            }
            Item::Event { zxid, kind, state, path } => {
                write!(f, "event z{zxid:#x} kind {kind} state {state} {path}")
            }
            Item::Closed => f.write_str("closed"),
            Item::TimedOut => f.write_str("timeout"),
        }
    }
}

/// Runs test steps on one server (ZooKeeper or Quorate), and holds the client sessions on that server.
#[derive(Debug)]
pub struct ServerDriver {
    name: &'static str,
    address: String,
    slots: Vec<Slot>,
}

#[derive(Debug, Default)]
struct Slot {
    connection: Option<Connection>,
    /// The session's previous connection, if the session was resumed on a new one. The test leaves it open,
    /// to observe whether the server closes it.
    older: Option<Connection>,
    session: i64,
    password: Vec<u8>,
    zxid_opened: i64,
    zxid_last: i64,
    xid: i32,
}

impl ServerDriver {
    /// Creates a driver for the server at `address`, with no sessions yet.
    pub fn new(name: &'static str, address: &str) -> ServerDriver {
        ServerDriver { name, address: address.into(), slots: (0..SLOTS).map(|_| Slot::default()).collect() }
    }

    /// Runs one client action on the server. Returns the index of each session and the messages that it
    /// received, starting with the session that performed the action.
    pub fn execute(&mut self, step: &Step) -> Result<Vec<(usize, Vec<Item>)>, Failure> {
        let name = self.name;
        let side = |reason| Failure::Server { side: name, reason };
        let (acting, mut received) = match step {
            Step::Open { slot, timeout_ms, with_read_only } => {
                let connect_request = ConnectRequest {
                    zxid: 0,
                    timeout_ms: *timeout_ms,
                    session: 0,
                    password: vec![0; 16],
                    with_read_only: *with_read_only,
                };
                (
                    *slot,
                    vec![(
                        *slot,
                        self.slots[*slot].handshake(&self.address, &connect_request).map_err(side)?,
                    )],
                )
            }
            Step::Resume { slot, wrong_password, future_zxid } => {
                let state = &mut self.slots[*slot];
                let mut password = state.password.clone();
                if *wrong_password && let Some(byte) = password.first_mut() {
                    *byte ^= 0x55;
                }
                let connect_request = ConnectRequest {
                    zxid: if *future_zxid { i64::MAX } else { state.zxid_last },
                    timeout_ms: 40_000,
                    session: state.session,
                    password,
                    with_read_only: true,
                };
                (*slot, vec![(*slot, state.handshake(&self.address, &connect_request).map_err(side)?)])
            }
            Step::Drop { slot } => {
                self.slots[*slot].connection = None;
                (*slot, Vec::new())
            }
            Step::Batch { slot, requests } => {
                (*slot, vec![(*slot, self.slots[*slot].send_batch(requests).map_err(side)?)])
            }
        };
        // Collect the other sessions' watch events by sending each a request: the server delivers pending
        // events before the response.
        for slot in (0..SLOTS).filter(|slot| *slot != acting) {
            let state = &mut self.slots[slot];
            if state.connection.is_some() {
                received.push((slot, state.send_batch(&[Request::fence()]).map_err(side)?));
            }
        }
        Ok(received)
    }

    /// Returns `(is_connected, has_session)` for each simulated client, in index order.
    pub fn states(&self) -> Vec<(bool, bool)> {
        self.slots.iter().map(|slot| (slot.connection.is_some(), slot.session != 0)).collect()
    }
}

impl Slot {
    fn handshake(&mut self, address: &str, connect_request: &ConnectRequest) -> Result<Vec<Item>, String> {
        self.older = self.connection.take();
        let (connection, response) = Connection::open(address, connect_request)?;
        let Some(response) = response else { return Ok(vec![Item::Closed]) };
        let mut items = vec![Item::ConnectResponse {
            session: response.session,
            timeout_ms: response.timeout_ms,
            read_only: response.read_only,
        }];
        let mut connection = connection;
        if response.session == 0 {
            items.push(item_of(&connection.receive()?)?);
            // The connect request was rejected, so the previous connection still owns the session.
            self.connection = self.older.take();
        } else {
            if let Some(mut older) = self.older.take() {
                items.push(item_of(&older.receive()?)?);
            }
            if connect_request.session == 0 {
                (self.zxid_opened, self.xid) = (0, 0);
            }
            (self.session, self.password) = (response.session, response.password);
            self.connection = Some(connection);
        }
        Ok(items)
    }

    /// Sends pipelined requests and returns everything received up to the last response.
    fn send_batch(&mut self, requests: &[Request]) -> Result<Vec<Item>, String> {
        let mut items = Vec::new();
        let mut frames = Vec::new();
        let mut pending = Vec::new();
        for request in requests {
            self.xid += 1;
            let xid = request.xid.unwrap_or(self.xid);
            let mut frame = Vec::new();
            frame.extend(xid.to_be_bytes());
            frame.extend(request.code.to_be_bytes());
            match &request.body {
                Body::Same(record) => frame.extend(record),
                Body::After(since, record) => {
                    frame.extend(self.zxid(*since).to_be_bytes());
                    frame.extend(record);
                }
            }
            frames.push(frame);
            pending.push((xid, request.code));
        }
        let Some(connection) = &mut self.connection else { return Ok(vec![Item::Closed]) };
        connection.send(&frames)?;
        let mut pending = pending.into_iter();
        let mut expected = pending.next();
        while let Some((_, code)) = expected {
            let Some(connection) = &mut self.connection else { break };
            match connection.receive()? {
                Incoming::Frame(frame) => {
                    let item = read_frame(&frame, code)
                        .map_err(|Truncated| format!("truncated frame: {frame:?}"))?;
                    if let Item::Reply { zxid, .. } = &item {
                        if self.zxid_opened == 0 {
                            self.zxid_opened = *zxid;
                        }
                        self.zxid_last = self.zxid_last.max(*zxid);
                        expected = pending.next();
                    }
                    items.push(item);
                }
                other => {
                    items.push(item_of(&other)?);
                    self.connection = None;
                }
            }
        }
        let ends = requests.last().is_some_and(Request::ends_connection);
        if ends && let Some(mut connection) = self.connection.take() {
            items.push(item_of(&connection.receive()?)?);
        }
        if requests.last() == Some(&Request::close()) {
            self.session = 0;
        }
        Ok(items)
    }

    fn zxid(&self, since: Since) -> i64 {
        match since {
            Since::Zero => 0,
            Since::Opened => self.zxid_opened,
            Since::Last => self.zxid_last,
            Since::Future => i64::MAX,
        }
    }
}

fn item_of(incoming: &Incoming) -> Result<Item, String> {
    match incoming {
        Incoming::Closed => Ok(Item::Closed),
        Incoming::TimedOut => Ok(Item::TimedOut),
        Incoming::Frame(frame) => {
            read_frame(frame, 0).map_err(|Truncated| format!("truncated frame: {frame:?}"))
        }
    }
}

fn read_frame(frame: &[u8], code: i32) -> Result<Item, Truncated> {
    /// The reserved xid of watch events.
    const EVENT: i32 = -1;
    let mut reader = Reader(frame);
    let (xid, zxid, error) = (reader.int()?, reader.long()?, reader.int()?);
    if xid == EVENT {
        let (kind, state) = (reader.int()?, reader.int()?);
        return Ok(Item::Event { zxid, kind, state, path: reader.text()? });
    }
    let fields = if error == 0 { read_reply(code, reader.0) } else { left_over(reader.0) };
    Ok(Item::Reply { xid, zxid, error, fields })
}

fn left_over(bytes: &[u8]) -> Vec<Field> {
    if bytes.is_empty() { Vec::new() } else { vec![Field::Bytes(Some(bytes.to_vec()))] }
}
