//! Gathers the load reports: this broker's from its shards, and the others' over relay connections.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use bellwether_protocol::client::{LoadReport, Request, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};
use bellwether_shard::shard::input::ShardInput;
use bellwether_shard::shard::statistics::StatisticsQuery;
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::debug;

use super::Balancer;

/// The time between two reports of a broker.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The same while a live broker has not reported, as when it has just joined.
const FIRST_REPORT_INTERVAL: Duration = Duration::from_millis(400);
/// How long a report may take.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest replicas in one report. Each takes up to 47 bytes, so a report fits into a frame.
const REPLICAS_MAX: usize = 200_000;

impl Balancer {
    /// Reports this broker's load, and notes which brokers the controller finds short of space.
    ///
    /// # Errors
    /// A shard did not answer in time, or the disk has not been measured yet.
    pub async fn own_load(
        &self,
        short_of_space: Option<Vec<BrokerId>>,
    ) -> Result<LoadReport, ErrorBody> {
        if let Some(brokers) = short_of_space {
            self.declarations.set_short_of_space(brokers);
        }
        let unknown =
            || ErrorBody::not_done(ErrorCode::TimedOut, "this broker's load is not known");
        let asked = join_all((0..self.shards.shards()).map(async |shard| {
            let (reply, answer) = oneshot::channel();
            self.shards.send(shard, ShardInput::Statistics(StatisticsQuery::Load(reply))).await;
            answer.await
        }));
        let mut report = LoadReport::default();
        for answer in timeout(REPORT_TIMEOUT, asked).await.map_err(|_elapsed| unknown())? {
            let shard = answer.map_err(|_stopped| unknown())?;
            report.capacity_bytes = shard.capacity_bytes.ok_or_else(unknown)?;
            report.replicas.extend(shard.replicas);
        }
        if report.replicas.len() > REPLICAS_MAX {
            report.replicas.sort_unstable_by_key(|replica| Reverse(replica.bytes));
            report.replicas.truncate(REPLICAS_MAX);
        }
        report.free_bytes = self.metrics.disk_free_bytes.get();
        report.connections = self.metrics.client_connections.get();
        Ok(report)
    }

    /// Asks all brokers for their reports, unless the last ones are recent.
    pub(super) async fn refresh_figures(&self) {
        let mut gathered = self.gathered.lock().await;
        let brokers = self.reporting_brokers();
        let state = self.state.lock().await;
        let is_complete = brokers.iter().all(|broker| state.figures.has_report_of(*broker));
        let short_of_space = state.short_of_space.clone();
        drop(state);
        let interval = if is_complete { REPORT_INTERVAL } else { FIRST_REPORT_INTERVAL };
        if gathered.is_some_and(|at| at.elapsed() < interval) {
            return;
        }
        let asked_at = Instant::now();
        let asked = brokers.iter().map(|broker| self.ask_for_load(*broker, short_of_space.clone()));
        let reports = join_all(asked).await;
        self.state
            .lock()
            .await
            .figures
            .update(asked_at, brokers.into_iter().zip(reports).collect());
        *gathered = Some(Instant::now());
    }

    pub(super) fn reporting_brokers(&self) -> Vec<BrokerIncarnation> {
        let live = self.catalog().members().into_values().flatten();
        live.map(|record| record.incarnation).collect()
    }

    /// Asks another broker. `None` if it refuses or does not answer within `limit`.
    pub(super) async fn ask(
        &self,
        broker: BrokerIncarnation,
        request: Request,
        limit: Duration,
    ) -> Option<Response> {
        match timeout(limit, self.relay.ask(broker, request)).await {
            Ok(Ok(response)) => return Some(response),
            Ok(Err(error)) => {
                debug!(broker.id = %broker, reason = %error.message, "no load report")
            }
            Err(_elapsed) => debug!(broker.id = %broker, "no load report in time"),
        }
        None
    }

    async fn ask_for_load(
        &self,
        broker: BrokerIncarnation,
        short_of_space: Option<Vec<BrokerId>>,
    ) -> Option<LoadReport> {
        if broker.broker == self.catalog().me() {
            let own = self.own_load(short_of_space).await;
            return own.inspect_err(|error| debug!(reason = %error.message, "no load report")).ok();
        }
        match self.ask(broker, Request::ReportLoad { short_of_space }, REPORT_TIMEOUT).await? {
            Response::Load(report) => Some(report),
            _ => None,
        }
    }
}
