//! Tests of parsing, writing and planning the restore of definitions.

use std::os::unix::fs::PermissionsExt as _;

use bellwether_client::{Overflow, QueueClass, QueueLimits};

use super::document::*;
use super::plan::*;
use super::*;
use crate::users::UserAction;

fn definitions() -> Definitions {
    let bound = BindingJson {
        exchange: "e".into(),
        queue: "q".into(),
        destination: None,
        routing_key: "k".into(),
        arguments: ArgumentsJson::default(),
    };
    Definitions {
        cluster: None,
        format: 1,
        parameters: Vec::new(),
        virtual_host: "/".into(),
        exchanges: [("e".into(), Exchange::Plain("direct".into()))].into(),
        queues: [(
            "q".into(),
            Options {
                replicas: 3,
                min_isr: 2,
                class: QueueClass::Standard,
                single_active_consumer: false,
                limits: QueueLimits::default(),
                dead_letter_exchange: None,
                dead_letter_routing_key: None,
                expires_ms: None,
                auto_delete: false,
                further: BTreeMap::new(),
            },
        )]
        .into(),
        placements: Placements::new(),
        paused: std::collections::BTreeSet::new(),
        earlier_values: Default::default(),
        bindings: [bound].into(),
        virtual_host_options: None,
        policies: Default::default(),
        amqp: Default::default(),
        settings: [("heartbeat".into(), "20s".into())].into(),
        users: None,
    }
}

#[test]
fn existing_definitions_are_kept_and_missing_ones_are_created() {
    let wanted = definitions();
    assert_eq!(plan(&wanted, &wanted), Plan::default(), "a second restore has nothing to do");
    let everything = plan(&wanted, &Definitions::default());
    assert_eq!(
        (
            everything.exchanges.len(),
            everything.queues.len(),
            everything.bindings.len(),
            everything.settings.len()
        ),
        (1, 1, 1, 1)
    );
    assert!(everything.differences.is_empty());
    let mut more = wanted.clone();
    more.queues.insert(
        "another".into(),
        Options {
            replicas: 1,
            min_isr: 1,
            class: QueueClass::Standard,
            single_active_consumer: false,
            limits: QueueLimits { message_ttl_ms: Some(5_000), ..QueueLimits::default() },
            dead_letter_exchange: None,
            dead_letter_routing_key: None,
            expires_ms: None,
            auto_delete: false,
            further: BTreeMap::new(),
        },
    );
    assert_eq!(
        plan(&wanted, &more),
        Plan::default(),
        "definitions that only the cluster has are left alone"
    );
}

#[test]
fn a_conflict_names_both_values() {
    let wanted = definitions();
    let mut existing = wanted.clone();
    existing.exchanges.insert("e".into(), Exchange::Plain("fanout".into()));
    existing.queues.insert(
        "q".into(),
        Options {
            replicas: 3,
            min_isr: 1,
            class: QueueClass::Vital,
            single_active_consumer: false,
            limits: QueueLimits::default(),
            dead_letter_exchange: None,
            dead_letter_routing_key: None,
            expires_ms: None,
            auto_delete: false,
            further: BTreeMap::new(),
        },
    );
    existing.settings.insert("heartbeat".into(), "30s".into());
    let text = conflict_message(&plan(&wanted, &existing).differences);
    for part in [
        "exchange e is fanout here and direct in the backup",
        "queue q has replicas 3, min_isr 1, class vital here and replicas 3, min_isr 2, class standard in the backup",
        "heartbeat is set to 30s for the cluster here and to 20s in the backup",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn the_rack_floor_is_neither_restored_nor_a_conflict() {
    let (mut wanted, mut found) = (definitions(), definitions());
    wanted.settings.insert("min-racks".into(), "2".into());
    for _ in 0..2 {
        let plan = plan(&wanted, &found);
        assert!(plan.settings.is_empty() && plan.differences.is_empty());
        assert!(plan.remarks[0].contains("is not restored"), "{:?}", plan.remarks);
        found.settings.insert("min-racks".into(), "1".into());
    }
}

#[test]
fn a_backup_round_trips_and_a_newer_format_is_refused() {
    let text = serde_json::to_vec(&definitions()).unwrap();
    assert_eq!(parse(&text), Ok(definitions()));
    let error = parse(br#"{"format": 16, "something": "else"}"#).unwrap_err();
    assert!(error.contains("format 16") && error.contains("up to 15"), "{error}");
    assert!(parse(b"[]").unwrap_err().contains("not a definitions backup"));
}

#[test]
fn limits_of_a_queue_round_trip() {
    let mut definitions = definitions();
    let options = definitions.queues.get_mut("q").unwrap();
    options.limits = QueueLimits { delivery_limit: Some(5), ..QueueLimits::default() };

    options.limits.max_length = Some(10);
    options.limits.overflow = Overflow::RejectPublish;
    assert!(options.to_string().ends_with("max_length 10, overflow reject-publish"));
    let text = serde_json::to_vec(&definitions).unwrap();
    assert_eq!(parse(&text), Ok(definitions));
}

#[test]
fn policies_round_trip_and_a_conflict_names_both_values() {
    let text = r#"{
        "format": 7, "virtual_host": "/", "queues": {}, "settings": {}, "exchanges": {}, "bindings": [],
        "policies": { "short": { "pattern": "readings-.*", "priority": 3, "max_length": 100, "alternate": "lost" } }
    }"#;
    let wanted = parse(text.as_bytes()).unwrap();
    let again = serde_json::to_vec(&wanted).unwrap();
    assert_eq!(parse(&again), Ok(wanted.clone()));
    let nothing = Definitions { virtual_host: "/".into(), ..Definitions::default() };
    let planned = plan(&wanted, &nothing);
    let [(name, policy)] = &planned.policies[..] else { panic!("{planned:?}") };
    assert_eq!(PolicyJson::of(policy.policy(name).unwrap()), (name.clone(), policy.clone()));
    let mut other = wanted.clone();
    other.policies.get_mut("short").unwrap().limits.max_length = Some(5);
    let reason = conflict_message(&plan(&wanted, &other).differences);
    for part in ["policy short has", "max-length 5", "here", "max-length 100"] {
        assert!(reason.contains(part), "{reason}");
    }
}

#[test]
fn exchanges_and_bindings_round_trip_and_alternates_are_created_first() {
    let text = r#"{
        "format": 3, "virtual_host": "/", "queues": {}, "settings": {},
        "exchanges": {
            "a": { "kind": "topic", "alternate": "b" },
            "b": { "kind": "fanout", "internal": true, "alternate": "c" },
            "c": "headers"
        },
        "bindings": [
            { "exchange": "c", "queue": "q", "routing_key": "", "arguments": { "pages": 3, "x-match": "any" } },
            { "exchange": "a", "destination": "c", "routing_key": "order.#" }
        ]
    }"#;
    let wanted = parse(text.as_bytes()).unwrap();
    let again = serde_json::to_vec(&wanted).unwrap();
    assert_eq!(parse(&again), Ok(wanted.clone()));
    let nothing = Definitions { virtual_host: "/".into(), ..Definitions::default() };
    let planned = plan(&wanted, &nothing);
    let order: Vec<&str> = planned.exchanges.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(order, ["c", "b", "a"]);
    for bound in &planned.bindings {
        assert_eq!(BindingJson::of(bound.binding().unwrap()), *bound);
    }
    for (_, exchange) in &planned.exchanges {
        assert_eq!(Exchange::from(exchange.options().unwrap()), *exchange);
    }
    let mut cycle = wanted.clone();
    let alternate = Some("a".into());
    let closed =
        Exchange::With { kind: "headers".into(), internal: false, auto_delete: false, alternate };
    cycle.exchanges.insert("c".into(), closed);
    let planned = plan(&cycle, &nothing);
    assert_eq!((planned.exchanges.len(), planned.placeholders.len()), (3, 1));
    assert_eq!(plan(&cycle, &cycle), Plan::default(), "existing exchanges are left alone");
}

/// The alternate exchange `lost` was deleted, which is allowed. Unless the restore recreates it,
/// every run would fail halfway, at an exchange that refers to it.
#[test]
fn a_deleted_alternate_exchange_is_recreated_with_a_remark() {
    let text = r#"{
        "format": 3, "virtual_host": "/", "queues": {}, "settings": {}, "bindings": [],
        "exchanges": {
            "copies": { "kind": "fanout", "alternate": "lost" },
            "events": { "kind": "topic", "alternate": "lost" },
            "there": { "kind": "topic", "alternate": "kept" }
        }
    }"#;
    let wanted = parse(text.as_bytes()).unwrap();
    let kept = ("kept".to_owned(), Exchange::Plain("direct".into()));
    let mut found = Definitions { exchanges: [kept].into(), ..Definitions::default() };
    let planned = plan(&wanted, &found);
    assert_eq!(planned.differences, [""; 0]);
    let order: Vec<&str> = planned.exchanges.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(order, ["lost", "there", "copies", "events"]);
    let [remark] = &planned.remarks[..] else { panic!("{:?}", planned.remarks) };
    for part in ["exchange lost had been deleted", "alternate of copies, events"] {
        assert!(remark.contains(part), "{remark}");
    }
    found.exchanges.extend(planned.exchanges);
    assert_eq!(plan(&wanted, &found), Plan::default(), "a second restore has nothing to do");
}

#[test]
fn a_backup_of_the_first_release_is_still_readable() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/definitions-format-1.json");
    assert_eq!(parse(&std::fs::read(path).unwrap()), Ok(definitions()));
}

#[test]
fn amqp_declarations_need_no_alternate_and_conflict_only_with_other_amqp_declarations() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/definitions-format-8.json");
    let wanted = parse(&std::fs::read(path).unwrap()).unwrap();
    let planned = plan(&wanted, &Definitions::default());
    assert_eq!(
        (planned.exchanges.len(), planned.differences.len(), planned.remarks.len()),
        (2, 0, 0)
    );
    assert_eq!(planned.queues[0].1.options().unwrap().limits.message_ttl_ms, Some(0));
    let native = Definitions { amqp: Default::default(), ..wanted.clone() };
    assert_eq!(plan(&wanted, &native), Plan::default());
    let mut other = wanted.clone();
    other.amqp.queues.get_mut("instant").unwrap().durable = true;
    let text = conflict_message(&plan(&wanted, &other).differences);
    assert!(text.contains("queue instant has durable true"), "{text}");
}

#[test]
fn queue_that_only_ignores_priorities_is_no_conflict() {
    let wanted =
        parse(include_bytes!("../../fixtures/definitions-format-10-delayed.json")).unwrap();
    let mut found = wanted.clone();
    let arguments = &mut found.amqp.queues.get_mut("orders").unwrap().arguments;
    arguments.insert("x-ignore-priorities".to_owned(), true.into());
    assert_eq!(plan(&wanted, &found), Plan::default());
}

#[test]
fn updated_queue_is_reported_and_keeps_its_options_but_a_stream_is_a_conflict() {
    let wanted =
        parse(include_bytes!("../../fixtures/definitions-format-10-delayed.json")).unwrap();
    let mut found = Definitions { bindings: Default::default(), ..wanted.clone() };
    found.queues.get_mut("orders").unwrap().limits.max_bytes = Some(7);
    let arguments = &mut found.amqp.queues.get_mut("orders").unwrap().arguments;
    arguments.insert("x-max-length-bytes".to_owned(), 7.into());
    let planned = plan(&wanted, &found);
    assert_eq!((planned.differences, planned.queues), (vec![], vec![]));
    assert_eq!(planned.bindings.len(), wanted.bindings.len());
    assert!(planned.remarks[0].contains("max_bytes 7"), "{:?}", planned.remarks);

    let mut streams = [wanted, found];
    for one in &mut streams {
        let arguments = &mut one.amqp.queues.get_mut("orders").unwrap().arguments;
        arguments.insert("x-queue-type".to_owned(), "stream".into());
    }
    assert!(plan(&streams[0], &streams[1]).differences[0].contains("max_bytes 7"));
}

#[test]
fn an_existing_backup_is_never_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b.json");
    write_new(&path, b"first").unwrap();
    let Err(Failure::Usage(text)) = write_new(&path, b"second") else {
        panic!("the second write must be refused")
    };
    assert!(text.contains("already exists"), "{text}");
    assert_eq!(std::fs::read(&path).unwrap(), b"first");
    let mode = std::fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "only the owner may read a backup");
}

#[test]
fn a_backup_of_data_is_recognised() {
    let error = parse(b"BELLDATA\0\0\0\x01").unwrap_err();
    assert!(error.contains("--data"), "{error}");
}

#[test]
fn a_huge_file_is_refused_without_being_read() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("huge");
    for (start, reason) in [("BELLDATA", "--data"), ("{", "at most 1 GiB")] {
        std::fs::write(&path, start).unwrap();
        let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
        file.set_len(FILE_BYTES_MAX + 1).unwrap();
        let read = read_file(&path).map_err(|error| error.to_string());
        assert!(read.and_then(|bytes| parse(&bytes)).unwrap_err().contains(reason), "{reason}");
    }
}

#[test]
fn hash_exchange_differs_from_a_fanout_exchange_of_its_name() {
    let wanted = parse(include_bytes!("../../fixtures/definitions-format-10.json")).unwrap();
    assert_eq!(plan(&wanted, &wanted), Plan::default());
    let native = Definitions { amqp: Default::default(), ..wanted.clone() };
    assert_eq!(
        plan(&wanted, &native).differences,
        [
            r#"exchange shards is fanout here and x-consistent-hash by header "tenant" in the backup"#
        ]
    );
    let mut by_key = wanted.clone();
    by_key.amqp.exchanges.get_mut("shards").unwrap().arguments.remove("hash-header");
    let differences = plan(&wanted, &by_key).differences;
    let expected = "exchange shards is x-consistent-hash here and x-consistent-hash by header";
    assert!(differences[0].starts_with(expected), "{differences:?}");
}

#[test]
fn delayed_exchange_and_grouped_queue_differ_from_ordinary_ones_of_their_names() {
    let text = include_bytes!("../../fixtures/definitions-format-10-delayed.json");
    let wanted = parse(text).unwrap();
    assert_eq!(plan(&wanted, &wanted), Plan::default());
    let native = Definitions { amqp: Default::default(), ..wanted.clone() };
    assert_eq!(
        plan(&wanted, &native).differences,
        [
            "exchange later is direct here and x-delayed-message (direct) in the backup",
            "queue orders is grouped by nothing here and by routing-key in the backup",
        ]
    );
}

#[test]
fn a_backup_with_imported_users_and_policies_is_read_and_written_back() {
    let text = include_str!("../../fixtures/definitions-format-9.json");
    let wanted = parse(text.as_bytes()).unwrap();
    let written = serde_json::to_value(&wanted).unwrap();
    assert_eq!(written, serde_json::from_str::<serde_json::Value>(text).unwrap());
    let planned = plan(&wanted, &Definitions::default());
    assert_eq!(planned.virtual_host_options.unwrap().description, "The shop");
    let [(name, policy)] = &planned.policies[..] else { panic!("{:?}", planned.policies) };
    assert_eq!(PolicyJson::of(policy.details(name).unwrap()), (name.clone(), policy.clone()));
    assert_eq!(plan(&wanted, &wanted), Plan::default());
    let users = users::plan(wanted.users.as_ref().unwrap(), &BTreeMap::new()).unwrap();
    assert_eq!(users.len(), wanted.users.unwrap().len());
}

#[test]
fn format_13_keeps_limits_and_operator_policies() {
    let file = include_bytes!("../../fixtures/definitions-format-13-limits.json");
    let wanted = parse(file).unwrap();
    assert_eq!(wanted.parameters.iter().filter(|one| one.is_limit()).count(), 2);
    let users = users::plan(wanted.users.as_ref().unwrap(), &BTreeMap::new()).unwrap();
    let [UserAction::Create(_, ann)] = &users[..] else { panic!("{users:?}") };
    assert_eq!(ann.limits["max-channels"], 9);
}

#[test]
fn format_12_keeps_a_links_terms_and_format_11_keeps_its_meaning() {
    let new = parse(include_bytes!("../../fixtures/definitions-format-12.json")).unwrap();
    let old = parse(include_bytes!("../../fixtures/definitions-format-11.json")).unwrap();
    for (backup, has_terms) in [(new, true), (old, false)] {
        let put = backup.parameters[0].parameter().unwrap();
        assert_eq!((put.is_confined, put.uses_own_host), (has_terms, Some(has_terms)));
    }
}

#[test]
fn format_11_keeps_a_shovel_with_its_owner_and_a_conflict_shows_no_password() {
    let wanted = parse(include_bytes!("../../fixtures/definitions-format-11.json")).unwrap();
    let shovel = plan(&wanted, &Definitions::default()).parameters[0].parameter().unwrap();
    assert!(shovel.value.contains("iris") && shovel.owner.unwrap().as_str() == "ann");
    assert!(shovel.progress.unwrap().contains(r#""stream_offset":40"#));
    let mut found = wanted.clone();
    found.parameters[0].value["src-queue"] = "other".into();
    assert_eq!(
        plan(&wanted, &found).differences,
        [r#"shovel "orders" differs from the one in the backup"#]
    );
}

#[test]
fn format_13_keeps_placements_and_refuses_invalid_ones() {
    let text = include_str!("../../fixtures/definitions-format-13.json");
    let placements = parse(text.as_bytes()).unwrap().placements;
    assert_eq!(placements["audit"], PlacementJson::unpinned(5));
    assert_eq!(placements["orders"], PlacementJson { replicas: 3, pinned: vec![2, 1, 3] });
    for (edited, expected) in [
        (r#""audit": { "replicas": 0 }"#, "1 to 7 replicas"),
        (r#""audits": { "replicas": 5 }"#, "names no queue"),
        (r#""audit": { "replicas": 1, "pined": [1] }"#, r#"did you mean "pinned""#),
    ] {
        let text = text.replace(r#""audit": { "replicas": 5 }"#, edited);
        let error = parse(text.as_bytes()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn format_14_keeps_the_earlier_values_of_updated_queues() {
    let text = include_str!("../../fixtures/definitions-format-14-updated.json");
    let earlier = parse(text.as_bytes()).unwrap().earlier_values;
    assert_eq!(earlier["orders"]["max-length"], serde_json::json!([5, 7]));
    let error = parse(text.replace("[5, 7]", "[5]").as_bytes()).unwrap_err();
    assert!(error.contains("[original, previous]"), "{error}");
}

#[test]
fn format_15_keeps_further_options() {
    let mut saved = parse(include_bytes!("../../fixtures/definitions-format-15.json")).unwrap();
    let further = saved.queues["orders"].options().unwrap().further;
    assert_eq!(further, [("consumer-timeout".to_owned(), "9000".to_owned())]);
    saved.format = 14;
    saved.raise_format();
    assert_eq!(saved.format, 15);
}

#[test]
fn format_13_keeps_the_pauses_of_its_own_queues() {
    let text = include_str!("../../fixtures/definitions-format-13-paused.json");
    assert_eq!(Vec::from_iter(parse(text.as_bytes()).unwrap().paused), ["orders"]);
    let error = parse(text.replace(r#"["orders"]"#, r#"["order"]"#).as_bytes()).unwrap_err();
    assert!(error.contains("no queue of this file"), "{error}");
}
