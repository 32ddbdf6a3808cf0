//! Freshness histories: declarations and publishes on three brokers, while processes stall and links
//! to the coordinator and the peers fail. They check guarantee G29.
//!
//! Production code (`bellwether_routing::freshness`) decides how long a declaration waits, when
//! publishes are held, and when a broker is left behind. The rest is simulated. The metadata is one
//! number, which each declaration raises.

mod checker;
mod faults;
mod steps;

use std::time::{Duration, Instant};

use bellwether_protocol::client::{BrokerRole, PeerReport};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Incarnation};
use bellwether_routing::freshness::{Declaration, Freshness};

use crate::checker::Violation;
use crate::random::Random;
use faults::Fault;

const BROKERS: usize = 3;
const FAULTS: u32 = 12;
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// The resolution of the simulated time.
const STEP: Duration = Duration::from_millis(10);
/// The time without a fault after each one, within which the brokers must have recovered.
const RECOVERY: Duration = Duration::from_secs(20);

/// The outcome of one history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FreshnessOutcome {
    pub declarations: u64,
    /// Peers that a declaration was answered without.
    pub skips: u64,
    pub holds: u64,
    pub left_behind: u64,
    /// Publishes that were routed without an answered declaration, where G29 allows that.
    pub outdated_routes: u64,
    pub violation: Option<Violation>,
}

struct World {
    now: Instant,
    random: Random,
    /// The last declaration that the coordinator has committed, and the last that was answered.
    committed: u64,
    answered: u64,
    brokers: Vec<Broker>,
    /// The present fault, or the last one.
    fault: Fault,
    in_flight: Vec<Envelope>,
    outcome: FreshnessOutcome,
}

struct Broker {
    life: BrokerIncarnation,
    freshness: Freshness,
    next_tick: Instant,
    has_heard_peer: bool,
    has_held_publish: bool,
    /// The last declaration in its cache, and the brokers that the cache lists.
    cached: u64,
    listed: Vec<BrokerIncarnation>,
    /// While it is connected to the coordinator, when it will have read the tree.
    current_at: Option<Instant>,
    /// When the coordinator expires its session. `None` once it has.
    expires_at: Option<Instant>,
    /// While it opens a new session, when it will have registered.
    registers_at: Option<Instant>,
    /// The declaration that it is answering, and the peers that have yet to confirm it.
    declaring: Option<(u64, Declaration, Vec<BrokerIncarnation>)>,
    watch: checker::Watch,
}

struct Envelope {
    due: Instant,
    from: usize,
    to: usize,
    asked_at: Instant,
    message: Message,
}

#[derive(Clone, Copy)]
enum Message {
    /// From a broker to itself: the coordinator's answer.
    Synced,
    Ask(BrokerIncarnation, BrokerRole),
    Report(PeerReport),
    /// Load the declarations up to this one. `is_all` marks a catch-up.
    Load {
        version: u64,
        is_all: bool,
    },
    Loaded {
        version: u64,
        is_all: bool,
    },
}

/// Runs the history of `seed`.
#[must_use]
pub fn run_freshness(seed: u64) -> FreshnessOutcome {
    let mut world = World::new(seed);
    for _ in 0..FAULTS {
        let until = world.now + RECOVERY;
        world.run_until(until);
        world.check_recovered();
        world.fault = Fault::draw(&mut world.random, world.now);
        world.run_until(world.fault.until);
    }
    world.outcome
}

/// Runs the history of `seed` and asserts that G29 holds.
///
/// # Panics
/// If it does not.
pub fn run_freshness_and_check(seed: u64) -> FreshnessOutcome {
    let outcome = run_freshness(seed);
    assert!(outcome.violation.is_none(), "seed {seed}: {:?}", outcome.violation);
    outcome
}

impl World {
    fn new(seed: u64) -> World {
        // Only differences from this origin are used, so the real clock has no influence.
        let now = Instant::now();
        let mut random = Random::new(seed);
        let life = |id| BrokerIncarnation { broker: BrokerId(id), incarnation: Incarnation(1) };
        let listed: Vec<BrokerIncarnation> = (0..BROKERS as u32).map(life).collect();
        let broker = |life: &BrokerIncarnation| Broker {
            life: *life,
            freshness: Freshness::new(now),
            next_tick: now + STEP * random.between(0, 24) as u32,
            has_heard_peer: false,
            has_held_publish: false,
            cached: 0,
            listed: listed.clone(),
            current_at: Some(now),
            expires_at: Some(now + SESSION_TIMEOUT),
            registers_at: None,
            declaring: None,
            watch: checker::Watch::new(now),
        };
        let brokers = listed.iter().map(broker).collect();
        World {
            now,
            random,
            committed: 0,
            answered: 0,
            brokers,
            fault: Fault::none(now),
            in_flight: Vec::new(),
            outcome: FreshnessOutcome::default(),
        }
    }

    fn run_until(&mut self, until: Instant) {
        while self.now < until && self.outcome.violation.is_none() {
            self.now += STEP;
            self.step();
        }
    }
}
