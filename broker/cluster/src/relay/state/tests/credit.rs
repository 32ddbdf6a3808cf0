//! Message credit, drains and annotations.

use super::*;

impl Fixture {
    fn with_credit(credit: u32, drains: bool) -> Fixture {
        let mut fixture = Fixture::new(SubscribeOptions { uses_credit: true, ..PUSH });
        fixture.state.set_credit(credit, drains);
        fixture
    }

    /// The total of each flow that is sent, and whether it drains. The others are confirmed.
    fn flows(&mut self) -> Vec<(u64, bool)> {
        let mut flows = Vec::new();
        for output in self.output() {
            let Output::Regulate(flow) = output else { continue };
            flows.push((flow.messages_total.unwrap(), flow.drains));
            if !flow.drains {
                self.event(Event::Regulated);
            }
        }
        flows
    }
}

#[test]
fn a_new_leader_gets_the_credit_that_no_kept_message_uses() {
    let mut fixture = Fixture::with_credit(10, false);
    assert_eq!(fixture.flows(), [(10, false)]);
    fixture.deliver(run(0..5));
    fixture.state.take(2).unwrap();
    assert_eq!(fixture.flows(), []);
    assert_eq!(fixture.request().flow.messages_total, Some(5));
    fixture.accept(2, ranges(&[(0, 3)]));
    assert_eq!(fixture.flows(), [(7, false)]);
}

#[test]
fn messages_that_cross_a_withdrawal_return_once_the_leader_has_stopped() {
    let mut fixture = Fixture::with_credit(10, false);
    fixture.flows();
    fixture.state.set_credit(1, false);
    fixture.deliver(run(0..3));
    assert_eq!(fixture.take_all(), [(0, 0)]);
    assert!(matches!(fixture.output()[..], [Output::Regulate(_)]));
    fixture.deliver(run(3..4));
    fixture.event(Event::Regulated);
    let (cause, ranges) = (RequeueCause::Unsent, ranges(&[(1, 4)]));
    assert_eq!(fixture.output()[0], Output::Requeue { number: 1, epoch: Epoch(1), cause, ranges });
}

#[test]
fn a_drain_is_repeated_until_a_leader_answers_it() {
    let mut fixture = Fixture::with_credit(5, true);
    assert_eq!(fixture.flows(), [(5, false), (5, true)]);
    fixture.event(Event::DrainTimedOut);
    assert_eq!(fixture.flows(), [(5, true)]);
    fixture.fail_over();
    fixture.accept(2, Vec::new());
    assert_eq!(fixture.flows(), [(5, true)]);
    fixture.deliver(run(0..2));
    fixture.event(Event::Drained);
    assert_eq!(fixture.flows(), [(2, false)]);
    assert_eq!((fixture.take_all().len(), fixture.state.credit()), (2, Some(0)));
}

#[test]
fn the_answer_to_an_earlier_drain_does_not_end_the_next() {
    let mut fixture = Fixture::with_credit(1, true);
    fixture.flows();
    fixture.deliver(run(0..1));
    fixture.take_all();
    fixture.state.set_credit(3, true);
    assert_eq!(fixture.flows(), [(4, false)]);
    fixture.event(Event::Drained);
    assert_eq!((fixture.state.credit(), fixture.flows()), (Some(3), vec![(4, true)]));
}

#[test]
fn an_unconfirmed_reject_keeps_its_annotations_at_the_next_leader() {
    let mut fixture = Fixture::holding(2);
    let annotations = Bytes::from_static(b"\x80");
    let reject = (Settlement::Reject, RequeueCause::Failed);
    fixture.state.modify(reject, &[0..1, 1..1], &annotations).unwrap();
    fixture.settle(Settlement::Reject, 1..2);
    fixture.output();
    let claimed = fixture.fail_over();
    fixture.accept(2, claimed);
    let change = Modification { rejects: true, annotations };
    let modify = Output::Modify {
        number: 1,
        epoch: Epoch(2),
        cause: reject.1,
        ranges: ranges(&[(0, 1)]),
        change,
    };
    assert_eq!(fixture.output(), [modify, settle_frame(2, 2, Settlement::Reject, &[(1, 2)])]);
}
