//! Boundary cases of the replication rules: offsets that differ by one record, and messages that
//! match in every field but one. Each test fails if one comparison or assignment is changed.

mod commit;
mod election;
mod isr;
mod lag;
mod lease;
mod rejoin;
mod snapshot;
mod truncation;

use std::time::Duration;

use bellwether_protocol::ids::Epoch;
use bellwether_replication::{CasOutcome, Effect, Event, Timing};

use crate::fixture::{Fixture, incarnation, state, version};

fn past_lag_limit() -> Duration {
    Timing::default().lag_limit + Duration::from_millis(100)
}

fn emitted(replica: &Fixture, is_match: fn(&Effect) -> bool) -> bool {
    replica.effects().iter().any(is_match)
}

/// Lets the coordinator accept the replica's last CAS.
fn accept_cas(replica: &mut Fixture) {
    let cas = replica.cas().expect("a CAS was sent");
    replica.cas_completes(&cas, CasOutcome::Done { version: version(cas.0.0 + 1) });
}

/// Broker 3, with the given log, subscribed to broker 2 in epoch 5 and not answered yet.
fn subscriber(epochs: &[(u64, u64)], end: u64, high_watermark: u64) -> Fixture {
    let mut three = Fixture::follower_of_three(3);
    three.restart_with_log(epochs, end, high_watermark);
    three.reads_state(state(5, Some(2), &[2, 3]), 1);
    three
}

/// Broker 2, just elected for epoch 2. Its epoch start record, at offset 1, is not durable yet.
fn new_leader() -> Fixture {
    let mut two = Fixture::follower_of_three(2);
    two.handle(Event::ProcessDead { incarnation: incarnation(1) });
    two.positions_agree(&[3]);
    accept_cas(&mut two);
    assert_eq!(two.leads(), Some(Epoch(2)));
    two
}
