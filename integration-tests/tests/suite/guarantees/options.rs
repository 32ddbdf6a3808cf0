//! Each option of the table is set through the Rust client, and read back through the CLI.
//! `test_option_interfaces.py` covers the other interfaces.

use std::time::Duration;

use bellwether_client::{Deduplication, GroupBy, Overflow, QueueOptions, QueueUpdate, RetryDelays};
use bellwether_options::{Home, Kind, SPECS, key, value_text};
use serde_json::{Value, json};

use super::scenario::Scenario;

/// Gives `options` the option of this key and those that it depends on. Returns its value.
fn set(key: &str, options: &mut QueueOptions) -> Value {
    let QueueOptions { limits, dead_letters, deduplication, .. } = options;
    match key {
        key::SINGLE_ACTIVE_CONSUMER => options.single_active_consumer = true,
        key::GROUP_BY => options.group_by = Some(GroupBy::RoutingKey),
        key::MAX_PRIORITY => limits.max_priority = Some(7),
        key::MESSAGE_TTL => limits.message_ttl_ms = Some(60_000),
        key::EXPIRES => options.lifetime.expires_ms = Some(3_600_000),
        key::MAX_LENGTH | key::MAX_BYTES | key::OVERFLOW => {
            (limits.max_length, limits.max_bytes) = (Some(7), Some(60_000));
            limits.overflow = Overflow::RejectPublish;
        }
        key::DELIVERY_LIMIT => limits.delivery_limit = Some(7),
        key::DEAD_LETTER_EXCHANGE | key::DEAD_LETTER_KEY => {
            dead_letters.exchange = "amq.topic".parse().ok();
            dead_letters.routing_key = "failed".parse().ok();
        }
        key::RETRY_MIN | key::RETRY_MAX | key::RETRY_FACTOR | key::RETRY_JITTER => {
            let (first_ms, most_ms) = (7, 60_000);
            limits.retries =
                Some(RetryDelays { first_ms, most_ms, factor_percent: 700, jitter_percent: 50 });
        }
        key::RETRY_TYPE => {
            *options = options.clone().with_option(key, "failed").with_option(key::RETRY_MIN, 7);
        }
        key::DEDUPLICATE_BY => *deduplication = Some(Deduplication::by_message_id()),
        key::DEDUPLICATION | key::DEDUPLICATION_HEADER | key::CACHE_TTL | key::CACHE_SIZE => {
            let by_header = Deduplication::by_header("order");
            *deduplication = Some(by_header.cache_ttl(Duration::from_mins(1)).cache_size(7));
        }
        _ => *options = options.clone().with_option(key, 60_000),
    }
    match key {
        key::SINGLE_ACTIVE_CONSUMER | key::DEDUPLICATION => json!(true),
        key::MAX_PRIORITY | key::MAX_LENGTH | key::DELIVERY_LIMIT | key::CACHE_SIZE => json!(7),
        key::RETRY_MIN | key::RETRY_FACTOR => json!(7),
        key::RETRY_JITTER => json!(0.5),
        key::EXPIRES => json!(3_600_000),
        key::GROUP_BY => json!("routing-key"),
        key::OVERFLOW => json!("reject-publish"),
        key::DEAD_LETTER_EXCHANGE => json!("amq.topic"),
        key::DEAD_LETTER_KEY | key::RETRY_TYPE => json!("failed"),
        key::DEDUPLICATE_BY => json!("message-id"),
        key::DEDUPLICATION_HEADER => json!("order"),
        _ => json!(60_000),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_declares_and_updates_every_option_that_it_has() {
    let scenario = Scenario::start().await;
    let client = scenario.driver.client();
    let in_effect = async |queue: &str| {
        let described = scenario.run_cli_json(&["queue", "describe", queue]).await.json();
        described["effective_options"].clone()
    };
    let has_name = SPECS.iter().filter(|it| it.home == Home::Further || !it.names[1].is_empty());
    // These two choose the replicas and concern streams.
    for spec in has_name.filter(|it| it.key != key::GROUP_SIZE && it.kind != Kind::Interval) {
        let mut options = QueueOptions::default();
        let value = set(spec.key, &mut options);
        for is_new in [true, false] {
            let declared = client.declare_with(spec.key, options.clone()).await.unwrap();
            assert_eq!(declared.created, is_new, "{}", spec.key);
        }
        let declared = in_effect(spec.key).await;
        assert_eq!(declared[spec.key], value, "{}", spec.key);
        if !spec.is_updatable {
            continue;
        }

        let updated = format!("updated-{}", spec.key);
        let deduplication = options.deduplication.map(|_| Deduplication::by_header("order"));
        let plain = QueueOptions { deduplication, ..QueueOptions::default() };
        client.declare_with(&updated, plain).await.unwrap();
        let mut update = QueueUpdate::default();
        for key in SPECS.iter().filter(|it| it.is_updatable).map(|it| it.key) {
            let is_implied = key == key::DELIVERY_LIMIT && spec.key != key;
            if let Some(value) = declared.get(key).filter(|_| !is_implied) {
                update = update.option(key, Some(&value_text(value)));
            }
        }
        client.update_queue(&updated, update).await.unwrap();
        assert_eq!(in_effect(&updated).await, declared, "{}", spec.key);
    }
}
