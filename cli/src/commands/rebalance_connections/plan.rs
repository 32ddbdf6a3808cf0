//! The plan for one kind of port: how many connections each broker closes in a round, and when to
//! stop. It does no I/O.
//!
//! Clients choose their next broker themselves, so the plan closes a few connections first, and
//! more only as clients arrive on the emptier brokers.
//!
//! *Invariant:* only the connections that were open at the start are considered, each once. A run
//! therefore ends whatever the clients do.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::BrokerId;
use bellwether_client::stats::{PortLoad, SHED_COUNT_MAX, ShedOutcome, ShedRequest};

/// A broker keeps this much more than an even share.
const TOLERANCE_PERCENT: u64 = 10;
/// The part of its connections that a broker closes in one round, and the bounds of that number.
const STEP_PERCENT: u64 = 5;
const STEP_MIN: u64 = 5;
const STEP_MAX: u64 = 200;
/// The closes before any client has moved, for each broker of the cluster. If clients choose at
/// random, all of them miss the only empty broker in fewer than one run in 1,000.
const TRIAL_PER_BROKER: u64 = 7;
/// The further closes for each client that has moved, also for each broker: twice what a random
/// choice needs.
const EARNED_PER_BROKER: u64 = 2;
/// How many rounds to wait for clients that have not reconnected.
const WAITING_ROUNDS_MAX: u32 = 15;

/// One broker's connections on the port.
#[derive(Debug, Default)]
pub struct Broker {
    pub before: u64,
    pub connections: u64,
    pub share: u64,
    pub closed: u64,
    pub spared: u64,
    /// Whether it answered in the last round.
    is_present: bool,
    /// The numbers of the connections that are still to be considered.
    next: Option<u64>,
    end: u64,
}

impl Broker {
    /// The connections above the tolerance.
    pub fn surplus(&self) -> u64 {
        let kept = self.share + self.share * TOLERANCE_PERCENT / 100;
        if self.is_present { self.connections.saturating_sub(kept) } else { 0 }
    }

    /// Whether the surplus is more than clients that choose at random would cause by chance.
    pub fn is_crowded(&self) -> bool {
        self.surplus() > 2 * self.share.isqrt()
    }
}

/// The state of a run on one kind of port.
#[derive(Debug)]
pub struct Plan {
    port: String,
    brokers: BTreeMap<BrokerId, Broker>,
    /// The rounds since the last request.
    idle_rounds: u32,
}

impl Plan {
    /// Plans for the brokers in `loads` that have `port`.
    pub fn new(port: &str, loads: &[PortLoad], drained: &BTreeSet<BrokerId>) -> Plan {
        let start = |load: &PortLoad| {
            let before = load.connections;
            (load.broker, Broker { before, next: Some(0), end: load.end, ..Broker::default() })
        };
        let brokers = loads.iter().filter(|load| load.port == port).map(start).collect();
        let mut plan = Plan { port: port.to_owned(), brokers, idle_rounds: 0 };
        plan.observe(loads, drained);
        plan
    }

    pub fn port(&self) -> &str {
        &self.port
    }

    pub fn brokers(&self) -> &BTreeMap<BrokerId, Broker> {
        &self.brokers
    }

    /// Begins a round with the current counts.
    pub fn observe(&mut self, loads: &[PortLoad], drained: &BTreeSet<BrokerId>) {
        self.idle_rounds += 1;
        for broker in self.brokers.values_mut() {
            broker.is_present = false;
        }
        let mut takers = 0;
        let mut open = 0;
        for load in loads.iter().filter(|load| load.port == self.port) {
            let broker = self.brokers.entry(load.broker).or_default();
            broker.is_present = true;
            broker.connections = load.connections;
            takers += u64::from(!drained.contains(&load.broker));
            open += load.connections;
        }
        // Clients that have yet to reconnect count, or every close would lower the shares.
        let total = open + self.missing();
        for (id, broker) in &mut self.brokers {
            broker.share = match takers {
                0 => broker.connections,
                _ if drained.contains(id) => 0,
                _ => total.div_ceil(takers),
            };
        }
    }

    /// This round's requests, the most crowded broker first.
    pub fn requests(&self) -> Vec<ShedRequest> {
        let mut allowance = self.allowance();
        let mut brokers: Vec<_> = self.brokers.iter().collect();
        brokers.sort_by_key(|(_, broker)| std::cmp::Reverse(broker.surplus()));
        let mut requests = Vec::new();
        for (id, broker) in brokers {
            let step = (broker.before * STEP_PERCENT / 100).clamp(STEP_MIN, STEP_MAX);
            let count = broker.surplus().min(step).min(allowance);
            if let Some(request) = self.request(*id, count) {
                allowance -= count;
                requests.push(request);
            }
        }
        requests
    }

    /// The next request of a dry run, which looks for each broker's whole surplus.
    pub fn dry_run_request(&self) -> Option<ShedRequest> {
        let mut request = self.brokers.iter().find_map(|(id, broker)| {
            self.request(*id, broker.surplus().saturating_sub(broker.closed))
        })?;
        request.dry_run = true;
        Some(request)
    }

    /// Records the answer to a request.
    pub fn record(&mut self, id: BrokerId, outcome: &ShedOutcome) {
        let broker = self.brokers.entry(id).or_default();
        broker.closed += u64::from(outcome.closed);
        broker.spared += u64::from(outcome.spared);
        broker.next = outcome.next;
        self.idle_rounds = 0;
    }

    /// Whether nothing is left to close or to wait for.
    pub fn is_finished(&self) -> bool {
        let has_waited = self.missing() == 0 || self.idle_rounds > WAITING_ROUNDS_MAX;
        has_waited && self.requests().is_empty()
    }

    pub fn closed(&self) -> u64 {
        self.sum(|broker| broker.closed)
    }

    /// An estimate of the closed connections whose clients have not reconnected.
    pub fn missing(&self) -> u64 {
        let open = self.sum(|broker| broker.connections);
        self.sum(|broker| broker.before).saturating_sub(open).min(self.closed())
    }

    /// How many more connections may be closed before more clients have moved.
    fn allowance(&self) -> u64 {
        let moved = self.sum(|one| one.connections.min(one.share).saturating_sub(one.before));
        let allowed = (TRIAL_PER_BROKER + moved * EARNED_PER_BROKER) * self.brokers.len() as u64;
        allowed.saturating_sub(self.closed())
    }

    fn request(&self, id: BrokerId, count: u64) -> Option<ShedRequest> {
        let broker = &self.brokers[&id];
        let from = broker.next.filter(|_| count > 0)?;
        let count = count.min(SHED_COUNT_MAX.into()) as u32;
        Some(ShedRequest::new(id, self.port.clone(), from, broker.end, count))
    }

    fn sum(&self, of: impl Fn(&Broker) -> u64) -> u64 {
        self.brokers.values().map(of).sum()
    }
}
