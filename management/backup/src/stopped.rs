//! Reports the queues that a backup left out because they had stopped or no leader answered.

use std::time::Duration;

use bellwether_client::Client;
use futures::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::Failure;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The start of the error for a backup that holds everything else.
pub const INCOMPLETE: &str = "the backup was written, but it is incomplete";

/// The most queues that one message names. The manifest and `--json` name all of them.
const NAMED_MAX: usize = 20;

/// Fails if any queue, given as its virtual host and name, was left out. A script must not
/// mistake the backup for a complete one.
pub async fn check(client: &Client, result: &str, queues: &[(&str, &str)]) -> Result<(), Failure> {
    if queues.is_empty() {
        return Ok(());
    }
    let (names, addresses) = (names(queues), unreachable_addresses(client).await.join(", "));
    Err(Failure::NotDone(match addresses.is_empty() {
        true => format!(
            "{result}, because these queues are unavailable or have stopped: {names}. \
             `bellwether queue explain` says how to recover a queue"
        ),
        false => format!(
            "{result}, because these queues could not be read: {names}. A backup reads each queue \
             from its leader, and this command cannot reach the live brokers at {addresses}. A \
             port forward to one broker is not enough, so run it where those addresses work"
        ),
    }))
}

/// The advertised addresses of the live brokers that accept no connection from here.
async fn unreachable_addresses(client: &Client) -> Vec<String> {
    // The caller fails in any case. This only improves its error.
    let brokers = client.cluster_status().await.map(|status| status.brokers).unwrap_or_default();
    let probes = brokers.into_iter().map(async |broker| {
        let address = broker.address.address;
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address.as_str())).await;
        (!matches!(connected, Ok(Ok(_)))).then_some(address)
    });
    join_all(probes).await.into_iter().flatten().collect()
}

pub(crate) fn names(queues: &[(&str, &str)]) -> String {
    let named = queues.iter().take(NAMED_MAX);
    let mut names =
        Vec::from_iter(named.map(|(host, queue)| format!("{queue} in virtual host {host}")));
    if queues.len() > NAMED_MAX {
        names.push(format!("and {} more", queues.len() - NAMED_MAX));
    }
    names.join(", ")
}
