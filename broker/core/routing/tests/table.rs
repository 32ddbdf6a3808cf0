//! Routing table scenarios, and random topologies checked against a reference model that tries
//! every binding in a list.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::arguments::Arguments;
use bellwether_protocol::client::{Binding, Destination, ExchangeKind, ExchangeOptions};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};
use bellwether_routing::{Route, RouteError, RoutingTable, Target};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, RngSeed};
use uuid::Uuid;

fn host() -> VirtualHost {
    VirtualHost::default()
}

fn exchange(name: &str) -> ExchangeName {
    ExchangeName::new(name).unwrap()
}

fn key(key: &str) -> RoutingKey {
    RoutingKey::new(key).unwrap()
}

fn queue(name: &str) -> QueueName {
    QueueName::new(name).unwrap()
}

/// The queue id derived from `name`.
fn id(name: &str) -> QueueId {
    QueueId(Uuid::from_u128(name.bytes().fold(1, |id, byte| id * 257 + u128::from(byte))))
}

fn headers(values: &[(&str, &str)]) -> Headers {
    let text = |text: &str| HeaderValue::Text(text.to_owned());
    Headers(values.iter().map(|(name, value)| ((*name).to_owned(), text(value))).collect())
}

fn to_queue(from: &str, to: &str, by: &str) -> Binding {
    Binding::of_queue(exchange(from), queue(to), key(by))
}

fn to_exchange(from: &str, to: &str, by: &str) -> Binding {
    Binding { destination: Destination::Exchange(exchange(to)), ..to_queue(from, to, by) }
}

fn target(binding: &Binding) -> Target {
    match &binding.destination {
        Destination::Queue(name) => Target::Queue(id(name.as_str())),
        Destination::Exchange(name) => Target::Exchange(name.clone()),
    }
}

fn with_alternate(kind: ExchangeKind, alternate: &str) -> ExchangeOptions {
    ExchangeOptions { alternate: Some(exchange(alternate)), ..kind.into() }
}

/// A routing table with a builder interface.
#[derive(Default)]
struct Fixture(RoutingTable);

impl Fixture {
    fn queues(mut self, names: &[&str]) -> Fixture {
        for name in names {
            self.0.add_queue(&host(), queue(name), id(name));
        }
        self
    }

    fn exchange(mut self, name: &str, options: impl Into<ExchangeOptions>) -> Fixture {
        self.0.set_exchange(&host(), exchange(name), options.into(), None);
        self
    }

    fn bound(mut self, binding: Binding) -> Fixture {
        let target = target(&binding);
        self.0.bind(&host(), binding, target);
        self
    }

    fn unbound(mut self, binding: &Binding) -> Fixture {
        self.0.unbind(&host(), binding);
        self
    }

    fn routes(&self, to: &str, by: &str) -> BTreeSet<QueueId> {
        let route = self.0.route(&host(), &exchange(to), &key(by)).unwrap();
        let Route::To(targets) = route else { panic!("the route unexpectedly depends on headers") };
        let queues: BTreeSet<QueueId> = targets.queues.iter().copied().collect();
        assert_eq!(queues.len(), targets.queues.len(), "each queue must appear only once");
        queues
    }
}

fn of(names: &[&str]) -> BTreeSet<QueueId> {
    names.iter().map(|name| id(name)).collect()
}

#[test]
fn the_default_exchange_routes_to_the_queue_that_the_key_names() {
    let table = Fixture::default().queues(&["orders"]);
    assert_eq!(table.routes("", "orders"), of(&["orders"]));
    let error = table.0.route(&host(), &exchange(""), &key("oders")).unwrap_err();
    assert_eq!(error, RouteError::NoSuchQueue { virtual_host: host(), queue: key("oders") });
    assert!(table.0.route(&host(), &exchange(""), &key("")).is_err());
}

#[test]
fn a_direct_exchange_routes_by_key_and_a_fanout_ignores_it() {
    let mut table = Fixture::default()
        .exchange("direct", ExchangeKind::Direct)
        .exchange("fanout", ExchangeKind::Fanout);
    for name in ["direct", "fanout"] {
        table = table
            .bound(to_queue(name, "orders", "eu"))
            .bound(to_queue(name, "audit", "eu"))
            .bound(to_queue(name, "audit", "us"));
    }
    assert_eq!(table.routes("direct", "eu"), of(&["orders", "audit"]));
    assert_eq!(table.routes("direct", "us"), of(&["audit"]));
    assert_eq!(table.routes("direct", "asia"), of(&[]));
    assert_eq!(table.routes("fanout", "asia"), of(&["orders", "audit"]));
    table = table.unbound(&to_queue("fanout", "audit", "eu"));
    assert_eq!(table.routes("fanout", ""), of(&["orders", "audit"]), "bound by another key");
    table = table.unbound(&to_queue("fanout", "audit", "us"));
    assert_eq!(table.routes("fanout", ""), of(&["orders"]));
}

#[test]
fn a_queue_that_several_patterns_match_gets_a_message_once() {
    let table = Fixture::default()
        .exchange("events", ExchangeKind::Topic)
        .bound(to_queue("events", "orders", "order.*"))
        .bound(to_queue("events", "orders", "#.new"))
        .bound(to_queue("events", "audit", "#"));
    assert_eq!(table.routes("events", "order.new"), of(&["orders", "audit"]));
    assert_eq!(table.routes("events", "order.new.eu"), of(&["audit"]));
}

#[test]
fn an_unknown_exchange_is_an_error_even_when_a_binding_to_it_is_known() {
    let table = Fixture::default().bound(to_queue("events", "orders", "eu"));
    let error = table.0.route(&host(), &exchange("events"), &key("eu")).unwrap_err();
    let virtual_host = host();
    assert_eq!(error, RouteError::NoSuchExchange { virtual_host, exchange: exchange("events") });
    let table = table.exchange("events", ExchangeKind::Direct);
    assert_eq!(table.routes("events", "eu"), of(&["orders"]), "the binding came first");
}

#[test]
fn a_cycle_of_exchanges_terminates_and_finds_each_queue_once() {
    let table = Fixture::default()
        .exchange("a", ExchangeKind::Fanout)
        .exchange("b", ExchangeKind::Topic)
        .exchange("c", ExchangeKind::Direct)
        .bound(to_exchange("a", "b", ""))
        .bound(to_exchange("a", "c", ""))
        .bound(to_exchange("b", "c", "order.#"))
        .bound(to_exchange("c", "a", "order.new"))
        .bound(to_queue("a", "orders", ""))
        .bound(to_queue("b", "orders", "#"))
        .bound(to_queue("c", "audit", "order.new"))
        .bound(to_queue("c", "other", "order.old"));
    for start in ["a", "b", "c"] {
        assert_eq!(table.routes(start, "order.new"), of(&["orders", "audit"]), "from {start}");
    }
    assert_eq!(table.routes("b", "order.old"), of(&["orders", "other"]));
}

#[test]
fn an_alternate_exchange_takes_unmatched_messages_at_any_hop() {
    let table = Fixture::default()
        .exchange("in", ExchangeKind::Fanout)
        .exchange("events", with_alternate(ExchangeKind::Topic, "lost"))
        .exchange(
            "lost",
            ExchangeOptions { internal: true, ..with_alternate(ExchangeKind::Direct, "last") },
        )
        .exchange("last", with_alternate(ExchangeKind::Fanout, "events"))
        .bound(to_exchange("in", "events", ""))
        .bound(to_queue("events", "orders", "order.#"))
        .bound(to_queue("lost", "found", "known"));
    assert_eq!(table.routes("events", "order.new"), of(&["orders"]), "the alternate is not used");
    assert_eq!(table.routes("events", "known"), of(&["found"]));
    assert_eq!(table.routes("in", "known"), of(&["found"]));
    assert_eq!(table.routes("in", "strange"), of(&[]), "a cycle of alternates terminates");
    let table = table.bound(to_queue("last", "rest", ""));
    assert_eq!(table.routes("in", "strange"), of(&["rest"]));
    // As in RabbitMQ, a matching exchange binding counts as a match even if it reaches no queue.
    let table =
        table.exchange("dead", ExchangeKind::Fanout).bound(to_exchange("events", "dead", "known"));
    assert_eq!(table.routes("events", "known"), of(&[]));
}

#[test]
fn publishing_to_an_internal_exchange_is_refused() {
    let internal = ExchangeOptions { internal: true, ..ExchangeKind::Fanout.into() };
    let table = Fixture::default()
        .exchange("in", ExchangeKind::Fanout)
        .exchange("copies", internal)
        .bound(to_exchange("in", "copies", ""))
        .bound(to_queue("copies", "orders", ""));
    assert_eq!(table.routes("in", ""), of(&["orders"]));
    let refused = table.0.route(&host(), &exchange("copies"), &key("")).unwrap_err();
    assert!(matches!(refused, RouteError::Internal { .. }), "{refused}");
}

#[test]
fn a_headers_exchange_routes_each_message_by_its_headers() {
    let arguments = |values: &[(&str, &str)]| Arguments::try_from(headers(values)).unwrap();
    let by = |to: &str, values: &[(&str, &str)]| Binding {
        arguments: arguments(values),
        ..to_queue("docs", to, "")
    };
    let table = Fixture::default()
        .exchange("in", ExchangeKind::Topic)
        .exchange("docs", ExchangeKind::Headers)
        .bound(to_exchange("in", "docs", "doc.*"))
        .bound(to_queue("in", "all", "#"))
        .bound(by("pdf", &[("format", "pdf"), ("x-match", "all")]))
        .bound(by("either", &[("format", "pdf"), ("lang", "de"), ("x-match", "any")]));
    let route = |to: &str, by: &str, values: &[(&str, &str)]| -> BTreeSet<QueueId> {
        let (to, by) = (exchange(to), key(by));
        let found = table.0.route_by_headers(&host(), &to, &by, &headers(values)).unwrap();
        let queues: BTreeSet<QueueId> = found.queues.iter().copied().collect();
        assert_eq!(queues.len(), found.queues.len(), "each queue must appear only once");
        queues
    };
    assert_eq!(table.0.route(&host(), &exchange("docs"), &key("")), Ok(Route::ByHeaders));
    assert_eq!(table.0.route(&host(), &exchange("in"), &key("doc.new")), Ok(Route::ByHeaders));
    assert_eq!(table.routes("in", "other"), of(&["all"]), "no headers exchange is on this route");
    assert_eq!(route("docs", "", &[("format", "pdf")]), of(&["pdf", "either"]));
    assert_eq!(route("docs", "", &[("lang", "de")]), of(&["either"]));
    assert_eq!(route("docs", "", &[]), of(&[]));
    assert_eq!(route("in", "doc.new", &[("lang", "de")]), of(&["all", "either"]));
}

#[test]
fn virtual_hosts_are_isolated_and_leave_nothing_behind() {
    let mut table = RoutingTable::default();
    let other = VirtualHost::new("other").unwrap();
    let binding = to_queue("events", "orders", "");
    table.add_queue(&other, queue("orders"), id("orders"));
    table.set_exchange(&other, exchange("events"), ExchangeKind::Fanout.into(), None);
    table.bind(&other, binding.clone(), target(&binding));
    assert!(table.route(&host(), &exchange("events"), &key("")).is_err());
    table.remove_exchange(&other, &exchange("events"));
    table.remove_queue(&other, &queue("orders"));
    table.unbind(&other, &binding);
    assert!(table.is_empty());
}

/// If the stamp ignored a new target queue, a retry could be confirmed by a queue that never had
/// the message. If it changed with every binding of the exchange, retries would end as unknown
/// whenever queues for other keys are bound or unbound.
#[test]
fn a_stamp_changes_only_with_the_set_of_target_queues() {
    let table = Fixture::default()
        .exchange("in", ExchangeKind::Topic)
        .exchange("copies", ExchangeKind::Fanout)
        .bound(to_exchange("in", "copies", "#"))
        .bound(to_queue("copies", "orders", ""));
    let stamp = |table: &Fixture| match table.0.route(&host(), &exchange("in"), &key("a")).unwrap()
    {
        Route::To(targets) => targets.stamp,
        Route::ByHeaders => panic!("the route unexpectedly depends on headers"),
    };
    let first = stamp(&table);
    let table = table.bound(to_queue("in", "temporary", "b"));
    assert_eq!(stamp(&table), first, "the new binding is for another key");
    let table = table.bound(to_queue("in", "orders", "a"));
    assert_eq!(stamp(&table), first, "the new binding leads to the same queue");
    let table = table.bound(to_queue("copies", "audit", ""));
    assert_ne!(stamp(&table), first);
    let mut table = table.unbound(&to_queue("copies", "audit", ""));
    assert_eq!(stamp(&table), first);
    table.0.unbind(&host(), &to_queue("in", "orders", "a"));
    table.0.bind(&host(), to_queue("copies", "orders", ""), Target::Queue(id("redeclared")));
    assert_ne!(stamp(&table), first, "another queue of the same name");
    table.0.unbind(&host(), &to_queue("copies", "orders", ""));
    assert_ne!(stamp(&table), 0, "an empty route has a stamp too");
}

/// A message without a routing result is assumed to have the result of the last one with the same
/// exchange and key. With a headers exchange, the two may go to different queues.
#[test]
fn with_a_headers_exchange_a_stamp_covers_all_bindings_on_the_route() {
    let arguments = Arguments::try_from(headers(&[("format", "pdf")])).unwrap();
    let pdf = |queue| Binding { arguments: arguments.clone(), ..to_queue("docs", queue, "") };
    let table = Fixture::default()
        .exchange("docs", ExchangeKind::Headers)
        .exchange("other", ExchangeKind::Fanout)
        .bound(pdf("print"));
    let stamp = |table: &Fixture, format| {
        let message = headers(&[("format", format)]);
        table.0.route_by_headers(&host(), &exchange("docs"), &key(""), &message).unwrap().stamp
    };
    let first = stamp(&table, "pdf");
    assert_eq!(stamp(&table, "txt"), first);
    let table = table.bound(to_queue("other", "print", ""));
    assert_eq!(stamp(&table, "txt"), first, "that exchange is not on the route");
    let table = table.bound(pdf("archive"));
    assert_ne!(stamp(&table, "txt"), first);
}

const EXCHANGES: [&str; 5] = ["a", "b", "c", "d", "e"];
const QUEUES: [&str; 4] = ["p", "q", "r", "s"];

#[derive(Clone, Debug)]
enum Step {
    Declare(&'static str, ExchangeOptions),
    Delete(&'static str),
    Bind(Binding),
    Unbind(prop::sample::Index),
}

fn name() -> impl Strategy<Value = &'static str> {
    prop::sample::select(&EXCHANGES[..])
}

/// Uses few words, so that keys often match patterns.
fn pattern() -> impl Strategy<Value = RoutingKey> {
    prop::collection::vec(prop::sample::select(&["x", "y", "z", "*", "#", ""][..]), 0..5)
        .prop_map(|text| key(&text.join(".")))
}

fn plain_key() -> impl Strategy<Value = RoutingKey> {
    prop::collection::vec(prop::sample::select(&["x", "y", "z", ""][..]), 0..6)
        .prop_map(|text| key(&text.join(".")))
}

fn some_headers() -> impl Strategy<Value = Headers> {
    let value = prop::sample::select(vec![
        HeaderValue::Text("1".into()),
        HeaderValue::Text("2".into()),
        HeaderValue::UInt(1),
        HeaderValue::Float(1.0),
        HeaderValue::Bool(true),
        HeaderValue::Nil,
    ]);
    let name = prop::sample::select(&["h", "i", "j", "x-h"][..]).prop_map(str::to_owned);
    prop::collection::btree_map(name, value, 0..4).prop_map(Headers)
}

fn arguments() -> impl Strategy<Value = Arguments> {
    let mode = prop::sample::select(&["all", "any", "all-with-x", "any-with-x"][..]);
    (some_headers(), prop::option::of(mode)).prop_map(|(mut headers, mode)| {
        if let Some(mode) = mode {
            headers.0.insert("x-match".into(), HeaderValue::Text(mode.into()));
        }
        // `any` without headers is invalid, so fall back to no arguments.
        Arguments::try_from(headers).unwrap_or_default()
    })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let options = (prop::sample::select(&ExchangeKind::EVERY[..]), prop::option::of(name()))
        .prop_map(|(kind, alternate)| ExchangeOptions {
            alternate: alternate.map(exchange),
            ..kind.into()
        });
    let destination = prop_oneof![
        3 => prop::sample::select(&QUEUES[..]).prop_map(|name| Destination::Queue(queue(name))),
        1 => name().prop_map(|name| Destination::Exchange(exchange(name))),
    ];
    let binding = (name(), destination, pattern(), arguments()).prop_map(
        |(from, destination, routing_key, arguments)| Binding {
            exchange: exchange(from),
            destination,
            routing_key,
            arguments,
        },
    );
    let step = prop_oneof![
        3 => (name(), options).prop_map(|(name, options)| Step::Declare(name, options)),
        1 => name().prop_map(Step::Delete),
        8 => binding.prop_map(Step::Bind),
        3 => any::<prop::sample::Index>().prop_map(Step::Unbind),
    ];
    prop::collection::vec(step, 0..60)
}

/// The reference model.
#[derive(Default)]
struct Model {
    exchanges: BTreeMap<ExchangeName, ExchangeOptions>,
    bindings: Vec<Binding>,
}

impl Model {
    fn routes(
        &self,
        from: &ExchangeName,
        key: &RoutingKey,
        headers: &Headers,
        visited: &mut BTreeSet<ExchangeName>,
        found: &mut BTreeSet<QueueId>,
    ) {
        let Some(options) = self.exchanges.get(from) else { return };
        if !visited.insert(from.clone()) {
            return;
        }
        let takes = |binding: &&Binding| match options.kind {
            ExchangeKind::Direct => binding.routing_key == *key,
            ExchangeKind::Fanout => true,
            ExchangeKind::Topic => pattern_matches(&words(&binding.routing_key), &words(key)),
            ExchangeKind::Headers => binding.arguments.match_headers(headers),
        };
        let from_here = self.bindings.iter().filter(|binding| binding.exchange == *from);
        let taken: Vec<&Binding> = from_here.filter(takes).collect();
        for binding in &taken {
            match &binding.destination {
                Destination::Queue(name) => {
                    found.insert(id(name.as_str()));
                }
                Destination::Exchange(name) => self.routes(name, key, headers, visited, found),
            }
        }
        if let Some(alternate) = options.alternate.as_ref().filter(|_| taken.is_empty()) {
            self.routes(alternate, key, headers, visited, found);
        }
    }
}

fn words(key: &RoutingKey) -> Vec<&str> {
    if key.as_str().is_empty() { Vec::new() } else { key.as_str().split('.').collect() }
}

fn pattern_matches(pattern: &[&str], text: &[&str]) -> bool {
    match (pattern, text) {
        ([], text) => text.is_empty(),
        (["#", rest @ ..], text) => {
            (0..=text.len()).any(|skip| pattern_matches(rest, &text[skip..]))
        }
        (["*", rest @ ..], [_, text @ ..]) => pattern_matches(rest, text),
        ([word, rest @ ..], [found, text @ ..]) => word == found && pattern_matches(rest, text),
        (_, []) => false,
    }
}

fn build(model: &Model) -> RoutingTable {
    let mut table = RoutingTable::default();
    // Build in reverse order, with the bindings before the exchanges.
    for binding in model.bindings.iter().rev() {
        table.bind(&host(), binding.clone(), target(binding));
    }
    for (name, options) in &model.exchanges {
        table.set_exchange(&host(), name.clone(), options.clone(), None);
    }
    table
}

fn fixed() -> Config {
    Config {
        cases: 2_000,
        rng_algorithm: RngAlgorithm::ChaCha,
        rng_seed: RngSeed::Fixed(0x709),
        failure_persistence: None,
        ..Config::default()
    }
}

proptest! {
    #![proptest_config(fixed())]

    #[test]
    fn the_table_matches_the_reference_model(
        steps in steps(),
        lookups in prop::collection::vec((name(), plain_key(), some_headers()), 1..20),
    ) {
        let mut table = RoutingTable::default();
        let mut model = Model::default();
        for step in steps {
            match step {
                Step::Declare(name, options) => {
                    table.set_exchange(&host(), exchange(name), options.clone(), None);
                    model.exchanges.insert(exchange(name), options);
                }
                Step::Delete(name) => {
                    table.remove_exchange(&host(), &exchange(name));
                    model.exchanges.remove(&exchange(name));
                }
                Step::Bind(binding) => {
                    table.bind(&host(), binding.clone(), target(&binding));
                    if !model.bindings.contains(&binding) {
                        model.bindings.push(binding);
                    }
                }
                Step::Unbind(at) if !model.bindings.is_empty() => {
                    let gone = model.bindings.remove(at.index(model.bindings.len()));
                    table.unbind(&host(), &gone);
                }
                Step::Unbind(_) => {}
            }
        }
        let again = build(&model);
        for (from, key, headers) in lookups {
            let from = exchange(from);
            let found = table.route_by_headers(&host(), &from, &key, &headers);
            let same = again.route_by_headers(&host(), &from, &key, &headers);
            // The stamps must match too: another broker may read the topology in another order.
            prop_assert_eq!(&found, &same);
            prop_assert_eq!(found.is_ok(), model.exchanges.contains_key(&from));
            let Ok(found) = found else { continue };
            let mut expected = BTreeSet::new();
            model.routes(&from, &key, &headers, &mut BTreeSet::new(), &mut expected);
            let queues: BTreeSet<QueueId> = found.queues.iter().copied().collect();
            prop_assert_eq!(queues.len(), found.queues.len(), "each queue must appear only once");
            prop_assert_eq!(queues, expected);
            if let Ok(Route::To(by_address)) = table.route(&host(), &from, &key) {
                prop_assert_eq!(by_address, found, "the route has no headers exchange");
            }
        }
        for (name, _) in std::mem::take(&mut model.exchanges) {
            table.remove_exchange(&host(), &name);
        }
        for binding in &model.bindings {
            table.unbind(&host(), binding);
        }
        prop_assert!(table.is_empty(), "nothing is left behind: {:?}", table);
    }
}
