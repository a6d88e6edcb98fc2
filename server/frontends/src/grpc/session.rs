//! `Session.Open`: the stream of a client's session.
//!
//! The reader decodes frames and puts requests into the session's inbox, in order. When the inbox is full it
//! stops reading, and HTTP/2 flow control slows the client down. The writer drains the outbox and batches the
//! queued messages into one frame.

use std::pin::Pin;

use futures_util::Stream;
use prometheus::Histogram;
use quorate_core::acl::Identity;
use quorate_core::command::Operation;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, SessionId, WriteNumber, Zxid};
use quorate_core::request::ReadRequest;
use quorate_core::roles::Role;
use quorate_proto::convert::results::connected;
use quorate_proto::convert::{SessionRequest, bytes16, reply_to_read, reply_to_write};
use quorate_proto::v1;
use tonic::{Request, Response, Status, Streaming};

use super::caller::{ServiceContext, to_status};
use super::large_requests::Requests;
use super::large_responses::streaming;
use crate::administration::Administration;
use crate::requests::ResponseCounters;
use quorate_coordination::auth::merge_identities;
use quorate_coordination::connection::{Connect, Connection, ConnectionGuard};
use quorate_coordination::inbox::{InboxSender, Incoming};
use quorate_coordination::outbox::{Outbox, OutboxReader, Outgoing};
use quorate_runtime::tasks::TaskGuard;

/// Maximum number of messages in one frame.
const FRAME_MESSAGES: usize = 256;

/// The `Session` service.
#[derive(Debug)]
pub struct SessionService {
    context: ServiceContext,
    administration: Administration,
    responses: ResponseCounters,
}

impl SessionService {
    /// Creates the service and its request counters.
    pub fn new(context: ServiceContext, administration: Administration) -> SessionService {
        let responses = ResponseCounters::new(context.coordinator.metrics(), "session");
        SessionService { context, administration, responses }
    }
}

type Frames = Pin<Box<dyn Stream<Item = Result<v1::ServerFrame, Status>> + Send>>;

#[tonic::async_trait]
impl v1::session_server::Session for SessionService {
    type OpenStream = Frames;

    async fn open(&self, request: Request<Streaming<v1::ClientFrame>>) -> Result<Response<Frames>, Status> {
        let known = self.context.identities_of(&request);
        let mut incoming = Requests::of(request);
        let Some(first) = incoming.message().await? else {
            return Err(Status::invalid_argument(
                "connect: this field is required in the first frame of a session stream",
            ));
        };
        let Some(connect_request) = first.connect else {
            return Err(Status::invalid_argument(
                "connect: this field is required in the first frame of a session stream",
            ));
        };
        let attached = async {
            let identities = self.context.log_in(known, &connect_request.credentials).await?;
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
                acknowledged: WriteNumber(first.acknowledged),
                identities: identities.clone(),
            };
            self.context.coordinator.connect(connect).await.map(|connection| (connection, identities))
        };
        let (connection, identities): (Connection, _) = match attached.await {
            Ok(attached) => attached,
            Err(error) => {
                let greeting = Some(v1::server_frame::Greeting::Refused(error.into()));
                let frame = v1::ServerFrame { greeting, messages: Vec::new() };
                return Ok(Response::new(Box::pin(futures_util::stream::once(async move { Ok(frame) }))));
            }
        };
        let accepted = connected(connection.attachment, self.context.coordinator.member(), connection.zxid);
        let reader = Reader {
            context: self.context.clone(),
            administration: self.administration.clone(),
            identities,
            session: connection.attachment.session,
            epoch: connection.attachment.epoch,
            acknowledged: first.acknowledged,
            inbox: connection.inbox,
            closer: connection.closer,
        };
        let writer = Writer {
            greeting: Some(v1::server_frame::Greeting::Connected(accepted)),
            outbox: connection.outbox,
            delivery: self.context.coordinator.metrics().delivery.clone(),
            responses: self.responses.clone(),
            _reader: TaskGuard::spawn(
                "session reader",
                reader.run(first.requests, first.heartbeat, incoming),
            ),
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
        Ok(streaming(frames))
    }
}

/// Reads the client's frames and forwards their requests to the session's inbox.
struct Reader {
    context: ServiceContext,
    administration: Administration,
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
    async fn run(
        mut self,
        requests: Vec<v1::Request>,
        heartbeat: Option<v1::Heartbeat>,
        mut incoming: Requests<v1::ClientFrame>,
    ) {
        let mut served = self.take(requests, heartbeat).await;
        while served.is_ok() {
            match incoming.message().await {
                Ok(Some(frame)) => {
                    self.acknowledged = self.acknowledged.max(frame.acknowledged);
                    served = self.take(frame.requests, frame.heartbeat).await;
                }
                Ok(None) => return, // the client closed the stream; returning drops the inbox
                Err(status) => {
                    self.closer.close(Error::new(ErrorKind::Unavailable, status.message()));
                    return;
                }
            }
        }
    }

    async fn take(
        &mut self,
        requests: Vec<v1::Request>,
        heartbeat: Option<v1::Heartbeat>,
    ) -> Result<(), Ended> {
        if let Some(heartbeat) = heartbeat {
            // The outbox is closed, so the client gets no more responses. Do not keep its session alive.
            if self.closer.is_closed() {
                return Err(Ended);
            }
            // Heartbeats bypass the request queue. They only keep the session alive at the leader, so their
            // order relative to requests does not matter.
            self.context.coordinator.heartbeat(self.session, self.epoch, heartbeat.sequence);
        }
        for request in requests {
            let Some(mut incoming) = self.decode(request).await else { continue };
            if let Incoming::Read { xid, request: ReadRequest::Sessions, .. } = incoming
                && let Err(error) = Box::pin(self.authorise_operator()).await
            {
                incoming = Incoming::Rejected { xid, error };
            }
            self.inbox.send(incoming).await.map_err(|_| Ended)?;
        }
        Ok(())
    }

    /// Checks that the client has the operator role. Listing sessions requires that role on a session stream,
    /// as it does in `Cluster.ListSessions`.
    async fn authorise_operator(&self) -> Result<(), Error> {
        self.administration
            .authorise(&self.context.coordinator, "list_sessions", &self.identities, Role::Operator)
            .await
    }

    async fn decode(&mut self, request: v1::Request) -> Option<Incoming> {
        let (xid, number) = (request.xid, request.write_number);
        let acknowledged = WriteNumber(self.acknowledged);
        let operations = match &request.operation {
            Some(v1::request::Operation::Multi(multi)) => multi.operations.len(),
            Some(v1::request::Operation::MultiRead(multi)) => multi.reads.len(),
            _ => 0,
        };
        let decoded = match self.context.coordinator.limits().check_operations(operations) {
            Ok(()) => SessionRequest::from_wire(request, self.session).map_err(Error::from),
            Err(error) => Err(error),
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
                            reply: quorate_core::reply::ReadReply {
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
    async fn next_frame(&mut self) -> Result<Option<v1::ServerFrame>, Error> {
        if let Some(greeting) = self.greeting.take() {
            return Ok(Some(v1::ServerFrame { greeting: Some(greeting), messages: Vec::new() }));
        }
        let taken = self.outbox.take(FRAME_MESSAGES).await?;
        if taken.is_empty() {
            return Ok(None);
        }
        let _timer = self.delivery.start_timer();
        taken.iter().for_each(|outgoing| self.responses.record(outgoing));
        let messages = taken.into_iter().map(message).collect();
        Ok(Some(v1::ServerFrame { greeting: None, messages }))
    }
}

fn message(outgoing: Outgoing) -> v1::ServerMessage {
    match outgoing {
        Outgoing::Write { number, reply } => reply_to_write(number, reply).into(),
        Outgoing::Read { xid, reply } => reply_to_read(xid, reply).into(),
        Outgoing::SharedRead { xid, zxid, shared } => {
            reply_to_read(xid, quorate_core::reply::ReadReply { zxid, result: shared.reply.result.clone() })
                .into()
        }
        Outgoing::Event(event) => (&event).into(),
        Outgoing::Heartbeat { sequence, zxid, delivered_through } => {
            let response = v1::HeartbeatAnswer {
                sequence,
                zxid: zxid.0,
                delivered_through: Some(delivered_through.into()),
            };
            v1::ServerMessage { message: Some(v1::server_message::Message::Heartbeat(response)) }
        }
    }
}
