//! Read-only views of a queue, for statistics.

use bellwether_protocol::ids::Offset;

use crate::Queue;

/// An attached consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerState {
    /// Messages that it holds.
    pub held: u64,
    pub prefetch: u64,
    pub priority: i16,
    /// It waits behind a single active consumer.
    pub waits: bool,
}

impl Queue {
    /// The offset of the oldest message that is neither settled nor removed.
    #[must_use]
    pub fn oldest(&self) -> Option<Offset> {
        self.state.unsettled.first()
    }

    /// The state of consumer `key`, if it is attached.
    #[must_use]
    pub fn consumer_state(&self, key: u64) -> Option<ConsumerState> {
        let serving = self.serving.as_ref()?;
        let consumer = serving.consumers().get(key)?;
        let is_behind_another = serving.dispatcher.is_standby(key);
        let terms = consumer.terms();
        Some(ConsumerState {
            held: consumer.held().len(),
            prefetch: terms.prefetch,
            priority: terms.priority,
            waits: is_behind_another && !terms.passive && !terms.excluded,
        })
    }
}
