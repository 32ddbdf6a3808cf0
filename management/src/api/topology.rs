//! Pages of exchanges and bindings. A broker lists one virtual host at a time, and an older one
//! neither filters nor pages.

use std::collections::BTreeMap;

use bellwether_client::stats::Page;
use bellwether_client::{
    Binding, Client, ExchangeDetails, ExchangeName, ExchangeSummary, RoutingKey, TopologyQuery,
    VirtualHost,
};
use bellwether_definitions::Exchange;
use regex::Regex;

use super::listing::compile;
use crate::{ApiError, Caller};

/// What the offset and the limit of a query apply to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Span {
    /// The rows of all virtual hosts, one host after the other.
    AllHosts,
    /// The rows of each virtual host.
    EachHost,
}

/// Joins the pages that `fetch` returns for `hosts`.
pub(super) async fn gather<Row, Fetch: Future<Output = Result<Page<Row>, ApiError>>>(
    caller: &Caller,
    hosts: Vec<VirtualHost>,
    mut query: TopologyQuery,
    span: Span,
    fetch: fn(Client, TopologyQuery) -> Fetch,
) -> Result<Page<(VirtualHost, Row)>, ApiError> {
    let mut all = Page::default();
    for host in hosts {
        let page = fetch(caller.passing_client(&host).await?, query.clone()).await?;
        if span == Span::AllHosts {
            query.offset = u64::from(query.offset).saturating_sub(page.filtered) as u32;
            query.limit = query.limit.map(|limit| limit.saturating_sub(page.items.len() as u32));
        }
        all.total += page.total;
        all.filtered += page.filtered;
        all.items.extend(page.items.into_iter().map(|row| (host.clone(), row)));
    }
    Ok(all)
}

/// A page of bindings, which include those of the default exchange if the query asks for them.
pub(super) async fn bindings(
    client: Client,
    query: TopologyQuery,
) -> Result<Page<Binding>, ApiError> {
    if let Some(page) = client.binding_page(&query).await? {
        return Ok(page);
    }
    let mut all = Vec::new();
    if query.implicit && query.exchange.as_ref().is_none_or(ExchangeName::is_default) {
        for queue in client.queues().await? {
            let key = RoutingKey::new(&queue.name)?;
            all.push(Binding::of_queue(ExchangeName::default(), queue.name, key));
        }
        all.retain(|one| query.destination.as_ref().is_none_or(|end| one.destination == *end));
    }
    all.extend(client.bindings_between(query.exchange.clone(), query.destination.clone()).await?);
    page_of(all, &query, |one, filter| {
        let names = [one.exchange.as_str(), one.destination.name(), one.routing_key.as_str()];
        names.into_iter().any(|name| filter.is_match(name))
    })
}

/// A page of exchanges, which include the standard ones that are not stored yet.
pub(super) async fn exchanges(
    client: Client,
    mut query: TopologyQuery,
) -> Result<Page<ExchangeDetails>, ApiError> {
    query.implicit = true;
    if let Some(page) = client.exchange_page(&query).await? {
        return Ok(page);
    }
    let only = query.exchange.as_ref();
    let stored = client.exchange_details(only).await?;
    let standard = Exchange::all_standard().filter(|one| only.is_none_or(|name| one.name == *name));
    let all = standard.map(unstored).chain(stored);
    let by_name: BTreeMap<_, _> = all.map(|one| (one.summary.name.clone(), one)).collect();
    page_of(by_name.into_values().collect(), &query, |one, filter| {
        filter.is_match(one.summary.name.as_str())
    })
}

/// One exchange, which may be a standard one that is not stored yet.
pub(super) async fn exchange(
    client: &Client,
    name: &ExchangeName,
) -> Result<Option<ExchangeDetails>, ApiError> {
    let stored = client.exchange_details(Some(name)).await?.pop();
    Ok(stored.or_else(|| Exchange::standard(name.as_str()).map(unstored)))
}

fn unstored(Exchange { name, options, .. }: Exchange) -> ExchangeDetails {
    let summary =
        ExchangeSummary { name, options, bindings: 0, policy: None, given_alternate: None };
    ExchangeDetails::new(summary, None)
}

fn page_of<Row>(
    mut rows: Vec<Row>,
    query: &TopologyQuery,
    matches: fn(&Row, &Regex) -> bool,
) -> Result<Page<Row>, ApiError> {
    let filter = compile(&query.name)?;
    let mut page = Page::default();
    page.total = rows.len() as u64;
    rows.retain(|row| matches(row, &filter));
    page.filtered = rows.len() as u64;
    let limit = query.limit.unwrap_or(u32::MAX) as usize;
    page.items = rows.into_iter().skip(query.offset as usize).take(limit).collect();
    Ok(page)
}
