//! Gives the same small histories to elections, `recover`, salvage and rebuilds. Each gathers its
//! evidence in its own way, and all must reach the same verdict.

use std::time::{Duration, Instant};

use bellwether_client::BrokerId;
use bellwether_client::admin::{Epoch, Offset, QueueId, ReplicaRole};
use bellwether_cluster::salvage::{self, Head};
use bellwether_coordinator::coordinator::{Path, Version};
use bellwether_coordinator::paths;
use bellwether_coordinator::rebuild::copy::{Change, Counter, Position, Revision, TreeCopy, Value};
use bellwether_coordinator::rebuild::plan::{Plan, QueuePlan};
use bellwether_coordinator::rebuild::report::{LogDetails, LogReport, Report};
use bellwether_coordinator::records::{ClusterRecord, FORMAT, QueueState};
use bellwether_coordinator::recovery::{Loss, Verdict};
use bellwether_coordinator::tombstone::registered;
use bellwether_log::EpochHistory;
use bellwether_management::operations::recovery::verdict;
use bellwether_protocol::ids::ClusterId;
use bellwether_replication::{Effect, Event, Identity, LogContents, LogState, Replica, Timing};
use serde_json::json;
use uuid::Uuid;

use crate::commands::explain::fixture::{Fixture, incarnation, member};

const QUEUE: QueueId = QueueId(Uuid::from_u128(7));
const VERSION: Version = Version(9);
const BROKERS: [u32; 3] = [1, 2, 3];

/// A log: `m` is a message, `c` a consumer record, and a digit the start of that epoch. A replica
/// knows the records before the `|` to be committed.
const LOGS: [&str; 7] = ["1m|", "|1mm", "1mm|", "1mm|3", "1mm3|", "1mm3m|", "1mm3mc|"];

/// The leader of epoch 3 has committed all of the last log.
#[derive(Clone, Copy, Debug)]
enum Recorded {
    Nothing,
    Committed,
    Shutdown,
}

#[derive(Debug)]
struct History {
    logs: [&'static str; 3],
    isr: &'static [u32],
    recorded: Recorded,
}

struct Log {
    epochs: Vec<(u64, u64)>,
    end: u64,
    high_watermark: u64,
    contents: LogContents,
}

#[test]
fn elections_recover_salvage_and_rebuilds_agree_on_every_small_history() {
    let mut short = 0;
    let mut complete = 0;
    for history in histories() {
        let replicas = BROKERS.map(|broker| history.replica(broker));
        let judged = history.recover(&replicas);
        assert_eq!(history.salvage(Some(&replicas)), judged, "{history:?}");
        history.check_salvage_of_disks(&judged);
        history.check_rebuild(&judged);
        for broker in BROKERS {
            history.check_election(broker, &replicas, &judged);
        }
        short += judged.candidates.iter().filter(|it| it.loss.messages() > 0).count();
        complete += judged.candidates.iter().filter(|it| it.is_complete()).count();
    }
    assert!(short > 0 && complete > 0);
}

fn histories() -> Vec<History> {
    let mut all = Vec::new();
    for index in 0..LOGS.len().pow(3) {
        let logs = [0, 1, 2].map(|digit| LOGS[index / LOGS.len().pow(digit) % LOGS.len()]);
        for isr in [&[1][..], &[1, 2], &[1, 2, 3]] {
            for recorded in [Recorded::Nothing, Recorded::Committed, Recorded::Shutdown] {
                all.push(History { logs, isr, recorded });
            }
        }
    }
    all
}

impl Log {
    fn parse(text: &str) -> Log {
        let high_watermark = text.find('|').unwrap();
        let records = text.replace('|', "");
        let starts = records
            .char_indices()
            .filter_map(|(at, record)| Some((u64::from(record.to_digit(10)?), at as u64)));
        let end = records.len() as u64;
        let contents = LogContents {
            end: Offset(end),
            content_end: Offset(records.rfind('m').map_or(0, |at| at as u64 + 1)),
            messages: records.matches('m').count() as u64,
            committed_messages: records[..high_watermark].matches('m').count() as u64,
        };
        Log { epochs: starts.collect(), end, high_watermark: high_watermark as u64, contents }
    }
}

impl History {
    fn log(&self, broker: u32) -> Log {
        Log::parse(self.logs[broker as usize - 1])
    }

    fn state(&self) -> QueueState {
        let mut state =
            json!({ "epoch": 3, "leader": null, "isr": [], "min_isr": 1, "replicas": BROKERS });
        if !matches!(self.recorded, Recorded::Nothing) {
            state["committed"] = json!({
                "end": 6, "enqueued": 3, "settled": 0, "at_ms": 0, "epoch": 3, "epoch_start": 3,
                "content": [3, 5],
            });
        }
        if matches!(self.recorded, Recorded::Shutdown) {
            state["shutdown"] = json!({ "epoch": 3, "last_epoch": 3, "end": 6 });
        }
        let isr = self.isr.iter().copied().map(member).collect();
        QueueState { isr, ..QueueState::parse(state.to_string().as_bytes()).unwrap() }
    }

    /// A replica that has restarted and read the state, but is not connected yet.
    fn replica(&self, broker: u32) -> Replica {
        let log = self.log(broker);
        let starts = log.epochs.iter().map(|(epoch, start)| (Epoch(*epoch), Offset(*start)));
        let state = LogState {
            epochs: EpochHistory::new(starts.collect()).unwrap(),
            start: Offset(0),
            end: Offset(log.end),
            durable: Offset(log.end),
            high_watermark: Offset(log.high_watermark),
        };
        let now = Instant::now();
        let identity = Identity { queue: QUEUE, member: member(broker), started: now };
        let mut replica = Replica::new(identity, Timing::default(), state).unverified();
        replica.set_contents(log.contents);
        let read = Event::State { state: self.state(), version: VERSION, synced: true };
        for event in [Event::Incarnation(Some(incarnation(broker))), read] {
            replica.step(now, event, &mut Vec::new());
        }
        replica
    }

    fn recover(&self, replicas: &[Replica; 3]) -> Verdict {
        let mut fixture = Fixture::healthy().in_sync(self.isr);
        fixture.0.condition.leader = None;
        for (broker, replica) in BROKERS.into_iter().zip(replicas) {
            let status = fixture.replica(broker);
            (status.role, status.counted) = (ReplicaRole::Waits, false);
            fixture.0.hosts[broker as usize - 1].evidence = Some(replica.evidence_for_operator());
        }
        verdict(&fixture.0)
    }

    /// Without `replicas`, a salvage has only what the disks show.
    fn salvage(&self, replicas: Option<&[Replica; 3]>) -> Verdict {
        let heads = BROKERS.map(|broker| {
            let log = self.log(broker);
            let ends = log.epochs.iter().skip(1).map(|(_, start)| *start).chain([log.end]);
            let spans = log.epochs.iter().zip(ends);
            let head = Head {
                store_in_use: Some(member(broker).store.0.as_u128()),
                epochs: spans.map(|((epoch, start), end)| (*epoch, *start, end)).collect(),
                high_watermark: log.high_watermark,
                reported: replicas.and_then(|all| all[broker as usize - 1].reported_log()),
                ..Head::default()
            };
            Head::decode(&head.encode()).unwrap()
        });
        let heads: Vec<_> = BROKERS.map(BrokerId).into_iter().zip(&heads).collect();
        salvage::verdict(&self.state(), &heads)
    }

    fn check_salvage_of_disks(&self, judged: &Verdict) {
        let of_disks = self.salvage(None);
        for member in BROKERS.map(member) {
            assert_eq!(of_disks.is_short(member), judged.is_short(member), "{member:?} {self:?}");
        }
    }

    /// Lets `broker` hear the others, and compares what it proposes with its judgement.
    fn check_election(&self, broker: u32, replicas: &[Replica; 3], judged: &Verdict) {
        let mut replica = self.replica(broker);
        let mut effects = Vec::new();
        let mut now = Instant::now();
        replica.step(now, Event::Connected(true), &mut effects);
        for _ in 0..2 {
            for other in BROKERS.into_iter().filter(|other| *other != broker) {
                let position = replicas[other as usize - 1].position().unwrap();
                let answer = Event::Position { from: incarnation(other), position };
                replica.step(now, answer, &mut effects);
            }
        }
        now += Duration::from_secs(1);
        replica.step(now, Event::Tick, &mut effects);
        let proposal = effects.into_iter().find_map(|effect| match effect {
            Effect::Cas { state, .. } => Some(state),
            _ => None,
        });
        let candidate = judged.of(member(broker)).unwrap();
        assert_eq!(proposal.is_some(), candidate.clearance.is_ok(), "{candidate:?} {self:?}");
        let Some(proposal) = proposal else { return };
        let lost = proposal.history.taint().map(|taint| Loss::AtLeast { messages: taint.lost });
        let is_loss = |loss: &Loss| matches!(loss, Loss::AtLeast { .. });
        assert_eq!(lost, Some(candidate.loss).filter(is_loss), "{candidate:?} {self:?}");
    }

    /// A rebuild chooses logs that lose no more than the best candidate, and names any loss.
    fn check_rebuild(&self, judged: &Verdict) {
        let QueuePlan { candidates, risk, .. } = self.rebuild();
        let least = judged.candidates.iter().map(|it| it.loss.messages()).min();
        for broker in candidates {
            let loss = judged.of(member(broker.0)).unwrap().loss;
            assert_eq!(Some(loss.messages()), least, "{broker} {self:?}");
            assert!(risk.is_some() || !matches!(loss, Loss::AtLeast { .. }), "{broker} {self:?}");
        }
    }

    fn rebuild(&self) -> QueuePlan {
        let set = |path: Path, bytes: &[u8]| (path.0, Some(Value::Plain(bytes.to_vec())));
        let definition = json!({
            "queue": QUEUE.to_string(), "virtual_host": "/", "name": "orders",
            "replicas_wanted": 3, "min_isr": 1,
        });
        let cluster = ClusterId(Uuid::from_u128(100));
        let cluster = ClusterRecord { cluster, format: FORMAT, unknown: Default::default() };
        let mut edits = vec![
            set(paths::cluster(), &cluster.to_bytes()),
            set(paths::queue(QUEUE), definition.to_string().as_bytes()),
            set(paths::queue_state(QUEUE), &self.state().to_bytes()),
        ];
        for member in BROKERS.map(member) {
            let record = registered(None, member.broker, member.store);
            edits.push(set(paths::store(member.broker), &record.to_bytes()));
        }
        let mut copy = TreeCopy::default();
        let position = Position { generation: 1, fenced_below: 1, ..Position::default() };
        copy.apply(Change::Position(position));
        let revision = Revision { generation: 1, number: Counter(1) };
        copy.apply(Change::Read { revision, is_full: true, edits });
        let reports = BROKERS.map(|broker| {
            let Log { epochs, end, high_watermark, contents } = self.log(broker);
            let details = Some(LogDetails { content_end: contents.content_end.0, high_watermark });
            let store = member(broker).store.0;
            let log = LogReport { store, epochs, end, is_corrupt: false, details };
            Report { broker, store, copy: copy.clone(), logs: [(QUEUE.0, log)].into() }
        });
        Plan::new(&reports, 0, 0).unwrap().queues.remove(0)
    }
}
