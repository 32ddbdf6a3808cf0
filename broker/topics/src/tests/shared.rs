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
