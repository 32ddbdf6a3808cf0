//! The paged listings of exchanges and bindings.

use bellwether_protocol::client::stats::{NameFilter, Page};
use bellwether_protocol::client::{
    AmqpDeclaration, Binding, ExchangeDetails, ExchangeKind, ExchangeSummary, Request, Response,
    TopologyQuery,
};

use super::name;

pub fn requests() -> [(&'static str, Request); 2] {
    let mut query = Box::<TopologyQuery>::default();
    query.exchange = Some(name("e"));
    query.destination = Some(binding().destination);
    query.name = NameFilter::containing("k");
    (query.implicit, query.offset, query.limit) = (true, 2, Some(3));
    [
        ("ScanBindings", Request::ScanBindings { query, after: Some(Box::new(binding())) }),
        ("ScanExchanges", Request::ScanExchanges { query: Box::default(), after: Some(name("e")) }),
    ]
}

pub fn responses() -> [(&'static str, Response); 2] {
    let summary = ExchangeSummary {
        name: name("e"),
        options: ExchangeKind::Topic.into(),
        bindings: 1,
        policy: None,
        given_alternate: None,
    };
    let declaration = AmqpDeclaration { durable: true, arguments: "{}".to_owned() };
    let exchanges = (page(ExchangeDetails::new(summary, Some(declaration))), None);
    let bindings = (page(binding()), Some(binding()));
    [
        ("ScannedBindings", Response::ScannedBindings(Box::new(bindings))),
        ("ScannedExchanges", Response::ScannedExchanges(Box::new(exchanges))),
    ]
}

fn binding() -> Binding {
    Binding::of_queue(name("e"), name("q"), name("k"))
}

fn page<T>(row: T) -> Page<T> {
    let mut page = Page::default();
    (page.items, page.total, page.filtered) = (vec![row], 5, 3);
    page
}
