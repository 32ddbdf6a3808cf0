//! Quotas, which bound the sum of all topic logs.

use super::*;

const KIB: u64 = 1024;
const MEMORY_LIMIT: u64 = 512 * KIB;
const MEMORY_BUDGET: u64 = 768 * KIB;
const DISK_LIMIT: u64 = 8 * MIB;
const DISK_BUDGET: u64 = 12 * MIB;
const NOTHING: Ceilings = Ceilings { stored: 0, working: 0 };

fn tenant() -> Node {
    let mut node = Node::new();
    node.run(Command::Configure(Limits { state_bytes: MEMORY_LIMIT, ..Limits::default() }));
    node.run(Command::UseDisk(DISK_LIMIT));
    node
}

fn beside(others: Load) -> Sharing {
    Sharing { others, memory_budget: MEMORY_BUDGET, disk_budget: DISK_BUDGET }
}

fn sum(nodes: &[Node]) -> Load {
    let of = |part: fn(Load) -> u64| nodes.iter().map(|it| part(it.machine.load())).sum::<u64>();
    Load { logs: of(|it| it.logs), memory: of(|it| it.memory), disk: of(|it| it.disk) }
}

/// Acts as the steward of each log, and returns the number of quotas that it has appended.
fn share(nodes: &mut [Node]) -> usize {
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

fn with_memory(memory: Ceilings) -> Command {
    Command::SetQuota(Quota { memory, ..Quota::default() })
}

#[test]
fn logs_that_grow_together_stay_near_the_budget_and_leave_space_for_working_clients() {
    for (count, bytes) in [(200, 1), (40, 64 * KIB)] {
        let mut nodes: Vec<_> = (0..8).map(|_| fleet(10)).collect();
        for _ in 0..count {
            share(&mut nodes);
            nodes.iter_mut().for_each(|node| broadcast(node, 1, bytes));
        }
        let all = sum(&nodes);
        let percent = (100 * all.memory / MEMORY_BUDGET).max(100 * all.disk / DISK_BUDGET);
        // The last round can overshoot by one message in each log.
        assert!((98..=104).contains(&percent), "{all:?}");
        nodes.push(tenant());
        share(&mut nodes);
        assert_eq!(share(&mut nodes), 0, "idle logs append nothing");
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
fn burst_takes_all_free_space_without_a_new_quota() {
    let mut nodes: Vec<_> = (0..8).map(|_| fleet(1)).collect();
    for (at, count) in [(0, 110), (1, 70)] {
        share(&mut nodes);
        broadcast(&mut nodes[at], count, 64 * KIB);
        assert_eq!(nodes[at].machine.totals().dropped, 0, "log {at}");
    }
    broadcast(&mut nodes[1], 40, 64 * KIB);
    let all = sum(&nodes);
    assert!((DISK_BUDGET - 128 * KIB..=DISK_BUDGET).contains(&all.disk), "{all:?}");
}

#[test]
fn idle_log_gets_the_space_that_another_one_frees() {
    let beside_disk = |disk: u64| beside(Load { logs: 1, memory: 0, disk });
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
    let crowd = beside(Load { logs: 9, memory: 99 * MIB, disk: 99 * MIB });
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
fn quota_keeps_its_bytes_and_stays_out_of_exports_and_older_rules() {
    let memory = Ceilings { stored: 1, working: 2 };
    let set = Command::SetQuota(Quota { memory, disk: Ceilings { stored: 3, working: 4 } });
    assert_eq!(command::put(&set, Vec::new()), [26, 1, 2, 3, 4]);
    let mut node = fleet(1);
    node.run(set.clone());
    assert!(node.machine.snapshot().ends_with(&[1, 2, 3, 4]));
    let mut older = Node::with_second_rules();
    assert_eq!(older.run(set), Answer::Invalid);
    assert_eq!(older.machine.due_quota(&beside(Load { logs: 9, ..Load::default() })), None);
    assert_eq!(older.import(&node.export()), Ok(Answer::Changed(1)));
}
