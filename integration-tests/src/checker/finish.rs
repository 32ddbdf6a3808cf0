//! The final checks after the drain: lost messages, reordered messages and inconsistent counts.

use std::collections::BTreeMap;

use super::{Checker, MessageId, Place, QueueIndex, RemovalPolicy, Violation};

/// The counts that a queue's leader reports after the drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub enqueued: u64,
    pub ready: u64,
    pub delivered: u64,
    pub settled: u64,
    pub purged: u64,
    pub expired: u64,
    pub undeliverable: u64,
    pub dropped: u64,
    pub dead_lettered: u64,
    pub dead_letters_waiting: u64,
}

/// The result of checking a history.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Verdict {
    pub published: u64,
    pub confirmed: u64,
    pub refused: u64,
    pub unknown: u64,
    pub deliveries: u64,
    /// The part of `deliveries` that went to AMQP consumers.
    pub amqp_deliveries: u64,
    pub redeliveries: u64,
    pub settled: u64,
    /// Acks and rejects that were answered with "not done" or "unknown".
    pub settles_failed: u64,
    /// For each queue with scheduled or grouped messages, how many were checked. The counts above
    /// leave them out.
    pub checked: BTreeMap<String, u64>,
    /// The number of violations of each kind.
    pub violations: BTreeMap<&'static str, u64>,
    /// Descriptions of the first violations.
    pub evidence: Vec<String>,
}

impl Verdict {
    /// Whether every guarantee held.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }
}

impl Checker {
    /// Checks the drained history. `counts` holds the leaders' counts. It omits any queue that did
    /// not drain, which the caller has reported as [`Violation::Stuck`].
    #[must_use]
    pub fn finish(mut self, counts: &[(QueueIndex, Counts)]) -> Verdict {
        for queue in (0..self.queues.len()).map(QueueIndex) {
            self.find_lost(queue);
            self.find_reordered(queue);
        }
        for &(queue, counts) in counts {
            self.compare_counts(queue, counts);
        }
        self.so_far()
    }

    /// The verdict without a drain. It reports no message as lost that may still be in its queue.
    #[must_use]
    pub fn so_far(&self) -> Verdict {
        Verdict {
            published: self.producers.iter().map(|producer| producer.published).sum(),
            confirmed: self.confirmed(),
            refused: self.producers.iter().map(|producer| producer.refused.count()).sum(),
            unknown: self.producers.iter().map(|producer| producer.unknown).sum(),
            deliveries: self.deliveries,
            amqp_deliveries: self.amqp_deliveries,
            redeliveries: self.redeliveries,
            settled: self.queues.iter().map(|queue| queue.settled()).sum(),
            settles_failed: self.settles_failed,
            checked: BTreeMap::new(),
            evidence: self.violations.iter().map(ToString::to_string).collect(),
            violations: self.totals.clone(),
        }
    }

    fn find_lost(&mut self, queue: QueueIndex) {
        let history = &self.queues[queue.0];
        let mut lost = Vec::new();
        for (producer, stream) in &history.streams {
            let confirmed = &self.producers[producer.0 as usize].confirmed;
            for number in confirmed.iter().filter(|&number| !stream.may_be_settled(number)) {
                let message = MessageId { producer: producer.0, number };
                if history.receives_dead_letters || self.is_removed(history, message) {
                    continue;
                }
                lost.push(Violation::Lost {
                    queue: history.name.clone(),
                    message,
                    delivered_at: match stream.place(number) {
                        Place::At(offset) => Some(offset),
                        Place::NotDelivered | Place::Forgotten => None,
                    },
                });
            }
        }
        for violation in lost {
            self.broken(violation);
        }
    }

    /// Checks that each producer's earlier messages have lower offsets.
    fn find_reordered(&mut self, queue: QueueIndex) {
        let streams = &mut self.queues[queue.0].streams;
        let swapped: Vec<_> = streams
            .iter_mut()
            .map(|(producer, stream)| (producer.0, stream.last_swapped()))
            .collect();
        for (producer, swapped) in swapped {
            self.reordered(queue, producer, swapped);
        }
    }

    fn compare_counts(&mut self, queue: QueueIndex, counts: Counts) {
        let history = &self.queues[queue.0];
        let stored = history.offsets.count() + history.amqp.distinct();
        let mut wrong = Vec::new();
        let gone = counts.settled + counts.purged + counts.expired;
        let gone = gone + counts.undeliverable + counts.dropped;
        let gone = gone + counts.dead_lettered + counts.dead_letters_waiting;
        if counts.enqueued != counts.ready + counts.delivered + gone {
            wrong.push(format!("its counts do not add up: {counts:?}"));
        }
        let removed = counts.expired + counts.dropped;
        if history.removal_policy == RemovalPolicy::DropAndCount {
            let vanished = self.vanished(history);
            if vanished > removed || counts.enqueued > stored + removed {
                wrong.push(format!(
                    "the leader counts {} enqueued and {removed} removed, but {stored} distinct \
                     messages were delivered and {vanished} confirmed messages are gone",
                    counts.enqueued
                ));
            }
        } else if !(stored..=stored + counts.dead_lettered).contains(&counts.enqueued) {
            // A message can be dead-lettered without a recorded delivery, if its consumer lost the
            // connection.
            wrong.push(format!(
                "{stored} distinct messages were delivered, but the leader counts {counts:?}"
            ));
        }
        if counts.ready + counts.delivered != 0 {
            wrong.push(format!(
                "the drained queue still counts {} ready and {} delivered",
                counts.ready, counts.delivered
            ));
        }
        for what in wrong {
            self.broken(Violation::CountsDiffer { queue: self.queues[queue.0].name.clone(), what });
        }
    }
}

impl super::QueueHistory {
    pub(super) fn settled(&self) -> u64 {
        let now: u64 = self.streams.values().map(|stream| stream.settled.count()).sum();
        self.settled_before + now
    }
}
