//! Batches a session's replies, events and notices into frames.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use prometheus::Histogram;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, message};
use quorate_coordination::client_memory::Backlog;
use quorate_coordination::connection::ConnectionGuard;
use quorate_coordination::outbox::{Encoding, OutboxReader, Outgoing, SharedRead};
use quorate_core::error::Error;
use quorate_core::operations::reply::{Child, ReadResult};
use quorate_core::tree::znode::Stat;
use quorate_discovery::holdings::claims::Registrations;
use quorate_frontends::requests::ResponseCounters;
use quorate_locks::claims::Notices;
use quorate_proto::convert::{reply_to_read, reply_to_write};
use quorate_proto::v1;
use quorate_runtime::tasks::TaskGuard;
use tokio::sync::Notify;

use super::claims::notice_to_wire;
use super::whole_values::{WholeValues, lacks_value};
use crate::large_responses::Reply;

/// Maximum number of messages in one frame.
pub(super) const FRAME_MESSAGES: usize = 256;
/// The field number of `ServerFrame.messages`.
const MESSAGES_FIELD: u32 = 3;
/// The field number of `ServerMessage.reply`.
const REPLY_FIELD: u32 = 1;
/// The field number of `Reply.read`.
const READ_FIELD: u32 = 5;
/// The field number of `ReadResult.children`.
const CHILDREN_FIELD: u32 = 4;
/// The field number of `Children.children`.
const CHILD_FIELD: u32 = 1;

/// Turns the session's outbox into frames. Dropping it detaches the session.
pub(super) struct Writer {
    pub greeting: Option<v1::server_frame::Greeting>,
    pub outbox: OutboxReader,
    pub notices: Option<Notices<Registrations>>,
    pub whole_values: Option<WholeValues>,
    /// Notified while a large frame of the client is arriving.
    pub receiving: Arc<Notify>,
    pub delivery: Histogram,
    pub responses: ResponseCounters,
    pub _reader: TaskGuard,
    pub _connection: ConnectionGuard,
}

/// The messages of one frame.
#[derive(Default)]
pub(super) struct Batch {
    pub messages: Vec<Outgoing>,
    /// The values of the events that lack theirs, in order.
    pub values: VecDeque<v1::EventValue>,
}

impl From<Vec<Outgoing>> for Batch {
    fn from(messages: Vec<Outgoing>) -> Batch {
        Batch { messages, values: VecDeque::new() }
    }
}

impl Writer {
    /// Returns the next frame, or `None` when the connection has closed normally.
    pub async fn next_frame(&mut self) -> Result<Option<Reply<v1::ServerFrame>>, Error> {
        if let Some(greeting) = self.greeting.take() {
            return Ok(Some(Reply::Message(v1::ServerFrame {
                greeting: Some(greeting),
                ..Default::default()
            })));
        }
        let next_batch = async {
            if let Some(whole_values) = &mut self.whole_values {
                return whole_values.take(&mut self.outbox).await;
            }
            let messages = self.outbox.take(FRAME_MESSAGES).await?;
            Ok((!messages.is_empty()).then(|| Batch::from(messages)))
        };
        let batch = tokio::select! {
            biased;
            batch = next_batch => match batch? {
                Some(batch) => batch,
                None => return Ok(None),
            },
            Some(()) = OptionFuture::from(self.notices.as_ref().map(Notices::ready)) => Batch::default(),
            () = self.receiving.notified() => {
                return Ok(Some(Reply::Message(v1::ServerFrame { receiving: true, ..Default::default() })));
            }
        };
        let _timer = self.delivery.start_timer();
        batch.messages.iter().for_each(|outgoing| self.responses.record(outgoing));
        let frame = v1::ServerFrame {
            greeting: None,
            messages: Vec::with_capacity(batch.messages.len()),
            notices: self.notices.iter().flat_map(Notices::take).map(notice_to_wire).collect(),
            needs_receipt: self.whole_values.as_mut().is_some_and(|values| values.window.request_receipt()),
            receiving: false,
        };
        Ok(Some(frame_of(batch, frame, self.outbox.backlog())))
    }
}

/// Adds the messages of `batch` to `frame`.
///
/// If several sessions share a large read result, its bytes are not copied into the frame. Instead, the frame
/// is returned as a list of encoded buffers, one of which is the shared result. The client decodes their
/// concatenation as a single frame.
fn frame_of(batch: Batch, mut frame: v1::ServerFrame, backlog: &Backlog) -> Reply<v1::ServerFrame> {
    let Batch { messages, mut values } = batch;
    let mut parts: Vec<Bytes> = Vec::new();
    for outgoing in messages {
        frame.messages.push(match outgoing {
            Outgoing::Write { number, reply } => reply_to_write(number, reply).into(),
            Outgoing::Read { xid, reply } => reply_to_read(xid, reply).into(),
            Outgoing::Event(event) if !values.is_empty() && lacks_value(&event) => {
                let event = v1::WatchEvent { value: values.pop_front(), ..(&event).into() };
                v1::ServerMessage { message: Some(v1::server_message::Message::Event(event)) }
            }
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
    shared.encoded(Encoding::Protobuf, |reply| match &reply.result {
        Ok(ReadResult::Children { children, stat, more }) => encode_children(children, *stat, *more).into(),
        other => other.clone().map(v1::ReadResult::from).unwrap_or_default().encode_to_vec().into(),
    })
}

/// Encodes a list as a `ReadResult` message. It converts one child at a time, because a whole list takes ten times the
/// memory of its encoding.
fn encode_children(children: &[Child], stat: Stat, more: bool) -> Vec<u8> {
    let mut list = Vec::new();
    for child in children {
        message::encode(CHILD_FIELD, &v1::Child::from(child.clone()), &mut list);
    }
    list.extend(v1::Children { children: Vec::new(), stat: Some(stat.into()), more }.encode_to_vec());
    let mut head = Vec::new();
    put_field_header(&mut head, CHILDREN_FIELD, list.len());
    [head, list].concat()
}

/// Appends the key and the length of a field that contains a message.
fn put_field_header(out: &mut Vec<u8>, field: u32, length: usize) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_encoded_as_the_generated_code_would() {
        let child = |number| Child { name: format!("child-{number}"), stat: None, data: None };
        for (count, more) in [(0, false), (1, true), (3000, false)] {
            let children: Vec<Child> = (0..count).map(child).collect();
            let stat = Stat { num_children: count, ..Stat::default() };
            let encoded = encode_children(&children, stat, more);
            assert_eq!(
                encoded,
                v1::ReadResult::from(ReadResult::Children { children, stat, more }).encode_to_vec()
            );
        }
    }
}
