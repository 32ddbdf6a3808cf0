//! The listing of links. Every broker knows which links exist, and asks their brokers how they are.

use std::collections::BTreeMap;

use bellwether_protocol::client::stats::{
    LinkState, LinkStats, Page, ReportRequest, StatsRequest, StatsResponse,
};
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::VirtualHost;
use futures::future::join_all;

use super::Statistics;
use crate::auth::Rights;

/// Few enough that a page with the longest URIs and reasons fits in a frame.
const PAGE_LINKS: usize = 256;

/// This broker's knowledge of the links.
pub trait LinkDirectory: Send + Sync {
    /// All links that the catalog defines now, in a stable order, with their brokers and without
    /// activity.
    fn planned(&self) -> Vec<LinkStats>;

    /// Those of these links that this broker runs as they are defined now.
    fn report(&self, ids: &[String]) -> Vec<LinkStats>;
}

impl Statistics {
    pub(super) async fn links(
        &self,
        rights: &Rights,
        host: Option<&VirtualHost>,
        offset: u32,
    ) -> Page<LinkStats> {
        let (mut all, mut page) = (self.sources.links.planned(), Page::<LinkStats>::default());
        all.retain(|link| {
            host.is_none_or(|host| *host == link.virtual_host)
                && rights.in_host(&link.virtual_host).is_some_and(|it| it.may_view_links().is_ok())
        });
        (page.total, page.filtered) = (all.len() as u64, all.len() as u64);
        page.items = all.into_iter().skip(offset as usize).take(PAGE_LINKS).collect();
        let mut by_broker: BTreeMap<BrokerId, Vec<&mut LinkStats>> = BTreeMap::new();
        for link in &mut page.items {
            if let Some(broker) = link.broker {
                by_broker.entry(broker).or_default().push(link);
            }
        }
        let asked: Vec<_> =
            by_broker.into_iter().map(|(broker, links)| self.fill_in(broker, links)).collect();
        page.unanswered = join_all(asked).await.into_iter().filter_map(Result::err).collect();
        page
    }

    /// Replaces `links` with their broker's reports. Fails with its id if it does not answer.
    async fn fill_in(&self, broker: BrokerId, links: Vec<&mut LinkStats>) -> Result<(), BrokerId> {
        let ids = links.iter().map(|link| link.id.clone()).collect();
        let answer = self.ask(broker, StatsRequest::Report(ReportRequest::Links(ids))).await;
        let Some(StatsResponse::LinkReport(reports)) = answer else {
            links.into_iter().for_each(|link| link.state = LinkState::Unknown);
            return Err(broker);
        };
        for link in links {
            if let Some(report) = reports.iter().find(|report| report.id == link.id) {
                link.clone_from(report);
            }
        }
        Ok(())
    }
}
