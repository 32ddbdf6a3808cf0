//! Records a day of the cluster's totals. Every broker sums all brokers' last minute for itself, and
//! a starting broker copies the record of another, so that the past survives a rolling restart.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_protocol::client::stats::{
    HISTORY_STEP_MS, HistoryPoint, HostReport, ReportRequest, StatsRequest, StatsResponse,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::{QueueName, VirtualHost};
use futures::future::join_all;
use tokio::time::sleep;

use super::day_history::{DayHistory, MINUTE_MS};
use super::history::add;
use super::queue_days::joined;
use super::{Statistics, now_ms};
use crate::auth::Rights;

/// How long after the full minute the brokers are asked: halfway between two of their samples.
const DELAY_MS: u64 = HISTORY_STEP_MS / 2;

/// The others answer a starting broker only once it is registered. After a crash, that waits for
/// its old session to expire.
const COPY_INTERVAL: Duration = Duration::from_secs(1);
const COPY_ATTEMPTS_MAX: u32 = 60;

/// A record with fewer points is still worth replacing with another broker's.
const YOUNG_POINTS: usize = 5;

impl Statistics {
    /// Never returns.
    pub(super) async fn record_days(&self) {
        tokio::join!(self.copy_day_at_start(), self.record_minutes());
    }

    /// The sum over the virtual hosts that the user may see.
    pub(super) fn day_history(
        &self,
        rights: &Rights,
        only: Option<&VirtualHost>,
    ) -> Vec<HistoryPoint> {
        self.day
            .lock()
            .sum(|host| only.is_none_or(|only| only == host) && rights.in_host(host).is_some())
    }

    /// The leader's own record of its term, preceded by this broker's record of earlier terms.
    pub(super) async fn queue_day_history(
        &self,
        host: &VirtualHost,
        name: &QueueName,
    ) -> Result<Vec<HistoryPoint>, ErrorBody> {
        let catalog = &self.sources.catalog;
        let record = catalog
            .find_queue(host, name)
            .and_then(|found| catalog.inventory().queue_record(found.queue));
        let Some(record) = record else {
            let text = format!("there is no queue {name} in virtual host {host}");
            return Err(ErrorBody::not_done(ErrorCode::NoSuchQueue, text));
        };
        let recorded = self.queue_days.lock().of(record.summary.id);
        let Some(leader) = record.summary.leader else { return Ok(recorded) };
        match self
            .ask(leader, StatsRequest::Report(ReportRequest::QueueDay(record.summary.id)))
            .await
        {
            Some(StatsResponse::DayHistory(points)) => Ok(joined(recorded, &points)),
            _ => Ok(recorded),
        }
    }

    /// This broker's record. The default virtual host is always present, and gives the times.
    pub(super) fn day_report(&self) -> Vec<HostReport> {
        let day = self.day.lock();
        let hosts: BTreeSet<_> = day.keys().cloned().chain([VirtualHost::default()]).collect();
        let report = |name| HostReport { history: day.of(&name), name, clients: Vec::new() };
        hosts.into_iter().map(report).collect()
    }

    async fn copy_day_at_start(&self) {
        for _ in 0..COPY_ATTEMPTS_MAX {
            sleep(COPY_INTERVAL).await;
            if self.copy_longest_day().await {
                return;
            }
        }
    }

    async fn record_minutes(&self) {
        loop {
            sleep(Duration::from_millis(MINUTE_MS - now_ms() % MINUTE_MS + DELAY_MS)).await;
            let at_ms = now_ms() / MINUTE_MS * MINUTE_MS;
            self.tracker().end_minute(at_ms);
            let minute = self.gather_minute().await;
            self.record_queue_minutes(at_ms).await;
            let is_young = self.day.lock().point_count() < YOUNG_POINTS;
            if is_young {
                self.copy_longest_day().await;
            }
            if let Some(minute) = minute {
                self.day.lock().push(at_ms, minute);
            }
        }
    }

    /// Returns whether another broker has answered.
    async fn copy_longest_day(&self) -> bool {
        let catalog = &self.sources.catalog;
        let mut has_answer = false;
        for id in catalog.members().into_keys().filter(|id| *id != catalog.me()) {
            let Some(hosts) = self.histories_of(id, ReportRequest::ClusterDay).await else {
                continue;
            };
            has_answer = true;
            self.copy_queue_days(id).await;
            let theirs = DayHistory::new(hosts.into_iter().map(|host| (host.name, host.history)));
            let mut own = self.day.lock();
            if theirs.point_count() > own.point_count() {
                *own = theirs;
            }
        }
        has_answer
    }

    /// `None` if a live broker does not answer, because the sum would show a dip that did not happen.
    async fn gather_minute(&self) -> Option<BTreeMap<VirtualHost, HistoryPoint>> {
        let catalog = &self.sources.catalog;
        let mut live = catalog.members();
        live.retain(|id, record| record.is_some() || *id == catalog.me());
        let asked = live.into_keys().map(|id| self.histories_of(id, ReportRequest::LastMinute));
        let mut sums = BTreeMap::new();
        for hosts in join_all(asked).await {
            for host in hosts? {
                add(sums.entry(host.name).or_default(), host.history.last()?);
            }
        }
        Some(sums)
    }

    async fn histories_of(&self, id: BrokerId, request: ReportRequest) -> Option<Vec<HostReport>> {
        match self.ask(id, StatsRequest::Report(request)).await? {
            StatsResponse::HistoryReport(hosts) => Some(hosts),
            _ => None,
        }
    }
}
