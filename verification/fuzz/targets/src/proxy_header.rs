//! PROXY protocol headers. However a stream is split into reads, it yields the same result and
//! consumes the same bytes. The parser consumes nothing beyond the header, and its reads and memory
//! are bounded. A generated valid header yields its source address.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use bellwether_cluster::listener::proxy::{Peek, read_header};
use tokio::io::{AsyncRead, ReadBuf};

use crate::choices::Choices;

const V1_PREFIX: &[u8] = b"PROXY ";
const V1_BYTES_MAX: usize = 107;
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The signature, command, family and length.
const V2_FIXED_BYTES: usize = 16;
const V2_PAYLOAD_BYTES_MAX: usize = 4096;

/// Bytes that parsing may allocate, whatever length a header announces.
const ALLOCATED_BYTES_MAX: u64 = 8 * 1024;

/// Fuzzes the PROXY header parser with arbitrary bytes, or with a valid header before them.
pub fn proxy_header(data: &[u8]) {
    let mut choices = Choices::of(data);
    let kind = choices.below(3);
    let read_sizes = [(); 3].map(|()| 1 + choices.below(256));
    let (header, source) = match kind {
        0 => return drop(check(choices.rest(), &read_sizes)),
        1 => valid_v1(&mut choices),
        _ => valid_v2(&mut choices),
    };
    let parsed = check(&[&header, choices.rest()].concat(), &read_sizes);
    assert_eq!(parsed, Parsed { source: Ok(source), consumed: header.len() }, "{header:?}");
}

#[derive(Debug, PartialEq, Eq)]
struct Parsed {
    source: Result<Option<SocketAddr>, String>,
    consumed: usize,
}

/// Checks the invariants that hold for any input.
fn check(input: &[u8], read_sizes: &[usize]) -> Parsed {
    let parsed = parse(input, &[usize::MAX]);
    for sizes in [read_sizes, &[1]] {
        assert_eq!(parse(input, sizes), parsed, "in reads of {sizes:?} bytes");
    }
    let (limit, length) = match input.starts_with(V1_PREFIX) {
        true => (V1_BYTES_MAX, v1_length(input)),
        false => (V2_FIXED_BYTES + V2_PAYLOAD_BYTES_MAX, v2_length(input)),
    };
    assert!(parsed.consumed <= limit, "{parsed:?}");
    if parsed.source.is_ok() {
        // The bytes after the header belong to TLS or AMQP.
        assert_eq!(Some(parsed.consumed), length, "the parser must consume exactly the header");
        let header = &input[..parsed.consumed];
        assert_eq!(parse(header, read_sizes), parsed, "the result depends on later bytes");
        let truncated = parse(&header[..header.len() - 1], read_sizes);
        assert!(truncated.source.is_err(), "a truncated header was accepted: {truncated:?}");
    }
    parsed
}

fn v1_length(input: &[u8]) -> Option<usize> {
    input.windows(2).position(|pair| pair == b"\r\n").map(|at| at + 2)
}

fn v2_length(input: &[u8]) -> Option<usize> {
    let [_command, _family, high, low] = *input.strip_prefix(V2_SIGNATURE)?.first_chunk()?;
    Some(V2_FIXED_BYTES + usize::from(u16::from_be_bytes([high, low])))
}

/// Parses `input`, which arrives in parts of `read_sizes` bytes in rotation.
fn parse(input: &[u8], read_sizes: &[usize]) -> Parsed {
    let mut stream = Stream { unread: input, arrived: 0, read_sizes: read_sizes.iter().cycle() };
    let mut polled = Poll::Pending;
    let allocated = allocation_counter::measure(|| {
        polled = pin!(read_header(&mut stream)).poll(&mut Context::from_waker(Waker::noop()));
    });
    assert!(allocated.bytes_max <= ALLOCATED_BYTES_MAX, "{} bytes", allocated.bytes_max);
    let Poll::Ready(source) = polled else {
        panic!("the parser waits although the stream is ready")
    };
    let source = source.map_err(|error| error.to_string());
    Parsed { source, consumed: input.len() - stream.unread.len() }
}

/// A stream whose next part arrives once the previous one has been consumed.
struct Stream<'a> {
    unread: &'a [u8],
    /// How many of the unread bytes have arrived.
    arrived: usize,
    read_sizes: std::iter::Cycle<std::slice::Iter<'a, usize>>,
}

impl<'a> Stream<'a> {
    fn available(&mut self, max: usize) -> &'a [u8] {
        if self.arrived == 0 {
            let size = self.read_sizes.next().expect("there is a read size");
            self.arrived = self.unread.len().min(*size);
        }
        &self.unread[..self.arrived.min(max)]
    }
}

impl AsyncRead for Stream<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let bytes = self.available(buffer.remaining());
        buffer.put_slice(bytes);
        self.unread = &self.unread[bytes.len()..];
        self.arrived -= bytes.len();
        Poll::Ready(Ok(()))
    }
}

impl Peek for Stream<'_> {
    async fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.available(buffer.len());
        buffer[..bytes.len()].copy_from_slice(bytes);
        Ok(bytes.len())
    }
}

/// A version 1 header and its source.
fn valid_v1(choices: &mut Choices<'_>) -> (Vec<u8>, Option<SocketAddr>) {
    let (protocol, [source, destination]): (_, [IpAddr; 2]) = match choices.below(3) {
        0 => ("TCP4", [(); 2].map(|()| Ipv4Addr::from(octets::<4>(choices)).into())),
        1 => ("TCP6", [(); 2].map(|()| Ipv6Addr::from(octets::<16>(choices)).into())),
        _ => {
            // A receiver must ignore the rest of the line.
            let ignored = " ".repeat(choices.below(V1_BYTES_MAX - "PROXY UNKNOWN\r\n".len() + 1));
            return (format!("PROXY UNKNOWN{ignored}\r\n").into(), None);
        }
    };
    let [from, to] = [(); 2].map(|()| u16::from_be_bytes(octets(choices)));
    let header = format!("PROXY {protocol} {source} {destination} {from} {to}\r\n");
    (header.into(), Some(SocketAddr::new(source, from)))
}

/// A version 2 header and its source.
fn valid_v2(choices: &mut Choices<'_>) -> (Vec<u8>, Option<SocketAddr>) {
    // A health check has the LOCAL command, and its addresses are ignored.
    let is_proxied = !choices.flag();
    let family = choices.below(4);
    let address_bytes = [0, 12, 36, 216][family];
    let extension_bytes = choices.below(V2_PAYLOAD_BYTES_MAX - address_bytes + 1);
    let (source, mut payload) = match family {
        1 => source_and_bytes::<4>(choices),
        2 => source_and_bytes::<16>(choices),
        _ => (None, Vec::new()),
    };
    payload.extend(choices.bytes(address_bytes - payload.len()));
    payload.resize(address_bytes + extension_bytes, 0);
    let command = 0x20 | u8::from(is_proxied);
    let family_and_transport = [0x00, 0x11, 0x21, 0x31][family];
    let length = (payload.len() as u16).to_be_bytes();
    let header = [V2_SIGNATURE, &[command, family_and_transport], &length, &payload].concat();
    // The addresses end with the source port and the destination port.
    let port = || u16::from_be_bytes([payload[address_bytes - 4], payload[address_bytes - 3]]);
    (header, source.filter(|_| is_proxied).map(|source| SocketAddr::new(source, port())))
}

fn source_and_bytes<const N: usize>(choices: &mut Choices<'_>) -> (Option<IpAddr>, Vec<u8>)
where
    IpAddr: From<[u8; N]>,
{
    let bytes = octets::<N>(choices);
    (Some(bytes.into()), bytes.to_vec())
}

fn octets<const N: usize>(choices: &mut Choices<'_>) -> [u8; N] {
    std::array::from_fn(|_| choices.byte())
}
