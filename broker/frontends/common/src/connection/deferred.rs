//! Deferred queues: those that must get something else, such as a will, before this connection's
//! messages. A message goes to its other queues at once, and its *part* for a deferred queue waits
//! here. It is confirmed when all its parts are (G1), so the connection's budget bounds them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bellwether_admission::MessagePermit;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::message::Properties;
use bellwether_telemetry::memory::{MemoryCharge, Pool};

use super::{AtLimit, Connection};
use crate::outbound::{Message, Route, Terms};
use crate::publisher::{Extras, Publisher, Sender, TRACKING_BYTES};

/// The messages that wait for each deferred queue, oldest first.
#[derive(Default)]
pub(super) struct Deferred(BTreeMap<QueueId, Vec<Arc<Waiting>>>);

struct Waiting {
    /// Its number in the window.
    number: u64,
    has_tag: bool,
    terms: Terms,
    route: Arc<Route>,
    headers: Option<Vec<u8>>,
    properties: Properties,
    body: Vec<u8>,
    permit: MessagePermit,
    _charge: MemoryCharge,
}

impl Connection {
    /// Sends nothing to `queue` until [`Connection::resume_queue`].
    pub fn defer_queue(&mut self, queue: QueueId) {
        self.publishing.deferred.0.entry(queue).or_default();
    }

    pub fn has_deferred_parts(&self) -> bool {
        self.publishing.deferred.0.values().any(|parts| !parts.is_empty())
    }

    pub fn resume_queue(&mut self, queue: QueueId) {
        for part in self.publishing.deferred.0.remove(&queue).unwrap_or_default() {
            let route = Arc::new(Route { queues: vec![queue], ..Route::clone(&part.route) });
            let headers = part.headers.as_deref();
            let message = Message {
                headers,
                properties: part.properties,
                body: &part.body,
                permit: part.permit,
            };
            let sender = Sender::Part(Arc::clone(&self.inbox), part.number);
            let holder = self.publishing.holder.as_ref().filter(|_| part.has_tag);
            let extras = Extras { holder, terms: part.terms, ..Extras::default() };
            let publisher = Publisher::of(&self.client.service, &self.client.host);
            publisher.publish(Instant::now(), sender, &route, &message, extras);
        }
    }

    pub fn refuse_deferred_parts(&mut self, refusal: ErrorBody) {
        let refusal = Arc::new(refusal);
        for part in std::mem::take(&mut self.publishing.deferred.0).into_values().flatten() {
            self.client.service.metrics.refused_messages.increment();
            self.inbox.answer(part.number, Some(Arc::clone(&refusal)));
        }
    }

    /// If `route` has deferred queues, keeps the message for them and returns the rest of it.
    pub(super) fn defer_parts(
        &mut self,
        number: u64,
        route: &Arc<Route>,
        message: &Message<'_>,
        has_tag: bool,
    ) -> Option<Arc<Route>> {
        let deferred = &mut self.publishing.deferred.0;
        if !route.queues.iter().any(|queue| deferred.contains_key(queue)) {
            return None;
        }
        let bytes = (message.headers.unwrap_or_default().len() + message.body.len()) as u64;
        let metrics = &self.client.service.metrics;
        let waits = self.publishing.at_limit == AtLimit::Wait;
        let waiting = Arc::new(Waiting {
            number,
            has_tag,
            terms: Terms { waits, may_overshoot: waits, ..Terms::default() },
            route: Arc::clone(route),
            headers: message.headers.map(Vec::from),
            properties: message.properties,
            body: message.body.to_vec(),
            permit: message.permit,
            _charge: MemoryCharge::new(metrics, Pool::Connections, TRACKING_BYTES + bytes),
        });
        let mut queues = Vec::new();
        for queue in &route.queues {
            match deferred.get_mut(queue) {
                Some(parts) => parts.push(Arc::clone(&waiting)),
                None => queues.push(*queue),
            }
        }
        let parts = route.queues.len() - queues.len() + usize::from(!queues.is_empty());
        self.publishing.window.expect_parts(number, parts);
        Some(Arc::new(Route { queues, ..Route::clone(route) }))
    }
}
