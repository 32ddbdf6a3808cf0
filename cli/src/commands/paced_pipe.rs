//! A pipe that holds at most one message, so that its writer knows what the reader has taken.
//!
//! The pipe is shrunk to one page. It is then writable only while it is empty, so `poll` wakes the
//! writer as soon as the reader has taken everything. `FIONREAD` has the last word, which also
//! covers a pipe that cannot be shrunk.

use std::fs::File;
use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionread};
use rustix::pipe::PIPE_BUF;

/// Bounds of the pause between two looks at a pipe that cannot be shrunk.
const PAUSE_MIN: Duration = Duration::from_micros(20);
const PAUSE_MAX: Duration = Duration::from_millis(10);

pub(super) struct PacedPipe {
    pipe: File,
    /// The size to restore for later writers, once the pipe is shrunk.
    former_size: Option<usize>,
    /// The message that the reader has yet to take, and how much of it is written.
    message: Option<(Vec<u8>, usize)>,
    /// The bytes in the pipe at the last look.
    unread: u64,
    progress_at: Instant,
}

impl PacedPipe {
    pub fn new(pipe: File) -> PacedPipe {
        PacedPipe { pipe, former_size: None, message: None, unread: 0, progress_at: Instant::now() }
    }

    pub fn has_message(&self) -> bool {
        self.message.is_some()
    }

    pub fn begin(&mut self, message: Vec<u8>) {
        self.message = Some((message, 0));
        self.progress_at = Instant::now();
    }

    /// How long the reader has taken nothing of the current message.
    pub fn stalled_for(&self) -> Duration {
        self.message.as_ref().map_or(Duration::ZERO, |_| self.progress_at.elapsed())
    }

    /// Writes the current message, and returns whether the reader has taken all of it. Gives up at
    /// `until`, unless the reader keeps taking a large message, which a signal would then cut off.
    ///
    /// # Errors
    /// `BrokenPipe` if the reader has left without taking the message.
    pub fn hand_over(&mut self, until: Instant) -> io::Result<bool> {
        let wait = until.saturating_duration_since(Instant::now());
        while self.wait_until_empty(Instant::now() + wait)? {
            let Some((message, written)) = &mut self.message else { return Ok(true) };
            if *written == message.len() {
                self.message = None;
                return Ok(true);
            }
            // Only an empty pipe is sure to fit into one page.
            self.former_size = self.former_size.or_else(|| resize(&self.pipe, PIPE_BUF));
            // An empty pipe takes this much without blocking.
            let end = message.len().min(*written + PIPE_BUF);
            match self.pipe.write(&message[*written..end]) {
                Ok(bytes) => {
                    *written += bytes;
                    self.unread = bytes as u64;
                    self.progress_at = Instant::now();
                }
                Err(error) if is_transient(&error) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    fn wait_until_empty(&mut self, until: Instant) -> io::Result<bool> {
        loop {
            let events = self.poll(until.saturating_duration_since(Instant::now()))?;
            let unread = ioctl_fionread(&self.pipe)?;
            if std::mem::replace(&mut self.unread, unread) != unread {
                self.progress_at = Instant::now();
            }
            if unread == 0 {
                return Ok(true);
            }
            if events.intersects(PollFlags::ERR | PollFlags::HUP) {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            if Instant::now() >= until {
                return Ok(false);
            }
            if events.contains(PollFlags::OUT) {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "no event says that a pipe is empty"
                )]
                std::thread::sleep((self.progress_at.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX));
            }
        }
    }

    fn poll(&self, timeout: Duration) -> io::Result<PollFlags> {
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        let mut watched = [PollFd::new(&self.pipe, PollFlags::OUT)];
        match poll(&mut watched, Some(&timeout)) {
            Ok(_) => Ok(watched[0].revents()),
            Err(Errno::INTR) => Ok(PollFlags::empty()),
            Err(error) => Err(error.into()),
        }
    }
}

impl Drop for PacedPipe {
    fn drop(&mut self) {
        if let Some(size) = self.former_size {
            resize(&self.pipe, size);
        }
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock)
}

/// Returns the former size, or `None` if the pipe keeps its size. That costs only speed.
#[cfg(target_os = "linux")]
fn resize(pipe: &File, size: usize) -> Option<usize> {
    let former = rustix::pipe::fcntl_getpipe_size(pipe).ok()?;
    rustix::pipe::fcntl_setpipe_size(pipe, size).ok().map(|_| former)
}

#[cfg(not(target_os = "linux"))]
fn resize(_pipe: &File, _size: usize) -> Option<usize> {
    None
}
