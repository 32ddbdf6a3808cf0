//! Answers about queues: a filtered and sorted page from the snapshot, and one queue from its
//! leader.

use std::time::Duration;

use bellwether_protocol::client::AmqpDeclaration;
use bellwether_protocol::client::stats::{
    IgnoredOption, Page, QueueActivity, QueueDetail, QueueQuery, QueueReport, QueueSort,
    QueueState, QueueStats, Rate, ReportRequest, StatsRequest, StatsResponse,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_protocol::topic_log::is_topic_log;
use bellwether_shard::names::QueueKind;

use super::Statistics;
use super::by_host::of_host;
use super::filter::{Key, Matcher, compare};
use super::size::window;
use super::snapshot::{Owner, Row, Snapshot};
use crate::auth::Rights;
use crate::metadata::{Catalog, QueueRecord, declared_options};

/// How long a catalog refresh for an unknown name may take.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// A leader that was just elected serves after one round trip to its followers, so it is asked this
/// many times, with [`RETRY_DELAY`] in between.
const ATTEMPTS_MAX: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(25);

impl Statistics {
    pub(super) async fn queues(
        &self,
        rights: &Rights,
        query: &QueueQuery,
    ) -> Result<Page<QueueStats>, ErrorBody> {
        let matcher = Matcher::new(&query.name)?;
        if let Some(page) = self.queues_by_name(rights, query, &matcher).await {
            return Ok(page);
        }
        let snapshot = self.snapshot().await;
        let mut rows: Vec<&Row> = snapshot.visible(rights, query.virtual_host.as_ref()).collect();
        // A topic log is listed only when it needs an operator.
        if query.unhealthy && rights.sees_cluster() {
            rows.extend(snapshot.queues.iter().filter(|row| {
                is_topic_log(row.record.summary.name.as_str())
                    && row.state() != QueueState::Running
                    && query.virtual_host.as_ref().is_none_or(|host| host == row.host())
            }));
        }
        let mut page = Page::default();
        page.total = rows.len() as u64;
        rows.retain(|row| {
            (query.leader.is_none() || query.leader == row.record.summary.leader)
                && !(query.unhealthy && row.state() == QueueState::Running)
                && !(query.without_streams && QueueKind::of(row.record.summary.id).is_stream())
                && matcher.matches(row.record.summary.name.as_str())
        });
        page.filtered = rows.len() as u64;
        let mut rows: Vec<_> = rows.into_iter().map(|row| (row.key(query.sort), row)).collect();
        // The sort is stable, and the snapshot is sorted by virtual host and name.
        rows.sort_by(|(one, _), (other, _)| compare(*one, *other, query.descending));
        page.items = window(rows, (query.offset, query.limit), |(_, row)| {
            row.stats(&self.sources.catalog, rights, snapshot.owners.get(&row.record.summary.id))
        });
        page.unanswered = snapshot.unanswered();
        Ok(page)
    }

    pub(super) async fn queue(
        &self,
        host: &VirtualHost,
        rights: &Rights,
        name: &QueueName,
    ) -> Result<QueueDetail, ErrorBody> {
        let catalog = &self.sources.catalog;
        let find = || catalog.inventory().queue_record(catalog.find_queue(host, name)?.queue);
        if find().is_none() {
            // The queue may have just been declared through another broker.
            catalog.try_catch_up(CATCH_UP_TIMEOUT).await;
        }
        let mut attempts = 1;
        let (record, report) = loop {
            let record = find().ok_or_else(|| {
                let text = format!("there is no queue {name} in virtual host {host}");
                ErrorBody::not_done(ErrorCode::NoSuchQueue, text)
            })?;
            match self.ask_leader(&record).await {
                Some(None) if attempts < ATTEMPTS_MAX => tokio::time::sleep(RETRY_DELAY).await,
                report => break (record, report.flatten()),
            }
            attempts += 1;
        };
        let row = Row { record, activity: report.as_ref().map(|report| report.activity) };
        let QueueReport { history, followers, owner, .. } = report.unwrap_or_default();
        let mut detail = QueueDetail::new(row.stats(catalog, rights, owner.as_ref()));
        (detail.history, detail.followers) = (history, followers);
        Ok(detail)
    }

    /// `None` if there is no leader or no answer, and `Some(None)` if the broker does not serve the
    /// queue.
    async fn ask_leader(&self, record: &QueueRecord) -> Option<Option<QueueReport>> {
        let request = StatsRequest::Report(ReportRequest::Queue(record.summary.id));
        match self.ask(record.summary.leader?, request).await? {
            StatsResponse::QueueReport(report) => Some(report.map(|report| *report)),
            _ => None,
        }
    }
}

impl Snapshot {
    /// The queues that the user may see, in one virtual host or in all.
    pub(super) fn visible<'a>(
        &'a self,
        rights: &'a Rights,
        only: Option<&'a VirtualHost>,
    ) -> impl Iterator<Item = &'a Row> {
        let hosts =
            of_host(&self.queues, only, Row::host).chunk_by(|one, next| one.host() == next.host());
        let permitted = hosts.filter_map(|rows| Some((rows, rights.in_host(rows[0].host())?)));
        permitted.flat_map(|(rows, rights)| {
            rows.iter().filter(move |row| rights.can_see(row.record.summary.name.as_str()))
        })
    }
}

impl Row {
    pub(super) fn host(&self) -> &VirtualHost {
        &self.record.declared.virtual_host
    }

    fn state(&self) -> QueueState {
        let QueueRecord { summary, live_in_sync, replicas_needed, .. } = &self.record;
        if summary.leader.is_none() {
            QueueState::NoLeader
        } else if self.activity.is_none() {
            QueueState::Unknown
        } else if self.record.is_below_floor {
            QueueState::BelowMinIsr
        } else if *live_in_sync < usize::from(*replicas_needed) {
            QueueState::UnderReplicated
        } else {
            QueueState::Running
        }
    }

    fn key(&self, column: QueueSort) -> Option<Key<'_>> {
        let summary = &self.record.summary;
        let number =
            |of: fn(&QueueActivity) -> u64| self.activity.as_ref().map(of).map(Key::Number);
        let rate = |of: fn(&QueueActivity) -> Rate| self.activity.as_ref().map(of).map(Key::Rate);
        match column {
            QueueSort::Name => Some(Key::Text(summary.name.as_str())),
            QueueSort::State => Some(Key::Number(self.state() as u64)),
            QueueSort::Leader => summary.leader.map(|leader| Key::Number(leader.0.into())),
            QueueSort::Policy => summary.policy.as_ref().map(|policy| Key::Text(policy.as_str())),
            QueueSort::Messages => number(QueueActivity::messages),
            QueueSort::Ready => number(|queue| queue.due()),
            QueueSort::Unacked => number(|queue| queue.unacked),
            QueueSort::Consumers => number(|queue| queue.consumers.into()),
            QueueSort::Bytes => number(|queue| queue.bytes),
            QueueSort::Age => Some(Key::Number(u64::MAX - self.activity?.oldest_at_ms?)),
            QueueSort::PublishRate => rate(|queue| queue.rates.publish),
            QueueSort::DeliverRate => rate(|queue| queue.rates.deliver),
            QueueSort::AckRate => rate(|queue| queue.rates.ack),
            QueueSort::RedeliverRate => rate(|queue| queue.rates.redeliver),
            // The enum is not exhaustive outside its crate. This is `QueueSort::VirtualHost`.
            _ => Some(Key::Text(self.host().as_str())),
        }
    }

    pub(super) fn stats(
        &self,
        catalog: &Catalog,
        rights: &Rights,
        owner: Option<&Owner>,
    ) -> QueueStats {
        let QueueRecord { declared, summary, .. } = &self.record;
        let mut stats = QueueStats::new(self.host().clone(), summary.clone());
        stats.declared = declared_options(declared);
        stats.amqp = declared.amqp.as_ref().map(|amqp| AmqpDeclaration {
            durable: amqp.durable,
            arguments: serde_json::Value::Object(amqp.arguments.clone()).to_string(),
        });
        let effective = catalog.effective_settings(declared);
        stats.effective = Some(serde_json::Value::Object(effective.to_json()).to_string());
        let origins = Some(effective.origins()).filter(|all| !all.is_empty());
        stats.origins = origins.map(|all| serde_json::Value::Object(all).to_string());
        let ignored = effective.ignored.into_iter();
        stats.ignored = ignored.map(|one| IgnoredOption::new(one.name, one.reason)).collect();
        stats.operator_policy = catalog.operator_policy_of(declared);
        stats.paused = declared.paused;
        let earlier = Some(&declared.earlier_values).filter(|all| !all.is_empty());
        stats.earlier_values = earlier.map(|all| serde_json::json!(all).to_string());
        stats.queue_type = Some(catalog.queue_type_name(declared));
        stats.exclusive = declared.owner.is_some();
        let owner = owner.filter(|(_, user)| rights.sees_connections_of(user.as_ref()));
        stats.owner = owner.map(|(connection, _)| connection.clone());
        (stats.state, stats.activity) = (self.state(), self.activity);
        stats
    }
}
