//! Implements `Session.Open`, the bidirectional gRPC stream that carries a client's session.
//!
//! A `Reader` decodes the client's frames and puts their requests, in order, into the session's request queue
//! (the inbox). When the inbox is full, reading pauses, and HTTP/2 flow control slows the client down. A
//! `Writer` drains the session's queue of outgoing messages (the outbox), and batches them into frames. Claims and
//! their notices bypass both queues.

mod claims;
mod whole_values;
mod window;
mod writer;

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_coordination::auth::merge_identities;
use quorate_coordination::connection::{Connect, Connection, SessionKind};
use quorate_coordination::inbox::{InboxSender, Incoming};
use quorate_coordination::limits::too_large;
use quorate_coordination::outbox::{Outbox, Outgoing};
use quorate_core::access::acl::Identity;
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, SessionId, WriteNumber, Zxid};
use quorate_core::operations::command::Operation;
use quorate_core::operations::request::ReadRequest;
use quorate_discovery::holdings::claims::Registrations;
use quorate_frontends::requests::ResponseCounters;
use quorate_locks::claims::Claims;
use quorate_proto::convert::results::connected;
use quorate_proto::convert::{SessionRequest, bytes16};
use quorate_proto::v1;
use quorate_runtime::tasks::TaskGuard;
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

use self::claims::claim_from_wire;
use self::whole_values::WholeValues;
use self::window::{Arrival, Window};
use self::writer::Writer;
use super::authorization::CallIdentities;
use super::caller::{ServiceContext, caller_of, to_status};
use super::decoding::{SessionFrame, SessionFrames, Undecoded};
use super::large_responses::{Streamed, streaming_replies};

/// The maximum size of the label with which a client names itself. A longer one is rejected.
const LABEL_BYTES_MAX: usize = 256;

/// The `Session` service.
#[derive(Debug)]
pub struct SessionService {
    context: ServiceContext,
    responses: ResponseCounters,
}

impl SessionService {
    /// Creates the service and its request counters.
    pub fn new(context: ServiceContext) -> SessionService {
        let responses = ResponseCounters::new(context.coordinator.metrics(), "session");
        SessionService { context, responses }
    }
}

#[tonic::async_trait]
impl v1::session_server::Session for SessionService {
    type OpenStream = Streamed<v1::ServerFrame>;

    async fn open(
        &self,
        request: Request<Streaming<v1::ClientFrame>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let known = self.context.identities_of(&request);
        // The session checks its own credentials, among which a renewed token replaces the one in the headers.
        if let Some(call) = request.extensions().get::<CallIdentities>() {
            call.complete(&[]);
        }
        let mut caller = caller_of(&request);
        let mut incoming = SessionFrames::of(&request)?;
        let no_connect = || {
            Status::invalid_argument("connect: this field is required in the first frame of a session stream")
        };
        let mut first = incoming.next().await?.ok_or_else(no_connect)?;
        let connect_request = first.head.connect.take().ok_or_else(no_connect)?;
        caller.is_upkeep = connect_request.resume.is_some();
        let is_library = connect_request.with_claims || connect_request.own_failover;
        if is_library {
            caller.note_own_failover();
        }
        let attached = async {
            if connect_request.label.len() > LABEL_BYTES_MAX {
                let size = format!("{} bytes", connect_request.label.len());
                return Err(too_large("connect.label", size, LABEL_BYTES_MAX));
            }
            let identities = self.context.log_in(known, &connect_request.credentials).await?;
            self.context.coordinator.authorizer().admit_connection(&caller, &identities)?;
            let resume = match connect_request.resume {
                None => None,
                Some(resume) => Some((
                    SessionId(resume.session_id),
                    bytes16(&resume.password, "connect.resume.password")?,
                )),
            };
            let connect = Connect {
                resume,
                timeout_ms: connect_request.timeout_ms,
                last_zxid_seen: Zxid(connect_request.last_zxid_seen),
                acknowledged: WriteNumber(first.head.acknowledged),
                identities: identities.clone(),
            };
            let sessions = self.context.coordinator.sessions();
            let connected = match connect_request.with_claims {
                true => sessions.connect_with_claims(connect).await,
                false => sessions.connect(connect, SessionKind::Plain).await,
            };
            connected.map(|connection| (connection, identities))
        };
        let (connection, identities): (Connection, _) = match attached.await {
            Ok(attached) => attached,
            Err(error) => {
                let greeting = Some(v1::server_frame::Greeting::Refused(error.into()));
                let frame = v1::ServerFrame { greeting, ..Default::default() };
                return Ok(Response::new(Box::pin(futures_util::stream::once(async move { Ok(frame) }))));
            }
        };
        self.context.coordinator.authorizer().report_denied_watches(&connection.attachment);
        let port = caller.address.map(|address| address.port());
        let label = connect_request.label;
        self.context.coordinator.sessions().describe_connection(connection.attachment.session, port, label);
        let accepted = v1::Connected {
            with_claims: connect_request.with_claims,
            read_only: connection.read_only.clone().map(Into::into),
            ..connected(connection.attachment, self.context.coordinator.member(), connection.zxid)
        };
        let is_read_only = connection.read_only.is_some();
        let takes_claims = is_library && !is_read_only;
        let (claims, notices) = takes_claims
            .then(|| {
                Claims::new(
                    self.context.discovery.locks(),
                    Registrations::new(&self.context.discovery),
                    &connection,
                )
            })
            .unzip();
        let identities = Arc::new(Mutex::new(identities));
        let backlog = connection.outbox.backlog().clone();
        let (receipts, received) =
            connect_request.whole_values.then(|| watch::channel(Arrival::now(0))).unzip();
        let whole_values = received.map(|received| {
            let coordinator = self.context.coordinator.clone();
            WholeValues::new(coordinator, identities.clone(), Window::new(received), &backlog)
        });
        let reader = Reader {
            context: self.context.clone(),
            identities,
            session: connection.attachment.session,
            epoch: connection.attachment.epoch,
            acknowledged: first.head.acknowledged,
            inbox: connection.inbox,
            closer: connection.closer,
            claims,
            receipts,
            request_bytes_since_receipt: 0,
            is_read_only,
        };
        connection.outbox.accept_shared_reads();
        let writer = Writer {
            greeting: Some(v1::server_frame::Greeting::Connected(accepted)),
            outbox: connection.outbox,
            notices,
            whole_values,
            receiving: incoming.progress(),
            delivery: self.context.coordinator.metrics().delivery.clone(),
            responses: self.responses.clone(),
            _reader: TaskGuard::spawn("session reader", reader.run(first, incoming)),
            _connection: connection.guard,
        };
        let frames = futures_util::stream::unfold(Some(writer), |writer| async move {
            let mut writer = writer?;
            match writer.next_frame().await {
                Ok(Some(frame)) => Some((Ok(frame), Some(writer))),
                Ok(None) => None,
                Err(reason) => Some((Err(to_status(reason)), None)),
            }
        });
        Ok(streaming_replies(frames, backlog))
    }
}

/// Reads the client's frames and forwards their requests to the session's inbox.
struct Reader {
    context: ServiceContext,
    /// The identities that the client has authenticated as so far.
    identities: Arc<Mutex<Vec<Identity>>>,
    session: SessionId,
    epoch: AttachEpoch,
    acknowledged: u64,
    inbox: InboxSender,
    closer: Outbox,
    claims: Option<Claims<Registrations>>,
    receipts: Option<watch::Sender<Arrival>>,
    request_bytes_since_receipt: usize,
    is_read_only: bool,
}

/// Signals that the connection has closed.
struct Ended;

impl Reader {
    async fn run(mut self, first: SessionFrame, mut incoming: SessionFrames) {
        // Boxed, so that an idle session does not hold these futures' memory.
        let mut served = Box::pin(self.take(first)).await;
        while served.is_ok() {
            match incoming.next().await {
                Ok(Some(frame)) => served = Box::pin(self.take(frame)).await,
                Ok(None) => return, // the client closed the stream; returning drops the inbox
                Err(status) => {
                    self.closer.close(Error::new(ErrorKind::Unavailable, status.message()));
                    return;
                }
            }
        }
    }

    async fn take(&mut self, mut frame: SessionFrame) -> Result<(), Ended> {
        self.acknowledged = self.acknowledged.max(frame.head.acknowledged);
        if let Some(receipts) = self.receipts.as_ref().filter(|_| frame.head.receipt) {
            receipts.send_replace(Arrival::now(std::mem::take(&mut self.request_bytes_since_receipt)));
        }
        if let Some(heartbeat) = &frame.head.heartbeat {
            // The outbox is closed, so the client gets no more responses. Do not keep its session alive.
            if self.closer.is_closed() {
                return Err(Ended);
            }
            if self.is_read_only {
                self.inbox
                    .send(Incoming::Heartbeat { sequence: heartbeat.sequence })
                    .await
                    .map_err(|_| Ended)?;
            } else {
                // Heartbeats bypass the request queue. They only keep the session alive at the leader, so their
                // order relative to requests does not matter.
                self.context.coordinator.sessions().heartbeat(self.session, self.epoch, heartbeat.sequence);
            }
        }
        loop {
            let request = match frame.next_request() {
                Ok(Some(request)) => request,
                Ok(None) => return Ok(()),
                Err(error) => {
                    self.closer.close(Error::new(ErrorKind::Unavailable, error.detail));
                    return Err(Ended);
                }
            };
            if self.receipts.is_some() {
                self.request_bytes_since_receipt += request.as_ref().map_or(0, prost::Message::encoded_len);
            }
            if let Some(claims) = &mut self.claims
                && let Ok(v1::Request { xid, operation: Some(v1::request::Operation::Claim(claim)), .. }) =
                    request
            {
                claims.wait_for_capacity().await;
                match claim_from_wire(xid, *claim) {
                    Ok(claim) => claims.submit(xid, claim, &self.identities.lock()),
                    Err(error) => claims.reject(xid, error),
                }
                // Nothing else makes a frame with many claims yield to other connections.
                tokio::task::consume_budget().await;
                continue;
            }
            let Some(mut incoming) = self.decode(request).await else { continue };
            if let Incoming::Read { xid, request: ReadRequest::Sessions, .. } = incoming
                && let Err(error) = Box::pin(self.authorise_operator()).await
            {
                incoming = Incoming::Rejected { xid, error };
            }
            self.inbox.send(incoming).await.map_err(|_| Ended)?;
        }
    }

    /// Checks that the client has the operator role. Listing sessions requires that role on a session stream,
    /// as it does in `Cluster.ListSessions`.
    async fn authorise_operator(&self) -> Result<(), Error> {
        let identities = self.identities.lock().clone();
        self.context.administration.authorise("list_sessions", &identities, Role::Operator).await
    }

    async fn decode(&mut self, request: Result<v1::Request, Undecoded>) -> Option<Incoming> {
        let acknowledged = WriteNumber(self.acknowledged);
        let (xid, number, decoded) = match request {
            Ok(request) => (
                request.xid,
                request.write_number,
                SessionRequest::from_wire(request, self.session).map_err(Error::from),
            ),
            Err(Undecoded { xid, write_number, error }) => (xid, write_number, Err(error)),
        };
        match decoded {
            Ok(SessionRequest::Write { number, operation }) => {
                Some(Incoming::Write { number, acknowledged, operation })
            }
            Ok(SessionRequest::Read { xid, request, consistency }) => {
                Some(Incoming::Read { xid, request, consistency })
            }
            Ok(SessionRequest::Auth { xid, scheme, credential }) => {
                let known = self.identities.lock().clone();
                match self.context.authenticate(&known, &scheme, &credential).await {
                    Ok(identities) => {
                        Some(match merge_identities(&mut self.identities.lock(), &identities) {
                            Ok(()) => Incoming::Identified { xid, identities },
                            Err(error) => Incoming::Rejected { xid, error },
                        })
                    }
                    Err(error) => {
                        self.closer.push(Outgoing::Read {
                            xid,
                            reply: quorate_core::operations::reply::ReadReply {
                                zxid: Zxid(0),
                                result: Err(error.clone()),
                            },
                        });
                        self.closer.close(error);
                        None
                    }
                }
            }
            // Submit an invalid write as a rejected operation. It then still uses up its write number, and
            // the session's write numbers stay consecutive.
            Err(error) if number > 0 => Some(Incoming::Write {
                number: WriteNumber(number),
                acknowledged,
                operation: Operation::Rejected(error),
            }),
            Err(error) => Some(Incoming::Rejected { xid, error }),
        }
    }
}
