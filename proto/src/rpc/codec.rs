//! A type-erased codec for tonic: incoming messages are raw bytes, and outgoing messages are [`Outgoing`].

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use prost::Message;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::BoxStream;
use tonic::codegen::tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status};
use tonic_prost::ProstDecoder;

/// A message of any type, ready to be written into a frame.
pub struct Outgoing(Box<dyn WriteMessage>);

trait WriteMessage: Send + Sync {
    fn bytes(&self) -> usize;

    fn write(&self, frame: &mut EncodeBuf<'_>);
}

impl<M: Message> WriteMessage for M {
    fn bytes(&self) -> usize {
        self.encoded_len()
    }

    fn write(&self, frame: &mut EncodeBuf<'_>) {
        frame.reserve(self.encoded_len());
        self.encode_raw(frame);
    }
}

impl Outgoing {
    /// Erases the type of `message`.
    pub fn new(message: impl Message + 'static) -> Outgoing {
        Outgoing(Box::new(message))
    }

    /// Returns the size of the encoded message.
    pub(super) fn bytes(&self) -> usize {
        self.0.bytes()
    }
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Outgoing(…)")
    }
}

/// Decodes the body of a raw request as `M`.
///
/// # Errors
/// Returns `INTERNAL`, like tonic's own codec, if the bytes are not a valid `M`.
pub fn decode<M: Message + Default>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, body) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, message(body)?))
}

/// Decodes the body of a raw response as `M`.
///
/// # Errors
/// Returns `INTERNAL`, like tonic's own codec, if the bytes are not a valid `M`.
pub fn decode_response<M: Message + Default>(response: Response<Bytes>) -> Result<Response<M>, Status> {
    let (metadata, body, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, message(body)?, extensions))
}

fn message<M: Message + Default>(body: Bytes) -> Result<M, Status> {
    M::decode(body).map_err(|error| Status::internal(error.to_string()))
}

/// A stream of messages of any type.
pub struct OutgoingStream(BoxStream<Outgoing>);

impl OutgoingStream {
    /// Erases the type of the messages in `stream`.
    pub fn new<M: Message + 'static>(
        stream: impl Stream<Item = Result<M, Status>> + Send + 'static,
    ) -> OutgoingStream {
        OutgoingStream(Box::pin(stream.map(|message| message.map(Outgoing::new))))
    }
}

impl Stream for OutgoingStream {
    type Item = Result<Outgoing, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

impl fmt::Debug for OutgoingStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OutgoingStream(…)")
    }
}

/// The type-erased codec that both clients and servers use.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = BytesCodec;
    type Decoder = BytesCodec;

    fn encoder(&mut self) -> BytesCodec {
        BytesCodec
    }

    fn decoder(&mut self) -> BytesCodec {
        BytesCodec
    }
}

impl Encoder for BytesCodec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, frame: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.write(frame);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    /// Returns the frame's bytes without copying them.
    fn decode(&mut self, frame: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(frame.copy_to_bytes(frame.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

/// The codec of a bidirectional stream that sends `E` and receives `D`.
#[derive(Debug)]
pub struct StreamCodec<E, D>(PhantomData<fn(E) -> D>);

impl<E, D> Default for StreamCodec<E, D> {
    fn default() -> Self {
        StreamCodec(PhantomData)
    }
}

impl<E: Message + 'static, D: Message + Default + 'static> Codec for StreamCodec<E, D> {
    type Encode = E;
    type Decode = D;
    type Encoder = Self;
    type Decoder = ProstDecoder<D>;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> ProstDecoder<D> {
        ProstDecoder::new(small_buffers())
    }
}

impl<E: Message, D> Encoder for StreamCodec<E, D> {
    type Item = E;
    type Error = Status;

    fn encode(&mut self, message: E, frame: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.write(frame);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

/// Returns buffers that start small and grow on demand. With tonic's default, each open call holds 8 KiB for each
/// direction, however little it sends. Ready messages are still combined into frames of tonic's usual 32 KiB.
fn small_buffers() -> BufferSettings {
    BufferSettings::new(512, 32 << 10)
}
