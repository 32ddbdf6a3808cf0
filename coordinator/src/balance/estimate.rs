//! Estimates the remaining replica moves in one pass, for the progress that operators see.

use super::layout::{Broker, Layout};
use super::repair::needs;

/// The number of moves for repairs, and for counts if `evens_counts`, that are still to be planned.
pub(super) fn moves_left(layout: &Layout<'_>, evens_counts: bool) -> u64 {
    let receivers = layout.brokers_where(Broker::can_receive);
    let mut repairs = 0;
    for (index, queue) in layout.queues.iter().enumerate() {
        let takers = receivers.iter().filter(|broker| !queue.replicas.contains(broker));
        repairs += takers.take(needs(layout, index).len()).count() as u64;
    }
    if !evens_counts {
        return repairs;
    }
    let counts = || receivers.iter().map(|broker| layout.brokers[*broker].replicas);
    let share = (repairs + counts().sum::<u64>()).checked_div(receivers.len() as u64).unwrap_or(0);
    // Repairs go to the brokers that hold less than their share.
    repairs.max(counts().map(|count| share.saturating_sub(count)).sum())
}
