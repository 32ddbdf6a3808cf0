//! The reader task of a connection: decodes and dispatches frames, and detects missed heartbeats.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::FrameCodec;
use bellwether_protocol::client::BrokerFrame;
use bellwether_protocol::frame::Limits;
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::codec::Decoder;

use super::Link;

/// The bytes reserved for each read.
pub(super) const READ_BYTES: usize = 64 * 1024;

/// Reads until the connection closes. It never pauses, because that would also block the client's
/// own confirms.
pub(super) async fn run<R: AsyncRead + Unpin>(
    link: Arc<Link>,
    mut socket: R,
    mut arrived: BytesMut,
    heartbeat: Duration,
) {
    // A queue may hold larger messages from before the broker's limit was lowered.
    let announced = link.welcome.frame_bytes_max as usize;
    let limits = Limits { frame_bytes_max: announced.max(Limits::CLIENT.frame_bytes_max) };
    let mut codec = FrameCodec::<BrokerFrame>::new(limits);
    loop {
        if let Err(why) = dispatch_frames(&link, &mut codec, &mut arrived) {
            return link.fail(why);
        }
        if arrived.capacity() - arrived.len() < READ_BYTES / 4 {
            arrived.reserve(READ_BYTES);
        }
        tokio::select! {
            // Two heartbeat intervals, which tolerates one late heartbeat.
            read = read_within(2 * heartbeat, &mut socket, &mut arrived) => match read {
                Some(Ok(0)) => return link.fail("the broker closed it"),
                Some(Ok(_)) => {}
                Some(Err(error)) => return link.fail(error.to_string()),
                None => return link.fail(format!("nothing was received for {:?}", 2 * heartbeat)),
            },
            () = link.closed() => return,
        }
    }
}

/// Reads, or returns `None` after a silence of `limit`. When this process resumes from a pause, a
/// timer can fire before the runtime has polled the socket, so a second one starts only then.
async fn read_within<R: AsyncRead + Unpin>(
    limit: Duration,
    socket: &mut R,
    arrived: &mut BytesMut,
) -> Option<io::Result<usize>> {
    let last_wait = limit / 8;
    for wait in [limit - last_wait, last_wait] {
        if let Ok(read) = tokio::time::timeout(wait, socket.read_buf(arrived)).await {
            return Some(read);
        }
    }
    None
}

fn dispatch_frames(
    link: &Link,
    codec: &mut FrameCodec<BrokerFrame>,
    arrived: &mut BytesMut,
) -> Result<(), String> {
    while let Some(frame) = codec.decode(arrived).map_err(|error| error.to_string())? {
        link.dispatch(frame)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn bytes_that_are_noticed_only_after_a_pause_of_this_process_are_read() {
        const LIMIT: Duration = Duration::from_millis(80);
        let (mut broker, mut socket) = tokio::io::duplex(64);
        let mut arrived = BytesMut::with_capacity(64);
        let mut reading = std::pin::pin!(read_within(LIMIT, &mut socket, &mut arrived));
        assert!((&mut reading).now_or_never().is_none());
        tokio::time::sleep(2 * LIMIT).await;
        assert!((&mut reading).now_or_never().is_none(), "the broker was judged at once");
        broker.write_all(b"heartbeat").await.unwrap();
        assert_eq!(reading.await.unwrap().unwrap(), 9);
    }
}
