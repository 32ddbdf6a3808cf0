//! What the leader asks under `reject-publish`, admitted messages, and transient ones (G20).

use bellwether_protocol::amqp_properties::Envelope;

use super::*;

const CAP: u64 = 2;

/// The flags of AMQP properties that have only a delivery mode, and then that mode.
const TRANSIENT_PROPERTIES: &[u8] = &[0x10, 0, 1];

fn capped(mut node: Node) -> Node {
    node.run(Command::Configure(Limits { session_messages: CAP, ..Limits::default() }));
    node
}

fn free_messages(node: &Node, content: &Content) -> Vec<u64> {
    node.machine.rooms_for(content).iter().map(|(_, room)| room.messages).collect()
}

/// Appends the copy that a leader stores after its decision.
fn append_decided(node: &mut Node, content: &Content, is_admitted: bool) {
    let (exchange, body) = content.wrap_decided(is_admitted);
    let stored = Content { exchange, body, ..content.clone() };
    let record = Record::new(node.machine.offset(), node.now_ms, stored);
    assert_eq!((&record.content, record.is_admitted), (content, is_admitted));
    node.records.insert(record.offset, record.clone());
    node.machine.apply(record, &mut drop).unwrap();
}

fn transient(topic: &str, copy_bytes_max: u16) -> Content {
    let envelope = Envelope { copy_bytes_max, checksum: 1, properties: TRANSIENT_PROPERTIES };
    Content { headers: Some(envelope.prepend(0, &[])), ..message(topic, QOS_1) }
}

#[test]
fn only_backlogs_that_would_keep_a_message_have_a_say() {
    let mut node = capped(Node::new());
    node.sleeper(persistent("pump"), "pumps/#");
    node.subscriber(clean("screen"), mqtt("#"));
    node.append(message("pumps/7", QOS_1));
    assert_eq!(free_messages(&node, &message("pumps/7", QOS_1)), [CAP - 1]);
    assert!(free_messages(&node, &message("pumps/7", QOS_0)).is_empty());
    assert!(free_messages(&node, &transient("pumps/7", u16::MAX)).is_empty());
    assert!(free_messages(&node, &message("orders", QOS_1)).is_empty());
}

#[test]
fn shared_subscription_has_the_room_of_its_connected_members() {
    let mut node = capped(Node::new());
    node.sleeper(persistent("away"), "$share/workers/jobs");
    assert_eq!(free_messages(&node, &message("jobs", QOS_1)), [CAP]);
    for name in ["first", "second"] {
        node.subscriber(clean(name), mqtt("$share/workers/jobs"));
    }
    assert_eq!(free_messages(&node, &message("jobs", QOS_1)), [2 * CAP]);
}

#[test]
fn admitted_message_overshoots_the_cap_and_a_refused_one_does_not() {
    let mut node = capped(Node::new());
    node.sleeper(persistent("pump"), "#");
    for topic in ["a", "b"] {
        node.append(message(topic, QOS_1));
    }
    append_decided(&mut node, &message("admitted", QOS_1), true);
    append_decided(&mut node, &message("refused", QOS_1), false);
    node.append(message("unrefusable", QOS_1));
    node.reload();
    assert_eq!(node.resume(persistent("pump")), ["a", "b", "admitted"]);
}

#[test]
fn drop_concerns_only_its_session_and_its_time() {
    let mut node = capped(Node::with_third_rules());
    node.sleeper(persistent("full"), "alarms");
    node.sleeper(persistent("other"), "orders");
    let (alarm, order) = (message("alarms", QOS_1), message("orders", QOS_1));
    let before = node.machine.offset();
    for _ in 0..=CAP {
        node.append(alarm.clone());
    }
    let after = node.machine.offset();
    assert!(node.machine.has_recipient_dropped(&alarm, Some(before)));
    assert!(!node.machine.has_recipient_dropped(&alarm, Some(after)));
    assert!(node.machine.has_recipient_dropped(&alarm, None));
    assert!(!node.machine.has_recipient_dropped(&order, None));
}

#[test]
fn from_the_fourth_rules_on_only_an_mqtt_publishers_qos_0_is_not_kept() {
    for (mut node, kept) in [(Node::with_third_rules(), &[][..]), (Node::new(), &["amqp"])] {
        node.sleeper(persistent("pump"), "#");
        node.append(transient("amqp", u16::MAX));
        node.append(transient("mqtt", headers::MQTT_COPY_BYTES_MAX));
        assert_eq!(node.resume(persistent("pump")), kept);
    }
}

#[test]
fn decided_copy_keeps_its_stored_format() {
    let plain = message("a", QOS_1);
    let address = Address { topic: None, extra_keys: vec!["cc".to_owned()] };
    let addressed = Content { address: Some(address.into()), ..plain.clone() };
    for (content, is_admitted, fixture) in [
        (plain, true, &b"\x02\x09amq.topic\x00\x01body"[..]),
        (addressed, false, b"\x02\x09amq.topic\x01\x00\x01\x02cc\x00body"),
    ] {
        let (exchange, body) = content.wrap_decided(is_admitted);
        assert_eq!(body, fixture);
        let record =
            Record::new(0, 0, Content { exchange, body, address: None, ..content.clone() });
        assert_eq!((record.content, record.is_admitted), (content, is_admitted));
    }
}
