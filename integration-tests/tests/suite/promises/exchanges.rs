//! Topic and headers exchanges, exchanges that are bound to exchanges, alternates, and what is mandatory, while leaders die and brokers restart.

use bellwether_client::{
    Arguments, Binding, ErrorCode, ExchangeKind, ExchangeName, ExchangeOptions, HeaderValue,
    Headers, Message, Outcome, PublishError, QueueName, RoutingKey,
};

use super::story::{Story, body};

const QUEUES: [&str; 4] = ["all", "eu", "pdf", "rest"];

fn headers(format: &str) -> Headers {
    Headers([("format".to_owned(), HeaderValue::Text(format.to_owned()))].into())
}

/// `shop` (topic) goes to `all` by any key of orders, twice over, and to `copies` (headers); what it does not take goes to `lost`.
async fn topology(story: &Story) {
    for queue in QUEUES {
        story.queue(queue).await;
    }
    let client = story.driver.client();
    client.declare_exchange("lost", ExchangeKind::Fanout).await.unwrap();
    let alternate = Some(ExchangeName::new("lost").unwrap());
    let shop = ExchangeOptions { alternate, ..ExchangeKind::Topic.into() };
    client.declare_exchange("shop", shop).await.unwrap();
    let copies = ExchangeOptions { internal: true, ..ExchangeKind::Headers.into() };
    client.declare_exchange("copies", copies).await.unwrap();
    client.bind_exchange("shop", "copies", "order.#").await.unwrap();
    for (queue, key) in [("all", "order.#"), ("all", "#.eu"), ("eu", "*.eu")] {
        client.bind("shop", queue, key).await.unwrap();
    }
    client.bind("lost", "rest", "").await.unwrap();
    let to_pdf = Binding::of_queue(
        ExchangeName::new("copies").unwrap(),
        QueueName::new("pdf").unwrap(),
        RoutingKey::new("").unwrap(),
    );
    let arguments = Arguments::try_from(headers("pdf")).unwrap();
    client.bind_with(Binding { arguments, ..to_pdf }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_queue_gets_what_its_bindings_take_once_while_leaders_die() {
    let mut story = Story::begins().await;
    topology(&story).await;
    let producer = story.driver.client().producer().exchange("shop").named("shop", 1);
    let producer = producer.start().await.unwrap();
    let mut receipts = Vec::new();
    for number in 0..300 {
        if number == 3 {
            // Of a key whose route was never told nobody knows whether it goes the same way again: that would be `Rerouted`.
            producer.flush().await.unwrap();
        }
        if number == 100 {
            story.cluster.kill_leader_of("all").await.unwrap();
        }
        if number == 200 {
            story.cluster.start_brokers().await.unwrap();
            story.cluster.kill_leader_of("eu").await.unwrap();
        }
        let (key, format) =
            [("order.eu", "pdf"), ("order.us", "txt"), ("invoice.us", "pdf")][number % 3];
        let message = Message::new(body(number as u64)).with_key(key).unwrap();
        let message = message.with_headers(headers(format)).unwrap();
        receipts.push(producer.send(message).await.unwrap());
    }
    for (number, receipt) in receipts.into_iter().enumerate() {
        let queues = receipt.queues().await.unwrap();
        // Nobody changes bindings here: whoever is asked tells the same.
        assert_eq!(queues, Some([3, 1, 1][number % 3]), "message {number}");
    }
    let every =
        |takes: fn(u64) -> bool| (0..300).filter(|number| takes(*number)).collect::<Vec<_>>();
    story.cluster.start_brokers().await.unwrap();
    story.cluster.whole(&QUEUES).await.unwrap();
    assert_eq!(story.drain("all").await, every(|number| number % 3 != 2));
    assert_eq!(story.drain("eu").await, every(|number| number % 3 == 0));
    assert_eq!(story.drain("pdf").await, every(|number| number % 3 == 0));
    assert_eq!(story.drain("rest").await, every(|number| number % 3 == 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_nobody_takes_comes_back_when_it_is_mandatory_also_after_a_restart_of_all_brokers() {
    let mut story = Story::begins().await;
    topology(&story).await;
    for broker in [1, 2, 3] {
        story.cluster.broker(broker).kill().unwrap();
    }
    story.cluster.start_brokers().await.unwrap();
    story.cluster.whole(&QUEUES).await.unwrap();
    let client = story.driver.client();
    client.delete_exchange("lost").await.unwrap();
    let producer = client.producer().exchange("shop").mandatory().start().await.unwrap();
    let taken = producer.send(Message::new("a").with_key("order.eu").unwrap()).await.unwrap();
    assert_eq!(taken.queues().await.unwrap(), Some(2));
    let lost = Message::new("b").with_key("invoice.us").unwrap();
    let error = producer.send_and_confirm(lost).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotDone);
    let PublishError::Unroutable { message } = error else { panic!("{error:?}") };
    assert!(message.contains("\"shop\"") && message.contains("\"invoice.us\""), "{message}");
    let internal = Message::new("c").to_exchange("copies").unwrap();
    let error = producer.send_and_confirm(internal).await.unwrap_err();
    assert!(
        matches!(&error, PublishError::Refused { code: ErrorCode::NotAllowed, message } if message.contains("internal")),
        "{error:?}"
    );
    // Without being asked for it, it is dropped and confirmed, and the receipt says so.
    let dropping =
        client.producer().exchange("shop").routing_key("invoice.us").start().await.unwrap();
    assert_eq!(dropping.send("d").await.unwrap().queues().await.unwrap(), Some(0));
    assert_eq!(story.left_in("all").await, 1);
}

/// Each change makes the broker refuse the producer's next frame, which the client resends.
#[tokio::test(flavor = "multi_thread")]
async fn a_running_producer_follows_a_moved_binding_without_errors() {
    let story = Story::begins().await;
    let client = story.driver.client();
    client.declare_exchange("shop", ExchangeKind::Direct).await.unwrap();
    for queue in ["old", "new"] {
        story.queue(queue).await;
    }
    let producer = client.producer().exchange("shop").routing_key("key").start().await.unwrap();
    for (queue, numbers) in [("old", 0..100), ("new", 100..200)] {
        client.bind("shop", queue, "key").await.unwrap();
        for number in numbers.clone() {
            drop(producer.send(body(number)).await.unwrap());
        }
        producer.flush().await.unwrap();
        client.unbind("shop", queue, "key").await.unwrap();
        assert_eq!(story.drain(queue).await, numbers.collect::<Vec<_>>());
    }
    assert_eq!(story.left_in("old").await, 0);
}
