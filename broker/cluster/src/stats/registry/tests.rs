//! Tests of the connection registry.

use bellwether_protocol::client::stats::ClientQuery;

use super::*;
use crate::stats::client_selection::{narrow, select};
use crate::stats::filter::Matcher;

#[derive(Default)]
struct Idle {
    wakes: Counter,
}

impl ListedConnection for Idle {
    fn wake(&self) {
        self.wakes.increment();
    }

    fn ephemeral_queues(&self) -> Vec<QueueId> {
        Vec::new()
    }
}

fn origin(local: &str) -> Origin {
    let sockets = ("[::ffff:127.0.0.9]:5000".parse().unwrap(), local.parse().unwrap());
    Origin { sockets: Some(sockets), ..Origin::default() }
}

fn connect(registry: &Arc<Registry>) -> (Registration, Arc<Idle>) {
    let (stats, idle) = (registry.describe(&origin("127.0.0.1:5672")), Arc::<Idle>::default());
    (registry.register(stats.unwrap(), idle.clone()), idle)
}

fn registry() -> Arc<Registry> {
    Arc::new(Registry::new(BrokerId(2), true))
}

fn names(registry: &Registry) -> Vec<String> {
    registry.entries(0).iter().map(|entry| entry.stats.name.clone()).collect()
}

#[test]
fn names_are_unique_on_a_broker_and_across_hosts() {
    let registry = registry();
    let _open = [connect(&registry), connect(&registry)];
    let name = "127.0.0.9:5000 -> 127.0.0.1:5672";
    assert_eq!(names(&registry), [name.to_owned(), format!("{name} #2")]);
    let elsewhere = Registry::new(BrokerId(2), false);
    let name_at = |local| elsewhere.describe(&origin(local)).unwrap().name;
    assert_eq!(name_at("127.0.0.1:5672"), format!("{name} on broker 2"));
    assert_eq!(name_at("192.0.2.1:5672"), "127.0.0.9:5000 -> 192.0.2.1:5672");
    assert_eq!(registry.describe(&Origin::default()), None);
}

#[test]
fn a_page_of_a_queues_consumers_selects_only_the_connections_that_hold_it() {
    let registry = registry();
    let open = [(); 4].map(|()| connect(&registry).0);
    let queue = QueueName::new("orders").unwrap();
    let _consumers = [1, 1, 2, 3, 3].map(|at| open[at].consumers().add(&queue, Default::default()));
    let mut query = ClientQuery::default();
    query.queue = Some(queue);
    let mut selected = select(&registry, ClientKind::Consumers, &query);
    let (_, omitted) = narrow(&mut selected, &Matcher::new(&query.name).unwrap(), Some(3));
    let ids: Vec<u64> = selected.iter().map(|(entry, _)| entry.id).collect();
    assert_eq!((ids, omitted), (vec![open[1].entry.id, open[2].entry.id], 2));
}

#[test]
fn a_closed_connection_is_woken_once_and_leaves_the_listing_at_once() {
    let registry = registry();
    let (registration, idle) = connect(&registry);
    let name = names(&registry).remove(0);
    assert!(registry.close(&name, "bye".to_owned()));
    assert!(!registry.close(&name, "again".to_owned()));
    assert_eq!((names(&registry).len(), idle.wakes.get()), (0, 1));
    assert!(matches!(&registration.take_commands()[..], [Command::Close(why)] if why == "bye"));
    // The name is free for a new connection, which the end of the old one must not unlist.
    let _next = connect(&registry);
    drop(registration);
    assert_eq!(names(&registry), [name]);
}

#[test]
fn abandoned_inspections_do_not_pile_up_and_an_ended_connection_fails_the_rest() {
    let registry = registry();
    let (registration, _) = connect(&registry);
    let entry = registry.entries(0).remove(0);
    (0..100).for_each(|_| drop(entry.inspect(ClientKind::Channels)));
    assert_eq!(registration.take_commands().len(), 1);
    let mut waiting = entry.inspect(ClientKind::Channels);
    drop(registration);
    assert_eq!(waiting.try_recv().unwrap_err(), oneshot::error::TryRecvError::Closed);
}

#[test]
fn the_channels_of_an_ended_connection_count_as_closed() {
    let registry = registry();
    let (registration, _) = connect(&registry);
    (0..3).for_each(|_| registration.channel_opened());
    registration.channel_closed();
    assert_eq!(registry.census().clients.into_values().collect::<Vec<_>>(), [(1, 2)]);
    drop(registration);
    let churn = registry.churn();
    assert_eq!((churn.channels_opened.total, churn.channels_closed.total), (3, 3));
    assert_eq!((churn.connections_opened.total, churn.connections_closed.total), (1, 1));
}

#[test]
fn expired_offers_do_not_pile_up_and_close_nothing() {
    let registry = registry();
    let (registration, _) = connect(&registry);
    let entry = registry.entries(0).remove(0);
    (0..100).for_each(|_| drop(entry.offer(false)));
    let mut commands = registration.take_commands();
    let Some(Command::Shed(offer)) = commands.pop() else { panic!("not an offer") };
    assert!(commands.is_empty());
    assert!(!offer.answer(false));
}
