//! The shared messages that wait for a member that does not return.

use super::*;

const GROUP: &str = "$share/g/#";

/// How long an absent member keeps its messages.
const REASSIGN_DELAY_MS: u64 = 10_000;

/// The least time between two checks of an absent member's backlog.
const CHECK_INTERVAL_MS: u64 = 1_000;

#[test]
fn new_or_returning_member_gets_what_waits_for_an_absent_one() {
    for returns in [false, true] {
        let mut node = Node::new();
        let absent = node.subscriber(permanent("absent"), mqtt(GROUP));
        node.vanish(absent);
        if returns {
            let worker = node.subscriber(persistent("worker"), mqtt(GROUP));
            node.vanish(worker);
        }
        node.append(message("job", QOS_1));
        node.append(message("job", QOS_2));
        let worker = if returns {
            node.connect(persistent("worker")).0
        } else {
            node.subscriber(clean("worker"), mqtt(GROUP))
        };
        node.wait_ms(REASSIGN_DELAY_MS - 1);
        let own = node.take(worker).len();
        assert_eq!(own, usize::from(returns));
        assert_eq!(
            node.machine.due_commands(node.now_ms + 1, ALWAYS_AVAILABLE, NO_BROKERS),
            [Command::Tick]
        );
        node.wait_ms(1);
        assert_eq!((own + node.take(worker).len(), node.machine.totals().pending), (2, 2));
    }
}

#[test]
fn leaving_member_keeps_its_messages_until_another_has_space() {
    let mut node = Node::new();
    node.run(Command::Configure(Limits { session_messages: 4, ..Limits::default() }));
    let leaving = node.subscriber(persistent("leaving"), mqtt(GROUP));
    let staying = node.subscriber(persistent("staying"), mqtt(GROUP));
    for number in 0..8 {
        node.append(message(&number.to_string(), QOS_1));
    }
    node.vanish(leaving);
    let mut seq = 0;
    for expected in [&["1", "3", "5", "7"][..], &["0", "2"], &["4", "6"]] {
        assert_eq!(node.topics(staying), expected);
        for _ in expected {
            node.run(Command::Session(staying, Step::Acknowledge(seq)));
            seq += 1;
        }
        node.wait_ms(CHECK_INTERVAL_MS);
    }
    assert_eq!(node.machine.totals().pending, 0);
}

#[test]
fn member_that_stays_away_passes_on_what_was_sent_at_qos_1() {
    for returns in [false, true] {
        let mut node = Node::new();
        let leaving = node.subscriber(permanent("leaving"), mqtt(GROUP));
        // Its expiry causes an earlier check of the backlog, which must not cancel the later one.
        node.append(expiring(message("two", QOS_2), REASSIGN_DELAY_MS / 2));
        node.append(message("one", QOS_1));
        assert_eq!(node.topics(leaving), ["two", "one"]);
        let staying = node.subscriber(clean("staying"), mqtt(GROUP));
        node.vanish(leaving);
        node.wait_ms(REASSIGN_DELAY_MS - CHECK_INTERVAL_MS);
        assert!(node.take(staying).is_empty());
        let returned = returns.then(|| node.connect(permanent("leaving")).0);
        node.wait_ms(CHECK_INTERVAL_MS);
        let (moved, kept): (&[&str], &[&str]) =
            if returns { (&[], &["two", "one"]) } else { (&["one"], &["two"]) };
        assert_eq!(node.topics(staying), moved);
        let returned = returned.unwrap_or_else(|| node.connect(permanent("leaving")).0);
        assert_eq!(node.topics(returned), kept);
    }
}

#[test]
fn member_that_dies_with_its_broker_passes_on_its_backlog() {
    let mut node = Node::new();
    let mut crashed = CommandWriter::new(OTHER_NODE, NO_UNCLEAN_ELECTION);
    crashed.push(&Command::Join { broker: OTHER_BROKER });
    let lost = crashed.push(&Command::Connect(Box::new(permanent("lost"))));
    crashed.push(&Command::Session(ConnectionId(lost), subscribe(mqtt(GROUP))));
    for batch in crashed.take() {
        node.append(batch);
    }
    node.append(message("job", QOS_1));
    let staying = node.subscriber(clean("staying"), mqtt(GROUP));
    node.run(Command::Probe(OTHER_NODE));
    node.run(Command::Evict(OTHER_NODE));
    assert!(node.take(staying).is_empty());
    node.wait_ms(REASSIGN_DELAY_MS);
    assert_eq!(node.topics(staying), ["job"]);
}

#[test]
fn member_that_unsubscribes_before_it_leaves_passes_on_its_backlog() {
    let mut node = Node::new();
    let leaving = node.subscriber(permanent("leaving"), mqtt(GROUP));
    node.append(message("job", QOS_1));
    let worker = node.subscriber(permanent("worker"), mqtt(GROUP));
    node.vanish(worker);
    node.run(Command::Session(leaving, Step::Unsubscribe(vec![mqtt(GROUP)])));
    node.vanish(leaving);
    node.wait_ms(60_000);
    let (worker, _) = node.connect(permanent("worker"));
    node.wait_ms(REASSIGN_DELAY_MS);
    assert_eq!(node.topics(worker), ["job"]);
    assert_eq!(node.machine.due_commands(node.now_ms + 60_000, ALWAYS_AVAILABLE, NO_BROKERS), []);
}
