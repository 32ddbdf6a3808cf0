//! The runner between scripted AMQP servers, on a paused clock.

mod false_counts;
mod foreign;
mod progress;
mod rig;

use bellwether_amqp::{BasicProperties, ContentHeader, Frame, Method};

use crate::{DeleteAfter, FederatedExchange, Kind, Link, LocalExchange, Progress, State};
use rig::{Rig, shovel};

fn federated_exchange() -> Link {
    let kind = Kind::Exchange(FederatedExchange { max_hops: 1, ..FederatedExchange::default() });
    Link { kind, ..shovel(DeleteAfter::Never) }
}

#[tokio::test(start_paused = true)]
async fn a_message_without_a_delivery_mode_reaches_another_broker_as_persistent() {
    Rig::run(&[], async |_, mut source, mut target| {
        source.deliver(1, "durable", None).await;
        let properties = loop {
            if let Frame::Header { payload, .. } = target.frame().await {
                let header = ContentHeader::decode(payload).unwrap();
                break BasicProperties::decode(&header.properties).unwrap();
            }
        };
        assert_eq!(properties.delivery_mode, Some(2));
    })
    .await;
}

/// Another runner may have copied a binding while this one waited for its turn.
#[tokio::test(start_paused = true)]
async fn a_runner_without_current_bindings_routes_only_once_it_has_found_its_marker() {
    let rig = Rig::new(Progress::default());
    rig.drive(federated_exchange(), async {
        let mut target = rig.accept("confirm.select").await;
        let mut source = rig.accept_as("Bellwether", "basic.consume").await;
        source.deliver(1, "unchecked", None).await;
        while rig.monitor.status().pending == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        drop(source);

        let mut source = rig.accept_as("Bellwether", "basic.consume").await;
        source.deliver(1, "checked", None).await;
        source.until("exchange.declare").await;
        assert_eq!(target.published().await, "checked");

        *rig.exchange.lock() = Some(LocalExchange::default());
        source.until("queue.bind").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn another_brokers_backlog_cannot_delay_the_check_of_the_marker() {
    let rig = Rig::new(Progress::default());
    rig.drive(federated_exchange(), async {
        let mut target = rig.accept("confirm.select").await;
        let mut source = rig.accept("basic.qos").await;
        source.until("exchange.declare").await;
        source.until("basic.consume").await;
        source.deliver(1, "a", None).await;
        assert_eq!(target.published().await, "a");
    })
    .await;
}

/// The previous runner has copied the binding. The server fails at an `exchange.delete` before it.
#[tokio::test(start_paused = true)]
async fn a_binding_that_is_added_while_a_runner_waits_for_its_turn_stays_upstream() {
    let rig = Rig::new(Progress::default());
    *rig.exchange.lock() = Some(LocalExchange::default());
    rig.drive(federated_exchange(), async {
        let _target = rig.accept("confirm.select").await;
        let mut source = rig.accept("basic.qos").await;
        rig.exchange.lock().as_mut().unwrap().bindings.push(Default::default());
        source.until("exchange.bind").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_returned_message_is_sent_again_before_any_ack_covers_it() {
    let status = Rig::run(&["a", "b", "c"], async |_, mut source, mut target| {
        let (reply_code, reply_text, exchange) = Default::default();
        let routing_key = "q".to_owned();
        let returned = Method::BasicReturn { reply_code, reply_text, exchange, routing_key };
        target.send(returned, Some("b")).await;
        target.send(Method::BasicAck { delivery_tag: 3, multiple: true }, None).await;
        source.until("basic.ack").await;
        assert_eq!(target.published().await, "b");
        target.ack(4).await;
        source.until("basic.ack").await;
        assert_eq!(source.acks, [(1, true), (3, true)]);
    });
    assert_eq!(status.await.forwarded, 3);
}

#[tokio::test(start_paused = true)]
async fn a_lost_target_is_replaced_without_a_requeue_and_the_resend_is_reported() {
    let status = Rig::run(&["a", "b"], async |rig, mut source, mut target| {
        target.ack(2).await;
        drop(target);
        let mut target = rig.accept("confirm.select").await;
        assert_eq!(target.published().await, "a");
        target.ack(1).await;
        source.until("basic.ack").await;
        assert_eq!(source.acks, [(2, true)]);
    });
    assert_eq!(status.await.possible_duplicates, 1);
}

#[tokio::test(start_paused = true)]
async fn a_blocked_link_says_why_and_does_not_return_to_a_lost_source() {
    Rig::run(&["a", "b"], async |rig, source, mut target| {
        drop(source);
        for tag in 2..14 {
            target.nack_up_to(tag).await;
            assert_eq!(target.published().await, "a");
        }
        let state = rig.monitor.status().state;
        assert!(matches!(&state, State::Blocked(why) if why.contains("nacks")), "{state:?}");
        assert!(rig.waiting.lock().await.is_empty());
        target.ack(14).await;
        assert_eq!(rig.accept("basic.consume").await.acks, []);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_stop_acks_only_what_was_confirmed() {
    Rig::run(&["a", "b"], async |rig, mut source, mut target| {
        target.nack_up_to(1).await;
        target.ack(2).await;
        rig.stop.cancel();
        source.until("channel.close").await;
        assert_eq!(source.acks, [(2, false)]);
    })
    .await;
}
