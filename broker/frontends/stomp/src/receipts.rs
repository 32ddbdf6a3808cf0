//! Receipts, in the order of their frames. Each waits until all earlier publishes are confirmed
//! (G1) and its frame's settles are committed (G3).

use std::collections::VecDeque;

use bellwether_amqp::Exception;
use bellwether_stomp::{Version, encode_receipt};
use bellwether_telemetry::memory::SPARE_ENTRIES_MAX;
use futures::StreamExt;
use futures::stream::FuturesOrdered;

use super::Operation;
use super::session::Stop;
use bellwether_frontends_common::errors::precondition;
use bellwether_frontends_common::{Confirm, Connection};

/// The waiting receipts or settles at which the session stops handling frames.
const WAITING_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct Receipts {
    waiting: VecDeque<Waiting>,
    publishes: Progress,
    settles: Progress,
    commits: FuturesOrdered<Operation>,
}

/// A receipt, and how many publishes and settles must have finished before it.
struct Waiting {
    id: String,
    publishes: u64,
    settles: u64,
}

/// Counts work that finishes in the order in which it started.
#[derive(Default)]
struct Progress {
    started: u64,
    succeeded: u64,
    /// Why the next one failed. Nothing after it counts.
    failure: Option<Exception>,
}

impl Receipts {
    pub fn add(&mut self, id: String) {
        let (publishes, settles) = (self.publishes.started, self.settles.started);
        self.waiting.push_back(Waiting { id, publishes, settles });
    }

    /// Makes later receipts wait for one more confirm.
    pub fn count_publish(&mut self) {
        self.publishes.started += 1;
    }

    /// Makes later receipts wait for the commit of a settle.
    pub fn wait_for(&mut self, commit: Option<Operation>) {
        self.settles.started += u64::from(commit.is_some());
        self.commits.extend(commit);
    }

    /// Completes when a settle has finished. Cancel-safe.
    pub async fn settled(&mut self) {
        match self.commits.next().await {
            Some(result) => self.settles.finish(result),
            None => std::future::pending().await,
        }
    }

    /// Whether all publishes are confirmed. Fails if one was refused.
    pub fn all_confirmed(&self) -> Result<bool, Exception> {
        self.publishes.has_reached(self.publishes.started)
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.waiting.len().max(self.commits.len()) >= WAITING_MAX
    }

    /// Writes the receipts that are due. A refusal alone is no error, because Spring sends a whole
    /// application's messages over one connection.
    pub fn write(&mut self, connection: &mut Connection, version: Version) -> Result<(), Stop> {
        for Confirm { refusal, .. } in connection.take_confirms() {
            self.publishes.finish(refusal.map_or(Ok(()), |refusal| {
                if self.waiting.is_empty() {
                    let client = &connection.client;
                    client.service.unconfirmed_refused(&refusal.message, client);
                }
                Err(precondition(format!("a message was not confirmed: {}", refusal.message)))
            }));
        }
        while let Some(id) = self.pop_due()? {
            encode_receipt(&mut connection.output, version, &id);
        }
        Ok(())
    }

    fn pop_due(&mut self) -> Result<Option<String>, Stop> {
        let Some(first) = self.waiting.front() else {
            self.waiting.shrink_to(SPARE_ENTRIES_MAX);
            return Ok(None);
        };
        let failed = |error| Stop::Failed(error, Some(first.id.clone()));
        let is_due = self.publishes.has_reached(first.publishes).map_err(failed)?
            && self.settles.has_reached(first.settles).map_err(failed)?;
        Ok(if is_due { self.waiting.pop_front().map(|first| first.id) } else { None })
    }
}

impl Progress {
    fn finish(&mut self, result: Result<(), Exception>) {
        if self.failure.is_none() {
            self.succeeded += u64::from(result.is_ok());
            self.failure = result.err();
        }
    }

    /// Whether the first `count` have succeeded. Fails if one of them has failed.
    fn has_reached(&self, count: u64) -> Result<bool, Exception> {
        match count <= self.succeeded {
            true => Ok(true),
            false => self.failure.clone().map_or(Ok(false), Err),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::{self, FutureExt};

    use super::*;

    fn due(receipts: &mut Receipts) -> Vec<String> {
        std::iter::from_fn(|| receipts.pop_due().ok().expect("no failure")).collect()
    }

    #[test]
    fn a_receipt_waits_for_earlier_publishes_and_settles() {
        let mut receipts = Receipts::default();
        receipts.count_publish();
        receipts.add("send".into());
        receipts.wait_for(Some(future::ok(()).boxed()));
        receipts.add("ack".into());
        receipts.add("begin".into());
        assert!(due(&mut receipts).is_empty());
        receipts.publishes.finish(Ok(()));
        assert_eq!(due(&mut receipts), ["send"]);
        assert!(receipts.settled().now_or_never().is_some());
        assert_eq!(due(&mut receipts), ["ack", "begin"]);
    }

    #[test]
    fn a_later_confirm_cannot_stand_in_for_a_refused_publish() {
        let mut receipts = Receipts::default();
        for (id, result) in [("1", Ok(())), ("2", Err(precondition("full"))), ("3", Ok(()))] {
            receipts.count_publish();
            receipts.add(id.into());
            receipts.publishes.finish(result);
        }
        assert!(matches!(receipts.pop_due(), Ok(Some(id)) if id == "1"));
        assert!(matches!(receipts.pop_due(), Err(Stop::Failed(_, Some(id))) if id == "2"));
        assert!(receipts.all_confirmed().is_err());
    }
}
