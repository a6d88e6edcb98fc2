//! Measures the baseline disk latency: repeatedly writes 4 KiB and calls fdatasync, on a growing file and on
//! a preallocated one.

use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::time::{Duration, Instant};

use crate::failure::Outcome;
use crate::workloads::{Recorder, Stats, histogram, micros};

const BLOCK: [u8; 4096] = [7; 4096];
/// Size of the preallocated file, in blocks (16 MiB).
const BLOCKS: u64 = 4096;

pub(super) fn run(duration: Duration) -> Outcome<Vec<Stats>> {
    let dir = tempfile::Builder::new().prefix("quorate-bench-").tempdir()?;
    let appended = measure("fdatasync, appending", File::create(dir.path().join("a"))?, duration, None)?;
    let mut file = File::create(dir.path().join("b"))?;
    for _ in 0..BLOCKS {
        file.write_all(&BLOCK)?;
    }
    file.sync_all()?;
    let preallocated = measure("fdatasync, preallocated", file, duration, Some(BLOCKS))?;
    Ok(vec![appended, preallocated])
}

fn measure(label: &str, mut file: File, duration: Duration, wrap: Option<u64>) -> Outcome<Stats> {
    let mut times = histogram();
    let recorder = Recorder::start(&[]);
    let until = recorder.started() + duration;
    let mut count = 0_u64;
    while Instant::now() < until {
        if wrap.is_some_and(|blocks| count.is_multiple_of(blocks)) {
            file.seek(SeekFrom::Start(0))?;
        }
        let started = Instant::now();
        file.write_all(&BLOCK)?;
        file.sync_data()?;
        times.record(micros(started.elapsed()))?;
        count += 1;
    }
    Ok(recorder.finish(label, count).with_times(&times))
}
