//! The resolver against an independent table of RabbitMQ's rules, and the stored forms.

use bellwether_protocol::client::{Policy, PolicyDetails, PolicyOptions, QueueLimits, RetryDelays};
use bellwether_protocol::names::{PolicyName, VirtualHost};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use serde_json::{Map, Value, json};

use crate::{Field, Table, arguments_json, queue_options};
use bellwether_options::QueueType::{Classic, Native, Quorum};
use bellwether_options::*;

#[derive(Clone, Copy)]
enum Winner {
    Lower,
    Argument,
    Policy,
    /// RabbitMQ does not apply a policy with this key to the queue.
    NoPolicy,
}
use Winner::{Argument, Lower, NoPolicy};

/// Each key with sample values, and the winner on a classic and on a quorum queue.
fn rules() -> Vec<(&'static str, Value, Winner, Winner)> {
    let overflows = json!(["drop-head", "reject-publish", "reject-publish-dlx"]);
    vec![
        ("message-ttl", json!([0, 1, 500]), Lower, Lower),
        ("expires", json!([1, 500]), Lower, Lower),
        ("max-length", json!([0, 1, 3]), Lower, Lower),
        ("max-length-bytes", json!([0, 1, 99]), Lower, Lower),
        ("consumer-timeout", json!([1, 500]), Lower, Lower),
        ("overflow", overflows, Argument, Winner::Policy),
        ("dead-letter-exchange", json!(["", "a", "b"]), Argument, Argument),
        ("dead-letter-routing-key", json!(["", "k"]), Argument, Argument),
        ("dead-letter-strategy", json!(["at-most-once", "at-least-once"]), NoPolicy, Argument),
        ("ignore-priorities", json!([true, false]), Argument, Argument),
        ("delivery-limit", json!([-1, 0, 1, 20, 50]), NoPolicy, Lower),
        ("delayed-retry-type", json!(["disabled", "all", "failed"]), NoPolicy, Argument),
        ("delayed-retry-min", json!([1, 500]), NoPolicy, Argument),
        ("delayed-retry-max", json!([2, 900]), NoPolicy, Argument),
    ]
}

fn object(value: &Value) -> Map<String, Value> {
    value.as_object().unwrap().clone()
}

/// Sets about a third of the keys.
fn some_options() -> impl Strategy<Value = Map<String, Value>> {
    prop::collection::vec(0..60_usize, rules().len()).prop_map(|picks| {
        let chosen = rules().into_iter().zip(picks).filter(|(_, pick)| *pick < 20);
        let pick = |all: &[Value], at: usize| all[at % all.len()].clone();
        chosen.map(|((key, all, ..), at)| (key.into(), pick(all.as_array().unwrap(), at))).collect()
    })
}

/// Declares a queue over AMQP, and reads back what is stored.
fn declare(options: &Map<String, Value>) -> Settings {
    let field = |value: &Value| match value {
        Value::Bool(flag) => Field::Bool(*flag),
        Value::String(text) => Field::text(text),
        number => Field::I64(size(number)),
    };
    let table =
        Table(options.iter().map(|(key, value)| (format!("x-{key}"), field(value))).collect());
    let stored = queue_options("q", &VirtualHost::default(), false, &table).unwrap();
    Settings::of_declaration(&stored, Some(&arguments_json(&table).unwrap()))
}

fn declaration(kind: QueueType, settings: &Settings) -> Declaration {
    let mut declaration = Declaration::new(kind, &Default::default(), None);
    declaration.settings.clone_from(settings);
    declaration
}

fn resolve(kind: QueueType, declared: &Settings, policy: &PolicySettings) -> Settings {
    declaration(kind, declared).under_policy(policy)
}

fn size(value: &Value) -> i64 {
    value.as_i64().unwrap()
}

fn details(options: PolicyOptions, definition: Option<&Map<String, Value>>) -> PolicyDetails {
    let name = PolicyName::new("p").unwrap();
    let mut details =
        PolicyDetails::from(Policy { name, pattern: ".*".into(), priority: 0, options });
    details.source = definition.map(|definition| json!({ "definition": definition }).to_string());
    details
}

/// Sets a policy over HTTP, and reads back what is stored.
fn put(definition: &Map<String, Value>) -> PolicySettings {
    let options = PolicySettings::of_definition(definition).stored_options();
    PolicySettings::of(&details(options, Some(definition)))
}

fn expected(
    kind: QueueType,
    own: &Map<String, Value>,
    given: &Map<String, Value>,
) -> Option<Value> {
    let mut all = own.clone();
    for (key, _, classic, quorum) in rules() {
        let Some(given) = given.get(key) else { continue };
        let value = match (if kind == Classic { classic } else { quorum }, own.get(key)) {
            (NoPolicy, _) => return None,
            (_, None) | (Winner::Policy, _) => given,
            (Lower, Some(own)) if size(own) < 0 || (0..size(own)).contains(&size(given)) => given,
            (Lower | Argument, Some(own)) => own,
        };
        all.insert(key.into(), value.clone());
    }
    let has_type = all.get("delayed-retry-type").is_some_and(|kind| kind != "disabled");
    let (has_min, has_exchange) =
        (all.contains_key("delayed-retry-min"), all.contains_key("dead-letter-exchange"));
    all.retain(|key, _| match key.as_str() {
        "dead-letter-routing-key" | "dead-letter-strategy" => has_exchange,
        "ignore-priorities" => kind == Quorum,
        "delayed-retry-type" => has_min || !has_type,
        "delayed-retry-min" | "delayed-retry-max" => has_type && has_min,
        _ => true,
    });
    Some(all.into())
}

#[test]
fn stored_declarations_and_policies_resolve_as_the_table_of_rules_says() {
    let config = Config { cases: 5_000, failure_persistence: None, ..Config::default() };
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let inputs = (prop_oneof![Just(Classic), Just(Quorum)], some_options(), some_options());
    let checked = runner.run(&inputs, |(kind, mut own, given)| {
        if !own.contains_key("dead-letter-exchange") {
            own.remove("dead-letter-routing-key");
        }
        let policy = put(&given);
        let Some(expected) = expected(kind, &own, &given) else {
            prop_assert!(policy.foreign_key(kind).is_some());
            return Ok(());
        };
        prop_assert_eq!(policy.foreign_key(kind), None);
        let effective = resolve(kind, &declare(&own), &policy);
        prop_assert_eq!(&Value::from(effective.to_json()), &expected);
        for key in own.keys().chain(given.keys()) {
            let is_listed = effective.ignored.iter().any(|ignored| ignored.name == *key);
            prop_assert_ne!(effective.has(key), is_listed, "{}", key);
        }
        let has_default = kind == Quorum
            && expected.get("dead-letter-exchange").is_some()
            && expected.get("delivery-limit").is_none();
        let default = declaration(kind, &effective).default_delivery_limit(&effective);
        prop_assert_eq!(default, has_default.then_some(20));
        Ok(())
    });
    checked.unwrap();
}

#[test]
fn a_retry_factor_needs_only_the_first_delay() {
    let in_effect = |arguments: Value| {
        let (declared, none) =
            (Settings::of_arguments(&object(&arguments)), PolicySettings::default());
        resolve(Classic, &declared, &none)
    };
    let settings = in_effect(json!({"x-delayed-retry-min": 5, "x-delayed-retry-factor": "1.5"}));
    let expected = RetryDelays { first_ms: 5, factor_percent: 150, ..DEFAULT_RETRIES };
    assert_eq!(settings.backoff(), Some(expected));
    for incomplete in [
        json!({"x-delayed-retry-factor": 2}),
        json!({"x-delayed-retry-min": 5, "x-delayed-retry-factor": 0.5}),
        json!({"x-delayed-retry-min": 5, "x-delayed-retry-jitter": 0.5}),
    ] {
        assert_eq!(in_effect(incomplete).to_json(), Map::new());
    }
    let as_percent = Table(vec![("x-delayed-retry-factor".to_owned(), Field::I64(200))]);
    assert!(queue_options("q", &VirtualHost::default(), false, &as_percent).is_err());
}

#[test]
fn policy_lowers_and_extends_the_retention_of_a_stream() {
    let short = object(&json!({"max-age": "1h", "max-length-bytes": 10}));
    let long = object(&json!({"max-age": "7D", "max-length-bytes": 99}));
    for (own, given) in [(&short, &long), (&long, &short)] {
        assert_eq!(&resolve(QueueType::Stream, &declare(own), &put(given)).to_json(), given);
    }
}

#[test]
fn native_declarations_and_policies_keep_reject_publish_and_their_own_dead_letter_address() {
    let own = object(&json!({"overflow": "reject-publish", "dead-letter-exchange": "mine"}));
    let given = object(&json!({
        "overflow": "drop-head", "max-length": 3,
        "dead-letter-exchange": "other", "dead-letter-routing-key": "k",
    }));
    let native = PolicySettings::of(&details(put(&given).stored_options(), None));
    let expected =
        json!({"overflow": "reject-publish", "dead-letter-exchange": "mine", "max-length": 3});
    for (kind, policy) in [(Native, &put(&given)), (Classic, &native), (Quorum, &native)] {
        assert_eq!(resolve(kind, &declare(&own), policy).to_json(), object(&expected), "{kind:?}");
    }
}

#[test]
fn policy_options_are_stored_as_released_versions_store_them() {
    let definition = object(&json!({
        "message-ttl": 0, "max-length": "0", "overflow": "reject-publish-dlx",
        "delivery-limit": -1, "dead-letter-exchange": "",
    }));
    let limits = QueueLimits {
        message_ttl_ms: Some(1),
        max_length: Some(1),
        overflow: bellwether_protocol::client::Overflow::RejectPublish,
        ..QueueLimits::default()
    };
    let stored = PolicyOptions { limits, ..PolicyOptions::default() };
    assert_eq!(PolicySettings::of_definition(&definition).stored_options(), stored);
    let read = |options| PolicySettings::of(&details(options, Some(&definition))).settings;
    assert_eq!(read(stored.clone()).count(key::MAX_LENGTH), Some(0));
    let edited = PolicyOptions { limits: QueueLimits { max_length: Some(9), ..limits }, ..stored };
    assert_eq!(read(edited).count(key::MAX_LENGTH), Some(9));
}

#[test]
fn every_argument_without_effect_is_listed_with_a_reason() {
    let settings = declare(&object(&json!({
        "queue-mode": "lazy", "consumer-timeout": "soon", "colour": "red", "max-length": 1,
    })));
    let listed: Vec<_> =
        settings.ignored.iter().map(|one| format!("{}: {}", one.name, one.reason)).collect();
    assert_eq!(
        listed,
        [
            "x-colour: it has no equivalent",
            "x-consumer-timeout: it must be an integer",
            "x-queue-mode: all queues are stored on disk in one format",
        ]
    );
}

#[test]
fn policy_for_resends_leaves_a_queue_with_header_keys_alone() {
    let own = object(&json!({"message-deduplication": true}));
    let given = object(
        &json!({"message-deduplication": true, "deduplicate-by": "message-id", "cache-ttl": 5}),
    );
    let policy = PolicySettings::of_definition(&given);
    assert_eq!(resolve(Classic, &declare(&own), &policy).to_json(), own);
    assert_eq!(resolve(Classic, &Settings::default(), &policy).to_json(), given);
}
