//! The point in a backup's history to restore.

use std::fmt;
use std::str::FromStr;

use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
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
        parse_time(text).is_some_and(|(_, offset)| offset.is_none())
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

/// Parses a date with a time of day. Returns the milliseconds since the Unix epoch, and the offset if the text has one.
fn parse_time(text: &str) -> Option<(i64, Option<Offset>)> {
    // Git and other programs print a space before the offset.
    let text = text.trim().replace(" +", "+").replace(" -", "-");
    // A zone's name would need a database of zones.
    let pieces = Pieces::parse(&text).ok().filter(|pieces| pieces.time_zone_annotation().is_none())?;
    let offset = pieces.to_numeric_offset();
    let zone = Some(offset.unwrap_or(Offset::UTC)).filter(|zone| zone.seconds().abs() < 24 * 3600)?;
    let time = zone.to_timestamp(pieces.date().to_datetime(pieces.time()?)).ok()?;
    Some((time.as_millisecond(), offset))
}

impl FromStr for RestorePoint {
    type Err = String;

    fn from_str(text: &str) -> Result<RestorePoint, String> {
        let text = text.trim();
        if let Ok(zxid) = text.parse() {
            return Ok(RestorePoint::Zxid(zxid));
        }
        let (time, _) = parse_time(text).ok_or("expected a UTC time (2026-01-31 13:05:00) or a zxid")?;
        Ok(RestorePoint::Time(time))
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
        assert!(!RestorePoint::lacks_zone("2026-01-31T13:05:00Z"));
        assert_eq!("2026-01-31 13:05:00.0079".parse(), Ok(RestorePoint::Time(1_769_864_700_007)));
        assert_eq!("1234".parse(), Ok(RestorePoint::Zxid(1234)));
        for text in [
            "",
            "yesterday",
            "31.01.2026",
            "2026-13-01 00:00:00",
            "-5",
            "2026-01-31",
            "2026-01-31T13:05:00[Europe/Berlin]",
            "2026-01-31 13:05:00+25:00",
        ] {
            assert!(text.parse::<RestorePoint>().is_err(), "{text}");
        }
    }
}
