//! Hash exchanges, through the routing table.

use bellwether_protocol::client::ExchangeKind;
use bellwether_protocol::ids::{QueueId, Seq};
use bellwether_protocol::names::{QueueName, VirtualHost};
use uuid::Uuid;

use super::*;
use crate::{Route, RoutingTable};

const KEYS: usize = 20_000;
const BY_KEY: HashExchange = HashExchange::Consistent(HashInput::RoutingKey);

fn exchange() -> ExchangeName {
    ExchangeName::new("shards").unwrap()
}

fn binding(queue: u128, key: &str) -> Binding {
    let name = QueueName::new(format!("queue-{queue}")).unwrap();
    Binding::of_queue(exchange(), name, RoutingKey::new(key).unwrap())
}

/// An exchange with these bindings, each a queue's number and a key.
fn table(kind: HashExchange, bindings: &[(u128, &str)]) -> RoutingTable {
    let (mut table, host) = (RoutingTable::default(), VirtualHost::default());
    table.set_exchange(&host, exchange(), ExchangeKind::Fanout.into(), Some(kind));
    for (queue, key) in bindings {
        table.bind(&host, binding(*queue, key), Target::Queue(QueueId(Uuid::from_u128(*queue))));
    }
    table
}

fn queue_of(table: &RoutingTable, key: &str, message: Message<'_>) -> u128 {
    let key = RoutingKey::new(key).unwrap();
    let targets = table.route_by_headers(&VirtualHost::default(), &exchange(), &key, message);
    let [queue] = targets.unwrap().queues[..] else { panic!("{key} did not reach one queue") };
    queue.0.as_u128()
}

fn places(table: &RoutingTable) -> Vec<u128> {
    let headers = Headers::default();
    (0..KEYS).map(|key| queue_of(table, &format!("customer-{key}"), (&headers).into())).collect()
}

#[track_caller]
fn assert_shares(places: &[u128], shares: &[f64]) {
    for (queue, wanted) in (0..).zip(shares) {
        let share = places.iter().filter(|place| **place == queue).count() as f64 / KEYS as f64;
        assert!((share - wanted).abs() < 0.02, "queue {queue} got {share}, not about {wanted}");
    }
}

/// If this fails, brokers of two releases send one key to different queues. Fix the code.
#[test]
fn keys_map_as_in_every_earlier_release() {
    let first = |kind, bindings| {
        places(&table(kind, bindings))[..32].iter().map(u128::to_string).collect::<String>()
    };
    let bindings = [(0, "1"), (1, "1"), (2, "3"), (3, "2")];
    assert_eq!(first(BY_KEY, &bindings), "12022303022211221010332233002322");
    assert_eq!(first(HashExchange::Modulus, &bindings), "20220330331013023210212123022132");
}

#[test]
fn shares_follow_the_weights() {
    assert_shares(&places(&table(BY_KEY, &[(0, "10"), (1, "30"), (2, "60")])), &[0.1, 0.3, 0.6]);
    assert_shares(&places(&table(BY_KEY, &[(0, "1"), (1, "4294967295")])), &[0.0, 1.0]);
    let modulus = table(HashExchange::Modulus, &[(0, "1"), (1, "50"), (1, "any")]);
    assert_shares(&places(&modulus), &[0.5, 0.5]);
}

#[test]
fn removing_or_adding_any_queue_moves_only_its_share() {
    let bindings = [(0, "1"), (1, "2"), (2, "2"), (3, "5")];
    let with_all = places(&table(BY_KEY, &bindings));
    for (queue, key) in bindings {
        let mut table = table(BY_KEY, &bindings);
        table.unbind(&VirtualHost::default(), &binding(queue, key));
        for (with, without) in with_all.iter().zip(places(&table)) {
            assert_eq!(*with != without, *with == queue, "queue {queue}: {with} became {without}");
        }
    }
}

#[test]
fn order_of_binding_does_not_matter_and_the_lowest_weight_counts() {
    let plain = places(&table(BY_KEY, &[(0, "1"), (1, "2")]));
    assert!(places(&table(BY_KEY, &[(1, "2"), (0, "20"), (0, "1")])) == plain);
    let mut reweighted = table(BY_KEY, &[(0, "1"), (1, "2"), (0, "2")]);
    reweighted.unbind(&VirtualHost::default(), &binding(0, "1"));
    assert_shares(&places(&reweighted), &[0.5, 0.5]);
}

#[test]
fn header_decides_whatever_the_key_and_the_integer_type() {
    let by_header = HashExchange::Consistent(HashInput::Header("tenant".to_owned()));
    let table = table(by_header, &[(0, "1"), (1, "1")]);
    let route = table.route(&VirtualHost::default(), &exchange(), &RoutingKey::new("").unwrap());
    assert_eq!(route, Ok(Route::ByHeaders));
    let place = |key, value| {
        queue_of(&table, key, (&Headers([("tenant".to_owned(), value)].into())).into())
    };
    let places: Vec<_> = (0..KEYS as u64).map(|id| place("a", HeaderValue::UInt(id))).collect();
    assert_shares(&places, &[0.5, 0.5]);
    for (id, expected) in (0..100).zip(places) {
        assert_eq!(place("b", HeaderValue::Int(id)), expected);
        assert_eq!(place("c", HeaderValue::Text(id.to_string())), expected);
    }
}

/// A queue deduplicates only what it has seen, so a retry must reach the same queue (G7).
#[test]
fn random_exchange_spreads_a_producers_messages_and_repeats_its_choice_for_a_retry() {
    let table = table(HashExchange::Random, &[(0, ""), (1, ""), (2, "")]);
    let headers = Headers::default();
    let places = |producer| -> Vec<u128> {
        let message = |seq| Message {
            headers: &headers,
            seed: crate::seed(producer, Seq(seq)),
            skips_caches: false,
        };
        (0..KEYS as u64).map(|seq| queue_of(&table, "same", message(seq))).collect()
    };
    assert_shares(&places("one"), &[0.333; 3]);
    assert!(places("one") == places("one") && places("one") != places("other"));
}

#[test]
fn chained_random_exchanges_reach_every_queue() {
    let (mut table, host) = (table(HashExchange::Random, &[]), VirtualHost::default());
    for (name, queues) in [("a", [0, 1]), ("b", [2, 3])] {
        let next = ExchangeName::new(name).unwrap();
        table.set_exchange(
            &host,
            next.clone(),
            ExchangeKind::Fanout.into(),
            Some(HashExchange::Random),
        );
        let destination = Destination::Exchange(next.clone());
        table.bind(
            &host,
            Binding { destination, ..binding(0, "") },
            Target::Exchange(next.clone()),
        );
        for queue in queues {
            let bound = Binding { exchange: next.clone(), ..binding(queue, "") };
            table.bind(&host, bound, Target::Queue(QueueId(Uuid::from_u128(queue))));
        }
    }
    let headers = Headers::default();
    let place =
        |seed| queue_of(&table, "", Message { headers: &headers, seed, skips_caches: false });
    assert_shares(&(0..KEYS as u64).map(place).collect::<Vec<_>>(), &[0.25; 4]);
}

#[test]
fn logarithm_is_exact_at_powers_of_two_and_never_rises() {
    assert_eq!(negative_log2(1 << 63), 1 << FRACTION_BITS);
    assert_eq!(negative_log2(0), 64 << FRACTION_BITS);
    assert_eq!(negative_log2(u64::MAX), 1);
    let mut draws: Vec<u64> = (0..10_000).map(|number| mix(number) >> (number % 64)).collect();
    draws.sort_unstable();
    assert!(draws.windows(2).all(|pair| negative_log2(pair[0]) >= negative_log2(pair[1])));
}
