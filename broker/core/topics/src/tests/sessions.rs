//! Takeovers, wills, expiry, evictions and shared subscriptions.

use bellwether_protocol::ids::BrokerId;

use super::*;

fn with_will(expiry_s: u32, delay_s: u32) -> Connect {
    let will = Some(Will { content: message("will", 1, false), delay_s });
    Connect { will, ..client("device", expiry_s) }
}

#[test]
fn takeover_fences_the_old_connection_and_publishes_its_will_unless_that_is_delayed() {
    for (old, new, resumes, wills) in [
        (with_will(9, 0), client("device", 9), true, 1),
        (with_will(9, 5), client("device", 9), true, 0),
        (with_will(0, 5), client("device", 9), false, 1),
        (with_will(9, 5), Connect { clean_start: true, ..client("device", 9) }, false, 1),
        (with_will(9, 5), Connect { user: "other".to_owned(), ..client("device", 9) }, false, 1),
    ] {
        let mut node = Node::new();
        let (reader, (old, _)) = (node.subscriber(client("", 0), mqtt("will")), node.connect(old));
        assert_eq!(node.connect(new).1, resumes);
        assert_eq!(node.inbox(old).ended(), Some(End::TakenOver));
        assert_eq!(node.run(Command::Session(old, Step::Release(1))), Answer::Fenced);
        node.wait(60_000);
        assert_eq!((node.take(reader).len(), node.machine.wills().count()), (wills, wills));
    }
}

#[test]
fn forwarded_will_leaves_the_state_before_an_earlier_one() {
    let mut node = Node::new();
    for _ in 0..3 {
        let (id, _) = node.connect(with_will(0, 0));
        node.vanish(id);
    }
    let ids: Vec<_> = node.machine.wills().map(|(id, _)| id).collect();
    for _ in 0..2 {
        node.run(Command::WillForwarded(ids[1]));
        assert!(node.machine.wills().map(|(id, _)| id).eq([ids[0], ids[2]]));
    }
}

#[test]
fn join_publishes_only_the_wills_that_were_not_discarded_for_the_failed_node() {
    let mut node = Node::new();
    let (polite, _) = node.connect(with_will(0, 0));
    node.connect(Connect { client_id: "lost".to_owned(), ..with_will(0, 0) });
    for (id, command) in
        [(2, Command::DiscardWillOf(NodeId(1), polite)), (3, Command::Join { broker: 1 })]
    {
        let mut writer = CommandWriter::new(NodeId(id), Epoch(0));
        writer.push(&command);
        node.append(writer.take().remove(0));
    }
    assert_eq!(node.machine.wills().count(), 1);
}

#[test]
fn only_a_pong_to_this_node_answers_its_ping() {
    let (mut node, mut other) = (Node::new(), CommandWriter::new(NodeId(2), Epoch(0)));
    for (command, answers) in [
        (Command::Join { broker: 2 }, false),
        (Command::Pong(NodeId(3), 5), false),
        (Command::Pong(NodeId(1), 4), false),
        (Command::Pong(NodeId(1), 5), true),
    ] {
        other.push(&command);
        node.append(other.take().remove(0));
        assert_eq!(node.machine.has_answered(NodeId(2), 5), answers, "{command:?}");
    }
}

#[test]
fn will_waits_for_its_delay_or_the_end_of_its_session() {
    for request in [with_will(9, 2), with_will(2, 9)] {
        let mut node = Node::new();
        let (id, _) = node.connect(request);
        node.vanish(id);
        node.wait(1_999);
        assert_eq!(node.machine.wills().count(), 0);
        assert_eq!(node.machine.due_commands(node.now_ms + 1, 0, &[]), [Command::Tick]);
        node.wait(1);
        assert_eq!(node.machine.wills().count(), 1);
    }
}

#[test]
fn message_expires_only_before_its_delivery_has_begun() {
    let mut node = Node::new();
    let id = node.subscriber(client("device", 60), mqtt("#"));
    node.append(expiring(message("sent", 2, false), 1_000));
    let sent = node.take(id).remove(0);
    node.append(expiring(message("unsent", 2, true), 1_000));
    node.vanish(id);
    node.wait(1_000);
    assert_eq!((node.machine.totals().pending, node.machine.totals().retained), (1, 0));
    let (id, _) = node.connect(client("device", 60));
    let again: Vec<_> = node.take(id).iter().map(|it| (it.packet_id, it.dup)).collect();
    assert_eq!(again, [(sent.packet_id, true)]);
}

#[test]
fn node_is_evicted_only_if_it_ignores_its_probe() {
    let (mut node, mut other) = (Node::new(), CommandWriter::new(NodeId(2), Epoch(0)));
    other.push(&Command::Join { broker: 2 });
    other.push(&Command::Connect(Box::new(with_will(0, 0))));
    node.append(other.take().remove(0));
    for answers in [true, false] {
        node.wait(3_000);
        assert_eq!(node.machine.due_commands(node.now_ms, 0, &[BrokerId(2)]), []);
        assert_eq!(node.machine.due_commands(node.now_ms, 0, &[]), [Command::Probe(NodeId(2))]);
        node.run(Command::Probe(NodeId(2)));
        node.wait(3_000);
        assert_eq!(node.machine.due_commands(node.now_ms, node.now_ms, &[]), []);
        assert_eq!(node.machine.due_commands(node.now_ms, 0, &[]), [Command::Evict(NodeId(2))]);
        if answers {
            other.push(&Command::Tick);
            node.append(other.take().remove(0));
        }
        node.run(Command::Evict(NodeId(2)));
        assert_eq!(node.machine.wills().count(), usize::from(!answers));
    }
}

#[test]
fn only_the_first_node_after_an_unclean_election_frees_the_packet_ids() {
    let mut node = Node::new();
    let id = node.subscriber(client("device", 60), mqtt("#"));
    for (broker, epoch, topic) in [(2, 0, "old"), (3, 5, "new"), (4, 5, "repeat")] {
        let mut other = CommandWriter::new(NodeId(broker.into()), Epoch(epoch));
        other.push(&Command::Join { broker });
        node.append(other.take().remove(0));
        node.run(Command::Session(id, Step::PublishOnce(1, Box::new(message(topic, 2, false)))));
    }
    assert_eq!(node.topics(id), ["old", "new"]);
}

#[test]
fn leaving_member_passes_on_what_it_will_not_complete_except_begun_qos_2() {
    for (expiry_s, expected) in [(0, &["one", "unsent"][..]), (60, &["unsent"])] {
        let mut node = Node::new();
        let leaving = node.subscriber(client("leaving", expiry_s), mqtt("$share/g/#"));
        node.append(message("one", 1, false));
        node.append(message("two", 2, false));
        assert_eq!(node.take(leaving).len(), 2);
        node.append(message("unsent", 2, false));
        let staying = node.subscriber(client("staying", 0), mqtt("$share/g/#"));
        node.vanish(leaving);
        assert_eq!(node.topics(staying), expected);
    }
}

#[test]
fn revoking_a_will_spares_the_one_that_has_replaced_it() {
    for (user, published) in [("", 0), ("other", 1)] {
        let mut node = Node::new();
        let (old, _) = node.connect(with_will(9, 2));
        let revoked = node.machine.delayed_wills().next().unwrap();
        node.run(Command::Session(old, Step::DiscardWill));
        let (id, _) = node.connect(Connect { user: user.to_owned(), ..with_will(9, 2) });
        node.vanish(id);
        node.run(Command::RevokeWill(Box::new(revoked)));
        node.wait(60_000);
        assert_eq!(node.machine.wills().count(), published);
    }
}

#[test]
fn resent_pubrel_passes_the_messages_that_the_receive_maximum_holds_back() {
    let mut node = Node::new();
    let id = node.subscriber(client("device", 60), mqtt("#"));
    for qos in [1, 1, 2] {
        node.append(message("a", qos, false));
    }
    node.run(Command::Session(id, Step::Received(2)));
    let (id, _) = node.connect(client("device", 60));
    let inbox = node.inbox(id);
    assert!(matches!(inbox.next(1, || 0), Some(Outgoing::Publish(Delivery { packet_id: 1, .. }))));
    assert!(matches!(inbox.next(1, || 0), Some(Outgoing::Release(3))));
    assert!(inbox.next(2, || 0).is_none() && inbox.acknowledge(1));
    assert!(matches!(inbox.next(2, || 0), Some(Outgoing::Publish(Delivery { packet_id: 2, .. }))));
    assert!(inbox.acknowledge(2) && inbox.acknowledge(3) && inbox.next(2, || 0).is_none());
}
