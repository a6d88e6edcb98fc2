//! The point in a backup's history to restore.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use quorate_core::id::Timestamp;
use quorate_core::state::State;

use crate::objects::Object;
use crate::ranges::{Range, exact_time};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePoint {
    /// The latest point in the backup.
    Newest,
    /// The state after all changes up to and including this time, in milliseconds since the Unix epoch.
    Time(i64),
    /// The state right after this transaction.
    Zxid(u64),
}

impl RestorePoint {
    /// Returns whether `text` is a time that names no zone, and is therefore taken as UTC.
    pub fn lacks_zone(text: &str) -> bool {
        humantime::parse_rfc3339_weak(text.trim())
            .is_ok_and(|_| !text.trim().ends_with('Z') && split_offset(text.trim()).is_none())
    }

    /// Moves a restore time that falls just before one of the restorable `ranges` to the start of that range.
    /// This applies only to a time that equals the range's start with the milliseconds removed. Users can
    /// therefore omit the milliseconds from a start time that `backup list` has printed. Any other restore
    /// point is returned unchanged.
    pub fn within(self, ranges: &[Range]) -> RestorePoint {
        let RestorePoint::Time(time) = self else { return self };
        match ranges.iter().find(|range| time <= range.to_ms) {
            Some(range) if time == range.from_ms - range.from_ms.rem_euclid(1000) => {
                RestorePoint::Time(range.from_ms)
            }
            _ => self,
        }
    }

    /// Returns whether an entry with timestamp `time` lies after the restore point.
    pub fn is_before(self, time: Timestamp) -> bool {
        matches!(self, RestorePoint::Time(until) if time.0 > until)
    }

    /// Returns whether the restore point is a zxid and `state` has reached it. Always returns false if the
    /// restore point is a time; use [`Self::is_before`] on the next log entry in that case.
    pub fn is_reached(self, state: &State) -> bool {
        self == RestorePoint::Zxid(state.zxid().0)
    }

    /// Returns whether the restore point is at or after `snapshot`.
    pub fn is_at_or_after(self, snapshot: &Object) -> bool {
        match (self, snapshot) {
            (RestorePoint::Time(until), snapshot) => snapshot.time_ms() <= until,
            (RestorePoint::Zxid(until), Object::Snapshot { zxid, .. }) => *zxid <= until,
            _ => true,
        }
    }
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestorePoint::Newest => f.write_str("the latest point"),
            RestorePoint::Time(time) => f.write_str(&exact_time(*time)),
            RestorePoint::Zxid(zxid) => write!(f, "transaction {zxid}"),
        }
    }
}

/// Splits a time that ends in `+02:00`, `-0530` or `+02` into the local time and the offset in milliseconds.
fn split_offset(text: &str) -> Option<(&str, i64)> {
    let (local, offset) = text.split_at(text.rfind(['+', '-']).filter(|at| text[..*at].contains(':'))?);
    let digits = offset[1..].replacen(':', "", 1);
    let (hours, minutes) =
        digits.split_at_checked(2).filter(|(_, minutes)| matches!(minutes.len(), 0 | 2))?;
    let (hours, minutes): (i64, i64) =
        (hours.parse().ok()?, if minutes.is_empty() { 0 } else { minutes.parse().ok()? });
    let sign = if offset.starts_with('-') { -1 } else { 1 };
    (hours < 24 && minutes < 60).then_some((local, sign * (60 * hours + minutes) * 60_000))
}

impl FromStr for RestorePoint {
    type Err = String;

    fn from_str(text: &str) -> Result<RestorePoint, String> {
        let text = text.trim();
        if let Ok(zxid) = text.parse() {
            return Ok(RestorePoint::Zxid(zxid));
        }
        let (local, offset_ms) = split_offset(text).unwrap_or((text, 0));
        let time = humantime::parse_rfc3339_weak(local.trim_end())
            .map_err(|_| "expected a UTC time (2026-01-31 13:05:00) or a zxid".to_owned())?;
        let since = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        Ok(RestorePoint::Time(i64::try_from(since.as_millis()).unwrap_or(i64::MAX).saturating_sub(offset_ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_points_parse_as_time_or_zxid() {
        let time = RestorePoint::Time(1_769_864_700_000);
        for text in ["2026-01-31 13:05:00", "2026-01-31T13:05:00Z", " 2026-01-31T13:05:00 "] {
            assert_eq!(text.parse(), Ok(time), "{text}");
        }
        for text in ["2026-01-31T15:05:00+02:00", "2026-01-31 07:35:00 -0530", "2026-01-31 14:05:00+01"] {
            assert_eq!((text.parse(), RestorePoint::lacks_zone(text)), (Ok(time), false), "{text}");
        }
        assert!(RestorePoint::lacks_zone("2026-01-31 13:05:00"));
        assert_eq!("1234".parse(), Ok(RestorePoint::Zxid(1234)));
        for text in ["", "yesterday", "31.01.2026", "2026-13-01 00:00:00", "-5", "2026-01-31 13:05:00+25:00"]
        {
            assert!(text.parse::<RestorePoint>().is_err(), "{text}");
        }
    }
}
