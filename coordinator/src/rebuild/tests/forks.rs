//! Forks and rollbacks: who waits, whose logs count, and how a stray broker returns.

use std::time::Duration;

use super::*;
use crate::coordinator::Connector;
use crate::embedded::{Embedded, EmbeddedConfig};
use crate::rebuild::generation::{Generation, Head, count_steps, put};
use crate::rebuild::history::{History, Part, SESSIONS_MAX};
use crate::rebuild::plan::{Plan, Risk};
use crate::rebuild::rejoin::{Fate, Rejoin};
use crate::rebuild::report::Upload;
use crate::records::Committed;
use crate::state_loss;

const GENERATION: Generation = Generation { lineage: Uuid::nil(), number: 1 };

impl History {
    /// The backup of a tree in which three brokers run.
    fn backup() -> History {
        History { generation: GENERATION, parts: [].into() }.started(&[1, 2, 3], 0)
    }

    fn started(mut self, brokers: &[u32], at_ms: u64) -> History {
        brokers.iter().for_each(|it| self.parts.entry(*it).or_default().add_session(at_ms));
        self.written(brokers)
    }

    fn written(mut self, brokers: &[u32]) -> History {
        brokers.iter().for_each(|it| self.parts.entry(*it).or_default().stamp.0 += 1);
        self
    }

    fn is_stray(&self, broker: u32, tree: &History) -> bool {
        self.has_strayed_from(tree, BrokerId(broker))
    }
}

#[test]
fn only_the_broker_that_started_on_the_old_copy_is_stray() {
    let backup = History::backup();
    let stray = backup.clone().started(&[3], 20);
    for real in [
        backup.clone().written(&[1, 2]),
        backup.clone().written(&[1]),
        backup.clone().started(&[1], 10),
        backup.clone().written(&[1, 2]).started(&[1, 2], 30),
        // Broker 3 crashed before it saved these writes, so its stamp alone would look current.
        backup.clone().written(&[1, 3, 3]),
    ] {
        assert!(stray.is_stray(3, &real) && stray.is_ahead_of(&real, BrokerId(3)), "{real:?}");
        assert!(!real.is_stray(1, &stray) && real.is_ahead_of(&stray, BrokerId(1)), "{real:?}");
    }
}

#[test]
fn rollback_makes_no_broker_stray() {
    let backup = History::backup();
    assert!(!backup.clone().started(&[1], 10).is_stray(1, &backup));
    // The others had not noticed the lost write, and have used the old copy since.
    let used = backup.clone().written(&[2, 3]);
    assert!(!backup.clone().written(&[1]).is_stray(1, &used));
    assert!(!backup.clone().started(&[1], 10).is_stray(1, &backup.clone().started(&[2, 3], 20)));
    // A wrong clock does not turn the majority into strays.
    assert!(!backup.clone().started(&[1, 2], 99).is_stray(1, &backup.started(&[3], 20)));
}

#[test]
fn many_restarts_hide_no_fork_and_make_no_old_copy_look_forked() {
    let restart = |history: History, brokers: &[u32], at_ms| {
        (0..2 * SESSIONS_MAX).fold(history, |history, _| history.started(brokers, at_ms))
    };
    let backup = History::backup();
    let (real, stray) = (restart(backup.clone(), &[1, 2], 30), restart(backup.clone(), &[3], 20));
    assert!(stray.is_stray(3, &real) && !real.is_stray(1, &stray));
    assert!(!backup.is_ahead_of(&real, BrokerId(1)));
    assert_eq!(real.parts[&1].sessions.len(), SESSIONS_MAX);
}

#[test]
fn rank_is_that_of_the_elections() {
    use bellwether_log::EpochHistory;
    use bellwether_protocol::ids::Offset;
    let histories: [&[(u64, u64)]; 4] =
        [&[(1, 0)], &[(1, 0), (2, 1)], &[(1, 0), (2, 4)], &[(1, 0), (2, 4), (5, 5)]];
    let logs =
        histories.map(|epochs| (1..4).map(move |more| (epochs, epochs[epochs.len() - 1].1 + more)));
    let logs = Vec::from_iter(logs.into_iter().flatten().chain([(&[][..], 0)]));
    let elected = |(epochs, end): (&[(u64, u64)], u64)| {
        let starts = epochs.iter().map(|(epoch, start)| (Epoch(*epoch), Offset(*start)));
        EpochHistory::new(starts.collect()).unwrap().rank(Offset(end))
    };
    for (one, other) in logs.iter().flat_map(|one| logs.iter().map(move |other| (*one, *other))) {
        let ours = replica::rank(one.0, one.1).cmp(&replica::rank(other.0, other.1));
        assert_eq!(ours, elected(one).cmp(&elected(other)), "{one:?} {other:?}");
    }
}

/// The new ISR, the risk and the brokers whose logs are superseded.
fn outcome(reports: &[Report]) -> (Vec<u32>, Option<Risk>, Vec<u32>) {
    let plan = Plan::new(reports, 0, 0).unwrap();
    assert_eq!(plan.needs_force(), plan.queues[0].risk.is_some());
    let page = plan.documents.get(&paths::all_superseded().child("0"));
    let page: superseded::Superseded =
        page.map(|it| from_json("page", it).unwrap()).unwrap_or_default();
    let isr = plan.queues[0].candidates.iter().map(|broker| broker.0).collect();
    (isr, plan.queues[0].risk, page.iter().map(|(_, store)| store.as_u128() as u32).collect())
}

/// Brokers 1 and 2 hold 110 records. Broker 3 holds 10, and has won epoch 2 in another tree.
fn stray_cluster(real_leaders: &[u32], real_epochs: &[(u64, u64)], stray_end: u64) -> [Report; 3] {
    let real = |id| report(id, 5, &state(real_leaders, &[1, 2]), real_epochs, 110);
    [real(1), real(2), report(3, 99, &state(&[1, 3], &[1, 3]), &[(1, 0), (2, 10)], stray_end)]
}

#[test]
fn stray_copy_with_the_highest_revision_is_not_the_newest() {
    let mut reports = stray_cluster(&[1, 2], &[(1, 0), (2, 10)], 11);
    let backup = History::backup();
    let real = backup.clone().written(&[1, 2]);
    for (report, history) in
        reports.iter_mut().zip([&real, &real, &backup.clone().started(&[3], 20)])
    {
        report.copy.apply(Change::History(history.clone()));
    }
    let plan = Plan::new(&reports, 0, 0).unwrap();
    assert!(plan.source != BrokerId(3) && plan.suspects == [BrokerId(3)]);
    assert_eq!(outcome(&reports), (vec![1, 2], None, vec![3]));

    // Nothing tells which side is real.
    reports[2].copy.apply(Change::History(backup.written(&[3])));
    assert!(Plan::new(&reports, 0, 0).unwrap().needs_force());
}

/// Before the upgrade is finalized, the stray broker marks the real tree and looks trustworthy.
#[test]
fn stray_broker_that_condemned_the_real_tree_outvotes_nobody() {
    let condemned = |mut reports: [Report; 3]| {
        for report in &mut reports[..2] {
            report.copy.position.as_mut().unwrap().followed_outdated = true;
        }
        outcome(&reports)
    };
    assert_eq!(condemned(stray_cluster(&[1], &[(1, 0)], 11)), (vec![1, 2], None, vec![]));
    let same_epoch = [(1, 0), (2, 10)];
    assert_eq!(condemned(stray_cluster(&[1, 2], &same_epoch, 11)), (vec![1, 2], None, vec![3]));
    let contested = (vec![1, 2], Some(Risk::Contested), vec![3]);
    assert_eq!(condemned(stray_cluster(&[1], &[(1, 0)], 13)), contested);
    assert_eq!(condemned(stray_cluster(&[1, 2], &same_epoch, 13)), contested);

    let mut deleted = stray_cluster(&[1], &[(1, 0)], 11);
    let tombstone = format!(r#"{{"queue":"{QUEUE}","virtual_host":"/","name":"orders"}}"#);
    copy::edit(&mut deleted[2].copy.documents, vec![set(paths::deleted(QUEUE), tombstone)]);
    assert_eq!(condemned(deleted).1, Some(Risk::Deleted));
}

#[test]
fn shortened_log_that_won_an_election_outvotes_no_intact_one() {
    let reports = |isr: &[u32], end| {
        let copied = state(&[1, 3], isr);
        let intact = |id| report(id, 5, &copied, &[(1, 0)], 110);
        [intact(1), intact(2), report(3, 5, &copied, &[(1, 0), (2, 10)], end)]
    };
    assert_eq!(outcome(&reports(&[1, 3], 11)), (vec![1, 2], None, vec![]));
    assert_eq!(outcome(&reports(&[1, 3], 13)), (vec![1, 2], Some(Risk::Contested), vec![3]));
    // As the ISR's only member, it has confirmed its own records.
    assert_eq!(outcome(&reports(&[3], 13)), (vec![3], Some(Risk::Contested), vec![1, 2]));
}

#[test]
fn every_sign_of_lost_records_needs_force() {
    let reports = |copied: &QueueState| [1, 2, 3].map(|id| report(id, 5, copied, &[(1, 0)], 10));
    let mut copied = state(&[1], &[1]);
    let mut without_log = reports(&copied);
    without_log[0].logs.clear();
    assert_eq!(outcome(&without_log).1, Some(Risk::NoInSyncReplica));

    let end = bellwether_protocol::ids::Offset(50);
    copied.history.committed =
        Some(Committed { end, enqueued: 0, settled: 0, at_ms: 0, term: None, content: None });
    assert_eq!(outcome(&reports(&copied)).1, Some(Risk::Shortened));

    let mut corrupt = reports(&state(&[1], &[1, 2]));
    let log = corrupt[0].logs.get_mut(&QUEUE.0).unwrap();
    (log.is_corrupt, log.end) = (true, 99);
    assert_eq!(outcome(&corrupt).1, Some(Risk::Shortened));
}

/// Lets broker 3 rejoin a tree with the state `real`. Returns the fate of its log, whether that is
/// superseded, and the queue's epoch.
async fn rejoin(real: Option<QueueState>, mut stray: Report) -> (Option<Fate>, bool, Option<u64>) {
    let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
    let session = &*embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
    let mut documents = real.map(|real| queue(QUEUE, "orders", &real)).unwrap_or_default();
    documents.push(set(paths::cluster(), cluster_record(CLUSTER)));
    documents.push(set(paths::generation(), to_json(&GENERATION)));
    for (path, value) in documents {
        let (path, Some(Value::Plain(bytes))) = (Path(path), value) else { unreachable!() };
        if let Some(parent) = path.parent().filter(|parent| parent.parent().is_some()) {
            session.make_parents(&parent).await.unwrap();
        }
        session.write(vec![put(path, bytes.into(), None)]).await.unwrap();
    }
    let broker = BrokerId(3);
    for id in [BrokerId(1), broker] {
        Head::read(session).await.unwrap().join(session, id).await.unwrap().unwrap();
        History::add_session(session, GENERATION, (id, Counter(0)), 0).await.unwrap();
    }
    let backup = History::read(session, GENERATION).await.unwrap();
    stray.copy.apply(Change::History(backup.started(&[3], 20)));
    assert_eq!(
        Rejoin::prepare(session, broker).await.err(),
        Some(RebuildError::NotWaiting(broker))
    );
    state_loss::announce(session, CLUSTER, broker).await.unwrap();
    session.make_parents(&paths::rebuild()).await.unwrap();
    let upload = Upload::of(session, broker);
    upload.answer(session, async { stray }).await.unwrap();
    assert_eq!(Rejoin::prepare(session, broker).await.err(), Some(RebuildError::NotStray(broker)));

    session.write(count_steps(1, BrokerId(1)).into()).await.unwrap();
    let rejoin = Rejoin::prepare(session, broker).await.unwrap();
    assert_eq!(upload.is_permitted(session).await, Ok(false));
    assert_eq!(rejoin.apply(session, Duration::ZERO).await, Err(RebuildError::Silent(broker)));
    assert_eq!(upload.is_permitted(session).await, Ok(true));
    let state = session.read(&paths::queue_state(QUEUE)).await.unwrap();
    let epoch = state.map(|it| QueueState::parse(&it.bytes).unwrap().epoch.0);
    let is_superseded = !superseded::read(session).await.unwrap().is_empty();
    (rejoin.logs.first().map(|log| log.fate), is_superseded, epoch)
}

#[tokio::test]
async fn rejoining_broker_keeps_only_logs_that_cannot_conflict() {
    let real = || Some(state(&[1, 2], &[1, 2]));
    let follower = report(3, 9, &state(&[1], &[1, 2, 3]), &[(1, 0)], 10);
    assert_eq!(rejoin(real(), follower).await, (None, false, Some(2)));
    let leader = |end| report(3, 9, &state(&[1, 3], &[1, 3]), &[(1, 0), (2, 10)], end);
    assert_eq!(rejoin(real(), leader(11)).await, (Some(Fate::Replaced), true, Some(2)));
    assert_eq!(rejoin(real(), leader(12)).await, (Some(Fate::ReplacedWithRecords), true, Some(2)));
    assert_eq!(
        rejoin(Some(state(&[1], &[3])), leader(12)).await,
        (Some(Fate::Kept), false, Some(2))
    );
    let mut without_messages = leader(12);
    set_details(&mut without_messages, LogDetails { content_end: 10, high_watermark: 12 });
    assert_eq!(rejoin(real(), without_messages).await, (Some(Fate::Replaced), true, Some(2)));
    let with_stray = Some(state(&[1, 2], &[2, 3]));
    assert_eq!(rejoin(with_stray, leader(11)).await, (Some(Fate::ReplacedInSync), true, Some(2)));
    assert_eq!(rejoin(None, leader(12)).await, (Some(Fate::Unserved), false, None));
}

#[test]
fn report_of_format_2_and_sessions_of_format_12_are_read() {
    let stored = include_bytes!("../../../fixtures/report-format-2");
    let report = Report::decode(stored).unwrap();
    assert_eq!(report.encode(), stored);
    let fixture = include_str!("../../../fixtures/tree-format-12-sessions.json");
    let tree: serde_json::Value = serde_json::from_str(fixture).unwrap();
    let sessions = &tree[paths::sessions(1, BrokerId(1)).0];
    let part = Part { stamp: Counter(6), sessions: from_json("it", &to_json(sessions)).unwrap() };
    assert_eq!(serde_json::to_value(&part.sessions).unwrap(), *sessions);
    assert_eq!(report.copy.history.unwrap().parts[&1], part);
}
