//! The window: one queue's messages between their delivery by the source and their confirm.

use std::collections::VecDeque;

use bellwether_client::PublishError;
use bellwether_protocol::client::PLACEHOLDER_EXCHANGE;
use futures::FutureExt;

use crate::convert::Converted;
use crate::target::{Room, Target};

/// Reading from the source pauses while a window holds this many bytes.
const WINDOW_BYTES_MAX: usize = 8 * 1024 * 1024;

/// What is kept of a message until its confirm.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub tag: u64,
    pub redelivered: bool,
    pub is_placeholder: bool,
    pub body_bytes: usize,
    size: usize,
}

/// Messages leave in the order in which they came, so an ack never covers an unconfirmed one.
pub(crate) struct Window<T: Target> {
    sent: VecDeque<(Entry, T::Confirm)>,
    /// Waiting for room in the target queue, or for the earlier messages' confirms.
    unsent: VecDeque<(Entry, Converted)>,
    bytes: usize,
    pub room: Room,
}

impl<T: Target> Window<T> {
    pub fn new(room: Room) -> Window<T> {
        Window { sent: VecDeque::new(), unsent: VecDeque::new(), bytes: 0, room }
    }

    pub fn len(&self) -> usize {
        self.sent.len() + self.unsent.len()
    }

    pub fn unconfirmed(&self) -> usize {
        self.sent.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn has_bytes_left(&self) -> bool {
        self.bytes < WINDOW_BYTES_MAX
    }

    /// Whether only a new reading of the target's room can make progress.
    pub fn needs_room(&self) -> bool {
        self.sent.is_empty() && !self.unsent.is_empty()
    }

    pub fn push(&mut self, tag: u64, redelivered: bool, message: Converted) {
        let (body_bytes, size) = (message.body.len(), message.size());
        self.bytes += size;
        let is_placeholder = message.exchange == PLACEHOLDER_EXCHANGE;
        self.unsent
            .push_back((Entry { tag, redelivered, is_placeholder, body_bytes, size }, message));
    }

    /// Sends what fits. After an error, which concerns the first unsent message, none is left.
    pub async fn send(&mut self, target: &mut T) -> Result<(), String> {
        while let Some((_, next)) = self.unsent.front()
            && (self.sent.is_empty() || !target.must_wait_before(next))
            && self.room.take(next)
        {
            let Some((entry, message)) = self.unsent.pop_front() else { break };
            match target.send(message).await {
                Ok(confirm) => self.sent.push_back((entry, confirm)),
                Err(why) => {
                    self.bytes -= entry.size;
                    self.discard_unsent();
                    return Err(why);
                }
            }
        }
        Ok(())
    }

    /// Forgets the unsent messages, which the source still has.
    pub fn discard_unsent(&mut self) {
        self.bytes -= self.unsent.drain(..).map(|(entry, _)| entry.size).sum::<usize>();
    }

    /// Waits for the confirm of the oldest message, forever if none is sent. Cancel-safe. After an
    /// error the window must not be used.
    pub async fn confirmed(&mut self) -> Result<Entry, PublishError> {
        let Some((entry, confirm)) = self.sent.front_mut() else {
            return std::future::pending().await;
        };
        confirm.await?;
        let entry = *entry;
        self.sent.pop_front();
        self.bytes -= entry.size;
        Ok(entry)
    }

    /// Like [`Window::confirmed`], if that would not wait.
    pub fn try_confirmed(&mut self) -> Option<Result<Entry, PublishError>> {
        self.confirmed().now_or_never()
    }
}
