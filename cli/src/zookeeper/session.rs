//! The session task: sends requests and pings, and fails over to another server when a connection is lost.
//!
//! - Replies arrive in request order.
//! - After each handshake, the task authenticates and restores its watches before it sends any other request.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::zookeeper::jute::Reader;
use quorate_proto::zookeeper::records::{ConnectRequest, XID_PING, opcode};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, interval, sleep, timeout};

use super::connection::{Connection, Message};
use super::error::Error;
use super::request::Request;
use super::watch::{Event, Watch};

/// The session timeout to request. The server may negotiate a different one.
const TIMEOUT: Duration = Duration::from_secs(6);
/// The maximum number of requests in flight. Further requests wait in the queue.
const IN_FLIGHT_MAX: usize = 1024;
/// The delay before trying all servers again.
const AGAIN: Duration = Duration::from_millis(200);

/// A queued request and the channel for its reply.
#[derive(Debug)]
pub struct Asked {
    pub request: Request,
    /// The watch to register once the request has succeeded.
    pub watch: Option<Watch>,
    pub answer: oneshot::Sender<Result<Reader, Error>>,
}

/// The session state that persists across connections.
#[derive(Debug)]
pub struct Session {
    servers: Vec<(String, u16)>,
    identities: Vec<Request>,
    /// The session id, or 0 before the first handshake.
    id: i64,
    password: [u8; 16],
    timeout: Duration,
    last_zxid: i64,
    /// When data was last received from any server.
    heard: Instant,
    watches: Vec<Watch>,
    ended: Arc<OnceLock<Error>>,
}

/// The requests in flight: each one's xid, the watch that it sets, and its reply channel.
type InFlight = VecDeque<(i32, Option<Watch>, oneshot::Sender<Result<Reader, Error>>)>;

impl Session {
    /// Creates a session without connecting.
    pub fn new(servers: Vec<(String, u16)>, identities: Vec<Request>) -> Session {
        Session {
            servers,
            identities,
            id: 0,
            password: [0; 16],
            timeout: TIMEOUT,
            last_zxid: 0,
            heard: Instant::now(),
            watches: Vec::new(),
            ended: Arc::default(),
        }
    }

    /// Returns the cell that receives the error that ends the session.
    pub fn ended(&self) -> Arc<OnceLock<Error>> {
        self.ended.clone()
    }

    /// Opens the session; each server is tried once.
    pub async fn open(&mut self) -> Result<Connection, Error> {
        let deadline = Instant::now() + self.timeout;
        self.try_each(deadline).await?.ok_or(Error::NoHosts)
    }

    /// Tries each server once, starting at a random one. Returns `None` if none accepts, and an error if
    /// retrying is pointless.
    async fn try_each(&mut self, deadline: Instant) -> Result<Option<Connection>, Error> {
        let first = getrandom::u32().unwrap_or(0) as usize;
        for index in 0..self.servers.len() {
            if Instant::now() >= deadline {
                return Err(Error::Timeout);
            }
            let server = self.servers[first.wrapping_add(index) % self.servers.len()].clone();
            match self.greet(&server).await {
                Ok(connection) => return Ok(Some(connection)),
                Err(error) if error.is_end() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Opens or resumes the session on one server, authenticates, and restores the watches.
    async fn greet(&mut self, server: &(String, u16)) -> Result<Connection, Error> {
        let hello = ConnectRequest {
            last_zxid_seen: self.last_zxid,
            timeout_ms: i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX),
            session: self.id,
            password: Bytes::copy_from_slice(&self.password),
            read_only: Some(false),
        };
        let (mut connection, welcome) = Connection::open(server, &hello, self.silence_max()).await?;
        if welcome.session == 0 {
            return Err(Error::Expired);
        }
        (self.id, self.password) = (welcome.session, welcome.password);
        self.timeout = Duration::from_millis(u64::try_from(welcome.timeout_ms).unwrap_or(0).max(1));
        let watches = self.watches.iter().filter(|watch| watch.is_read());
        let mut requests = self.identities.clone();
        requests.extend(watches.map(|watch| Request::watch(watch.path())));
        for request in &requests {
            let xid = connection.send(request);
            self.await_reply(&mut connection, xid).await?;
        }
        // A server that requires SASL reports it only on the next request, so send a ping to find out.
        connection.ping();
        self.await_reply(&mut connection, XID_PING).await?;
        Ok(connection)
    }

    async fn await_reply(&mut self, connection: &mut Connection, awaited: i32) -> Result<(), Error> {
        loop {
            let received = timeout(self.silence_max(), connection.receive()).await;
            match received.map_err(|_| Error::Timeout)?? {
                Message::Event(kind, path) => self.tell(&Event::Node { kind, path }),
                Message::Reply(header, _) if header.error != 0 => return Err(Error::of_code(header.error)),
                Message::Reply(header, _) if header.xid == awaited => return Ok(()),
                Message::Reply(..) => return Err(Error::Malformed),
            }
        }
    }

    /// Returns the read timeout. Pings are sent well within it.
    fn silence_max(&self) -> Duration {
        self.timeout * 2 / 5
    }

    fn tell(&self, event: &Event) {
        self.watches.iter().for_each(|watch| watch.tell(event));
    }

    /// Serves requests until the session ends or the client is dropped.
    pub async fn run(mut self, mut connection: Connection, mut asked: mpsc::Receiver<Asked>) {
        let end = loop {
            let mut in_flight = InFlight::new();
            let Err(error) = self.converse(&mut connection, &mut asked, &mut in_flight).await else {
                break Error::Closed;
            };
            self.heard = connection.heard;
            for (_, _, answer) in in_flight {
                let _ = answer.send(Err(error.clone())); // the caller may have been cancelled
            }
            if error.is_end() {
                break error;
            }
            match self.reopen().await {
                Ok(next) => connection = next,
                Err(error) => break error,
            }
            self.tell(&Event::Missed);
        };
        // Set the reason before the channels close, because callers read it when they find them closed.
        let _ = self.ended.set(end);
    }

    /// Tries to resume the session on any server until it has certainly expired.
    async fn reopen(&mut self) -> Result<Connection, Error> {
        let deadline = self.heard + self.timeout * 7 / 5;
        loop {
            match self.try_each(deadline).await {
                Ok(Some(connection)) => return Ok(connection),
                Ok(None) => sleep(AGAIN).await,
                Err(Error::Timeout) => return Err(Error::Expired),
                Err(error) => return Err(error),
            }
        }
    }

    /// Serves requests on one connection until it fails, or closes the session if the client was dropped.
    async fn converse(
        &mut self,
        connection: &mut Connection,
        asked: &mut mpsc::Receiver<Asked>,
        in_flight: &mut InFlight,
    ) -> Result<(), Error> {
        let mut tick = interval(self.timeout / 20);
        loop {
            if connection.sent.elapsed() >= self.timeout * 3 / 20 {
                connection.ping();
            }
            tokio::select! {
                biased; // read pending data before checking the read timeout
                message = connection.receive() => match message? {
                    Message::Event(kind, path) => self.tell(&Event::Node { kind, path }),
                    Message::Reply(header, body) => {
                        self.last_zxid = self.last_zxid.max(header.zxid);
                        let error = (header.error != 0).then(|| Error::of_code(header.error));
                        if let Some(error) = error.clone().filter(Error::is_end) {
                            return Err(error);
                        }
                        if header.xid == XID_PING {
                            continue;
                        }
                        let answered = in_flight.pop_front().filter(|(xid, ..)| *xid == header.xid);
                        let Some((_, watch, answer)) = answered else { return Err(Error::Malformed) };
                        if error.is_none() {
                            self.watches.retain(Watch::is_read);
                            self.watches.extend(watch);
                        }
                        let _ = answer.send(error.map_or(Ok(body), Err)); // the caller may have been cancelled
                    }
                },
                next = asked.recv(), if in_flight.len() < IN_FLIGHT_MAX => match next {
                    Some(Asked { request, watch, answer }) => {
                        in_flight.push_back((connection.send(&request), watch, answer));
                    }
                    None => {
                        connection.send(&Request::bare(opcode::CLOSE_SESSION));
                        // Wait for the reply or for the server to close the connection.
                        let _ = timeout(self.silence_max(), connection.receive()).await;
                        return Ok(());
                    }
                },
                _ = tick.tick() => {
                    let silence_max = self.silence_max();
                    if connection.heard.elapsed() >= silence_max {
                        let silence = format!("no response from the server within {}ms", silence_max.as_millis());
                        return Err(Error::Connection(silence));
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};
    use quorate_core::change::EventKind;
    use quorate_proto::zookeeper::jute::take_frame;
    use quorate_proto::zookeeper::records::{
        ConnectResponse, begin_frame, end_frame, put_event, put_reply_header,
    };
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::super::{Client, Event};
    use super::*;
    use crate::values::AuthArgument;

    /// The server side of a connection in a mock ZooKeeper server.
    struct Server {
        stream: TcpStream,
        input: BytesMut,
    }

    impl Server {
        async fn accept(listener: &TcpListener, session: i64) -> (Server, ConnectRequest) {
            let (stream, _) = listener.accept().await.expect("a client");
            let mut server = Server { stream, input: BytesMut::new() };
            let hello = ConnectRequest::read(&mut server.frame().await).expect("a connect request");
            let mut out = BytesMut::new();
            let welcome =
                ConnectResponse { timeout_ms: 4000, session, password: [7; 16], read_only: Some(false) };
            welcome.put(&mut out);
            server.stream.write_all(&out).await.expect("written");
            (server, hello)
        }

        async fn frame(&mut self) -> Reader {
            loop {
                if let Some(frame) = take_frame(&mut self.input, 1 << 20).expect("a frame") {
                    return Reader::new(frame);
                }
                assert_ne!(self.stream.read_buf(&mut self.input).await.expect("read"), 0);
            }
        }

        /// Reads the next request, asserts that its opcode is `code`, and replies with `error`.
        async fn answer(&mut self, code: i32, error: i32) {
            let mut frame = self.frame().await;
            let xid = frame.int().expect("an xid");
            assert_eq!(frame.int(), Ok(code));
            let mut out = BytesMut::new();
            let start = begin_frame(&mut out);
            put_reply_header(&mut out, xid, 5, error);
            out.put_i32(0);
            end_frame(&mut out, start);
            self.stream.write_all(&out).await.expect("written");
        }
    }

    async fn listener() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        (listener, address)
    }

    #[tokio::test]
    async fn a_broken_connection_is_replaced_with_session_identities_and_watches() {
        let (listener, address) = listener().await;
        let serving = async {
            let (mut first, hello) = Server::accept(&listener, 9).await;
            assert_eq!(hello.session, 0);
            first.answer(opcode::AUTH, 0).await;
            first.answer(opcode::PING, 0).await;
            first.answer(opcode::ADD_WATCH, 0).await;
            first.answer(opcode::GET_CHILDREN, -101).await;
            drop(first);
            let (mut second, hello) = Server::accept(&listener, 9).await;
            assert_eq!((hello.session, &hello.password[..], hello.last_zxid_seen), (9, &[7; 16][..], 5));
            second.answer(opcode::AUTH, 0).await;
            second.answer(opcode::ADD_WATCH, 0).await;
            second.answer(opcode::PING, 0).await;
            let mut out = BytesMut::new();
            put_event(&mut out, 6, EventKind::NodeDeleted, "/a/b");
            second.stream.write_all(&out).await.expect("written");
            drop(second);
            Server::accept(&listener, 0).await // expired
        };
        let asking = async {
            let identity: AuthArgument = "digest:ann:secret".parse().expect("an identity");
            let client = Client::connect(&address, &[identity]).await.expect("connected");
            let mut changes = client.watch("/a").await.expect("watched");
            let missing = client.children("/a").await.expect_err("the node does not exist");
            assert_eq!(missing.to_string(), "no such node");
            assert_eq!(changes.changed().await, Event::Missed);
            let deleted = Event::Node { kind: EventKind::NodeDeleted, path: "/a/b".into() };
            assert_eq!(changes.changed().await, deleted);
            assert_eq!(changes.changed().await, Event::Ended(Error::Expired));
            assert_eq!(client.children("/a").await, Err(Error::Expired));
        };
        tokio::join!(serving, asking);
    }

    #[tokio::test]
    async fn an_identity_that_is_refused_ends_the_attempt() {
        let (listener, address) = listener().await;
        let serving = async {
            let (mut server, _) = Server::accept(&listener, 9).await;
            server.answer(opcode::AUTH, -115).await;
        };
        let identity: AuthArgument = "nope:ann".parse().expect("an identity");
        let identities = [identity];
        let (connected, ()) = tokio::join!(Client::connect(&address, &identities), serving);
        assert_eq!(connected.expect_err("the credential is rejected"), Error::AuthFailed);
    }
}
