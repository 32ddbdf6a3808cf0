//! Arguments of queues, exchanges, bindings and consumers.

use bellwether_amqp::message::import;
use bellwether_amqp::{
    ARGUMENTS_JSON_BYTES_MAX, BasicProperties, Exception, Field, ReplyCode, Table, arguments_json,
    binding_arguments, consumer_priority, exchange_options, queue_options,
};
use bellwether_protocol::arguments::Arguments;
use bellwether_protocol::client::{
    DeadLetters, ExchangeKind, ExchangeOptions, Lifetime, Overflow, QueueLimits, QueueOptions,
};
use bellwether_protocol::headers::Headers;
use bellwether_protocol::message::TTL_MS_MAX;
use bellwether_protocol::names::VirtualHost;
use serde_json::json;

use crate::written;

fn table(entries: &[(&str, Field)]) -> Table {
    entries.iter().cloned().collect()
}

fn queue(entries: &[(&str, Field)]) -> Result<QueueOptions, Exception> {
    queue_options("jobs", &VirtualHost::default(), false, &table(entries))
}

fn binding(entries: &[(&str, Field)]) -> Result<Option<Arguments>, Exception> {
    binding_arguments(ExchangeKind::Headers, &table(entries))
}

/// Asserts a channel error whose text contains `expected`.
#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Exception>, expected: &str) {
    let error = result.unwrap_err();
    assert_eq!(error.code, ReplyCode::PreconditionFailed);
    assert!(error.reply_text().contains(expected), "{error}");
}

#[test]
fn queue_arguments_become_options() {
    let arguments = table(&[
        ("x-message-ttl", Field::I32(60_000)),
        ("x-expires", Field::I8(100)),
        ("x-max-length", Field::U16(10)),
        ("x-max-length-bytes", Field::I64(1 << 40)),
        ("x-overflow", Field::text("reject-publish-dlx")),
        ("x-max-priority", Field::U8(255)),
        ("x-dead-letter-exchange", Field::text("dlx")),
        ("x-dead-letter-routing-key", Field::text("dead")),
        ("x-dead-letter-strategy", Field::text("at-least-once")),
        ("x-single-active-consumer", Field::Bool(true)),
        ("x-delivery-limit", Field::I16(5)),
        ("x-quorum-initial-group-size", Field::U32(1000)),
        ("x-queue-type", Field::text("quorum")),
    ]);
    let expected = QueueOptions {
        replicas: 7,
        single_active_consumer: true,
        limits: QueueLimits {
            message_ttl_ms: Some(60_000),
            delivery_limit: Some(5),
            max_length: Some(10),
            max_bytes: Some(1 << 40),
            overflow: Overflow::RejectPublish,
            max_priority: Some(255),
            retries: None,
        },
        dead_letters: DeadLetters {
            exchange: "dlx".parse().ok(),
            routing_key: "dead".parse().ok(),
        },
        lifetime: Lifetime { expires_ms: Some(100), auto_delete: true },
        ..QueueOptions::default()
    };
    assert_eq!(queue_options("jobs", &VirtualHost::default(), true, &arguments), Ok(expected));
}

#[test]
fn unknown_and_neutral_queue_arguments_give_the_defaults() {
    let options = queue(&[
        ("x-queue-type", Field::text("classic")),
        ("x-queue-mode", Field::text("lazy")),
        ("x-max-priority", Field::I32(0)),
        ("owner", Field::Array(Vec::new())),
    ]);
    assert_eq!(options, Ok(QueueOptions::default()));
}

#[test]
fn values_that_only_native_validation_refuses_are_accepted() {
    let zero = |name| queue(&[(name, Field::I32(0))]).unwrap().limits;
    assert_eq!(zero("x-message-ttl").message_ttl_ms, Some(0));
    assert_eq!(zero("x-max-length").max_length, Some(0));
    assert_eq!(zero("x-max-length-bytes").max_bytes, Some(0));
    let overflow = queue(&[("x-overflow", Field::text("reject-publish"))]).unwrap();
    assert_eq!(overflow.limits.overflow, Overflow::RejectPublish);
    let default_exchange = queue(&[("x-dead-letter-exchange", Field::text(""))]).unwrap();
    assert!(default_exchange.dead_letters.exchange.unwrap().is_default());
}

#[test]
fn invalid_queue_argument_is_refused_by_name() {
    for (name, value) in [
        ("x-message-ttl", Field::I32(-1)),
        ("x-message-ttl", Field::I64(TTL_MS_MAX as i64 + 1)),
        ("x-message-ttl", Field::F64(10.0)),
        ("x-message-ttl", Field::text("10")),
        ("x-expires", Field::I32(0)),
        ("x-max-length", Field::I8(-1)),
        ("x-max-length-bytes", Field::Void),
        ("x-overflow", Field::text("drop-tail")),
        ("x-max-priority", Field::I32(256)),
        ("x-dead-letter-exchange", Field::I32(133)),
        ("x-dead-letter-exchange", Field::text(&"x".repeat(256))),
        ("x-dead-letter-routing-key", Field::text("without an exchange")),
        ("x-dead-letter-strategy", Field::text("exactly-once")),
        ("x-single-active-consumer", Field::I32(1)),
        ("x-delivery-limit", Field::text("3")),
        ("x-quorum-initial-group-size", Field::I32(0)),
    ] {
        let expected = format!("invalid arg '{name}' for queue 'jobs' in vhost '/'");
        assert_refused(queue(&[(name, value)]), &expected);
    }
}

#[test]
fn delivery_limit_has_a_default_only_with_a_dead_letter_exchange() {
    for (requested, without_exchange, with_exchange) in [
        (None, None, Some(20)),
        (Some(-1), None, Some(0)),
        (Some(0), Some(1), Some(1)),
        (Some(3), Some(3), Some(3)),
        (Some(i64::MAX), Some(u32::MAX), Some(u32::MAX)),
    ] {
        let mut entries = Vec::from_iter(requested.map(|n| ("x-delivery-limit", Field::I64(n))));
        assert_eq!(queue(&entries).unwrap().limits.delivery_limit, without_exchange);
        entries.push(("x-dead-letter-exchange", Field::text("dlx")));
        assert_eq!(queue(&entries).unwrap().limits.delivery_limit, with_exchange);
    }
}

#[test]
fn other_queue_types_and_plug_in_exchanges_are_refused_by_name() {
    assert_refused(queue(&[("x-queue-type", Field::text("mqtt"))]), "queue type 'mqtt'");
    for kind in ["x-recent-history", "Direct", ""] {
        let options = exchange_options(kind, false, false, &Table::default());
        assert_refused(options, &format!("exchange type '{kind}'"));
    }
}

#[test]
fn alternate_exchange_must_be_a_name() {
    let declare =
        |value| exchange_options("topic", true, false, &table(&[("alternate-exchange", value)]));
    let plain = ExchangeOptions { internal: true, ..ExchangeKind::Topic.into() };
    assert_eq!(declare(Field::text("")), Ok(plain.clone()));
    let expected = ExchangeOptions { alternate: "other".parse().ok(), ..plain };
    assert_eq!(declare(Field::text("other")), Ok(expected));
    assert_refused(declare(Field::I32(1)), "alternate-exchange");
}

#[test]
fn arguments_of_any_type_and_size_tell_bindings_apart() {
    let stored = |entries: &[(&str, Field)]| {
        binding_arguments(ExchangeKind::Direct, &table(entries)).unwrap().unwrap().to_string()
    };
    let order = ("x-stream-partition-order", Field::I32(2));
    let list = |name, field| (name, Field::Array(vec![field]));
    assert_eq!(stored(&[]), "");
    assert_eq!(stored(std::slice::from_ref(&order)), "x-stream-partition-order=2");
    assert_eq!(
        stored(&[order, list("a", Field::I8(1))]),
        "x-bellwether-checksum=b79a9f87 x-stream-partition-order=2"
    );
    assert_eq!(
        stored(&[list("a", Field::I8(1)), list("b", Field::Void)]),
        stored(&[list("b", Field::Void), list("a", Field::I64(1))])
    );
    assert_ne!(stored(&[list("a", Field::I8(1))]), stored(&[list("a", Field::I8(2))]));
    let long = |letter: &str| ("a", Field::text(&letter.repeat(5_000)));
    assert_ne!(stored(&[long("x")]), stored(&[long("y")]));
}

#[test]
fn only_headers_exchanges_check_the_match_mode() {
    let arguments = table(&[("x-match", Field::I32(23))]);
    assert!(!binding_arguments(ExchangeKind::Topic, &arguments).unwrap().unwrap().is_empty());
    assert_refused(binding_arguments(ExchangeKind::Headers, &arguments), "x-match");
    assert_refused(binding(&[("x-match", Field::text("most"))]), "x-match");
}

#[test]
fn headers_binding_keeps_its_conditions() {
    let arguments = binding(&[
        ("x-match", Field::text("any")),
        ("format", Field::text("pdf")),
        ("offset", Field::I8(-3)),
        ("ratio", Field::F32(1.5)),
        ("signed", Field::Void),
    ]);
    let expected = "format=pdf offset=-3 ratio=1.5 signed x-match=any";
    assert_eq!(arguments.unwrap().unwrap().to_string(), expected);
    assert_eq!(binding(&[("n", Field::U8(3))]), binding(&[("n", Field::I64(3))]));
}

#[test]
fn headers_binding_matches_a_message_with_the_same_field() {
    let headers_of = |field: &Field| {
        let headers = Some(table(&[("k", field.clone())]));
        let encoded = written(|out| BasicProperties { headers, ..Default::default() }.encode(out));
        Headers::decode(&import(&encoded, None).unwrap().headers.unwrap()).unwrap()
    };
    for field in [
        Field::Bool(true),
        Field::I16(-3),
        Field::U32(3),
        Field::F32(0.1),
        Field::F64(0.1),
        Field::Decimal { scale: 30, value: u32::MAX },
        Field::Timestamp(1_700_000_000),
        Field::text("pdf"),
        Field::Bytes("pdf".into()),
    ] {
        let arguments = binding(&[("k", field.clone())]).unwrap().unwrap();
        assert!(arguments.match_headers(&headers_of(&field)), "{field:?}");
        assert!(!arguments.match_headers(&headers_of(&Field::text("other"))), "{field:?}");
    }
    let by_text = binding(&[("k", Field::text("pdf"))]).unwrap().unwrap();
    assert!(by_text.match_headers(&headers_of(&Field::Bytes("pdf".into()))));
}

#[test]
fn match_any_without_conditions_is_legal_and_matches_nothing() {
    assert_eq!(binding(&[("x-match", Field::text("any")), ("x-a", Field::Void)]), Ok(None));
}

#[test]
fn value_that_cannot_be_matched_is_refused_unless_it_is_ignored() {
    let list = || Field::Array(Vec::new());
    assert_refused(binding(&[("tags", list())]), "'tags'");
    assert_eq!(binding(&[("x-tags", list())]), Ok(Some(Arguments::default())));
    let with_x = [("x-match", Field::text("all-with-x")), ("x-tags", list())];
    assert_refused(binding(&with_x), "'x-tags'");
}

#[test]
fn consumer_priority_is_a_clamped_integer() {
    let priority = |value| consumer_priority(&table(&[("x-priority", value)]));
    assert_eq!(consumer_priority(&Table::default()), Ok(0));
    assert_eq!(priority(Field::I8(-1)), Ok(-1));
    assert_eq!(priority(Field::I64(i64::MAX)), Ok(i16::MAX));
    assert_eq!(priority(Field::I32(i32::MIN)), Ok(i16::MIN));
    assert_refused(priority(Field::Void), "x-priority");
}

#[test]
fn stored_arguments_do_not_depend_on_integer_width() {
    let stored = arguments_json(&table(&[
        ("widths", Field::Array(vec![Field::I8(10), Field::U32(10), Field::F32(10.0)])),
        ("nested", Field::Table(table(&[("a", Field::text("first")), ("a", Field::Void)]))),
        ("decimal", Field::Decimal { scale: 1, value: (-15i32).cast_unsigned() }),
        ("nan", Field::F64(f64::NAN)),
    ]));
    let expected =
        json!({"widths": [10, 10, 10.0], "nested": {"a": "first"}, "decimal": -1.5, "nan": null});
    assert_eq!(serde_json::Value::from(stored.unwrap()), expected);
}

#[test]
fn stored_arguments_are_limited_in_size() {
    let of_size = |size: usize| {
        let text = "x".repeat(size - r#"{"k":""}"#.len());
        arguments_json(&table(&[("k", Field::text(&text))]))
    };
    assert!(of_size(ARGUMENTS_JSON_BYTES_MAX).is_ok());
    assert_refused(of_size(ARGUMENTS_JSON_BYTES_MAX + 1), "16384");
}
