//! Retry floors: for each broker process, the sequence number below which its own producers send
//! nothing again. Brokers report theirs to each other, and leaders then forget those producers.
//!
//! *Invariant* (G7): a floor never passes an unconfirmed batch, however long that waits. A report
//! therefore stays true, and a broker that is silent only keeps its producers remembered.

mod generations;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::{BrokerId, QueueId, Seq};
use bellwether_queue::OwnProducer;
use generations::{BUCKETS, Generations, bucket_of};
pub use generations::{Generation, Hold};
use parking_lot::{Mutex, MutexGuard};

/// How often a broker advances its floors and reports them.
pub const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// A broker whose report is older than this may have restarted as an unknown process.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);

/// Other processes count as ended once all brokers have reported the same ones for this long. What
/// an ended process had sent has arrived by then, or was lost with its connections.
const ENDED_AFTER: Duration = Duration::from_mins(1);

/// How long a retired broker's last floors still apply. It may only be cut off, and resend later.
const RETIRED_KEPT_FOR: Duration = Duration::from_hours(24);

/// The floors of one process, by bucket of queues.
#[derive(Clone, Debug)]
pub struct Report {
    pub process: u64,
    pub floors: Vec<Seq>,
}

/// What a broker knows of all processes at one moment.
#[derive(Debug)]
pub struct KnownFloors {
    reports: Vec<Report>,
    /// Until when every process without a report is known to have ended.
    complete_until: Option<Instant>,
}

impl KnownFloors {
    /// Each known process with its floor for `queue`.
    #[must_use]
    pub fn of(&self, queue: QueueId) -> Vec<(u64, Seq)> {
        self.reports.iter().map(|it| (it.process, it.floors[bucket_of(queue)])).collect()
    }

    #[must_use]
    pub fn have_others_ended(&self, now: Instant) -> bool {
        self.complete_until.is_some_and(|until| now <= until)
    }
}

/// One broker's floors and those of its peers, shared by its tasks.
#[derive(Debug)]
pub struct RetryFloors(Mutex<State>);

#[derive(Debug)]
struct State {
    generations: Generations,
    own: Report,
    /// Each peer's last report, and when it arrived.
    peers: BTreeMap<BrokerId, (Report, Instant)>,
    /// Since when every peer has kept reporting the same process.
    stable_since: Option<Instant>,
    known: Option<Arc<KnownFloors>>,
}

impl Default for RetryFloors {
    fn default() -> RetryFloors {
        let process = rand::random_range(OwnProducer::PROCESSES);
        RetryFloors(Mutex::new(State {
            generations: Generations::default(),
            own: Report { process, floors: vec![Seq(0); BUCKETS] },
            peers: BTreeMap::new(),
            stable_since: None,
            known: None,
        }))
    }
}

impl RetryFloors {
    /// The number in the names of this process's producers.
    #[must_use]
    pub fn process(&self) -> u64 {
        self.state().own.process
    }

    /// The generation for new batches.
    #[must_use]
    pub fn generation(&self) -> Arc<Generation> {
        self.state().generations.current()
    }

    #[must_use]
    pub fn own_report(&self) -> Report {
        self.state().own.clone()
    }

    /// Records a peer's report. Floors for another number of buckets allow nothing to be forgotten.
    pub fn observe(&self, now: Instant, peer: BrokerId, mut report: Report) {
        if report.floors.len() != BUCKETS {
            report.floors = vec![Seq(0); BUCKETS];
        }
        let mut state = self.state();
        let continues = state.peers.get(&peer).is_some_and(|(before, at)| {
            before.process == report.process && now <= *at + REPORT_AGE_MAX
        });
        if !continues {
            state.stable_since = None;
        }
        state.peers.insert(peer, (report, now));
    }

    /// Raises this broker's floors, and updates [`RetryFloors::known`]. `peers` are all other
    /// brokers, live or not. `None` means that the cluster does not support floors yet.
    pub fn advance(&self, now: Instant, peers: Option<&[BrokerId]>) {
        let state = &mut *self.state();
        state.own.floors = state.generations.advance();
        let Some(peers) = peers else {
            state.stable_since = None;
            state.known = None;
            return;
        };
        state.peers.retain(|peer, (_, at)| peers.contains(peer) || now <= *at + RETIRED_KEPT_FOR);
        let oldest = peers.iter().try_fold(now, |at, peer| Some(at.min(state.peers.get(peer)?.1)));
        let fresh_until = oldest.map(|at| at + REPORT_AGE_MAX).filter(|until| now <= *until);
        state.stable_since = fresh_until.map(|_| state.stable_since.unwrap_or(now));
        let is_stable = state.stable_since.is_some_and(|since| now >= since + ENDED_AFTER);
        let reports = state.peers.values().map(|(report, _)| report).chain([&state.own]);
        state.known = Some(Arc::new(KnownFloors {
            reports: reports.cloned().collect(),
            complete_until: fresh_until.filter(|_| is_stable),
        }));
    }

    /// `None` while leaders may not append `ForgetProducers` records.
    #[must_use]
    pub fn known(&self) -> Option<Arc<KnownFloors>> {
        self.state().known.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}
