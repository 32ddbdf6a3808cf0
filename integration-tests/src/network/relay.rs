//! Relays one connection in both directions, applying the link's current conditions.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot, watch};

use super::link::{Conditions, Ended, Lane};

/// The size of one read.
const PIECE_BYTES: usize = 16 * 1024;
/// The most pieces in flight before the sender must wait: 4 MiB, about two sockets' buffers.
const PIECES_MAX: usize = 256;

/// A larger piece needs a full-size packet.
const SMALL_PACKET_BYTES_MAX: usize = 1_400;

/// How a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Closed,
    Reset,
}

enum Piece {
    Bytes(Instant, Bytes),
    End(End),
}

pub(super) async fn relay(
    client: TcpStream,
    server: TcpStream,
    conditions: watch::Receiver<Conditions>,
    ends: mpsc::Sender<Ended>,
) {
    client.set_nodelay(true).ok();
    server.set_nodelay(true).ok();
    let (from_client, mut to_client) = client.into_split();
    let (from_server, mut to_server) = server.into_split();
    let end = {
        let there = carry(
            from_client,
            &mut to_server,
            conditions.clone(),
            |conditions| conditions.there,
            None,
        );
        let back = carry(
            from_server,
            &mut to_client,
            conditions,
            |conditions| conditions.back,
            Some(ends),
        );
        tokio::pin!(there, back);
        tokio::select! {
            end = &mut there => if end == End::Reset { end } else { back.await },
            end = &mut back => if end == End::Reset { end } else { there.await },
        }
    };
    if end == End::Reset {
        to_client.as_ref().set_zero_linger().ok();
        to_server.as_ref().set_zero_linger().ok();
    }
}

/// Relays one direction until it ends. It waits for `ends` before forwarding the close.
async fn carry(
    from: OwnedReadHalf,
    to: &mut OwnedWriteHalf,
    mut conditions: watch::Receiver<Conditions>,
    lane: fn(&Conditions) -> Lane,
    ends: Option<mpsc::Sender<Ended>>,
) -> End {
    let (pieces, mut arriving) = mpsc::channel(PIECES_MAX);
    let reading = take(from, pieces);
    let writing = async {
        while let Some(piece) = arriving.recv().await {
            let is_large =
                matches!(&piece, Piece::Bytes(_, bytes) if bytes.len() > SMALL_PACKET_BYTES_MAX);
            let is_blocked = |lane: Lane| lane.held || (is_large && lane.drops_large_packets);
            let Ok(now) = conditions
                .wait_for(|conditions| !is_blocked(lane(conditions)))
                .await
                .map(|now| lane(&now))
            else {
                return End::Reset;
            };
            let bytes = match piece {
                Piece::Bytes(sent, bytes) => {
                    // The timer would round no delay up to a millisecond.
                    let latency = now.distance + now.delay;
                    if !latency.is_zero() {
                        tokio::time::sleep_until((sent + latency).into()).await;
                    }
                    bytes
                }
                Piece::End(end) => {
                    wait_to_forward_close(ends.as_ref()).await;
                    if end == End::Closed && to.shutdown().await.is_err() {
                        return End::Reset;
                    }
                    return end;
                }
            };
            if let Some(per_second) = now.bytes_per_second {
                let takes =
                    Duration::from_secs(1).mul_f64(bytes.len() as f64 / f64::from(per_second));
                tokio::time::sleep(takes).await;
            }
            if to.write_all(&bytes).await.is_err() {
                return End::Reset;
            }
        }
        End::Reset
    };
    tokio::pin!(reading, writing);
    tokio::select! {
        end = &mut writing => end,
        () = &mut reading => writing.await,
    }
}

async fn take(mut from: OwnedReadHalf, pieces: mpsc::Sender<Piece>) {
    let mut buffer = vec![0; PIECE_BYTES];
    loop {
        let piece = match from.read(&mut buffer).await {
            Ok(0) => Piece::End(End::Closed),
            Ok(length) => Piece::Bytes(Instant::now(), Bytes::copy_from_slice(&buffer[..length])),
            Err(_) => Piece::End(End::Reset),
        };
        let is_last = matches!(piece, Piece::End(_));
        if pieces.send(piece).await.is_err() || is_last {
            return;
        }
    }
}

async fn wait_to_forward_close(ends: Option<&mpsc::Sender<Ended>>) {
    let Some(ends) = ends else { return };
    let (told, may) = oneshot::channel();
    if ends.send(told).await.is_ok() {
        // An error means that the proxy is gone, so there is nothing to wait for.
        may.await.ok();
    }
}
