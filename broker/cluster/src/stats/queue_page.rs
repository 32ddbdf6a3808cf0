//! A page of queues that their names alone select and order. It needs no snapshot of the cluster:
//! the leaders are asked only about the queues on the page.

use std::cmp::Ordering;

use bellwether_protocol::client::stats::{Page, QueueQuery, QueueSort, QueueStats, ReportRequest};
use futures::future::join_all;

use super::filter::Matcher;
use super::size::window;
use super::snapshot::Snapshot;
use super::{Statistics, now_ms};
use crate::auth::Rights;
use crate::metadata::QueueRecord;

/// A longer page comes from the snapshot, which callers share.
const ROWS_MAX: u32 = 500;

impl Statistics {
    /// `None` if the query needs the snapshot.
    pub(super) async fn queues_by_name(
        &self,
        rights: &Rights,
        query: &QueueQuery,
        matcher: &Matcher,
    ) -> Option<Page<QueueStats>> {
        let catalog = &self.sources.catalog;
        let selected = self.select_by_name(rights, query, matcher)?;
        // A broker that leads none of them is asked too, so that the page names it if it is silent.
        let asked = catalog.members().into_keys().map(|broker| {
            let led = selected.items.iter().filter(|one| one.summary.leader == Some(broker));
            self.report_of(broker, ReportRequest::Queues(led.map(|one| one.summary.id).collect()))
        });
        let reports = join_all(asked).await;
        let part = Snapshot::join(now_ms(), selected.items, reports);
        let mut page = Page::default();
        (page.total, page.filtered) = (selected.total, selected.filtered);
        page.items = window(&part.queues, (0, None), |row| {
            row.stats(catalog, rights, part.owners.get(&row.record.summary.id))
        });
        page.unanswered = part.unanswered();
        Some(page)
    }

    fn select_by_name(
        &self,
        rights: &Rights,
        query: &QueueQuery,
        matcher: &Matcher,
    ) -> Option<Page<QueueRecord>> {
        let limit = query.limit.filter(|limit| *limit <= ROWS_MAX)?;
        let is_by_name = matches!(query.sort, QueueSort::VirtualHost | QueueSort::Name);
        if !is_by_name || query.unhealthy || query.without_streams || query.leader.is_some() {
            return None;
        }
        let catalog = &self.sources.catalog;
        let hosts = match &query.virtual_host {
            Some(host) => [host.clone()].into(),
            None => catalog.inventory().hosts_with_queues(),
        };
        let mut page = Page::default();
        let mut rows = Vec::new();
        for (host_rank, host) in hosts.iter().enumerate() {
            let Some(rights) = rights.in_host(host) else { continue };
            let mut names = catalog.inventory().queue_names(host);
            names.retain(|(name, _)| rights.can_see(name.as_str()));
            page.total += names.len() as u64;
            names.retain(|(name, _)| matcher.matches(name.as_str()));
            rows.extend(names.into_iter().map(|(name, id)| (host_rank, name, id)));
        }
        page.filtered = rows.len() as u64;
        let directed = |order: Ordering| if query.descending { order.reverse() } else { order };
        rows.sort_by(|(host, name, _), (other_host, other_name, _)| match query.sort {
            QueueSort::Name => directed(name.cmp(other_name)),
            _ => directed(host.cmp(other_host)),
        });
        let wanted = rows.iter().skip(query.offset as usize).take(limit as usize);
        // A queue that is being created or deleted has a name and no record. The snapshot leaves
        // it out of the rows and the counts alike.
        page.items =
            wanted.map(|(.., id)| catalog.inventory().queue_record(*id)).collect::<Option<_>>()?;
        Some(page)
    }
}
