//! Tests that every record round-trips through JSON, and that parse errors name their cause.

use bellwether_protocol::client::{
    DeadLetters, Drain, ExchangeKind, ExchangeOptions, Lifetime, Overflow, Policy, PolicyOptions,
    QueueClass, QueueLimits, RetryDelays,
};
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, ClusterId, Epoch, Incarnation, Member, Offset, QueueId, StoreId,
};
use bellwether_protocol::names::{ExchangeName, PolicyName, QueueName, RoutingKey, VirtualHost};
use uuid::Uuid;

use crate::records::*;

fn uuid(n: u128) -> Uuid {
    Uuid::from_u128(n)
}

fn state() -> QueueState {
    QueueState {
        epoch: Epoch(3),
        leader: Some(BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(0xabc) }),
        isr: vec![Member { broker: BrokerId(1), store: StoreId(uuid(1)) }],
        min_isr: 2,
        replicas: vec![BrokerId(1), BrokerId(2)],
        given_up: Vec::new(),
        history: Box::default(),
        unknown: UnknownFields::new(),
    }
}

fn leader_history() -> LeaderHistory {
    let incarnation = BrokerIncarnation { broker: BrokerId(2), incarnation: Incarnation(9) };
    let election = |trigger| Election {
        epoch: Epoch(3),
        at_ms: 1_700_000_000_000,
        from: Some(incarnation),
        to: incarnation,
        trigger,
        why: Some("its disk failed".to_owned()),
        took_ms: 34,
    };
    LeaderHistory {
        elections: vec![
            Election { from: None, why: None, ..election(Trigger::Declared) },
            election(Trigger::Resigned),
            election(Trigger::Other("by lot".to_owned())),
        ],
        resignation: Some(Resignation { by: incarnation, why: "its disk failed".to_owned() }),
        committed: Some(Committed {
            end: Offset(9),
            enqueued: 7,
            settled: 2,
            at_ms: 5,
            term: Some((Epoch(3), Offset(6))),
            content: None,
        }),
        unclean_election: Some(UncleanElection {
            epoch: Epoch(3),
            by: incarnation,
            at_ms: 6,
            end: Offset(4),
            lost: 5,
            maybe_more_lost: true,
            cleared: Some(Cleared { at_ms: 7, by: ClearedBy::Operator("user ops".to_owned()) }),
        }),
        earlier_loss: Some((Epoch(3), Epoch(2))),
        inherited_messages: Some((Epoch(3), 2)),
        salvage_gaps: Default::default(),
        sole_survivors: vec![crate::records::SoleSurvivor {
            epoch: Epoch(3),
            by: incarnation,
            last_epoch: Epoch(1),
            end: Offset(4),
            unknown: UnknownFields::new(),
        }],
        shutdown: None,
        unverified_epoch: Some(Epoch(3)),
        first_unverified_epoch: Some(Epoch(2)),
        entry_fields: None,
    }
}

#[test]
fn a_state_keeps_only_the_most_recent_elections() {
    let mut kept = LeaderHistory::default();
    for epoch in 1..=20 {
        let election = leader_history().elections.remove(1);
        kept = kept.with_election(Election { epoch: Epoch(epoch), ..election });
    }
    let epochs: Vec<u64> = kept.elections.iter().map(|election| election.epoch.0).collect();
    assert_eq!(epochs, (13..=20).collect::<Vec<_>>());
}

#[test]
fn a_queue_state_is_human_readable_json() {
    let text = String::from_utf8(state().to_bytes().to_vec()).unwrap();
    assert_eq!(
        text,
        r#"{"epoch":3,"leader":"1.0000000000000abc","isr":[{"broker":1,"store":"00000000-0000-0000-0000-000000000001"}],"min_isr":2,"replicas":[1,2]}"#
    );
    let resigned = QueueState { leader: None, ..state() }.to_bytes();
    assert!(std::str::from_utf8(&resigned).unwrap().contains(r#""leader":null"#));
}

#[test]
fn fields_of_a_later_version_survive_a_change_by_this_one() {
    let later =
        br#"{"epoch":3,"leader":null,"isr":[],"min_isr":1,"replicas":[],"tier":{"cold":true},"note":"x"}"#;
    let mut state = QueueState::parse(later).unwrap();
    state.epoch = state.epoch.next();
    let again: serde_json::Value = serde_json::from_slice(&state.to_bytes()).unwrap();
    assert_eq!(again["epoch"], 4);
    assert_eq!(again["tier"]["cold"], true);
    assert_eq!(again["note"], "x");
}

#[test]
fn every_record_round_trips() {
    let unknown: UnknownFields = [("later".to_owned(), 7.into())].into_iter().collect();
    let cluster =
        ClusterRecord { cluster: ClusterId(uuid(5)), format: 1, unknown: unknown.clone() };
    assert_eq!(ClusterRecord::parse(&cluster.to_bytes()), Ok(cluster));
    let broker = BrokerRecord {
        incarnation: BrokerIncarnation { broker: BrokerId(2), incarnation: Incarnation(u64::MAX) },
        store: StoreId(uuid(6)),
        client_address: "h:1".into(),
        peer_address: "h:2".into(),
        host: "h".into(),
        version: "0.1.0".into(),
        rack: Some("a".into()),
        peer_tls: true,
        disk_stalls: true,
        disk_full: true,
        slow: Some("its syncs take 200 ms".to_owned()),
        clock_skew_ms: Some(-90_000),
        clock_disputed: true,
        has_rack_floor: true,
        open_ports: vec![("listen".into(), "h:1".into())],
        stream_addresses: crate::records::StreamAddresses {
            plaintext: Some(("h".into(), 5552)),
            tls: Some(("h".into(), 5551)),
        },
        import_problems: vec!["a queue differs".into()],
        unusable_replicas: std::sync::Arc::new(
            [(QueueId(uuid(7)), crate::coordinator::Version(3))].into(),
        ),
        feature_level: 1,
        unknown: unknown.clone(),
    };
    assert_eq!(BrokerRecord::parse(&broker.to_bytes()), Ok(broker.clone()));
    let healthy = BrokerRecord { disk_stalls: false, disk_full: false, ..broker };
    let without_rack = BrokerRecord { rack: None, peer_tls: false, ..healthy };
    assert_eq!(BrokerRecord::parse(&without_rack.to_bytes()), Ok(without_rack));
    for (drain, retired) in
        [(Drain::Leaderships, false), (Drain::Copies, false), (Drain::Copies, true)]
    {
        let record = DrainRecord { drain, retired, unknown: unknown.clone() };
        assert_eq!(DrainRecord::parse(&record.to_bytes()), Ok(record));
    }
    let settings = SettingsRecord {
        settings: [("heartbeat".to_owned(), "20s".to_owned())].into_iter().collect(),
        unknown: unknown.clone(),
    };
    assert_eq!(SettingsRecord::parse(&settings.to_bytes()), Ok(settings));
    let controller = ControllerRecord {
        incarnation: BrokerIncarnation { broker: BrokerId(2), incarnation: Incarnation(7) },
        unknown: unknown.clone(),
    };
    assert_eq!(ControllerRecord::parse(&controller.to_bytes()), Ok(controller));
    let name = NameRecord { queue: QueueId(uuid(7)), unknown: unknown.clone() };
    assert_eq!(NameRecord::parse(&name.to_bytes()), Ok(name));
    let definition = QueueDefinition {
        queue: QueueId(uuid(7)),
        virtual_host: VirtualHost::default(),
        name: QueueName::new("\"quoted\" / ü").unwrap(),
        replicas_wanted: 3,
        min_isr: 2,
        class: QueueClass::Vital,
        single_active_consumer: true,
        limits: QueueLimits {
            message_ttl_ms: Some(60_000),
            delivery_limit: Some(3),
            max_length: Some(10),
            max_bytes: Some(1_000),
            overflow: Overflow::RejectPublish,
            max_priority: Some(9),
            retries: Some(RetryDelays {
                first_ms: 1_000,
                factor_percent: 200,
                jitter_percent: 10,
                most_ms: 60_000,
            }),
        },
        dead_letters: DeadLetters {
            exchange: Some(ExchangeName::new("lost").unwrap()),
            routing_key: Some(RoutingKey::new("orders").unwrap()),
        },
        lifetime: Lifetime { expires_ms: Some(3_600_000), auto_delete: true },
        used: true,
        amqp: None,
        owner: None,
        default_delivery_limit: false,
        inherited_type: None,
        reads_deduplication: false,
        earlier_values: Default::default(),
        further: Vec::new(),
        absent_stores: Vec::new(),
        paused: false,
        placement: None,
        behavior: Default::default(),
        unknown: unknown.clone(),
    };
    assert_eq!(QueueDefinition::parse(&definition.to_bytes()), Ok(definition.clone()));
    assert_eq!(QueueState::parse(&state().to_bytes()), Ok(state()));
    let gave_up = QueueState {
        given_up: vec![Member { broker: BrokerId(3), store: StoreId(uuid(3)) }],
        ..state()
    };
    assert_eq!(QueueState::parse(&gave_up.to_bytes()), Ok(gave_up));
    let with_history = QueueState { history: Box::new(leader_history()), ..state() };
    assert_eq!(QueueState::parse(&with_history.to_bytes()), Ok(with_history));
    for kind in ExchangeKind::EVERY {
        let plain =
            ExchangeRecord { unknown: unknown.clone(), ..ExchangeOptions::from(kind).into() };
        assert_eq!(ExchangeRecord::parse(&plain.to_bytes()), Ok(plain.clone()));
        let alternate = Some(ExchangeName::new("lost").unwrap());
        let options = ExchangeOptions { kind, internal: true, auto_delete: true, alternate };
        let special = ExchangeRecord { options, used: true, ..plain };
        assert_eq!(ExchangeRecord::parse(&special.to_bytes()), Ok(special));
    }
    let binding = Binding {
        exchange: ExchangeName::new("e").unwrap(),
        routing_key: RoutingKey::new("").unwrap(),
        arguments: Default::default(),
    };
    let bindings = BindingsRecord {
        bindings: vec![binding],
        pages: None,
        exact_from: Some(1),
        entry_fields: UnknownEntryFields::default(),
        unknown: unknown.clone(),
    };
    assert_eq!(BindingsRecord::parse(&bindings.to_bytes()), Ok(bindings));
    let options = PolicyOptions {
        limits: definition.limits,
        dead_letters: definition.dead_letters.clone(),
        expires_ms: Some(5_000),
        alternate: Some(ExchangeName::new("lost").unwrap()),
    };
    let (name, pattern) = (PolicyName::new("p").unwrap(), "a.*".to_owned());
    let policies = vec![Policy { name, pattern, priority: -3, options }.into()];
    let policies = PoliciesRecord {
        policies,
        counting_backlog: Default::default(),
        staged: None,
        entry_fields: UnknownEntryFields::default(),
        unknown: unknown.clone(),
    };
    assert_eq!(PoliciesRecord::parse(&policies.to_bytes()), Ok(policies));
    let QueueDefinition { queue, virtual_host, name, .. } = definition;
    let tombstone =
        TombstoneRecord { queue, virtual_host, name, stores: None, unknown: unknown.clone() };
    assert_eq!(TombstoneRecord::parse(&tombstone.to_bytes()), Ok(tombstone.clone()));
    let holding =
        |broker, store| HoldingStore { broker: BrokerId(broker), store, unknown: unknown.clone() };
    for stores in [vec![], vec![holding(1, Some(StoreId(uuid(1)))), holding(2, None)]] {
        let tombstone = TombstoneRecord { stores: Some(stores), ..tombstone.clone() };
        assert_eq!(TombstoneRecord::parse(&tombstone.to_bytes()), Ok(tombstone));
    }
    let store = StoreRecord {
        broker: BrokerId(2),
        store: StoreId(uuid(6)),
        former: vec![StoreId(uuid(7))],
        set_aside: [(QueueId(uuid(8)), 50)].into(),
        registered_as: Some(Incarnation(u64::MAX)),
        unknown,
    };
    assert_eq!(StoreRecord::parse(&store.to_bytes()), Ok(store));
}

#[test]
fn a_parse_error_names_the_record_and_the_reason() {
    let reason = |bytes: &[u8]| QueueState::parse(bytes).unwrap_err().to_string();
    assert!(reason(b"").starts_with("this version cannot read this queue state: EOF"));
    assert!(
        reason(br#"{"epoch":1,"isr":[],"min_isr":1,"replicas":[],"leader":"one"}"#)
            .contains("leader \"one\" is not a broker incarnation")
    );
    assert!(
        reason(br#"{"leader":null,"isr":[],"min_isr":1,"replicas":[]}"#)
            .contains("missing field `epoch`")
    );
    let exchange = ExchangeRecord::parse(br#"{"kind":"hashed"}"#).unwrap_err();
    assert_eq!(exchange.reason, "exchange kind \"hashed\" is not known");
    let name = br#"{"queue":"00000000-0000-0000-0000-000000000001","virtual_host":"","name":"q"}"#;
    assert!(
        TombstoneRecord::parse(name)
            .unwrap_err()
            .reason
            .contains("virtual host name may not be empty")
    );
}

/// A state as a later version might write it, with fields of its own in every entry.
const NEWER_STATE: &str = r#"{
    "epoch": 4, "leader": null, "min_isr": 1, "replicas": [1, 2], "tier": { "cold": true },
    "isr": [
        { "broker": 1, "store": "00000000-0000-0000-0000-000000000001", "zone": "a" },
        { "broker": 2, "store": "00000000-0000-0000-0000-000000000002", "zone": { "of": ["b", null] } }
    ],
    "given_up": [{ "broker": 3, "store": "00000000-0000-0000-0000-000000000003", "since": 7 }],
    "elections": [
        { "epoch": 3, "at_ms": 1, "to": "1.0000000000000001", "trigger": "declared", "took_ms": 0, "votes": 2 },
        { "epoch": 4, "at_ms": 2, "from": "1.0000000000000001", "to": "2.0000000000000002", "trigger": "forced", "took_ms": 3, "votes": 0 }
    ],
    "resigned": { "by": "2.0000000000000002", "why": "its disk failed", "disk": "sdb" },
    "committed": { "end": 9, "enqueued": 7, "settled": 2, "at_ms": 5, "bytes": 700 },
    "tainted": { "epoch": 4, "by": "2.0000000000000002", "at_ms": 6, "end": 4, "lost": 5, "more": true, "ticket": "OPS-7" }
}"#;

fn json(state: &QueueState) -> serde_json::Value {
    serde_json::from_slice(&state.to_bytes()).unwrap()
}

#[test]
fn fields_of_a_later_version_survive_in_retained_entries() {
    let later: serde_json::Value = serde_json::from_str(NEWER_STATE).unwrap();
    let read = QueueState::parse(NEWER_STATE.as_bytes()).unwrap();
    assert_eq!(json(&read), later);

    // When the ISR changes, the remaining members keep their unknown fields, even if reordered.
    let shrunk = QueueState { isr: vec![read.isr[1]], ..read.clone() };
    assert_eq!(json(&shrunk)["isr"], serde_json::json!([later["isr"][1]]));
    let joined = Member { broker: BrokerId(5), store: StoreId(uuid(5)) };
    let grown = QueueState { isr: vec![joined, read.isr[1], read.isr[0]], ..read.clone() };
    let isr = &json(&grown)["isr"];
    assert_eq!((&isr[1], &isr[2]), (&later["isr"][1], &later["isr"][0]));
    assert_eq!(isr[0].get("zone"), None, "a new member has no unknown fields");
    // The same broker with another store is another member.
    let new_disk = Member { store: StoreId(uuid(9)), ..read.isr[0] };
    assert_eq!(
        json(&QueueState { isr: vec![new_disk], ..read.clone() })["isr"][0].get("zone"),
        None
    );

    // A new election keeps the earlier entries unchanged and removes the whole resignation.
    let next = leader_history().elections.remove(1);
    let elected =
        QueueState { history: Box::new(read.history.clone().with_election(next)), ..read.clone() };
    let elected = json(&elected);
    assert_eq!(elected["elections"][0], later["elections"][0]);
    assert_eq!(elected["elections"][1], later["elections"][1]);
    assert_eq!(elected.get("resigned"), None);
    assert_eq!(elected["tier"], later["tier"]);
}

#[test]
fn fields_of_a_later_version_survive_in_a_cleared_taint() {
    let mut later: serde_json::Value = serde_json::from_str(NEWER_STATE).unwrap();
    later["tainted"]["cleared"] =
        serde_json::json!({ "at_ms": 8, "by": "user ops", "ticket": "OPS-8" });
    let read = QueueState::parse(later.to_string().as_bytes()).unwrap();
    assert_eq!(json(&read), later);
}

#[test]
fn a_replaced_entry_loses_its_unknown_fields() {
    let read = QueueState::parse(NEWER_STATE.as_bytes()).unwrap();
    let noted =
        Committed { end: Offset(10), enqueued: 8, settled: 2, at_ms: 6, term: None, content: None };
    let history =
        Box::new(LeaderHistory { committed: Some(noted), ..LeaderHistory::clone(&read.history) });
    let again = json(&QueueState { history, ..read.clone() });
    assert_eq!(again["committed"].get("bytes"), None, "`bytes` belonged to the previous note");
    assert_eq!(again["tainted"]["ticket"], "OPS-7");

    // Clearing a taint updates its entry and does not replace it.
    let cleared = Cleared { at_ms: 7, by: ClearedBy::Operator("user ops".to_owned()) };
    let history =
        LeaderHistory::clone(&read.history).with_unclean_election_cleared(cleared.clone()).unwrap();
    assert_eq!(
        history.clone().with_unclean_election_cleared(cleared),
        None,
        "a taint is cleared only once"
    );
    let state = QueueState { history: Box::new(history), ..read };
    let again = json(&state);
    assert_eq!(again["tainted"]["ticket"], "OPS-7");
    assert_eq!(again["tainted"]["cleared"], serde_json::json!({ "at_ms": 7, "by": "user ops" }));
    let entry = state.history.elections.last().unwrap();
    assert_eq!((&entry.trigger, entry.epoch), (&Trigger::TaintCleared, Epoch(4)));
    let why = "by user ops; 5 confirmed messages are known to be lost, perhaps more";
    assert_eq!(entry.why.as_deref(), Some(why));
    assert!(
        state.history.uncleared_unclean_election().is_none() && state.history.resignation.is_some()
    );
    assert_eq!(QueueState::parse(&state.to_bytes()), Ok(state));
}

#[test]
fn fields_of_a_later_version_survive_in_bindings_and_in_the_stores_of_a_tombstone() {
    let bindings = serde_json::json!({ "bindings": [
        { "exchange": "e", "routing_key": "a", "weight": 2 },
        { "exchange": "e", "routing_key": "b" },
    ] });
    let mut record = BindingsRecord::parse(bindings.to_string().as_bytes()).unwrap();
    record.bindings.remove(1);
    let again: serde_json::Value = serde_json::from_slice(&record.to_bytes()).unwrap();
    assert_eq!(again, serde_json::json!({ "bindings": [bindings["bindings"][0]] }));

    let queue = uuid(7).to_string();
    let tombstone = serde_json::json!({
        "queue": queue, "virtual_host": "/", "name": "orders",
        "stores": [{ "broker": 1, "at": 5 }, { "broker": 2, "store": queue, "at": { "ms": 6 } }],
    });
    let record = TombstoneRecord::parse(tombstone.to_string().as_bytes()).unwrap();
    let update = crate::tombstone::acknowledge(&record, BrokerId(1), StoreId(uuid(1)));
    let crate::tombstone::TombstoneUpdate::Rewrite(record) = update else { panic!("{update:?}") };
    let again: serde_json::Value = serde_json::from_slice(&record.to_bytes()).unwrap();
    assert_eq!(again["stores"], serde_json::json!([tombstone["stores"][1]]));
}
