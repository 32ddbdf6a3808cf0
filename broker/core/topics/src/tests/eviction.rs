//! Who loses what at the shared limits.

use super::*;

fn limited(state_bytes: u64, disk_bytes: u64) -> Node {
    let mut node = Node::new();
    node.run(Command::Configure(Limits { state_bytes, ..Limits::default() }));
    node.run(Command::UseDisk(disk_bytes));
    node
}

fn dropped(node: &Node) -> Vec<u64> {
    node.machine.sessions("").map(|session| session.dropped).collect()
}

/// Returns whether the user may retain it.
fn retain(node: &mut Node, user: &str, topic: &str, bytes: u64) -> bool {
    let mut content = sized(retained_message(topic, QOS_1), bytes);
    let mut values = Headers::decode(content.headers.as_ref().unwrap()).unwrap();
    values.0.insert(headers::OWNER.to_owned(), HeaderValue::UInt(NameHash::of(user).0));
    content.headers = Some(values.encode().unwrap());
    let content = from_mqtt_client(content);
    let is_admitted = node.machine.may_retain(&Message::new(content.clone(), 0));
    if is_admitted {
        node.append(content);
        assert!(node.machine.retained_at(topic).is_some());
    }
    is_admitted
}

#[test]
fn heaviest_user_loses_the_oldest_message_of_its_largest_and_oldest_backlog() {
    let mut node = limited(MIB, 15 * MIB);
    let backlogs = [("heavy", "b", 4), ("heavy", "a", 4), ("heavy", "c", 1), ("light", "d", 6)];
    for (user, name, count) in backlogs {
        node.sleeper(of_user(user, permanent(name)), &format!("{name}/+"));
        for number in 0..count {
            node.append(sized(message(&format!("{name}/{number}"), QOS_1), MIB));
        }
    }
    assert_eq!(dropped(&node), [0, 1, 0, 0]);
    assert_eq!(node.resume(of_user("heavy", permanent("b"))), ["b/1", "b/2", "b/3"]);
}

#[test]
fn abandoned_backlogs_give_way_and_every_loss_is_counted() {
    const APPS: u64 = 100;
    const NEWS: u64 = 1_800;
    let mut node = limited(MIB, u64::MAX);
    node.sleeper(permanent("valve"), "set");
    node.append(message("set", QOS_1));
    for number in 0..APPS {
        node.sleeper(permanent(&format!("app-{number}")), "news");
    }
    for _ in 0..NEWS {
        node.append(message("news", QOS_1));
    }
    node.append(message("set", QOS_1));
    assert!(retain(&mut node, "lamp", "status", 6));
    assert_eq!(node.resume(permanent("valve")), ["set", "set"]);
    let totals = node.machine.totals();
    assert!(totals.bytes <= MIB && totals.dropped > 0);
    assert_eq!((totals.sessions, totals.pending + totals.dropped), (APPS + 1, APPS * NEWS));
    node.reload();
}

#[test]
fn stuck_subscriber_displaces_no_small_backlog() {
    let mut node = limited(MIB, 8 * MIB);
    node.sleeper(permanent("valve"), "set");
    node.subscriber(permanent("stuck"), mqtt("pictures"));
    for _ in 0..200 {
        node.append(sized(message("pictures", QOS_1), MIB / 16));
        node.append(message("set", QOS_1));
        node.wait_ms(200);
    }
    assert!(matches!(dropped(&node)[..], [stuck, 0] if stuck > 0));
}

#[test]
fn trim_spares_a_qos_2_delivery_that_has_begun() {
    let mut node = limited(MIB, 4 * MIB);
    let id = node.subscriber(permanent("device"), mqtt("#"));
    node.append(message("begun", QOS_2));
    assert_eq!(node.topics(id), ["begun"]);
    node.vanish(id);
    for _ in 0..9 {
        node.append(sized(message("later", QOS_2), MIB));
    }
    assert_eq!(node.resume(permanent("device")), ["begun", "later", "later", "later"]);
}

#[test]
fn oldest_offline_sessions_are_deleted_when_sessions_fill_the_state() {
    let mut node = limited(MIB, u64::MAX);
    let connected = node.subscriber(permanent("connected"), mqtt("status"));
    for number in 1000..3000 {
        node.sleeper(permanent(&number.to_string()), "news");
    }
    let kept: Vec<u32> =
        node.machine.sessions("").filter_map(|it| it.client_id.parse().ok()).collect();
    assert!((2000..2500).contains(&kept[0]) && kept.iter().copied().eq(kept[0]..3000));
    assert!(retain(&mut node, "lamp", "status", 6));
    assert_eq!(node.topics(connected), ["status"]);
}

#[test]
fn heavy_users_are_refused_new_retained_messages_and_none_is_evicted() {
    for (mut node, bytes) in [(limited(MIB, 4 * MIB), MIB / 64), (limited(MIB, u64::MAX), 1)] {
        node.sleeper(permanent("valve"), "set");
        let mut retained = 0;
        for camera in ["front", "back"] {
            while retain(&mut node, camera, &format!("{camera}/{retained}"), bytes) {
                retained += 1;
            }
        }
        assert!(retain(&mut node, "front", "front/0", bytes), "a replacement adds nothing");
        assert!(retain(&mut node, "lamp", "status", 6));
        for _ in 0..15_000 {
            node.append(message("set", QOS_1));
        }
        node.connect(clean("newcomer"));
        let totals = node.machine.totals();
        assert!(totals.dropped > 0);
        assert_eq!((totals.retained, totals.sessions), (retained + 1, 2));
    }
}

#[test]
fn one_broadcast_does_not_make_a_fleet_the_heaviest_user() {
    let mut node = limited(MIB, 8 * MIB);
    for number in 0..50 {
        node.sleeper(of_user("fleet", permanent(&format!("device-{number}"))), "firmware");
    }
    node.sleeper(of_user("camera", permanent("archive")), "pictures");
    node.append(sized(message("firmware", QOS_1), MIB));
    for _ in 0..10 {
        node.append(sized(message("pictures", QOS_1), MIB));
    }
    assert_eq!((dropped(&node)[0], node.machine.totals().dropped), (4, 4));
    node.append(sized(message("firmware", QOS_1), 9 * MIB));
    assert_eq!(dropped(&node)[0], 4, "a message that cannot fit trims nothing");
}

#[test]
fn connected_client_with_many_subscriptions_displaces_no_sleeper() {
    let mut node = limited(MIB, u64::MAX);
    node.sleeper(permanent("valve"), "set");
    node.append(message("set", QOS_1));
    let (id, _) = node.connect(clean("greedy"));
    let refused = (0..5000).find(|number| {
        node.now_ms += 200;
        node.run(Command::Session(id, subscribe(mqtt(&number.to_string()))))
            == Answer::Each(vec![false])
    });
    assert!(refused.is_some());
    assert_eq!(node.resume(permanent("valve")), ["set"]);
}

#[test]
fn qos_2_backlog_that_was_sent_loses_its_messages_but_not_its_releases() {
    let mut node = limited(MIB, 8 * MIB);
    let id = node.subscriber(permanent("heavy"), mqtt("a"));
    for _ in 0..7 {
        node.append(sized(message("a", QOS_2), MIB));
    }
    node.take(id);
    node.vanish(id);
    node.sleeper(permanent("light"), "b");
    for _ in 0..2 {
        node.append(sized(message("b", QOS_1), MIB));
    }
    assert_eq!(dropped(&node), [2, 0]);
    node.reload();
    let (id, _) = node.connect(permanent("heavy"));
    let packets = node.packets(id);
    assert!(matches!(
        packets[..3],
        [Outgoing::Release(1), Outgoing::Release(2), Outgoing::Publish(_)]
    ));
}

#[test]
fn lagging_subscriber_gets_space_beside_a_stuck_or_abandoned_one() {
    for is_abandoned in [false, true] {
        let mut node = limited(MIB, 64 * MIB);
        let heavy = node.subscriber(permanent("heavy"), mqtt("pictures"));
        if is_abandoned {
            node.vanish(heavy);
        }
        node.subscriber(permanent("lagging"), mqtt("reports"));
        for (topic, count) in [("pictures", 300), ("reports", 7)] {
            for _ in 0..count {
                node.append(sized(message(topic, QOS_1), MIB / 4));
            }
        }
        assert!(matches!(dropped(&node)[..], [heavy, 0] if heavy > 0));
    }
}

#[test]
fn fleet_of_stuck_subscribers_displaces_no_small_backlog() {
    let mut node = limited(MIB / 2, u64::MAX);
    node.sleeper(permanent("valve"), "set");
    for number in 0..300 {
        node.subscriber(permanent(&format!("stuck-{number}")), mqtt("pictures"));
    }
    for _ in 0..150 {
        node.append(sized(message("pictures", QOS_1), MIB / 16));
        node.append(message("set", QOS_1));
        node.wait_ms(200);
    }
    assert!(node.machine.totals().dropped > 0);
    assert_eq!(node.resume(permanent("valve")).len(), 150);
}

#[test]
fn retained_messages_of_many_light_users_leave_space_for_sessions() {
    let mut node = limited(MIB, u64::MAX);
    let mut names = (0..10_000).map(|number| number.to_string());
    assert!(names.any(|name| !retain(&mut node, &name, &name, 1)));
    for number in 0..50 {
        node.sleeper(permanent(&number.to_string()), "set");
    }
    assert_eq!(node.machine.totals().sessions, 50);
}

#[test]
fn upgrade_of_a_full_state_to_the_third_rules_evicts_nothing_more() {
    let totals = [Command::Tick, Command::UseRules3].map(|command| {
        let mut node = Node::with_second_rules();
        node.run(Command::Configure(Limits { state_bytes: MIB, ..Limits::default() }));
        for number in 0..1000 {
            node.sleeper(permanent(&number.to_string()), "news");
        }
        for _ in 0..5 {
            node.append(message("news", QOS_1));
        }
        node.run(command);
        node.sleeper(permanent("newcomer"), "set");
        node.append(message("set", QOS_1));
        node.machine.totals()
    });
    assert!(totals[0].dropped > 0 && totals[0].sessions < 1000);
    assert_eq!(totals[0], totals[1]);
}

#[test]
fn waiting_wills_take_half_of_a_crowded_state() {
    for mut node in [Node::with_second_rules(), Node::with_third_rules(), Node::new()] {
        node.run(Command::Configure(Limits { state_bytes: MIB, ..Limits::default() }));
        for number in 0..100 {
            node.sleeper(permanent(&number.to_string()), "news");
        }
        while node.machine.totals().bytes < MIB / 8 * 7 {
            node.append(message("news", QOS_1));
        }
        let will = Will { content: sized(message("gone", QOS_1), 4096), delay_s: 0 };
        for _ in 0..200 {
            let (id, _) = node.connect(Connect { will: Some(will.clone()), ..clean("device") });
            node.vanish(id);
        }
        assert_eq!(node.machine.wills().count() as u64, MIB / 2 / will.content.bytes());
    }
}

#[test]
fn shared_messages_count_as_dropped_only_with_the_last_member() {
    let mut node = limited(MIB, u64::MAX);
    for name in ["worker-1", "worker-2"] {
        node.sleeper(permanent(name), "$share/all/jobs");
    }
    for _ in 0..4 {
        assert!(retain(&mut node, "shop", "jobs", 6));
    }
    let count = |filter: &str| {
        let wanted = crate::OfflineSessions { filter: filter.to_owned(), since_ms: node.now_ms };
        node.machine.count_offline_messages(&wanted)
    };
    assert_eq!(["worker-1", "worker"].map(count), [0, 4]);
}
