//! The histories in which a floor or an ended process would be declared too early (G7).

use super::*;

const PEER: BrokerId = BrokerId(2);
const BLOCKED: QueueId = QueueId(uuid::Uuid::from_u128(1));
const OTHER: QueueId = QueueId(uuid::Uuid::from_u128(2));

#[test]
fn a_waiting_batch_holds_the_floor_of_its_queue_only() {
    let floors = RetryFloors::default();
    let generation = floors.generation();
    let first = generation.first();
    let have_passed = || {
        for _ in 0..3 {
            floors.advance(Instant::now(), Some(&[]));
        }
        [BLOCKED, OTHER].map(|queue| floors.known().unwrap().of(queue)[0].1 > first)
    };
    assert_eq!(have_passed(), [false, false], "a batch is being numbered");
    let hold = generation.hold(BLOCKED);
    drop(generation);
    assert_eq!(have_passed(), [false, true]);
    drop(hold);
    assert_eq!(have_passed(), [true, true]);
}

#[test]
fn no_process_counts_as_ended_while_a_broker_is_silent_or_has_just_restarted() {
    let floors = RetryFloors::default();
    let mut now = Instant::now();
    let mut have_ended_after = |seconds, process: Option<u64>| {
        for _ in 0..seconds {
            now += Duration::from_secs(1);
            if let Some(process) = process {
                floors.observe(now, PEER, Report { process, floors: Vec::new() });
            }
            floors.advance(now, Some(&[PEER]));
        }
        let known = floors.known().unwrap();
        assert!(!known.have_others_ended(now + 2 * REPORT_AGE_MAX), "after a pause");
        known.have_others_ended(now)
    };
    assert!(!have_ended_after(100, None));
    assert!(have_ended_after(61, Some(7)));
    assert!(!have_ended_after(60, Some(8)));
    assert!(have_ended_after(1, Some(8)));
    assert!(!have_ended_after(6, None));
    assert!(!have_ended_after(60, Some(8)));
    assert_eq!(floors.known().unwrap().of(OTHER)[0], (8, Seq(0)));
}

#[test]
fn a_retired_broker_that_falls_silent_keeps_its_floor() {
    let floors = RetryFloors::default();
    let now = Instant::now();
    floors.observe(now, PEER, Report { process: 7, floors: vec![Seq(3); BUCKETS] });
    floors.advance(now + 10 * ENDED_AFTER, Some(&[]));
    assert_eq!(floors.known().unwrap().of(OTHER)[0], (7, Seq(3)));
}
