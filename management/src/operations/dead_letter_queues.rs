//! Dead-letter queues: tells from the topology whether a queue gets the dead letters of another.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::{Client, Destination, ExchangeKind, QueryError, QueueName, QueueSummary};

/// Whether another queue's dead-letter exchange may route to `queue`.
pub(super) async fn is_dead_letter_queue(
    client: &Client,
    queue: &QueueName,
) -> Result<bool, QueryError> {
    let sources = sources(client, std::slice::from_ref(queue)).await?;
    Ok(sources.iter().any(|of_one| !of_one.is_empty()))
}

/// For each of `targets`, the other queues whose dead-letter exchange may route to it. Only a direct
/// exchange's keys are compared, so the answer errs toward more queues.
pub(crate) async fn sources(
    client: &Client,
    targets: &[QueueName],
) -> Result<Vec<Vec<QueueName>>, QueryError> {
    let (queues, exchanges, bindings) =
        tokio::try_join!(client.queues(), client.exchanges(), client.bindings(None))?;
    let direct = exchanges.iter().filter(|it| it.options.kind == ExchangeKind::Direct);
    let direct: BTreeSet<_> = direct.map(|it| it.name.as_str()).collect();
    let mut entries_of: BTreeMap<&QueueName, Vec<Entry<'_>>> =
        targets.iter().map(|target| (target, Vec::new())).collect();
    let mut sources_of: BTreeMap<&str, Vec<Entry<'_>>> = BTreeMap::new();
    for binding in &bindings {
        let exchange = binding.exchange.as_str();
        let entry = (exchange, direct.contains(exchange).then(|| binding.routing_key.as_str()));
        match &binding.destination {
            Destination::Queue(name) => {
                if let Some(entries) = entries_of.get_mut(name) {
                    entries.push(entry);
                }
            }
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
    let of_target = |target: &QueueName| {
        let entries = with_sources(entries_of[target].clone(), &sources_of);
        let others = queues.iter().filter(|other| other.name != *target);
        let sources = others.filter(|other| leads_to(other, target, &entries));
        sources.map(|source| source.name.clone()).collect()
    };
    Ok(targets.iter().map(of_target).collect())
}

/// Whether the dead letters of `source` may take one of the `entries` that lead to `target`.
fn leads_to<'a>(
    source: &'a QueueSummary,
    target: &QueueName,
    entries: &BTreeSet<Entry<'a>>,
) -> bool {
    let Some(exchange) = &source.dead_letters.exchange else { return false };
    let exchange = exchange.as_str();
    match source.dead_letters.routing_key.as_ref().map(|key| key.as_str()) {
        key if exchange.is_empty() => key == Some(target.as_str()),
        None => entries.range((exchange, None)..).next().is_some_and(|it| it.0 == exchange),
        key => entries.contains(&(exchange, key)) || entries.contains(&(exchange, None)),
    }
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
