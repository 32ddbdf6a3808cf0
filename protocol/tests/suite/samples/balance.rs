//! The requests of load balancing, and their results.

use bellwether_protocol::client::{
    BalanceReport, BrokerUsage, LoadReport, MoveDetail, MoveKind, Placement, PlacementChange,
    ReplicaLoad, Request, Response,
};

use super::*;

pub fn requests() -> [(&'static str, Request); 3] {
    let mut change = PlacementChange::default();
    change.leader = Some(BrokerId(2));
    change.brokers = Some(vec![BrokerId(1), BrokerId(2)]);
    change.pin = Some(true);
    [
        ("Balance", Request::Balance { preview: true }),
        ("PlaceQueue", Request::PlaceQueue { queue: name("q"), change }),
        ("ReportLoad", Request::ReportLoad { short_of_space: Some(vec![BrokerId(3)]) }),
    ]
}

pub fn responses() -> [(&'static str, Response); 3] {
    let mut placement = Placement::default();
    placement.brokers = vec![BrokerId(2), BrokerId(1)];
    (placement.replicas, placement.min_isr, placement.pinned) = (3, 2, true);
    [
        ("BalanceReport", Response::Balance(Box::new(balance()))),
        ("Placement", Response::Placement(placement)),
        ("LoadReport", Response::Load(load())),
    ]
}

fn balance() -> BalanceReport {
    let mut usage = BrokerUsage::new(BrokerId(1));
    (usage.stored_bytes, usage.capacity_bytes, usage.free_bytes) = (2, 3, 4);
    (usage.written_per_second, usage.sent_per_second, usage.connections) = (5, 6, 7);
    let mut moving =
        MoveDetail::new(name("/"), name("q"), MoveKind::Copy, Some(BrokerId(1)), BrokerId(2));
    (moving.reason, moving.bytes, moving.transferred_bytes) = ("load".to_owned(), 9, 8);
    let mut report = BalanceReport::default();
    (report.brokers, report.running) = (vec![usage], vec![moving]);
    (report.more, report.obstacles) = (true, vec!["full".to_owned()]);
    report
}

fn load() -> LoadReport {
    let mut replica = ReplicaLoad::new(queue());
    (replica.bytes, replica.published_bytes, replica.delivered_bytes) = (4, 5, 6);
    let mut report = LoadReport::default();
    (report.capacity_bytes, report.free_bytes, report.connections) = (1, 2, 3);
    report.replicas = vec![replica];
    report
}
