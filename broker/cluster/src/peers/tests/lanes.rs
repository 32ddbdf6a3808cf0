//! The control and bulk lanes of a peer outbox, and batches larger than a frame.

use super::*;

#[tokio::test]
async fn control_frame_overtakes_queued_appends() {
    let outbox = outbox::Outbox::new(8 * 1024 * 1024);
    for base in 0..20 {
        let run = run_of(queue(1), &[batch_of(queue(1), base, 200_000)]);
        assert_eq!(outbox.push(PeerFrame::Append(vec![run])), PushResult::Queued);
    }
    outbox.next().await.unwrap();
    outbox.push(PeerFrame::PromiseAsk { number: 1 });
    outbox.push(PeerFrame::Committed(vec![(queue(1), Epoch(1), Offset(9))]));
    let next = outbox.next().await.unwrap().frames;
    assert_eq!(next[0], PeerFrame::PromiseAsk { number: 1 });
    assert_eq!(next[1], PeerFrame::Committed(vec![(queue(1), Epoch(1), Offset(9))]));
    assert!(matches!(next[2], PeerFrame::Append(_)));
}

/// A separate write per commit would wake the connection on the leader and on every follower, which
/// adds confirm latency.
#[tokio::test]
async fn commit_notice_does_not_wake_the_connection_and_is_sent_with_the_next_frame() {
    let outbox = outbox::Outbox::new(1);
    let next = outbox.next();
    tokio::pin!(next);
    assert!(futures::poll!(next.as_mut()).is_pending());
    let committed = PeerFrame::Committed(vec![(queue(1), Epoch(1), Offset(9))]);
    outbox.push(committed.clone());
    assert!(futures::poll!(next.as_mut()).is_pending());
    outbox.push(PeerFrame::PromiseAsk { number: 1 });
    assert_eq!(next.await.unwrap().frames, [PeerFrame::PromiseAsk { number: 1 }, committed]);
}

#[tokio::test]
async fn queued_durable_reports_of_a_queue_are_merged() {
    let outbox = outbox::Outbox::new(1);
    for end in [5, 9, 7] {
        outbox.push(PeerFrame::Durable(vec![(queue(1), Epoch(2), Offset(end))]));
    }
    let next = outbox.next().await.unwrap().frames;
    assert_eq!(next, [PeerFrame::Durable(vec![(queue(1), Epoch(2), Offset(9))])]);
}

/// A report that followed the `Unsubscribe` would let a deposed leader confirm messages that its
/// successor lacks.
#[tokio::test]
async fn durable_report_is_not_sent_after_an_unsubscribe() {
    let outbox = outbox::Outbox::new(1);
    outbox.push(PeerFrame::Durable(vec![
        (queue(1), Epoch(2), Offset(5)),
        (queue(2), Epoch(2), Offset(6)),
    ]));
    outbox.push(PeerFrame::Unsubscribe(vec![(queue(1), Epoch(2))]));
    let next = outbox.next().await.unwrap().frames;
    assert_eq!(
        next,
        [
            PeerFrame::Unsubscribe(vec![(queue(1), Epoch(2))]),
            PeerFrame::Durable(vec![(queue(2), Epoch(2), Offset(6))]),
        ]
    );
}

/// A follower queues a report, finds its replica corrupt and resubscribes, all before the
/// connection writes. After the new subscription, the report would appear to come from a valid
/// replica, and a leader that is also corrupt would discard its log in favour of it (guarantee G1).
#[tokio::test]
async fn durable_report_is_not_sent_after_a_later_subscription() {
    let outbox = outbox::Outbox::new(1);
    outbox.push(PeerFrame::Durable(vec![
        (queue(1), Epoch(2), Offset(5)),
        (queue(2), Epoch(2), Offset(6)),
    ]));
    let resubscribe = PeerFrame::Subscribe(vec![subscription(queue(1), Epoch(2))]);
    outbox.push(resubscribe.clone());
    let next = outbox.next().await.unwrap().frames;
    assert_eq!(next, [resubscribe, PeerFrame::Durable(vec![(queue(2), Epoch(2), Offset(6))])]);
}

#[tokio::test]
async fn full_outbox_refuses_appends_and_signals_when_it_has_capacity() {
    let outbox = outbox::Outbox::new(400_000);
    let append = || PeerFrame::Append(vec![run_of(queue(1), &[batch_of(queue(1), 0, 200_000)])]);
    assert_eq!(outbox.push(append()), PushResult::Queued);
    assert_eq!(outbox.push(append()), PushResult::Queued);
    assert_eq!(outbox.push(append()), PushResult::Full);
    assert_eq!(
        outbox.push(PeerFrame::PromiseAsk { number: 1 }),
        PushResult::Queued,
        "a full outbox must still accept lease frames"
    );
    while !outbox.next().await.unwrap().has_capacity {}
    outbox.close();
    assert_eq!(outbox.push(append()), PushResult::Closed);
}

#[tokio::test]
async fn batch_larger_than_a_frame_arrives_intact() {
    let (mut follower, leader, _) = follower_and_leader().await;
    let batches = [
        batch_of(queue(1), 0, 100),
        batch_of(queue(1), 1, 3_000_000),
        batch_of(queue(1), 2, 100_000),
        batch_of(queue(1), 3, 200_000),
    ];
    let run = run_of(queue(1), &batches);
    assert!(run.batches.len() > bellwether_protocol::frame::PEER_FRAME_BYTES_MAX);
    assert_eq!(
        leader.peers.to_follower(incarnation_of(2, 1), PeerFrame::Append(vec![run])),
        SendOutcome::Sent
    );
    let mut arrived = Vec::new();
    while arrived.len() < batches.len() {
        let runs = follower.next_frame(|frame| match frame {
            PeerFrame::Append(runs) => Some(runs),
            _ => None,
        });
        for run in runs.await {
            assert_eq!((run.queue, run.high_watermark), (queue(1), Offset(3)));
            arrived.extend(decoded(run.batches));
        }
    }
    assert_eq!(arrived, batches);
}
