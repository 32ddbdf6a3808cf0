//! The unanswered publishes of one connection. Queues answer in any order, and the window releases
//! the answers in the order of the publishes, as MQTT's acks and STOMP's receipts require.

use std::collections::VecDeque;
use std::sync::Arc;

use bellwether_protocol::error::ErrorBody;

use crate::inbox::Answer;
use crate::outbound::Route;

#[derive(Default)]
pub(super) struct Window {
    entries: VecDeque<Entry>,
    /// The number of the first entry.
    first: u64,
    bytes: u64,
}

pub(super) struct Entry {
    pub tag: Option<u64>,
    pub refusal: Option<Arc<ErrorBody>>,
    /// `None` once all its queues have answered.
    awaited: Option<Arc<Route>>,
    /// The answers that precede its last one.
    earlier_parts: usize,
    bytes: u64,
}

impl Window {
    /// Adds a publish and returns its number. One without queues needs no answer.
    pub fn push(&mut self, tag: Option<u64>, route: &Arc<Route>, bytes: u64) -> u64 {
        let awaited = (!route.queues.is_empty()).then(|| Arc::clone(route));
        self.entries.push_back(Entry { tag, refusal: None, awaited, earlier_parts: 0, bytes });
        self.bytes += bytes;
        self.first + self.entries.len() as u64 - 1
    }

    /// Makes a publish wait for `parts` answers instead of one.
    pub fn expect_parts(&mut self, number: u64, parts: usize) {
        self.entries[(number - self.first) as usize].earlier_parts = parts - 1;
    }

    pub fn answer(&mut self, (number, refusal): Answer) {
        let entry = &mut self.entries[(number - self.first) as usize];
        entry.refusal = entry.refusal.take().or(refusal);
        if entry.earlier_parts > 0 {
            entry.earlier_parts -= 1;
            return;
        }
        entry.awaited = None;
    }

    /// Removes the oldest publish, if it is answered (G1).
    pub fn pop(&mut self) -> Option<Entry> {
        if self.awaited().is_some() {
            return None;
        }
        let entry = self.entries.pop_front()?;
        self.first += 1;
        self.bytes -= entry.bytes;
        Some(entry)
    }

    /// The route of the publish that holds up the others.
    pub fn awaited(&self) -> Option<&Route> {
        self.entries.front()?.awaited.as_deref()
    }

    pub fn messages(&self) -> u64 {
        self.entries.len() as u64
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::error::ErrorCode;
    use bellwether_protocol::ids::QueueId;

    use super::*;

    #[test]
    fn no_publish_is_confirmed_before_it_and_all_earlier_ones_are_answered() {
        let route = |queues| {
            let (exchange, routing_key) = (Default::default(), "key".parse().unwrap());
            let queues = vec![QueueId(uuid::Uuid::nil()); queues];
            Arc::new(Route::new(
                bellwether_admission::AddressPermit::OF_BROKER,
                exchange,
                routing_key,
                queues,
            ))
        };
        let mut window = Window::default();
        let [untagged, _unroutable, refused, last] =
            [(None, 1), (Some(7), 0), (Some(8), 1), (Some(9), 1)]
                .map(|(tag, queues)| window.push(tag, &route(queues), 10));
        let mut answer = |answer| {
            window.answer(answer);
            let popped = std::iter::from_fn(|| window.pop());
            popped.map(|entry| (entry.tag, entry.refusal.is_none())).collect::<Vec<_>>()
        };
        let full = Arc::new(ErrorBody::not_done(ErrorCode::QueueFull, "full"));
        assert_eq!(answer((refused, Some(full))), []);
        assert_eq!(answer((untagged, None)), [(None, true), (Some(7), true), (Some(8), false)]);
        assert_eq!(answer((last, None)), [(Some(9), true)]);
        assert_eq!((window.messages(), window.bytes()), (0, 0));
    }
}
