//! Monitoring: scrapes of real brokers, checked with `promtool` and against the alert rules.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use bellwether_integration_tests::eventually::eventually;
use serde_json::{Value, json};

use super::scenario::{Scenario, TIMEOUT};

const QUEUE: &str = "orders";
/// Simulated minutes in the rule tests: the healthy period, and then the fault.
const HEALTHY_MINUTES: usize = 20;
const FAULT_MINUTES: usize = 40;

fn rules() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/alerts.yml").canonicalize().unwrap()
}

/// Runs `promtool`, which integration-tests/install.sh installs. On failure, its output is the
/// error.
fn promtool(arguments: &[&str], input: Option<&str>) -> Result<()> {
    let mut command = Command::new("promtool");
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running =
        command.spawn().context("promtool is missing: run integration-tests/install.sh")?;
    let mut stdin = running.stdin.take().context("no standard input")?;
    std::io::Write::write_all(&mut stdin, input.unwrap_or_default().as_bytes())?;
    drop(stdin);
    let done = running.wait_with_output()?;
    let output = [done.stdout, done.stderr].concat();
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&output));
    Ok(())
}

/// Parses a broker's metrics page into values by series, adding the labels that Prometheus would
/// add.
fn series(broker: u32, page: &str) -> BTreeMap<String, String> {
    let mut series = BTreeMap::new();
    for line in page.lines().filter(|line| !line.starts_with('#')) {
        let (name, value) = line.rsplit_once(' ').expect("a value");
        let (name, labels) = name.split_once('{').unwrap_or((name, "}"));
        let comma = if labels == "}" { "" } else { "," };
        let scraped = format!("job=\"bellwether\",instance=\"b{broker}\"{comma}");
        series.insert(format!("{name}{{{scraped}{labels}"), value.to_owned());
    }
    series
}

/// The scrapes of one broker: two while the cluster is healthy, and one after the fault.
struct Scraped {
    broker: u32,
    before: [BTreeMap<String, String>; 2],
    after: Option<BTreeMap<String, String>>,
}

impl Scraped {
    /// The input series for `promtool test rules`: the first scrape, the second repeated until the
    /// fault, and then the scrape after the fault.
    fn input(&self) -> Vec<Value> {
        let up = format!("up{{job=\"bellwether\",instance=\"b{}\"}}", self.broker);
        let up_after = u8::from(self.after.is_some());
        let mut input = vec![json!({
            "series": up,
            "values": format!("1+0x{HEALTHY_MINUTES} {up_after}+0x{FAULT_MINUTES}"),
        })];
        let [first, second] = &self.before;
        let names =
            first.keys().chain(second.keys()).chain(self.after.iter().flat_map(BTreeMap::keys));
        let names: std::collections::BTreeSet<&String> = names.collect();
        for name in names {
            let or_none = |value: Option<&String>| value.map_or("_".to_owned(), String::clone);
            let held = |value: Option<&String>, minutes: usize| match value {
                Some(value) => format!("{value}+0x{}", minutes - 1),
                None => format!("_x{minutes}"),
            };
            let values = format!(
                "{} {} {}",
                or_none(first.get(name)),
                held(second.get(name), HEALTHY_MINUTES),
                held(self.after.as_ref().and_then(|after| after.get(name)), FAULT_MINUTES),
            );
            input.push(json!({ "series": name, "values": values }));
        }
        input
    }
}

fn firing(at: usize, alerts: &[&str]) -> Value {
    let samples: Vec<Value> = alerts
        .iter()
        .map(|alert| json!({ "labels": format!("{{alertname=\"{alert}\"}}"), "value": 1 }))
        .collect();
    json!({
        "expr": "max by (alertname) (ALERTS{alertstate=\"firing\"})",
        "eval_time": format!("{at}m"),
        "exp_samples": samples,
    })
}

fn test_rules(dir: &Path, tests: &Value) -> Result<()> {
    test_rules_every("1m", dir, tests)
}

/// Evaluates every rule at this `interval` of simulated time.
fn test_rules_every(interval: &str, dir: &Path, tests: &Value) -> Result<()> {
    let file = dir.join("rules-test.json");
    // JSON is valid YAML.
    let all = json!({ "rule_files": [rules()], "evaluation_interval": interval, "tests": tests });
    std::fs::write(&file, all.to_string())?;
    promtool(&["test", "rules", file.to_str().context("a path")?], None)
}

impl Scenario {
    async fn pages(&mut self) -> Result<Vec<(u32, String)>> {
        let mut pages = Vec::new();
        for broker in self.cluster.brokers().iter().filter(|broker| broker.is_running()) {
            pages.push((broker.id(), broker.page().await?));
        }
        Ok(pages)
    }

    /// Waits until every running broker's page shows `facts` and exactly one broker is the
    /// controller. Returns the pages.
    async fn pages_with(&mut self, facts: &[(&str, f64)]) -> Vec<(u32, String)> {
        eventually("the expected metric values", TIMEOUT, async || {
            let pages = self.pages().await?;
            let value = |page: &str, name: &str| {
                bellwether_integration_tests::http::metric(page, name)
                    .with_context(|| name.to_owned())
            };
            let mut controllers = 0.0;
            for (broker, page) in &pages {
                controllers += value(page, "bellwether_controller")?;
                for (name, wanted) in facts {
                    let found = value(page, name)?;
                    ensure!(found == *wanted, "{name} of broker {broker} is {found}");
                }
            }
            ensure!(controllers == 1.0, "{controllers} controllers");
            Ok(pages)
        })
        .await
        .unwrap()
    }
}

const HEALTHY_METRICS: [(&str, f64); 5] = [
    ("bellwether_queues", 1.0),
    ("bellwether_queues_without_leader", 0.0),
    ("bellwether_queues_under_replicated", 0.0),
    ("bellwether_queues_without_lease", 0.0),
    ("bellwether_coordinator_connected", 1.0),
];

#[tokio::test(flavor = "multi_thread")]
async fn alerts_are_silent_on_a_healthy_cluster_and_fire_for_a_lost_broker() {
    let mut scenario = Scenario::start().await;
    scenario.queue(QUEUE).await;
    let first = scenario.pages_with(&HEALTHY_METRICS).await;
    scenario.publish(QUEUE, 200).await;
    assert_eq!(scenario.drain(QUEUE).await.len(), 200);
    let second = scenario.pages_with(&HEALTHY_METRICS).await;
    for (broker, page) in &second {
        promtool(&["check", "metrics"], Some(page))
            .with_context(|| format!("the page of broker {broker}"))
            .unwrap();
    }

    let lost = scenario.cluster.kill_leader_of(QUEUE).await.unwrap();
    scenario.wait_for_new_leader(QUEUE, lost).await;
    let mut facts = HEALTHY_METRICS;
    facts[2] = ("bellwether_queues_under_replicated", 1.0);
    let after = scenario.pages_with(&facts).await;

    let mut input = Vec::new();
    for ((broker, first), (_, second)) in first.iter().zip(&second) {
        let after = after.iter().find(|(id, _)| id == broker);
        let scraped = Scraped {
            broker: *broker,
            before: [series(*broker, first), series(*broker, second)],
            after: after.map(|(_, page)| series(*broker, page)),
        };
        input.extend(scraped.input());
    }
    let tests = json!([{
        "interval": "1m",
        "input_series": input,
        "promql_expr_test": [
            firing(HEALTHY_MINUTES - 1, &[]),
            firing(HEALTHY_MINUTES + FAULT_MINUTES - 5, &["BellwetherBrokerDown", "BellwetherQueueUnderReplicated"]),
        ],
    }]);
    test_rules(scenario.cluster.folder(), &tests).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_exports_a_queues_metrics() {
    let mut scenario =
        Scenario::with_flags(&["--metrics-queues", "ord*", "--metrics-queues-max", "1"]).await;
    for queue in [QUEUE, "ordinary", "audit"] {
        scenario.queue(queue).await;
    }
    scenario.publish(QUEUE, 30).await;
    assert_eq!(scenario.take(QUEUE, 10).await.len(), 10);
    let leader = scenario.cluster.leader_of(QUEUE).await.unwrap();
    // The last ack is counted before it is confirmed, but a consumer's unacked messages are
    // requeued only after it has left.
    let series = eventually("the counts", TIMEOUT, async || {
        let mut all = BTreeMap::new();
        for (broker, page) in scenario.pages().await? {
            all.extend(series(broker, &page));
        }
        let labels = format!(
            "{{job=\"bellwether\",instance=\"b{leader}\",virtual_host=\"/\",queue=\"{QUEUE}\"}}"
        );
        for (name, wanted) in [
            ("bellwether_queue_ready_messages", "20"),
            ("bellwether_queue_published_messages_total", "30"),
            ("bellwether_queue_acked_messages_total", "10"),
            ("bellwether_queue_in_sync_replicas", "3"),
        ] {
            let found = all.get(&format!("{name}{labels}"));
            ensure!(found.is_some_and(|found| found == wanted), "{name}{labels} is {found:?}");
        }
        Ok(all)
    })
    .await
    .unwrap();
    let shown = |queue: &str| {
        let label = format!("queue=\"{queue}\"");
        series
            .keys()
            .filter(|name| {
                name.starts_with("bellwether_queue_ready_messages") && name.contains(&label)
            })
            .count()
    };
    assert_eq!((shown(QUEUE), shown("audit")), (1, 0));
    let left_out: u64 = series
        .iter()
        .filter(|(name, _)| name.starts_with("bellwether_metrics_queues_left_out"))
        .map(|(_, value)| value.parse::<u64>().unwrap())
        .sum();
    assert_eq!(
        left_out + shown("ordinary") as u64,
        1,
        "a queue must be exported or counted as left out"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_and_scheduled_messages_are_exported() {
    let mut scenario = Scenario::start().await;
    scenario.queue(QUEUE).await;
    scenario.run_cli(&["stream", "declare", "events"]).await.expect_success();
    scenario.publish("events", 30).await;
    scenario
        .run_cli(&["publish", "--queue", QUEUE, "--delay", "2h", "later"])
        .await
        .expect_success();
    let exported = eventually("the counts", TIMEOUT, async || {
        let pages = scenario.pages().await?;
        let values = |metric: &str| -> Vec<u64> {
            let all = pages.iter().flat_map(|(broker, page)| series(*broker, page));
            let named = all.filter(|(name, _)| name.starts_with(metric));
            named.map(|(_, value)| value.parse().unwrap()).collect()
        };
        ensure!(values("bellwether_stream_messages{") == [30]);
        ensure!(matches!(values("bellwether_stream_bytes{")[..], [bytes] if bytes >= 30));
        ensure!(values("bellwether_delayed_messages{").iter().sum::<u64>() == 1);
        Ok(())
    });
    exported.await.unwrap();
}

/// Asserts that `alert` fires exactly once on a constant `page` of broker 1, with `labels` beside
/// those of the scrape, and with this summary and description.
fn assert_alert(alert: &str, page: &str, mut labels: Value, [summary, description]: [&str; 2]) {
    let input = series(1, page).into_iter();
    let input = input.map(|(name, value)| json!({ "series": name, "values": value + "+0x60" }));
    (labels["job"], labels["instance"]) = ("bellwether".into(), "b1".into());
    let runbook = format!("docs/runbooks.md#{}", alert.to_lowercase());
    let texts = json!({ "summary": summary, "description": description, "runbook_url": runbook });
    let tests = json!([{
        "interval": "1m",
        "input_series": input.collect::<Value>(),
        "alert_rule_test": [{
            "alertname": alert,
            "eval_time": "50m",
            "exp_alerts": [{ "exp_labels": labels, "exp_annotations": texts }],
        }],
    }]);
    test_rules(tempfile::tempdir().unwrap().path(), &tests).unwrap();
}

#[test]
fn alerts_name_a_degraded_broker_with_the_evidence() {
    assert_alert(
        "BellwetherBrokerSlow",
        "bellwether_slow 1\nbellwether_peer_delay_seconds 0.2",
        json!({ "severity": "warning" }),
        [
            "A broker is much slower than its peers",
            "b1 is slow or on probation, and now takes 200ms longer than its peers. Its replicas \
             stay out of the ISRs where min-isr allows.",
        ],
    );
    assert_alert(
        "BellwetherClockSkewed",
        "bellwether_clock_skewed 1\nbellwether_clock_skew_seconds 90",
        json!({ "severity": "warning" }),
        [
            "A broker's clock is wrong",
            "The clock of b1 differs from the cluster's time by 1m 30s. Check its time \
             synchronization.",
        ],
    );
    assert_alert(
        "BellwetherDiskFull",
        "bellwether_disk_full 1\nbellwether_disk_free_bytes 1048576",
        json!({ "severity": "critical" }),
        [
            "A broker's disk is full",
            "b1 has 1MiB free and refuses publishes. Queues of class vital accept them down to \
             half of disk-free-min. Acks and deletes continue.",
        ],
    );
}

#[test]
fn streams_and_scheduled_messages_need_no_consumer() {
    let labels = |queue: &str| format!("{{virtual_host=\"/\",queue=\"{queue}\"}}");
    let mut page = vec![format!("bellwether_stream_messages{} 7", labels("events"))];
    for (queue, delayed) in [("events", 0), ("reminders", 7), ("orders", 2)] {
        for (name, value) in
            [("ready_messages", 7), ("delayed_messages", delayed), ("consumers", 0)]
        {
            page.push(format!("bellwether_queue_{name}{} {value}", labels(queue)));
        }
    }
    assert_alert(
        "BellwetherQueueWithoutConsumers",
        &page.join("\n"),
        json!({ "severity": "info", "virtual_host": "/", "queue": "orders" }),
        [
            "A queue has messages but no consumers",
            "Queue orders in virtual host / holds 5 messages and has had no consumer for 30 minutes.",
        ],
    );
}

#[test]
fn scheduled_messages_and_parked_dead_letters_do_not_age_a_queue() {
    let mut page = Vec::new();
    for (queue, delayed, is_dead_letter) in [("reminders", 7, 0), ("failed", 0, 1), ("jobs", 0, 0)]
    {
        for (name, value) in [
            ("ready_messages", 7),
            ("delayed_messages", delayed),
            ("consumers", 0),
            ("longest_hold_seconds", 0),
            ("oldest_message_age_seconds", 7_200),
            ("oldest_message_is_dead_letter", is_dead_letter),
        ] {
            let labels = format!("{{virtual_host=\"/\",queue=\"{queue}\"}}");
            page.push(format!("bellwether_queue_{name}{labels} {value}"));
        }
    }
    assert_alert(
        "BellwetherQueueAgeing",
        &page.join("\n"),
        json!({ "severity": "warning", "virtual_host": "/", "queue": "jobs" }),
        [
            "A queue's oldest message is over an hour old",
            "The oldest message of queue jobs in virtual host / arrived 2h 0m 0s ago.",
        ],
    );
}

#[test]
fn only_a_growing_queue_of_dead_letters_fills() {
    let mut input = Vec::new();
    for (queue, ready, is_dead_letter) in [
        ("filling", "0+1x180", "1+0x180"),
        ("parked", "13+0x180", "1+0x180"),
        ("backlog", "0+1x180", "0+0x180"),
    ] {
        for (name, values) in [
            ("ready_messages", ready),
            ("oldest_message_age_seconds", "0+60x180"),
            ("oldest_message_is_dead_letter", is_dead_letter),
        ] {
            let labels = format!("{{job=\"bellwether\",virtual_host=\"/\",queue=\"{queue}\"}}");
            let series = format!("bellwether_queue_{name}{labels}");
            input.push(json!({ "series": series, "values": values }));
        }
    }
    let tests = json!([{
        "interval": "1m",
        "input_series": input,
        "promql_expr_test": [{
            "expr": "max by (queue) (ALERTS{alertname=\"BellwetherDeadLetterQueueFills\"})",
            "eval_time": "150m",
            "exp_samples": [{ "labels": "{queue=\"filling\"}", "value": 1 }],
        }],
    }]);
    test_rules_every("10m", tempfile::tempdir().unwrap().path(), &tests).unwrap();
}

/// For each rule, the values that make it fire when substituted into a real page. A metric name may
/// be followed by a substring of its labels.
const ALERT_TRIGGERS: [(&str, &[(&str, &str)]); 62] = [
    ("BrokerDown", &[("up", "0+0x180")]),
    ("NoBrokerScraped", &[("up", "_x180")]),
    ("QueueWithoutLeader", &[("bellwether_queues_without_leader", "2+0x180")]),
    ("QueueBelowMinIsr", &[("bellwether_queues_below_min_isr", "1+0x180")]),
    ("QueueTainted", &[("bellwether_queues_tainted", "1+0x180")]),
    ("MessagesSetAside", &[("bellwether_set_aside_files", "1+0x180")]),
    ("SetAsideMessagesOffline", &[("bellwether_set_aside_offline_queues", "1+0x180")]),
    ("QueueUnderReplicated", &[("bellwether_queues_under_replicated", "2+0x180")]),
    ("QueueStopped", &[("bellwether_queues_stopped", "1+0x180")]),
    ("JournalFailed", &[("bellwether_journal_failed", "1+0x180")]),
    ("DiskStalls", &[("bellwether_disk_stalled", "1+0x180")]),
    ("DamagedCopyKept", &[("bellwether_damaged_copies_kept", "1+0x180")]),
    ("DamageFound", &[("bellwether_damage_found_total", "0+1x180")]),
    ("DiskLostData", &[("bellwether_followers_lost_data_total", "0+1x180")]),
    ("DiskFull", &[("bellwether_disk_full", "1+0x180")]),
    ("DiskLow", &[("bellwether_disk_low", "1+0x180")]),
    ("DiskFillsUp", &[("bellwether_disk_free_bytes", "1000000000000-5000000000x180")]),
    ("JournalStarved", &[("bellwether_journal_starved", "1+0x180")]),
    ("BrokerSlow", &[("bellwether_slow", "1+0x180")]),
    ("ClockSkewed", &[("bellwether_clock_skewed", "1+0x180")]),
    ("ClockDisputed", &[("bellwether_clock_disputed", "1+0x180")]),
    ("QueueDependsOnRack", &[("bellwether_queues_rack_dependent", "1+0x180")]),
    (
        "SlowSyncs",
        &[
            ("bellwether_journal_sync_seconds_bucket", "0+0x180"),
            ("bellwether_journal_sync_seconds_bucket le=\"+Inf\"", "0+60x180"),
        ],
    ),
    (
        "SlowConfirms",
        &[
            ("bellwether_confirm_seconds_bucket", "0+0x180"),
            ("bellwether_confirm_seconds_bucket le=\"+Inf\"", "0+60x180"),
        ],
    ),
    ("FollowerLags", &[("bellwether_follower_lag_seconds", "45+0x180")]),
    ("InSyncSetsFlap", &[("bellwether_isr_shrinks_total", "0+1x180")]),
    ("LeadershipsFlap", &[("bellwether_elections_won_total trigger=\"leader_lost\"", "0+1x180")]),
    ("CoordinatorOutOfReach", &[("bellwether_coordinator_connected", "0+0x180")]),
    ("BrokerLeftBehind", &[("bellwether_left_behind", "1+0x180")]),
    ("SessionsLost", &[("bellwether_coordinator_sessions_total", "1+1x180")]),
    (
        "CoordinatorSlow",
        &[
            ("bellwether_coordinator_request_seconds_bucket", "0+0x180"),
            (
                "bellwether_coordinator_request_seconds_bucket request=\"write\",le=\"+Inf\"",
                "0+60x180",
            ),
        ],
    ),
    ("OutcomesUnknown", &[("bellwether_unknown_messages_total", "0+10x180")]),
    ("PublishesRefused", &[("bellwether_refused_messages_total", "0+10x180")]),
    ("DeliveriesHeldBack", &[("bellwether_queues_without_lease", "3+0x180")]),
    ("NoController", &[("bellwether_controller", "0+0x180")]),
    ("MemoryFull", &[("bellwether_memory_above_limit", "1+0x180")]),
    ("UncountedMemoryGrows", &[("bellwether_memory_uncounted_bytes", "0+1000000x180")]),
    ("StreamCursorsRunOut", &[("bellwether_stream_cursors_fullest", "30000+0x180")]),
    ("IndexMemoryFull", &[("bellwether_index_overruns", "1+0x180")]),
    ("ClientsEvicted", &[("bellwether_client_connections_evicted_total", "0+1x180")]),
    (
        "FileDescriptorsRunOut",
        &[("process_open_fds", "95+0x180"), ("process_max_fds", "100+0x180")],
    ),
    ("ClientsTurnedAway", &[("bellwether_client_connections_refused_total", "0+1x180")]),
    ("HandshakesFail", &[("bellwether_handshakes_failed_total", "0+120x180")]),
    ("LoginsFail", &[("bellwether_logins_failed_total", "0+20x180")]),
    ("IdentityProviderDown", &[("bellwether_identity_provider_failures_total", "0+5x180")]),
    ("DefinitionsNotImported", &[("bellwether_definitions_not_imported", "1+0x180")]),
    // The clock of `promtool` starts in 1970.
    (
        "CertificateEnds",
        &[("bellwether_tls_due_certificate_expires_timestamp_seconds", "100000+0x180")],
    ),
    ("CertificateRefused", &[("bellwether_tls_reload_failed", "1+0x180")]),
    ("TlsOptional", &[("bellwether_peer_tls_optional", "1+0x180")]),
    (
        "QueueWithoutConsumers",
        &[
            ("bellwether_queue_ready_messages", "7+0x180"),
            ("bellwether_queue_consumers", "0+0x180"),
        ],
    ),
    ("QueueAgeing", &[("bellwether_queue_oldest_message_age_seconds", "0+60x180")]),
    (
        "DeadLetterQueueFills",
        &[
            ("bellwether_queue_ready_messages", "0+1x180"),
            ("bellwether_queue_oldest_message_age_seconds", "0+60x180"),
            ("bellwether_queue_oldest_message_is_dead_letter", "1+0x180"),
        ],
    ),
    ("TransfersStuck", &[("bellwether_queue_dead_letters", "4+0x180")]),
    ("VersionsDiffer", &[("bellwether_build_info", "1+0x180")]),
    ("QueuesNotShown", &[("bellwether_metrics_queues_left_out", "12+0x180")]),
    ("LimitNear", &[("bellwether_objects kind=\"queues\"", "95000+0x180")]),
    ("LinkStalled", &[("bellwether_link_running", "0+0x180")]),
    ("TopicMessagesDropped", &[("bellwether_topic_dropped_messages_total", "0+5x180")]),
    ("TopicStateNearLimit", &[("bellwether_topic_state_bytes", "60+0x180")]),
    ("TenantFull", &[("bellwether_limit_used", "100+0x180")]),
    ("TenantNearLimit", &[("bellwether_limit_used", "90+0x180")]),
    ("ScrapesIncomplete", &[("bellwether_metrics_scrapes_without_queues_total", "0+1x180")]),
];

#[tokio::test(flavor = "multi_thread")]
async fn every_alert_rule_fires_on_its_condition() {
    let mut scenario = Scenario::start().await;
    scenario.queue(QUEUE).await;
    let leader = scenario.cluster.leader_of(QUEUE).await.unwrap();
    let pages = scenario.pages_with(&HEALTHY_METRICS).await;
    let (_, page) = pages.iter().find(|(broker, _)| *broker == leader).unwrap();
    // Prometheus adds the first series. The others exist only with a link, a topic log or a limit.
    let added = [
        "up 1",
        r#"bellwether_link_running{link="west"} 1"#,
        r#"bellwether_topic_state_bytes{virtual_host="/"} 1"#,
        r#"bellwether_topic_state_limit_bytes{virtual_host="/"} 100"#,
        r#"bellwether_limit_used{kind="vhost",name="/",limit="max-bytes"} 1"#,
        r#"bellwether_limit_max{kind="vhost",name="/",limit="max-bytes"} 100"#,
    ];
    let page = format!("{page}{}\n", added.join("\n"));
    let mut tests = Vec::new();
    for (alert, changes) in ALERT_TRIGGERS {
        let mut input = BTreeMap::new();
        for (name, value) in series(leader, &page) {
            let metric = name.split('{').next().unwrap_or_default();
            let change = changes.iter().rev().find(|(changed, _)| {
                let (changed, part) = changed.split_once(' ').unwrap_or((changed, ""));
                changed == metric && name.contains(part)
            });
            let values =
                change.map_or(format!("{value}+0x180"), |(_, values)| (*values).to_owned());
            input.insert(name, values);
        }
        for (changed, _) in changes {
            let metric = changed.split(' ').next().unwrap_or_default();
            assert!(
                input.keys().any(|name| name.starts_with(&format!("{metric}{{"))),
                "{metric} is not on the page"
            );
        }
        if alert == "VersionsDiffer" {
            let other =
                "bellwether_build_info{job=\"bellwether\",instance=\"b9\",version=\"0.0.1\"}";
            input.insert(other.to_owned(), "1+0x180".to_owned());
        }
        let input: Vec<Value> = input
            .iter()
            .map(|(name, values)| json!({ "series": name, "values": values }))
            .collect();
        let fires = format!("max(ALERTS{{alertname=\"Bellwether{alert}\",alertstate=\"firing\"}})");
        // That rule compares three days.
        let step_minutes = if alert == "UncountedMemoryGrows" { 20 } else { 1 };
        tests.push(json!({
            "interval": format!("{step_minutes}m"),
            "input_series": input,
            "promql_expr_test": [{
                "expr": fires,
                "eval_time": format!("{}m", 150 * step_minutes),
                "exp_samples": [{ "labels": "{}", "value": 1 }],
            }],
        }));
    }
    // Only the last evaluation is checked, and one for each minute would take a minute of CPU time.
    test_rules_every("10m", scenario.cluster.folder(), &json!(tests)).unwrap();

    let written = std::fs::read_to_string(rules()).unwrap();
    let written: Vec<&str> = written
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: Bellwether"))
        .collect();
    assert_eq!(
        written,
        ALERT_TRIGGERS.map(|(alert, _)| alert),
        "the triggers must list every rule in order"
    );
}
