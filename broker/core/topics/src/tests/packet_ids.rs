//! Packet ids that stay in use: by a missing acknowledgement, a restore or an expired delivery.

use super::*;

fn released(packets: &[Outgoing]) -> Vec<u16> {
    let release = |packet: &Outgoing| match packet {
        Outgoing::Release(id) => *id,
        Outgoing::Publish(delivery) => panic!("{delivery:?}"),
    };
    packets.iter().map(release).collect()
}

#[test]
fn id_that_is_never_acknowledged_is_skipped_and_resends_keep_their_ids() {
    for request in [clean("device"), persistent("device")] {
        let mut node = Node::new();
        let content = Content { headers: None, ..message("a", QOS_1) };
        let id = node.subscriber(request.clone(), mqtt("#"));
        node.append(content.clone());
        let stuck = node.take(id)[0].packet_id;
        for _ in 1..u16::MAX {
            node.append(content.clone());
        }
        assert_eq!(node.drain(id).len(), usize::from(u16::MAX) - 1);
        node.append(content);
        let mut next = node.take(id);
        assert_eq!(next.is_empty(), request.expiry_s > 0, "a stored id is committed first");
        node.commit(id);
        next.extend(node.take(id));
        assert_ne!(next[0].packet_id, stuck);
        if request.expiry_s > 0 {
            node.reload();
            let (id, _) = node.connect(request);
            assert!(node.take(id).iter().map(|it| it.packet_id).eq([stuck, next[0].packet_id]));
        }
    }
}

#[test]
fn restored_session_releases_each_id_before_its_first_use_and_never_afterwards() {
    let mut before = Node::new();
    before.sleeper(persistent("meter"), "#");
    let mut node = Node::new();
    node.import(&before.export()).unwrap();
    node.append(message("new", QOS_2));
    let (interrupted, _) = node.connect(persistent("meter"));
    let ids = released(&node.packets(interrupted));
    let (id, _) = node.connect(persistent("meter"));
    assert_eq!(released(&node.packets(id)), ids);
    for packet_id in &ids {
        assert!(node.inbox(id).acknowledge(*packet_id));
    }
    assert!(node.packets(id).is_empty());
    node.commit(id);
    assert!(ids.contains(&node.take(id)[0].packet_id));
    node.reload();
    assert_eq!(node.resume(persistent("meter")), ["new"]);
}

#[test]
fn messages_expire_after_a_takeover_and_a_qos_2_id_is_still_released() {
    const QOS_2_ID: u16 = 2;
    let mut node = Node::new();
    node.subscriber(persistent("lock"), mqtt("#"));
    for qos in [QOS_1, QOS_2] {
        node.append(expiring(message("open", qos), 2_000));
    }
    node.append(message("close", QOS_1));
    node.wait_ms(5_000);
    let (id, _) = node.connect(persistent("lock"));
    assert_eq!(node.topics(id), ["close"]);
    assert_eq!(node.inbox(id).expired, 2);
    node.commit(id);
    assert_eq!(released(&node.packets(id)), [QOS_2_ID]);
}

#[test]
fn unreleased_publish_matches_only_its_own_topic_and_body() {
    let mut node = Node::new();
    let sent = message("a", QOS_2);
    let (id, _) = node.connect(persistent("meter"));
    node.run(Command::Session(id, Step::PublishOnce(1, Box::new(sent.clone()))));
    node.reload();
    let answer = node.run(Command::Connect(Box::new(persistent("meter"))));
    let Answer::Connected(resumed) = answer else { panic!("{answer:?}") };
    let later = [expiring(sent.clone(), 1), sized(sent, 4), message("b", QOS_2)];
    assert_eq!(later.map(|it| resumed.received[0].matches(&it)), [true, false, false]);
}

#[test]
fn reported_loss_releases_the_ids_of_a_client_that_is_back_already() {
    assert_eq!(command::put(&Command::ReportLoss, Vec::new()), [27]);
    let mut node = Node::new();
    let id = node.subscriber(persistent("meter"), mqtt("#"));
    node.run(Command::ReportLoss);
    node.append(message("new", QOS_2));
    assert!(released(&node.packets(id)).contains(&1));
}
