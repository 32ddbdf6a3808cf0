//! Standard output of a command that acks what it writes. The sink says how many messages are safe
//! to ack: those that a pipe's reader has taken, or that a file has on disk.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::Value;

use super::output::Output;
use super::paced_pipe::PacedPipe;
use crate::outcome::Failure;
use crate::values::DurationArg;

/// How long one call waits for a pipe's reader, so that acks and signals are not held up.
const TURN_TIME: Duration = Duration::from_millis(50);

/// The flag of the commands that write to a [`Sink`].
#[derive(Args, Debug)]
pub(super) struct SinkArgs {
    /// Fill a pipe without waiting for its reader. This is faster, but the messages in the pipe are
    /// lost if the reader exits
    #[arg(long)]
    bulk: bool,
}

/// A message as it is written, without the line feed.
pub(super) enum Line<'a> {
    Body(&'a [u8]),
    Json(Value),
}

pub(super) enum Sink {
    /// Nothing can be learned about the reader, or nothing depends on it.
    Unchecked,
    File(File),
    Pipe {
        pipe: PacedPipe,
        timeout: Option<Duration>,
    },
}

impl Sink {
    /// A pipe's reader may take nothing for `timeout`, or for ever without one.
    pub fn open(args: &SinkArgs, timeout: Option<Duration>) -> Result<Sink, Failure> {
        let out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let kind = out.metadata()?.file_type();
        Ok(if kind.is_file() {
            Sink::File(out)
        } else if kind.is_fifo() && !args.bulk {
            Sink::Pipe { pipe: PacedPipe::new(out), timeout }
        } else {
            Sink::Unchecked
        })
    }

    pub fn waits_for_reader(&self) -> bool {
        matches!(self, Sink::Pipe { .. })
    }

    /// Writes from the front of `messages`, and returns how many of them are safe to ack. The
    /// caller removes those, yields to its signal handler, and calls again with the rest.
    pub fn write<T>(
        &mut self,
        messages: &[T],
        line: impl Fn(&T) -> Line<'_>,
    ) -> Result<usize, Failure> {
        let lines = messages.iter().map(line);
        match self {
            Sink::Unchecked => write_all(lines)?,
            Sink::File(file) => {
                write_all(lines)?;
                sync(file)?;
            }
            Sink::Pipe { pipe, timeout } => return write_paced(pipe, *timeout, lines),
        }
        Ok(messages.len())
    }
}

fn write_all<'a>(lines: impl Iterator<Item = Line<'a>>) -> Result<(), Failure> {
    let mut out = Output::lock();
    for line in lines {
        match line {
            Line::Body(body) => out.body(body)?,
            Line::Json(value) => out.json(&value)?,
        }
    }
    out.finish()
}

fn sync(file: &File) -> Result<(), Failure> {
    match file.sync_data() {
        // The file system has no sync.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced.map_err(|error| {
            Failure::NotDone(format!("cannot sync the output file, so the rest stays: {error}"))
        }),
    }
}

fn write_paced<'a>(
    pipe: &mut PacedPipe,
    timeout: Option<Duration>,
    mut lines: impl Iterator<Item = Line<'a>>,
) -> Result<usize, Failure> {
    let until = Instant::now() + TURN_TIME;
    let mut taken = 0;
    while Instant::now() < until {
        let Some(line) = lines.next() else { break };
        if !pipe.has_message() {
            pipe.begin(encode(line)?);
        }
        match pipe.hand_over(until) {
            Ok(true) => taken += 1,
            Ok(false) => break,
            // The next call meets the error again, after these are acked.
            Err(_) if taken > 0 => break,
            Err(error) => return Err(error.into()),
        }
    }
    match timeout {
        Some(timeout) if taken == 0 && pipe.stalled_for() >= timeout => {
            Err(Failure::NotDone(format!(
                "the reader of the output took nothing for {}, so the remaining messages were not \
                 acknowledged; raise --timeout for a slow reader, or pass --bulk",
                DurationArg(timeout)
            )))
        }
        Some(_) | None => Ok(taken),
    }
}

fn encode(line: Line<'_>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match line {
        Line::Body(body) => bytes.write_all(body)?,
        Line::Json(value) => serde_json::to_writer(&mut bytes, &value)?,
    }
    bytes.push(b'\n');
    Ok(bytes)
}
