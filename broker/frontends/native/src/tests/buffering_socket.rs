//! Leases on a socket that buffers written bytes until it is flushed, as TLS does.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::ReadBuf;

use super::*;

/// Capacity of the socket's write buffer, in bytes.
const BUFFER_BYTES_MAX: usize = 64 * 1024;

struct BufferingSocket {
    pipe: DuplexStream,
    buffered: BytesMut,
}

impl AsyncRead for BufferingSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_read(cx, buffer)
    }
}

impl AsyncWrite for BufferingSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.buffered.len() >= BUFFER_BYTES_MAX {
            ready!(self.as_mut().poll_flush(cx))?;
        }
        let taken = bytes.len().min(BUFFER_BYTES_MAX - self.buffered.len());
        self.buffered.extend_from_slice(&bytes[..taken]);
        // Pass on as much as the pipe accepts now.
        let _may_be_pending = self.poll_flush(cx)?;
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while !this.buffered.is_empty() {
            let written = ready!(Pin::new(&mut this.pipe).poll_write(cx, &this.buffered))?;
            let _gone = this.buffered.split_to(written);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.pipe).poll_shutdown(cx)
    }
}

async fn world() -> World {
    world_with(Limits::default()).await
}

async fn world_with(limits: Limits) -> World {
    let keeping = |pipe| BufferingSocket { pipe, buffered: BytesMut::new() };
    let mut world = World::over(timing(), limits, false, Origin::default(), keeping).await;
    world.send(ClientFrame::Hello(hello())).await;
    assert!(matches!(world.next().await, BrokerFrame::Welcome(_)));
    world
}

/// Reads everything the broker sends until the connection closes.
async fn rest(world: &mut World) -> Vec<u8> {
    let mut rest = Vec::new();
    timeout(TEST_TIMEOUT, world.client.get_mut().read_to_end(&mut rest)).await.unwrap().unwrap();
    rest
}

/// The socket has accepted the whole delivery, but the client has not read it. The leader is
/// deposed, and another consumer may settle the messages on the new leader. Neither the client's
/// next read nor closing the connection may flush the rest.
#[tokio::test]
async fn buffered_bytes_are_not_flushed_after_the_lease_ends() {
    let mut world = world().await;
    let consumer = world.attach_consumer().await;
    // The pipe holds 256 KiB, and the socket buffers the remainder.
    let ends = lease();
    let whole = 256 * 1024 + BUFFER_BYTES_MAX / 2;
    consumer.sink.deliver(Epoch(1), ends.clone(), vec![run(0, big(whole))]);
    let mut first = [0];
    world.client.get_mut().read_exact(&mut first).await.unwrap();
    ends.end();
    let rest = rest(&mut world).await;
    assert!(rest.len() < whole, "{} of {whole} bytes", rest.len());
}

/// An isolated leader does not learn of its successor, so its lease lapses instead of ending. The
/// buffered bytes must stay unsent then too (guarantee G3).
#[tokio::test(start_paused = true)]
async fn buffered_bytes_are_not_flushed_after_the_lease_lapses() {
    let mut world = world().await;
    let consumer = world.attach_consumer().await;
    let lapses = lease();
    let whole = 256 * 1024 + BUFFER_BYTES_MAX / 2;
    consumer.sink.deliver(Epoch(1), lapses.clone(), vec![run(0, big(whole))]);
    let mut first = [0];
    world.client.get_mut().read_exact(&mut first).await.unwrap();
    lapses.withdraw();
    let rest = rest(&mut world).await;
    assert!(rest.len() < whole, "{} of {whole} bytes", rest.len());
}

#[tokio::test]
async fn buffered_bytes_are_flushed_while_the_lease_is_valid() {
    let mut world = world().await;
    let consumer = world.attach_consumer().await;
    for offset in 0..3 {
        consumer.sink.deliver(Epoch(1), lease(), vec![run(offset, big(300_000))]);
    }
    for offset in 0..3 {
        assert_eq!(world.delivered().await, Offset(offset));
    }
}

/// The client hits the write timeout while the lease is valid. A flush on close would not check the
/// lease, so the client could receive messages that were settled on a new leader meanwhile
/// (guarantee G3).
#[tokio::test(start_paused = true)]
async fn buffered_bytes_are_not_flushed_when_the_connection_closes() {
    let write_timeout = Duration::from_secs(4);
    let bounds = bellwether_cluster::config::Bounds { write_timeout, ..Default::default() };
    let mut world = world_with(Limits { bounds, ..Limits::default() }).await;
    let consumer = world.attach_consumer().await;
    let ends = lease();
    let whole = 256 * 1024 + BUFFER_BYTES_MAX / 2;
    consumer.sink.deliver(Epoch(1), ends.clone(), vec![run(0, big(whole))]);
    let mut first = [0];
    world.client.get_mut().read_exact(&mut first).await.unwrap();
    // Wait past the write timeout, but not past a second one that a flush on close could take.
    tokio::time::sleep(write_timeout + write_timeout / 2).await;
    ends.end();
    let rest = rest(&mut world).await;
    assert!(rest.len() < whole, "{} of {whole} bytes", rest.len());
}
