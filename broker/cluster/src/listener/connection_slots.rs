//! Connection slots for unauthenticated connections, with oldest-first eviction.

use tokio::sync::oneshot;

/// The occupied slots, oldest first.
#[derive(Debug)]
pub struct ConnectionSlots<W> {
    slots: Vec<Slot<W>>,
}

#[derive(Debug)]
struct Slot<W> {
    owner: W,
    /// Dropping this tells the slot's owner to close.
    evict: oneshot::Sender<()>,
}

impl<W> Default for ConnectionSlots<W> {
    fn default() -> ConnectionSlots<W> {
        ConnectionSlots { slots: Vec::new() }
    }
}

impl<W> ConnectionSlots<W> {
    /// Takes a slot, without checking any limit. The receiver resolves on eviction, and dropping it
    /// frees the slot.
    pub fn occupy(&mut self, owner: W) -> oneshot::Receiver<()> {
        let (evict, ended) = oneshot::channel();
        self.slots.push(Slot { owner, evict });
        ended
    }

    /// Counts the slots whose owner matches, after removing freed ones.
    pub fn count(&mut self, matches: impl Fn(&W) -> bool) -> usize {
        self.slots.retain(|one| !one.evict.is_closed());
        self.slots.iter().filter(|one| matches(&one.owner)).count()
    }

    /// Evicts the oldest slot whose owner matches. Returns `false` if there is none.
    pub fn evict_oldest(&mut self, matches: impl Fn(&W) -> bool) -> bool {
        let Some(oldest) = self.slots.iter().position(|one| matches(&one.owner)) else {
            return false;
        };
        self.slots.remove(oldest);
        true
    }
}
