//! The inbox of an MQTT or STOMP connection: how the publisher, the registry and its subscriptions
//! reach its task.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll};

use bellwether_cluster::stats::ListedConnection;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use futures::task::AtomicWaker;
use parking_lot::Mutex;

use super::topology::Client;

/// The number of a publish, and why a queue refused it, if one did.
pub(super) type Answer = (u64, Option<Arc<ErrorBody>>);

pub(super) struct Inbox {
    client: Client,
    waker: AtomicWaker,
    is_woken: AtomicBool,
    /// Bounded by the connection's publish budget.
    answers: Mutex<Vec<Answer>>,
}

impl Inbox {
    pub fn new(client: Client) -> Inbox {
        Inbox {
            client,
            waker: AtomicWaker::new(),
            is_woken: AtomicBool::new(false),
            answers: Mutex::default(),
        }
    }

    pub fn answer(&self, number: u64, refusal: Option<Arc<ErrorBody>>) {
        self.answers.lock().push((number, refusal));
        self.wake();
    }

    pub fn take_answers(&self) -> Vec<Answer> {
        std::mem::take(&mut self.answers.lock())
    }

    /// Ready if the inbox was woken since it was last ready.
    pub fn poll_woken(&self, task: &task::Context<'_>) -> Poll<()> {
        self.waker.register(task.waker());
        if self.is_woken.swap(false, Ordering::AcqRel) { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl ListedConnection for Inbox {
    fn wake(&self) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            self.waker.wake();
        }
    }

    fn ephemeral_queues(&self) -> Vec<QueueId> {
        self.client.exclusive_queues()
    }
}
