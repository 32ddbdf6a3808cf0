//! Tests of the plan, the verdict and the installation, on the embedded coordinator.

mod forks;
mod planning;
mod trees;

use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Incarnation, Member, QueueId, StoreId};
use uuid::Uuid;

use super::copy::{Change, Counter, Edits, Position, Revision, TreeCopy, Value};
use super::report::{LogDetails, LogReport, Report};
use super::*;
use crate::coordinator::Path;
use crate::paths;
use crate::records::{ClusterRecord, Election, FORMAT, QueueState, Trigger};
use crate::tombstone::registered;

const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(100));
const QUEUE: QueueId = QueueId(Uuid::from_u128(200));

fn member(broker: u32) -> Member {
    Member { broker: BrokerId(broker), store: StoreId(Uuid::from_u128(broker.into())) }
}

fn revision(number: i32) -> Revision {
    Revision { generation: 1, number: Counter(number) }
}

fn set(path: Path, bytes: impl AsRef<[u8]>) -> (String, Option<Value>) {
    (path.0, Some(Value::Plain(bytes.as_ref().to_vec())))
}

/// A state whose epochs, from 1 on, had these leaders.
fn state(leaders: &[u32], isr: &[u32]) -> QueueState {
    let json = r#"{"epoch":0,"leader":null,"isr":[],"min_isr":2,"replicas":[1,2,3]}"#;
    let mut state = QueueState::parse(json.as_bytes()).unwrap();
    state.isr = isr.iter().copied().map(member).collect();
    for (epoch, leader) in (1..).map(Epoch).zip(leaders) {
        let to = BrokerIncarnation { broker: BrokerId(*leader), incarnation: Incarnation(1) };
        let trigger = Trigger::ProcessGone;
        let election = Election { epoch, at_ms: 0, from: None, to, trigger, why: None, took_ms: 0 };
        state.history.elections.push(election);
        (state.epoch, state.leader) = (epoch, Some(to));
    }
    state
}

fn queue(id: QueueId, name: &str, state: &QueueState) -> Edits {
    let definition = format!(
        r#"{{"queue":"{id}","virtual_host":"/","name":"{name}","replicas_wanted":3,"min_isr":2}}"#
    );
    vec![set(paths::queue(id), definition), set(paths::queue_state(id), state.to_bytes())]
}

fn cluster_record(cluster: ClusterId) -> bytes::Bytes {
    ClusterRecord { cluster, format: FORMAT, unknown: Default::default() }.to_bytes()
}

/// The report of one of three brokers, with a copy at `number` and a log of `QUEUE`.
fn report(broker: u32, number: i32, state: &QueueState, epochs: &[(u64, u64)], end: u64) -> Report {
    let mut edits = queue(QUEUE, "orders", state);
    edits.push(set(paths::cluster(), cluster_record(CLUSTER)));
    for Member { broker, store } in [1, 2, 3].map(member) {
        edits.push(set(paths::store(broker), registered(None, broker, store).to_bytes()));
    }
    let mut copy = TreeCopy::default();
    copy.apply(Change::Position(Position {
        generation: 1,
        fenced_below: 1,
        ..Position::default()
    }));
    copy.apply(Change::Read { revision: revision(number), is_full: true, edits });
    let store = member(broker).store.0;
    let log = LogReport { store, epochs: epochs.to_vec(), end, is_corrupt: false, details: None };
    Report { broker, store, copy, logs: [(QUEUE.0, log)].into() }
}

fn set_details(report: &mut Report, details: LogDetails) {
    report.logs.get_mut(&QUEUE.0).unwrap().details = Some(details);
}

/// Three equal logs. Broker 3 has the newest copy.
fn healthy() -> [Report; 3] {
    [1, 2, 3].map(|id| report(id, id as i32, &state(&[1], &[1, 2, 3]), &[(1, 0)], 10))
}

#[test]
fn report_of_format_1_is_read_and_a_newer_one_is_refused() {
    let mut stored = include_bytes!("../../fixtures/report-format-1").to_vec();
    let report = Report::decode(&stored).unwrap();
    assert_eq!((&report.logs, report.encode()), (&healthy()[0].logs, stored.clone()));
    assert_eq!(plan::Plan::new(&[report], 0, 0).unwrap().queues[0].name.as_str(), "orders");
    stored[0] = copy::COPY_FORMAT + 1;
    assert!(Report::decode(&stored).is_err());
}

#[test]
fn appendix_of_a_report_is_read_and_an_older_release_skips_it() {
    let without = include_bytes!("../../fixtures/report-format-2");
    let mut stored = include_bytes!("../../fixtures/report-appendix-1").to_vec();
    let mut report = Report::decode(without).unwrap();
    let skipped = TreeCopy::decode_in(stored[0], &stored[1..], |it: &mut Report| &mut it.copy);
    assert_eq!(skipped.unwrap(), report);

    set_details(&mut report, LogDetails { content_end: 8, high_watermark: 9 });
    assert_eq!(Report::decode(&stored).unwrap(), report);
    assert_eq!(report.encode(), stored);
    stored[without.len()] += 1;
    assert!(Report::decode(&stored).is_err());
}

#[test]
fn documents_of_format_11_round_trip() {
    fn check<T: serde::Serialize + serde::de::DeserializeOwned>(path: Path) {
        let fixture = include_str!("../../fixtures/tree-format-11-rebuild.json");
        let stored = &serde_json::from_str::<serde_json::Value>(fixture).unwrap()[path.0];
        let parsed: T = from_json("fixture", &to_json(stored)).unwrap();
        assert_eq!(serde_json::to_value(parsed).unwrap(), *stored);
    }
    check::<generation::Generation>(paths::generation());
    check::<generation::Mark>(paths::outdated());
    check::<superseded::Superseded>(paths::all_superseded().child("0"));
}

#[test]
fn pinned_definition_outlives_a_read_that_began_before_it() {
    let mut copy = healthy()[0].copy.clone();
    copy.apply(Change::Pinned(None, [("/new".to_owned(), Value::Plain(vec![]))].into()));
    for (number, is_pinned) in [(2, true), (3, false)] {
        copy.apply(Change::Read { revision: revision(number), is_full: true, edits: vec![] });
        assert_eq!(copy.get("/new").is_some(), is_pinned);
    }
}

#[test]
fn revisions_keep_their_order_when_the_counter_wraps() {
    assert!(revision(i32::MIN) > revision(i32::MAX) && revision(0) > revision(-2));
    assert!(Revision { generation: 2, ..revision(0) } > revision(7));
}
