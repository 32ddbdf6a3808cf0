//! The history of one queue: passes its events to the checks, and their findings to the recorder.

use std::sync::Arc;
use std::time::Duration;

use bellwether_client::Delivery;
use parking_lot::{Mutex, MutexGuard};

use crate::checker::{GroupOrder, Ledger, MessageId, Violation};
use crate::recorder::Recorder;
use crate::stamp;

const GROUPS: u64 = 8;
/// Consecutive messages of one group, so that a successor is often waiting.
const BURST: u64 = 5;

pub(super) struct History {
    queue: String,
    recorder: Arc<Recorder>,
    checks: Mutex<Checks>,
}

struct Checks {
    ledger: Ledger,
    groups: Option<GroupOrder>,
}

pub(super) fn group_of(message: MessageId) -> u64 {
    message.number / BURST % GROUPS
}

impl History {
    pub fn new(queue: &str, is_grouped: bool, recorder: Arc<Recorder>) -> History {
        let groups = is_grouped.then(|| GroupOrder::new(queue));
        let checks = Mutex::new(Checks { ledger: Ledger::new(queue), groups });
        History { queue: queue.to_owned(), recorder, checks }
    }

    pub fn queue(&self) -> &str {
        &self.queue
    }

    pub fn publish(&self, message: MessageId, delay: Duration) {
        self.note(&format!("publish {message} with a delay of {delay:?}"));
        let mut checks = self.checks();
        checks.ledger.publish(message, self.recorder.elapsed(), delay);
        if let Some(groups) = &mut checks.groups {
            groups.publish(group_of(message), message);
        }
    }

    pub fn confirmed(&self, message: MessageId) {
        self.note(&format!("{message} is confirmed"));
        let mut checks = self.checks();
        checks.ledger.confirmed(message);
        self.report(checks.groups.as_mut().and_then(|it| it.confirmed(group_of(message), message)));
    }

    /// Checks a delivery. Returns its message's id, unless the body is invalid.
    pub fn delivered(&self, delivery: &Delivery) -> Option<MessageId> {
        let (now, offset, epoch) = (self.recorder.elapsed(), delivery.offset(), delivery.epoch());
        let message = match stamp::read(delivery.body()) {
            Ok(message) => message,
            Err(what) => {
                self.report([Violation::Invented { queue: self.queue.clone(), offset, what }]);
                return None;
            }
        };
        self.note(&format!("deliver {message} @{offset} e{epoch}"));
        let mut checks = self.checks();
        self.report(checks.ledger.delivered(message, offset, now));
        if let Some(groups) = &mut checks.groups {
            self.report(groups.delivered(group_of(message), message, epoch));
        }
        Some(message)
    }

    pub fn ack(&self, message: MessageId) {
        self.note(&format!("{message} is being acked"));
        let mut checks = self.checks();
        checks.ledger.ack(message);
        if let Some(groups) = &mut checks.groups {
            groups.ack(group_of(message), message);
        }
    }

    pub fn backlog(&self) -> usize {
        self.checks().ledger.backlog()
    }

    /// Reports the number of checked messages and, if the queue is drained, the lost ones.
    pub fn finish(&self, is_drained: bool) {
        let checks = self.checks();
        if is_drained {
            self.report(checks.ledger.lost());
        }
        self.recorder.checked(&self.queue, checks.ledger.checked());
    }

    pub fn note(&self, what: &str) {
        self.recorder.event(&self.queue, what);
    }

    fn report(&self, violations: impl IntoIterator<Item = Violation>) {
        violations.into_iter().for_each(|violation| self.recorder.broken(violation));
    }

    fn checks(&self) -> MutexGuard<'_, Checks> {
        self.checks.lock()
    }
}
