//! The gRPC server for peers that do not support [`crate::frames`]. A
//! [`PeerHandler`](crate::peer::PeerHandler) handles the requests.

use std::pin::Pin;

use futures_util::{Stream, StreamExt};
use quorate_proto::quorate::peer::v1::Parcel;
use quorate_proto::quorate::peer::v1::peer_server::{Peer, PeerServer};
use tonic::{Request, Response, Status, Streaming};

use crate::grpc_client::MESSAGE_BYTES_MAX;
use crate::peer::{Inbound, PeerError, PeerSwitch, StreamKind};

/// The gRPC service in front of a [`PeerHandler`](crate::peer::PeerHandler).
#[derive(Debug)]
pub struct PeerListener {
    switch: PeerSwitch,
}

/// Creates the gRPC service for the peer port.
pub fn peer_server(switch: PeerSwitch) -> PeerServer<PeerListener> {
    PeerServer::new(PeerListener { switch })
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

type Responses = Pin<Box<dyn Stream<Item = Result<Parcel, Status>> + Send>>;

impl PeerListener {
    fn open_stream(
        &self,
        kind: StreamKind,
        request: Request<Streaming<Parcel>>,
    ) -> Result<Response<Responses>, Status> {
        let handler = self.switch.current().map_err(|error| status(&error))?;
        let inbound: Inbound = Box::pin(request.into_inner().map(|parcel| match parcel {
            Ok(parcel) => Ok(parcel.body),
            Err(status) => Err(PeerError::Unreachable(status.to_string())),
        }));
        let responses = handler.stream(kind, inbound).map(|response| match response {
            Ok(body) => Ok(Parcel { body }),
            Err(error) => Err(status(&error)),
        });
        Ok(Response::new(Box::pin(responses)))
    }
}

#[tonic::async_trait]
impl Peer for PeerListener {
    async fn call(&self, request: Request<Parcel>) -> Result<Response<Parcel>, Status> {
        let handler = self.switch.current().map_err(|error| status(&error))?;
        match handler.call(request.into_inner().body).await {
            Ok(body) => Ok(Response::new(Parcel { body })),
            Err(error) => Err(status(&error)),
        }
    }

    type AppendStream = Responses;

    async fn append(&self, request: Request<Streaming<Parcel>>) -> Result<Response<Responses>, Status> {
        self.open_stream(StreamKind::Append, request)
    }

    type ProposeStream = Responses;

    async fn propose(&self, request: Request<Streaming<Parcel>>) -> Result<Response<Responses>, Status> {
        self.open_stream(StreamKind::Propose, request)
    }

    type SnapshotStream = Responses;

    async fn snapshot(&self, request: Request<Streaming<Parcel>>) -> Result<Response<Responses>, Status> {
        self.open_stream(StreamKind::Snapshot, request)
    }
}

fn status(error: &PeerError) -> Status {
    match error {
        PeerError::Rejected(reason) => Status::failed_precondition(reason.to_string()),
        PeerError::Unreachable(_) | PeerError::Timeout(_) => Status::unavailable(error.to_string()),
    }
}
