//! Takeovers, wills, expiry, evictions and shared subscriptions.

use super::*;

/// Longer than every will delay and session expiry of the wills in these tests.
const PAST_ALL_DEADLINES_MS: u64 = 60_000;

/// How long a broker that is not registered may be silent, before its probe and after it.
const SILENCE_MS: u64 = 3_000;

#[derive(Clone, Copy)]
struct Timing {
    expiry_s: u32,
    will_delay_s: u32,
}

fn with_will(timing: Timing) -> Connect {
    let will = Some(Will { content: message("will", QOS_1), delay_s: timing.will_delay_s });
    Connect { will, ..client("device", timing.expiry_s) }
}

fn with_immediate_will() -> Connect {
    with_will(Timing { expiry_s: 0, will_delay_s: 0 })
}

#[test]
fn takeover_fences_the_old_connection_and_publishes_its_will_unless_that_is_delayed() {
    struct Case {
        old: Timing,
        new: Connect,
        resumes: bool,
        wills: usize,
    }
    let undelayed = Timing { expiry_s: 9, will_delay_s: 0 };
    let delayed = Timing { expiry_s: 9, will_delay_s: 5 };
    let delayed_in_clean_session = Timing { expiry_s: 0, will_delay_s: 5 };
    let same_client = || client("device", delayed.expiry_s);
    let clean_start = Connect { clean_start: true, ..same_client() };
    let other_user = Connect { user: "other".to_owned(), ..same_client() };
    for case in [
        Case { old: undelayed, new: same_client(), resumes: true, wills: 1 },
        Case { old: delayed, new: same_client(), resumes: true, wills: 0 },
        Case { old: delayed_in_clean_session, new: same_client(), resumes: false, wills: 1 },
        Case { old: delayed, new: clean_start, resumes: false, wills: 1 },
        Case {
            old: delayed,
            new: Connect { clean_start: true, ..other_user },
            resumes: false,
            wills: 1,
        },
    ] {
        let mut node = Node::new();
        let reader = node.subscriber(anonymous(), mqtt("will"));
        let (old, _) = node.connect(with_will(case.old));
        let (_, is_present) = node.connect(case.new);
        assert_eq!(is_present, case.resumes);
        assert_eq!(node.inbox(old).ended(), Some(End::TakenOver));
        assert_eq!(node.run(Command::Session(old, Step::Release(1))), Answer::Fenced);
        node.wait_ms(PAST_ALL_DEADLINES_MS);
        assert_eq!(node.take(reader).len(), case.wills);
        assert_eq!(node.machine.wills().count(), case.wills);
    }
}

#[test]
fn forwarded_will_leaves_the_state_before_an_earlier_one() {
    let mut node = Node::new();
    for _ in 0..3 {
        let (id, _) = node.connect(with_immediate_will());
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
    let (polite, _) = node.connect(with_immediate_will());
    node.connect(Connect { client_id: "lost".to_owned(), ..with_immediate_will() });
    for (sender, command) in [
        (OTHER_NODE, Command::DiscardWillOf(THIS_NODE, polite)),
        (THIRD_NODE, Command::Join { broker: THIS_BROKER }),
    ] {
        let mut writer = CommandWriter::new(sender, NO_UNCLEAN_ELECTION);
        writer.push(&command);
        node.append(writer.take().remove(0));
    }
    assert_eq!(node.machine.wills().count(), 1);
}

#[test]
fn only_a_pong_to_this_node_answers_its_ping() {
    const EARLIER_PING: u64 = 4;
    const PING: u64 = 5;
    let mut node = Node::new();
    let mut other = CommandWriter::new(OTHER_NODE, NO_UNCLEAN_ELECTION);
    for (command, answers) in [
        (Command::Join { broker: OTHER_BROKER }, false),
        (Command::Pong(THIRD_NODE, PING), false),
        (Command::Pong(THIS_NODE, EARLIER_PING), false),
        (Command::Pong(THIS_NODE, PING), true),
    ] {
        other.push(&command);
        node.append(other.take().remove(0));
        assert_eq!(node.machine.has_answered(OTHER_NODE, PING), answers, "{command:?}");
    }
}

#[test]
fn will_waits_for_its_delay_or_the_end_of_its_session() {
    for timing in [Timing { expiry_s: 9, will_delay_s: 2 }, Timing { expiry_s: 2, will_delay_s: 9 }]
    {
        let mut node = Node::new();
        let (id, _) = node.connect(with_will(timing));
        node.vanish(id);
        node.wait_ms(1_999);
        assert_eq!(node.machine.wills().count(), 0);
        assert_eq!(
            node.machine.due_commands(node.now_ms + 1, ALWAYS_AVAILABLE, NO_BROKERS),
            [Command::Tick]
        );
        node.wait_ms(1);
        assert_eq!(node.machine.wills().count(), 1);
    }
}

#[test]
fn message_expires_only_before_its_delivery_has_begun() {
    const TTL_MS: u64 = 1_000;
    let mut node = Node::new();
    let id = node.subscriber(persistent("device"), mqtt("#"));
    node.append(expiring(message("sent", QOS_2), TTL_MS));
    let sent = node.take(id).remove(0);
    node.append(expiring(retained_message("unsent", QOS_2), TTL_MS));
    node.vanish(id);
    node.wait_ms(TTL_MS);
    assert_eq!(node.machine.totals().pending, 1);
    assert_eq!(node.machine.totals().retained, 0);
    let (id, _) = node.connect(persistent("device"));
    let again: Vec<_> = node.take(id).iter().map(|it| (it.packet_id, it.dup)).collect();
    assert_eq!(again, [(sent.packet_id, true)]);
}

#[test]
fn node_is_evicted_only_if_it_ignores_its_probe() {
    let mut node = Node::new();
    let mut other = CommandWriter::new(OTHER_NODE, NO_UNCLEAN_ELECTION);
    other.push(&Command::Join { broker: OTHER_BROKER });
    other.push(&Command::Connect(Box::new(with_immediate_will())));
    node.append(other.take().remove(0));
    let due = |node: &Node, available_ms: u64, registered: &[BrokerId]| {
        node.machine.due_commands(node.now_ms, available_ms, registered)
    };
    for answers in [true, false] {
        node.wait_ms(SILENCE_MS);
        assert_eq!(due(&node, ALWAYS_AVAILABLE, &[BrokerId(OTHER_BROKER)]), []);
        assert_eq!(due(&node, ALWAYS_AVAILABLE, NO_BROKERS), [Command::Probe(OTHER_NODE)]);
        node.run(Command::Probe(OTHER_NODE));
        node.wait_ms(SILENCE_MS);
        assert_eq!(due(&node, node.now_ms, NO_BROKERS), []);
        assert_eq!(due(&node, ALWAYS_AVAILABLE, NO_BROKERS), [Command::Evict(OTHER_NODE)]);
        if answers {
            other.push(&Command::Tick);
            node.append(other.take().remove(0));
        }
        node.run(Command::Evict(OTHER_NODE));
        assert_eq!(node.machine.wills().count(), usize::from(!answers));
    }
}

#[test]
fn only_the_first_node_after_an_unclean_election_frees_the_packet_ids() {
    let mut node = Node::new();
    let id = node.subscriber(persistent("device"), mqtt("#"));
    const PACKET_ID: u16 = 1;
    const ELECTION: Epoch = Epoch(5);
    let joins = [(NO_UNCLEAN_ELECTION, "old"), (ELECTION, "new"), (ELECTION, "repeat")];
    for (broker, (forced_epoch, topic)) in (OTHER_BROKER..).zip(joins) {
        let mut other = CommandWriter::new(NodeId(broker.into()), forced_epoch);
        other.push(&Command::Join { broker });
        node.append(other.take().remove(0));
        let publish = Step::PublishOnce(PACKET_ID, Box::new(message(topic, QOS_2)));
        node.run(Command::Session(id, publish));
    }
    assert_eq!(node.topics(id), ["old", "new"]);
}

#[test]
fn leaving_member_passes_on_what_it_will_not_complete_except_begun_qos_2() {
    for (expiry_s, expected) in [(0, &["one", "unsent"][..]), (EXPIRY_S, &["unsent"])] {
        let mut node = Node::new();
        let leaving = node.subscriber(client("leaving", expiry_s), mqtt("$share/g/#"));
        node.append(message("one", QOS_1));
        node.append(message("two", QOS_2));
        assert_eq!(node.take(leaving).len(), 2);
        node.append(message("unsent", QOS_2));
        let staying = node.subscriber(clean("staying"), mqtt("$share/g/#"));
        node.vanish(leaving);
        assert_eq!(node.topics(staying), expected);
    }
}

#[test]
fn revoking_a_will_spares_the_one_that_has_replaced_it() {
    let delayed = Timing { expiry_s: 9, will_delay_s: 2 };
    for (user, published) in [("", 0), ("other", 1)] {
        let mut node = Node::new();
        let (old, _) = node.connect(with_will(delayed));
        let revoked = node.machine.delayed_wills().next().unwrap();
        node.run(Command::Session(old, Step::DiscardWill));
        let (id, _) = node.connect(Connect {
            user: user.to_owned(),
            clean_start: true,
            ..with_will(delayed)
        });
        node.vanish(id);
        node.run(Command::RevokeWill(Box::new(revoked)));
        node.wait_ms(PAST_ALL_DEADLINES_MS);
        assert_eq!(node.machine.wills().count(), published);
    }
}

#[test]
fn resent_pubrel_passes_the_messages_that_the_receive_maximum_holds_back() {
    // These are packet ids, each of which is its delivery's sequence number plus one.
    const FIRST: u16 = 1;
    const SECOND: u16 = 2;
    const RECEIVED: u16 = 3;
    let mut node = Node::new();
    let id = node.subscriber(persistent("device"), mqtt("#"));
    for qos in [QOS_1, QOS_1, QOS_2] {
        node.append(message("a", qos));
    }
    node.run(Command::Session(id, Step::Received(u64::from(RECEIVED) - 1)));
    let (id, _) = node.connect(persistent("device"));
    let inbox = node.inbox(id);
    let now_ms = || 0;

    let receive_max = 1;
    let next = inbox.next(receive_max, now_ms);
    assert!(matches!(next, Some(Outgoing::Publish(Delivery { packet_id: FIRST, .. }))));
    assert!(matches!(inbox.next(receive_max, now_ms), Some(Outgoing::Release(RECEIVED))));

    let receive_max = 2;
    assert!(inbox.next(receive_max, now_ms).is_none());
    assert!(inbox.acknowledge(FIRST));
    let next = inbox.next(receive_max, now_ms);
    assert!(matches!(next, Some(Outgoing::Publish(Delivery { packet_id: SECOND, .. }))));
    assert!(inbox.acknowledge(SECOND));
    assert!(inbox.acknowledge(RECEIVED));
    assert!(inbox.next(receive_max, now_ms).is_none());
}

#[test]
fn other_user_resumes_only_the_session_that_was_checked_and_drops_its_will() {
    let mut node = Node::new();
    let old = node.subscriber(with_will(Timing { expiry_s: 9, will_delay_s: 0 }), mqtt("a"));
    node.append(message("a", QOS_1));
    let request = Box::new(of_user("other", persistent("device")));
    let adopt = |node: &Node| node.permitted(*request.clone());
    let outdated = adopt(&node);
    assert_eq!(node.machine.orphans("device", 0).count(), 0);
    node.run(Command::Session(old, Step::Unsubscribe(vec![mqtt("a")])));
    assert_eq!(node.machine.orphans("device", 0).count(), 1);
    assert_eq!(node.run(Command::Connect(request.clone())), Answer::OtherUser);
    assert_eq!(node.run(outdated), Answer::OtherUser);
    assert_eq!(node.inbox(old).ended(), None);

    assert!(matches!(node.run(adopt(&node)), Answer::Connected(_)));
    assert_eq!(node.machine.wills().count(), 0);
    assert_eq!(node.resume(*request), ["a"]);
}

#[test]
fn removal_by_age_spares_a_client_that_has_returned_since() {
    let mut node = Node::new();
    for name in ["gone", "back", "back and gone"] {
        let (id, _) = node.connect(permanent(name));
        node.vanish(id);
    }
    let wanted = OfflineSessions { filter: String::new(), since_ms: node.now_ms };
    assert_eq!(node.machine.count_offline(&wanted), 3);
    node.wait_ms(1);
    node.connect(permanent("back"));
    let (id, _) = node.connect(permanent("back and gone"));
    node.vanish(id);
    assert_eq!(node.run(Command::RemoveOffline(wanted)), Answer::Changed(1));
    assert!(!node.connect(permanent("gone")).1);
}

#[test]
fn snapshot_knows_which_queues_have_a_will() {
    let mut node = Node::new();
    let will = Some(Will { content: message("gone", QOS_1), delay_s: 0 });
    let (id, _) = node.connect(Connect { will, ..clean("a") });
    node.vanish(id);
    let will = node.machine.wills_of("a").next().unwrap();
    let [reached, blocked] = [1, 2].map(bellwether_protocol::topic_log::id);
    node.run(Command::WillReached(will, reached.0.as_u128()));
    let other = Machine::restore(OTHER_NODE, &node.machine.snapshot()).unwrap();
    assert!(other.has_will_reached(will, reached) && !other.has_will_reached(will, blocked));
    node.run(Command::WillForwarded(will));
    assert!(node.machine.has_will_reached(will, blocked));
    assert_eq!(node.machine.wills_of("a").count(), 0);
}

#[test]
fn next_due_time_is_that_of_the_first_due_command() {
    let mut node = Node::new();
    assert_eq!(node.machine.next_due_ms(NO_BROKERS), None);
    node.sleeper(persistent("device"), "a");
    node.append(expiring(retained_message("b", QOS_1), 10_000));
    let mut other = CommandWriter::new(OTHER_NODE, NO_UNCLEAN_ELECTION);
    other.push(&Command::Join { broker: OTHER_BROKER });
    node.append(other.take().remove(0));
    let mut commands = Vec::new();
    for _ in 0..70_000 {
        node.now_ms += 1;
        let is_awake = node.machine.next_due_ms(NO_BROKERS).is_some_and(|at| at <= node.now_ms);
        let due = node.machine.due_commands(node.now_ms, ALWAYS_AVAILABLE, NO_BROKERS);
        let is_probing = commands.last() == Some(&Command::Probe(OTHER_NODE));
        assert_eq!(is_awake, !due.is_empty() || is_probing, "at {}", node.now_ms);
        for command in due {
            node.run(command.clone());
            commands.push(command);
        }
    }
    let evicting = [Command::Probe(OTHER_NODE), Command::Evict(OTHER_NODE)];
    assert_eq!(commands, [evicting, [Command::Tick, Command::Tick]].concat());
}
