//! [`LogOutput`]: writes log lines on a thread of its own, so that an output that hangs does not stop the broker.
//!
//! The output may be a file on the very disk whose hang the broker must report. A thread that logs still waits for its
//! line, so that none is lost if the process ends right afterwards. It waits only while the output keeps up.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Age of the oldest unwritten line from which threads do not wait for theirs. It is below the election timeout.
const WAIT_MAX: Duration = Duration::from_millis(400);
/// Maximum size of the unwritten lines. Further ones are dropped, and a later line gives their number.
const WAITING_BYTES_MAX: usize = 4 << 20;

#[derive(Debug)]
pub(crate) struct LogOutput {
    queue: Arc<Queue>,
    writer: ThreadId,
}

#[derive(Debug, Default)]
struct Queue {
    /// Never locked during a write.
    lines: Mutex<Lines>,
    added: Condvar,
    written: Condvar,
}

#[derive(Debug, Default)]
struct Lines {
    /// Unwritten lines, each with the time of its arrival. The first one stays here while it is being written.
    waiting: VecDeque<(Instant, Arc<[u8]>)>,
    waiting_bytes: usize,
    written: usize,
    dropped: usize,
}

impl LogOutput {
    /// Starts the thread that writes to `output`. It runs until the process ends.
    pub(crate) fn start(output: impl Write + Send + 'static) -> io::Result<Self> {
        let queue = Arc::new(Queue::default());
        let served = Arc::clone(&queue);
        let writer = thread::Builder::new().name("log".to_owned()).spawn(move || served.write_to(output))?;
        Ok(Self { queue, writer: writer.thread().id() })
    }

    pub(crate) fn write(&self, line: &[u8]) {
        let mut lines = self.queue.lines.lock();
        if lines.waiting_bytes >= WAITING_BYTES_MAX {
            lines.dropped += 1;
            return;
        }
        lines.waiting_bytes += line.len();
        lines.waiting.push_back((Instant::now(), line.into()));
        self.queue.added.notify_one();
        let number = lines.written + lines.waiting.len();
        while lines.written < number && thread::current().id() != self.writer {
            let deadline = lines.waiting[0].0 + WAIT_MAX;
            if Instant::now() >= deadline {
                return;
            }
            self.queue.written.wait_until(&mut lines, deadline);
        }
    }

    /// Waits until all lines are written, for at most `patience`.
    pub(crate) fn flush(&self, patience: Duration) {
        let mut lines = self.queue.lines.lock();
        self.queue.written.wait_while_for(&mut lines, |lines| !lines.waiting.is_empty(), patience);
    }
}

impl Queue {
    fn write_to(&self, mut output: impl Write) {
        loop {
            let line = {
                let mut lines = self.lines.lock();
                self.added.wait_while(&mut lines, |lines| lines.waiting.is_empty());
                Arc::clone(&lines.waiting[0].1)
            };
            // A failure to write cannot be reported anywhere.
            drop(output.write_all(&line));
            let dropped = {
                let mut lines = self.lines.lock();
                lines.waiting.pop_front();
                lines.waiting_bytes -= line.len();
                lines.written += 1;
                if lines.waiting_bytes < WAITING_BYTES_MAX / 2 { std::mem::take(&mut lines.dropped) } else { 0 }
            };
            self.written.notify_all();
            if dropped > 0 {
                tracing::warn!(dropped, "log messages were dropped because stderr did not take them; check its disk");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn output_that_hangs_blocks_no_thread_and_gets_the_first_lines_later() {
        let (mut reader, pipe) = io::pipe().expect("a pipe");
        let output = LogOutput::start(pipe).expect("a thread");
        // No line fits into the pipe.
        let line_bytes = WAITING_BYTES_MAX / 2;
        (0..5).for_each(|number| output.write(&vec![number; line_bytes]));
        assert_eq!(output.queue.lines.lock().dropped, 3);
        let mut read = vec![9; 2 * line_bytes];
        reader.read_exact(&mut read).expect("two lines");
        assert_eq!((read[0], read[line_bytes]), (0, 1));
        output.flush(Duration::from_secs(120));
        output.write(b"next");
        reader.read_exact(&mut read[..4]).expect("a line");
        assert_eq!(&read[..4], b"next");
    }
}
