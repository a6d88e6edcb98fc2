//! Converts the replies on a session's gRPC stream. Each holds a result or an error, and identifies its
//! request by sequence number (for a write) or by xid (for a read).

use quorate_core::error::Error;
use quorate_core::id::{WriteNumber, Zxid};
use quorate_core::operations::reply::{ReadReply, WriteReply};

use super::{WireError, required};
use crate::v1;
use crate::v1::reply::Outcome;

/// A decoded reply from the session stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionReply {
    /// The reply to a write.
    Write {
        /// The write's sequence number.
        number: WriteNumber,
        /// The outcome of the write.
        reply: WriteReply,
    },
    /// The reply to any other request.
    Read {
        /// The request's xid.
        xid: u64,
        /// The outcome of the read.
        reply: ReadReply,
    },
}

/// Builds the wire reply to a session's write.
pub fn reply_to_write(number: WriteNumber, reply: WriteReply) -> v1::Reply {
    let outcome = match reply.result {
        Ok(result) => Outcome::Write(result.into()),
        Err(error) => Outcome::Error(error.into()),
    };
    v1::Reply { xid: 0, write_number: number.0, zxid: reply.zxid.0, outcome: Some(outcome) }
}

/// Builds the wire reply to a session's read.
pub fn reply_to_read(xid: u64, reply: ReadReply) -> v1::Reply {
    let outcome = match reply.result {
        Ok(result) => Outcome::Read(result.into()),
        Err(error) => Outcome::Error(error.into()),
    };
    v1::Reply { xid, write_number: 0, zxid: reply.zxid.0, outcome: Some(outcome) }
}

impl TryFrom<v1::Reply> for SessionReply {
    type Error = WireError;

    fn try_from(reply: v1::Reply) -> Result<SessionReply, WireError> {
        let v1::Reply { xid, write_number, zxid, outcome } = reply;
        let zxid = Zxid(zxid);
        let outcome = required(outcome, "reply.outcome")?;
        if write_number != 0 {
            let result = match outcome {
                Outcome::Write(result) => Ok(result.try_into()?),
                Outcome::Error(error) => Err(Error::try_from(error)?),
                Outcome::Read(_) => {
                    return Err(WireError::Malformed {
                        field: "reply.read",
                        problem: "must not be set in the reply to a write",
                    });
                }
            };
            Ok(SessionReply::Write { number: WriteNumber(write_number), reply: WriteReply { zxid, result } })
        } else {
            let result = match outcome {
                Outcome::Read(result) => Ok(result.try_into()?),
                Outcome::Error(error) => Err(Error::try_from(error)?),
                Outcome::Write(_) => {
                    return Err(WireError::Malformed {
                        field: "reply.write",
                        problem: "is set, but the reply has no write number",
                    });
                }
            };
            Ok(SessionReply::Read { xid, reply: ReadReply { zxid, result } })
        }
    }
}

impl From<v1::Reply> for v1::ServerMessage {
    fn from(reply: v1::Reply) -> v1::ServerMessage {
        v1::ServerMessage { message: Some(v1::server_message::Message::Reply(reply)) }
    }
}
