//! Boundary cases of the epoch history, which decides where a follower truncates (guarantee G1).

use bellwether_log::EpochHistory;
use bellwether_protocol::ids::{Epoch, Offset};

#[test]
fn consecutive_epochs_of_one_record_each_are_kept_apart() {
    let starts = [(Epoch(1), Offset(0)), (Epoch(2), Offset(1)), (Epoch(3), Offset(2))];
    let mut history = EpochHistory::default();
    for (epoch, base) in starts {
        history.append(epoch, base);
    }
    assert_eq!(history.starts(), starts);
    assert_eq!(history.end_of(Epoch(2), Offset(3)), Some((Epoch(2), Offset(2))));
    assert_eq!(EpochHistory::new(starts.to_vec()), Ok(history));
}

#[test]
fn a_batch_is_accepted_only_if_epochs_and_their_starts_keep_ascending() {
    let history = EpochHistory::new(vec![(Epoch(3), Offset(10))]).unwrap();
    let accepted = |epoch| [9, 10, 11].map(|base| history.accepts(Epoch(epoch), Offset(base)));
    assert_eq!(accepted(2), [false, false, false]);
    assert_eq!(accepted(3), [false, true, true]);
    assert_eq!(accepted(4), [false, false, true]);
}
