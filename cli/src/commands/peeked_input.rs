//! Standard input of `publish`. A `consume` acks what leaves its [paced pipe](super::paced_pipe),
//! so this reader only peeks at such a pipe, and removes the bytes at its next read. A message that
//! `publish` could not store therefore stays in its source queue.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::task::{JoinHandle, spawn_blocking};

/// The most bytes of one read.
const CHUNK_BYTES: usize = 8 * 1024;

pub(super) struct PeekedInput {
    /// `None` while a read is in progress.
    reader: Option<Reader>,
    reading: Option<JoinHandle<(Reader, io::Result<Bytes>)>>,
    /// What is left of the last read.
    chunk: Bytes,
}

struct Reader {
    input: File,
    /// The bytes of the last read that are still in the pipe.
    peeked: usize,
}

impl PeekedInput {
    pub fn open() -> io::Result<PeekedInput> {
        let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        let reader = Some(Reader { input, peeked: 0 });
        Ok(PeekedInput { reader, reading: None, chunk: Bytes::new() })
    }

    /// Whether reading on would make the pipe's writer ack the message that was read last.
    pub fn holds_message(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| reader.peeked > 0)
    }
}

impl AsyncRead for PeekedInput {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.chunk.is_empty()
            && let Some(mut reader) = this.reader.take()
        {
            this.reading = Some(spawn_blocking(move || {
                let chunk = reader.next_chunk();
                (reader, chunk)
            }));
        }
        if let Some(reading) = &mut this.reading {
            let joined = ready!(Pin::new(reading).poll(context));
            this.reading = None;
            let (reader, chunk) = joined.map_err(io::Error::other)?;
            this.reader = Some(reader);
            this.chunk = chunk?;
        }
        let count = this.chunk.len().min(out.remaining());
        out.put_slice(&this.chunk.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl Reader {
    /// Blocks. The chunk is empty at the end of the input.
    fn next_chunk(&mut self) -> io::Result<Bytes> {
        let mut chunk = vec![0; CHUNK_BYTES];
        let peeked = std::mem::take(&mut self.peeked);
        self.input.read_exact(&mut chunk[..peeked])?;
        let count = match peek_if_paced(&self.input, &mut chunk) {
            Some(count) => {
                self.peeked = count;
                count
            }
            None => loop {
                match self.input.read(&mut chunk) {
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => (),
                    read => break read?,
                }
            },
        };
        chunk.truncate(count);
        Ok(chunk.into())
    }
}

/// Copies the front of a pipe of one page into `chunk`. `None` for any other input.
#[cfg(target_os = "linux")]
fn peek_if_paced(input: &File, chunk: &mut [u8]) -> Option<usize> {
    use rustix::event::{PollFd, PollFlags, poll};
    use rustix::io::retry_on_intr;
    use rustix::pipe::{PIPE_BUF, SpliceFlags, fcntl_getpipe_size, tee};

    // This fails unless the input is a pipe.
    fcntl_getpipe_size(input).ok()?;
    // The writer shrinks the pipe only just before its first message.
    retry_on_intr(|| poll(&mut [PollFd::new(input, PollFlags::IN)], None)).ok()?;
    if fcntl_getpipe_size(input).ok()? > PIPE_BUF {
        return None;
    }
    let (mut copy, into_copy) = io::pipe().ok()?;
    let count = retry_on_intr(|| tee(input, &into_copy, PIPE_BUF, SpliceFlags::empty())).ok()?;
    copy.read_exact(&mut chunk[..count]).ok()?;
    Some(count)
}

#[cfg(not(target_os = "linux"))]
fn peek_if_paced(_input: &File, _chunk: &mut [u8]) -> Option<usize> {
    None
}
