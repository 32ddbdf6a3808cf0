//! Acks, prefetch and requeues.

use std::time::{Duration, Instant};

use crate::{Buffer, Unacked};

#[test]
fn each_delivery_is_settled_once() {
    let (mut unacked, early) = (Unacked::default(), Instant::now());
    let late = early + Duration::from_secs(1);
    unacked.insert(1..5, early);
    unacked.insert(7..10, late);
    let mut remove =
        |id, cumulative| unacked.remove(id, cumulative).into_iter().flatten().collect::<Vec<_>>();
    assert_eq!(remove(3, false), [3]);
    for unknown in [0, 3, 5, u64::MAX] {
        assert!(remove(unknown, true).is_empty());
    }
    assert_eq!(remove(8, true), [1, 2, 4, 7, 8]);
    assert_eq!((unacked.count(), unacked.oldest(), unacked.contains(9)), (1, Some(late), true));
}

#[test]
fn requeued_messages_return_to_their_positions_within_the_prefetch() {
    let mut buffer = Buffer::new(Some(2));
    "abc".chars().for_each(|message| buffer.push(message, 10));
    assert_eq!(buffer.take(), Some((1, &'a', false)));
    assert_eq!(buffer.take(), Some((2, &'b', false)));
    assert_eq!(buffer.take(), None);
    buffer.settle(2..3, true);
    buffer.settle(1..2, true);
    assert_eq!(buffer.take(), Some((3, &'a', true)));
    assert_eq!(buffer.take(), Some((4, &'b', true)));
    buffer.settle(1..5, false);
    assert_eq!((buffer.ready(), buffer.bytes()), (1, 10));
    assert_eq!(buffer.take(), Some((5, &'c', false)));
}
