//! Divergent log tails: records that a replica appended in an old epoch but that were never
//! committed. The data loss preview excludes them, because counting them against what a later
//! leader confirmed would understate the loss.

use bellwether_client::admin::{Epoch, Offset, ReplicaDetail};
use bellwether_client::{BrokerId, Client};

use crate::commands::explain::facts::{Facts, recount_below};

/// Where a replica's log may start to hold messages that were never confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    /// No divergent tail: the log is fully committed, or ends in the latest known epoch.
    None,
    /// The log diverges at `at`, the start of an epoch that this replica has not seen. If there are
    /// unknown epochs in between, it may diverge earlier and `exact` is false.
    From { at: Offset, exact: bool },
    /// The log may diverge, but the start offsets of later epochs are unknown.
    Unknown,
}

/// The number of messages in the replica before any divergent tail, and whether that number is
/// exact.
pub fn held(facts: &Facts, copy: &ReplicaDetail) -> (u64, bool) {
    match (tail(facts, copy), copy.enqueued_below) {
        (Tail::None, _) => (copy.enqueued, true),
        (Tail::From { at, exact }, _) if at >= copy.log_end => (copy.enqueued, exact),
        (Tail::From { exact, .. }, Some(below)) => (below, exact),
        // The total is an upper bound, so the loss computed from it is a lower bound.
        (Tail::From { .. }, None) | (Tail::Unknown, _) => (copy.enqueued, false),
    }
}

/// Finds the replica's divergent tail from the epochs known to other replicas and to the
/// coordinator.
pub fn tail(facts: &Facts, copy: &ReplicaDetail) -> Tail {
    if copy.high_watermark >= copy.log_end {
        return Tail::None;
    }
    let last = copy.last_epoch.unwrap_or(Epoch(0));
    let note = facts.condition.committed;
    let noted = note.and_then(|note| note.term);
    let others = facts.hosts.iter().filter_map(|holder| holder.replica());
    let later = others.filter(|other| is_fully_committed(other)).filter_map(|other| {
        let epoch = other.last_epoch.filter(|epoch| *epoch > last)?;
        Some((epoch, other.epoch_start))
    });
    let noted = noted.filter(|(epoch, _)| *epoch > last).map(|(epoch, at)| (epoch, Some(at)));
    // The earliest later epoch starts where this replica's last epoch ended.
    match later.chain(noted).min() {
        Some((epoch, Some(at))) => Tail::From { at, exact: epoch == last.next() },
        // The start of that epoch is not recorded.
        Some((_, None)) => Tail::Unknown,
        None if note.is_some_and(|note| note.term.is_none()) => Tail::Unknown,
        None => Tail::None,
    }
}

/// Whether the replica's messages are counted and all committed. Only then is its count evidence of
/// confirmed messages.
fn is_fully_committed(copy: &ReplicaDetail) -> bool {
    copy.counted && copy.high_watermark == copy.log_end
}

/// Asks each replica with a divergent tail to count the messages before that tail.
pub async fn count(client: &Client, facts: &mut Facts) {
    let tails: Vec<(BrokerId, Offset)> = facts
        .hosts
        .iter()
        .filter_map(|holder| match tail(facts, holder.replica()?) {
            Tail::From { at, .. } if at < holder.replica()?.log_end => Some((holder.broker, at)),
            Tail::From { .. } | Tail::None | Tail::Unknown => None,
        })
        .collect();
    for (broker, at) in tails {
        recount_below(client, facts, broker, at).await;
    }
}
