//! Implements `Session.Open`, the bidirectional gRPC stream that carries a client's session.
//!
//! A `Reader` decodes the client's frames and puts their requests, in order, into the session's request queue
//! (the inbox). When the inbox is full, reading pauses, and HTTP/2 flow control slows the client down. A
//! `Writer` drains the session's queue of outgoing messages (the outbox), and batches them into frames.

use bytes::Bytes;
use prometheus::Histogram;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use quorate_coordination::auth::merge_identities;
use quorate_coordination::client_memory::Backlog;
use quorate_coordination::connection::{Connect, Connection, ConnectionGuard};
use quorate_coordination::inbox::{InboxSender, Incoming};
use quorate_coordination::outbox::{Encoding, Outbox, OutboxReader, Outgoing, SharedRead};
use quorate_core::access::acl::Identity;
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, SessionId, WriteNumber, Zxid};
use quorate_core::operations::command::Operation;
use quorate_core::operations::request::ReadRequest;
use quorate_frontends::requests::ResponseCounters;
use quorate_proto::convert::results::connected;
use quorate_proto::convert::{SessionRequest, bytes16, reply_to_read, reply_to_write};
use quorate_proto::v1;
use quorate_runtime::tasks::TaskGuard;
use tonic::{Request, Response, Status, Streaming};

use super::authorization::CallIdentities;
use super::caller::{ServiceContext, caller_of, to_status};
use super::decoding::{SessionFrame, SessionFrames, Undecoded};
use super::large_responses::{Reply, Streamed, streaming_replies};

/// Maximum number of messages in one frame.
const FRAME_MESSAGES: usize = 256;
/// The field number of `ServerFrame.messages`.
const MESSAGES_FIELD: u32 = 3;
/// The field number of `ServerMessage.reply`.
const REPLY_FIELD: u32 = 1;
/// The field number of `Reply.read`.
const READ_FIELD: u32 = 5;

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
        let attached = async {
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
            self.context
                .coordinator
                .sessions()
                .connect(connect)
                .await
                .map(|connection| (connection, identities))
        };
        let (connection, identities): (Connection, _) = match attached.await {
            Ok(attached) => attached,
            Err(error) => {
                let greeting = Some(v1::server_frame::Greeting::Refused(error.into()));
                let frame = v1::ServerFrame { greeting, messages: Vec::new() };
                return Ok(Response::new(Box::pin(futures_util::stream::once(async move { Ok(frame) }))));
            }
        };
        self.context.coordinator.authorizer().report_denied_watches(&connection.attachment);
        if let Some(address) = caller.address {
            self.context
                .coordinator
                .sessions()
                .set_client_port(connection.attachment.session, address.port());
        }
        let accepted = connected(connection.attachment, self.context.coordinator.member(), connection.zxid);
        let reader = Reader {
            context: self.context.clone(),
            identities,
            session: connection.attachment.session,
            epoch: connection.attachment.epoch,
            acknowledged: first.head.acknowledged,
            inbox: connection.inbox,
            closer: connection.closer,
        };
        connection.outbox.accept_shared_reads();
        let backlog = connection.outbox.backlog().clone();
        let writer = Writer {
            greeting: Some(v1::server_frame::Greeting::Connected(accepted)),
            outbox: connection.outbox,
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
    identities: Vec<Identity>,
    session: SessionId,
    epoch: AttachEpoch,
    acknowledged: u64,
    inbox: InboxSender,
    closer: Outbox,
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
        if let Some(heartbeat) = &frame.head.heartbeat {
            // The outbox is closed, so the client gets no more responses. Do not keep its session alive.
            if self.closer.is_closed() {
                return Err(Ended);
            }
            // Heartbeats bypass the request queue. They only keep the session alive at the leader, so their
            // order relative to requests does not matter.
            self.context.coordinator.sessions().heartbeat(self.session, self.epoch, heartbeat.sequence);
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
        self.context.administration.authorise("list_sessions", &self.identities, Role::Operator).await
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
                match self.context.authenticate(&self.identities, &scheme, &credential).await {
                    Ok(identities) => Some(match merge_identities(&mut self.identities, &identities) {
                        Ok(()) => Incoming::Identified { xid, identities },
                        Err(error) => Incoming::Rejected { xid, error },
                    }),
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

/// Turns the session's outbox into frames. Dropping it detaches the session.
struct Writer {
    greeting: Option<v1::server_frame::Greeting>,
    outbox: OutboxReader,
    delivery: Histogram,
    responses: ResponseCounters,
    _reader: TaskGuard,
    _connection: ConnectionGuard,
}

impl Writer {
    /// Returns the next frame, or `None` when the connection has closed normally.
    async fn next_frame(&mut self) -> Result<Option<Reply<v1::ServerFrame>>, Error> {
        if let Some(greeting) = self.greeting.take() {
            return Ok(Some(Reply::Message(v1::ServerFrame {
                greeting: Some(greeting),
                messages: Vec::new(),
            })));
        }
        let taken = self.outbox.take(FRAME_MESSAGES).await?;
        if taken.is_empty() {
            return Ok(None);
        }
        let _timer = self.delivery.start_timer();
        taken.iter().for_each(|outgoing| self.responses.record(outgoing));
        Ok(Some(frame_of(taken, self.outbox.backlog())))
    }
}

/// Builds one frame from the outgoing messages in `taken`.
///
/// If several sessions share a large read result, its bytes are not copied into the frame. Instead, the frame
/// is returned as a list of encoded buffers, one of which is the shared result. The client decodes their
/// concatenation as a single frame.
fn frame_of(taken: Vec<Outgoing>, backlog: &Backlog) -> Reply<v1::ServerFrame> {
    let mut frame = v1::ServerFrame { greeting: None, messages: Vec::with_capacity(taken.len()) };
    let mut parts: Vec<Bytes> = Vec::new();
    for outgoing in taken {
        frame.messages.push(match outgoing {
            Outgoing::Write { number, reply } => reply_to_write(number, reply).into(),
            Outgoing::Read { xid, reply } => reply_to_read(xid, reply).into(),
            Outgoing::Event(event) => (&event).into(),
            Outgoing::Heartbeat { sequence, zxid, delivered_through } => {
                let delivered_through = Some(delivered_through.into());
                let response = v1::HeartbeatAnswer { sequence, zxid: zxid.0, delivered_through };
                v1::ServerMessage { message: Some(v1::server_message::Message::Heartbeat(response)) }
            }
            Outgoing::SharedRead { xid, zxid, shared } => {
                let (mut own, result) = (std::mem::take(&mut frame).encode_to_vec(), encoded_result(&shared));
                let mut head = v1::Reply { xid, zxid: zxid.0, ..Default::default() }.encode_to_vec();
                put_field_header(&mut head, READ_FIELD, result.len());
                let mut reply = Vec::new();
                put_field_header(&mut reply, REPLY_FIELD, head.len() + result.len());
                put_field_header(&mut own, MESSAGES_FIELD, reply.len() + head.len() + result.len());
                parts.extend([backlog.hold([own, reply, head].concat().into()), result]);
                continue;
            }
        });
    }
    if parts.is_empty() {
        return Reply::Message(frame);
    }
    if !frame.messages.is_empty() {
        parts.push(backlog.hold(frame.encode_to_vec().into()));
    }
    Reply::Parts(parts)
}

/// Encodes a read result that several sessions share as a `ReadResult` message. The encoding is cached.
fn encoded_result(shared: &SharedRead) -> Bytes {
    shared.encoded(Encoding::Protobuf, |reply| {
        reply.result.clone().map(v1::ReadResult::from).unwrap_or_default().encode_to_vec().into()
    })
}

/// Appends the key and the length of a field that contains a message.
fn put_field_header(out: &mut Vec<u8>, field: u32, length: usize) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}
