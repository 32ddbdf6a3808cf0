//! The runner between scripted AMQP servers, on a paused clock.

mod progress;
mod rig;

use bellwether_amqp::Method;

use crate::{DeleteAfter, FederatedExchange, Kind, Link, Progress, State};
use rig::{Rig, shovel};

/// The previous runner has copied the binding. The server fails at an `exchange.delete` before it.
#[tokio::test(start_paused = true)]
async fn a_binding_that_is_added_while_a_runner_waits_for_its_turn_stays_upstream() {
    let rig = Rig::new(Progress::default());
    let kind = Kind::Exchange(FederatedExchange { max_hops: 1, ..FederatedExchange::default() });
    rig.drive(Link { kind, ..shovel(DeleteAfter::Never) }, async {
        let _target = rig.accept("confirm.select").await;
        let mut source = rig.accept("basic.qos").await;
        rig.exchange.lock().unwrap().bindings.push(Default::default());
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
