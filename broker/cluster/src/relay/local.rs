//! Deliveries on a relay connection within one broker. They are passed as values, which saves three
//! copies of each message. In place of the frame, the leader's end writes [`MARKER`] to the pipe.
//! That keeps a delivery in order with the other frames, and under the writer's lease check
//! (guarantee G3).
//!
//! *Invariant:* the n-th marker in the pipe stands for the n-th delivery that was sent.

use std::io;
use std::vec;

use bellwether_protocol::client::Deliver;
use tokio::sync::mpsc;

/// The length prefix of an empty frame, which no encoder writes.
pub const MARKER: [u8; 4] = [0; 4];

/// The two ends. At most three of the writer's writes are in transit: one that waits to be sent,
/// one in the channel and one that the receiver has begun.
#[must_use]
pub fn channel() -> (DeliverySender, DeliveryReceiver) {
    let (sender, receiver) = mpsc::channel(1);
    (DeliverySender(sender), DeliveryReceiver { receiver, begun: Vec::new().into_iter() })
}

/// The leader's end.
#[derive(Clone)]
pub struct DeliverySender(mpsc::Sender<Vec<Deliver>>);

/// The relay's end.
pub struct DeliveryReceiver {
    receiver: mpsc::Receiver<Vec<Deliver>>,
    begun: vec::IntoIter<Deliver>,
}

impl DeliverySender {
    /// Sends the deliveries whose markers have just been written.
    ///
    /// # Errors
    /// If the relay has closed the connection.
    pub async fn send(&self, deliveries: Vec<Deliver>) -> io::Result<()> {
        self.0.send(deliveries).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl DeliveryReceiver {
    /// The delivery for the marker that has just been read.
    ///
    /// # Errors
    /// If the leader's end has closed the connection.
    pub async fn next(&mut self) -> io::Result<Deliver> {
        loop {
            if let Some(deliver) = self.begun.next() {
                return Ok(deliver);
            }
            let sent = self.receiver.recv().await.ok_or(io::ErrorKind::UnexpectedEof)?;
            self.begun = sent.into_iter();
        }
    }
}
