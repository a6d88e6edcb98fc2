//! A bounded queue between the threads that log and a thread that writes the lines.
//!
//! A write to standard error blocks when it is a pipe that its reader does not drain. The queue confines that
//! wait to its own thread. Lines that do not fit are dropped, and their number is logged later.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Lines are dropped while this many bytes are waiting.
const BYTES_MAX: usize = 4 << 20;
/// How long [`LogQueue::drain`] waits for the output.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The queue's sending end. Each call of `write` must pass whole lines. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct LogQueue(Arc<(Mutex<Queue>, Condvar)>);

#[derive(Debug, Default)]
struct Queue {
    lines: Vec<u8>,
    dropped: u64,
    is_writing: bool,
}

impl LogQueue {
    /// Starts the thread that writes the queued lines to `output`. The thread runs until the process exits.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start(output: impl Write + Send + 'static) -> io::Result<LogQueue> {
        let queue = LogQueue::default();
        let source = queue.clone();
        std::thread::Builder::new().name("quorate-stderr".into()).spawn(move || source.write_to(output))?;
        Ok(queue)
    }

    /// Waits briefly until the queued lines have been written. Call this before the process exits.
    pub fn drain(&self) {
        let is_pending = |queue: &mut Queue| queue.is_writing || !queue.lines.is_empty();
        self.0.1.wait_while_for(&mut self.lock(), is_pending, DRAIN_TIMEOUT);
    }

    fn write_to(&self, mut output: impl Write) {
        loop {
            let mut queue = self.lock();
            self.0.1.wait_while(&mut queue, |queue| queue.lines.is_empty());
            let Queue { lines, dropped, .. } =
                std::mem::replace(&mut *queue, Queue { is_writing: true, ..Queue::default() });
            drop(queue);
            // There is nowhere to report a failure to write the log.
            let _ = output.write_all(&lines);
            if dropped > 0 {
                tracing::warn!(dropped, "dropped log lines, because standard error was not read fast enough");
            }
            self.lock().is_writing = false;
            self.0.1.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.0.lock()
    }
}

impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = self.lock();
        if queue.lines.len() < BYTES_MAX {
            queue.lines.extend_from_slice(line);
        } else {
            queue.dropped += 1;
        }
        drop(queue);
        self.0.1.notify_all();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_full_pipe_drops_lines_instead_of_blocking() {
        let (mut reader, writer) = io::pipe().expect("a pipe");
        let mut queue = LogQueue::start(writer).expect("the thread starts");
        let line = [b"x".repeat(1023), b"\n".to_vec()].concat();
        for _ in 0..3 * BYTES_MAX / line.len() {
            queue.write_all(&line).expect("logging never fails");
        }
        assert!(queue.lock().lines.len() <= BYTES_MAX);
        let mut first = vec![0; line.len()];
        reader.read_exact(&mut first).expect("the first line was written");
        assert_eq!(first, line);
    }
}
