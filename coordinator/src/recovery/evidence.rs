//! The input of a recovery verdict: what the coordinator recorded, and what each replica answered.

use bellwether_protocol::ids::{BrokerId, Epoch, Member};

use crate::records::{Committed, LogPoint, QueueState, Shutdown};

/// Everything that is known about a queue's logs.
#[derive(Clone, Debug)]
pub struct Evidence<'a> {
    pub isr: &'a [Member],
    /// A lower bound of what was confirmed.
    pub committed: Option<Committed>,
    /// An upper bound of what was confirmed. See [`QueueState::shutdown`].
    pub shutdown: Option<&'a Shutdown>,
    /// The last forced epoch that tainted the queue, or zero. What a replica committed before it may
    /// have been given up.
    pub forced_epoch: Epoch,
    /// One answer for each broker in the replica set or the ISR.
    pub answers: Vec<(BrokerId, Answer)>,
}

/// What is known about one broker's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Log(ReportedLog),
    /// The replica is this member, but it is starting or has stopped, so its log is unknown.
    Unread(Member),
    /// The broker is down or has not answered. It may hold anything.
    Silent,
    /// The broker is retired, or has no log of the queue.
    Gone,
}

/// One replica's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReportedLog {
    pub member: Member,
    /// The last epoch and the log end.
    pub last: LogPoint,
    /// `last` without the final epochs that hold only an uncommitted start record.
    pub rank: LogPoint,
    /// `last` without the final records whose loss is no loss, such as epoch starts.
    pub content: LogPoint,
    /// The rank of the part that the replica knows to be committed.
    pub committed: LogPoint,
    /// A lower bound of the messages that were ever enqueued in that part.
    pub committed_messages: u64,
    /// An upper bound of the confirmed messages that were ever enqueued in this log.
    pub messages: u64,
    /// The latest high watermark that it has received since its restart, with the sender's epoch.
    pub heard_committed: LogPoint,
    /// The replica is known to hold everything that it ever acknowledged.
    pub is_verified: bool,
    /// The disk has a corrupt log, which may hold more than is reported here.
    pub is_corrupt: bool,
}

impl<'a> Evidence<'a> {
    /// The evidence of `state`, with the `answer` of each broker in its replica set or ISR.
    pub fn new(state: &'a QueueState, answer: impl Fn(BrokerId) -> Answer) -> Evidence<'a> {
        let brokers = state.replicas.iter().copied().chain(state.departing());
        Evidence {
            isr: &state.isr,
            committed: state.history.committed,
            shutdown: state.shutdown(),
            forced_epoch: state.history.last_loss_epoch().unwrap_or_default(),
            answers: brokers.map(|broker| (broker, answer(broker))).collect(),
        }
    }

    pub(super) fn logs(&self) -> impl Iterator<Item = &ReportedLog> {
        self.answers.iter().filter_map(|(_, answer)| match answer {
            Answer::Log(log) => Some(log),
            Answer::Unread(_) | Answer::Silent | Answer::Gone => None,
        })
    }

    pub(super) fn is_in_sync(&self, log: &ReportedLog) -> bool {
        self.isr.contains(&log.member)
    }

    /// The brokers other than that of `log` whose answers satisfy `is_wanted`.
    pub(super) fn others(
        &self,
        log: &ReportedLog,
        is_wanted: impl Fn(BrokerId, &Answer) -> bool,
    ) -> Vec<BrokerId> {
        let others = self.answers.iter().filter(|(broker, _)| *broker != log.member.broker);
        let wanted = others.filter(|(broker, answer)| is_wanted(*broker, answer));
        wanted.map(|(broker, _)| *broker).collect()
    }
}

impl ReportedLog {
    /// An unverified log of which only the position is known.
    #[must_use]
    pub fn new(member: Member, last: LogPoint, rank: LogPoint) -> ReportedLog {
        let (_, end) = last;
        ReportedLog {
            member,
            last,
            rank,
            content: rank,
            committed: LogPoint::default(),
            committed_messages: 0,
            // Every message takes one offset.
            messages: end.0,
            heard_committed: LogPoint::default(),
            is_verified: false,
            is_corrupt: false,
        }
    }

    /// Whether the log is known to end before a high watermark of the leader of `epoch`. The start
    /// records of later epochs take offsets, but replace nothing that the log lacks.
    #[must_use]
    pub fn ends_before(&self, (epoch, committed): LogPoint) -> bool {
        let (last_epoch, end) = self.last;
        let (ranked_epoch, ranked_end) = self.rank;
        if last_epoch <= epoch {
            end < committed
        } else if ranked_epoch == epoch {
            ranked_end < committed
        } else {
            end.0.saturating_sub(1) < committed.0
        }
    }
}
