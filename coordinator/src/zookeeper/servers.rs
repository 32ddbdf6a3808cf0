//! How many servers the ensemble has, and which of them serve, by the `srvr` command that ZooKeeper
//! always allows.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use bellwether_tls::rustls::pki_types::ServerName;
use bellwether_tls::tokio_rustls::TlsConnector;
use futures::future::join_all;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use zookeeper_client as zk;

use super::ZooKeeperConnector;
use super::config::host_of;
use crate::coordinator::ServerStates;

const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
const ANSWER_BYTES_MAX: u64 = 4_096;
/// Dashboards poll the status, and must not multiply the connections to ZooKeeper.
const CACHED_FOR: Duration = Duration::from_secs(2);

/// The last answers, and their time.
pub(super) type Cache = Mutex<Option<(Instant, ServerStates)>>;

/// Counts the ensemble's members in the background, so that a new connection does not wait for it.
pub(super) fn count_members(client: &zk::Client, members: &Arc<AtomicU32>) {
    let (config, members) = (client.get_config(), Arc::clone(members));
    tokio::spawn(async move {
        match config.await {
            Ok((config, _)) => {
                let lines = config.split(|byte| *byte == b'\n');
                let servers = lines.filter(|line| line.starts_with(b"server.")).count();
                members.store(u32::try_from(servers).unwrap_or(u32::MAX), Ordering::Relaxed);
            }
            Err(error) => tracing::debug!(%error, "cannot read the members of the ensemble"),
        }
    });
}

impl ZooKeeperConnector {
    pub(super) async fn ask_servers(&self) -> ServerStates {
        let mut cache = self.server_states.lock().await;
        if let Some((at, states)) = &*cache
            && at.elapsed() < CACHED_FOR
        {
            return states.clone();
        }
        let each = self.config.servers().iter().map(|server| self.ask_each_address(server));
        let states = join_all(each).await.concat();
        *cache = Some((Instant::now(), states.clone()));
        states
    }

    /// One name may stand for the whole ensemble, or for one server's IPv4 and IPv6 addresses.
    async fn ask_each_address(&self, server: &str) -> ServerStates {
        let Ok(addresses) = self.resolver.resolve(server, bellwether_net::FRESH_WAIT).await else {
            return vec![(server.to_owned(), None)];
        };
        let ask = |address: SocketAddr| async move {
            let answer = tokio::time::timeout(ANSWER_TIMEOUT, self.ask(server, address)).await;
            (address, answer.ok().and_then(Result::ok))
        };
        let mut answers = join_all(addresses.into_iter().map(ask)).await;
        let best = answers.iter().max_by_key(|(_, serves)| *serves);
        let uses_ipv4 = best.is_some_and(|(address, _)| address.is_ipv4());
        answers.retain(|(address, _)| address.is_ipv4() == uses_ipv4);
        match answers[..] {
            [(_, serves)] => vec![(server.to_owned(), serves)],
            _ => answers.iter().map(|(address, serves)| (address.to_string(), *serves)).collect(),
        }
    }

    async fn ask(&self, server: &str, address: SocketAddr) -> io::Result<bool> {
        let socket = TcpStream::connect(address).await?;
        let Some(tls) = self.config.tls() else { return is_serving(socket).await };
        let name = ServerName::try_from(host_of(server).to_owned()).map_err(io::Error::other)?;
        is_serving(TlsConnector::from(tls.config()).connect(name, socket).await?).await
    }
}

async fn is_serving(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<bool> {
    stream.write_all(b"srvr").await?;
    stream.flush().await?;
    let mut lines = BufReader::new(stream.take(ANSWER_BYTES_MAX)).lines();
    let mut answer = Err(io::ErrorKind::InvalidData.into());
    // Closing before the end would make the server log a warning.
    while let Ok(Some(line)) = lines.next_line().await {
        if let Some(mode) = line.strip_prefix("Mode: ") {
            answer = Ok(mode != "read-only");
        } else if line.contains("not currently serving") {
            answer = Ok(false);
        }
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_clear_answer_counts() {
        for (answer, expected) in [
            ("Zxid: 0x1\nMode: follower\nNode count: 5\n", Some(true)),
            ("Mode: read-only\n", Some(false)),
            ("This ZooKeeper instance is not currently serving requests\n", Some(false)),
            ("", None),
        ] {
            let stream = tokio::io::join(answer.as_bytes(), tokio::io::sink());
            assert_eq!(is_serving(stream).await.ok(), expected);
        }
    }
}
