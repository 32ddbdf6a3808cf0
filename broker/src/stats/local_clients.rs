//! Reports on this broker's own connections, channels and consumers.

use std::sync::Arc;

use bellwether_protocol::client::stats::{
    ClientKind, ClientQuery, ClientReport, ConnectionStats, ConsumerStats,
};
use bellwether_protocol::error::ErrorBody;
use bellwether_queue::ConsumerState;
use rustc_hash::FxHashMap;
use tokio::time::timeout;

use super::filter::Matcher;
use super::local::silent;
use super::registry::{Entry, Inspection};
use super::size::{PAGE_BYTES_MAX, Size};
use super::{LOCAL_TIMEOUT, Statistics};
use crate::shard::input::ConsumerKey;
use crate::shard::statistics::StatisticsQuery;

/// Connections that are woken at once, so that a listing does not crowd out their real work.
const INSPECTIONS_MAX: usize = 128;

/// Connections in one report, so that it is answered well within the asking broker's time limit.
const CONNECTIONS_MAX: usize = 4_096;

/// A report that is being filled.
struct Builder<'a> {
    kind: ClientKind,
    query: &'a ClientQuery,
    matcher: Matcher,
    native: FxHashMap<ConsumerKey, ConsumerState>,
    report: ClientReport,
    bytes: usize,
}

impl Statistics {
    /// Reports on the connections from id `from` on, until the report is full.
    pub(super) async fn client_report(
        &self,
        kind: ClientKind,
        query: &ClientQuery,
        from: u64,
    ) -> Result<ClientReport, ErrorBody> {
        let (matcher, (native, report)) = (Matcher::new(&query.name)?, Default::default());
        let mut builder = Builder { kind, query, matcher, native, report, bytes: 0 };
        if kind == ClientKind::Consumers {
            self.sample_consumers(&mut builder, from == 0).await?;
        }
        let mut entries = self.sources.registry.entries(from);
        entries.retain(|entry| is_selected(query, &entry.stats));
        builder.report.next = entries.get(CONNECTIONS_MAX).map(|entry| entry.id);
        entries.truncate(CONNECTIONS_MAX);
        let inspected = timeout(LOCAL_TIMEOUT, builder.inspect(&entries)).await;
        inspected.map(|()| builder.report).map_err(|_| silent("a connection"))
    }

    async fn sample_consumers(
        &self,
        builder: &mut Builder<'_>,
        is_first: bool,
    ) -> Result<(), ErrorBody> {
        for shard in self.ask_shards(StatisticsQuery::Consumers).await {
            for sample in shard.ok_or_else(|| silent("a shard"))? {
                match sample.relayed_by {
                    None => _ = builder.native.insert(sample.key, sample.state),
                    Some((broker, handle)) if is_first && builder.bytes < PAGE_BYTES_MAX => {
                        builder.bytes += sample.queue.size();
                        builder.report.waiting.push((sample.queue, broker, handle));
                    }
                    Some(_) => {}
                }
            }
        }
        Ok(())
    }
}

impl Builder<'_> {
    async fn inspect(&mut self, entries: &[Arc<Entry>]) {
        for chunk in entries.chunks(INSPECTIONS_MAX) {
            let answers: Vec<_> = chunk.iter().map(|entry| entry.inspect(self.kind)).collect();
            for (entry, answer) in chunk.iter().zip(answers) {
                // A connection that has ended meanwhile is not listed.
                if let Ok(inspection) = answer.await {
                    self.add(entry, inspection);
                }
                if self.bytes >= PAGE_BYTES_MAX {
                    self.report.next = Some(entry.id + 1);
                    return;
                }
            }
        }
    }

    fn add(&mut self, entry: &Entry, inspection: Inspection) {
        let ConnectionStats { name, user, client_name, .. } = &entry.stats;
        let names = [Some(name.as_str()), user.as_ref().map(AsRef::as_ref), client_name.as_deref()];
        let matches = names.into_iter().flatten().any(|name| self.matcher.matches(name));
        let Builder { report, bytes, .. } = self;
        if self.kind == ClientKind::Connections {
            let mut row = entry.stats.clone();
            (row.channels, row.blocked) = (entry.channels(), inspection.blocked);
            row.consumers = inspection.consumer_count;
            report.total += 1;
            push_if(matches, &mut report.connections, row, bytes);
        }
        for row in inspection.channels {
            report.total += 1;
            push_if(matches, &mut report.channels, row, bytes);
        }
        for (row, key) in inspection.consumers {
            let is_selected = self.query.queue.as_ref().is_none_or(|queue| *queue == row.queue);
            let Some(row) = complete(row, key, &self.native).filter(|_| is_selected) else {
                continue;
            };
            let own = [row.queue.as_str(), &row.tag].iter().any(|name| self.matcher.matches(name));
            report.total += 1;
            push_if(matches || own, &mut report.consumers, row, bytes);
        }
    }
}

fn is_selected(query: &ClientQuery, connection: &ConnectionStats) -> bool {
    query.virtual_host.as_ref().is_none_or(|host| *host == connection.virtual_host)
        && (query.user.is_none() || query.user == connection.user)
        && query.connection.as_ref().is_none_or(|name| *name == connection.name)
}

fn push_if<T: Size>(matches: bool, rows: &mut Vec<T>, row: T, bytes: &mut usize) {
    if matches {
        *bytes += row.size();
        rows.push(row);
    }
}

/// Adds what its shard knows to a native consumer. `None` if it is not attached yet.
fn complete(
    mut row: ConsumerStats,
    key: Option<ConsumerKey>,
    native: &FxHashMap<ConsumerKey, ConsumerState>,
) -> Option<ConsumerStats> {
    if let Some(key) = key {
        let state = native.get(&key)?;
        row.prefetch = u32::try_from(state.prefetch).unwrap_or(u32::MAX);
        (row.priority, row.active, row.unacked) = (state.priority, !state.waits, Some(state.held));
    }
    Some(row)
}
