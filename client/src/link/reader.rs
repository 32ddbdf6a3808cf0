//! The reader task of a connection: decodes and dispatches frames, and detects missed heartbeats.

use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::FrameCodec;
use bellwether_protocol::client::BrokerFrame;
use bellwether_protocol::frame::Limits;
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::codec::Decoder;

use super::Link;

/// The bytes reserved for each read. Message bodies share this buffer, so a small body that the
/// application keeps can pin this much memory.
const READ_BYTES: usize = 64 * 1024;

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
            read = tokio::time::timeout(2 * heartbeat, socket.read_buf(&mut arrived)) => match read {
                Ok(Ok(0)) => return link.fail("the broker closed it"),
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return link.fail(error.to_string()),
                Err(_) => return link.fail(format!("nothing was received for {:?}", 2 * heartbeat)),
            },
            () = link.closed() => return,
        }
    }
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
