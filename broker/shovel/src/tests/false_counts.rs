//! RabbitMQ counts 0 messages in a quorum queue whose leader is silent.

use bellwether_amqp::{Frame, Method, ReplyCode};

use super::federated_exchange;
use super::rig::{Rig, Server, reply_to, shovel};
use crate::{Backlog, DeleteAfter, Progress, clean_up};

/// How the queue answers a `basic.get`.
#[derive(Clone, Copy, Debug)]
enum Get {
    Empty,
    Message,
    Refused,
    Silence,
}

/// Counts 0 and answers `basic.get` with `get`, until the link has sent one of the methods `last`.
/// Returns that method's name.
async fn serve(server: &mut Server, get: Get, last: &[&str]) -> &'static str {
    loop {
        let Frame::Method { payload, .. } = server.frame().await else { continue };
        let method = Method::decode(payload).unwrap();
        match method.name() {
            "basic.get" => answer(server, get).await,
            "channel.close-ok" => {}
            name => server.send(usual_reply(name, &method), None).await,
        }
        if last.contains(&method.name()) {
            return method.name();
        }
    }
}

fn usual_reply(name: &str, method: &Method) -> Method {
    match name {
        "queue.declare" => {
            Method::QueueDeclareOk { queue: String::new(), message_count: 0, consumer_count: 0 }
        }
        "queue.delete" => Method::QueueDeleteOk { message_count: 0 },
        "exchange.delete" => Method::ExchangeDeleteOk,
        "connection.close" => Method::ConnectionCloseOk,
        // The probe for a stream.
        "basic.consume" => refusal(ReplyCode::PreconditionFailed),
        _ => reply_to(method).unwrap(),
    }
}

async fn answer(server: &mut Server, get: Get) {
    match get {
        Get::Empty => server.send(Method::BasicGetEmpty, None).await,
        Get::Message => {
            let (exchange, routing_key, redelivered, message_count) = Default::default();
            let delivery_tag = 1;
            let found = Method::BasicGetOk {
                delivery_tag,
                redelivered,
                exchange,
                routing_key,
                message_count,
            };
            server.send(found, Some("job")).await;
        }
        Get::Refused => server.send(refusal(ReplyCode::ResourceLocked), None).await,
        Get::Silence => {}
    }
}

fn refusal(code: ReplyCode) -> Method {
    let (reply_text, class_id, method_id) = Default::default();
    Method::ChannelClose { reply_code: code.number(), reply_text, class_id, method_id }
}

#[tokio::test(start_paused = true)]
async fn a_removed_link_deletes_its_queue_only_if_a_get_finds_it_empty() {
    for (get, expected) in [
        (Get::Empty, "queue.delete"),
        (Get::Message, "connection.close"),
        (Get::Refused, "connection.close"),
    ] {
        let (rig, link) = (Rig::new(Progress::default()), federated_exchange());
        let script = async {
            let mut source = rig.accept_as("RabbitMQ", "channel.open").await;
            serve(&mut source, get, &["queue.delete", "connection.close"]).await
        };
        let ((), last) = tokio::join!(clean_up(&link, &rig, Backlog::Keep), script);
        assert_eq!(last, expected, "{get:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_link_keeps_a_queue_that_does_not_answer() {
    let (rig, link) = (Rig::new(Progress::default()), federated_exchange());
    let script = async {
        let mut source = rig.accept_as("RabbitMQ", "channel.open").await;
        let last = serve(&mut source, Get::Silence, &["basic.get", "queue.delete"]).await;
        assert_eq!(last, "basic.get");
        source
    };
    let ((), mut source) = tokio::join!(clean_up(&link, &rig, Backlog::Keep), script);
    assert!(!source.methods_until_closed().await.contains(&"queue.delete"));
}

#[tokio::test(start_paused = true)]
async fn a_shovel_for_the_queue_length_counts_again_after_a_false_count() {
    let rig = Rig::new(Progress::default());
    rig.drive(shovel(DeleteAfter::QueueLength), async {
        let _target = rig.accept("confirm.select").await;
        let mut first = rig.accept_as("RabbitMQ", "channel.open").await;
        serve(&mut first, Get::Message, &["basic.get"]).await;
        assert_eq!(rig.stored().remaining, None);
        let _second = rig.accept("basic.consume").await;
        assert_eq!(rig.stored().remaining, Some(8));
    })
    .await;
}
