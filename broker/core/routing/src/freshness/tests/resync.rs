//! A broker that wakes from a stall, and finds that its session has ended.

use super::*;

/// It has heard from a peer, and not yet from the coordinator.
fn woken() -> Broker {
    let mut broker = Broker::disconnected();
    broker.stall();
    broker.seen.has_held_publish = true;
    broker.gets(PEER, UNREGISTERED);
    broker
}

impl Broker {
    fn learns_of_expiry(&mut self) {
        self.seen.incarnation = None;
        self.seen.has_coordinator_answered = true;
    }

    fn registers(&mut self) {
        self.seen.incarnation =
            Some(BrokerIncarnation { incarnation: Incarnation(2), ..broker(1) });
        self.seen.session = SessionState::Reading;
        self.seen.has_coordinator_answered = false;
    }

    /// Asserts that it keeps its clients, routes nothing and delays no declaration for `time`.
    fn resyncs_for(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.tick();
            self.gets(PEER, UNREGISTERED);
            assert_eq!((self.freshness.role(), self.routes()), (BrokerRole::Starting, false));
        }
    }

    fn is_left_behind(&self) -> bool {
        self.freshness.role() == BrokerRole::LeftBehind && !self.routes()
    }
}

#[test]
fn broker_keeps_its_clients_through_a_slow_registration_and_a_long_read() {
    let mut broker = woken();
    broker.resyncs_for(Duration::from_secs(2));
    broker.learns_of_expiry();
    // Its peers drop the connections of an ended incarnation.
    broker.seen.has_heard_peer = false;
    broker.resyncs_for(Duration::from_secs(10));
    broker.registers();
    broker.seen.has_heard_peer = true;
    broker.resyncs_for(Duration::from_secs(15));
    broker.seen.session = SessionState::Current;
    broker.tick();
    broker.freshness.on_caught_up(broker.now);
    assert_eq!((broker.freshness.role(), broker.routes()), (BrokerRole::Serving, true));
}

/// A declaration may have skipped the broker after the last read of its tree.
#[test]
fn only_a_catch_up_from_after_the_read_ends_the_resync() {
    let mut broker = woken();
    broker.registers();
    broker.resyncs_for(2 * HOLD_MAX);
    let while_starting = broker.now;
    broker.freshness.on_caught_up(while_starting);
    broker.seen.session = SessionState::Current;
    broker.tick();
    assert!(broker.effects.contains(&Effect::CatchUp));
    broker.freshness.on_caught_up(while_starting);
    broker.gets(PEER, NOTHING_MISSED);
    broker.gets(OTHER, NOTHING_MISSED);
    assert_eq!((broker.freshness.role(), broker.routes()), (BrokerRole::Serving, false));
    broker.freshness.on_caught_up(broker.now);
    assert!(broker.routes());
}

#[test]
fn broker_resyncs_without_a_report_once_the_coordinator_has_told_it() {
    for tell in [Broker::learns_of_expiry, Broker::registers] {
        let mut broker = Broker::disconnected();
        broker.stall();
        tell(&mut broker);
        broker.run(2 * HOLD_MAX);
        assert_eq!((broker.freshness.role(), broker.routes()), (BrokerRole::Starting, false));
    }
}

#[test]
fn end_of_a_session_without_a_gap_holds_nothing() {
    let mut broker = Broker::disconnected();
    broker.learns_of_expiry();
    broker.tick();
    assert!(broker.routes());
}

#[test]
fn broker_is_left_behind_if_the_coordinator_does_not_answer_for_three_seconds() {
    let mut unreachable = woken();
    unreachable.resyncs_for(HOLD_MAX - 2 * TICK);
    unreachable.tick();
    assert!(unreachable.is_left_behind());

    let mut registering = woken();
    registering.learns_of_expiry();
    registering.resyncs_for(2 * HOLD_MAX);
    registering.seen.has_coordinator_answered = false;
    registering.resyncs_for(HOLD_MAX - 2 * TICK);
    registering.tick();
    assert!(registering.is_left_behind());

    let mut cut = woken();
    cut.registers();
    cut.resyncs_for(2 * HOLD_MAX);
    cut.seen.session = SessionState::Disconnected;
    cut.resyncs_for(HOLD_MAX - 2 * TICK);
    cut.tick();
    assert!(cut.is_left_behind());
}

#[test]
fn broker_is_left_behind_if_it_has_not_read_the_tree_after_thirty_seconds() {
    let mut broker = woken();
    broker.registers();
    broker.resyncs_for(Duration::from_secs(30) - TICK);
    broker.tick();
    assert!(broker.is_left_behind());
}

#[test]
fn broker_that_has_read_the_tree_routes_after_thirty_seconds_without_a_catch_up() {
    let mut broker = woken();
    broker.registers();
    broker.seen.session = SessionState::Current;
    assert_eq!(broker.hold_time(), Duration::from_secs(30));
}

#[test]
fn second_stall_does_not_count_as_silence_of_the_coordinator() {
    let mut broker = woken();
    broker.stall();
    broker.resyncs_for(HOLD_MAX - 2 * TICK);
}
