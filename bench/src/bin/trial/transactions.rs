//! ZooKeeper's transactions, from the `mntr` counters of its servers (version 3.8 or later).

use anyhow::{Context, Result};
use bellwether_integration_tests::zookeeper::Ensemble;

/// The number of transactions so far.
pub async fn count(ensemble: &Ensemble) -> Result<u64> {
    let mut total = 0;
    for server in 0..ensemble.servers() {
        total += counter(&ensemble.counters(server).await?, "proposal_count")?;
    }
    Ok(total)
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
