//! Topic, headers and hash exchanges, exchange-to-exchange bindings, alternate exchanges and
//! mandatory publishes, across failovers and restarts.

use bellwether_client::admin::AmqpDeclaration;
use bellwether_client::{
    Arguments, Binding, ErrorCode, ExchangeKind, ExchangeName, ExchangeOptions, HeaderValue,
    Headers, Message, Outcome, PublishError, QueueName, RoutingKey,
};

use super::scenario::{Scenario, body};

const QUEUES: [&str; 4] = ["all", "eu", "pdf", "rest"];

fn headers(format: &str) -> Headers {
    Headers([("format".to_owned(), HeaderValue::Text(format.to_owned()))].into())
}

/// `shop` (topic) routes orders to `all`, with two overlapping bindings, and to `copies` (headers).
/// Its alternate exchange is `lost`.
async fn topology(scenario: &Scenario) {
    for queue in QUEUES {
        scenario.queue(queue).await;
    }
    let client = scenario.driver.client();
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
async fn every_queue_gets_its_matching_messages_once_across_failovers() {
    let mut scenario = Scenario::start().await;
    topology(&scenario).await;
    let producer = scenario.driver.client().producer().exchange("shop").named("shop", 1);
    let producer = producer.start().await.unwrap();
    let mut receipts = Vec::new();
    for number in 0..300 {
        if number == 3 {
            // Let the producer learn each key's route first. Otherwise it cannot tell whether a
            // resend takes the same route, and reports `Rerouted`.
            producer.flush().await.unwrap();
        }
        if number == 100 {
            scenario.cluster.kill_leader_of("all").await.unwrap();
        }
        if number == 200 {
            scenario.cluster.start_brokers().await.unwrap();
            scenario.cluster.kill_leader_of("eu").await.unwrap();
        }
        let (key, format) =
            [("order.eu", "pdf"), ("order.us", "txt"), ("invoice.us", "pdf")][number % 3];
        let message = Message::new(body(number as u64)).with_key(key).unwrap();
        let message = message.with_headers(headers(format)).unwrap();
        receipts.push(producer.send(message).await.unwrap());
    }
    for (number, receipt) in receipts.into_iter().enumerate() {
        let queues = receipt.queues().await.unwrap();
        // The bindings do not change, so every broker reports the same count.
        assert_eq!(queues, Some([3, 1, 1][number % 3]), "message {number}");
    }
    let every =
        |takes: fn(u64) -> bool| (0..300).filter(|number| takes(*number)).collect::<Vec<_>>();
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&QUEUES).await.unwrap();
    assert_eq!(scenario.drain("all").await, every(|number| number % 3 != 2));
    assert_eq!(scenario.drain("eu").await, every(|number| number % 3 == 0));
    assert_eq!(scenario.drain("pdf").await, every(|number| number % 3 == 0));
    assert_eq!(scenario.drain("rest").await, every(|number| number % 3 == 2));
}

/// Every broker is killed in turn, so the producer resends through others. A resend that went to
/// another queue than the first send would be stored twice (G7).
#[tokio::test(flavor = "multi_thread")]
async fn random_exchange_stores_each_message_in_one_queue_across_failovers() {
    let mut scenario = Scenario::start().await;
    let client = scenario.driver.client().clone();
    let arguments = r#"{"x-bellwether-type":"x-random"}"#.to_owned();
    let declaration = AmqpDeclaration { durable: true, arguments };
    client.declare_amqp_exchange("dice", ExchangeKind::Fanout.into(), declaration).await.unwrap();
    let as_fanout = client.declare_exchange("dice", ExchangeKind::Fanout).await.unwrap_err();
    assert!(as_fanout.to_string().contains("it is x-random"), "{as_fanout}");
    for queue in QUEUES {
        scenario.queue(queue).await;
        client.bind("dice", queue, "").await.unwrap();
    }
    // A native bind does not wait for the other brokers. After a restart, all route alike.
    scenario.cluster.kill_all().unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&QUEUES).await.unwrap();
    let producer = client.producer().exchange("dice").named("dice", 1).start().await.unwrap();
    // The first confirm tells the producer the route.
    producer.send_and_confirm(body(0)).await.unwrap();
    let mut receipts = Vec::new();
    for broker in 1..=3 {
        for number in 1..=500 {
            receipts.push(producer.send(body(u64::from(broker - 1) * 500 + number)).await.unwrap());
        }
        scenario.cluster.broker(broker).kill().unwrap();
        for receipt in receipts.drain(..) {
            receipt.await.unwrap();
        }
        scenario.cluster.start_brokers().await.unwrap();
        scenario.cluster.whole(&QUEUES).await.unwrap();
    }
    let mut all = Vec::new();
    for queue in QUEUES {
        let stored = scenario.drain(queue).await;
        assert!(stored.len() > 250, "{queue} got only {} of 1,501 messages", stored.len());
        all.extend(stored);
    }
    all.sort_unstable();
    assert_eq!(all, (0..=1500).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn unroutable_mandatory_message_is_refused_after_a_restart_of_all_brokers() {
    let mut scenario = Scenario::start().await;
    topology(&scenario).await;
    for broker in [1, 2, 3] {
        scenario.cluster.broker(broker).kill().unwrap();
    }
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&QUEUES).await.unwrap();
    let client = scenario.driver.client();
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
    // Without `mandatory`, an unroutable message is dropped and confirmed with zero queues.
    let dropping =
        client.producer().exchange("shop").routing_key("invoice.us").start().await.unwrap();
    assert_eq!(dropping.send("d").await.unwrap().queues().await.unwrap(), Some(0));
    assert_eq!(scenario.queue_depth("all").await, 1);
}

/// Each change makes the broker refuse the producer's next frame, which the client resends.
#[tokio::test(flavor = "multi_thread")]
async fn a_running_producer_follows_a_moved_binding_without_errors() {
    let scenario = Scenario::start().await;
    let client = scenario.driver.client();
    client.declare_exchange("shop", ExchangeKind::Direct).await.unwrap();
    for queue in ["old", "new"] {
        scenario.queue(queue).await;
    }
    let producer = client.producer().exchange("shop").routing_key("key").start().await.unwrap();
    for (queue, numbers) in [("old", 0..100), ("new", 100..200)] {
        client.bind("shop", queue, "key").await.unwrap();
        for number in numbers.clone() {
            drop(producer.send(body(number)).await.unwrap());
        }
        producer.flush().await.unwrap();
        client.unbind("shop", queue, "key").await.unwrap();
        assert_eq!(scenario.drain(queue).await, numbers.collect::<Vec<_>>());
    }
    assert_eq!(scenario.queue_depth("old").await, 0);
}
