//! A bounded queue between the threads that log and the one thread that writes the log.
//!
//! A write to stderr blocks while its reader is stalled. Only the writer thread waits for that;
//! lines that do not fit into the queue are dropped and counted.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Once this many bytes are queued, further lines are dropped. That is about two thousand lines.
const QUEUED_BYTES_MAX: usize = 256 << 10;

/// A writer that never blocks. Each `write` is one line. Clones share the queue.
#[derive(Debug, Clone)]
pub struct LogQueue(Arc<SharedQueue>);

#[derive(Debug, Default)]
struct SharedQueue {
    state: Mutex<QueueState>,
    filled: Condvar,
    drained: Condvar,
}

#[derive(Debug, Default)]
struct QueueState {
    lines: VecDeque<Vec<u8>>,
    /// Bytes in `lines` and in the line that is being written.
    bytes: usize,
    /// The number of lines that were dropped since the last log line that reported dropped lines.
    unreported: u64,
}

impl LogQueue {
    /// Starts the thread that writes to `sink`. It runs until the process ends.
    ///
    /// # Errors
    /// When the system refuses another thread.
    #[expect(
        clippy::disallowed_methods,
        reason = "only a real process writes logs, so simulations never spawn this thread"
    )]
    pub fn start(sink: impl Write + Send + 'static) -> io::Result<Self> {
        let queue = Self(Arc::default());
        let writer = queue.clone();
        std::thread::Builder::new().name("log".to_owned()).spawn(move || writer.write_to(sink))?;
        Ok(queue)
    }

    /// Queues a line, newline included, or drops it when the queue is full.
    pub fn push(&self, line: Vec<u8>) {
        let mut state = self.0.state.lock();
        if state.bytes >= QUEUED_BYTES_MAX {
            state.unreported += 1;
            drop(state);
            return count_dropped();
        }
        state.bytes += line.len();
        state.lines.push_back(line);
        self.0.filled.notify_one();
    }

    /// Blocks until every queued line is written, at most for `timeout`.
    pub fn flush(&self, timeout: Duration) {
        let mut state = self.0.state.lock();
        self.0.drained.wait_while_for(&mut state, |state| state.bytes > 0, timeout);
    }

    fn write_to(&self, mut sink: impl Write) {
        loop {
            let mut state = self.0.state.lock();
            let Some(line) = state.lines.pop_front() else {
                self.0.filled.wait(&mut state);
                continue;
            };
            drop(state);
            if sink.write_all(&line).is_err() {
                count_dropped();
            }
            let mut state = self.0.state.lock();
            state.bytes -= line.len();
            if state.bytes == 0 {
                self.0.drained.notify_all();
                let lines = std::mem::take(&mut state.unreported);
                drop(state);
                if lines > 0 {
                    tracing::warn!(lines, "log lines were dropped: stderr was read too slowly");
                }
            }
        }
    }
}

fn count_dropped() {
    metrics::counter!("synod_log_lines_dropped_total").increment(1);
}

impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sink that blocks while its lock is held.
    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_stalled_sink_loses_whole_lines_and_logging_resumes() {
        const LINE_BYTES: usize = 1024;
        const TIMEOUT: Duration = Duration::from_secs(60);
        let written = Arc::new(Mutex::new(Vec::new()));
        let queue = LogQueue::start(Sink(Arc::clone(&written))).expect("a thread");
        let stall = written.lock();
        for _ in 0..QUEUED_BYTES_MAX / LINE_BYTES + 7 {
            queue.push(vec![b'x'; LINE_BYTES]);
        }
        queue.flush(Duration::from_millis(1));
        assert_eq!(queue.0.state.lock().unreported, 7);
        drop(stall);
        queue.flush(TIMEOUT);
        queue.push(b"later".to_vec());
        queue.flush(TIMEOUT);
        assert_eq!(&written.lock()[QUEUED_BYTES_MAX..], b"later");
    }
}
