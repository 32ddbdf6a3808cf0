//! The mock client, used as an application's unit tests use it.

use std::time::Duration;

use bellwether_client::{Client, Delivery, Headers, Message, Outcome, Producer, Step, Verdict};

use crate::support::soon;

async fn invoice(client: &Client, invoices: &Producer, order: &Delivery) -> Verdict {
    let asking = client.request("prices", order.body().clone(), Duration::from_secs(20));
    let Ok(price) = asking.await else { return Verdict::Reject };
    let invoice = Message::new(price.body().clone()).with_deduplication_key("order-1").unwrap();
    match invoices.send_and_confirm(invoice.with_headers(Headers::default()).unwrap()).await {
        Ok(()) => Verdict::Ack,
        Err(_) => Verdict::Requeue,
    }
}

#[tokio::test]
async fn handler_that_requests_and_publishes_needs_no_broker() {
    let (client, broker) = Client::mock().await;
    broker.reply_to("prices", |request| Message::new(format!("{} EUR", request.body().len())));
    let invoices = client.producer().to_queue("invoices").start().await.unwrap();
    let (order, _) = Delivery::mock("apples");
    assert_eq!(soon("a verdict", invoice(&client, &invoices, &order)).await, Verdict::Ack);
    let [sent] = &broker.published_to("invoices")[..] else { panic!("{broker:?}") };
    assert_eq!(sent.body(), "6 EUR");
    assert_eq!(sent.text_header("x-deduplication-header").as_deref(), Some("order-1"));

    broker.refuse("invoices");
    assert_eq!(soon("a verdict", invoice(&client, &invoices, &order)).await, Verdict::Requeue);
    broker.refuse("prices");
    assert_eq!(soon("a verdict", invoice(&client, &invoices, &order)).await, Verdict::Reject);
    let keys: Vec<_> = broker.published().iter().map(|it| it.routing_key().to_owned()).collect();
    assert_eq!(keys, ["prices", "invoices", "prices"]);
}

#[tokio::test]
async fn mock_takes_bulk_and_refuses_what_it_cannot_do() {
    let (client, broker) = Client::mock().await;
    let events = client.producer().exchange("events").start().await.unwrap();
    for number in 0..3_000 {
        let event = Message::new(vec![0; 1_000]).with_key(format!("key.{}", number % 2)).unwrap();
        drop(events.send(event).await.unwrap());
    }
    soon("the confirms", events.flush()).await.unwrap();
    let odd = broker.published_to("key.1");
    assert_eq!((odd.len(), odd[0].exchange()), (1_500, "events"));

    let error = soon("a refusal", client.declare("orders")).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotDone);
    assert!(error.to_string().contains("mock"), "{error}");
    soon("the close", client.close()).await.unwrap();
}

#[tokio::test]
async fn mock_shows_all_messages_of_a_step_or_none() {
    let (_client, broker) = Client::mock().await;
    let step = Step::ack().publish_to_queue("invoices", "6 EUR").publish("audit", "priced", "17");
    let (order, outcome) = broker.delivery("apples");
    order.finish(step.clone()).await.unwrap();
    assert_eq!((outcome.verdict(), outcome.published().len()), (Some(Verdict::Ack), 2));
    assert_eq!(broker.published_to("priced")[0].exchange(), "audit");

    broker.refuse("priced");
    let (order, outcome) = broker.delivery("apples");
    assert_eq!(order.finish(step).await.unwrap_err().outcome(), Outcome::NotDone);
    assert_eq!((outcome.verdict(), outcome.published().len()), (Some(Verdict::Requeue), 0));
    assert_eq!(broker.published_to("invoices").len(), 1);
}
