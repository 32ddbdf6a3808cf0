//! The stored formats, and imports. Release 0.1.3 writes the fixtures of version 1, 0.1.4 those of
//! version 2, 0.1.5 that of version 3, and 0.1.9 those of version 4. They never change.

use super::*;

const COMMANDS: &[u8] = include_bytes!("commands-1.bin");
const SNAPSHOT: &[u8] = include_bytes!("snapshot-1.bin");
const ADDED_COMMANDS: &[u8] = include_bytes!("commands-2.bin");
const EXPORT: &[u8] = include_bytes!("export-2.bin");
const THIRD_SNAPSHOT: &[u8] = include_bytes!("snapshot-3.bin");
const FOURTH_COMMANDS: &[u8] = include_bytes!("commands-4.bin");
const FOURTH_EXPORT: &[u8] = include_bytes!("export-4.bin");

/// Values that the fixtures hold.
const FORCED_EPOCH: Epoch = Epoch(4);
const UNRELEASED_PACKET_ID: u16 = 5;
const RETAINED_TTL_MS: u64 = 30_000;

/// A batch with every command. It leaves something in every part of the state.
fn every_command() -> Content {
    let will = Some(Will { content: message("will", QOS_1), delay_s: 3 });
    let connect = |request| Command::Connect(Box::new(Connect { will: will.clone(), ..request }));
    let step = |step| Command::Session(ConnectionId(1), step);
    let part = Part::split("part".into(), 2).next().unwrap();
    let retained = expiring(retained_message("a", QOS_2), RETAINED_TTL_MS);
    let last = Step::Disconnect { with_will: true, expiry_s: Some(0), sent_below: 4 };
    let mut writer = CommandWriter::new(NodeId(2), FORCED_EPOCH);
    for command in [
        Command::Join { broker: 2 },
        connect(Connect { user: "ann".to_owned(), ..persistent("device") }),
        connect(clean("gone")),
        Command::Session(ConnectionId(2), last),
        step(subscribe(mqtt("$share/g/a"))),
        step(subscribe(Filter::Pattern("*".to_owned()))),
        step(Step::Unsubscribe(vec![Filter::Queue("q".to_owned())])),
        step(Step::PublishOnce(UNRELEASED_PACKET_ID, Box::new(retained))),
        step(Step::Received(1)),
        step(Step::Acknowledge(9)),
        step(Step::Release(6)),
        Command::Tick,
        Command::Probe(NodeId(1)),
        Command::Evict(NodeId(3)),
        Command::Configure(Limits { session_messages: 10, ..Limits::default() }),
        Command::WillForwarded(0),
        Command::RemoveSession("none".to_owned()),
        Command::RemoveRetained("none".to_owned()),
        Command::Snapshot { at: 1, part: part.clone() },
        Command::Import(part),
        Command::RevokeWill(Box::new(DelayedWill {
            client_id: "none".to_owned(),
            user: "ann".to_owned(),
            routing_key: "will".to_owned(),
        })),
        Command::Session(ConnectionId(2), Step::DiscardWill),
        Command::DiscardWillOf(NodeId(3), ConnectionId(1)),
        Command::Ping(NodeId(3)),
        Command::Pong(NodeId(1), 4),
    ] {
        writer.push(&command);
    }
    writer.take().remove(0)
}

/// A batch with the commands of [`Rules::V2`], to follow [`every_command`].
fn added_commands() -> Content {
    let step = |step| Command::Session(ConnectionId(2), step);
    let content = || Box::new(retained_message("b", QOS_1));
    let mut writer = CommandWriter::new(THIRD_NODE, FORCED_EPOCH);
    for command in [
        Command::Join { broker: 3 },
        Command::UseDisk(MIB),
        Command::Adopt(Box::new(persistent("new")), NameHash::of("a")),
        step(Step::PublishOnce(1, content())),
        step(subscribe(mqtt("b"))),
        step(Step::Renumber(0, 9)),
        step(Step::ClearIds(0)),
        Command::Move(MessageId(99), content()),
        Command::Lose(MessageId(99), Place::new(1, 2)),
        Command::Pin(1),
        Command::Unstage,
        Command::Stage(MessageId(7), content()),
        Command::WillReached(4, 5),
        Command::RemoveOffline(OfflineSessions { filter: "none".to_owned(), since_ms: 6 }),
    ] {
        writer.push(&command);
    }
    writer.take().remove(0)
}

#[test]
fn added_commands_and_exports_keep_their_bytes() {
    let mut node = Node::with_old_rules();
    node.append(every_command());
    node.append(added_commands());
    node.reload();
    assert_eq!([&added_commands().body[..], &node.export()], [ADDED_COMMANDS, EXPORT]);
    assert_eq!(Node::with_old_rules().import(EXPORT), Ok(Answer::Invalid));
    let mut restored = Node::new();
    assert_eq!(restored.import(EXPORT), Ok(Answer::Changed(4)));
    assert_eq!(restored.resume(persistent("new")), ["b"]);
    assert_eq!(restored.import(&EXPORT[..EXPORT.len() - 1]), Err(LogError::Malformed));
}

#[test]
fn third_rules_keep_their_bytes() {
    let mut node = Node::with_old_rules();
    assert_eq!(node.run(Command::UseRules3), Answer::Invalid, "it must follow `UseDisk`");
    node.append(every_command());
    node.append(added_commands());
    node.run(Command::UseRules3);
    node.run(Command::UseDisk(2 * MIB));
    assert_eq!(command::put(&Command::UseRules3, Vec::new()), [25]);
    assert_eq!(node.machine.snapshot(), THIRD_SNAPSHOT);
    node.reload();
    assert_eq!(node.machine.rules(), Rules::V3);
    assert_eq!(Node::new().import(&node.export()), Ok(Answer::Changed(4)));
}

#[test]
fn fourth_rules_keep_their_bytes() {
    let mut node = Node::with_old_rules();
    node.append(every_command());
    node.append(added_commands());
    assert_eq!(node.run(Command::UseRules4), Answer::Invalid, "it must follow `UseRules3`");
    node.run(Command::UseRules3);
    let lagging = node.subscriber(anonymous(), mqtt("b"));
    node.inbox_limits = Some(Limits { session_messages: 1, ..Limits::default() });
    node.run(Command::UseRules4);
    for _ in 0..2 {
        node.append(expiring(message("b", QOS_1), RETAINED_TTL_MS));
    }
    let keep = Command::Session(lagging, node.inbox(lagging).steps.remove(0));
    let allowance = Command::SetAllowance(Allowance { memory: MIB, disk: 2 * MIB });
    let commands = command::put(&(Command::UseRules4, &allowance, &keep), Vec::new());
    assert_eq!([node.run(allowance), node.run(keep)], [Answer::Done, Answer::Done]);
    node.reload();
    assert_eq!([&commands[..], &node.export()], [FOURTH_COMMANDS, FOURTH_EXPORT]);
    assert_eq!(Node::with_third_rules().import(FOURTH_EXPORT), Ok(Answer::Invalid));
    let mut restored = Node::new();
    assert_eq!(restored.import(FOURTH_EXPORT), Ok(Answer::Changed(4)));
    assert_eq!(restored.resume(persistent("new")), ["b", "b", "b"]);
}

#[test]
fn commands_and_snapshots_keep_their_bytes() {
    let mut node = Node::with_old_rules();
    node.append(every_command());
    assert_eq!([&every_command().body[..], &node.machine.snapshot()], [COMMANDS, SNAPSHOT]);
    assert_eq!(forced_epoch_of(COMMANDS), Some(FORCED_EPOCH));
    let restored = Machine::restore(NodeId(3), SNAPSHOT).unwrap();
    assert_eq!((restored.snapshot(), restored.totals()), (SNAPSHOT.into(), node.machine.totals()));
    assert_eq!(Machine::restore(NodeId(3), &[5]).err(), Some(LogError::Version(5)));
}

#[test]
fn import_adds_what_is_missing_with_the_time_that_it_had_left() {
    let mut node = Node::new();
    node.wait_ms(1_000_000);
    assert_eq!(node.import(SNAPSHOT).unwrap(), Answer::Changed(2));
    assert_eq!(node.import(SNAPSHOT).unwrap(), Answer::Changed(0));
    assert_eq!(
        node.machine.retained_at("a").unwrap().expires_ms(),
        Some(node.now_ms + RETAINED_TTL_MS)
    );
    node.wait_ms(59_000);
    let (id, _) = node.connect(Connect { user: "ann".to_owned(), ..persistent("device") });
    let receive_max = 9;
    let now_ms = || 0;
    let mut next = || node.inbox(id).next(receive_max, now_ms);
    assert!(matches!(next(), Some(Outgoing::Publish(Delivery { packet_id: 1, dup: true, .. }))));
    assert!(matches!(next(), Some(Outgoing::Release(2))));
    assert_eq!(node.machine.wills().count(), 0);
}

#[test]
fn imported_session_can_reuse_a_packet_id_that_it_has_released_since_the_export() {
    let mut node = Node::new();
    node.import(SNAPSHOT).unwrap();
    let reader = node.subscriber(anonymous(), mqtt("new"));
    let (id, _) = node.connect(Connect { user: "ann".to_owned(), ..persistent("device") });
    let publish = Step::PublishOnce(UNRELEASED_PACKET_ID, Box::new(message("new", QOS_2)));
    node.run(Command::Session(id, publish));
    assert_eq!(node.topics(reader), ["new"]);
}

#[test]
fn corrupt_import_leaves_a_state_that_still_loads() {
    import_with_each_byte_changed(SNAPSHOT);
    import_with_each_byte_changed(EXPORT);
    import_with_each_byte_changed(FOURTH_EXPORT);
}

fn import_with_each_byte_changed(export: &[u8]) {
    for (at, bits) in (0..export.len()).flat_map(|at| [1, 2, 0x80].map(|bits| (at, bits))) {
        let mut node = Node::new();
        let mut saved = export.to_vec();
        saved[at] ^= bits;
        let _refused_or_not = node.import(&saved);
        node.append(retained_message("a", QOS_1));
        let restored = Machine::restore(NodeId(2), &node.machine.snapshot()).unwrap();
        assert_eq!(restored.totals(), node.machine.totals(), "byte {at}");
        node.wait_ms(100_000);
    }
}
