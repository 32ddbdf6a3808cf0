//! Acks, prefetch and requeues.

use std::time::{Duration, Instant};

use crate::{Buffer, Unacked};

#[test]
fn each_delivery_is_settled_once() {
    const INDIVIDUAL: bool = false;
    const CUMULATIVE: bool = true;
    let mut unacked = Unacked::default();
    let early = Instant::now();
    let late = early + Duration::from_secs(1);
    unacked.insert(1..5, early);
    unacked.insert(7..10, late);
    let mut remove =
        |id, cumulative| unacked.remove(id, cumulative).into_iter().flatten().collect::<Vec<_>>();
    assert_eq!(remove(3, INDIVIDUAL), [3]);
    for unknown in [0, 3, 5, u64::MAX] {
        assert!(remove(unknown, CUMULATIVE).is_empty());
    }
    assert_eq!(remove(8, CUMULATIVE), [1, 2, 4, 7, 8]);
    assert_eq!(unacked.count(), 1);
    assert_eq!(unacked.oldest(), Some(late));
    assert!(unacked.contains(9));
}

#[test]
fn requeued_messages_return_to_their_positions_within_the_prefetch() {
    const PREFETCH: u32 = 2;
    const MESSAGE_BYTES: usize = 10;
    const NEW: bool = false;
    const REDELIVERED: bool = true;
    const ACK: bool = false;
    const REQUEUE: bool = true;
    let mut buffer = Buffer::new(Some(PREFETCH));
    for message in ['a', 'b', 'c'] {
        buffer.push(message, MESSAGE_BYTES);
    }
    assert_eq!(buffer.take(), Some((1, &'a', NEW)));
    assert_eq!(buffer.take(), Some((2, &'b', NEW)));
    assert_eq!(buffer.take(), None);
    buffer.settle(2..3, REQUEUE);
    buffer.settle(1..2, REQUEUE);
    assert_eq!(buffer.take(), Some((3, &'a', REDELIVERED)));
    assert_eq!(buffer.take(), Some((4, &'b', REDELIVERED)));
    buffer.settle(1..5, ACK);
    assert_eq!(buffer.ready(), 1);
    assert_eq!(buffer.bytes(), MESSAGE_BYTES);
    assert_eq!(buffer.take(), Some((5, &'c', NEW)));
}

#[test]
fn waiting_and_requeued_messages_expire_but_held_ones_do_not() {
    const REQUEUE: bool = true;
    let has_expired = |message: &&str| *message != "fresh";
    let mut buffer = Buffer::new(Some(1));
    for message in ["held", "stale", "fresh"] {
        buffer.push(message, message.len());
    }
    assert_eq!(buffer.take(), Some((1, &"held", false)));
    assert_eq!(buffer.expire(has_expired), 1);
    buffer.settle(1..2, REQUEUE);
    assert_eq!(buffer.expire(has_expired), 1);
    assert_eq!(buffer.bytes(), "fresh".len());
    assert_eq!(buffer.take(), Some((2, &"fresh", false)));
}
