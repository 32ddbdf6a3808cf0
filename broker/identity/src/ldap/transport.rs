//! The connection to a directory server: TLS, StartTLS (RFC 4513, 3) and limits on responses.
//!
//! `ldap3` buffers and recurses without limits, and anyone on the network path can answer a StartTLS
//! request. It therefore sees only messages whose size and nesting have been checked here.

use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpStream, UnixStream};
use url::Url;

use crate::network::{Network, Socket, parse_url};
use crate::settings::LdapSettings;

const SERVERS_MAX: usize = 8;
/// A response holds one DN and at most one attribute.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
const SESSION_BYTES_MAX: usize = 1 << 20;
const NESTING_MAX: usize = 8;

// BER tags, and the bit that marks an element which holds others.
const INTEGER: u8 = 0x02;
const ENUMERATED: u8 = 0x0a;
const SEQUENCE: u8 = 0x30;
const EXTENDED_RESPONSE: u8 = 0x78;
const CONSTRUCTED: u8 = 0x20;

/// `SEQUENCE { messageID 1, ExtendedRequest { requestName } }`
const START_TLS: &[u8] = b"\x30\x1d\x02\x01\x01\x77\x18\x80\x161.3.6.1.4.1.1466.20037";

pub(super) struct Server {
    url: Url,
    security: Security,
}

#[derive(PartialEq)]
enum Security {
    Tls,
    StartTls,
    Plaintext,
}

impl Server {
    pub fn parse_all(settings: &LdapSettings) -> Result<Vec<Server>, String> {
        if !(1..=SERVERS_MAX).contains(&settings.servers.0.len()) {
            return Err(format!("servers must list 1 to {SERVERS_MAX} URLs"));
        }
        let parse = |text: &String| {
            let url = parse_url("servers", text).ok().filter(|url| url.path().len() <= 1)?;
            let security = match url.scheme() {
                "ldaps" => Security::Tls,
                "ldap" if settings.plaintext => Security::Plaintext,
                "ldap" => Security::StartTls,
                _ => return None,
            };
            Some(Server { url, security })
        };
        let servers: Option<_> = settings.servers.0.iter().map(parse).collect();
        servers.ok_or_else(|| {
            "each of servers must be ldaps://HOST[:PORT] or ldap://HOST[:PORT]".into()
        })
    }

    pub fn uses_tls(&self) -> bool {
        self.security != Security::Plaintext
    }

    pub async fn connect(&self, network: &Network) -> io::Result<Box<dyn Socket>> {
        let port = if self.security == Security::Tls { 636 } else { 389 };
        let mut socket = network.connect(&self.url, port).await?;
        match self.security {
            Security::Plaintext => return Ok(Box::new(socket)),
            Security::StartTls => start_tls(&mut socket).await?,
            Security::Tls => {}
        }
        network.secure(&self.url, socket).await
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.url.as_str())
    }
}

/// Passes requests to the server, and checked responses to the client.
pub(super) async fn relay(server: Box<dyn Socket>, client: &mut UnixStream) -> io::Result<()> {
    let (from_server, mut to_server) = tokio::io::split(server);
    let (mut from_client, mut to_client) = client.split();
    let responses = async {
        let mut from_server = BufReader::new(from_server);
        let mut bytes = 0;
        while bytes < SESSION_BYTES_MAX {
            let message = read_message(&mut from_server).await?;
            bytes += message.len();
            to_client.write_all(&message).await?;
        }
        Err::<(), _>(io::Error::other(format!("it sent more than {SESSION_BYTES_MAX} bytes")))
    };
    tokio::select! {
        ended = responses => ended,
        ended = tokio::io::copy(&mut from_client, &mut to_server) => ended.map(drop),
    }
}

/// Reads without a buffer, so that no plaintext after the response can pass as protected.
async fn start_tls(socket: &mut TcpStream) -> io::Result<()> {
    socket.write_all(START_TLS).await?;
    let response = read_message(socket).await?;
    if let Some((SEQUENCE, message, _)) = element(&response)
        && let Some((INTEGER, [1], rest)) = element(message)
        && let Some((EXTENDED_RESPONSE, result, _)) = element(rest)
        && let Some((ENUMERATED, [0], _)) = element(result)
    {
        return Ok(());
    }
    Err(io::Error::other("it refused StartTLS; enable TLS on the server, or use ldaps://"))
}

async fn read_message(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let invalid = || io::Error::other("its response is not LDAP, too large or too deeply nested");
    let mut message = vec![0; 2];
    socket.read_exact(&mut message).await?;
    if message[0] != SEQUENCE {
        return Err(invalid());
    }
    message.resize(2 + usize::from(message[1].saturating_sub(0x80)), 0);
    socket.read_exact(&mut message[2..]).await?;
    let (bytes, _) = length(&message[1..]).ok_or_else(invalid)?;
    let start = message.len();
    message.resize(start + bytes, 0);
    socket.read_exact(&mut message[start..]).await?;
    if nests_within(&message, NESTING_MAX) { Ok(message) } else { Err(invalid()) }
}

fn nests_within(mut bytes: &[u8], levels: usize) -> bool {
    while let Some((tag, content, rest)) = element(bytes) {
        if tag & CONSTRUCTED != 0 && (levels == 0 || !nests_within(content, levels - 1)) {
            return false;
        }
        bytes = rest;
    }
    bytes.is_empty()
}

/// The first element's tag and content, and the bytes after it.
fn element(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (tag, rest) = bytes.split_first()?;
    let (length, rest) = length(rest)?;
    let (content, rest) = rest.split_at_checked(length)?;
    Some((*tag, content, rest))
}

/// A definite length, and the bytes after it: `0nnnnnnn`, or `1nnnnnnn` and n big-endian bytes.
fn length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (&first, rest) = bytes.split_first()?;
    let (digits, rest) = match first {
        0..=0x7f => return Some((usize::from(first), rest)),
        0x81..=0x84 => rest.split_at_checked(usize::from(first - 0x80))?,
        _ => return None,
    };
    let length = digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit));
    (length <= MESSAGE_BYTES_MAX).then_some((length, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_message_is_read_to_its_end_and_no_further() {
        // Active Directory writes every length in four bytes.
        for message in [START_TLS, b"\x30\x84\0\0\0\x03\x02\x01\x01"] {
            let bytes = [message, b"next"].concat();
            let mut socket = &bytes[..];
            assert_eq!(read_message(&mut socket).await.unwrap(), message);
            assert_eq!(socket, b"next");
        }
    }

    #[tokio::test]
    async fn a_large_deep_or_foreign_message_is_refused() {
        let deep: Vec<u8> = (0..20).rev().flat_map(|level| [SEQUENCE, 2 * level]).collect();
        for mut wrong in
            [&deep[..], b"\x30\x83\x01\0\x01", b"\x30\x80", b"\x30\x02\x04\x09", b"HTTP"]
        {
            let error = read_message(&mut wrong).await.unwrap_err();
            assert!(error.to_string().contains("not LDAP"), "{error}");
        }
    }
}
