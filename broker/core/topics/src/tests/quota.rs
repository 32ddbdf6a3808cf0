//! Quotas, which bound the sum of all topic logs.

use super::*;

const KIB: u64 = 1024;
const MEMORY_LIMIT: u64 = 512 * KIB;
const MEMORY_BUDGET: u64 = 768 * KIB;
const DISK_LIMIT: u64 = 8 * MIB;
const DISK_BUDGET: u64 = 12 * MIB;
const NOTHING: Ceilings = Ceilings { stored: 0, working: 0, share: 0 };

fn tenant() -> Node {
    let mut node = Node::new();
    node.run(Command::Configure(Limits { state_bytes: MEMORY_LIMIT, ..Limits::default() }));
    node.run(Command::UseDisk(DISK_LIMIT));
    node
}

fn beside(others: Load) -> Sharing {
    let others_in_use = others.logs;
    Sharing { others, others_in_use, memory_budget: MEMORY_BUDGET, disk_budget: DISK_BUDGET }
}

fn sum(nodes: &[Node]) -> Load {
    let of =
        |part: fn(Load) -> u64| nodes.iter().map(|it| part(it.machine.load(None))).sum::<u64>();
    Load {
        logs: of(|it| it.logs),
        memory: of(|it| it.memory),
        disk: of(|it| it.disk),
        spare_memory: of(|it| it.spare_memory),
        spare_disk: of(|it| it.spare_disk),
    }
}

/// Acts as the stewards until all are idle.
fn share(nodes: &mut [Node]) {
    assert!((0..8).any(|_| share_once(nodes) == 0), "idle logs keep appending quotas");
}

/// Acts as the steward of each log, and returns the number of quotas that it has appended.
fn share_once(nodes: &mut [Node]) -> usize {
    let mut appended = 0;
    for _ in 0..nodes.len() {
        if let Some(quota) = nodes[0].machine.due_quota(&beside(sum(&nodes[1..]))) {
            assert_eq!(nodes[0].run(Command::SetQuota(quota)), Answer::Done);
            appended += 1;
        }
        nodes.rotate_left(1);
    }
    appended
}

fn fleet(devices: usize) -> Node {
    let mut node = tenant();
    for number in 0..devices {
        node.sleeper(permanent(&format!("device-{number}")), "news");
    }
    node
}

fn broadcast(node: &mut Node, count: usize, bytes: u64) {
    let content = sized(message("news", QOS_1), bytes);
    for _ in 0..count {
        node.append(content.clone());
    }
}

fn quota_record(offset: u64, time_ms: u64, quota: Quota) -> Record {
    let mut writer = CommandWriter::new(THIS_NODE, NO_UNCLEAN_ELECTION);
    writer.push(&Command::SetQuota(quota));
    Record { offset, time_ms, content: writer.take().remove(0), is_admitted: false }
}

/// Applies `count` records in each of the first `busy` logs, in turns. The records are all in the
/// logs from the start, so every new quota follows them, and the other stewards do nothing.
fn burst(nodes: &mut [Node], busy: usize, count: u64, bytes: u64) {
    let content = sized(message("news", QOS_1), bytes);
    let mut quotas = vec![Vec::new(); busy];
    for left in (1..=count).rev() {
        for (at, quotas) in quotas.iter_mut().enumerate() {
            nodes.swap(0, at);
            let sharing = beside(sum(&nodes[1..]));
            let node = &mut nodes[0];
            let offset = node.machine.offset();
            let record = Record {
                offset,
                time_ms: node.now_ms,
                content: content.clone(),
                is_admitted: false,
            };
            if let Some(shortage) = node.machine.shortage(&record).unwrap() {
                let quota = node.machine.quota_for(shortage, &sharing).unwrap();
                let ahead = quota_record(offset + left + quotas.len() as u64, node.now_ms, quota);
                assert_eq!(node.machine.take_quota_early(&ahead), Ok(true));
                assert!(!node.machine.still_has(shortage));
                quotas.push(ahead.content);
            }
            node.append(record.content);
            nodes.swap(0, at);
        }
    }
    for (node, quotas) in nodes.iter_mut().zip(quotas) {
        for quota in quotas {
            node.append(quota);
        }
    }
}

fn with_memory(memory: Ceilings) -> Command {
    Command::SetQuota(Quota { memory, ..Quota::default() })
}

#[test]
fn simultaneous_bursts_stay_within_the_budget_and_leave_space_for_working_clients() {
    for (count, bytes) in [(600, 1), (40, 64 * KIB)] {
        let mut nodes: Vec<_> = (0..8).map(|_| fleet(10)).collect();
        for _ in 0..3 {
            share(&mut nodes);
            burst(&mut nodes, 8, count, bytes);
        }
        let all = sum(&nodes);
        let percent = (100 * all.memory / MEMORY_BUDGET).max(100 * all.disk / DISK_BUDGET);
        assert!((90..=100).contains(&percent), "{all:?}");
        nodes.push(tenant());
        share(&mut nodes);
        for node in &mut nodes {
            let id = node.subscriber(permanent("online"), mqtt("news"));
            broadcast(node, 1, 1);
            assert_eq!(node.drain(id), ["news"]);
        }
    }
}

#[test]
fn quota_follows_a_growing_log_and_returns_when_another_one_shrinks() {
    let mut nodes: Vec<_> = (0..8).map(|_| fleet(1)).collect();
    let grow = |nodes: &mut [Node], at: usize, count: usize| {
        for _ in 0..count {
            share(nodes);
            broadcast(&mut nodes[at], 1, 64 * KIB);
        }
        nodes[at].machine.totals().dropped
    };
    assert_eq!(grow(&mut nodes, 0, 110), 0);
    let dropped = grow(&mut nodes, 1, 110);
    assert!(dropped > 0);
    assert_eq!(nodes[0].resume(permanent("device-0")).len(), 110);
    assert_eq!(grow(&mut nodes, 1, 20), dropped);
}

#[test]
fn bursts_that_fit_the_budget_lose_nothing_although_they_exceed_their_shares() {
    for (busy, count) in [(1, 110), (2, 80), (8, 20)] {
        let mut nodes: Vec<_> = (0..8).map(|_| fleet(1)).collect();
        share(&mut nodes);
        assert!(nodes[0].machine.quota().disk.share < MIB);
        burst(&mut nodes, busy, count, 64 * KIB);
        for node in &mut nodes[..busy] {
            assert_eq!(node.resume(permanent("device-0")).len() as u64, count, "{busy} logs");
        }
    }
}

#[test]
fn quota_that_was_taken_early_counts_once_even_after_a_snapshot() {
    let with_share =
        |share| Quota { memory: Ceilings { share, ..Ceilings::default() }, ..Quota::default() };
    let mut node = fleet(1);
    let offset = node.machine.offset();
    let records = [0, 1, 2].map(|at| quota_record(offset + at, node.now_ms, with_share(at)));
    for is_new in [true, false] {
        for record in &records[..2] {
            assert_eq!(node.machine.take_quota_early(record), Ok(is_new));
        }
        node.reload();
    }
    for (record, share) in records.into_iter().zip([1, 1, 2]) {
        node.append(record.content);
        assert_eq!(node.machine.quota(), with_share(share));
    }
}

#[test]
fn batch_of_qos_2_messages_waits_for_a_share_that_takes_all_of_them() {
    let mut node = fleet(10);
    let share = node.machine.totals().bytes + 2 * KIB;
    node.run(with_memory(Ceilings { share, ..Ceilings::default() }));
    for (topic, count, waits) in [("news", 2, false), ("news", 3, true), ("other", 9, false)] {
        for packet_id in 1..=count {
            let publish = Step::PublishOnce(packet_id, Box::new(message(topic, QOS_2)));
            node.writer.push(&Command::Session(ConnectionId(0), publish));
        }
        let content = node.writer.take().remove(0);
        let record = Record {
            offset: node.machine.offset(),
            time_ms: node.now_ms,
            content,
            is_admitted: false,
        };
        assert_eq!(node.machine.shortage(&record).unwrap().is_some(), waits, "{count} {topic}");
    }
}

#[test]
fn idle_log_gets_the_space_that_another_one_frees() {
    let beside_disk = |disk: u64| beside(Load { logs: 1, disk, ..Load::default() });
    let mut node = tenant();
    node.run(Command::SetQuota(node.machine.due_quota(&beside_disk(6 * MIB)).unwrap()));
    assert_eq!(node.machine.due_quota(&beside_disk(6 * MIB - KIB)), None);
    let raised = node.machine.due_quota(&beside_disk(5 * MIB)).unwrap();
    assert_eq!(raised.disk.stored, 7 * MIB);
}

#[test]
fn single_log_needs_no_quota() {
    let mut node = fleet(3);
    node.run(Command::UseDisk(2 * DISK_BUDGET + 1));
    broadcast(&mut node, 3, 1);
    let alone = beside(Load::default());
    assert_eq!(node.machine.due_quota(&alone), None);
    assert_eq!(node.machine.shared_totals(&alone), node.machine.totals());
}

#[test]
fn small_log_works_whatever_the_others_hold() {
    let crowd = beside(Load { logs: 9, memory: 99 * MIB, disk: 99 * MIB, ..Load::default() });
    let mut node = tenant();
    node.run(Command::SetQuota(node.machine.due_quota(&crowd).unwrap()));
    node.sleeper(permanent("device"), "news");
    broadcast(&mut node, 1, 1);
    assert_eq!(node.resume(permanent("device")), ["news"]);
    assert_eq!(node.machine.shared_totals(&crowd).bytes_max, 4 * KIB);
    assert!(!node.machine.budget_takes_import(&fleet(20).machine, &crowd));
    assert!(node.machine.budget_takes_import(&fleet(20).machine, &beside(Load::default())));
}

#[test]
fn exhausted_quota_refuses_growth_and_deletes_nothing() {
    let mut node = fleet(1);
    broadcast(&mut node, 2, 1);
    node.append(retained_message("old", QOS_1));
    let before = node.machine.totals();
    node.run(Command::SetQuota(Quota { memory: NOTHING, disk: NOTHING }));
    node.reload();
    assert_eq!(node.run(Command::Connect(Box::new(clean("new")))), Answer::Full);
    broadcast(&mut node, 1, 1);
    for (topic, is_allowed) in [("new", false), ("old", true)] {
        let content = retained_message(topic, QOS_1);
        assert_eq!(node.machine.may_retain(&Message::new(content.clone(), 0)), is_allowed);
        node.append(content);
    }
    assert_eq!(node.machine.totals(), Totals { dropped: 2, ..before });
    assert_eq!(node.resume(permanent("device-0")), ["news", "news"]);
}

#[test]
fn retained_message_grows_on_disk_although_memory_is_exhausted() {
    let mut node = tenant();
    node.append(retained_message("picture", QOS_1));
    node.run(with_memory(NOTHING));
    node.append(sized(retained_message("picture", QOS_1), MIB));
    assert!(node.machine.retained_at("picture").unwrap().bytes() > MIB);
}

#[test]
fn shared_message_and_will_outlast_their_session_under_an_exhausted_quota() {
    let mut node = tenant();
    let will = Some(Will { content: message("gone", QOS_1), delay_s: 0 });
    let first = node.subscriber(Connect { will, ..clean("first") }, mqtt("$share/g/news"));
    broadcast(&mut node, 2, 1);
    let second = node.subscriber(clean("second"), mqtt("$share/g/news"));
    node.run(with_memory(NOTHING));
    node.vanish(first);
    assert_eq!(node.drain(second), ["news", "news"]);
    assert_eq!(node.machine.wills().count(), 1);
}

#[test]
fn quota_keeps_its_bytes_and_stays_out_of_older_rules() {
    let memory = Ceilings { stored: 1, working: 2, share: 3 };
    let set =
        Command::SetQuota(Quota { memory, disk: Ceilings { stored: 4, working: 5, share: 6 } });
    assert_eq!(command::put(&set, Vec::new()), [26, 1, 2, 3, 4, 5, 6]);
    let mut node = fleet(1);
    node.run(set.clone());
    assert!(node.machine.snapshot().ends_with(&[1, 2, 3, 4, 5, 6, 0, 0]));
    let mut older = Node::with_second_rules();
    assert_eq!(older.run(set), Answer::Invalid);
    assert_eq!(older.machine.due_quota(&beside(Load { logs: 9, ..Load::default() })), None);
}

#[test]
fn oldest_abandoned_sessions_give_way_only_when_all_logs_need_their_space() {
    const WEEK_MS: u64 = OfflineSessions::ABANDONED_AFTER_MS;
    let giants = beside(Load { logs: 9, memory: 99 * MIB, ..Load::default() });
    let crowd = Sharing { others_in_use: 9_999, ..giants };
    let mut node = tenant();
    for device in 0..20 {
        node.sleeper(permanent(&format!("scrapped-{device}")), "news");
    }
    broadcast(&mut node, 1, 1);
    // Each command takes a millisecond.
    node.wait_ms(WEEK_MS - 1_000);
    node.sleeper(permanent("sleeping"), "news");
    assert_eq!(node.machine.abandoned_sessions(node.now_ms, &crowd), None);

    node.wait_ms(2 * WEEK_MS);
    assert_eq!(node.machine.abandoned_sessions(node.now_ms, &beside(Load::default())), None);
    assert_eq!(node.machine.abandoned_sessions(node.now_ms, &giants), None, "below its share");
    let oldest = node.machine.abandoned_sessions(node.now_ms, &crowd).unwrap();
    assert_eq!(node.machine.count_offline_messages(&oldest), 20);
    assert_eq!(node.run(Command::RemoveOffline(oldest)), Answer::Changed(20));
    assert_eq!(node.machine.abandoned_sessions(node.now_ms, &crowd), None);

    node.run(Command::SetQuota(node.machine.due_quota(&crowd).unwrap()));
    broadcast(&mut node, 1, 1);
    assert_eq!(node.resume(permanent("sleeping")), ["news"]);
}
