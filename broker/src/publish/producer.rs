//! Per-producer state on a connection: credit, the client's current pass, and any sequence gap.

use bellwether_protocol::client::Publish;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Seq, SeqRange};
use bellwether_protocol::names::ProducerName;

use super::credit::Credit;
use super::sequence_gap::SequenceGap;

/// A producer attached on this connection.
#[derive(Debug)]
pub(super) struct Producer {
    pub name: Option<ProducerName>,
    pub credit: Credit,
    /// The number of unanswered frames.
    pub in_flight: usize,
    /// The last frame's highest sequence number. `pass` counts how often the client has rewound.
    last: Seq,
    pub pass: u64,
    /// A gap that applies to all lanes, as when a frame was rejected before it reached any.
    pub gap: Option<SequenceGap>,
    pub confirmed: Vec<SeqRange>,
    /// The producer is removed once nothing is in flight.
    pub detaching: bool,
    /// The client has been told that credit is withheld.
    pub notified_withheld: bool,
    /// The client receives `Routed` frames and includes the earlier route when it resends.
    pub wants_routes: bool,
}

impl Producer {
    pub fn new(name: Option<ProducerName>, credit: Credit, wants_routes: bool) -> Producer {
        Producer {
            name,
            credit,
            in_flight: 0,
            last: Seq(0),
            pass: 0,
            gap: None,
            confirmed: Vec::new(),
            detaching: false,
            notified_withheld: false,
            wants_routes,
        }
    }

    /// Validates a frame before routing.
    pub fn check(
        &mut self,
        frame: &Publish,
        granted: bool,
        message_bytes_max: usize,
    ) -> Result<(), ErrorBody> {
        let count = u64::from(frame.messages.count());
        if count == 0 || frame.first.0 == 0 || frame.first.0.checked_add(count).is_none() {
            let text = "a publish must have at least one message, with sequence numbers from 1 and below 2^64";
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        self.track_pass(frame);
        if !granted {
            let text = "the publish exceeds the granted credit; wait for PublishCredit";
            return Err(ErrorBody::not_done(ErrorCode::CreditExceeded, text));
        }
        if let Some(broken) = self.gap.as_ref().filter(|broken| broken.invalidates(self.pass)) {
            return Err(broken.error());
        }
        frame.messages.check_sizes(message_bytes_max)?;
        // A queue passes on the priorities that it holds, which AMQP allows up to 255.
        match self.name.as_ref().is_some_and(|name| name.is_of_dead_letters() || name.is_of_moved())
        {
            true => frame.messages.check_properties_up_to(u8::MAX),
            false => frame.messages.check_properties(),
        }
    }

    /// Starts a new pass when sequence numbers stop ascending, which means that the client has
    /// rewound.
    fn track_pass(&mut self, frame: &Publish) {
        self.pass += u64::from(frame.first <= self.last);
        self.last = range(frame).last;
    }

    /// Records a sequence gap, merging it with any existing one.
    pub fn record_gap(&mut self, broken: SequenceGap) {
        self.gap = Some(match self.gap.take() {
            Some(before) => before.merge(broken),
            None => broken,
        });
    }
}

/// The sequence numbers of a frame.
pub(super) fn range(frame: &Publish) -> SeqRange {
    let count = u64::from(frame.messages.count());
    let last = frame.first.0.saturating_add(count.saturating_sub(1));
    SeqRange { first: frame.first, last: Seq(last) }
}
