//! The session task: sends requests and pings, and fails over to another server when a connection is lost.
//!
//! - Replies arrive in request order.
//! - After each handshake, the task authenticates and restores its watches before it sends any other request.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate::failover::Backoff;
use quorate_proto::zookeeper::digest_md5;
use quorate_proto::zookeeper::jute::Reader;
use quorate_proto::zookeeper::records::{ConnectRequest, XID_PING, opcode};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, interval, timeout};

use super::connection::{Connection, Message};
use super::error::Error;
use super::request::Request;
use super::security::Security;
use super::watch::{Event, Watch};

/// The session timeout to request. The server may negotiate a different one.
const TIMEOUT: Duration = Duration::from_secs(6);
/// The maximum number of requests in flight. Further requests wait in the queue.
const IN_FLIGHT_MAX: usize = 1024;

/// A queued request and the channel for its reply.
#[derive(Debug)]
pub struct QueuedRequest {
    pub request: Request,
    /// The watch to register once the request has succeeded.
    pub watch: Option<Watch>,
    pub respond: oneshot::Sender<Result<Reader, Error>>,
}

/// The session state that persists across connections.
#[derive(Debug)]
pub struct Session {
    servers: Vec<(String, u16)>,
    security: Security,
    /// The session id, or 0 before the first handshake.
    id: i64,
    password: [u8; 16],
    timeout: Duration,
    /// The highest zxid in any reply.
    pub last_zxid: Arc<AtomicI64>,
    /// The last TLS error. If no server accepts the session, this error is reported, because it is the most
    /// informative one.
    tls_error: Option<Error>,
    watches: Vec<Watch>,
    /// The error that ended the session.
    pub ended: Arc<OnceLock<Error>>,
}

/// The requests in flight: each one's xid, the watch that it sets, and its reply channel.
type InFlight = VecDeque<(i32, Option<Watch>, oneshot::Sender<Result<Reader, Error>>)>;

impl Session {
    /// Creates a session without connecting.
    pub fn new(servers: Vec<(String, u16)>, security: Security) -> Session {
        Session {
            servers,
            security,
            id: 0,
            password: [0; 16],
            timeout: TIMEOUT,
            last_zxid: Arc::default(),
            tls_error: None,
            watches: Vec::new(),
            ended: Arc::default(),
        }
    }

    /// Opens the session; each server is tried once.
    pub async fn open(&mut self) -> Result<Connection, Error> {
        let deadline = Instant::now() + self.timeout;
        let connection = self.try_each(deadline).await?;
        connection.ok_or_else(|| self.tls_error.take().unwrap_or(Error::NoHosts))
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
            match self.handshake(&server).await {
                Ok(connection) => return Ok(Some(connection)),
                Err(error) if error.is_fatal() => return Err(error),
                Err(error @ Error::Tls(_)) => self.tls_error = Some(error),
                Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Opens or resumes the session on one server, authenticates, and restores the watches.
    async fn handshake(&mut self, server: &(String, u16)) -> Result<Connection, Error> {
        let connect_request = ConnectRequest {
            last_zxid_seen: self.last_zxid.load(Ordering::Relaxed),
            timeout_ms: i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX),
            session: self.id,
            password: Bytes::copy_from_slice(&self.password),
            read_only: Some(false),
        };
        let (mut connection, connect_response) =
            Connection::open(server, self.security.tls.as_ref(), &connect_request, self.read_timeout())
                .await?;
        if connect_response.session == 0 {
            return Err(Error::Expired);
        }
        (self.id, self.password) = (connect_response.session, connect_response.password);
        self.timeout = Duration::from_millis(u64::try_from(connect_response.timeout_ms).unwrap_or(0).max(1));
        let mut requests = Vec::new();
        for auth in self.security.credentials.clone() {
            match auth.secret.split_once(':').filter(|_| auth.scheme == "sasl") {
                Some(login) => self.authenticate_with_sasl(&mut connection, login).await?,
                None => requests.push(Request::auth(&auth.scheme, &auth.secret)),
            }
        }
        let watches = self.watches.iter().filter(|watch| watch.has_receiver());
        requests.extend(watches.map(|watch| Request::watch(&watch.path)));
        for request in &requests {
            let xid = connection.send(request);
            self.await_reply(&mut connection, xid).await?;
        }
        // A server that requires SASL reports it only on the next request, so send a ping to find out.
        connection.ping();
        self.await_reply(&mut connection, XID_PING).await?;
        Ok(connection)
    }

    /// Authenticates with DIGEST-MD5, and checks that the server knows the password too.
    async fn authenticate_with_sasl(
        &mut self,
        connection: &mut Connection,
        login: (&str, &str),
    ) -> Result<(), Error> {
        let challenge = self.exchange_token(connection, "").await?;
        let random = || {
            getrandom::u64()
                .map_err(|error| Error::Connection(format!("cannot generate a random number: {error}")))
        };
        let cnonce = format!("{:016x}{:016x}", random()?, random()?);
        // A server without SASL sends no challenge.
        let response =
            digest_md5::respond(&challenge, login, digest_md5::URI, &cnonce).ok_or(Error::AuthFailed)?;
        let proof = self.exchange_token(connection, &response.token).await?;
        if proof == response.proof { Ok(()) } else { Err(Error::AuthFailed) }
    }

    async fn exchange_token(&mut self, connection: &mut Connection, token: &str) -> Result<String, Error> {
        let xid = connection.send(&Request::sasl(token.as_bytes()));
        let token = self.await_reply(connection, xid).await?.buffer()?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&token).into_owned())
    }

    async fn await_reply(&mut self, connection: &mut Connection, awaited: i32) -> Result<Reader, Error> {
        loop {
            let received = timeout(self.read_timeout(), connection.receive()).await;
            match received.map_err(|_| Error::Timeout)?? {
                Message::Event(kind, path) => self.notify(&Event::Node { kind, path }),
                Message::Reply(header, _) if header.error != 0 => return Err(Error::of_code(header.error)),
                Message::Reply(header, body) if header.xid == awaited => return Ok(body),
                Message::Reply(..) => return Err(Error::Malformed),
            }
        }
    }

    /// Returns how long a connection may be silent before it counts as broken: 40% of the session timeout.
    /// Pings are sent more often, so a healthy connection never reaches this limit.
    fn read_timeout(&self) -> Duration {
        self.timeout * 2 / 5
    }

    fn notify(&self, event: &Event) {
        self.watches.iter().for_each(|watch| watch.notify(event));
    }

    /// Serves requests until the session ends or the client is dropped.
    pub async fn run(mut self, mut connection: Connection, mut queue: mpsc::Receiver<QueuedRequest>) {
        let end = loop {
            let mut in_flight = InFlight::new();
            let Err(error) = self.serve_connection(&mut connection, &mut queue, &mut in_flight).await else {
                break Error::Closed;
            };
            for (_, _, respond) in in_flight {
                let _ = respond.send(Err(error.clone())); // the caller may have been cancelled
            }
            if error.is_fatal() {
                break error;
            }
            match self.reopen(connection.last_received).await {
                Ok(next) => connection = next,
                Err(error) => break error,
            }
            self.notify(&Event::Missed);
        };
        // Store the error that ended the session before the channels close, because callers look it up as
        // soon as they find a channel closed.
        let _ = self.ended.set(end);
    }

    /// Tries to resume the session on any server. Gives up once so much time has passed that the session must
    /// have expired.
    async fn reopen(&mut self, last_received: Instant) -> Result<Connection, Error> {
        let deadline = last_received + self.timeout * 7 / 5;
        let mut backoff = Backoff::default();
        loop {
            match self.try_each(deadline).await {
                Ok(Some(connection)) => return Ok(connection),
                Ok(None) => backoff.wait().await,
                Err(Error::Timeout) => return Err(Error::Expired),
                Err(error) => return Err(error),
            }
        }
    }

    /// Serves requests on one connection until it fails, or closes the session if the client was dropped.
    async fn serve_connection(
        &mut self,
        connection: &mut Connection,
        queue: &mut mpsc::Receiver<QueuedRequest>,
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
                    Message::Event(kind, path) => self.notify(&Event::Node { kind, path }),
                    Message::Reply(header, body) => {
                        self.last_zxid.fetch_max(header.zxid, Ordering::Relaxed);
                        let error = (header.error != 0).then(|| Error::of_code(header.error));
                        if let Some(error) = error.clone().filter(Error::is_fatal) {
                            return Err(error);
                        }
                        if header.xid == XID_PING {
                            continue;
                        }
                        let response = in_flight.pop_front().filter(|(xid, ..)| *xid == header.xid);
                        let Some((_, watch, respond)) = response else { return Err(Error::Malformed) };
                        if error.is_none() {
                            self.watches.retain(Watch::has_receiver);
                            self.watches.extend(watch);
                        }
                        let _ = respond.send(error.map_or(Ok(body), Err)); // the caller may have been cancelled
                    }
                },
                next = queue.recv(), if in_flight.len() < IN_FLIGHT_MAX => match next {
                    Some(QueuedRequest { request, watch, respond }) => {
                        in_flight.push_back((connection.send(&request), watch, respond));
                    }
                    None => {
                        let xid = connection.send(&Request::bare(opcode::CLOSE_SESSION));
                        // Wait for the reply or for the server to close the connection.
                        while let Ok(Ok(message)) = timeout(self.read_timeout(), connection.receive()).await {
                            if matches!(message, Message::Reply(header, _) if header.xid == xid) {
                                break;
                            }
                        }
                        return Ok(());
                    }
                },
                _ = tick.tick() => {
                    let read_timeout = self.read_timeout();
                    if connection.last_received.elapsed() >= read_timeout {
                        let message = format!("no response from the server within {}ms", read_timeout.as_millis());
                        return Err(Error::Connection(message));
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};
    use quorate_core::watches::change::EventKind;
    use quorate_proto::zookeeper::jute::take_frame;
    use quorate_proto::zookeeper::records::{
        ConnectResponse, begin_frame, end_frame, put_event, put_reply_header,
    };
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::super::{Client, Credential, Event};
    use super::*;

    /// The server side of a connection in a mock ZooKeeper server.
    struct Server {
        stream: TcpStream,
        input: BytesMut,
    }

    impl Server {
        async fn accept(listener: &TcpListener, session: i64) -> (Server, ConnectRequest) {
            let (stream, _) = listener.accept().await.expect("a client");
            let mut server = Server { stream, input: BytesMut::new() };
            let connect_request = ConnectRequest::read(&mut server.frame().await).expect("a connect request");
            let mut out = BytesMut::new();
            let connect_response =
                ConnectResponse { timeout_ms: 4000, session, password: [7; 16], read_only: Some(false) };
            connect_response.put(&mut out);
            server.stream.write_all(&out).await.expect("written");
            (server, connect_request)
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
        async fn respond(&mut self, code: i32, error: i32) {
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
    async fn reconnect_restores_session_credentials_and_watches() {
        let (listener, address) = listener().await;
        let server_side = async {
            let (mut first, connect_request) = Server::accept(&listener, 9).await;
            assert_eq!(connect_request.session, 0);
            first.respond(opcode::AUTH, 0).await;
            first.respond(opcode::PING, 0).await;
            first.respond(opcode::ADD_WATCH, 0).await;
            first.respond(opcode::GET_CHILDREN, -101).await;
            drop(first);
            let (mut second, connect_request) = Server::accept(&listener, 9).await;
            assert_eq!(
                (connect_request.session, &connect_request.password[..], connect_request.last_zxid_seen),
                (9, &[7; 16][..], 5)
            );
            second.respond(opcode::AUTH, 0).await;
            second.respond(opcode::ADD_WATCH, 0).await;
            second.respond(opcode::PING, 0).await;
            let mut out = BytesMut::new();
            put_event(&mut out, 6, EventKind::NodeDeleted, "/a/b");
            second.stream.write_all(&out).await.expect("written");
            drop(second);
            Server::accept(&listener, 0).await // expired
        };
        let client_side = async {
            let identity = Credential { scheme: "digest".into(), secret: "ann:secret".into() };
            let client = Client::connect(&address, Security { credentials: vec![identity], tls: None })
                .await
                .expect("connected");
            let mut changes = client.watch("/a").await.expect("watched");
            let missing = client.children("/a").await.expect_err("the node does not exist");
            assert_eq!(missing.to_string(), "no such node");
            assert_eq!(changes.changed().await, Event::Missed);
            let deleted = Event::Node { kind: EventKind::NodeDeleted, path: "/a/b".into() };
            assert_eq!(changes.changed().await, deleted);
            assert_eq!(changes.changed().await, Event::Ended(Error::Expired));
            assert_eq!(client.children("/a").await, Err(Error::Expired));
        };
        tokio::join!(server_side, client_side);
    }

    #[tokio::test]
    async fn a_rejected_credential_fails_the_connect() {
        let (listener, address) = listener().await;
        let server_side = async {
            let (mut server, _) = Server::accept(&listener, 9).await;
            server.respond(opcode::AUTH, -115).await;
        };
        let identity = Credential { scheme: "nope".into(), secret: "ann".into() };
        let security = Security { credentials: vec![identity], tls: None };
        let (connected, ()) = tokio::join!(Client::connect(&address, security), server_side);
        assert_eq!(connected.expect_err("the credential is rejected"), Error::AuthFailed);
    }
}
