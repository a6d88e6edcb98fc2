//! Runs the steps of a differential test on one server (ZooKeeper or Quorate): holds the client sessions,
//! sends their requests and collects what the server sends back.

use std::io::{self, ErrorKind};
use std::time::Duration;

use quorate_testing::zookeeper::Wire;
use quorate_testing::zookeeper::jute::Reader;
use quorate_testing::zookeeper::records::{self, Frame, Session};

use super::Failure;
use super::generator::Step;
use super::request::{Body, Field, Request, Since, join, read_reply};

const READ_TIMEOUT: Duration = Duration::from_secs(20);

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
pub struct ServerDriver {
    name: &'static str,
    address: String,
    slots: Vec<Slot>,
}

#[derive(Default)]
struct Slot {
    connection: Option<Wire>,
    /// The session's previous connection, if the session was resumed on a new one. The test leaves it open,
    /// to observe whether the server closes it.
    older: Option<Wire>,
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
        let side = |error: io::Error| Failure::Server { side: name, reason: error.to_string() };
        let (acting, mut received) = match step {
            Step::Open { slot, timeout_ms, with_read_only } => {
                let new = Session { timeout_ms: *timeout_ms, ..Session::default() };
                let items = self.slots[*slot].handshake(&self.address, &new, *with_read_only);
                (*slot, vec![(*slot, items.map_err(side)?)])
            }
            Step::Resume { slot, wrong_password } => {
                let state = &mut self.slots[*slot];
                let mut password = state.password.clone();
                if *wrong_password && let Some(byte) = password.first_mut() {
                    *byte ^= 0x55;
                }
                let zxid = state.zxid_last;
                let known =
                    Session { id: state.session, password, zxid, timeout_ms: 40_000, read_only: false };
                (*slot, vec![(*slot, state.handshake(&self.address, &known, true).map_err(side)?)])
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
    fn handshake(&mut self, address: &str, known: &Session, with_read_only: bool) -> io::Result<Vec<Item>> {
        self.older = self.connection.take();
        let (mut connection, request) = (Wire::connect(address, READ_TIMEOUT)?, known.encode());
        connection.send(&request[..request.len() - usize::from(!with_read_only)]);
        let Some(frame) = connection.frame()? else { return Ok(vec![Item::Closed]) };
        let mut reader = Reader(&frame);
        let response = Session::decode(&mut reader)?;
        let mut items = vec![Item::ConnectResponse {
            session: response.id,
            timeout_ms: response.timeout_ms,
            read_only: reader.byte().ok(),
        }];
        if response.id == 0 {
            items.push(receive(&mut connection, 0)?);
            // The connect request was rejected, so the previous connection still owns the session.
            self.connection = self.older.take();
        } else {
            if let Some(mut older) = self.older.take() {
                items.push(receive(&mut older, 0)?);
            }
            if known.id == 0 {
                (self.zxid_opened, self.xid) = (0, 0);
            }
            (self.session, self.password) = (response.id, response.password);
            self.connection = Some(connection);
        }
        Ok(items)
    }

    /// Sends pipelined requests and returns everything received up to the last response.
    fn send_batch(&mut self, requests: &[Request]) -> io::Result<Vec<Item>> {
        let mut items = Vec::new();
        let mut frames = Vec::new();
        for request in requests {
            self.xid += 1;
            let xid = request.xid.unwrap_or(self.xid);
            let body = match &request.body {
                Body::Same(record) => record.clone(),
                Body::After(since, record) => [&self.zxid(*since).to_be_bytes(), &record[..]].concat(),
            };
            frames.extend(records::request(xid, request.code, &body));
        }
        let Some(connection) = &mut self.connection else { return Ok(vec![Item::Closed]) };
        connection.send_raw(&frames);
        let mut pending = requests;
        while let ([request, rest @ ..], Some(connection)) = (pending, &mut self.connection) {
            let item = receive(connection, request.code)?;
            match item {
                Item::Reply { zxid, .. } => {
                    if self.zxid_opened == 0 {
                        self.zxid_opened = zxid;
                    }
                    self.zxid_last = self.zxid_last.max(zxid);
                    pending = rest;
                }
                Item::Closed | Item::TimedOut => self.connection = None,
                _ => {}
            }
            items.push(item);
        }
        let ends = requests.last().is_some_and(Request::ends_connection);
        if ends && let Some(mut connection) = self.connection.take() {
            items.push(receive(&mut connection, 0)?);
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

/// Receives the next item. A reply is decoded as the response to the opcode `code`.
fn receive(connection: &mut Wire, code: i32) -> io::Result<Item> {
    let Frame { xid, zxid, error, body } = match connection.frame() {
        Ok(Some(frame)) => Frame::decode(&frame)?,
        Ok(None) => return Ok(Item::Closed),
        Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Item::TimedOut),
        Err(error) => return Err(error),
    };
    let mut reader = Reader(&body);
    if xid == Frame::EVENT {
        let (kind, state) = (reader.int()?, reader.int()?);
        return Ok(Item::Event { zxid, kind, state, path: reader.text()? });
    }
    let fields = if error == 0 { read_reply(code, reader.0) } else { left_over(reader.0) };
    Ok(Item::Reply { xid, zxid, error, fields })
}

fn left_over(bytes: &[u8]) -> Vec<Field> {
    if bytes.is_empty() { Vec::new() } else { vec![Field::Bytes(Some(bytes.to_vec()))] }
}
