//! The wire between members: frames, on one connection for each conversation.
//!
//! A frame is a length, a kind and a body (docs/formats.md). A connection carries either calls, one after the
//! other, or one stream of a [`StreamKind`]. Its first bytes say which, and the answering side repeats them.
//!
//! [`calling`] dials, [`answering`] answers. Both speak gRPC with members of release 0.1.0, which know no frames.

pub mod answering;
pub mod calling;

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{FutureExt, SinkExt, Stream, StreamExt};
use tokio::io::{AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio_util::codec::{Decoder, Encoder, FramedRead, FramedWrite, LengthDelimitedCodec};

use super::peer_transport::MESSAGE_BYTES_MAX;
use super::peers::{PeerError, StreamKind};
use crate::security::socket::Socket;

/// The first bytes of every connection with frames; one that names its purpose follows.
const GREETING: &[u8; 7] = b"quorate";
/// The length of [`GREETING`] and the purpose.
const OPENING_BYTES: usize = GREETING.len() + 1;
/// A stream sends a larger message from where it is, without a copy into the connection's buffer.
const BUFFERED_MAX: usize = 64 << 10;
/// The kind of a [`Frame::Message`].
const MESSAGE: u8 = 0;

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// Questions, each sent when the one before it is answered.
    Calls,
    /// One conversation.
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
            Purpose::Stream(StreamKind::Append) => b'a',
            Purpose::Stream(StreamKind::Propose) => b'p',
            Purpose::Stream(StreamKind::Snapshot) => b's',
        };
        let mut opening = [purpose; OPENING_BYTES];
        opening[..GREETING.len()].copy_from_slice(GREETING);
        opening
    }

    /// Returns `None` for the first bytes of another protocol.
    fn of(opening: [u8; OPENING_BYTES]) -> Option<Purpose> {
        Purpose::ALL.into_iter().find(|purpose| purpose.opening() == opening)
    }
}

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Frame {
    /// A message, in its envelope.
    Message(Bytes),
    /// The sender has said all that it had to say in this stream.
    End,
    /// The answering side cannot answer, or not any further.
    Failed(PeerError),
}

impl From<Result<Bytes, PeerError>> for Frame {
    fn from(answer: Result<Bytes, PeerError>) -> Frame {
        answer.map_or_else(Frame::Failed, Frame::Message)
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
            return Err(malformed("a frame without a kind"));
        }
        let kind = frame.split_to(1)[0];
        match kind {
            MESSAGE => Ok(Some(Frame::Message(frame.freeze()))),
            1 => Ok(Some(Frame::End)),
            2 => postcard::from_bytes(&frame)
                .map(|error| Some(Frame::Failed(error)))
                .map_err(|_| malformed("a failure that cannot be read")),
            _ => Err(malformed("a frame of an unknown kind")),
        }
    }
}

impl Encoder<Frame> for Codec {
    type Error = io::Error;

    fn encode(&mut self, frame: Frame, to: &mut BytesMut) -> io::Result<()> {
        let (kind, body) = match frame {
            Frame::Message(body) => (MESSAGE, body),
            Frame::End => (1, Bytes::new()),
            Frame::Failed(error) => (2, postcard::to_allocvec(&error).map_err(io::Error::other)?.into()),
        };
        to.put_slice(&head(kind, &body)?);
        to.put_slice(&body);
        Ok(())
    }
}

/// Returns what stands before a frame's body: its length and its kind.
fn head(kind: u8, body: &[u8]) -> io::Result<[u8; 5]> {
    let length = 1 + body.len();
    let counted = u32::try_from(length).ok().filter(|_| length <= MESSAGE_BYTES_MAX);
    let counted = counted.ok_or_else(|| {
        let limit = format!("a message of {} bytes; the limit is {MESSAGE_BYTES_MAX}", body.len());
        io::Error::new(io::ErrorKind::InvalidInput, limit)
    })?;
    let [a, b, c, d] = counted.to_be_bytes();
    Ok([a, b, c, d, kind])
}

type Reader = FramedRead<ReadHalf<Socket>, Codec>;
type Writer = FramedWrite<WriteHalf<Socket>, Codec>;

fn split(socket: Socket) -> (Reader, Writer) {
    let (reader, writer) = tokio::io::split(socket);
    (FramedRead::new(reader, Codec::new()), FramedWrite::new(writer, Codec::new()))
}

/// The messages of a stream. A connection that closes before the sender has ended the stream is a failure.
fn messages(reader: Reader) -> impl Stream<Item = Result<Bytes, PeerError>> {
    futures_util::stream::unfold(Some(reader), |reader| async move {
        let mut reader = reader?;
        match reader.next().await {
            Some(Ok(Frame::Message(message))) => Some((Ok(message), Some(reader))),
            Some(Ok(Frame::End)) => None,
            Some(Ok(Frame::Failed(error))) => Some((Err(error), None)),
            Some(Err(error)) => Some((Err(unreachable(&error)), None)),
            None => Some((Err(closed()), None)),
        }
    })
    .fuse()
}

/// What the messages in these bytes say, up to the first frame that is broken or incomplete.
pub fn messages_in(bytes: &[u8]) -> impl Iterator<Item = Bytes> {
    let (mut codec, mut rest) = (Codec::new(), BytesMut::from(bytes));
    std::iter::from_fn(move || codec.decode(&mut rest).ok()?).filter_map(|frame| match frame {
        Frame::Message(message) => Some(message),
        Frame::End | Frame::Failed(_) => None,
    })
}

/// Sends frames until there are no more, then [`Frame::End`]. Those that are ready together leave together.
async fn send_all(
    writer: &mut FramedWrite<impl AsyncWrite + Unpin, Codec>,
    frames: impl Stream<Item = Frame>,
) -> io::Result<()> {
    let mut frames = std::pin::pin!(frames);
    loop {
        let ready = match frames.next().now_or_never() {
            Some(ready) => ready,
            None => {
                writer.flush().await?;
                frames.next().await
            }
        };
        match ready {
            Some(Frame::Message(body)) if body.len() > BUFFERED_MAX => {
                writer.flush().await?;
                let head = head(MESSAGE, &body)?;
                writer.get_mut().write_all_buf(&mut head.chain(body)).await?;
            }
            Some(frame) => writer.feed(frame).await?,
            None => return writer.send(Frame::End).await,
        }
    }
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
            Frame::Failed(PeerError::Refused("no".to_owned())),
            Frame::End,
        ];
        let (mut codec, mut written) = (Codec::new(), BytesMut::new());
        for frame in sent.clone() {
            codec.encode(frame, &mut written).expect("small frames");
        }
        assert_eq!(written[..8], *b"\0\0\0\x04\0one", "docs/formats.md");
        let (mut arrived, mut read) = (BytesMut::new(), Vec::new());
        for byte in written {
            arrived.put_u8(byte);
            read.extend(codec.decode(&mut arrived).expect("whole frames"));
        }
        assert_eq!(read, sent);
    }

    #[tokio::test]
    async fn large_messages_keep_their_place_among_small_ones_and_leave_no_buffer() {
        let sizes = [1, BUFFERED_MAX + 1, 0, 2, 1 << 20, BUFFERED_MAX + 2, BUFFERED_MAX, 3];
        let sent = sizes.map(|size| (0..size).map(|at| at as u8).collect::<Bytes>());
        let mut writer = FramedWrite::new(Vec::new(), Codec::new());
        let frames = futures_util::stream::iter(sent.clone()).map(Frame::Message);
        send_all(&mut writer, frames).await.expect("written to memory");
        assert!(messages_in(writer.get_ref()).eq(sent));
        assert!(writer.write_buffer().capacity() <= 4 * BUFFERED_MAX);
    }

    #[test]
    fn broken_frames_are_refused_and_take_no_memory() {
        for broken in [&b"\0\0\0\0"[..], b"\0\0\0\x01\x09", b"\0\0\0\x02\x02\xff", b"\xff\xff\xff\xff\0"] {
            let mut arrived = BytesMut::from(broken);
            Codec::new().decode(&mut arrived).expect_err("a broken frame");
            assert!(arrived.capacity() < 1 << 10, "{broken:?} took {} bytes", arrived.capacity());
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
