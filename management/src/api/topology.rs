//! Pages of exchanges and bindings. A broker lists one virtual host at a time.

use std::collections::BTreeSet;

use bellwether_client::admin::{ExchangeDetails, ExchangeSummary, TopologyQuery};
use bellwether_client::stats::Page;
use bellwether_client::{Binding, Client, ExchangeKind, ExchangeName, VirtualHost};
use bellwether_coordinator::users::NameSearch;
use bellwether_definitions::Exchange;

use super::listing::compile;
use crate::{ApiError, Caller, Tag};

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
        append(&mut all, &host, page, &mut query, span);
    }
    Ok(all)
}

/// Like [`gather`], for exchanges. A virtual host that has stored none costs no connection.
pub(super) async fn gather_exchanges(
    caller: &Caller,
    hosts: Vec<VirtualHost>,
    mut query: TopologyQuery,
    span: Span,
) -> Result<Page<(VirtualHost, ExchangeDetails)>, ApiError> {
    // Which built-in exchanges other callers see depends on their permissions in each host.
    if hosts.len() < 2 || !caller.identity().has(Tag::Monitoring) {
        return gather(caller, hosts, query, span, exchanges).await;
    }
    let overview = caller.any_client().await?.overview(None).await?;
    // The totals include the default exchange.
    let with_stored = overview.virtual_hosts.into_iter().filter(|host| host.totals.exchanges > 1);
    let with_stored: BTreeSet<VirtualHost> = with_stored.map(|host| host.name).collect();
    let filter = compile(&query.name)?;
    let built_in = built_in_exchanges();
    let mut all = Page::default();
    for host in hosts {
        let page = match with_stored.contains(&host) {
            true => exchanges(caller.passing_client(&host).await?, query.clone()).await?,
            false => page_of(built_in.clone(), &query, &filter),
        };
        append(&mut all, &host, page, &mut query, span);
    }
    Ok(all)
}

/// Adds the page of `host` to `all`, and leaves in `query` what the next host has to supply.
fn append<Row>(
    all: &mut Page<(VirtualHost, Row)>,
    host: &VirtualHost,
    page: Page<Row>,
    query: &mut TopologyQuery,
    span: Span,
) {
    if span == Span::AllHosts {
        query.offset = u64::from(query.offset).saturating_sub(page.filtered) as u32;
        query.limit = query.limit.map(|limit| limit.saturating_sub(page.items.len() as u32));
    }
    all.total += page.total;
    all.filtered += page.filtered;
    all.items.extend(page.items.into_iter().map(|row| (host.clone(), row)));
}

/// A page of bindings, which include those of the default exchange if the query asks for them.
pub(super) async fn bindings(
    client: Client,
    query: TopologyQuery,
) -> Result<Page<Binding>, ApiError> {
    Ok(client.binding_page(&query).await?.unwrap_or_default())
}

/// A page of exchanges, which include the standard ones that are not stored yet.
async fn exchanges(
    client: Client,
    mut query: TopologyQuery,
) -> Result<Page<ExchangeDetails>, ApiError> {
    query.implicit = true;
    Ok(client.exchange_page(&query).await?.unwrap_or_default())
}

/// One exchange, which may be a standard one that is not stored yet.
pub(super) async fn exchange(
    client: &Client,
    name: &ExchangeName,
) -> Result<Option<ExchangeDetails>, ApiError> {
    let stored = client.exchange_details(Some(name)).await?.pop();
    Ok(stored.or_else(|| Exchange::standard(name.as_str()).map(unstored)))
}

/// The exchanges of a virtual host that has stored none, sorted by name.
fn built_in_exchanges() -> Vec<ExchangeDetails> {
    let default = Exchange::existing(ExchangeName::default(), ExchangeKind::Direct.into(), None);
    let mut all: Vec<_> = Exchange::all_standard().chain([default]).map(unstored).collect();
    all.sort_by(|one, other| one.summary.name.cmp(&other.summary.name));
    all
}

fn unstored(Exchange { name, options, .. }: Exchange) -> ExchangeDetails {
    let summary =
        ExchangeSummary { name, options, bindings: 0, policy: None, given_alternate: None };
    ExchangeDetails::new(summary, None)
}

fn page_of(
    mut rows: Vec<ExchangeDetails>,
    query: &TopologyQuery,
    filter: &NameSearch,
) -> Page<ExchangeDetails> {
    let mut page = Page::default();
    page.total = rows.len() as u64;
    rows.retain(|row| filter.is_match(row.summary.name.as_str()));
    page.filtered = rows.len() as u64;
    let limit = query.limit.unwrap_or(u32::MAX) as usize;
    page.items = rows.into_iter().skip(query.offset as usize).take(limit).collect();
    page
}
