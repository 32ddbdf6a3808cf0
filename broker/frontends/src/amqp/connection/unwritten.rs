//! Tracks which deliveries the socket has not accepted yet. If the socket breaks, they count as
//! neither delivered nor requeued.

use std::collections::VecDeque;

use crate::common::outbound::ChannelId;

/// The unwritten deliveries that need an ack. The limit on the output bounds their number.
#[derive(Default)]
pub(in crate::amqp) struct Unwritten {
    /// The bytes that the socket has accepted so far.
    written: u64,
    /// Each delivery's end in the stream, its channel and its tag, in order.
    deliveries: VecDeque<(u64, ChannelId, u64)>,
}

impl Unwritten {
    /// Records a delivery that ends the output, which is `output_bytes` long.
    pub fn push(&mut self, output_bytes: usize, channel: ChannelId, tag: u64) {
        self.deliveries.push_back((self.written + output_bytes as u64, channel, tag));
    }

    /// Forgets the deliveries within the first `written` bytes of the stream.
    pub fn advance(&mut self, written: u64) {
        self.written = written;
        let done = self.deliveries.partition_point(|(end, ..)| *end <= written);
        self.deliveries.drain(..done);
    }

    /// The channel's first unwritten delivery. All its later ones are unwritten too.
    pub fn first_tag(&self, of: ChannelId) -> Option<u64> {
        self.deliveries.iter().find(|(_, channel, _)| *channel == of).map(|(.., tag)| *tag)
    }

    pub fn is_empty(&self) -> bool {
        self.deliveries.is_empty()
    }

    pub fn shrink(&mut self) {
        self.deliveries.shrink_to_fit();
    }
}
