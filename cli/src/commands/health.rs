//! Formats the cluster's health issues for the top of `cluster status`.

pub use bellwether_management::operations::conditions::Conditions;
pub use bellwether_management::operations::health::HealthView;
pub use bellwether_management::operations::health_report::HealthReport;
use bellwether_management::operations::issue::Issue;
use bellwether_management::operations::text::{qualified_name, some_of};
use bellwether_protocol::ids::BrokerId;

use super::blocked_moves::in_command;
use super::table::listed;

/// Maximum number of queues named per issue. The rest are only counted.
pub const NAMED_MAX: u32 = 5;
/// The same limit for `--json` output.
pub const NAMED_JSON_MAX: u32 = 1_000;

/// One line per issue, most severe first. Empty when the cluster is healthy.
pub fn lines(view: &HealthView) -> Vec<String> {
    view.issues().iter().map(line).collect()
}

/// The headers of the columns that tables of brokers gain once a broker has a rack or is degraded.
pub fn condition_headers(conditions: &Conditions) -> Vec<&'static str> {
    shown_columns(conditions, ["rack", "degraded"])
}

/// One broker's cells under [`condition_headers`].
pub fn condition_cells(conditions: &Conditions, broker: BrokerId) -> Vec<String> {
    let kinds = conditions.degradations(broker).into_iter().map(|one| one.kind());
    shown_columns(conditions, [listed(conditions.rack(broker)), listed(kinds)])
}

fn shown_columns<T>(conditions: &Conditions, [rack, degraded]: [T; 2]) -> Vec<T> {
    let mut brokers = conditions.registered.brokers.iter();
    let any_is_degraded = brokers.any(|(id, _)| !conditions.degradations(*id).is_empty());
    let rack = conditions.has_racks().then_some(rack);
    rack.into_iter().chain(any_is_degraded.then_some(degraded)).collect()
}

fn line(issue: &Issue) -> String {
    match issue {
        Issue::Queues(_, queues) | Issue::TopicLogs(_, queues) => {
            let named = queues.first.iter().map(|(host, name)| qualified_name(host, name.as_str()));
            let first = queues.first.first().map(|(host, name)| in_command(host, name.as_str()));
            let first = first.unwrap_or_else(|| "NAME".to_owned());
            let list = some_of(&named.collect::<Vec<_>>(), queues.count);
            format!("{issue}{list} — `bellwether queue explain {first}`")
        }
        Issue::Replicas { count, first, .. } => {
            let named = first.iter().map(|(host, name, broker)| {
                format!("{} on broker {broker}", qualified_name(host, name.as_str()))
            });
            format!("{issue}{}", some_of(&named.collect::<Vec<_>>(), *count))
        }
        Issue::CoordinatorUnreachable
        | Issue::NotLive { .. }
        | Issue::NotQueried(_)
        | Issue::Broker(..)
        | Issue::RackFloor { .. }
        | Issue::Finding(..) => issue.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bellwether_client::admin::{
        AbsentBroker, AffectedQueues, BrokerAddress, BrokerStatus, ClusterStatus, HealthReport,
        StoppedReplica,
    };
    use bellwether_client::stats::BrokerCondition;
    use bellwether_client::{BrokerId, ErrorCode, QueryError, QueueName, VirtualHost};
    use bellwether_management::operations::health::ReportError;
    use bellwether_protocol::ids::ClusterId;

    fn troubled(name: &str) -> AffectedQueues {
        AffectedQueues {
            count: 1,
            first: vec![(VirtualHost::default(), QueueName::new(name).unwrap())],
        }
    }

    fn no_issues(broker: u32) -> HealthReport {
        HealthReport::healthy(BrokerId(broker))
    }

    fn status(absent: Vec<AbsentBroker>) -> ClusterStatus {
        let broker = |id: u32| BrokerStatus {
            address: BrokerAddress { broker: BrokerId(id), address: format!("h:{id}") },
            incarnation: String::new(),
            version: String::new(),
            leads: 0,
            copies: 0,
            drain: None,
        };
        ClusterStatus {
            cluster: ClusterId(uuid::Uuid::from_u128(1)),
            brokers: vec![broker(1), broker(2)],
            coordinator_connected: true,
            session_timeout_ms: 6000,
            queues: 9,
            queues_without_leader: 0,
            queues_under_replicated: 0,
            absent,
            controller: None,
            tombstones: Vec::new(),
        }
    }

    #[test]
    fn a_healthy_cluster_produces_no_lines() {
        let answers = [1, 2].map(|id| (BrokerId(id), Ok(no_issues(id))));
        assert_eq!(
            super::lines(&HealthView::new(&status(Vec::new()), &answers, Vec::new())),
            Vec::<String>::new()
        );
    }

    /// The lines and the counts may come from different brokers, and must not contradict each
    /// other.
    #[test]
    fn the_cluster_is_healthy_only_if_every_count_is_zero() {
        let healthy_answers = [1, 2].map(|id| (BrokerId(id), Ok(no_issues(id))));
        let counts = |view: &HealthView| (view.without_leader.count, view.under_replicated.count);

        let behind = ClusterStatus { queues_under_replicated: 1, ..status(Vec::new()) };
        let view = HealthView::new(&behind, &healthy_answers, Vec::new());
        assert_eq!(counts(&view), (0, 1));
        let lines = super::lines(&view);
        assert!(
            lines[0].contains("under-replicated: 1 — `bellwether queue explain NAME`"),
            "{lines:?}"
        );

        // A report from any broker counts, even if the first broker reports no issue.
        let mut answers = healthy_answers.clone();
        answers[1].1.as_mut().unwrap().without_leader = troubled("a");
        let healthy_status = status(Vec::new());
        let view = HealthView::new(&healthy_status, &answers, Vec::new());
        assert_eq!(counts(&view), (1, 0));
        assert!(super::lines(&view)[0].contains("without a leader: 1 (a)"));

        // The names come from the broker that reports the most queues. The count is the highest of
        // any source.
        answers[0].1.as_mut().unwrap().without_leader =
            AffectedQueues { count: 2, ..troubled("b") };
        let worse = ClusterStatus { queues_without_leader: 3, ..status(Vec::new()) };
        let view = HealthView::new(&worse, &answers, Vec::new());
        assert_eq!(counts(&view), (3, 0));
        assert!(super::lines(&view)[0].contains("without a leader: 3 (b, …)"));
    }

    /// After leaderships move off a stalled broker, every queue may have a leader and all its
    /// replicas. The stall must still be reported.
    #[test]
    fn a_stalled_disk_makes_the_cluster_unhealthy() {
        let mut one = no_issues(1);
        one.disk_stalled = true;
        let answers = [(BrokerId(1), Ok(one)), (BrokerId(2), Ok(no_issues(2)))];
        let lines = super::lines(&HealthView::new(&status(Vec::new()), &answers, Vec::new()));
        assert!(lines.len() == 1 && lines[0].contains("check the disk"), "{lines:?}");
    }

    #[test]
    fn issues_are_listed_by_severity_and_causes_before_effects() {
        let mut one = no_issues(1);
        one.without_leader = troubled("a");
        one.tainted = troubled("b");
        one.below_min_isr = troubled("c");
        one.under_replicated = AffectedQueues { count: 7, ..troubled("d") };
        one.disk_full = true;
        one.disk_stalled = true;
        one.journal_starved = true;
        one.memory_above_limit = true;
        one.certificate_refused = true;
        one.certificate_ends = Some(1_700_000_000);
        one.stopped_count = 1;
        one.stopped = vec![StoppedReplica {
            virtual_host: VirtualHost::default(),
            queue: QueueName::new("e").unwrap(),
            why: "its log is damaged".to_owned(),
        }];
        let offline = vec![AbsentBroker { broker: BrokerId(3), copies: 4, drain: None }];
        let silent = ReportError::NoResponse("h:2 did not answer within 3.0s".to_owned());
        let answers = [(BrokerId(1), Ok(one)), (BrokerId(2), Err(silent))];
        let status = status(offline);
        let stuck = vec!["12 queues need 3 copies each".to_owned()];
        let lines = super::lines(&HealthView::new(&status, &answers, stuck));
        let expected = [
            "Not live: broker 3.",
            "Broker 1 has a stalled disk",
            "Broker 1 has a disk that is nearly full",
            "Broker 1 has no file descriptor left for its journal",
            "Broker 1 has reached its memory-limit",
            "Broker 2 is live but did not respond (h:2 did not answer within 3.0s).",
            "stopped after an error: 1 (e on broker 1)",
            "without a leader: 1 (a)",
            "below min-isr (cannot confirm publishes): 1 (c)",
            "tainted (by an unclean leader election): 1 (b)",
            "still uses the old ones: see its log for the reason; and it uses a certificate that \
             expires at 2023-11-14T22:13:20Z",
            "under-replicated: 7 (d, …)",
            "12 queues need 3 copies each",
        ];
        assert_eq!(lines.len(), expected.len(), "{lines:#?}");
        for (line, expected) in lines.iter().zip(expected) {
            assert!(line.contains(expected), "{line:?} lacks {expected:?}");
        }
    }

    #[test]
    fn brokers_that_require_tls_or_a_login_are_not_reported_as_unresponsive() {
        let refused = |code| QueryError::Refused { code, message: "no".to_owned() };
        let tls = || Err(ReportError::from(refused(ErrorCode::TlsExpected)));
        let status = status(Vec::new());
        let both = [(BrokerId(1), tls()), (BrokerId(2), tls())];
        let lines = super::lines(&HealthView::new(&status, &both, Vec::new()));
        assert_eq!(
            lines,
            ["Live, but not queried: brokers 1 and 2 require TLS. Pass --tls, or --tls-ca \
                 FILE with the CA of their certificates."]
        );
        let login_refused = Err(ReportError::from(refused(ErrorCode::LoginRefused)));
        let one = [(BrokerId(1), login_refused), (BrokerId(2), Ok(no_issues(2)))];
        let lines = super::lines(&HealthView::new(&status, &one, Vec::new()));
        assert_eq!(lines, ["Broker 1 is live but refused the health query: no."]);
    }

    fn conditions(change: impl Fn(u32, &mut BrokerCondition)) -> Conditions {
        let mut conditions = Conditions::default();
        for id in [1, 2] {
            let mut condition = BrokerCondition::default();
            change(id, &mut condition);
            conditions.registered.brokers.push((BrokerId(id), condition));
        }
        conditions
    }

    fn lines_with(
        second: Result<HealthReport, ReportError>,
        conditions: Conditions,
    ) -> Vec<String> {
        let answers = [(BrokerId(1), Ok(no_issues(1))), (BrokerId(2), second)];
        let status = status(Vec::new());
        super::lines(&HealthView::new(&status, &answers, Vec::new()).with_conditions(conditions))
    }

    #[test]
    fn a_degraded_broker_is_named_with_the_evidence_although_it_does_not_answer() {
        let conditions = conditions(|id, one| {
            one.slow = (id == 2).then(|| "its syncs take 201 ms".to_owned());
            one.clock_skew_ms = (id == 2).then_some(-600_000);
            (one.clock_disputed, one.disk_full) = (id == 1, id == 2);
        });
        let lines = lines_with(Err(ReportError::NoResponse("timeout".into())), conditions);
        let expected = [
            "Broker 2 has a disk that is nearly full: ",
            "Broker 2 is live but did not respond",
            "Broker 2 is slow: its syncs take 201 ms. On purpose, ",
            "Broker 1 finds no majority of brokers whose clocks agree.",
            "Broker 2 has a clock that is 10 minutes behind the cluster's time.",
        ];
        assert_eq!(lines.len(), expected.len(), "{lines:#?}");
        for (line, start) in lines.iter().zip(expected) {
            assert!(line.starts_with(start), "{line}");
        }
    }

    #[test]
    fn a_full_disk_is_listed_once_with_its_free_space() {
        let mut conditions = conditions(|id, one| one.disk_full = id == 2);
        conditions.disk_free.insert(BrokerId(2), 12 << 20);
        let lines = lines_with(Ok(HealthReport { disk_full: true, ..no_issues(2) }), conditions);
        assert!(matches!(&lines[..], [line] if line.contains("full (12MiB free)")), "{lines:?}");
    }

    #[test]
    fn a_rack_is_an_issue_only_if_a_queue_depends_on_it() {
        let mut conditions = conditions(|_, one| one.rack = Some("east".to_owned()));
        assert_eq!(lines_with(Ok(no_issues(2)), conditions.clone()), [""; 0]);
        conditions.registered.critical_racks.push(("east".to_owned(), troubled("a")));
        let expected = "Queues that would stop if rack east (brokers 1 and 2) were lost: 1 (a) — \
                        `bellwether queue explain a`";
        assert_eq!(lines_with(Ok(no_issues(2)), conditions), [expected]);
    }

    #[test]
    fn a_name_is_quoted_in_the_command_that_is_suggested() {
        let mut one = no_issues(1);
        one.without_leader = troubled("two words");
        let (status, answers) = (status(Vec::new()), [(BrokerId(1), Ok(one))]);
        let lines = super::lines(&HealthView::new(&status, &answers, Vec::new())).concat();
        assert!(lines.ends_with("`bellwether queue explain 'two words'`"), "{lines}");
    }
}
