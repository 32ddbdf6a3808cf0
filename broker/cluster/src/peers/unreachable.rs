//! Warns about a peer that is registered as live and stays unreachable. A single failed dial is
//! normal, because a stopped broker stays registered until its session expires.

use std::time::{Duration, Instant};

use bellwether_protocol::ids::BrokerIncarnation;

use super::dial::{DialError, Target};

/// How long dials must fail before the first warning, and the interval between warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// The current run of failed dials to one broker, if any.
#[derive(Debug, Default)]
pub(super) struct Unreachable(Option<Outage>);

#[derive(Debug)]
struct Outage {
    incarnation: BrokerIncarnation,
    since: Instant,
    warned: Option<Instant>,
}

impl Unreachable {
    /// Records the outcome of a dial, and logs a lasting outage and its end.
    pub(super) fn record(&mut self, target: &Target, error: Option<&DialError>, now: Instant) {
        let (broker, address) = (target.incarnation.broker, target.address.as_str());
        let Some(error) = error else {
            if self.0.take().is_some_and(|outage| outage.warned.is_some()) {
                tracing::info!(peer.broker = %broker, "peer is reachable again");
            }
            return;
        };
        if let Some(lasted) = self.warning_due(target.incarnation, now) {
            tracing::warn!(
                peer.broker = %broker,
                peer.address = address,
                seconds = lasted.as_secs(),
                %error,
                "a live peer stays unreachable; check its --peer-advertise, DNS and firewalls"
            );
        }
    }

    /// Records a failure. Returns the length of the outage if a warning is due.
    fn warning_due(&mut self, incarnation: BrokerIncarnation, now: Instant) -> Option<Duration> {
        self.0.take_if(|outage| outage.incarnation != incarnation);
        let outage = self.0.get_or_insert(Outage { incarnation, since: now, warned: None });
        if now - outage.warned.unwrap_or(outage.since) < WARN_INTERVAL {
            return None;
        }
        outage.warned = Some(now);
        Some(now - outage.since)
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::{BrokerId, Incarnation};

    use super::*;

    #[test]
    fn only_a_lasting_outage_of_one_incarnation_is_warned_about() {
        let incarnation =
            |number| BrokerIncarnation { broker: BrokerId(2), incarnation: Incarnation(number) };
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut peer = Unreachable::default();
        let warnings = (0..25).filter_map(|second| peer.warning_due(incarnation(1), at(second)));
        assert_eq!(warnings.map(|lasted| lasted.as_secs()).collect::<Vec<_>>(), [10, 20]);
        assert_eq!(peer.warning_due(incarnation(2), at(40)), None);
        let target =
            Target { incarnation: incarnation(2), address: "b2:7410".to_owned(), tls: false };
        peer.record(&target, None, at(45));
        assert_eq!(peer.warning_due(incarnation(2), at(60)), None);
    }
}
