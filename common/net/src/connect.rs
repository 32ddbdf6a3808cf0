//! TCP connects that try every address of a name, staggered as in RFC 8305 (Happy Eyeballs).

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::resolver::{LOOKUP_WAIT, Resolver};

/// How long an attempt runs before the next address is tried in parallel.
const HEAD_START: Duration = Duration::from_millis(250);

impl Resolver {
    /// Connects to any address of `name`, with Nagle's algorithm disabled. `limit` applies to each
    /// address and excludes the look-up. The address that connects is tried first next time.
    ///
    /// # Errors
    /// The name has never resolved, or no address accepts. `ConnectionRefused` means that the
    /// address last in use refused, and that no other may hide a live server.
    pub async fn connect(&self, name: &str, limit: Duration) -> io::Result<TcpStream> {
        let addresses = self.resolve(name, LOOKUP_WAIT).await?;
        let mut untried = addresses.iter().enumerate();
        let mut attempts = FuturesUnordered::new();
        let mut failures = Vec::new();
        while failures.len() < addresses.len() {
            let next = untried.next();
            attempts.extend(next.map(|(at, to)| async move { (at, attempt(*to, limit).await) }));
            tokio::select! {
                Some((at, result)) = attempts.next() => match result {
                    Ok(stream) => {
                        self.reorder(name, |other| *other != addresses[at]);
                        return Ok(stream);
                    }
                    Err(error) => failures.push((at, error)),
                },
                () = sleep(HEAD_START), if untried.len() > 0 => {}
            }
        }
        failures.sort_by_key(|(at, _)| *at);
        if failures.len() == 1 {
            return Err(failures.remove(0).1);
        }
        let each = failures.iter().map(|(at, error)| format!("{}: {error}", addresses[*at]));
        let kinds: Vec<ErrorKind> = failures.iter().map(|(_, error)| error.kind()).collect();
        Err(io::Error::new(combined_kind(&kinds), each.collect::<Vec<_>>().join(", ")))
    }
}

/// The kind of the first failure, unless an address was silent. Brokers take a refusal as evidence
/// of a dead process, which a silent address would leave in doubt.
fn combined_kind(kinds: &[ErrorKind]) -> ErrorKind {
    let is_silence = |kind: &_| matches!(kind, ErrorKind::TimedOut | ErrorKind::HostUnreachable);
    kinds.iter().copied().find(is_silence).unwrap_or(kinds[0])
}

async fn attempt(address: SocketAddr, limit: Duration) -> io::Result<TcpStream> {
    let silent = |_| io::Error::new(ErrorKind::TimedOut, format!("no connection within {limit:?}"));
    let stream = timeout(limit, TcpStream::connect(address)).await.map_err(silent)??;
    // Nagle's algorithm would add 40 ms for a caller that awaits each response.
    stream.set_nodelay(true)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use ErrorKind::{AddrNotAvailable, ConnectionRefused, TimedOut};

    use super::*;

    #[test]
    fn a_refusal_combined_with_a_timeout_is_a_timeout() {
        assert_eq!(combined_kind(&[ConnectionRefused, TimedOut]), TimedOut);
        assert_eq!(combined_kind(&[ConnectionRefused, AddrNotAvailable]), ConnectionRefused);
    }
}
