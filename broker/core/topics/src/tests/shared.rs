//! The shared messages that wait for a member that does not return.

use super::*;

const GROUP: &str = "$share/g/#";

#[test]
fn new_or_returning_member_gets_what_waits_for_an_absent_one() {
    for returns in [false, true] {
        let mut node = Node::new();
        let absent = node.subscriber(client("absent", u32::MAX), mqtt(GROUP));
        node.vanish(absent);
        if returns {
            let worker = node.subscriber(client("worker", 60), mqtt(GROUP));
            node.vanish(worker);
        }
        node.append(message("job", 1, false));
        node.append(message("job", 2, false));
        let worker = match returns {
            true => node.connect(client("worker", 60)).0,
            false => node.subscriber(client("worker", 0), mqtt(GROUP)),
        };
        node.wait(9_999);
        let own = node.take(worker).len();
        assert_eq!(own, usize::from(returns));
        assert_eq!(node.machine.due_commands(node.now_ms + 1, 0, &[]), [Command::Tick]);
        node.wait(1);
        assert_eq!((own + node.take(worker).len(), node.machine.totals().pending), (2, 2));
    }
}

#[test]
fn leaving_member_keeps_its_messages_until_another_has_space() {
    let mut node = Node::new();
    node.run(Command::Configure(Limits { session_messages: 4, ..Limits::default() }));
    let leaving = node.subscriber(client("leaving", 60), mqtt(GROUP));
    let staying = node.subscriber(client("staying", 60), mqtt(GROUP));
    for number in 0..8 {
        node.append(message(&number.to_string(), 1, false));
    }
    node.vanish(leaving);
    let mut seq = 0;
    for expected in [&["1", "3", "5", "7"][..], &["0", "2"], &["4", "6"]] {
        assert_eq!(node.topics(staying), expected);
        for _ in expected {
            node.run(Command::Session(staying, Step::Acknowledge(seq)));
            seq += 1;
        }
        node.wait(1_000);
    }
    assert_eq!(node.machine.totals().pending, 0);
}

#[test]
fn member_that_stays_away_passes_on_what_was_sent_at_qos_1() {
    for returns in [false, true] {
        let mut node = Node::new();
        let leaving = node.subscriber(client("leaving", u32::MAX), mqtt(GROUP));
        // Its expiry causes an earlier check of the backlog, which must not cancel the later one.
        node.append(expiring(message("two", 2, false), 5_000));
        node.append(message("one", 1, false));
        assert_eq!(node.topics(leaving), ["two", "one"]);
        let staying = node.subscriber(client("staying", 0), mqtt(GROUP));
        node.vanish(leaving);
        node.wait(9_000);
        assert!(node.take(staying).is_empty());
        let returned = returns.then(|| node.connect(client("leaving", u32::MAX)).0);
        node.wait(1_000);
        let (moved, kept): (&[&str], &[&str]) =
            if returns { (&[], &["two", "one"]) } else { (&["one"], &["two"]) };
        assert_eq!(node.topics(staying), moved);
        let returned = returned.unwrap_or_else(|| node.connect(client("leaving", u32::MAX)).0);
        assert_eq!(node.topics(returned), kept);
    }
}

#[test]
fn member_that_dies_with_its_broker_passes_on_its_backlog() {
    let (mut node, mut crashed) = (Node::new(), CommandWriter::new(NodeId(2), Epoch(0)));
    crashed.push(&Command::Join { broker: 2 });
    let lost = crashed.push(&Command::Connect(Box::new(client("lost", u32::MAX))));
    crashed.push(&Command::Session(ConnectionId(lost), subscribe(mqtt(GROUP))));
    for batch in crashed.take() {
        node.append(batch);
    }
    node.append(message("job", 1, false));
    let staying = node.subscriber(client("staying", 0), mqtt(GROUP));
    node.run(Command::Probe(NodeId(2)));
    node.run(Command::Evict(NodeId(2)));
    assert!(node.take(staying).is_empty());
    node.wait(10_000);
    assert_eq!(node.topics(staying), ["job"]);
}

#[test]
fn member_that_unsubscribes_before_it_leaves_passes_on_its_backlog() {
    let mut node = Node::new();
    let leaving = node.subscriber(client("leaving", u32::MAX), mqtt(GROUP));
    node.append(message("job", 1, false));
    let worker = node.subscriber(client("worker", u32::MAX), mqtt(GROUP));
    node.vanish(worker);
    node.run(Command::Session(leaving, Step::Unsubscribe(vec![mqtt(GROUP)])));
    node.vanish(leaving);
    node.wait(60_000);
    let (worker, _) = node.connect(client("worker", u32::MAX));
    node.wait(10_000);
    assert_eq!(node.topics(worker), ["job"]);
    assert_eq!(node.machine.due_commands(node.now_ms + 60_000, 0, &[]), []);
}
