//! Graceful close of a rejected connection.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Discards a bounded amount of input from a rejected client. Closing a socket with unread data
/// resets the connection, and the client would lose the reason for the rejection.
pub async fn drain<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut S) {
    const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
    const DRAIN_BYTES_MAX: usize = 64 * 1024;
    let drained = async {
        if socket.shutdown().await.is_err() {
            return;
        }
        // On the heap, so that it is not part of the task of every connection.
        let mut buffer = vec![0; 4096];
        let mut read = 0;
        while read < DRAIN_BYTES_MAX {
            match socket.read(&mut buffer).await {
                Ok(0) | Err(_) => return,
                Ok(bytes) => read += bytes,
            }
        }
        // Closing now would let a client that floods the port reconnect without a pause.
        std::future::pending().await
    };
    // A client that keeps sending is disconnected at the timeout.
    let _elapsed = tokio::time::timeout(DRAIN_TIMEOUT, drained).await;
}
