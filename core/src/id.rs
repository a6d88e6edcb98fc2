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
    /// Formats the time in UTC, such as "2026-11-21 08:46:54".
    pub fn in_utc(self) -> String {
        let seconds = self.0.div_euclid(1000);
        let (days, within) = (seconds.div_euclid(86400), seconds.rem_euclid(86400));
        let (year, month, day) = date(days);
        format!(
            "{year:04}-{month:02}-{day:02} {:02}:{:02}:{:02}",
            within / 3600,
            within % 3600 / 60,
            within % 60
        )
    }
}

/// Converts days since 1970-01-01 to a Gregorian (year, month, day). The calculation uses 400-year cycles of
/// years that start in March, so that the leap day is the last day of a year.
fn date(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let cycle = days.div_euclid(146_097);
    let day_of_cycle = days.rem_euclid(146_097);
    let year_of_cycle =
        (day_of_cycle - day_of_cycle / 1460 + day_of_cycle / 36_524 - day_of_cycle / 146_096) / 365;
    let day_of_year = day_of_cycle - (365 * year_of_cycle + year_of_cycle / 4 - year_of_cycle / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = cycle * 400 + year_of_cycle + i64::from(month <= 2);
    (year, month, day)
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
