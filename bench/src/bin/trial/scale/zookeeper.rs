//! ZooKeeper's load and size, from the `mntr` counters of its servers (version 3.8 or later).

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bellwether_integration_tests::zookeeper::Ensemble;
use serde::Serialize;

use super::TIMEOUT;

/// ZooKeeper is quiet if it transfers fewer than `QUIET_BYTES` in this time. The period is longer
/// than any read that a broker defers.
const QUIET_PERIOD: Duration = Duration::from_millis(1_200);
/// More than the session heartbeats of a hundred brokers take.
const QUIET_BYTES: u64 = 4_096;

/// Traffic between the brokers and all servers.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Traffic {
    /// Includes session heartbeats.
    pub requests: u64,
    pub transactions: u64,
    /// Requests, responses and watch notifications.
    pub bytes: u64,
}

impl Traffic {
    pub fn since(self, earlier: Traffic) -> Traffic {
        Traffic {
            requests: self.requests.saturating_sub(earlier.requests),
            transactions: self.transactions.saturating_sub(earlier.transactions),
            bytes: self.bytes.saturating_sub(earlier.bytes),
        }
    }
}

/// The size of the tree.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Size {
    pub znodes: u64,
    /// Paths and documents, without the server's overhead.
    pub bytes: u64,
}

/// Reads the counters. The servers count each reading as a request, which the meter leaves out.
#[derive(Debug, Default)]
pub struct Meter {
    readings: u64,
}

impl Meter {
    /// The traffic so far.
    pub async fn traffic(&mut self, ensemble: &Ensemble) -> Result<Traffic> {
        let mut total = Traffic::default();
        for server in 0..ensemble.servers() {
            let page = self.read(ensemble, server).await?;
            total.requests += counter(&page, "packets_received")?;
            total.transactions += counter(&page, "proposal_count")?;
            for name in ["bytes_received_count", "response_bytes", "watch_bytes"] {
                total.bytes += counter(&page, name)?;
            }
        }
        total.requests = total.requests.saturating_sub(self.readings);
        Ok(total)
    }

    /// The traffic so far, once the brokers have finished their work.
    pub async fn traffic_when_quiet(&mut self, ensemble: &Ensemble) -> Result<Traffic> {
        let begun = Instant::now();
        let mut before = self.traffic(ensemble).await?;
        loop {
            tokio::time::sleep(QUIET_PERIOD).await;
            let now = self.traffic(ensemble).await?;
            if now.since(before).bytes < QUIET_BYTES {
                return Ok(before);
            }
            ensure!(begun.elapsed() < TIMEOUT, "ZooKeeper is still busy after {TIMEOUT:?}");
            before = now;
        }
    }

    pub async fn size(&mut self, ensemble: &Ensemble) -> Result<Size> {
        let page = self.read(ensemble, 0).await?;
        let bytes = counter(&page, "approximate_data_size")?;
        Ok(Size { znodes: counter(&page, "znode_count")?, bytes })
    }

    async fn read(&mut self, ensemble: &Ensemble, server: usize) -> Result<String> {
        self.readings += 1;
        ensemble.counters(server).await
    }
}

fn counter(page: &str, name: &str) -> Result<u64> {
    let value = page.lines().find_map(|line| {
        line.strip_prefix("zk_")?.strip_prefix(name)?.strip_prefix('\t')?.parse().ok()
    });
    value.with_context(|| format!("ZooKeeper reports no {name}; the trial needs version 3.8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_is_found_by_its_whole_name() {
        let page = "zk_watch_bytes_max\t9\nzk_watch_bytes\t120\n";
        assert_eq!(counter(page, "watch_bytes").unwrap(), 120);
        assert!(counter(page, "watch").is_err());
    }
}
