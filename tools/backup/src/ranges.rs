//! Derives the restorable time ranges of a backup from its file names. `backup list` prints the ranges,
//! `backup verify` checks them by replaying the log, and `backup restore` accepts every point in them.

use quorate_core::id::Timestamp;
use serde::Serialize;

use crate::objects::Object;
use crate::store::StoredObject;

/// A time range in which every point can be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Range {
    /// The start of the range, in milliseconds since the Unix epoch.
    pub from_ms: i64,
    pub to_ms: i64,
    /// The zxid at the start of the range.
    pub from_zxid: u64,
    /// The first log index of the range.
    #[serde(skip)]
    pub first: u64,
    #[serde(skip)]
    pub last: u64,
}

/// Returns the restorable ranges. Each starts at a snapshot and extends to the next gap in the log. `stored` must
/// be sorted.
pub fn ranges(stored: &[StoredObject]) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for snapshot in stored {
        let Object::Snapshot { index, zxid, time_ms } = snapshot.object else { continue };
        if let Some(range) = ranges.last_mut().filter(|range| range.last >= index) {
            range.to_ms = range.to_ms.max(time_ms);
            continue;
        }
        let mut range =
            Range { from_ms: time_ms, to_ms: time_ms, from_zxid: zxid, first: index, last: index };
        for entries in stored {
            if let Object::Entries { first, last, time_ms } = entries.object
                && first <= range.last + 1
                && last > range.last
            {
                (range.last, range.to_ms) = (last, range.to_ms.max(time_ms));
            }
        }
        ranges.push(range);
    }
    ranges
}

/// Describes the gap that follows log entry `index`, or returns `None` if the backup has nothing after it.
pub fn gap_after(stored: &[StoredObject], index: u64) -> Option<String> {
    let resumes_after = |object: &Object| match *object {
        Object::Snapshot { index, .. } => index,
        Object::Entries { first, .. } => first - 1,
    };
    let objects = || stored.iter().map(|stored| &stored.object);
    let next = objects()
        .filter(|object| resumes_after(object) > index)
        .min_by_key(|object| resumes_after(object))?;
    let place = match objects().rfind(|object| object.last() == index) {
        Some(previous) => format!("between {} and {}", previous.name(), next.name()),
        None => format!("before {}", next.name()),
    };
    Some(format!(
        "the backup has a gap: log entries {} to {} are missing {place}",
        index + 1,
        resumes_after(next)
    ))
}

/// Describes the log gap after the last restorable range, if there is one. The log segments after such a gap
/// cannot be restored, because no snapshot connects to them.
pub fn gap_after_last_range(stored: &[StoredObject]) -> Option<String> {
    gap_after(stored, ranges(stored).last()?.last)
}

/// Formats a time with millisecond precision, so that passing the text to `backup restore --at` selects
/// exactly this time.
pub fn exact_time(time_ms: i64) -> String {
    format!("{}.{:03}", Timestamp(time_ms).in_utc(), time_ms.rem_euclid(1000))
}

/// Formats ranges for a message.
pub fn describe(ranges: &[Range]) -> String {
    let range = |range: &Range| format!("{} to {} UTC", exact_time(range.from_ms), exact_time(range.to_ms));
    match ranges {
        [] => "nothing".into(),
        ranges => ranges.iter().map(range).collect::<Vec<_>>().join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_log_gaps_split_restorable_ranges() {
        let snapshot = |index: u64| Object::Snapshot { index, zxid: index, time_ms: index as i64 };
        let entries = |first, last| Object::Entries { first, last, time_ms: last as i64 };
        let objects = [
            snapshot(10),
            snapshot(25),
            snapshot(50),
            entries(11, 20),
            entries(18, 30),
            entries(45, 60),
            entries(61, 70),
            entries(75, 80),
        ];
        let stored: Vec<StoredObject> =
            objects.into_iter().map(|object| StoredObject { object, bytes: 1 }).collect();
        let found: Vec<(i64, i64)> =
            ranges(&stored).iter().map(|range| (range.from_ms, range.to_ms)).collect();
        assert_eq!(found, [(10, 30), (50, 70)]);
        let gap = gap_after_last_range(&stored).expect("the last segment follows a gap");
        assert!(gap.contains("entries 71 to 74 are missing"), "{gap}");
        assert_eq!(gap_after_last_range(&stored[..7]), None);
    }
}
