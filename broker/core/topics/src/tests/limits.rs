//! Full sessions, a full state, and running out of packet ids.

use super::*;

#[test]
fn full_session_drops_and_counts_unless_a_clean_one_would_miss_qos_1() {
    let mut node = Node::new();
    node.run(Command::Configure(Limits { session_messages: 2, ..Limits::default() }));
    let kept = node.subscriber(persistent("kept"), mqtt("#"));
    let clean = node.subscriber(clean("clean"), mqtt("#"));
    for (topic, qos) in [("a", QOS_1), ("b", QOS_1), ("c", QOS_0)] {
        node.append(message(topic, qos));
    }
    assert_eq!((node.inbox(clean).ended(), node.inbox(clean).overflowed), (None, 1));
    for (topic, ended) in [("d", None), ("e", None), ("f", Some(End::Overflow))] {
        node.append(message(topic, QOS_1));
        node.commit(clean);
        assert_eq!(node.inbox(clean).ended(), ended);
    }
    assert_eq!(node.topics(kept), ["a", "b"]);
    assert_eq!(node.machine.totals().dropped, 3);
}

#[test]
fn abandoned_session_leaves_space_for_working_clients_under_the_old_rules() {
    const BODY_BYTES: usize = 64 * 1024;
    let state_bytes = 4 * 1024 * 1024;
    let mut node = Node::with_old_rules();
    node.run(Command::Configure(Limits { state_bytes, ..Limits::default() }));
    let abandoned = node.subscriber(persistent("abandoned"), mqtt("#"));
    node.vanish(abandoned);
    for _ in 0..100 {
        node.append(Content { body: vec![0; BODY_BYTES].into(), ..message("a", QOS_1) });
    }
    assert!(node.machine.totals().dropped > 0);
    assert!(node.machine.may_retain(&Message::new(retained_message("b", QOS_1), 0)));
    let working = node.subscriber(persistent("working"), mqtt("#"));
    node.append(retained_message("b", QOS_1));
    assert_eq!(node.topics(working), ["b"]);
    let connect = Command::Connect(Box::default());
    assert!((0..10_000).any(|_| node.run(connect.clone()) == Answer::Full));
    assert!(node.machine.totals().bytes <= state_bytes);
    let (_, is_present) = node.connect(persistent("abandoned"));
    assert!(is_present);
}

#[test]
fn packet_id_is_reused_only_when_its_acknowledgement_is_committed() {
    let mut node = Node::new();
    let content = Content { headers: None, ..message("a", QOS_1) };
    let id = node.subscriber(persistent("device"), mqtt("#"));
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
fn lightening_drops_only_qos_0_and_disconnects_nobody() {
    for (qos, waiting) in [(QOS_0, 0), (QOS_1, 1)] {
        let mut node = Node::new();
        let id = node.subscriber(clean("slow"), mqtt("#"));
        node.append(sized(message("a", qos), MIB / 16));
        node.inbox(id).lighten();
        assert_eq!((node.inbox(id).ended(), node.inbox(id).waiting()), (None, waiting));
    }
}

#[test]
fn shedding_frees_the_messages_and_disconnects_only_for_qos_1() {
    for (qos, ended) in [(QOS_0, None), (QOS_1, Some(End::Overflow))] {
        let mut node = Node::new();
        let id = node.subscriber(clean("slow"), mqtt("#"));
        node.append(message("a", qos));
        assert!(node.machine.unstored_bytes() > 0);
        node.inbox(id).shed();
        assert_eq!((node.inbox(id).ended(), node.inbox(id).overflowed), (ended, 1));
        assert_eq!(node.machine.unstored_bytes(), 0);
    }
}
