//! The PROXY protocol, with which a load balancer reports the address of its client. The header
//! precedes everything else on the connection, including TLS.
//!
//! ```text
//! version 1   "PROXY TCP4 source destination source-port destination-port\r\n"
//! version 2   signature: 12 bytes   version and command: u8   family: u8   length: u16   addresses
//! ```

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;

const V1_PREFIX: [u8; 6] = *b"PROXY ";
/// The longest version 1 header that the specification allows.
const V1_BYTES_MAX: usize = 107;
const V2_SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The most bytes of addresses and extensions. Load balancers send a few hundred at most.
const V2_PAYLOAD_BYTES_MAX: usize = 4096;
const V2_LOCAL: u8 = 0x20;
const V2_PROXY: u8 = 0x21;

/// Why a connection has no usable PROXY header.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error("the connection does not start with a PROXY header, which this port requires")]
    Missing,
    #[error("invalid PROXY header: {0}")]
    Malformed(&'static str),
    #[error("could not read the PROXY header: {0}")]
    Io(#[from] io::Error),
}

/// A stream whose next bytes can be inspected without consuming them: a socket, or a fuzzer's
/// input.
pub trait Peek: AsyncRead + Unpin {
    /// Waits for data and copies it to `buffer`. Returns its length, or 0 at the end of the stream.
    fn peek(&mut self, buffer: &mut [u8]) -> impl Future<Output = io::Result<usize>> + Send;
}

impl Peek for TcpStream {
    async fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        TcpStream::peek(self, buffer).await
    }
}

/// Reads the header and no byte beyond it. Returns the client's address, or `None` if the header
/// has none, as in a load balancer's health check. The caller sets the time limit.
pub async fn read_header(socket: &mut impl Peek) -> Result<Option<SocketAddr>, ProxyError> {
    let mut prefix = [0; V1_PREFIX.len()];
    socket.read_exact(&mut prefix).await?;
    if prefix == V1_PREFIX {
        return parse_v1(&read_line(socket).await?);
    }
    let Some(signature_rest) = V2_SIGNATURE.strip_prefix(&prefix) else {
        return Err(ProxyError::Missing);
    };
    let mut rest = [0; 10];
    socket.read_exact(&mut rest).await?;
    let [signature @ .., command, family, high, low] = rest;
    if signature != signature_rest {
        return Err(ProxyError::Missing);
    }
    let length = usize::from(u16::from_be_bytes([high, low]));
    if length > V2_PAYLOAD_BYTES_MAX {
        return Err(ProxyError::Malformed("it is longer than 4 KiB"));
    }
    let mut payload = vec![0; length];
    socket.read_exact(&mut payload).await?;
    parse_v2(command, family, &payload)
}

/// Reads the rest of a version 1 header, including the line feed.
async fn read_line(socket: &mut impl Peek) -> Result<Vec<u8>, ProxyError> {
    let mut line = vec![0; V1_BYTES_MAX - V1_PREFIX.len()];
    let mut filled = 0;
    while filled < line.len() {
        let peeked = socket.peek(&mut line[filled..]).await?;
        if peeked == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let end = line[filled..filled + peeked].iter().position(|byte| *byte == b'\n');
        let count = end.map_or(peeked, |end| end + 1);
        filled += socket.read_exact(&mut line[filled..filled + count]).await?;
        if end.is_some() {
            line.truncate(filled);
            return Ok(line);
        }
    }
    Err(ProxyError::Malformed("the line is longer than 107 bytes"))
}

fn parse_v1(line: &[u8]) -> Result<Option<SocketAddr>, ProxyError> {
    let text = line.strip_suffix(b"\r\n").and_then(|line| std::str::from_utf8(line).ok());
    let text = text.ok_or(ProxyError::Malformed("it is not a line of text that ends in CR LF"))?;
    let (source, port) = match text.split(' ').collect::<Vec<_>>()[..] {
        ["UNKNOWN", ..] => return Ok(None),
        ["TCP4", source, _, port, _] => (source.parse::<Ipv4Addr>().map(IpAddr::from), port),
        ["TCP6", source, _, port, _] => (source.parse::<Ipv6Addr>().map(IpAddr::from), port),
        _ => return Err(ProxyError::Malformed("expected TCP4 or TCP6, 2 addresses and 2 ports")),
    };
    let source = source.map_err(|_| ProxyError::Malformed("the source is not an IP address"))?;
    let port = port.parse().map_err(|_| ProxyError::Malformed("the source port is not a port"))?;
    Ok(Some(SocketAddr::new(source, port)))
}

fn parse_v2(command: u8, family: u8, payload: &[u8]) -> Result<Option<SocketAddr>, ProxyError> {
    match command {
        V2_LOCAL => return Ok(None),
        V2_PROXY => {}
        _ => return Err(ProxyError::Malformed("unknown version or command")),
    }
    let source = match family >> 4 {
        1 => v2_source::<4>(payload),
        2 => v2_source::<16>(payload),
        // Unspecified, or a Unix socket.
        0 | 3 => return Ok(None),
        _ => return Err(ProxyError::Malformed("unknown address family")),
    };
    source.map(Some).ok_or(ProxyError::Malformed("the addresses are truncated"))
}

/// Reads two addresses of `N` bytes and two ports, the source first.
fn v2_source<const N: usize>(payload: &[u8]) -> Option<SocketAddr>
where
    IpAddr: From<[u8; N]>,
{
    let (address, rest) = payload.split_first_chunk::<N>()?;
    let [high, low, _, _] = *rest.get(N..)?.first_chunk::<4>()?;
    Some(SocketAddr::new(IpAddr::from(*address), u16::from_be_bytes([high, low])))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    /// Sends `header` and then "rest", `step` bytes at a time. On success, "rest" must be unread.
    async fn read(header: &[u8], step: usize) -> Result<Option<SocketAddr>, ProxyError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.set_nodelay(true).unwrap();
        let (mut socket, _) = listener.accept().await.unwrap();
        let bytes = [header, b"rest"].concat();
        let sending = async move {
            for chunk in bytes.chunks(step) {
                client.write_all(chunk).await.unwrap();
                tokio::task::yield_now().await;
            }
        };
        let (source, ()) = tokio::join!(read_header(&mut socket), sending);
        let source = source?;
        let mut rest = Vec::new();
        socket.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, b"rest");
        Ok(source)
    }

    fn v2(command: u8, family: u8, payload: &[u8]) -> Vec<u8> {
        let length = u16::try_from(payload.len()).unwrap().to_be_bytes();
        [&V2_SIGNATURE[..], &[command, family], &length, payload].concat()
    }

    #[tokio::test]
    async fn both_versions_give_the_source_and_leave_the_following_bytes() {
        let (v4, v6) = (Ipv4Addr::new(192, 0, 2, 1), "2001:db8::1".parse::<Ipv6Addr>().unwrap());
        let with_extension = [&v4.octets()[..], &[9; 4], &[1, 2, 9, 9], &[4, 0, 1, 0]].concat();
        let cases: [(Vec<u8>, Option<SocketAddr>); 7] = [
            (b"PROXY TCP4 192.0.2.1 192.0.2.2 1 5672\r\n".into(), Some((v4, 1).into())),
            (b"PROXY TCP6 2001:db8::1 2001:db8::2 1 5672\r\n".into(), Some((v6, 1).into())),
            (b"PROXY UNKNOWN\r\n".into(), None),
            (v2(V2_PROXY, 0x11, &with_extension), Some((v4, 0x0102).into())),
            (v2(V2_PROXY, 0x21, &[&v6.octets()[..], &[9; 20]].concat()), Some((v6, 0x0909).into())),
            (v2(V2_LOCAL, 0x11, &with_extension), None),
            (v2(V2_PROXY, 0, &[]), None),
        ];
        for (header, source) in cases {
            for step in [1, 7, 1000] {
                assert_eq!(read(&header, step).await.unwrap(), source, "{header:?}");
            }
        }
    }

    #[tokio::test]
    async fn missing_malformed_and_oversized_headers_are_refused() {
        let missing = read(b"AMQP\0\0\x09\x01", 1000).await;
        assert!(matches!(missing, Err(ProxyError::Missing)));
        for header in [
            b"PROXY TCP4 2001:db8::1 192.0.2.2 1 2\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.1\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.1 192.0.2.2 65536 2\r\n".to_vec(),
            b"PROXY UNKNOWN\n".to_vec(),
            [&V1_PREFIX[..], &[b'x'; 200]].concat(),
            v2(0x31, 0x11, &[0; 12]),
            v2(V2_PROXY, 0x11, &[0; 11]),
            v2(V2_PROXY, 0x41, &[0; 12]),
            v2(V2_PROXY, 0x11, &[0; V2_PAYLOAD_BYTES_MAX + 1]),
        ] {
            let result = read(&header, 10_000).await;
            assert!(matches!(result, Err(ProxyError::Malformed(_))), "{header:?}: {result:?}");
        }
    }
}
