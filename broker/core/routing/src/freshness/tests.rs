use bellwether_protocol::ids::Incarnation;

use super::standing::RETURN_AFTER;
use super::*;

mod resync;

const SESSION_TIMEOUT: Duration = Duration::from_secs(6);

const PEER: BrokerIncarnation = broker(2);
const OTHER: BrokerIncarnation = broker(3);

const NOTHING_MISSED: PeerReport =
    PeerReport { role: BrokerRole::Serving, may_have_skipped: false, is_unregistered: false };
const SKIPPED: PeerReport = PeerReport { may_have_skipped: true, ..NOTHING_MISSED };
const UNREGISTERED: PeerReport = PeerReport { is_unregistered: true, ..SKIPPED };

const fn broker(id: u32) -> BrokerIncarnation {
    BrokerIncarnation { broker: BrokerId(id), incarnation: Incarnation(1) }
}

/// A broker that hears its two peers and the coordinator, until a test changes `seen`.
struct Broker {
    freshness: Freshness,
    now: Instant,
    seen: Observation,
    effects: Vec<Effect>,
}

impl Broker {
    fn new() -> Broker {
        let now = Instant::now();
        let seen = Observation {
            peers: vec![PEER, OTHER],
            has_heard_peer: true,
            has_coordinator_answered: false,
            has_held_publish: false,
            has_started: true,
            incarnation: Some(broker(1)),
            session: SessionState::Current,
            session_timeout: SESSION_TIMEOUT,
        };
        let mut broker = Broker { freshness: Freshness::new(now), now, seen, effects: Vec::new() };
        broker.tick();
        broker
    }

    fn disconnected() -> Broker {
        let mut broker = Broker::new();
        broker.seen.session = SessionState::Disconnected;
        broker.tick();
        broker
    }

    fn tick(&mut self) {
        self.now += TICK;
        self.effects = self.freshness.tick(self.now, self.seen.clone());
    }

    fn run(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.tick();
        }
    }

    fn stall(&mut self) {
        self.now += 2 * GAP;
        self.tick();
    }

    fn routes(&self) -> bool {
        self.freshness.routes_until().is_some_and(|until| self.now < until)
    }

    /// Ticks while publishes are held, and returns for how long they were.
    fn hold_time(&mut self) -> Duration {
        let began = self.now;
        self.seen.has_held_publish = true;
        while !self.routes() && self.now < began + 10 * HOLD_MAX {
            self.tick();
        }
        self.seen.has_held_publish = false;
        self.now - began
    }

    fn gets(&mut self, peer: BrokerIncarnation, report: PeerReport) {
        self.freshness.on_report(self.now, peer, self.now, report);
    }

    /// How long a declaration waits for `PEER`, which never confirms it and answers with `role`.
    fn declaration_time(&mut self, is_repeat: bool, role: Option<BrokerRole>) -> Duration {
        let declaration = Declaration { began: self.now, is_repeat };
        let limit = self.now + 10 * DECLARATION_WAIT_MAX;
        while self.freshness.waits_for(self.now, PEER, declaration) && self.now < limit {
            self.tick();
            if let Some(role) = role.filter(|_| self.effects.contains(&Effect::AskPeer(PEER))) {
                self.gets(PEER, PeerReport { role, ..NOTHING_MISSED });
            }
        }
        self.now - declaration.began
    }

    fn report(&mut self, is_registered: bool) -> PeerReport {
        self.freshness.report_to(self.now, PEER, BrokerRole::Serving, is_registered)
    }
}

#[test]
fn healthy_broker_routes_and_sends_nothing() {
    let mut broker = Broker::new();
    broker.run(SESSION_TIMEOUT);
    assert!(broker.routes());
    assert_eq!(broker.effects, []);
}

#[test]
fn outage_and_reconnection_of_the_coordinator_hold_nothing() {
    let mut broker = Broker::new();
    for session in [SessionState::Disconnected, SessionState::Reading, SessionState::Current] {
        broker.seen.session = session;
        for _ in 0..100 {
            broker.tick();
            broker.gets(PEER, SKIPPED);
            assert!(broker.routes());
        }
    }
}

#[test]
fn publish_path_notices_a_stall_before_the_next_tick() {
    let mut broker = Broker::new();
    broker.now += GAP;
    assert!(!broker.routes());
    broker.tick();
    assert!(!broker.routes());
}

#[test]
fn only_a_catch_up_from_after_the_stall_ends_the_hold() {
    let mut broker = Broker::new();
    let before = broker.now;
    broker.stall();
    assert!(broker.effects.contains(&Effect::CatchUp));
    broker.freshness.on_caught_up(before);
    assert!(!broker.routes());
    broker.freshness.on_caught_up(broker.now);
    assert!(broker.routes());
}

#[test]
fn hold_ends_once_every_peer_has_shown_that_nothing_is_missing() {
    let mut broker = Broker::disconnected();
    let before = broker.now;
    broker.stall();
    broker.gets(PEER, NOTHING_MISSED);
    broker.gets(OTHER, SKIPPED);
    broker.freshness.on_report(broker.now, OTHER, before, NOTHING_MISSED);
    assert!(!broker.routes());
    broker.gets(OTHER, NOTHING_MISSED);
    assert!(broker.routes());
}

#[test]
fn new_incarnation_asks_about_its_predecessor_until_it_has_read_the_tree() {
    let mut broker = Broker::new();
    let first = broker.freshness.identity();
    let second = first.map(|first| BrokerIncarnation { incarnation: Incarnation(2), ..first });
    (broker.seen.incarnation, broker.seen.session) = (second, SessionState::Reading);
    broker.tick();
    assert_eq!(broker.freshness.identity(), first);
    broker.seen.session = SessionState::Current;
    broker.tick();
    assert_eq!(broker.freshness.identity(), second);
}

#[test]
fn hold_ends_by_itself() {
    let mut broker = Broker::disconnected();
    broker.stall();
    assert_eq!(broker.hold_time(), HOLD_MAX - TICK);
}

#[test]
fn stall_of_a_broker_in_a_gap_holds_publishes_again() {
    let mut broker = Broker::disconnected();
    broker.seen.has_heard_peer = false;
    broker.run(GAP);
    broker.hold_time();
    broker.stall();
    assert_eq!(broker.hold_time(), HOLD_MAX - TICK);
}

#[test]
fn long_silence_holds_the_first_publishes_and_those_after_its_end() {
    let mut broker = Broker::disconnected();
    broker.seen.has_heard_peer = false;
    broker.run(5 * HOLD_MAX);
    assert_eq!(broker.hold_time(), HOLD_MAX - TICK);
    for _ in 0..100 {
        broker.tick();
        assert!(broker.routes());
    }
    broker.seen.has_heard_peer = true;
    broker.tick();
    assert_eq!(broker.hold_time(), HOLD_MAX - TICK);
}

#[test]
fn hold_without_a_publish_ends_too() {
    let mut broker = Broker::disconnected();
    broker.seen.has_heard_peer = false;
    broker.run(GAP + ISOLATED_HOLD_MAX);
    assert!(broker.routes());
}

#[test]
fn broker_that_hears_only_the_coordinator_has_no_gap() {
    let mut broker = Broker::new();
    broker.seen.has_heard_peer = false;
    for _ in 0..100 {
        broker.tick();
        assert!(broker.routes());
        if broker.effects.contains(&Effect::CatchUp) {
            broker.freshness.on_caught_up(broker.now);
        }
    }
}

#[test]
fn broker_without_peers_holds_nothing() {
    let mut broker = Broker::disconnected();
    (broker.seen.peers, broker.seen.has_heard_peer) = (Vec::new(), false);
    broker.run(SESSION_TIMEOUT);
    assert!(broker.routes());
    broker.stall();
    assert!(broker.routes());
}

#[test]
fn silent_peer_is_skipped_after_two_seconds() {
    assert_eq!(Broker::new().declaration_time(false, None), SILENT_PEER_WAIT);
}

#[test]
fn peer_that_answers_gets_eight_seconds_and_then_two_until_it_has_caught_up() {
    let mut broker = Broker::new();
    let (before, serving) = (broker.now, Some(BrokerRole::Serving));
    assert_eq!(broker.declaration_time(false, serving), DECLARATION_WAIT_MAX);
    broker.freshness.on_peer_caught_up(PEER, before);
    assert_eq!(broker.declaration_time(false, serving), SILENT_PEER_WAIT);
    assert_eq!(broker.declaration_time(true, serving), Duration::ZERO);
    assert!(broker.effects.contains(&Effect::CatchUpPeer(PEER)));
    assert_eq!(broker.report(true), SKIPPED);

    broker.freshness.on_peer_caught_up(PEER, broker.now);
    assert_eq!(broker.report(true), NOTHING_MISSED);
    assert_eq!(broker.declaration_time(false, serving), DECLARATION_WAIT_MAX);
}

#[test]
fn declaration_does_not_wait_for_a_peer_that_serves_nobody() {
    for role in [BrokerRole::Starting, BrokerRole::LeftBehind] {
        let mut broker = Broker::new();
        assert_eq!(broker.declaration_time(false, Some(role)), 2 * TICK);
        broker.tick();
        assert_eq!(broker.declaration_time(false, None), SILENT_PEER_WAIT, "it may serve by now");
    }
}

#[test]
fn declaration_waits_for_a_peer_that_was_starting_before_it_began() {
    let mut broker = Broker::new();
    let asked_at = broker.now;
    broker.tick();
    let declaration = Declaration { began: broker.now, is_repeat: false };
    let starting = PeerReport { role: BrokerRole::Starting, ..NOTHING_MISSED };
    broker.freshness.on_report(broker.now, PEER, asked_at, starting);
    assert!(broker.freshness.waits_for(broker.now, PEER, declaration));
}

#[test]
fn declaration_waits_for_an_unregistered_peer_until_that_is_left_behind() {
    let mut broker = Broker::new();
    broker.report(false);
    assert_eq!(broker.freshness.peers_to_await(vec![OTHER]), [OTHER, PEER]);
    broker.freshness.report_to(broker.now, PEER, BrokerRole::LeftBehind, false);
    assert_eq!(broker.freshness.peers_to_await(vec![OTHER]), [OTHER]);
}

/// The peer would otherwise end its hold, and be skipped a moment later.
#[test]
fn request_of_a_peer_extends_the_wait_for_it() {
    let mut broker = Broker::new();
    let declaration = Declaration { began: broker.now, is_repeat: false };
    broker.run(SILENT_PEER_WAIT - TICK);
    assert_eq!(broker.report(true), NOTHING_MISSED);
    broker.tick();
    assert!(broker.freshness.waits_for(broker.now, PEER, declaration));
}

#[test]
fn peer_is_reported_as_unregistered_only_after_a_whole_session_timeout() {
    let mut broker = Broker::new();
    broker.run(SESSION_TIMEOUT);
    assert_eq!((broker.report(true), broker.report(false)), (NOTHING_MISSED, UNREGISTERED));
    broker.seen.session = SessionState::Reading;
    broker.tick();
    broker.seen.session = SessionState::Current;
    broker.run(SESSION_TIMEOUT);
    assert_eq!(broker.report(false), SKIPPED);
    broker.tick();
    assert_eq!(broker.report(false), UNREGISTERED);
    broker.stall();
    assert_eq!(broker.report(false), SKIPPED);
}

#[test]
fn only_a_disconnected_broker_is_left_behind_and_only_by_a_serving_peer() {
    let mut broker = Broker::new();
    broker.gets(PEER, UNREGISTERED);
    assert_eq!(broker.freshness.role(), BrokerRole::Serving);

    let mut broker = Broker::disconnected();
    assert!(broker.effects.contains(&Effect::AskPeer(PEER)));
    broker.gets(PEER, PeerReport { role: BrokerRole::LeftBehind, ..UNREGISTERED });
    assert_eq!(broker.freshness.role(), BrokerRole::Serving);
    broker.gets(PEER, UNREGISTERED);
    assert_eq!(broker.freshness.role(), BrokerRole::LeftBehind);
    assert!(!broker.routes());
}

#[test]
fn reading_the_tree_under_the_same_session_does_not_prolong_a_hold() {
    let mut broker = Broker::new();
    broker.seen.session = SessionState::Reading;
    broker.stall();
    assert_eq!(broker.hold_time(), HOLD_MAX - TICK);
}

#[test]
fn broker_that_is_left_behind_returns_once_it_has_read_the_tree() {
    let mut broker = Broker::disconnected();
    broker.gets(PEER, UNREGISTERED);
    broker.seen.session = SessionState::Reading;
    for _ in 0..100 {
        broker.tick();
        assert!(broker.effects.contains(&Effect::AskPeer(PEER)));
        broker.gets(PEER, SKIPPED);
        assert_eq!(broker.freshness.role(), BrokerRole::LeftBehind);
    }
    broker.seen.session = SessionState::Current;
    broker.tick();
    assert_eq!(broker.freshness.role(), BrokerRole::Serving);
    assert!(broker.routes());
}

#[test]
fn broker_that_is_left_behind_returns_once_no_serving_peer_answers() {
    let mut broker = Broker::disconnected();
    broker.gets(PEER, UNREGISTERED);
    broker.stall();
    broker.run(RETURN_AFTER - TICK);
    assert_eq!(broker.freshness.role(), BrokerRole::LeftBehind);
    broker.tick();
    assert_eq!(broker.freshness.role(), BrokerRole::Serving);
}

#[test]
fn unregistered_peer_is_listed_as_left_behind_until_it_falls_silent() {
    let mut broker = Broker::new();
    broker.seen.peers = vec![PEER];
    broker.freshness.report_to(broker.now, OTHER, BrokerRole::LeftBehind, false);
    broker.tick();
    assert_eq!(broker.freshness.peers_left_behind(), [OTHER.broker]);
    broker.run(SESSION_TIMEOUT);
    assert_eq!(broker.freshness.peers_left_behind(), []);
}

#[test]
fn unregistered_peer_has_clients_until_it_is_left_behind_or_falls_silent() {
    let mut broker = Broker::new();
    broker.seen.peers = Vec::new();
    broker.freshness.report_to(broker.now, PEER, BrokerRole::Starting, false);
    broker.freshness.report_to(broker.now, OTHER, BrokerRole::LeftBehind, false);
    broker.tick();
    assert_eq!(broker.freshness.peers_with_clients(), [PEER.broker]);
    broker.run(SESSION_TIMEOUT);
    assert_eq!(broker.freshness.peers_with_clients(), []);
}
