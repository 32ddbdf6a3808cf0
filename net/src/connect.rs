//! TCP connects that try every address of a name, staggered as in RFC 8305 (Happy Eyeballs).

use std::io;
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
    /// The name has never resolved, or no address accepts. The error then has the kind of the first
    /// address's, so `ConnectionRefused` refers to the address that was last in use.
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
        Err(io::Error::new(failures[0].1.kind(), each.collect::<Vec<_>>().join(", ")))
    }
}

async fn attempt(address: SocketAddr, limit: Duration) -> io::Result<TcpStream> {
    let silent =
        |_| io::Error::new(io::ErrorKind::TimedOut, format!("no connection within {limit:?}"));
    let stream = timeout(limit, TcpStream::connect(address)).await.map_err(silent)??;
    // Nagle's algorithm would add 40 ms for a caller that awaits each response.
    stream.set_nodelay(true)?;
    Ok(stream)
}
