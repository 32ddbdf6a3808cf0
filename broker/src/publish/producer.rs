//! What a connection knows of one of its producers: its credit, the pass that its client is in, and whether its order is broken.

use bellwether_protocol::client::Publish;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Seq, SeqRange};
use bellwether_protocol::names::ProducerName;

use super::broken::Broken;
use super::credit::Credit;

/// A producer attached on this connection.
#[derive(Debug)]
pub(super) struct Producer {
    pub name: Option<ProducerName>,
    pub credit: Credit,
    /// Frames that are not answered yet.
    pub open: usize,
    /// The highest number of the last frame, and how often its client has gone back behind that.
    last: Seq,
    pub pass: u64,
    /// A frame was refused before it reached any lane.
    pub broken: Option<Broken>,
    pub confirmed: Vec<SeqRange>,
    /// Goes as soon as nothing is open.
    pub leaving: bool,
    /// It was told that it gets no more credit for now.
    pub told_withheld: bool,
    /// It is told where its messages are routed to, and says that of those that it sends again.
    pub routes: bool,
}

impl Producer {
    pub fn new(name: Option<ProducerName>, credit: Credit, routes: bool) -> Producer {
        Producer {
            name,
            credit,
            open: 0,
            last: Seq(0),
            pass: 0,
            broken: None,
            confirmed: Vec::new(),
            leaving: false,
            told_withheld: false,
            routes,
        }
    }

    /// What can be wrong with a frame before it is known where it goes.
    pub fn check(
        &mut self,
        frame: &Publish,
        granted: bool,
        message_bytes_max: usize,
    ) -> Result<(), ErrorBody> {
        let count = u64::from(frame.messages.count());
        if count == 0 || frame.first.0 == 0 || frame.first.0.checked_add(count).is_none() {
            let words = "a publish takes at least one message, numbered from one and below 2^64";
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, words));
        }
        self.hears(frame);
        if !granted {
            let words = "more was published than was granted; wait for PublishCredit";
            return Err(ErrorBody::not_done(ErrorCode::CreditExceeded, words));
        }
        if let Some(broken) = self.broken.as_ref().filter(|broken| broken.spoils(self.pass)) {
            return Err(broken.refuse());
        }
        frame.messages.check_sizes(message_bytes_max)?;
        frame.messages.check_properties()
    }

    /// Numbers ascend until the client goes back, to the lowest that is not confirmed: then a pass begins.
    fn hears(&mut self, frame: &Publish) {
        self.pass += u64::from(frame.first <= self.last);
        self.last = range(frame).last;
    }

    /// Its order is broken here, wherever it may be broken already.
    pub fn breaks(&mut self, broken: Broken) {
        self.broken = Some(match self.broken.take() {
            Some(before) => before.and(broken),
            None => broken,
        });
    }
}

/// The numbers of a frame.
pub(super) fn range(frame: &Publish) -> SeqRange {
    let count = u64::from(frame.messages.count());
    let last = frame.first.0.saturating_add(count.saturating_sub(1));
    SeqRange { first: frame.first, last: Seq(last) }
}
