//! The policy workload: changes policies while their queues are in use.
//!
//! Tight limits and TTLs remove messages, all of which must reach the dead-letter queue. Once the
//! faults have ended, the last changes must take effect.

use std::time::Instant;

use anyhow::Result;
use bellwether_client::{Policy, PolicyName, PolicyOptions, QueueLimits, RetryDelays};
use rand::RngExt;

use super::{RETRY_DELAY, Runner};
use crate::checker::{ExpectedBacklog, QueueIndex};

/// How long each policy stays in place, in milliseconds.
const LASTS_MS: std::ops::RangeInclusive<u64> = 500..=4_000;
/// The tolerated excess over a length limit: two seconds of publishes. A separate log record drops
/// the excess after newer messages, so a slow disk always leaves a few too many.
const BACKLOG_SLACK: u64 = 40;

impl Runner {
    pub(super) async fn run_policy_changes(mut self, queue: usize, in_use: &[usize]) -> Result<()> {
        let (name, index) = self.queues[queue].clone();
        let used: Vec<&str> = in_use.iter().map(|queue| self.queues[*queue].0.as_str()).collect();
        let patterns = [name.clone(), used.join("|")];
        in_use.iter().for_each(|queue| self.recorder.may_get_delays(self.queues[*queue].1));
        while self.pause(LASTS_MS).await {
            let of_order = self.random.random_bool(0.5);
            let (policy, pattern) =
                (format!("{name}-{}", u8::from(of_order)), &patterns[usize::from(of_order)]);
            let changed = if self.random.random_bool(0.25) {
                self.driver.client().delete_policy(&policy).await
            } else {
                let limits = self.limits(of_order);
                self.driver.client().set_policy(policy_of(&policy, pattern, limits)?).await
            };
            let what = changed.map_or_else(|error| error.to_string(), |()| "changed".to_owned());
            self.recorder.note(&format!("policy {policy}: {what}"));
        }
        self.check_takes_effect(&name, index).await
    }

    /// Draws priorities or retry delays if `of_order` is set, and otherwise a TTL or a length
    /// limit.
    fn limits(&mut self, of_order: bool) -> QueueLimits {
        let none = QueueLimits::default();
        let first_ms = self.random.random_range(20..=300);
        let retries =
            RetryDelays { first_ms, factor_percent: 200, jitter_percent: 10, most_ms: 1_000 };
        match (of_order, self.random.random_range(0..3)) {
            (true, 0) => QueueLimits { retries: Some(retries), ..none },
            (true, _) => {
                QueueLimits { max_priority: Some(self.random.random_range(1..=9)), ..none }
            }
            (false, 0) => {
                QueueLimits { message_ttl_ms: Some(self.random.random_range(100..=2_000)), ..none }
            }
            (false, 1) => {
                QueueLimits { max_bytes: Some(self.random.random_range(1_000..=50_000)), ..none }
            }
            (false, _) => {
                QueueLimits { max_length: Some(self.random.random_range(1..=100)), ..none }
            }
        }
    }

    /// Checks that the queue grows without a policy, and then shrinks to a newly set limit.
    async fn check_takes_effect(&mut self, name: &str, queue: QueueIndex) -> Result<()> {
        let most = self.random.random_range(1..=20);
        for policy in [format!("{name}-0"), format!("{name}-1")] {
            let client = self.driver.client();
            let delete = || client.delete_policy(&policy);
            if !self.retry_until_done(name, "deleting its policy", delete).await {
                return Ok(());
            }
        }
        self.await_backlog(name, queue, ExpectedBacklog::MoreThan(most + 2 * BACKLOG_SLACK)).await;
        let limits = QueueLimits { max_length: Some(most), ..QueueLimits::default() };
        let policy = policy_of(&format!("{name}-0"), name, limits)?;
        let client = self.driver.client();
        let set = || client.set_policy(policy.clone());
        if self.retry_until_done(name, "setting its policy", set).await {
            self.await_backlog(name, queue, ExpectedBacklog::AtMost(most + BACKLOG_SLACK)).await;
        }
        let delete = || client.delete_policy(policy.name.as_str());
        self.retry_until_done(name, "deleting its policy", delete).await;
        Ok(())
    }

    async fn await_backlog(&self, name: &str, queue: QueueIndex, shows: ExpectedBacklog) {
        let since = Instant::now();
        loop {
            // Take the time before the describe, so that a slow describe is not blamed on the
            // policy.
            let after = since.elapsed();
            match self.driver.describe(name).await {
                Ok(seen) if self.recorder.check_backlog(queue, shows, seen.counts.ready, after) => {
                    return;
                }
                Ok(_) => {}
                // The drain reports a queue that has no leader.
                Err(error) if after > super::DONE_WITHIN => {
                    return self.recorder.note(&format!("could not describe {name}: {error:#}"));
                }
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

fn policy_of(name: &str, pattern: &str, limits: QueueLimits) -> Result<Policy> {
    let options = PolicyOptions { limits, ..PolicyOptions::default() };
    Ok(Policy { name: PolicyName::new(name)?, pattern: pattern.to_owned(), priority: 0, options })
}
