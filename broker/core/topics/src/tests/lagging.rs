//! Lagging clean sessions, what is evicted first, and the memory of waiting messages.

use super::*;

/// The limits of an inbox's copies in these tests.
const COPIES_MAX: usize = 4;

/// A node whose inboxes are full long before its backlogs.
fn node() -> Node {
    let mut node = Node::new();
    let unlimited =
        Limits { session_messages: u64::MAX, session_bytes: u64::MAX, state_bytes: MIB };
    node.run(Command::Configure(unlimited));
    node.inbox_limits = Some(Limits { session_messages: COPIES_MAX as u64, ..unlimited });
    node
}

fn numbered(count: u64) -> Vec<String> {
    (0..count).map(|number| format!("a/{number}")).collect()
}

/// Publishes, and lets the subscriber's inbox append its places.
fn burst(node: &mut Node, id: ConnectionId, topics: &[String], bytes: u64) {
    for topic in topics {
        node.now_ms += 1;
        node.append(sized(message(topic, QOS_1), bytes));
        submit(node, id);
    }
}

fn submit(node: &mut Node, id: ConnectionId) {
    for step in std::mem::take(&mut node.inboxes.get_mut(&id).unwrap().steps) {
        node.run(Command::Session(id, step));
    }
}

/// An AMQP message with `delivery-mode` 1.
fn transient(topic: &str) -> Content {
    const DELIVERY_MODE_1: &[u8] = &[0x10, 0, 1];
    let envelope = Envelope { copy_bytes_max: u16::MAX, checksum: 1, properties: DELIVERY_MODE_1 };
    Content { headers: Some(envelope.prepend(0, &[])), ..message(topic, QOS_1) }
}

#[test]
fn lagging_clean_session_reads_on_from_the_log_and_then_costs_the_log_nothing() {
    let mut node = node();
    let id = node.subscriber(clean("backend"), mqtt("a/#"));
    let topics = numbered(600);
    burst(&mut node, id, &topics, MIB / 16);
    assert!(node.machine.unstored_bytes() < MIB, "only the first messages are copies");
    assert_eq!(node.machine.totals().pending, 600 - COPIES_MAX as u64);
    node.reload();
    assert_eq!(node.drain(id), topics);
    assert_eq!(node.machine.totals().expendable_bytes, 0);
    node.append(message("a/live", QOS_1));
    assert_eq!(node.topics(id), ["a/live"]);
    assert_eq!(node.inbox(id).steps, []);
}

#[test]
fn stomp_subscriber_keeps_the_places_of_messages_at_qos_0() {
    let mut node = node();
    let (id, _) = node.connect(anonymous());
    node.inboxes.insert(id, Inbox::new(false));
    node.run(Command::Session(id, subscribe(mqtt("a/#"))));
    for topic in numbered(20) {
        node.append(message(&topic, QOS_0));
    }
    submit(&mut node, id);
    node.reload();
    assert_eq!(node.drain(id), numbered(20));
    assert_eq!(node.machine.totals().pending, 0);
}

#[test]
fn late_places_bring_back_their_part_of_the_log_and_are_compacted() {
    let mut node = node();
    let id = node.subscriber(clean("backend"), mqtt("a/#"));
    let first = node.machine.offset();
    for topic in numbered(6) {
        node.append(message(&topic, QOS_1));
    }
    let untrimmed = node.records.clone();
    for _ in 0..40 {
        node.now_ms += 1;
        node.append(sized(message("unread", QOS_1), MIB));
    }
    assert!(node.machine.needed_from() > first);
    node.records.extend(untrimmed);
    submit(&mut node, id);
    assert!(node.machine.needed_from() <= first);
    for _ in 0..30 {
        node.now_ms += 1;
        node.append(sized(message("unread", QOS_1), MIB));
    }
    let end = node.machine.compaction_end(u64::MAX).unwrap();
    for kept in node.machine.messages_below(end) {
        node.run(Command::Move(kept.id, Box::new(node.read(&kept).unwrap())));
    }
    assert!(node.records.len() < 8);
    assert_eq!(node.drain(id), numbered(6));
}

#[test]
fn clean_session_that_acknowledges_nothing_for_ten_minutes_ends() {
    let mut node = node();
    let id = node.subscriber(clean("backend"), mqtt("a/#"));
    burst(&mut node, id, &numbered(10), 1);
    assert_eq!(Vec::from_iter(node.machine.lagging_connections()), [id]);
    let inbox = node.inbox(id);
    inbox.end_if_stalled(0);
    assert!(inbox.next(1, || 0).is_some() && inbox.acknowledge(1));
    for now_ms in [STALLED_MS_MAX, 2 * STALLED_MS_MAX - 1] {
        inbox.end_if_stalled(now_ms);
        assert_eq!(inbox.ended(), None);
    }
    inbox.end_if_stalled(2 * STALLED_MS_MAX);
    assert_eq!((inbox.ended(), inbox.overflowed), (Some(End::Overflow), 9));
}

#[test]
fn clean_session_ends_at_the_limit_of_a_persistent_one() {
    let mut node = node();
    node.run(Command::Configure(Limits { session_messages: 10, ..node.machine.limits() }));
    let id = node.subscriber(clean("backend"), mqtt("a/#"));
    burst(&mut node, id, &numbered(10 + COPIES_MAX as u64), 1);
    assert_eq!(node.inbox(id).ended(), None);
    burst(&mut node, id, &numbered(1), 1);
    assert_eq!((node.inbox(id).ended(), node.inbox(id).overflowed), (Some(End::Overflow), 15));
    assert_eq!(node.machine.totals().pending, 0);
}

#[test]
fn largest_clean_backlog_gives_way_to_a_persistent_one() {
    let mut node = node();
    node.run(Command::UseDisk(16 * MIB));
    node.sleeper(permanent("archive"), "stored");
    let large = node.subscriber(clean("large"), mqtt("a/#"));
    let small = node.subscriber(clean("small"), mqtt("b"));
    burst(&mut node, large, &numbered(14), MIB);
    burst(&mut node, small, &vec!["b".to_owned(); 10], 1);
    assert_eq!(node.machine.totals().disk_bytes, 0, "`max-bytes` refuses nobody for them");
    for _ in 0..12 {
        node.append(sized(message("stored", QOS_1), MIB));
    }
    assert_eq!(node.inbox(large).ended(), Some(End::Overflow));
    assert_eq!(node.drain(small).len(), 10);
    assert_eq!(node.resume(permanent("archive")).len(), 12);
}

#[test]
fn transient_messages_give_way_to_others_and_are_counted() {
    let mut node = node();
    node.run(Command::Configure(Limits { session_messages: 3, ..node.machine.limits() }));
    node.sleeper(permanent("device"), "#");
    for content in [transient("a"), transient("b"), message("c", QOS_1), message("d", QOS_1)] {
        node.append(content);
    }
    node.reload();
    assert_eq!(node.machine.totals().dropped, 1);
    let mut restored = self::node();
    assert_eq!(restored.import(&node.export()), Ok(Answer::Changed(1)));
    assert_eq!(node.resume(permanent("device")), ["b", "c", "d"]);
    restored.run(Command::SetAllowance(Allowance { memory: u64::MAX, disk: 0 }));
    assert_eq!(restored.machine.totals().dropped, 1);
    assert_eq!(restored.resume(permanent("device")), ["c", "d"]);
}

#[test]
fn connected_session_gets_transient_messages_without_room_and_its_packet_ids_stay_usable() {
    let mut node = node();
    let id = node.subscriber(permanent("device"), mqtt("#"));
    node.append(transient("in-flight"));
    let sent = node.take(id).remove(0);
    node.run(Command::SetAllowance(Allowance { memory: 0, disk: 0 }));
    assert_eq!(node.machine.totals().pending, 0);
    node.inbox(id).acknowledge(sent.packet_id);
    node.commit(id);
    node.append(transient("direct"));
    assert!(matches!(node.take(id)[..], [Delivery { qos: 0, .. }]));
    node.run(Command::Configure(Limits::default()));
    for _ in 0..u16::MAX {
        node.append(Content { headers: None, ..message("a", QOS_1) });
    }
    assert_eq!(node.take(id).last().map(|it| it.packet_id), Some(sent.packet_id));
}

#[test]
fn expendable_entries_take_an_even_part_of_what_all_virtual_hosts_leave() {
    let mut node = node();
    node.sleeper(permanent("device"), "#");
    let firm = node.machine.load(None);
    let others = Load { logs: 3, memory: MIB, ..Load::default() };
    let sharing = Sharing { others, others_in_use: 3, memory_budget: MIB * 9 / 8, disk_budget: 0 };
    let allowance = node.machine.due_allowance(&sharing, u64::MAX).unwrap();
    assert!((MIB / 40..MIB / 32).contains(&allowance.memory));
    node.run(Command::SetAllowance(allowance));
    for _ in 0..3_000 {
        node.append(transient("a"));
    }
    let totals = node.machine.totals();
    assert!(totals.expendable_bytes <= allowance.memory && totals.pending > 1_000);
    assert_eq!(totals.pending + totals.dropped, 3_000);
    assert_eq!(node.machine.load(None), firm, "the other virtual hosts keep their ceilings");
    assert_eq!(node.machine.due_allowance(&sharing, u64::MAX), None);
    assert_eq!(node.machine.due_allowance(&sharing, 0).map(|it| it.disk), Some(0));
}

#[test]
fn waiting_message_takes_at_most_24_bytes_of_memory_and_of_a_snapshot() {
    const EACH_OF_MANY: u64 = 300;
    for (sessions, messages) in [(1, 10_000), (300, 300 * EACH_OF_MANY)] {
        let mut node = node();
        node.run(Command::Configure(Limits::default()));
        for number in 0..sessions {
            node.sleeper(permanent(&number.to_string()), &number.to_string());
        }
        let before = (node.machine.totals().bytes, node.machine.snapshot().len() as u64);
        for number in 0..messages {
            let body = format!("{number:0width$}", width = 50 + number as usize % 100).into();
            let topic = (number % sessions).to_string();
            node.append(Content { body, headers: None, ..message(&topic, QOS_1) });
        }
        assert_eq!(node.machine.totals().bytes - before.0, 24 * messages);
        assert!(node.machine.snapshot().len() as u64 - before.1 <= 24 * messages);
        let allocated = node.machine.allocated_backlog_bytes();
        println!("{sessions} sessions: {} bytes each", allocated as f64 / messages as f64);
        assert!(allocated <= 24 * messages);
    }
}

#[test]
fn switch_to_the_fourth_rules_keeps_backlogs_and_frees_their_memory() {
    let mut node = Node::with_third_rules();
    node.sleeper(permanent("device"), "a/#");
    for topic in numbered(1_000) {
        node.append(message(&topic, QOS_1));
    }
    let before = node.machine.totals().bytes;
    node.run(Command::UseRules4);
    assert!(node.machine.totals().bytes < before / 5);
    node.reload();
    assert_eq!(node.resume(permanent("device")), numbered(1_000));
}
