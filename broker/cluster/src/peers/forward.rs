//! Publish forwarding: sends publishes to a remote leader and routes each outcome back to its
//! origin.

use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::SeqRange;
use bellwether_protocol::peer::{Forward, ForwardResult, PeerFrame};
use bellwether_shard::publish::instant_before;
use bellwether_shard::shard::input::{PublishOrigin, QueuePublish};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::outbox::{Outbox, PushResult};

type Outcomes = Vec<(u64, Result<(), ErrorBody>)>;

/// The unanswered forwards of one connection. Bounded by the publishers' credit.
#[derive(Default)]
pub(super) struct PendingForwards(Mutex<Table>);

#[derive(Default)]
struct Table {
    last: u64,
    open: FxHashMap<u64, (Arc<dyn PublishOrigin>, u64)>,
    closed: bool,
}

impl PendingForwards {
    fn table(&self) -> parking_lot::MutexGuard<'_, Table> {
        self.0.lock()
    }

    /// Forwards a publish, or returns it if the connection is closed.
    pub fn send(&self, outbox: &Outbox, publish: QueuePublish) -> Result<(), Box<QueuePublish>> {
        let token = {
            let mut table = self.table();
            if table.closed {
                return Err(Box::new(publish));
            }
            table.last += 1;
            let token = table.last;
            table.open.insert(token, (publish.origin.clone(), publish.token));
            token
        };
        match outbox.push(PeerFrame::Forward(forward(token, &publish))) {
            PushResult::Queued => Ok(()),
            PushResult::Full | PushResult::Closed => match self.table().open.remove(&token) {
                Some(_) => Err(Box::new(publish)),
                // `abandon` has already reported the outcome as unknown.
                None => Ok(()),
            },
        }
    }

    /// Reports these results to their origins.
    pub fn complete(&self, results: Vec<(u64, ForwardResult)>) {
        let mut by_origin = OutcomesByOrigin::default();
        {
            let mut table = self.table();
            for (token, result) in results {
                if let Some(waiting) = table.open.remove(&token) {
                    by_origin.add(
                        waiting,
                        match result {
                            ForwardResult::Committed => Ok(()),
                            ForwardResult::Failed(error) => Err(error),
                        },
                    );
                }
            }
        }
        by_origin.report();
    }

    /// Passes a leader's report on to the origin of an unanswered forward.
    pub fn report_duplicates(&self, token: u64, ranges: Vec<SeqRange>) {
        let waiting = self.table().open.get(&token).cloned();
        if let Some((origin, token)) = waiting {
            origin.duplicates(token, ranges);
        }
    }

    /// Reports all unanswered forwards as unknown after the connection is lost.
    pub fn abandon(&self) {
        let mut by_origin = OutcomesByOrigin::default();
        {
            let mut table = self.table();
            table.closed = true;
            for (_, waiting) in table.open.drain() {
                let error = ErrorBody::unknown(
                    ErrorCode::Unconfirmed,
                    "the connection to the queue's leader was lost; send again with the same sequence number",
                );
                by_origin.add(waiting, Err(error));
            }
        }
        by_origin.report();
    }
}

/// Outcomes grouped by origin, so that each origin is called once.
#[derive(Default)]
struct OutcomesByOrigin(FxHashMap<usize, (Arc<dyn PublishOrigin>, Outcomes)>);

impl OutcomesByOrigin {
    fn add(
        &mut self,
        (origin, token): (Arc<dyn PublishOrigin>, u64),
        result: Result<(), ErrorBody>,
    ) {
        let key = Arc::as_ptr(&origin).cast::<()>() as usize;
        self.0.entry(key).or_insert_with(|| (origin, Vec::new())).1.push((token, result));
    }

    fn report(self) {
        for (origin, outcomes) in self.0.into_values() {
            origin.outcomes(outcomes);
        }
    }
}

fn forward(token: u64, publish: &QueuePublish) -> Forward {
    // The elapsed time matters only for messages with a TTL.
    let waited_ms = match publish.messages.is_plain() {
        true => 0,
        false => u64::try_from(publish.created_at.elapsed().as_millis()).unwrap_or(u64::MAX),
    };
    Forward {
        token,
        queue: publish.queue,
        producer: publish.producer.clone(),
        previous: publish.previous,
        chained: publish.chained,
        first: publish.first,
        resent: publish.resent,
        exchange: publish.exchange.clone(),
        routing_key: publish.routing_key.clone(),
        messages: publish.messages.clone(),
        unsure: publish.may_be_rerouted,
        waited_ms,
        age_ms: publish.age_ms,
        sender: publish.sender.clone(),
        ids: publish.ids.clone(),
    }
}

/// Converts a received forward into a publish for the queue's shard.
pub(super) fn publish(forward: Forward, origin: Arc<dyn PublishOrigin>) -> QueuePublish {
    QueuePublish {
        queue: forward.queue,
        token: forward.token,
        origin,
        producer: forward.producer,
        previous: forward.previous,
        chained: forward.chained,
        first: forward.first,
        resent: forward.resent,
        exchange: forward.exchange,
        routing_key: forward.routing_key,
        messages: forward.messages,
        age_ms: forward.age_ms,
        may_be_rerouted: forward.unsure,
        created_at: instant_before(Instant::now(), forward.waited_ms),
        sender: forward.sender,
        ids: forward.ids,
    }
}

/// Sends outcomes back to the broker that forwarded the publishes.
pub(super) struct ForwardOrigin(pub Arc<Outbox>);

impl PublishOrigin for ForwardOrigin {
    fn outcomes(&self, outcomes: Outcomes) {
        self.0.forwarded(outcomes.into_iter().map(|(token, result)| {
            (
                token,
                match result {
                    Ok(()) => ForwardResult::Committed,
                    Err(error) => ForwardResult::Failed(error),
                },
            )
        }));
    }

    fn duplicates(&self, token: u64, ranges: Vec<SeqRange>) {
        // If the connection is closed, the forward's outcome is unknown anyway.
        self.0.push(PeerFrame::Duplicates { token, ranges });
    }
}
