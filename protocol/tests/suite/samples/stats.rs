//! Statistics requests and their responses.

use std::time::Duration;

use bellwether_protocol::client::stats::*;
use bellwether_protocol::client::{AffectedQueues, Request, Response};
use bellwether_protocol::ids::{BrokerId, ConsumerHandle};

use super::broker::summary;
use super::{cluster, name, queue};

const BROKER: BrokerId = BrokerId(1);

pub fn requests() -> Vec<(&'static str, Request)> {
    let mut queues = QueueQuery::default();
    (queues.name, queues.sort, queues.limit) =
        (NameFilter::regex("^a"), QueueSort::Ready, Some(50));
    let mut clients = ClientQuery::default();
    (clients.user, clients.offset) = (Some(name("u")), 10);
    let report =
        ReportRequest::Clients { kind: ClientKind::Consumers, query: clients.clone(), from: 7 };
    let first = ReportRequest::FirstClients {
        kind: ClientKind::Channels,
        query: ClientQuery::default(),
        from: 0,
        rows: 50,
    };
    let requests = [
        ("QueuePage", StatsRequest::Queues(queues)),
        ("QueueDetail", StatsRequest::Queue { queue: name("q") }),
        ("Overview", StatsRequest::Overview { virtual_host: Some(name("/")) }),
        ("ConnectionPage", StatsRequest::Connections(clients.clone())),
        ("ChannelPage", StatsRequest::Channels(clients.clone())),
        ("ConsumerPage", StatsRequest::Consumers(clients)),
        ("CloseConnection", StatsRequest::CloseConnection { name: "c".into(), reason: "r".into() }),
        ("DayHistory", StatsRequest::DayHistory { virtual_host: Some(name("/")) }),
        ("QueueDayHistory", StatsRequest::QueueDayHistory { queue: name("q") }),
        ("HistoryReport", StatsRequest::Report(ReportRequest::LastMinute)),
        ("HistoryReportOfDay", StatsRequest::Report(ReportRequest::ClusterDay)),
        ("QueueDayReport", StatsRequest::Report(ReportRequest::QueueDay(queue()))),
        (
            "CountReport",
            StatsRequest::Report(ReportRequest::Counts {
                hosts: vec![name("/")],
                users: vec![name("a")],
            }),
        ),
        ("UiSession", StatsRequest::Report(ReportRequest::UiSession("{}".to_owned().into()))),
        ("QueueHistories", StatsRequest::Report(ReportRequest::QueueMinutes)),
        (
            "QueueHistoriesOfDay",
            StatsRequest::Report(ReportRequest::QueueDays { after: Some(queue()) }),
        ),
        ("PortLoads", StatsRequest::PortLoads),
        ("Limits", StatsRequest::Limits { virtual_host: Some(Default::default()) }),
        ("StoredBytes", StatsRequest::Report(ReportRequest::StoredBytes(vec![Default::default()]))),
        ("ReachedCaps", StatsRequest::Report(ReportRequest::ReachedCaps)),
        ("ShedConnections", StatsRequest::Shed(ShedRequest::new(BROKER, "ws".into(), 2, 9, 5))),
        ("BrokerReport", StatsRequest::Report(ReportRequest::Broker)),
        ("QueueReport", StatsRequest::Report(ReportRequest::Queue(queue()))),
        ("ClientReport", StatsRequest::Report(report)),
        ("FirstClientsReport", StatsRequest::Report(first)),
        ("QueuesReport", StatsRequest::Report(ReportRequest::Queues(vec![queue()]))),
        ("LinkPage", StatsRequest::Links { virtual_host: Some(name("/")), offset: 1 }),
        ("LinkReport", StatsRequest::Report(ReportRequest::Links(vec!["a".into()]))),
    ];
    requests.map(|(name, request)| (name, Request::Stats(request))).into()
}

pub fn responses() -> Vec<(&'static str, Response)> {
    let mut stats = QueueStats::new(name("/"), summary());
    (stats.state, stats.activity) = (QueueState::UnderReplicated, Some(activity()));
    let mut detail = QueueDetail::new(stats.clone());
    (detail.history, detail.followers) = (history(), vec![ReplicaLag::new(BrokerId(2))]);
    let mut with_options = detail.clone();
    with_options.stats.effective = Some("{}".into());
    with_options.stats.ignored = vec![IgnoredOption::new("x-a".into(), "why".into())];
    let mut overview = Overview::new(cluster(), BROKER);
    overview.virtual_hosts.push(VirtualHostStats::new(name("/")));
    overview.brokers.push(BrokerStats::new(BROKER));
    let hosts =
        vec![HostReport { name: name("/"), clients: vec![(None, 2, 3)], history: history() }];
    let broker = BrokerReport { queues: vec![(queue(), activity())], hosts, ..Default::default() };
    let led = QueueReport { activity: activity(), ..Default::default() };
    let waiting = vec![((name("/"), name("q")), BROKER, ConsumerHandle(4))];
    let clients = ClientReport { waiting, next: Some(8), ..Default::default() };
    let consumer = ConsumerStats::new(BROKER, "c".into(), name("q"));
    let responses = [
        ("LinkPage", StatsResponse::Links(page(link()))),
        ("LinkReport", StatsResponse::LinkReport(vec![link()])),
        ("QueuePage", StatsResponse::Queues(page(stats))),
        ("QueueDetail", StatsResponse::Queue(Box::new(detail))),
        ("QueueDetailWithOptions", StatsResponse::Queue(Box::new(with_options))),
        ("Overview", StatsResponse::Overview(Box::new(overview))),
        (
            "ConnectionPage",
            StatsResponse::Connections(page(ConnectionStats::new(BROKER, "c".into()))),
        ),
        ("ChannelPage", StatsResponse::Channels(page(ChannelStats::new(BROKER, "c".into(), 5)))),
        ("ConsumerPage", StatsResponse::Consumers(page(consumer))),
        ("ConnectionClosed", StatsResponse::Closed(true)),
        ("DayHistory", StatsResponse::DayHistory(history())),
        ("HistoryReport", StatsResponse::HistoryReport(vec![HostReport::default()])),
        (
            "CountReport",
            StatsResponse::CountReport(vec![ClientCount {
                connections: 3,
                pending: 1,
                channels: 5,
            }]),
        ),
        ("UiSession", StatsResponse::UiSession("{}".to_owned().into())),
        ("QueueHistories", StatsResponse::QueueHistories(vec![(queue(), history())])),
        ("PortLoads", StatsResponse::PortLoads(page(PortLoad::new(BROKER, "ws".into(), 7, 9)))),
        (
            "Limits",
            StatsResponse::Limits(vec![LimitUse::new(false, "/".into(), "max-bytes".into(), 9, 7)]),
        ),
        ("StoredBytes", StatsResponse::StoredBytes(vec![7])),
        ("ConnectionsShed", StatsResponse::Shed(ShedOutcome::default())),
        ("BrokerReport", StatsResponse::BrokerReport(Box::new(broker))),
        ("QueueReport", StatsResponse::QueueReport(Some(Box::new(led)))),
        ("ClientReport", StatsResponse::ClientReport(Box::new(clients))),
    ];
    responses.map(|(name, response)| (name, Response::Stats(response))).into()
}

fn page<T>(row: T) -> Page<T> {
    let mut page = Page::default();
    (page.items, page.total, page.filtered, page.unanswered) = (vec![row], 9, 1, vec![BrokerId(3)]);
    page
}

fn activity() -> QueueActivity {
    let mut activity = QueueActivity::default();
    (activity.ready, activity.unacked, activity.consumers) = (12, 3, 1);
    (activity.traffic.published, activity.traffic.delivered) = (20, 8);
    activity.rates = activity.traffic.rates(Duration::from_secs(5));
    activity
}

fn link() -> LinkStats {
    let mut link = LinkStats::new(name("/"), LinkKind::Queue, "up".into());
    (link.state, link.activity) = (LinkState::Running, Some(LinkActivity::default()));
    link
}

fn history() -> Vec<HistoryPoint> {
    let mut point = HistoryPoint::default();
    (point.at_ms, point.ready) = (1_700_000_000_000, 12);
    vec![point]
}

/// The skews need 32 bits, 64 bits and no sign.
pub fn broker_conditions() -> BrokerConditions {
    let mut conditions = BrokerConditions::default();
    for (id, skew_ms) in [(1, -90_000), (2, -2_592_000_000), (3, 90_000)] {
        let mut condition = BrokerCondition::default();
        condition.rack = (id < 3).then(|| "a".to_owned());
        condition.slow = (id == 1).then(|| "syncs".to_owned());
        condition.clock_skew_ms = Some(skew_ms);
        (condition.clock_disputed, condition.disk_full) = (id == 1, id == 2);
        condition.disk_stalled = id == 3;
        conditions.brokers.push((BrokerId(id), condition));
    }
    let first = vec![(name("/"), name("orders"))];
    conditions.critical_racks = vec![("a".to_owned(), AffectedQueues { count: 2, first })];
    conditions
}

pub fn lowered_min_isr() -> BrokerConditions {
    let mut conditions = BrokerConditions::default();
    conditions.lowered_min_isr.count = 2;
    conditions
}

pub fn retyped() -> BrokerConditions {
    let mut conditions = BrokerConditions::default();
    conditions.retyped_exchanges = vec![(name("/"), name("amq.topic"))];
    conditions
}

pub fn rack_floor() -> BrokerConditions {
    let mut conditions = BrokerConditions::default();
    conditions.racks.min_racks = 2;
    conditions.racks.below_min_racks.count = 1;
    conditions.racks.exposed_to_rack_loss.count = 3;
    conditions
}

pub fn left_behind() -> BrokerConditions {
    let mut conditions = BrokerConditions::default();
    conditions.left_behind = vec![BrokerId(2)];
    conditions
}

pub fn upgrading() -> BrokerConditions {
    let mut conditions = BrokerConditions::default();
    conditions.too_old = vec![(BrokerId(2), "1".to_owned())];
    conditions.awaits_finalizing = true;
    conditions
}

pub fn open_ports() -> BrokerConditions {
    let mut conditions = broker_conditions();
    conditions.open_ports = vec![OpenPort::new(BrokerId(1), "listen".into(), "h:1".into())];
    conditions
}

pub fn blocked_transfer() -> BlockedTransfer {
    let mut blocked = BlockedTransfer::new(name("/"), name("a"), name("b"));
    (blocked.messages, blocked.blocked_ms, blocked.why) = (7, 9, "full".to_owned());
    blocked
}
