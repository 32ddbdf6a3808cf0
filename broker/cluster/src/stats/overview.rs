//! The overview: totals over what the user may see, their history, and the brokers.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bellwether_protocol::client::stats::{
    BrokerStats, ExchangeStats, Overview, Rate, Totals, VirtualHostStats,
};
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::names::QueueKind;

use super::by_host::of_host;
use super::meters::EXCHANGES_MAX;
use super::snapshot::{BrokerPart, Row, Snapshot};
use super::{Statistics, history};
use crate::auth::Rights;

/// The length of [`Overview::dropping`].
const DROPPING_MAX: usize = 10;

impl Statistics {
    pub(super) async fn overview(&self, rights: &Rights, only: Option<&VirtualHost>) -> Overview {
        let (catalog, snapshot) = (&self.sources.catalog, self.snapshot().await);
        let is_shown = |host: &VirtualHost| rights.in_host(host).is_some();
        let mut overview = Overview::new(catalog.cluster(), catalog.me());
        env!("CARGO_PKG_VERSION").clone_into(&mut overview.version);
        overview.listeners.clone_from(&self.sources.listeners);
        (overview.at_ms, overview.unanswered) = (snapshot.at_ms, snapshot.unanswered());
        let exchanges = exchanges(&snapshot, rights, only);
        let mut hosts = self.host_totals(&snapshot, rights, only);
        for exchange in exchanges.iter().filter(|one| one.dropped.total + one.returned.total > 0) {
            let totals = hosts.entry(exchange.virtual_host.clone()).or_default();
            totals.unroutable_dropped += exchange.dropped;
            totals.unroutable_returned += exchange.returned;
        }
        for (name, mut totals) in hosts {
            // The default exchange is not declared.
            totals.exchanges += 1;
            if is_shown(&name) {
                let mut host = VirtualHostStats::new(name);
                host.totals = totals;
                overview.totals += totals;
                overview.virtual_hosts.push(host);
            }
        }
        let parts = snapshot.answered().chain(&snapshot.former);
        overview.history =
            history::sum(&parts.map(BrokerPart::history).collect::<Vec<_>>(), only, is_shown);
        overview.dropping = dropping(&exchanges);
        if only.is_some() {
            overview.exchanges = exchanges.into_iter().take(EXCHANGES_MAX).collect();
        }
        if rights.sees_cluster() {
            snapshot.answered().for_each(|part| overview.churn += part.facts.churn);
            overview.brokers = self.brokers(&snapshot);
        }
        overview
    }

    /// The totals of every virtual host that holds something, or of `only`.
    fn host_totals(
        &self,
        snapshot: &Snapshot,
        rights: &Rights,
        only: Option<&VirtualHost>,
    ) -> BTreeMap<VirtualHost, Totals> {
        let mut hosts: BTreeMap<VirtualHost, Totals> = BTreeMap::new();
        for row in snapshot.visible(rights, only) {
            add_queue(hosts.entry(row.host().clone()).or_default(), row);
        }
        for host in
            snapshot.answered().flat_map(|part| of_host(&part.hosts, only, |host| &host.name))
        {
            let totals = hosts.entry(host.name.clone()).or_default();
            for (user, connections, channels) in &host.clients {
                if rights.sees_connections_of(user.as_ref()) {
                    totals.connections += connections;
                    totals.channels += channels;
                }
            }
        }
        for (host, exchanges) in self.sources.catalog.inventory().exchange_counts(only) {
            hosts.entry(host).or_default().exchanges = exchanges;
        }
        hosts
    }

    fn brokers(&self, snapshot: &Snapshot) -> Vec<BrokerStats> {
        let brokers = snapshot.brokers.iter().map(|(id, part)| {
            let mut broker = self.sources.catalog.inventory().describe_broker(*id);
            broker.leaderships = snapshot.leaderships.get(id).copied().unwrap_or_default();
            broker.facts = part.as_ref().map(|part| part.facts.clone());
            broker
        });
        brokers.collect()
    }
}

/// The sums over the brokers for the exchanges that the user may see, sorted by name.
fn exchanges(
    snapshot: &Snapshot,
    rights: &Rights,
    only: Option<&VirtualHost>,
) -> Vec<ExchangeStats> {
    let mut sums = BTreeMap::new();
    for part in of_host(&snapshot.exchanges, only, |part| &part.virtual_host) {
        let Some(rights) = rights.in_host(&part.virtual_host) else { continue };
        if part.name.is_default() || rights.can_see(part.name.as_str()) {
            let zero = || ExchangeStats::new(part.virtual_host.clone(), part.name.clone());
            let sum = sums.entry((&part.name, &part.virtual_host)).or_insert_with(zero);
            sum.published += part.published;
            sum.routed += part.routed;
            sum.dropped += part.dropped;
            sum.returned += part.returned;
        }
    }
    sums.into_values().collect()
}

fn dropping(exchanges: &[ExchangeStats]) -> Vec<ExchangeStats> {
    let mut dropping: Vec<_> =
        exchanges.iter().filter(|one| one.dropped.rate > Rate::default()).collect();
    dropping.sort_by_key(|one| Reverse(one.dropped.rate));
    dropping.into_iter().take(DROPPING_MAX).cloned().collect()
}

fn add_queue(totals: &mut Totals, row: &Row) {
    totals.queues += 1;
    let Some(activity) = &row.activity else {
        totals.queues_unknown += 1;
        return;
    };
    totals.consumers += u64::from(activity.consumers);
    match QueueKind::of(row.record.summary.id).is_stream() {
        true => totals.retained += activity.ready,
        false => totals.ready += activity.due(),
    }
    totals.delayed += activity.delayed;
    totals.unacked += activity.unacked;
    totals.bytes += activity.bytes;
    totals.traffic += activity.traffic;
    totals.rates += activity.rates;
}
