//! Finds the files of an abandoned history in a backup.
//!
//! If all disks of a cluster are rolled back while its job cannot list the store, the job stores a second history beside
//! the first. The cluster's time never goes backwards, so a file with a lower index and a later time proves that.

use crate::objects::Object;
use crate::store::StoredObject;

/// Splits the sorted `stored` into the files of the history that was the newest at the time `at_ms`, and those that it has replaced.
pub(crate) fn split(stored: Vec<StoredObject>, at_ms: i64) -> (Vec<StoredObject>, Vec<StoredObject>) {
    // Release 0.2.0 named a snapshot after the end of its download, so its time compares only with other snapshots'.
    let mut latest_snapshot_ms = 0;
    let segments = stored.iter().map(|file| &file.object).filter(|object| !object.is_snapshot());
    let mut ends: Vec<(u64, i64)> = segments
        .map(|object| (object.last(), object.time_ms()))
        .filter(|(_, time_ms)| *time_ms <= at_ms)
        .collect();
    ends.sort_unstable();
    let mut latest_ms = 0;
    for (_, time_ms) in &mut ends {
        latest_ms = latest_ms.max(*time_ms);
        *time_ms = latest_ms;
    }
    let mut is_abandoned = |object: &Object| {
        let before = &ends[..ends.partition_point(|(last, _)| *last < object.last())];
        let mut earlier_ms = before.last().map_or(0, |(_, time_ms)| *time_ms);
        if object.is_snapshot() && object.time_ms() <= at_ms {
            latest_snapshot_ms = latest_snapshot_ms.max(object.time_ms());
            earlier_ms = earlier_ms.max(latest_snapshot_ms);
        }
        is_older(object, earlier_ms)
    };
    stored.into_iter().partition(|file| !is_abandoned(&file.object))
}

/// Returns whether `object` ends before `time_ms`. Its time is 0 if the job did not know it.
pub(crate) fn is_older(object: &Object, time_ms: i64) -> bool {
    (1..time_ms).contains(&object.time_ms())
}

/// Describes the `abandoned` files, or returns `None` if there are none.
pub(crate) fn describe(abandoned: &[StoredObject]) -> Option<String> {
    let first = abandoned.first()?.object.name();
    Some(format!(
        "the backup holds two histories, because its cluster was rolled back: {} files belong to the abandoned one, \
         the first of which is {first}",
        abandoned.len()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_file_with_a_lower_index_abandons_a_file() {
        let entries = |first, last, time_ms| Object::Entries { first, last, time_ms };
        let abandoned = |objects: &[Object], at_ms| {
            let stored = objects.iter().map(|object| StoredObject { object: object.clone(), bytes: 1 });
            Vec::from_iter(split(stored.collect(), at_ms).1.into_iter().map(|file| file.object))
        };
        let late_snapshot = Object::Snapshot { index: 10, zxid: 10, time_ms: 25 };
        let overlapping = [
            late_snapshot,
            entries(11, 20, 20),
            entries(15, 18, 18),
            entries(21, 30, 30),
            entries(31, 31, 0),
        ];
        assert_eq!(abandoned(&overlapping, i64::MAX), []);

        let forked = [entries(11, 20, 20), entries(21, 25, 100), entries(21, 30, 30)];
        assert_eq!(abandoned(&forked, i64::MAX), [entries(21, 30, 30)]);
        assert_eq!(abandoned(&forked, 30), []);

        let snapshot = |index, time_ms| Object::Snapshot { index, zxid: index, time_ms };
        assert_eq!(abandoned(&[snapshot(10, 100), snapshot(20, 20)], i64::MAX), [snapshot(20, 20)]);
    }
}
