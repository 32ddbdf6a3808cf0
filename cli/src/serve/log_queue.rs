//! A bounded queue between the broker's threads and a pipe or terminal, whose reader may stall. One
//! thread writes it out. While it is full, lines are dropped, and a line in their place says how many.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tracing_subscriber::fmt::MakeWriter;

/// The most bytes that wait, besides those that are being written.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// Formats the line that stands for this many dropped ones.
pub type GapLine = fn(u64) -> String;

#[derive(Clone, Default)]
pub struct LogQueue(Arc<(Mutex<State>, Condvar)>);

#[derive(Default)]
struct State {
    waiting: Vec<u8>,
    /// The lines that were dropped after `waiting`.
    dropped: u64,
    is_writing: bool,
}

impl State {
    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.dropped == 0
    }
}

impl LogQueue {
    pub fn start(out: impl Write + Send + 'static, gap_line: GapLine) -> io::Result<LogQueue> {
        let queue = LogQueue::default();
        let own = queue.clone();
        std::thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || own.write_out(out, gap_line))?;
        Ok(queue)
    }

    /// Never waits for the reader.
    pub fn push(&self, line: &[u8]) {
        let mut state = self.lock();
        if state.dropped > 0 || state.waiting.len() + line.len() > WAITING_BYTES_MAX {
            state.dropped += 1;
        } else {
            state.waiting.extend_from_slice(line);
        }
        self.0.1.notify_all();
    }

    /// Waits until everything is written, for at most `limit`.
    pub fn drain(&self, limit: Duration) {
        let is_busy = |state: &mut State| state.is_writing || !state.is_empty();
        self.0.1.wait_while_for(&mut self.lock(), is_busy, limit);
    }

    fn write_out(&self, mut out: impl Write, gap_line: GapLine) {
        loop {
            let mut state = self.lock();
            state.is_writing = false;
            self.0.1.notify_all();
            self.0.1.wait_while(&mut state, |state| state.is_empty());
            let busy = State { is_writing: true, ..State::default() };
            let State { mut waiting, dropped, .. } = std::mem::replace(&mut *state, busy);
            drop(state);
            if dropped > 0 {
                waiting.extend_from_slice(gap_line(dropped).as_bytes());
            }
            // Line by line, so that other writers of the pipe cannot cut into one. A log that
            // cannot be written has nowhere to report that.
            for line in waiting.split_inclusive(|byte| *byte == b'\n') {
                drop(out.write_all(line));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.0.lock()
    }
}

/// The subscriber writes each line with one call.
impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LogQueue {
    type Writer = &'a LogQueue;

    fn make_writer(&'a self) -> &'a LogQueue {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    #[test]
    fn a_stalled_reader_blocks_nobody_and_learns_how_many_lines_it_has_missed() {
        const LINES: u64 = 20_000;
        let (reader, writer) = io::pipe().unwrap();
        let queue = LogQueue::start(writer, |lines| format!("gap {lines}\n")).unwrap();
        for number in 0..LINES {
            queue.push(format!("{number:01000}\n").as_bytes());
        }
        queue.drain(Duration::from_millis(1));
        let (mut lines, mut next, mut gaps) = (BufReader::new(reader).lines(), 0, 0);
        while next < LINES {
            let line = lines.next().unwrap().unwrap();
            if let Some(missed) = line.strip_prefix("gap ") {
                (next, gaps) = (next + missed.parse::<u64>().unwrap(), gaps + 1);
            } else {
                assert_eq!(line.parse(), Ok(next));
                next += 1;
            }
        }
        assert!(next == LINES && gaps > 0, "{next} lines with {gaps} gaps");
        queue.push(b"later\n");
        assert_eq!(lines.next().unwrap().unwrap(), "later");
    }
}
