//! Passes a command's standard error on, and remembers its last line.

use std::io;

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::ChildStderr;
use tokio::sync::watch;

const TAIL_BYTES: usize = 4096;
/// How long the output may stay open after the command has ended. A background process that the
/// command has started keeps it open.
const END_WAIT: Duration = Duration::from_millis(100);

#[derive(Clone, Default)]
pub struct ErrorTail(watch::Sender<Vec<u8>>);

impl ErrorTail {
    /// Starts to copy `output`. Await the result once the command has ended.
    pub fn forward(&self, output: ChildStderr) -> impl Future<Output = ()> + use<> {
        let tail = self.clone();
        let copying = tokio::spawn(async move {
            if let Err(error) = tail.copy(output).await {
                tracing::debug!(%error, "could not pass on the command's standard error");
            }
        });
        async move {
            let _still_open = tokio::time::timeout(END_WAIT, copying).await;
        }
    }

    /// The last line that is not blank.
    pub fn last_line(&self) -> Option<String> {
        let tail = self.0.borrow();
        let text = String::from_utf8_lossy(&tail);
        text.split(['\n', '\r']).map(str::trim).rfind(|line| !line.is_empty()).map(str::to_owned)
    }

    async fn copy(&self, mut output: ChildStderr) -> io::Result<()> {
        let (mut own, mut part) = (tokio::io::stderr(), Vec::with_capacity(TAIL_BYTES));
        while output.read_buf(&mut part).await? > 0 {
            self.remember(&part);
            own.write_all(&part).await?;
            own.flush().await?;
            part.clear();
        }
        Ok(())
    }

    fn remember(&self, part: &[u8]) {
        self.0.send_modify(|tail| {
            tail.extend_from_slice(part);
            tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        });
    }
}
