//! Unwritten deliveries: those that the socket has not accepted yet. If the socket breaks, they
//! count as neither delivered nor requeued.

use std::collections::VecDeque;

/// The capacity that is kept while every delivery is written.
const SPARE_DELIVERIES_MAX: usize = 256;

/// The unwritten deliveries that need an ack, each identified by a `T`. The limit on the output
/// bounds their number.
pub struct Unwritten<T> {
    /// The bytes that the socket had accepted at the last [`Unwritten::advance`].
    written: u64,
    /// The deliveries in the order of the output.
    entries: VecDeque<Entry<T>>,
}

struct Entry<T> {
    /// The position in the connection's byte stream at which the delivery ends.
    end: u64,
    delivery: T,
}

impl<T> Default for Unwritten<T> {
    fn default() -> Unwritten<T> {
        Unwritten { written: 0, entries: VecDeque::new() }
    }
}

impl<T> Unwritten<T> {
    /// Records a delivery that ends the output, which is `output_bytes` long. The socket must not
    /// have accepted anything since the last [`Unwritten::advance`].
    pub fn push(&mut self, output_bytes: usize, delivery: T) {
        let end = self.written + output_bytes as u64;
        self.entries.push_back(Entry { end, delivery });
    }

    /// Forgets the deliveries within the first `written` bytes of the stream.
    pub fn advance(&mut self, written: u64) {
        self.written = written;
        let done = self.entries.partition_point(|entry| entry.end <= written);
        self.entries.drain(..done);
        if self.entries.is_empty() {
            self.entries.shrink_to(SPARE_DELIVERIES_MAX);
        }
    }

    /// The deliveries that were unwritten at the last [`Unwritten::advance`], oldest first.
    pub fn deliveries(&self) -> impl Iterator<Item = &T> {
        self.beyond(self.written)
    }

    /// The deliveries that end after the first `written` bytes of the stream, oldest first.
    pub fn beyond(&self, written: u64) -> impl Iterator<Item = &T> {
        let unwritten = self.entries.iter().filter(move |entry| entry.end > written);
        unwritten.map(|entry| &entry.delivery)
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }
}
