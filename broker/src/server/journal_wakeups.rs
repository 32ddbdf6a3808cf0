//! How the journal's thread wakes the shards.
//!
//! A worker that Tokio wakes for another thread wakes a second one as soon as it has found the
//! task. A worker that wakes for a file descriptor does not. So an idle runtime is woken through a
//! pipe. A busy one is notified directly, because its workers poll descriptors only now and then.

use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::runtime::{Handle, RuntimeMetrics};
use tokio::sync::Notify;

/// The wake-ups that one read takes from the pipe.
const READ_BYTES: usize = 64;

/// The journal's end. The task at the other end stops when this is dropped.
pub(super) struct JournalWakeups {
    shards: Vec<Arc<Notify>>,
    /// Never blocks. Each byte is the index of a shard.
    pipe: File,
    runtime: RuntimeMetrics,
}

impl JournalWakeups {
    pub fn start(shards: &[Arc<Notify>]) -> io::Result<JournalWakeups> {
        let (sender, receiver) = pipe::pipe()?;
        let pipe = File::from(sender.into_nonblocking_fd()?);
        tokio::spawn(notify_shards(receiver, shards.to_vec()));
        Ok(JournalWakeups { shards: shards.to_vec(), pipe, runtime: Handle::current().metrics() })
    }

    pub fn wake(&self, shard: usize) {
        let is_written = self.is_runtime_idle() && self.write(shard);
        if !is_written {
            self.shards[shard].notify_one();
        }
    }

    /// A worker's count is odd while it is parked.
    fn is_runtime_idle(&self) -> bool {
        let is_parked = |worker| self.runtime.worker_park_unpark_count(worker) % 2 == 1;
        (0..self.runtime.num_workers()).all(is_parked)
    }

    fn write(&self, shard: usize) -> bool {
        u8::try_from(shard).is_ok_and(|index| matches!((&self.pipe).write(&[index]), Ok(1)))
    }
}

async fn notify_shards(mut pipe: pipe::Receiver, shards: Vec<Arc<Notify>>) {
    let mut indexes = [0; READ_BYTES];
    loop {
        match pipe.read(&mut indexes).await {
            Ok(0) => return,
            Ok(count) => {
                for &index in &indexes[..count] {
                    shards[usize::from(index)].notify_one();
                }
            }
            Err(error) => {
                tracing::debug!(%error, "the journal's pipe failed; it notifies shards directly");
                break;
            }
        }
    }
    // Later writes fail, and the shards get the wake-ups that were still in the pipe.
    drop(pipe);
    for shard in &shards {
        shard.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The pipe holds less than this.
    const FLOOD: usize = 2 * 1024 * 1024;

    #[tokio::test]
    async fn a_shard_is_woken_through_the_pipe_and_beside_a_full_one() {
        let shards: [Arc<Notify>; 2] = Default::default();
        let wakeups = JournalWakeups::start(&shards).unwrap();
        assert!((0..FLOOD).any(|_| !wakeups.write(0)), "a full pipe must not block");
        wakeups.wake(1);
        for shard in shards.iter().rev() {
            tokio::time::timeout(Duration::from_mins(1), shard.notified()).await.unwrap();
        }
    }
}
