//! Broker conditions and rack dependencies, against an embedded coordinator.

use bellwether_coordinator::records::BrokerRecord;

use super::*;

/// Broker 1, which has no rack, and brokers from 2 upwards in `racks`.
async fn cluster(racks: &[&str]) -> TestBroker {
    let world = TestBroker::new().await;
    for (id, rack) in (2..).zip(racks) {
        let rack = Some((*rack).to_owned());
        register_with(&*world.session, BrokerRecord { rack, ..record(incarnation_of(id)) }).await;
    }
    world.until("all are live", |catalog| catalog.addresses().len() == racks.len() + 1).await;
    world
}

async fn place(world: &TestBroker, name: &str, replicas: &[u32], min_isr: u8) {
    let id = world.declare(name).await;
    let replicas: Vec<BrokerId> = replicas.iter().copied().map(BrokerId).collect();
    world.holds(id, |state| QueueState { replicas: replicas.clone(), min_isr, ..state }).await;
}

/// Each critical rack as "rack count names".
fn critical(world: &TestBroker, only: Option<&str>, limit: u32) -> Vec<String> {
    let conditions = world.catalog.broker_conditions(&host(), only.map(queue).as_ref(), limit);
    let racks = conditions.unwrap().critical_racks.into_iter().map(|(rack, queues)| {
        let names: Vec<&str> = queues.first.iter().map(|(_, name)| name.as_str()).collect();
        format!("{rack} {} {}", queues.count, names.join(","))
    });
    racks.collect()
}

#[tokio::test]
async fn a_rack_is_critical_if_fewer_than_min_isr_replicas_are_outside_it() {
    let world = cluster(&["east", "east", "west", "west"]).await;
    place(&world, "a", &[2, 3, 4], 2).await;
    place(&world, "both", &[2, 3, 4, 5], 3).await;
    place(&world, "spread", &[1, 2, 4], 2).await;
    place(&world, "tolerant", &[2, 3, 4], 1).await;
    assert_eq!(critical(&world, None, 9), ["east 2 a,both", "west 1 both"]);
    assert_eq!(critical(&world, None, 1), ["east 2 a", "west 1 both"]);
    assert_eq!(critical(&world, Some("a"), 9), ["east 1 a"]);
    assert_eq!(critical(&world, Some("spread"), 9), [""; 0]);
    assert_eq!(world.catalog.rack_dependent_queues(), 2);
}

#[tokio::test]
async fn a_queue_without_a_spare_replica_is_reported_only_when_asked_for() {
    let world = cluster(&["east"]).await;
    place(&world, "single", &[2], 1).await;
    assert_eq!(critical(&world, None, 9), [""; 0]);
    assert_eq!(critical(&world, Some("single"), 9), ["east 1 single"]);
}

#[tokio::test]
async fn brokers_without_a_rack_do_not_count_as_one_rack() {
    let world = cluster(&["east"]).await;
    register(&*world.session, incarnation_of(3)).await;
    world.until("broker 3 is live", |catalog| catalog.addresses().len() == 3).await;
    place(&world, "orders", &[1, 2, 3], 2).await;
    assert_eq!(critical(&world, None, 9), [""; 0]);
    assert_eq!(world.catalog.rack_dependent_queues(), 0);
}

#[tokio::test]
async fn a_degradation_is_known_from_the_registration_alone() {
    let world = TestBroker::new().await;
    let mut degraded = record(incarnation_of(2));
    degraded.slow = Some("its syncs take 201 ms".to_owned());
    (degraded.clock_skew_ms, degraded.disk_full) = (Some(-9_000), true);
    register_with(&*world.session, degraded.clone()).await;
    world.until("broker 2 is live", |catalog| catalog.addresses().len() == 2).await;
    let conditions = world.catalog.broker_conditions(&host(), None, 0).unwrap();
    assert_eq!(conditions.of(BrokerId(1)), Some(&Default::default()));
    let shown = conditions.of(BrokerId(2)).unwrap();
    assert_eq!((&shown.slow, shown.clock_skew_ms), (&degraded.slow, Some(-9_000)));
    assert!(shown.disk_full && !shown.disk_stalled && !shown.clock_disputed);
    assert_eq!(world.catalog.inventory().describe_broker(BrokerId(2)).condition, *shown);
}

#[tokio::test]
async fn open_ports_are_left_out_of_an_answer_that_needs_no_monitoring_tag() {
    let world = TestBroker::new().await;
    world.declare("orders").await;
    let open_ports = vec![("listen".to_owned(), "h:1".to_owned())];
    register_with(&*world.session, BrokerRecord { open_ports, ..record(incarnation_of(2)) }).await;
    world.until("broker 2 is live", |catalog| catalog.addresses().len() == 2).await;
    let ports = |only: Option<&str>| {
        world.catalog.broker_conditions(&host(), only.map(queue).as_ref(), 0).unwrap().open_ports
    };
    assert!(matches!(&ports(None)[..], [port] if port.broker.0 == 2 && port.address == "h:1"));
    assert_eq!(ports(Some("orders")), []);
}
