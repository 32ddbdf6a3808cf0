//! Tests of the upgrade, and of the stream over an in-memory pipe.

use bellwether_telemetry::metrics::Metrics;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::DuplexStream;

use super::*;
use crate::{Arrival, Protocol, test_config};

const REQUEST: &str = "GET /ws?a=b HTTP/1.1\r\nUpgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n\
                       Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
const TEXT: u8 = 0x81;
const BINARY: u8 = 0x82;
const PING: u8 = 0x89;

fn request(headers: &str, origins: Option<&str>) -> Result<Upgrade, Rejection> {
    let origins = origins.map(|list| list.parse().unwrap());
    let input = format!("{REQUEST}{headers}\r\n");
    upgrade::answer(input.as_bytes(), origins.as_ref()).map(Option::unwrap)
}

#[test]
fn the_subprotocol_selects_the_protocol() {
    let offer = |names| request(&format!("Sec-WebSocket-Protocol: {names}\r\n"), None);
    assert_eq!(offer("chat, mqtt").unwrap().protocol, PortProtocol::Mqtt);
    assert!(offer("v10.stomp, v12.stomp").unwrap().response.ends_with(": v12.stomp\r\n\r\n"));
    assert_eq!(offer("chat").unwrap_err().0, BAD_REQUEST);
    let unnamed = request("", None).unwrap();
    assert_eq!(unnamed.protocol, PortProtocol::Stomp);
    assert!(unnamed.response.ends_with("Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"));
}

#[test]
fn a_page_is_trusted_only_if_its_origin_is_listed() {
    let page = "Origin: https://a.example\r\n";
    assert!(request(page, None).unwrap().is_unknown_page);
    assert!(!request(page, Some("https://a.example")).unwrap().is_unknown_page);
    assert_eq!(request(page, Some("https://b.example")).unwrap_err().0, "403 Forbidden");
    assert!(!request("", Some("https://b.example")).unwrap().is_unknown_page);
}

#[test]
fn other_requests_get_an_http_error() {
    assert!(upgrade::answer(REQUEST.as_bytes(), None).unwrap().is_none());
    for (input, status) in [
        ("GET / HTTP/1.1\r\n\r\n", "404"),
        ("GET /ws HTTP/1.1\r\n\r\n", "426"),
        ("\x10\x0c\0\x04MQTT", "400"),
        (&format!("{REQUEST}Cookie: {}", "a".repeat(40_000)), "431"),
    ] {
        assert_eq!(&upgrade::answer(input.as_bytes(), None).unwrap_err().0[..3], status);
    }
}

/// A protocol whose frames have two bytes.
struct Pairs;

impl Protocol for Pairs {
    fn refusal(&self, reason: &str) -> BytesMut {
        reason.into()
    }

    fn handshake(
        self: Arc<Self>,
        _: Arrival,
    ) -> BoxFuture<'static, Option<BoxFuture<'static, ()>>> {
        Box::pin(async move { None })
    }

    fn message_len(&self, _: &[u8]) -> usize {
        2
    }
}

fn pipe(sends_text: bool) -> (DuplexStream, WebSocket, Arc<Metrics>) {
    let ((client, server), metrics) = (tokio::io::duplex(4096), Arc::default());
    let uploader = bellwether_telemetry::memory::Uploader::new(&metrics);
    let socket = Metered::new(Box::new(server), &metrics, uploader, &test_config());
    (client, WebSocket::new(socket, Arc::new(Pairs), sends_text, 1 << 20), metrics)
}

/// A client's frame with a mask of zeros.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let length = match payload.len() {
        short @ 0..126 => vec![0x80 | short as u8],
        medium @ 126..65_536 => [&[0xfe][..], &(medium as u16).to_be_bytes()].concat(),
        long => [&[0xff][..], &(long as u64).to_be_bytes()].concat(),
    };
    [&[first][..], &length, &[0; 4], payload].concat()
}

/// Sends `bytes` in pieces until the pipe stays full. Returns what the broker has read.
async fn feed(
    client: &mut DuplexStream,
    server: &mut WebSocket,
    bytes: &[u8],
    piece: usize,
) -> io::Result<Vec<u8>> {
    let feeding = async {
        let mut read = Vec::new();
        for piece in bytes.chunks(piece) {
            client.write_all(piece).now_or_never().ok_or(io::ErrorKind::WouldBlock)??;
            while let Some(1..) = server.read_buf(&mut read).now_or_never().transpose()? {}
        }
        Ok(read)
    };
    tokio::task::unconstrained(feeding).await
}

#[tokio::test]
async fn no_byte_is_lost_wherever_the_input_pauses() {
    let frames: [(u8, &[u8]); 6] =
        [(BINARY, &[7; 126]), (TEXT, b"a"), (2, b"b"), (PING, b"?"), (0x80, b"c"), (TEXT, b"d")];
    let bytes = frames.map(|(first, payload)| frame(first, payload)).concat();
    for piece in 1..=bytes.len() {
        let (mut client, mut server, _) = pipe(true);
        let read = feed(&mut client, &mut server, &bytes, piece).await.unwrap();
        assert_eq!(read, [&[7; 126][..], b"abcd"].concat(), "pieces of {piece}");
        assert_eq!(client.read_u16().await.unwrap(), 0x8a01, "a pong");
    }
}

#[tokio::test]
async fn a_large_message_needs_a_login_and_leaves_no_memory_behind() {
    let large = frame(BINARY, &vec![1; 300_000]);
    let (mut client, mut server, _) = pipe(false);
    assert!(feed(&mut client, &mut server, &large[..20], 20).await.is_err());

    let (mut client, mut server, metrics) = pipe(false);
    server.write_all(b"ok").await.unwrap();
    feed(&mut client, &mut server, &large[..200_000], 4096).await.unwrap();
    assert_eq!(metrics.memory.total(), 200_000);
    let read = feed(&mut client, &mut server, &large[200_000..], 4096).await.unwrap();
    assert_eq!((read.len(), metrics.memory.total()), (300_000, 0));
    assert!(feed(&mut client, &mut server, &frame(TEXT, b"a"), 20).await.is_err());
}

#[tokio::test]
async fn a_client_that_reads_no_pongs_cannot_send_more_pings() {
    let (mut client, mut server, _) = pipe(true);
    let fed = feed(&mut client, &mut server, &frame(PING, &[0; 100]).repeat(1_000), 106).await;
    assert_eq!(fed.unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn each_frame_is_one_message_and_is_text_if_it_is_utf_8() {
    let (mut client, mut server, _) = pipe(true);
    server.write_all(b"ab\xff\0").await.unwrap();
    server.flush().await.unwrap();
    let mut read = [0; 8];
    client.read_exact(&mut read).await.unwrap();
    assert_eq!(read, [TEXT, 2, b'a', b'b', BINARY, 2, 0xff, 0]);
}

#[tokio::test]
async fn closing_sends_one_close_message_and_waits_for_no_answer() {
    let (mut client, mut server, _) = pipe(true);
    for _ in 0..2 {
        server.shutdown().now_or_never().unwrap().unwrap();
    }
    let mut read = Vec::new();
    client.read_to_end(&mut read).await.unwrap();
    assert_eq!(read, [0x88, 2, 0x03, 0xe8]);
}
