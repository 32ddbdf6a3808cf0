//! Dead-letter queues: tells from the topology whether a queue gets the dead letters of another.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::{Client, Destination, ExchangeKind, QueryError, QueueName};

/// Whether another queue's dead-letter exchange may route to `queue`. Only a direct exchange's keys
/// are compared, so the answer errs toward `true`.
pub(super) async fn is_dead_letter_queue(
    client: &Client,
    queue: &QueueName,
) -> Result<bool, QueryError> {
    let (queues, exchanges, bindings) =
        tokio::try_join!(client.queues(), client.exchanges(), client.bindings(None))?;
    let direct = exchanges.iter().filter(|it| it.options.kind == ExchangeKind::Direct);
    let direct: BTreeSet<_> = direct.map(|it| it.name.as_str()).collect();
    let mut entries = Vec::new();
    let mut sources_of: BTreeMap<&str, Vec<Entry<'_>>> = BTreeMap::new();
    for binding in &bindings {
        let exchange = binding.exchange.as_str();
        let entry = (exchange, direct.contains(exchange).then(|| binding.routing_key.as_str()));
        match &binding.destination {
            Destination::Queue(name) if name == queue => entries.push(entry),
            Destination::Queue(_) => {}
            Destination::Exchange(name) => sources_of.entry(name.as_str()).or_default().push(entry),
        }
    }
    for exchange in &exchanges {
        for alternate in
            [&exchange.options.alternate, &exchange.given_alternate].into_iter().flatten()
        {
            sources_of.entry(alternate.as_str()).or_default().push((exchange.name.as_str(), None));
        }
    }
    let entries = with_sources(entries, &sources_of);
    let mut others = queues.iter().filter(|other| other.name != *queue);
    Ok(others.any(|other| {
        let Some(exchange) = &other.dead_letters.exchange else { return false };
        let exchange = exchange.as_str();
        match other.dead_letters.routing_key.as_ref().map(|key| key.as_str()) {
            key if exchange.is_empty() => key == Some(queue.as_str()),
            None => entries.range((exchange, None)..).next().is_some_and(|it| it.0 == exchange),
            key => entries.contains(&(exchange, key)) || entries.contains(&(exchange, None)),
        }
    }))
}

/// An exchange that leads to the queue, and the routing key that it takes. `None` stands for any.
type Entry<'a> = (&'a str, Option<&'a str>);

/// `unvisited`, and all exchanges that lead to those.
fn with_sources<'a>(
    mut unvisited: Vec<Entry<'a>>,
    sources_of: &BTreeMap<&str, Vec<Entry<'a>>>,
) -> BTreeSet<Entry<'a>> {
    let mut entries = BTreeSet::new();
    while let Some((exchange, key)) = unvisited.pop() {
        if entries.insert((exchange, key)) {
            let sources = sources_of.get(exchange).into_iter().flatten();
            unvisited.extend(sources.map(|(source, own_key)| (*source, own_key.or(key))));
        }
    }
    entries
}
