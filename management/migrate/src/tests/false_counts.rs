//! RabbitMQ counts 0 messages in a quorum queue whose leader is silent.

use std::time::Duration;

use bellwether_amqp::{Method, ReplyCode};

use super::assert_failed;
use super::rig::Rig;
use super::source::Script;
use crate::QueueState;

/// Refuses a `basic.get`, as a quorum queue with a single active consumer does.
async fn refuse_get(source: &mut Script) {
    let (reply_text, class_id, method_id) = Default::default();
    let reply_code = ReplyCode::ResourceLocked.number();
    source.send(&Method::ChannelClose { reply_code, reply_text, class_id, method_id }).await;
}

#[tokio::test]
async fn a_message_behind_a_count_of_0_is_moved_without_a_requeue() {
    let rig = Rig::new(&["q"]).await;
    let script = async {
        let mut source = rig.accept_check().await;
        source.answer_get(b"a").await;
        assert_eq!(rig.confirm().await, "a");
        source.until("channel.close").await;
        assert_eq!(source.acked, 1);
        source.until("basic.get").await;
        source.send(&Method::BasicGetEmpty).await;
        source.until_closed().await;
    };
    let result = rig.run(script).await;
    assert_eq!((result.moved, result.state), (1, QueueState::Done));
}

#[tokio::test]
async fn a_queue_that_cannot_confirm_its_count_of_0_fails() {
    let mut rig = Rig::new(&["q"]).await;
    rig.options.stall_timeout = Duration::ZERO;
    let result = rig.run(async { drop(rig.accept_check().await) }).await;
    assert_failed(&result, "may have messages");
}

#[tokio::test]
async fn a_queue_that_refuses_gets_is_empty_if_its_count_includes_the_consumer() {
    for consumers in [0, 1] {
        let mut rig = Rig::new(&["q"]).await;
        if consumers == 0 {
            rig.options.stall_timeout = Duration::from_millis(400);
        }
        let script = async {
            let mut source = rig.accept_check().await;
            refuse_get(&mut source).await;
            source.until("basic.consume").await;
            source.counts = (0, consumers);
            source.until_closed().await;
        };
        let result = rig.run(script).await;
        match consumers {
            0 => assert_failed(&result, "no progress"),
            _ => assert_eq!(result.state, QueueState::Done),
        }
    }
}

#[tokio::test]
async fn a_false_count_does_not_hide_the_consumer_of_a_broken_connection() {
    let rig = Rig::new(&["q"]).await;
    let script = async {
        let mut broken = rig.accept(1, 0).await;
        broken.until("basic.consume").await;
        drop(broken);

        let mut source = rig.accept_check().await;
        source.counts = (0, 1);
        source.send(&Method::BasicGetEmpty).await;
        source.until_closed().await;

        let mut source = rig.deliver(&[b"a"], true).await;
        assert_eq!(rig.confirm().await, "a");
        source.until_closed().await;
    };
    let result = rig.run(script).await;
    assert_eq!((result.moved, result.state), (1, QueueState::Done));
}
