//! The plan against simulated clients.

use bellwether_client::stats::ShedOutcome;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const PORT: &str = "amqp";
/// Clients reconnect after this many rounds, as RabbitMQ's Java client does.
const RECONNECT_ROUNDS: usize = 5;

/// Brokers are numbered from 0.
fn loads(counts: &[u64]) -> Vec<PortLoad> {
    (0..).zip(counts).map(|(id, n)| PortLoad::new(BrokerId(id), PORT.into(), *n, *n)).collect()
}

/// Runs a plan to its end. `choose` gives the next broker of a closed connection's client.
fn simulate(
    before: &[u64],
    drained: &[u32],
    mut choose: impl FnMut(&[u64]) -> Option<usize>,
) -> (Plan, Vec<u64>) {
    let drained = drained.iter().copied().map(BrokerId).collect();
    let mut counts = before.to_vec();
    let mut plan = Plan::new(PORT, &loads(&counts), &drained);
    let mut returning = [0; 1_000];
    let mut round = 0;
    while !plan.is_finished() {
        for request in plan.requests() {
            assert!(request.count <= 200, "{request:?}");
            let closed = u64::from(request.count).min(request.end - request.from);
            let mut outcome = ShedOutcome::default();
            outcome.closed = closed as u32;
            outcome.next = Some(request.from + closed).filter(|next| *next < request.end);
            counts[request.broker.0 as usize] -= closed;
            returning[round + RECONNECT_ROUNDS] += closed;
            plan.record(request.broker, &outcome);
        }
        for _ in 0..returning[round] {
            if let Some(broker) = choose(&counts) {
                counts[broker] += 1;
            }
        }
        plan.observe(&loads(&counts), &drained);
        round += 1;
    }
    (plan, counts)
}

fn emptiest(counts: &[u64]) -> Option<usize> {
    (0..counts.len()).min_by_key(|broker| counts[*broker])
}

#[test]
fn clients_that_choose_at_random_spread_out() {
    for before in [&[385, 215, 0, 0, 0, 0][..], &[20_000, 20_000, 20_000, 0]] {
        for seed in 0..10 {
            let mut random = StdRng::seed_from_u64(seed);
            let (plan, after) =
                simulate(before, &[], |all| Some(random.random_range(0..all.len())));
            let share = before.iter().sum::<u64>() / before.len() as u64;
            assert!(after.iter().all(|count| *count > share / 2), "seed {seed}: {after:?}");
            assert!(report::check_balanced(&[plan]).is_ok(), "seed {seed}: {after:?}");
        }
    }
}

#[test]
fn behind_a_least_connections_balancer_only_the_surplus_is_closed() {
    let (plan, after) = simulate(&[300, 0, 0], &[], emptiest);
    assert_eq!((plan.closed(), after), (190, vec![110, 95, 95]));
}

#[test]
fn clients_with_one_address_end_the_run_after_the_trial() {
    let (plan, after) = simulate(&[9_000, 0, 0], &[], |_| Some(0));
    assert_eq!((plan.closed(), after), (21, vec![9_000, 0, 0]));
    assert!(report::check_balanced(&[plan]).is_err());
}

#[test]
fn clients_that_never_reconnect_end_the_run_and_do_not_lower_the_share() {
    assert_eq!(simulate(&[9_000, 0, 0], &[], |_| None).0.missing(), 21);
    assert_eq!(simulate(&[9, 0, 0], &[], |_| None).1, [3, 0, 0]);
}

#[test]
fn nothing_is_closed_within_the_tolerance_or_on_a_single_broker() {
    for before in [&[110, 100, 90][..], &[1, 0, 0], &[500]] {
        assert_eq!(simulate(before, &[], emptiest).0.closed(), 0, "{before:?}");
    }
}

#[test]
fn a_drained_broker_has_no_share_unless_all_are_drained() {
    assert_eq!(simulate(&[50, 50, 50], &[2], |all| emptiest(&all[..2])).1, [75, 75, 0]);
    assert_eq!(simulate(&[50, 50, 0], &[2], emptiest).0.closed(), 0);
    assert_eq!(simulate(&[50, 0], &[0, 1], emptiest).0.closed(), 0);
}

#[test]
fn a_broker_that_lacks_the_port_or_has_died_has_no_share() {
    let none = BTreeSet::new();
    let mut loads = loads(&[50, 50, 0]);
    let mut plan = Plan::new(PORT, &loads, &none);
    assert!(!plan.is_finished());
    plan.observe(&loads[..2], &none);
    assert!(plan.is_finished());
    loads[2].port = "mqtt".into();
    assert!(Plan::new(PORT, &loads, &none).is_finished());
}
