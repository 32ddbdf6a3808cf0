//! Hand-offs: the thread switches, syncs and frames that Bellwether's brokers spend on a message.

use std::fmt;
use std::io::ErrorKind;
use std::time::Duration;

use anyhow::Result;
use bellwether_integration_tests::broker::Broker;
use bellwether_integration_tests::http;
use serde::{Deserialize, Serialize};

/// A broker copies its journal's counters into the metrics once a second.
const METRICS_LAG: Duration = Duration::from_millis(1100);

/// The sums over all brokers, per message.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct HandOffs {
    /// Voluntary and involuntary context switches.
    pub thread_switches: f64,
    pub syncs: Option<f64>,
    /// Frames between brokers. `None` for a release without that metric.
    pub peer_frames: Option<f64>,
}

impl fmt::Display for HandOffs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "per message {:.1} thread switches", self.thread_switches)?;
        for (count, name) in [(self.syncs, "syncs"), (self.peer_frames, "peer frames")] {
            if let Some(count) = count {
                write!(f, ", {count:.1} {name}")?;
            }
        }
        Ok(())
    }
}

/// Counts the hand-offs of one run.
pub struct HandOffMeter<'a> {
    brokers: &'a [Broker],
    pages: Vec<String>,
    switches: u64,
}

impl<'a> HandOffMeter<'a> {
    pub async fn start(brokers: &'a [Broker]) -> Result<HandOffMeter<'a>> {
        let pages = metrics_pages(brokers).await?;
        Ok(HandOffMeter { brokers, pages, switches: thread_switches(brokers)? })
    }

    /// `None` without brokers.
    pub async fn finish(self, messages: u64) -> Result<Option<HandOffs>> {
        if self.brokers.is_empty() {
            return Ok(None);
        }
        // A thread that has ended takes its count along.
        let switches = thread_switches(self.brokers)?.saturating_sub(self.switches);
        let pages = metrics_pages(self.brokers).await?;
        let messages = messages.max(1) as f64;
        let per_message =
            |name: &str| Some((total(&pages, name)? - total(&self.pages, name)?) / messages);
        Ok(Some(HandOffs {
            thread_switches: switches as f64 / messages,
            syncs: per_message("bellwether_journal_syncs_total"),
            peer_frames: per_message("bellwether_peer_frames_received_total"),
        }))
    }
}

async fn metrics_pages(brokers: &[Broker]) -> Result<Vec<String>> {
    if !brokers.is_empty() {
        tokio::time::sleep(METRICS_LAG).await;
    }
    futures::future::try_join_all(brokers.iter().map(Broker::page)).await
}

fn total(pages: &[String], name: &str) -> Option<f64> {
    pages.iter().map(|page| http::metric(page, name)).sum()
}

fn thread_switches(brokers: &[Broker]) -> Result<u64> {
    let mut switches = 0;
    for broker in brokers {
        for thread in std::fs::read_dir(format!("/proc/{}/task", broker.process_id()?))? {
            match std::fs::read_to_string(thread?.path().join("status")) {
                Ok(status) => switches += switches_in(&status)?,
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(switches)
}

fn switches_in(status: &str) -> Result<u64> {
    let counts = status.lines().filter_map(|line| line.split_once("voluntary_ctxt_switches:"));
    counts.map(|(_, count)| Ok(count.trim().parse::<u64>()?)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_switches_count() {
        let status = "Threads:\t9\nvoluntary_ctxt_switches:\t40\nnonvoluntary_ctxt_switches:\t2\n";
        assert_eq!(switches_in(status).unwrap(), 42);
    }

    #[test]
    fn a_metric_that_one_broker_lacks_has_no_total() {
        let pages = ["syncs 3\nframes 1\n".to_owned(), "syncs 4\n".to_owned()];
        assert_eq!((total(&pages, "syncs"), total(&pages, "frames")), (Some(7.0), None));
    }
}
