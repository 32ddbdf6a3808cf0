//! Contact with the coordinator: whether it answers, also before a session has registered.

use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug, Default)]
pub struct Contact {
    has_answered: AtomicBool,
}

impl Contact {
    /// Whether the coordinator has answered a request since the last call.
    pub fn take_has_answered(&self) -> bool {
        self.has_answered.swap(false, Ordering::Relaxed)
    }

    pub(super) fn note_answer(&self) {
        self.has_answered.store(true, Ordering::Relaxed);
    }
}
