//! This broker's own part of the statistics: its facts, the queues that it leads, and the task that
//! samples them for the history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::client::stats::{
    BrokerFacts, BrokerReport, Churn, CoordinatorSession, HISTORY_STEP_MS, HostReport, QueueReport,
    ReportRequest, StatsRequest, StatsResponse,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::shard::input::ShardInput;
use bellwether_shard::shard::statistics::{LeaderSample, StatisticsQuery};
use bellwether_telemetry::metrics::process;
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::registry::Census;
use super::shedding::shed_own;
use super::{LOCAL_TIMEOUT, Sources, Statistics, millis, now_ms};

/// The virtual hosts with a history in one report. Each takes up to 4 KiB.
const HISTORIES_MAX: usize = 2_000;

impl Statistics {
    /// Records the last ten minutes and the last day. Never returns.
    pub async fn keep_history(self: Arc<Self>) {
        tokio::join!(self.keep_sampling(), self.record_days());
    }

    /// Samples this broker's queues at every multiple of the history step, so that the points of
    /// all brokers have the same times. Never returns.
    async fn keep_sampling(&self) {
        loop {
            sleep(Duration::from_millis(HISTORY_STEP_MS - now_ms() % HISTORY_STEP_MS)).await;
            let at_ms = (now_ms() + HISTORY_STEP_MS / 2) / HISTORY_STEP_MS * HISTORY_STEP_MS;
            let shards = self.ask_shards(StatisticsQuery::Queues).await;
            // A partial sample would look as if queues had been emptied.
            if let Some(shards) = shards.into_iter().collect::<Option<Vec<_>>>() {
                let (samples, churn) = (shards.concat(), self.churn_totals());
                self.tracker().tick(Instant::now(), at_ms, &samples, churn);
            }
            self.snapshots.drop_expired();
            let Sources { registry, catalog, .. } = &self.sources;
            registry.exchanges.prune(Instant::now(), |host, name| catalog.has_exchange(host, name));
        }
    }

    /// Answers another broker, or this one, about this broker alone. The asking broker has checked
    /// the user's permissions.
    ///
    /// # Errors
    /// The request is meant for the client port, or a part of this broker did not answer.
    pub async fn answer_broker(&self, request: StatsRequest) -> Result<StatsResponse, ErrorBody> {
        Ok(match request {
            StatsRequest::Report(ReportRequest::Broker) => {
                StatsResponse::BrokerReport(Box::new(self.broker_report().await))
            }
            StatsRequest::Report(ReportRequest::Queues(queues)) => {
                StatsResponse::BrokerReport(Box::new(self.queues_report(&queues).await))
            }
            StatsRequest::Report(ReportRequest::Queue(queue)) => {
                StatsResponse::QueueReport(self.queue_report(queue).await?.map(Box::new))
            }
            StatsRequest::Report(ReportRequest::Clients { kind, query, from }) => {
                let report = self.client_report(kind, &query, from, None).await?;
                StatsResponse::ClientReport(Box::new(report))
            }
            StatsRequest::Report(ReportRequest::FirstClients { kind, query, from, rows }) => {
                let report = self.client_report(kind, &query, from, Some(rows)).await?;
                StatsResponse::ClientReport(Box::new(report))
            }
            StatsRequest::Report(ReportRequest::LastMinute) => StatsResponse::HistoryReport(
                self.tracker().host_minutes().take(HISTORIES_MAX).collect(),
            ),
            StatsRequest::Report(ReportRequest::ClusterDay) => {
                StatsResponse::HistoryReport(self.day_report())
            }
            StatsRequest::Report(ReportRequest::QueueDay(queue)) => {
                StatsResponse::DayHistory(self.tracker().queue_day(queue))
            }
            StatsRequest::Report(ReportRequest::QueueMinutes) => {
                StatsResponse::QueueHistories(self.queue_minutes())
            }
            StatsRequest::Report(ReportRequest::QueueDays { after }) => {
                StatsResponse::QueueHistories(self.queue_days.lock().page(after))
            }
            StatsRequest::Report(ReportRequest::UiSession(question)) => {
                StatsResponse::UiSession(self.answer_ui_session(&question.0).await?)
            }
            StatsRequest::Report(ReportRequest::Links(ids)) => {
                StatsResponse::LinkReport(self.sources.links.report(&ids))
            }
            StatsRequest::Report(ReportRequest::Counts { hosts, users }) => {
                StatsResponse::CountReport(self.counts.report(hosts, users))
            }
            StatsRequest::Report(ReportRequest::ReachedCaps) => {
                StatsResponse::Limits(self.own_reached_caps().await)
            }
            StatsRequest::Report(ReportRequest::StoredBytes(hosts)) => {
                StatsResponse::StoredBytes(self.own_bytes(&hosts).await?)
            }
            StatsRequest::CloseConnection { name, reason } => {
                StatsResponse::Closed(self.sources.registry.close(&name, reason))
            }
            StatsRequest::PortLoads => StatsResponse::PortLoads(self.own_port_loads()),
            StatsRequest::Shed(request) => {
                StatsResponse::Shed(shed_own(&self.sources.registry, &request).await)
            }
            StatsRequest::Queues(_)
            | StatsRequest::Queue { .. }
            | StatsRequest::Overview { .. }
            | StatsRequest::DayHistory { .. }
            | StatsRequest::QueueDayHistory { .. }
            | StatsRequest::Connections(_)
            | StatsRequest::Channels(_)
            | StatsRequest::Links { .. }
            | StatsRequest::Limits { .. }
            | StatsRequest::Consumers(_) => {
                let text = "a relay connection accepts only reports; use the client port";
                return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
            }
        })
    }

    /// Asks one shard. `None` if it does not answer in time.
    pub(super) async fn ask_shard<T>(
        &self,
        shard: usize,
        query: impl FnOnce(oneshot::Sender<T>) -> StatisticsQuery,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        let input = ShardInput::Statistics(query(reply));
        let asked = async {
            self.sources.shards.send(shard, input).await;
            answer.await.ok()
        };
        timeout(LOCAL_TIMEOUT, asked).await.ok().flatten()
    }

    /// Asks all shards at once.
    pub(super) async fn ask_shards<T>(
        &self,
        query: fn(oneshot::Sender<T>) -> StatisticsQuery,
    ) -> Vec<Option<T>> {
        join_all((0..self.sources.shards.shards()).map(|shard| self.ask_shard(shard, query))).await
    }

    /// The queues of a shard that does not answer are left out, which makes them unknown.
    async fn broker_report(&self) -> BrokerReport {
        let shards = self.ask_shards(StatisticsQuery::Queues).await;
        let now = Instant::now();
        let samples: Vec<LeaderSample> = shards.into_iter().flatten().flatten().collect();
        self.read_heads(&samples).await;
        let Census { clients, owners } = self.sources.registry.census();
        let (mut facts, churn) = (self.facts(), self.churn_totals());
        facts.exchanges = self.sources.registry.exchanges.read(now);
        let mut hosts: BTreeMap<VirtualHost, HostReport> = BTreeMap::new();
        for ((host, user), (connections, channels)) in clients {
            facts.connections += connections;
            facts.channels += channels;
            hosts.entry(host).or_default().clients.push((user, connections, channels));
        }
        let tracker = self.tracker();
        for (host, history) in tracker.host_histories().take(HISTORIES_MAX) {
            hosts.entry(host).or_default().history = history;
        }
        facts.churn = tracker.with_rates(now, churn);
        BrokerReport {
            facts,
            queues: samples.iter().map(|one| (one.queue, tracker.activity(now, one))).collect(),
            hosts: hosts.into_iter().map(|(name, host)| HostReport { name, ..host }).collect(),
            owners,
        }
    }

    /// The part of [`Statistics::broker_report`] that concerns `queues`.
    async fn queues_report(&self, queues: &[QueueId]) -> BrokerReport {
        let samples = self.sample_queues(queues).await;
        let now = Instant::now();
        self.read_heads(&samples).await;
        let owners = self.sources.registry.owners_of(queues);
        let tracker = self.tracker();
        let queues = samples.iter().map(|one| (one.queue, tracker.activity(now, one))).collect();
        BrokerReport { queues, owners, ..BrokerReport::default() }
    }

    /// Samples those of `queues` that this broker leads, as far as their shards answer.
    pub(super) async fn sample_queues(&self, queues: &[QueueId]) -> Vec<LeaderSample> {
        let mut by_shard: BTreeMap<usize, Vec<QueueId>> = BTreeMap::new();
        for queue in queues {
            by_shard.entry(self.sources.shards.shard_of(*queue)).or_default().push(*queue);
        }
        let asked = by_shard.into_iter().map(|(shard, queues)| {
            self.ask_shard(shard, |reply| StatisticsQuery::SomeQueues(queues, reply))
        });
        join_all(asked).await.into_iter().flatten().flatten().collect()
    }

    async fn queue_report(&self, queue: QueueId) -> Result<Option<QueueReport>, ErrorBody> {
        let shard = self.sources.shards.shard_of(queue);
        let answer = self.ask_shard(shard, |reply| StatisticsQuery::Queue(queue, reply)).await;
        let Some((sample, followers)) = answer.ok_or_else(|| silent("a shard"))? else {
            return Ok(None);
        };
        let now = Instant::now();
        self.read_heads(std::slice::from_ref(&sample)).await;
        let owner = self.sources.registry.owners_of(&[queue]).pop();
        let tracker = self.tracker();
        Ok(Some(QueueReport {
            activity: tracker.activity(now, &sample),
            history: tracker.queue_history(&sample),
            followers,
            owner: owner.map(|(_, connection, user)| (connection, user)),
        }))
    }

    fn facts(&self) -> BrokerFacts {
        let Sources { metrics, health, config, listeners, started, .. } = &self.sources;
        let [_, resident, _, fds, fds_max, ..] = process::read();
        let whole = |value: Option<f64>| value.filter(|one| one.is_finite()).map(|one| one as u64);
        let mut facts = BrokerFacts::default();
        (facts.uptime_ms, facts.pid) = (millis(started.elapsed()), std::process::id());
        facts.processors = std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u32);
        facts.memory_used = whole(resident);
        facts.memory_limit = metrics.memory.total_limit().unwrap_or(u64::MAX);
        facts.memory_alarm = metrics.has_memory_alarm();
        facts.disk_free = metrics.disk_free_bytes.get();
        facts.disk_free_limit = config.borrow().storage.disk_free_min;
        facts.disk_alarm = metrics.disk_full.get() > 0;
        (facts.fds_used, facts.fds_limit) = (whole(fds), whole(fds_max));
        facts.listeners.clone_from(listeners);
        facts.issues = health.issues().iter().map(ToString::to_string).collect();
        facts.zookeeper = self.zookeeper_session();
        let runtime = tokio::runtime::Handle::current().metrics();
        facts.tasks = Some(runtime.num_alive_tasks() as u64);
        facts.queued_tasks = Some(runtime.global_queue_depth() as u64);
        facts
    }

    fn zookeeper_session(&self) -> Option<CoordinatorSession> {
        let Sources { metrics, config, .. } = &self.sources;
        let mut session = CoordinatorSession::default();
        session.ensemble = config.borrow().ensemble.clone()?;
        session.connected = metrics.coordinator_connected.get() > 0;
        session.timeout_ms = millis(metrics.coordinator_session_timeout.get());
        session.disconnects = metrics.coordinator_disconnects.get();
        Some(session)
    }

    /// A queue is counted by its first leader and by its last, so the cluster's sums are right.
    fn churn_totals(&self) -> Churn {
        let mut churn = self.sources.registry.churn();
        churn.queues_created.total = self.sources.metrics.elections_declared.get();
        churn.queues_deleted.total = self.sources.metrics.queues_deleted.get();
        churn
    }
}

/// The error for a part of this broker that did not answer.
pub(super) fn silent(part: &str) -> ErrorBody {
    let text = format!("{part} did not answer within {} s", LOCAL_TIMEOUT.as_secs());
    ErrorBody::not_done(ErrorCode::TimedOut, text)
}
