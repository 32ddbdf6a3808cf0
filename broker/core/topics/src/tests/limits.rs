//! Full sessions, a full state, and running out of packet ids.

use super::*;

#[test]
fn full_session_drops_and_counts_unless_a_clean_one_would_miss_qos_1() {
    let mut node = Node::new();
    node.run(Command::Configure(Limits { session_messages: 2, ..Limits::default() }));
    let kept = node.subscriber(client("kept", 60), mqtt("#"));
    let clean = node.subscriber(client("clean", 0), mqtt("#"));
    for (topic, qos) in [("a", 1), ("b", 1), ("c", 0)] {
        node.append(message(topic, qos, false));
    }
    assert_eq!((node.inbox(clean).ended(), node.inbox(clean).overflowed), (None, 1));
    node.append(message("d", 1, false));
    assert_eq!(node.inbox(clean).ended(), Some(End::Overflow));
    assert_eq!(node.topics(kept), ["a", "b"]);
    assert_eq!(node.machine.totals().dropped, 1);
}

#[test]
fn abandoned_session_leaves_space_for_working_clients() {
    let (mut node, state_bytes) = (Node::new(), 4 << 20);
    node.run(Command::Configure(Limits { state_bytes, ..Limits::default() }));
    let abandoned = node.subscriber(client("abandoned", 60), mqtt("#"));
    node.vanish(abandoned);
    for _ in 0..100 {
        node.append(Content { body: vec![0; 64 << 10].into(), ..message("a", 1, false) });
    }
    assert!(node.machine.totals().dropped > 0 && node.machine.space_to_retain() > 0);
    let working = node.subscriber(client("working", 60), mqtt("#"));
    node.append(message("b", 1, true));
    assert_eq!(node.topics(working), ["b"]);
    let connect = Command::Connect(Box::default());
    assert!((0..10_000).any(|_| node.run(connect.clone()) == Answer::Full));
    assert!(node.machine.totals().bytes <= state_bytes);
    assert!(node.connect(client("abandoned", 60)).1);
}

#[test]
fn packet_id_is_reused_only_when_its_acknowledgement_is_committed() {
    let (mut node, content) = (Node::new(), Content { headers: None, ..message("a", 1, false) });
    let id = node.subscriber(client("device", 60), mqtt("#"));
    for _ in 0..=u16::MAX {
        node.append(content.clone());
    }
    assert!(node.take(id).iter().map(|it| it.packet_id).eq(1..=u16::MAX));
    assert!(node.inbox(id).acknowledge(1));
    assert!(node.take(id).is_empty());
    let step = node.inbox(id).steps.remove(0);
    node.run(Command::Session(id, step));
    assert_eq!(node.take(id)[0].packet_id, 1);
    assert!(node.inbox(id).acknowledge(1) && !node.inbox(id).acknowledge(0));
    assert_eq!(node.inbox(id).steps, [Step::Acknowledge(65_535)]);
}

#[test]
fn shedding_frees_the_messages_and_disconnects_only_for_qos_1() {
    for (qos, ended) in [(0, None), (1, Some(End::Overflow))] {
        let mut node = Node::new();
        let id = node.subscriber(client("slow", 0), mqtt("#"));
        node.append(message("a", qos, false));
        assert!(node.machine.unstored_bytes() > 0);
        node.inbox(id).shed();
        assert_eq!((node.inbox(id).ended(), node.inbox(id).overflowed), (ended, 1));
        assert_eq!(node.machine.unstored_bytes(), 0);
    }
}
