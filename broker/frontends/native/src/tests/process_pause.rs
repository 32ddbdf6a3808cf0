//! Heartbeats after a process pause, simulated by a socket that reports its bytes only once a timer
//! wakes the connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::ReadBuf;

use super::*;

struct LateWakingSocket {
    pipe: DuplexStream,
    arrived: BytesMut,
}

impl AsyncRead for LateWakingSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if !this.arrived.is_empty() {
            buffer.put_slice(&this.arrived.split());
            return Poll::Ready(Ok(()));
        }
        let mut scratch = [0; 1024];
        let mut arriving = ReadBuf::new(&mut scratch);
        let read = Pin::new(&mut this.pipe).poll_read(cx, &mut arriving);
        if !read.is_ready() || arriving.filled().is_empty() {
            return read;
        }
        this.arrived.extend_from_slice(arriving.filled());
        Poll::Pending
    }
}

impl AsyncWrite for LateWakingSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipe).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(cx)
    }
}

/// After a machine resumes, the heartbeat timer can fire before the sockets are polled. Closing
/// those connections as silent would also delete their auto-delete queues.
#[tokio::test(start_paused = true)]
async fn heartbeat_sent_during_a_broker_pause_keeps_the_connection_open() {
    let heartbeat = Duration::from_secs(5);
    let timing = Timing { heartbeat, ..timing() };
    let unnoticed = |pipe| LateWakingSocket { pipe, arrived: BytesMut::new() };
    let mut world =
        World::over(timing, Limits::default(), false, Origin::default(), unnoticed).await;
    world.send(ClientFrame::Hello(hello())).await;
    assert!(matches!(world.next().await, BrokerFrame::Welcome(_)));
    // The timer and the socket are polled in random order, so repeat to cover both orders.
    for _ in 0..32 {
        world.send(ClientFrame::Heartbeat).await;
        tokio::task::yield_now().await;
        tokio::time::advance(heartbeat * 3).await;
        tokio::task::yield_now().await;
    }
    world.done(Request::ListExchanges).await;
}
