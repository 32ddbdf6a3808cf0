//! A publisher's intake: charges a client's frame to its credit, validates it, and passes it on with
//! its target queues or its error.

use std::time::Instant;

use bellwether_protocol::client::{BrokerFrame, Publish};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::Seq;
use bellwether_routing::Targets;

use super::Publisher;
use super::producers::no_such_producer;
use crate::publish::producer::{check_route, range};
use bellwether_telemetry::traces::Parent;

impl Publisher {
    /// Accepts a frame. `routes` holds its target queues or the routing error.
    #[cfg(any(test, feature = "test-support"))]
    pub fn publish(&mut self, now: Instant, frame: Publish, routes: Result<&Targets, ErrorBody>) {
        self.publish_traced(now, frame, routes, Vec::new());
    }

    /// Accepts a frame with traced messages. [`Publisher::take_traced`] reports its completion.
    pub fn publish_traced(
        &mut self,
        now: Instant,
        frame: Publish,
        routes: Result<&Targets, ErrorBody>,
        traced: Vec<Parent>,
    ) {
        let Some(validation) = self.admit(&frame) else { return };
        let routes = validation.and(routes).and_then(|targets| {
            check_route(&frame, targets)?;
            Ok(targets)
        });
        self.accept(now, frame, routes, traced);
    }

    /// Accepts a frame whose messages may have different targets. `route` splits it into
    /// consecutive runs of `(count, targets)`, and each run is answered separately. `route` is
    /// called only for a valid frame, because routing each message is expensive and clients are
    /// untrusted.
    pub fn publish_each(
        &mut self,
        now: Instant,
        mut frame: Publish,
        route: impl FnOnce(&Publish) -> Result<Vec<(u32, Targets)>, ErrorBody>,
        mut traced: Vec<Parent>,
    ) {
        let Some(validation) = self.admit(&frame) else { return };
        let routed = validation.and_then(|()| {
            let runs = route(&frame)?;
            // Check every run first. A run on an unexpected route is sent again, so no later one
            // may be stored before it.
            for (_, targets) in &runs {
                check_route(&frame, targets)?;
            }
            Ok(runs)
        });
        let runs = match routed {
            Ok(runs) => runs,
            Err(error) => return self.accept(now, frame, Err(error), traced),
        };
        for (count, targets) in runs {
            let run = Publish {
                exchange: frame.exchange.clone(),
                routing_key: frame.routing_key.clone(),
                messages: frame.messages.split_to(count),
                ..frame
            };
            frame.first = Seq(frame.first.0 + u64::from(count));
            self.accept(now, run, Ok(&targets), std::mem::take(&mut traced));
        }
    }

    /// Charges a frame against the credit and runs the checks that precede routing. Returns `None`,
    /// having already failed the frame, if its producer is not attached.
    fn admit(&mut self, frame: &Publish) -> Option<Result<(), ErrorBody>> {
        let (count, bytes) = (u64::from(frame.messages.count()), frame.messages.len() as u64);
        let attached =
            self.producers.get_mut(&frame.producer).filter(|producer| !producer.detaching);
        let Some(producer) = attached else {
            let (producer, error) = (frame.producer, no_such_producer(frame.producer));
            let range = range(frame);
            self.frames.push(BrokerFrame::PublishFailed { producer, range, error });
            return None;
        };
        self.counters.published_messages += count;
        self.counters.published_bytes += bytes;
        let granted = producer.credit.publish(count, bytes);
        Some(producer.check(frame, granted))
    }
}
