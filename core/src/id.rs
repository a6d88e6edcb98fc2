//! Newtypes for ids and times, so that a zxid cannot be passed as a session id.
//!
//! Nothing here reads a clock or generates random numbers. The replicated state machine gets its time and
//! randomness from each log entry's [`crate::operations::command::EntryHeader`].

use std::fmt;

use serde::{Deserialize, Serialize};

/// A transaction id: the position of a write in the total order that all members share.
///
/// Each write transaction, successful or failed, takes the next zxid. Zxids are never reused, and do not
/// depend on how commands are batched into log entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Zxid(pub u64);

/// A session id. Ids are never reused. They are not secret, because each session is protected by its own
/// password.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId(pub u64);

impl SessionId {
    /// Parses an id in the form in which it is displayed, such as `0x1f`.
    pub fn from_hex(text: &str) -> Option<SessionId> {
        u64::from_str_radix(text.strip_prefix("0x")?, 16).ok().map(SessionId)
    }
}

/// A member id. The operator chooses it, and it is never reused after the member is removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberId(pub u64);

/// The number of times that a session has been attached to a connection. Commands that carry an older epoch
/// come from a previous connection, and are rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttachEpoch(pub u64);

/// The sequence number of a write within its session. Numbers start at 1 and have no gaps. They are unrelated
/// to the request ids (xids) of the ZooKeeper protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WriteNumber(pub u64);

impl WriteNumber {
    /// Returns the next write number.
    pub fn next(self) -> WriteNumber {
        WriteNumber(self.0 + 1)
    }
}

/// A time in milliseconds since the Unix epoch, taken from the leader's clock. The replicated state machine
/// never lets its current time go backwards, even if that clock does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Formats the time in UTC, such as "2026-11-21 08:46:54". An import can store a time beyond the year 9999, which
    /// stays a number.
    pub fn in_utc(self) -> String {
        match jiff::Timestamp::from_millisecond(self.0) {
            Ok(time) => time.strftime("%Y-%m-%d %H:%M:%S").to_string(),
            Err(_) => format!("{} ms", self.0),
        }
    }
}

/// The position of a watch event in the total order of events. One transaction can cause many events, so a
/// position consists of the transaction's zxid and the event's index within the transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The zxid of the transaction.
    pub zxid: Zxid,
    /// The index of the event within the transaction, starting at 0. `u32::MAX` denotes the position after
    /// the transaction's last event.
    pub ordinal: u32,
}

impl Position {
    /// Returns the position after every event of `zxid`.
    pub fn after(zxid: Zxid) -> Position {
        Position { zxid, ordinal: u32::MAX }
    }
}

impl fmt::Display for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
