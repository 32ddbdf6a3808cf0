//! Blocked transfers: asks every broker for the queues that do not take dead letters, delayed
//! messages or moved messages, and words them as health issues.

use std::cmp::Reverse;
use std::time::Duration;

use bellwether_client::admin::ClusterStatus;
use bellwether_client::stats::BlockedTransfer;
use bellwether_client::{BrokerId, Client};
use bellwether_protocol::delayed_exchange::exchange_of_delay_queue;
use futures::future::join_all;
use serde_json::{Value, json};

use super::text::counted;

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum entries from each broker.
const ENTRIES_MAX: u32 = 1_000;
/// Maximum entries that get a line of their own.
const LINES_MAX: usize = 10;

/// The answers of all live brokers.
#[derive(Debug, Default)]
pub struct BlockedTransfers {
    /// The largest first.
    blocked: Vec<BlockedTransfer>,
    failures: Vec<(BrokerId, String)>,
}

impl BlockedTransfers {
    pub async fn query(client: &Client, status: &ClusterStatus) -> BlockedTransfers {
        let asked = status
            .brokers
            .iter()
            .map(|one| client.blocked_transfers(&one.address, ENTRIES_MAX, QUERY_TIMEOUT));
        let asked: Vec<_> = asked.collect();
        let mut all = BlockedTransfers::default();
        for (answer, broker) in join_all(asked).await.into_iter().zip(&status.brokers) {
            match answer {
                Ok(blocked) => all.blocked.extend(blocked),
                Err(error) => all.failures.push((broker.address.broker, error.to_string())),
            }
        }
        all.blocked.sort_by_key(|one| (Reverse(one.messages), one.target.clone()));
        all
    }

    /// One line per issue. A broker that did not answer the health query either is already reported.
    pub fn lines(&self, has_answered: impl Fn(BrokerId) -> bool) -> Vec<String> {
        let mut lines: Vec<_> = self.blocked.iter().take(LINES_MAX).map(describe).collect();
        let more = (self.blocked.len() - lines.len()) as u64;
        if more > 0 {
            let more = counted(more, "more transfer is", "more transfers are");
            lines.push(format!("{more} blocked; see `bellwether cluster status --json`."));
        }
        let failures = self.failures.iter().filter(|(broker, _)| has_answered(*broker));
        lines
            .extend(failures.map(|(id, why)| {
                format!("Broker {id} did not list its blocked transfers: {why}.")
            }));
        lines
    }

    pub fn as_json(&self) -> Value {
        let entry = |one: &BlockedTransfer| {
            json!({
                "virtual_host": one.virtual_host.as_str(),
                "source": one.source.as_str(),
                "target": one.target.as_str(),
                "messages": one.messages,
                "blocked_ms": one.blocked_ms,
                "why": one.why,
            })
        };
        self.blocked.iter().map(entry).collect()
    }
}

fn describe(
    BlockedTransfer { virtual_host, source, target, messages, blocked_ms, why, .. }: &BlockedTransfer,
) -> String {
    let host = match virtual_host.as_str() {
        "/" => String::new(),
        host => format!(" in virtual host {host}"),
    };
    let source = match exchange_of_delay_queue(source.as_str()) {
        Some(exchange) => format!("delayed exchange {exchange}"),
        None => format!("queue {source}"),
    };
    let time = humantime::format_duration(Duration::from_secs(blocked_ms / 1000));
    let waiting = counted(*messages, "message waits", "messages wait");
    format!(
        "Queue {target}{host} has taken nothing from {source} for {time}, and {waiting} for it: {why}."
    )
}
