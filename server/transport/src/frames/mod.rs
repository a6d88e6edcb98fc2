//! The frame protocol, which carries messages between members.
//!
//! A frame consists of a length, a kind and a body (docs/internals/formats.md). A connection carries either sequential
//! calls or one stream of a [`StreamKind`]. The dialing side announces which in its first bytes, and the
//! accepting side echoes those bytes to confirm.
//!
//! [`client`] dials and [`server`] accepts.

pub mod client;
mod pacer;
pub mod server;
mod stream;

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::codec::{Decoder, Encoder, LengthDelimitedCodec};

use crate::peer::{PeerError, StreamKind};

/// A connection that can carry frames: a socket, or the simulator's substitute.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> ByteStream for S {}

/// The maximum size of a peer message, in bytes.
const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// The magic bytes that open every connection. One byte for the [`Purpose`] follows.
const MAGIC: &[u8; 7] = b"quorate";
/// The length of the magic bytes plus the purpose byte.
const OPENING_BYTES: usize = MAGIC.len() + 1;
/// The byte that identifies the `Message` variant of [`Frame`] on the wire. The constants below identify the
/// other variants.
const MESSAGE: u8 = 0;
const END: u8 = 1;
const FAILED: u8 = 2;
const KEEPALIVE: u8 = 3;

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// Requests, each sent after the response to the previous one.
    Calls,
    /// One bidirectional stream of messages, which has the connection to itself.
    Stream(StreamKind),
}

impl Purpose {
    const ALL: [Purpose; 4] = [
        Purpose::Calls,
        Purpose::Stream(StreamKind::Append),
        Purpose::Stream(StreamKind::Propose),
        Purpose::Stream(StreamKind::Snapshot),
    ];

    fn opening(self) -> [u8; OPENING_BYTES] {
        let purpose = match self {
            Purpose::Calls => b'c',
            Purpose::Stream(StreamKind::Append) => b'A',
            Purpose::Stream(StreamKind::Propose) => b'P',
            Purpose::Stream(StreamKind::Snapshot) => b'S',
        };
        let mut opening = [purpose; OPENING_BYTES];
        opening[..MAGIC.len()].copy_from_slice(MAGIC);
        opening
    }

    /// Parses a connection's opening bytes. Returns `None` if they belong to another protocol.
    fn of(opening: [u8; OPENING_BYTES]) -> Option<Purpose> {
        Purpose::ALL.into_iter().find(|purpose| purpose.opening() == opening)
    }
}

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Frame {
    /// An encoded peer message, including the header that names its cluster, sender and recipient.
    Message(Bytes),
    /// The sender has finished its side of the stream.
    End,
    /// The request failed, or the stream ends with this error.
    Failed(PeerError),
    /// A sign that the sender is alive. `received` is the number of message bytes that it has received on
    /// this stream.
    Keepalive { received: u64 },
}

impl From<Result<Bytes, PeerError>> for Frame {
    fn from(response: Result<Bytes, PeerError>) -> Frame {
        response.map_or_else(Frame::Failed, Frame::Message)
    }
}

/// Reads and writes frames.
#[derive(Debug)]
struct Codec {
    lengths: LengthDelimitedCodec,
}

impl Codec {
    fn new() -> Codec {
        let lengths = LengthDelimitedCodec::builder().max_frame_length(MESSAGE_BYTES_MAX).new_codec();
        Codec { lengths }
    }
}

impl Decoder for Codec {
    type Item = Frame;
    type Error = io::Error;

    fn decode(&mut self, received: &mut BytesMut) -> io::Result<Option<Frame>> {
        let Some(mut frame) = self.lengths.decode(received)? else { return Ok(None) };
        let malformed = |what| io::Error::new(io::ErrorKind::InvalidData, what);
        if frame.is_empty() {
            return Err(malformed("invalid peer frame: the kind byte is missing"));
        }
        let kind = frame.split_to(1)[0];
        match kind {
            MESSAGE => Ok(Some(Frame::Message(frame.freeze()))),
            END => Ok(Some(Frame::End)),
            KEEPALIVE => <[u8; 8]>::try_from(&frame[..])
                .map(|count| Some(Frame::Keepalive { received: u64::from_be_bytes(count) }))
                .map_err(|_| malformed("invalid peer frame: a keepalive must contain an 8-byte count")),
            FAILED => postcard::from_bytes(&frame)
                .map(|error| Some(Frame::Failed(error)))
                .map_err(|_| malformed("invalid peer frame: cannot decode the payload of an error frame")),
            _ => Err(malformed("invalid peer frame: unknown frame kind")),
        }
    }
}

impl Encoder<Frame> for Codec {
    type Error = io::Error;

    fn encode(&mut self, frame: Frame, to: &mut BytesMut) -> io::Result<()> {
        let (kind, body) = match frame {
            Frame::Message(body) => (MESSAGE, body),
            Frame::End => (END, Bytes::new()),
            Frame::Keepalive { received } => (KEEPALIVE, Bytes::copy_from_slice(&received.to_be_bytes())),
            Frame::Failed(error) => (FAILED, postcard::to_allocvec(&error).map_err(io::Error::other)?.into()),
        };
        to.put_slice(&head(kind, &body)?);
        to.put_slice(&body);
        Ok(())
    }
}

/// Returns the header of a frame: its length and its kind.
fn head(kind: u8, body: &[u8]) -> io::Result<[u8; 5]> {
    let length = 1 + body.len();
    let counted = u32::try_from(length).ok().filter(|_| length <= MESSAGE_BYTES_MAX);
    let counted = counted.ok_or_else(|| {
        let limit = format!("peer message of {} bytes exceeds the limit of {MESSAGE_BYTES_MAX}", body.len());
        io::Error::new(io::ErrorKind::InvalidInput, limit)
    })?;
    let [a, b, c, d] = counted.to_be_bytes();
    Ok([a, b, c, d, kind])
}

/// Returns the message bodies in `bytes`, up to the first malformed or incomplete frame.
pub fn messages_in(bytes: &[u8]) -> impl Iterator<Item = Bytes> {
    let (mut codec, mut rest) = (Codec::new(), BytesMut::from(bytes));
    std::iter::from_fn(move || codec.decode(&mut rest).ok()?).filter_map(|frame| match frame {
        Frame::Message(message) => Some(message),
        Frame::End | Frame::Failed(_) | Frame::Keepalive { .. } => None,
    })
}

fn unreachable(error: &io::Error) -> PeerError {
    PeerError::Unreachable(error.to_string())
}

fn closed() -> PeerError {
    PeerError::Unreachable("the connection was closed".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_read_as_they_were_written_however_they_arrive() {
        let sent = [
            Frame::Message(Bytes::from_static(b"one")),
            Frame::Message(Bytes::new()),
            Frame::Failed(PeerError::rejected("no")),
            Frame::Keepalive { received: 1 << 40 },
            Frame::End,
        ];
        let (mut codec, mut written) = (Codec::new(), BytesMut::new());
        for frame in sent.clone() {
            codec.encode(frame, &mut written).expect("the frames are within the size limit");
        }
        assert_eq!(written[..8], *b"\0\0\0\x04\0one", "the encoding must match docs/internals/formats.md");
        let (mut arrived, mut read) = (BytesMut::new(), Vec::new());
        for byte in written {
            arrived.put_u8(byte);
            read.extend(codec.decode(&mut arrived).expect("the frames are valid"));
        }
        assert_eq!(read, sent);
    }

    #[test]
    fn malformed_frames_are_rejected_without_allocating() {
        for broken in [&b"\0\0\0\0"[..], b"\0\0\0\x01\x09", b"\0\0\0\x02\x02\xff", b"\xff\xff\xff\xff\0"] {
            let mut arrived = BytesMut::from(broken);
            Codec::new().decode(&mut arrived).expect_err("a malformed frame is rejected");
            assert!(
                arrived.capacity() < 1 << 10,
                "decoding {broken:?} allocated {} bytes",
                arrived.capacity()
            );
        }
    }

    #[test]
    fn each_purpose_has_its_own_opening_and_http_has_none() {
        for purpose in Purpose::ALL {
            assert_eq!(Purpose::of(purpose.opening()), Some(purpose));
        }
        assert_eq!(Purpose::of(*b"PRI * HT"), None);
    }
}
