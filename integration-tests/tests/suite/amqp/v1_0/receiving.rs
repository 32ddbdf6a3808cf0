//! Links on which the client receives.

use std::time::{Duration, Instant};

use anyhow::Result;
use bellwether_amqp10::{
    Attach, DeliveryState, Map, Modified, ReceiverSettleMode, SenderSettleMode, Source, Value,
    condition,
};
use bellwether_integration_tests::amqp::Endpoint;
use bellwether_integration_tests::amqp10::{Connection, Event, message, receiver};
use serde_json::json;

use super::{bodies, declare, fill, refusal};

pub async fn outcomes_requeue_count_annotate_and_dead_letter(
    client: &mut Connection,
) -> Result<()> {
    let dead = client.receiver("dead", 1).await?;
    let arguments = json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"});
    declare(client, "/queues/work", arguments).await?;
    fill(client, "work", &["m"]).await?;
    let work = client.receiver("work", 10).await?;
    let message_annotations = Map::of_symbols([
        ("x-opt-trace", Value::string("at pay()\n".repeat(1_000))),
        ("x-death", Value::string("forged")),
        ("x-opt-tries", Value::Int(1)),
    ]);
    let failed = Modified { delivery_failed: true, undeliverable_here: false, message_annotations };
    for (is_redelivered, count, outcome) in [
        (false, 0, DeliveryState::Released),
        (true, 0, DeliveryState::Modified(failed)),
        (true, 1, DeliveryState::Modified(Modified::default())),
        (true, 1, DeliveryState::Rejected(Box::default())),
    ] {
        let delivery = client.receive(work).await?;
        assert_eq!(delivery.is_redelivered(), is_redelivered, "before {outcome:?}");
        assert_eq!(delivery.message.metadata.header.delivery_count, count, "before {outcome:?}");
        let annotated = delivery.message.metadata.annotations.get("x-delivery-count");
        assert_eq!(annotated.cloned(), is_redelivered.then_some(Value::Long(1)));
        client.settle(delivery.id, outcome);
    }
    let letter = client.receive(dead).await?.message.metadata;
    assert_eq!((letter.header.first_acquirer, letter.header.delivery_count), (false, 1));
    let annotations = letter.annotations;
    assert_eq!(annotations.get("x-opt-tries"), Some(&Value::Int(1)));
    let trace = annotations.get("x-opt-trace").and_then(Value::as_str).unwrap();
    assert!(trace.starts_with("at pay()") && trace.ends_with("..."), "{trace}");
    assert_eq!(annotations.get("x-first-death-reason"), Some(&Value::string("rejected")));
    Ok(())
}

pub async fn settling_returns_no_credit_and_a_detach_requeues(
    client: &mut Connection,
) -> Result<()> {
    fill(client, "credit", &["a", "b", "c", "d"]).await?;
    let first = client.receiver("credit", 2).await?;
    let accepted = client.receive(first).await?;
    assert_eq!(client.receive(first).await?.body(), b"b");
    client.settle(accepted.id, DeliveryState::Accepted);
    let second = client.receiver("credit", 0).await?;
    assert_eq!(bodies(&client.drain(second, 1).await?), ["c"]);
    client.detach(first).await?;
    assert_eq!(bodies(&client.drain(second, 9).await?), ["b", "d"]);
    Ok(())
}

pub async fn a_closed_window_stops_deliveries(client: &mut Connection) -> Result<()> {
    fill(client, "window", &["a", "b"]).await?;
    client.incoming_window = 1;
    let consumer = client.receiver("window", 10).await?;
    assert_eq!(client.receive(consumer).await?.body(), b"a");
    // A commit takes longer than a delivery that is already due.
    fill(client, "window", &["c"]).await?;
    assert!(!client.backlog().any(|event| matches!(event, Event::Delivery(_))));
    client.incoming_window = 100;
    assert_eq!(bodies(&client.drain(consumer, 10).await?), ["b", "c"]);
    Ok(())
}

/// The broker takes four messages for a window of 64 frames, which ends within the second.
pub async fn withdrawn_credit_frees_the_parked_messages(endpoint: &Endpoint) -> Result<()> {
    let mut client = Connection::open(endpoint).await?;
    let sender = client.sender("parked").await?;
    for number in 0..3 {
        client.transfer(sender, &message(vec![number; 16_000]).encode());
    }
    client.publish(sender, &message(vec![3]).encode()).await?;
    let mut narrow = Connection::with_frame_size(endpoint, 512).await?;
    narrow.incoming_window = 64;
    let paused = narrow.receiver("parked", 10).await?;
    assert_eq!(narrow.receive(paused).await?.body()[0], 0);
    narrow.flow(paused, 0, false);
    assert_eq!(narrow.receive(paused).await?.body()[0], 1);
    let other = client.receiver("parked", 10).await?;
    for number in [2, 3] {
        assert_eq!(client.receive(other).await?.body()[0], number);
    }
    Ok(())
}

pub async fn a_dynamic_source_ends_with_its_link(client: &mut Connection) -> Result<()> {
    for capabilities in [vec![], vec!["rabbitmq:volatile-queue".into()]] {
        let source = Some(Source { dynamic: true, capabilities, ..Source::default() });
        let attach = Attach { source, snd_settle_mode: SenderSettleMode::Settled, ..receiver("") };
        let attach = Attach { rcv_settle_mode: ReceiverSettleMode::Second, ..attach };
        let Attach { handle, source, rcv_settle_mode, .. } = client.attach(attach).await?;
        assert_eq!(rcv_settle_mode, ReceiverSettleMode::Second);
        let address = source.unwrap().address.unwrap();
        client.flow(handle, 1, false);
        fill(client, &address, &["reply"]).await?;
        assert!(client.receive(handle).await?.settled);
        assert_eq!(client.manage("GET", &address, Value::Null).await?.0, 200, "{address}");
        client.detach(handle).await?;
        assert_eq!(client.manage("GET", &address, Value::Null).await?.0, 404, "{address}");
    }
    Ok(())
}

pub async fn a_stream_is_read_from_an_offset_through_a_filter(
    client: &mut Connection,
) -> Result<()> {
    declare(client, "/queues/events", json!({"x-queue-type": "stream"})).await?;
    let sender = client.sender("events").await?;
    for (body, region) in [("a", "eu"), ("b", "us"), ("c", "eu"), ("d", "us")] {
        let mut event = message(body);
        event.metadata.annotations =
            Map::of_symbols([("x-stream-filter-value", Value::string(region))]);
        event.metadata.properties.subject = Some(region.to_owned());
        assert_eq!(client.publish(sender, &event.encode()).await?, DeliveryState::Accepted);
    }
    for filter in [
        ("rabbitmq:stream-filter", Value::string("eu")),
        ("amqp:properties-filter", Value::Map(Map::of_symbols([("subject", Value::string("eu"))]))),
        ("amqp:sql-filter", Value::string("p.subject LIKE 'e%'")),
    ] {
        let filters = [("rabbitmq:stream-offset-spec", Value::ULong(1)), filter];
        let described = filters.map(|(name, it)| (name, Value::described(Value::symbol(name), it)));
        let mut attach = receiver("events");
        attach.source.as_mut().unwrap().filter = Map::of_symbols(described);
        let reader = client.attach(attach).await?.handle;
        let received = client.drain(reader, 9).await?;
        assert_eq!(bodies(&received), ["c"]);
        let offset = received[0].message.metadata.annotations.get("x-stream-offset");
        assert_eq!(offset.and_then(Value::as_integer), Some(2));
    }
    Ok(())
}

pub async fn settling_without_an_outcome_counts_as_a_failure(
    client: &mut Connection,
) -> Result<()> {
    fill(client, "undecided", &["m"]).await?;
    let link = client.receiver("undecided", 2).await?;
    let first = client.receive(link).await?;
    client.settle(first.id, DeliveryState::Received(Default::default()));
    assert_eq!(client.receive(link).await?.message.metadata.header.delivery_count, 1);
    Ok(())
}

pub async fn an_oversized_message_counts_only_against_itself(
    client: &mut Connection,
) -> Result<()> {
    fill(client, "mixed", &["before", &"x".repeat(2_000), "after"]).await?;
    let small = Attach { max_message_size: Some(1_000), ..receiver("mixed") };
    let small = client.attach(small).await?.handle;
    client.flow(small, 10, false);
    let before = client.receive(small).await?;
    client.settle(before.id, DeliveryState::Accepted);
    assert_eq!(refusal(client.receive(small).await), condition::MESSAGE_SIZE_EXCEEDED);
    let unlimited = client.receiver("mixed", 0).await?;
    let rest = client.drain(unlimited, 10).await?;
    let counts = rest.iter().map(|it| (it.body().len(), it.message.metadata.header.delivery_count));
    assert_eq!(Vec::from_iter(counts), [(2_000, 1), ("after".len(), 0)]);
    Ok(())
}

pub async fn a_flood_of_drains_is_slowed_and_misses_nothing(client: &mut Connection) -> Result<()> {
    fill(client, "polled", &["m"]).await?;
    let link = client.receiver("polled", 0).await?;
    let began = Instant::now();
    for _ in 0..15 {
        let polled = client.drain(link, 2).await?;
        assert_eq!(bodies(&polled), ["m"]);
        client.settle(polled[0].id, DeliveryState::Released);
    }
    assert!(began.elapsed() >= Duration::from_millis(300), "{:?}", began.elapsed());
    Ok(())
}

pub async fn group_id_groups_messages(client: &mut Connection) -> Result<()> {
    declare(client, "/queues/grouped", json!({"x-group-by": "group-id"})).await?;
    let sender = client.sender("grouped").await?;
    for (body, group) in [("a1", "a"), ("a2", "a"), ("b1", "b")] {
        let mut step = message(body);
        step.metadata.properties.group_id = Some(group.to_owned());
        assert_eq!(client.publish(sender, &step.encode()).await?, DeliveryState::Accepted);
    }
    let link = client.receiver("grouped", 0).await?;
    assert_eq!(bodies(&client.drain(link, 5).await?), ["a1", "b1"]);
    Ok(())
}
