//! The full read under a new session, during which a broker that wakes holds publishes (G29).

use tokio::time::Instant;

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(100);
const ROUND_TRIPS_MAX: u32 = 16;
const HOSTS: usize = 20;
const QUEUES: usize = 2_000;

/// Gives `woken` a new session, and asserts that its read takes few round trips.
async fn read_from_afar(woken: &TestBroker) {
    let session = woken.embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
    let began = Instant::now();
    woken.incarnations.send_replace(Some(IncarnationSession {
        id: incarnation_of(9),
        coordinator: Arc::new(DelayedCoordinator::distant(session, ROUND_TRIP)),
        connected: true,
        recently_connected: true,
    }));
    woken.until("the tree is read", Catalog::is_up_to_date).await;
    assert!(began.elapsed() <= ROUND_TRIP * ROUND_TRIPS_MAX, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn full_read_takes_few_round_trips_although_there_are_many_virtual_hosts() {
    let woken = TestBroker::new().await;
    woken.incarnations.send_replace(None);
    let other = TestBroker::join(woken.embedded.clone(), 2, Vec::new()).await;
    let hosts = Vec::from_iter((0..HOSTS).map(|n| VirtualHost::new(format!("site{n}")).unwrap()));
    let (orders, events) = (queue("orders"), exchange("events"));
    for host in &hosts {
        other.declarations.declare_queue(host, &orders, options(1)).await.unwrap();
        other.declarations.declare_exchange(host, &events, ExchangeKind::Fanout).await.unwrap();
        other.declarations.bind(host, &bound("events", "orders", "")).await.unwrap();
    }

    read_from_afar(&woken).await;
    for host in &hosts {
        let route = |broker: &TestBroker| broker.catalog.route(host, &events, &key("")).unwrap();
        assert_eq!(route(&woken), route(&other));
        assert!(woken.catalog.queue_named(host, &orders).is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn full_read_takes_few_round_trips_although_there_are_many_queues() {
    let woken = TestBroker::new().await;
    woken.incarnations.send_replace(None);
    let other = TestBroker::join(woken.embedded.clone(), 2, Vec::new()).await;
    let host = VirtualHost::default();
    let names = Vec::from_iter((0..QUEUES).map(|n| queue(&format!("orders{n}"))));
    for name in &names {
        other.declarations.declare_queue(&host, name, options(1)).await.unwrap();
    }

    read_from_afar(&woken).await;
    assert!(names.iter().all(|name| woken.catalog.queue_named(&host, name).is_some()));
}
