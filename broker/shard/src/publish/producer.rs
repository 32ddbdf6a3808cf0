//! Per-producer state on a connection: credit, the client's current pass, and any sequence gap.

use bellwether_protocol::client::{BrokerFrame, Publish, Withheld};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{ProducerHandle, Seq, SeqRange};
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bellwether_routing::Targets;

use super::credit::{Credit, Grant};
use super::lane::PartOutcome;
use super::publisher::CreditPolicy;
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
    /// This broker has become slow, so the next frame is answered with a redirect.
    pub must_leave: bool,
    /// The last pass in which a frame did not have its expected route.
    pub rerouted_pass: Option<u64>,
    /// For an importer, the address of its queue. It routes every frame, whatever the frame says.
    pub import_address: Option<(ExchangeName, RoutingKey)>,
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
            must_leave: false,
            rerouted_pass: None,
            import_address: None,
        }
    }

    /// Validates a frame before routing.
    pub fn check(&mut self, frame: &Publish, granted: bool) -> Result<(), ErrorBody> {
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
        if std::mem::take(&mut self.must_leave) {
            let text = "this broker is slow; resend with the same sequence number, at another broker if possible";
            return Err(ErrorBody::not_done(ErrorCode::NotLeader, text));
        }
        // An importer restores the priorities that a queue held, which AMQP allows up to 255.
        match self.import_address.is_some() {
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

    /// The outcome of a frame that reaches no lane. Its failure leaves a gap, unless a gap has
    /// caused it. An anonymous producer never resends, and so needs no gap.
    pub fn refuse(&mut self, frame_id: u64, first: Seq, error: ErrorBody) -> PartOutcome {
        let mut depends_on = Vec::new();
        if error.code == ErrorCode::OutOfSequence {
            depends_on.extend(self.gap.iter().flat_map(|gap| gap.causes_before(first)));
        } else if self.name.is_some() {
            self.record_gap(SequenceGap::at(first, self.pass, frame_id));
        }
        if error.code == ErrorCode::Rerouted {
            self.rerouted_pass = Some(self.pass);
        }
        PartOutcome { frame_id, result: Err(error), depends_on }
    }

    /// Whether the client is told where `frame` goes. The default exchange has no bindings that
    /// could change.
    pub fn reports_route(&self, frame: &Publish) -> bool {
        self.wants_routes && !frame.exchange.is_default()
    }

    /// Whether an earlier send of `frame`, under other bindings, may have gone to other queues. A
    /// target that has later sequence numbers then does not necessarily have these messages.
    pub fn may_be_rerouted(&self, frame: &Publish, targets: &Targets) -> bool {
        let route_may_differ = match frame.route {
            Some(earlier_stamp) => earlier_stamp != targets.stamp,
            None => frame.resent,
        };
        self.reports_route(frame) && route_may_differ
    }

    /// The queue name to which a resend of `frame` would go. A new queue may have it by then.
    pub fn resend_address<'a>(
        &'a self,
        frame: &'a Publish,
        targets: &Targets,
    ) -> Option<&'a RoutingKey> {
        // An anonymous producer never resends.
        self.name.as_ref()?;
        // An importer's frames keep their original routing keys, which do not name its queue.
        if let Some((_, queue_name)) = &self.import_address {
            return Some(queue_name);
        }
        let names_queue = frame.exchange.is_default() && targets.queues.len() == 1;
        names_queue.then_some(&frame.routing_key)
    }

    /// The frame that grants more credit, or says that a memory shortage has begun or ended.
    pub fn credit_frame(
        &mut self,
        handle: ProducerHandle,
        policy: CreditPolicy,
    ) -> Option<BrokerFrame> {
        let may_grant = match policy {
            CreditPolicy::Unrestricted => true,
            // An idle producer holds no memory, and without credit nothing would ever wake it.
            CreditPolicy::WhenIdle => self.in_flight == 0,
            CreditPolicy::Stopped => false,
        };
        let withheld = (policy == CreditPolicy::Stopped).then_some(Withheld::Memory);
        let must_notify = self.notified_withheld != withheld.is_some();
        self.notified_withheld = withheld.is_some();
        let new_grant = if may_grant { self.credit.grant() } else { None };
        let Grant { messages, bytes } = match new_grant {
            Some(grant) => grant,
            None if must_notify => self.credit.granted(),
            None => return None,
        };
        Some(BrokerFrame::PublishCredit { producer: handle, messages, bytes, withheld })
    }

    /// Whether `error` only makes the client resend under new bindings, which is routine.
    pub fn is_caused_by_rerouting(&self, error: &ErrorBody) -> bool {
        self.rerouted_pass == Some(self.pass)
            && matches!(error.code, ErrorCode::Rerouted | ErrorCode::OutOfSequence)
    }

    /// Records a sequence gap, merging it with any existing one.
    pub fn record_gap(&mut self, broken: SequenceGap) {
        self.gap = Some(match self.gap.take() {
            Some(before) => before.merge(broken),
            None => broken,
        });
    }
}

/// Refuses a frame whose route is not the one that its client expects. If the route report were
/// lost, the client would assume that the expected queues got the frame, and one with later
/// messages would confirm the resend without having stored it (guarantee G1).
pub(super) fn check_route(frame: &Publish, targets: &Targets) -> Result<(), ErrorBody> {
    if frame.expected_route.is_none_or(|expected| expected == targets.stamp) {
        return Ok(());
    }
    let text = format!(
        "the bindings of exchange {:?} have changed since the last reported route; resend from the \
         lowest unconfirmed sequence number, without an expected route",
        frame.exchange
    );
    Err(ErrorBody::not_done(ErrorCode::Rerouted, text))
}

/// The sequence numbers of a frame.
pub(super) fn range(frame: &Publish) -> SeqRange {
    let count = u64::from(frame.messages.count());
    let last = frame.first.0.saturating_add(count.saturating_sub(1));
    SeqRange { first: frame.first, last: Seq(last) }
}
