//! The scheduler and transfers, against a scripted source.

mod false_counts;
mod rig;
mod source;

use std::time::Duration;

use bellwether_amqp::{Frame, Method, encode_deliver};
use bellwether_client::PublishError;
use bytes::BytesMut;
use tokio::net::TcpListener;

use crate::{QueueProgress, QueueState, Source, SourceTls};
use rig::{BYTES_MAX, Rig};
use source::Script;

#[track_caller]
fn assert_failed(result: &QueueProgress, reason: &str) {
    let QueueState::Failed(why) = &result.state else { panic!("{result:?}") };
    assert!(why.contains(reason), "{why}");
}

#[tokio::test]
async fn an_ack_waits_for_the_confirms_of_all_earlier_messages() {
    let rig = Rig::new(&["q"]).await;
    let script = async {
        let mut source = rig.deliver(&[b"a", b"", b"c"], false).await;
        let (first, second, third) = (rig.sent().await, rig.sent().await, rig.sent().await);
        assert_eq!([&first.body, &second.body, &third.body], ["a", "", "c"]);
        third.outcome.send(Ok(())).unwrap();
        first.outcome.send(Ok(())).unwrap();
        source.until("basic.ack").await;
        assert_eq!(source.acked, 1);
        second.outcome.send(Ok(())).unwrap();
        source.until_closed().await;
        assert_eq!(source.acked, 3);
    };
    let done = QueueProgress { moved: 3, bytes: 2, state: QueueState::Done, ..Default::default() };
    assert_eq!(rig.run(script).await, done);
}

#[tokio::test]
async fn a_refused_message_is_not_acked_although_a_later_one_is_confirmed() {
    let rig = Rig::new(&["q"]).await;
    let script = async {
        let mut source = rig.deliver(&[b"a", b"b", b"c"], false).await;
        rig.confirm().await;
        let refused = rig.sent().await;
        rig.confirm().await;
        refused.outcome.send(Err(PublishError::NoSuchQueue { message: "gone".into() })).unwrap();
        source.until_closed().await;
        assert_eq!(source.acked, 1);
    };
    assert_failed(&rig.run(script).await, "gone");
}

#[tokio::test]
async fn an_oversized_message_stops_its_queue_and_stays_at_the_source() {
    let rig = Rig::new(&["q"]).await;
    let script = async {
        let mut source = rig.deliver(&[b"a", &vec![0; BYTES_MAX + 1], b"c"], false).await;
        assert_eq!(rig.confirm().await, "a");
        source.until_closed().await;
        assert_eq!((source.acked, rig.has_sent_more().await), (1, false));
    };
    let result = rig.run(script).await;
    assert_failed(&result, "message-bytes-max");
    assert_eq!((result.moved, result.waiting), (1, 2));
}

#[tokio::test]
async fn after_a_lost_connection_the_old_consumer_must_go_before_a_new_one_starts() {
    let rig = Rig::new(&["q"]).await;
    let script = async {
        let source = rig.deliver(&[b"a"], false).await;
        let unacked = rig.sent().await;
        drop(source);
        unacked.outcome.send(Ok(())).unwrap();
        // The old consumer holds the only message, so the queue looks empty.
        let mut source = rig.accept(0, 1).await;
        assert!(!source.until_closed().await.contains(&"basic.consume"));
        let mut source = rig.deliver(&[b"a"], true).await;
        rig.confirm().await;
        source.until_closed().await;
        assert_eq!(source.acked, 1);
    };
    let result = rig.run(script).await;
    assert_eq!((result.moved, result.redelivered, result.state), (2, 1, QueueState::Done));
}

#[tokio::test]
async fn repeated_interruptions_stop_before_the_delivery_limit() {
    let rig = Rig::new(&["q"]).await;
    let script = async {
        for _ in 0..5 {
            let mut source = rig.accept(1, 0).await;
            source.until("basic.consume").await;
            let mut without_content = BytesMut::new();
            encode_deliver(&mut without_content, 1, "", 1, true, "", "q");
            source.write(&without_content).await;
        }
    };
    assert_failed(&rig.run(script).await, "delivery limit");
}

#[tokio::test]
async fn a_stop_finishes_the_messages_in_flight() {
    let mut rig = Rig::new(&["q"]).await;
    rig.options.follow = true;
    let script = async {
        let mut source = rig.deliver(&[b"a", b"b"], false).await;
        rig.stop.cancel();
        source.until("basic.cancel").await;
        assert_eq!([rig.confirm().await, rig.confirm().await], ["a", "b"]);
        source.until("channel.close").await;
        assert_eq!(source.acked, 2);
        source.until_closed().await;
    };
    assert_eq!(rig.run(script).await, QueueProgress { moved: 2, bytes: 2, ..Default::default() });
}

#[tokio::test]
async fn a_full_target_gets_nothing_until_it_has_room() {
    let rig = Rig::new(&["q"]).await;
    rig.room.set(1);
    let script = async {
        let mut source = rig.deliver(&[b"a", b"b"], false).await;
        rig.confirm().await;
        source.until("basic.ack").await;
        assert!(!rig.has_sent_more().await);
        rig.room.set(1);
        assert_eq!(rig.confirm().await, "b");
        source.until_closed().await;
    };
    assert_eq!(rig.run(script).await.state, QueueState::Done);
}

#[tokio::test]
async fn reading_pauses_at_the_byte_limit_and_heartbeats_go_on() {
    let mut rig = Rig::new(&["q"]).await;
    rig.heartbeat_seconds = 2;
    let script = async {
        let large = vec![7; BYTES_MAX];
        let mut source = rig.deliver(&[&large, &large, b"c"], false).await;
        let held = [rig.sent().await, rig.sent().await];
        while source.frame().await != Some(Frame::Heartbeat) {}
        assert!(!rig.has_sent_more().await);
        for sent in held {
            assert!(sent.body == large);
            sent.outcome.send(Ok(())).unwrap();
        }
        assert_eq!(rig.confirm().await, "c");
        rig.stop.cancel();
    };
    assert_eq!(rig.run(script).await.moved, 3);
}

#[tokio::test]
async fn a_silent_source_is_replaced_by_a_new_connection() {
    let mut rig = Rig::new(&["q"]).await;
    rig.heartbeat_seconds = 1;
    let script = async {
        let _silent = rig.accept(1, 0).await;
        rig.accept(0, 0).await.until_closed().await;
    };
    assert_eq!(rig.run(script).await.state, QueueState::Done);
}

#[tokio::test]
async fn a_source_that_delivers_nothing_fails_after_the_stall_timeout() {
    let mut rig = Rig::new(&["q"]).await;
    rig.options.stall_timeout = Duration::from_millis(100);
    let result = rig.run(async { drop(rig.accept(5, 1).await.until_closed().await) }).await;
    assert_failed(&result, "single active");
    assert_eq!(result.waiting, 5);
}

#[tokio::test]
async fn an_auto_delete_queue_never_gets_a_consumer() {
    let mut rig = Rig::new(&["q"]).await;
    rig.plan.queues[0].auto_delete = true;
    let script = async {
        let mut source = rig.accept(1, 0).await;
        source.until("basic.get").await;
        source.answer_get(b"a").await;
        source.until("basic.get").await;
        source.send(&Method::BasicGetEmpty).await;
        assert_eq!(rig.confirm().await, "a");
        assert!(!source.until_closed().await.contains(&"basic.consume"));
        assert_eq!(source.acked, 1);
    };
    assert_eq!(rig.run(script).await.state, QueueState::Done);
}

/// The verdict on a queue whose redeclares are refused for differences in these arguments.
async fn is_auto_delete(differences: &[&str]) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("amqp://{}", listener.local_addr().unwrap());
    let source = Source::new(url.parse().unwrap(), &SourceTls::default()).unwrap();
    let script = async {
        let mut script = Script::accept(&listener, (0, 0)).await;
        for (name, expected) in differences.iter().zip([true, false]) {
            let declare = script.until("queue.declare").await;
            assert!(matches!(declare, Method::QueueDeclare { durable, .. } if durable == expected));
            let reply_text = format!("PRECONDITION_FAILED - inequivalent arg '{name}' for queue");
            let (reply_code, class_id, method_id) = (406, 50, 10);
            script
                .send(&Method::ChannelClose { reply_code, reply_text, class_id, method_id })
                .await;
        }
        script
    };
    let probe = async {
        source.connect_as("test").await.unwrap().is_auto_delete("q").await.unwrap().unwrap()
    };
    tokio::join!(probe, script).0
}

#[tokio::test]
async fn a_refused_redeclare_shows_whether_the_source_is_auto_delete() {
    assert!(is_auto_delete(&["auto_delete"]).await);
    assert!(is_auto_delete(&["durable", "auto_delete"]).await);
    assert!(!is_auto_delete(&["x-expires"]).await);
    assert!(!is_auto_delete(&["durable", "x-expires"]).await);
}

#[tokio::test]
async fn followed_queues_take_turns_on_one_connection() {
    let mut rig = Rig::new(&["one", "two"]).await;
    rig.options.follow = true;
    let script = async {
        let mut source = rig.accept(0, 0).await;
        for expected in ["one", "two", "one"] {
            let Method::QueueDeclare { queue, .. } = source.until("queue.declare").await else {
                unreachable!()
            };
            assert_eq!(queue, expected);
        }
        source.counts.0 = 1;
        let consume = source.until("basic.consume").await;
        assert!(matches!(consume, Method::BasicConsume { queue, .. } if queue == "two"));
        source.deliver(b"a", false).await;
        rig.confirm().await;
        source.until("channel.close").await;
        assert_eq!(source.acked, 1);
        rig.stop.cancel();
    };
    assert_eq!(rig.run(script).await.state, QueueState::Unfinished);
}
