//! `bellwether queue describe`: one queue's placement, options in effect, counts and bindings.

use std::time::Duration;

use bellwether_client::admin::{Placement, PlacementChange, TaintNote};
use bellwether_client::stats::{DeduplicationStats, QueueStats};
use bellwether_client::{
    Binding, Client, Described, Overflow, QueueCounts, QueueLimits, QueueName, QueueSummary,
};
use bellwether_management::operations::deduplication;
use bellwether_management::operations::option_text::retries_text;
use bellwether_options::{Home, Kind, OVERRIDDEN_PREFIX, RETRY_KEYS, SPECS, Spec, key, value_text};
use bellwether_protocol::message::TTL_MS_MAX;
use bellwether_shard::names::shell_quote::quote_for_shell;
use serde_json::{Value, json};

use super::exchange;
use super::explain::cleared_json;
use super::explain::diagnosis::time;
use super::queue::summary_json;
use super::table::{Table, grouped, listed, print_json, print_table};
use crate::outcome::Failure;
use crate::values::DurationArg;

/// The labels of the rows that are not just an option's key with spaces.
const LABELS: [(&str, &str); 6] = [
    (key::GROUP_BY, "grouped by"),
    (key::IGNORE_PRIORITIES, "ignores priorities"),
    (key::DEAD_LETTER_STRATEGY, "dead-letter strategy"),
    (key::RETRY_TYPE, "delayed retry"),
    (key::DEDUPLICATE_BY, "deduplicated by"),
    (key::CACHE_TTL, "cache TTL"),
];

const CONSUMER_TIMEOUT_SCOPE: &str =
    " (of native consumers, only for workers and `consume --exec`)";

/// A queue's statistics, or why they are unknown.
type Stats = Result<QueueStats, String>;

pub async fn run(client: &Client, name: &QueueName, json: bool) -> Result<(), Failure> {
    let condition = client.queue_condition(name).await?;
    let (counted, detail, placement) = tokio::join!(
        counts_of(client, name),
        client.queue_detail(name),
        placement_of(client, name)
    );
    let stats = detail.map(|detail| detail.stats).map_err(|error| error.to_string());
    let bindings = client.bindings(Some(name.as_str())).await?;
    let (queue, counts) = match &counted {
        Ok(described) => (&described.queue, Some(&described.counts)),
        Err(_) => (&condition.queue, None),
    };
    let taint = condition.taint.as_ref();
    if json {
        let mut value = description_json(queue, &stats, counts, &bindings, taint);
        value["pinned"] = placement.as_ref().map(|placement| placement.pinned).into();
        value["replicas_wanted"] = placement.as_ref().map(|placement| placement.replicas).into();
        value["replicas_declared"] = stats.as_ref().ok().map(|it| it.declared.replicas).into();
        value["native"] = type_of(&stats).map(|kind| kind == "native").into();
        value["paused"] = stats.as_ref().ok().map(|it| it.paused).into();
        value["operator_policy"] = operator_policy(&stats).into();
        print_json(&value)?;
    } else {
        print_table(&description_table(
            queue,
            &stats,
            placement.as_ref(),
            counts,
            &bindings,
            taint,
        ))?;
    }
    counted.map(|_| ())
}

/// The options in effect by policy key, or `null` if the broker did not send them.
fn effective_options(stats: &Stats) -> Value {
    let text = stats.as_ref().ok().and_then(|stats| stats.effective.as_deref());
    text.and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// RabbitMQ's type, or `native` for a queue that was declared without AMQP and so has other defaults.
fn type_of(stats: &Stats) -> Option<&str> {
    let stats = stats.as_ref().ok()?;
    let kind = stats.queue_type.as_deref()?;
    Some(if stats.amqp.is_none() && kind != "stream" { "native" } else { kind })
}

fn operator_policy(stats: &Stats) -> Option<&str> {
    stats.as_ref().ok()?.operator_policy.as_ref().map(|(name, _)| name.as_str())
}

fn deduplication_stats(stats: &Stats) -> Option<DeduplicationStats> {
    stats.as_ref().ok()?.activity?.deduplication
}

/// Rows for the further options, and for whatever is ignored.
fn further_rows(stats: &Stats) -> Vec<(String, String)> {
    let effective = effective_options(stats);
    // A backoff has a row of its own.
    let has_row = |key| {
        key == key::DEDUPLICATION
            || RETRY_KEYS.contains(&key) && effective[key::RETRY_TYPE].is_null()
    };
    let further = SPECS.iter().filter(|spec| spec.home != Home::Field && !has_row(spec.key));
    let mut rows = Vec::from_iter(further.filter_map(|&Spec { key, kind, .. }| {
        let value = match (kind, effective.get(key)?) {
            (Kind::Count(_, TTL_MS_MAX), ms) => DurationArg::from_millis(ms.as_u64()?).to_string(),
            (Kind::Count(..), count) => grouped(count.as_u64()?),
            (_, other) => value_text(other),
        };
        let label = LABELS.iter().find(|(labelled, _)| *labelled == key).map(|(_, label)| *label);
        let scope = if key == key::CONSUMER_TIMEOUT { CONSUMER_TIMEOUT_SCOPE } else { "" };
        Some((label.map_or_else(|| key.replace('-', " "), str::to_owned), value + scope))
    }));
    rows.extend(origin_rows(stats));
    let figures = deduplication_stats(stats).into_iter().flat_map(|it| {
        [("deduplication keys", grouped(it.keys)), ("duplicates dropped", grouped(it.duplicates))]
    });
    let ignored = match stats {
        Ok(stats) => {
            stats.ignored.iter().map(|one| format!("{}: {}", one.name, one.reason)).collect()
        }
        Err(error) => vec![format!("unknown: {error}")],
    };
    let is_paused = stats.as_ref().is_ok_and(|stats| stats.paused);
    let pause = is_paused.then(|| ("deliveries", "paused".to_owned()));
    let others = figures.chain(pause).chain(ignored.into_iter().map(|text| ("ignored", text)));
    rows.extend(others.map(|(label, text)| (label.to_owned(), text)));
    rows
}

/// The origins of the options that are not the declared ones, by policy key.
fn option_origins(stats: &Stats) -> Value {
    let text = stats.as_ref().ok().and_then(|stats| stats.origins.as_deref());
    text.and_then(|text| text.parse().ok()).unwrap_or_else(|| json!({}))
}

/// Lists the keys in effect by their origin. Any other option has its default.
fn origin_rows(stats: &Stats) -> Vec<(String, String)> {
    let (effective, origins) = (effective_options(stats), option_origins(stats));
    let row = |origin: &str| {
        let keys = effective.as_object()?.keys().map(String::as_str);
        let own = Vec::from_iter(
            keys.filter(|key| origins[*key].as_str().unwrap_or("declaration") == origin),
        );
        (!own.is_empty()).then(|| (format!("set by {origin}"), own.join(", ")))
    };
    ["declaration", "policy", "operator policy"].into_iter().filter_map(row).collect()
}

fn consumer_mode(single_active_consumer: bool) -> &'static str {
    if single_active_consumer { "single active consumer" } else { "all consumers" }
}

/// Total size of the queued messages, if known. A leader that does not track sizes reports 0, which
/// is only correct for an empty queue.
fn bytes(counts: &QueueCounts) -> Option<u64> {
    (counts.bytes > 0 || counts.ready + counts.delivered == 0).then_some(counts.bytes)
}

/// Timeout for fetching the counts. A leader does not respond until it is ready to serve.
const COUNTS_TIMEOUT: Duration = Duration::from_secs(5);

/// Fetches a queue's counts. Only its leader knows them, whereas any broker has the metadata.
async fn counts_of(client: &Client, name: &QueueName) -> Result<Described, Failure> {
    let why = match tokio::time::timeout(COUNTS_TIMEOUT, client.describe(name)).await {
        Ok(Ok(described)) => return Ok(described),
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => {
            format!("no response within {}", humantime::format_duration(COUNTS_TIMEOUT))
        }
    };
    Err(Failure::NotDone(format!(
        "message counts are only available from a serving leader: {why}. Run `bellwether queue \
         explain {}` for a diagnosis",
        quote_for_shell(name.as_str())
    )))
}

/// The placement, if it is known. A user may lack the monitoring tag.
async fn placement_of(client: &Client, name: &QueueName) -> Option<Placement> {
    let reading = client.place_queue(name, PlacementChange::default());
    tokio::time::timeout(COUNTS_TIMEOUT, reading).await.ok()?.ok()
}

fn counted_rows(counts: &QueueCounts) -> [(&'static str, String); 15] {
    let ready = match counts.delayed {
        0 => grouped(counts.ready),
        later => {
            format!(
                "{}, of which {} scheduled or awaiting a retry",
                grouped(counts.ready),
                grouped(later)
            )
        }
    };
    [
        ("ready", ready),
        ("delivered", grouped(counts.delivered)),
        ("settled", grouped(counts.settled)),
        ("purged", grouped(counts.purged)),
        ("expired", grouped(counts.expired)),
        ("undeliverable", grouped(counts.undeliverable)),
        ("dropped", grouped(counts.dropped)),
        ("dead-lettered", grouped(counts.dead_lettered)),
        ("dead letters pending", grouped(counts.pending_dead_letters())),
        ("step messages pending", grouped(counts.step_messages)),
        ("enqueued", grouped(counts.enqueued)),
        ("consumers", grouped(u64::from(counts.consumers))),
        (
            "bytes",
            bytes(counts).map_or_else(|| "not tracked (requires max_bytes)".to_owned(), grouped),
        ),
        ("high watermark", counts.high_watermark.to_string()),
        ("log end", counts.log_end.to_string()),
    ]
}

/// Table rows for the length limits and the overflow behaviour.
fn length_limit_rows(limits: QueueLimits, effective: &Value) -> Vec<(&'static str, String)> {
    let QueueLimits { max_length, max_bytes, overflow, .. } = limits;
    let mut rows = Vec::new();
    rows.extend(max_length.map(|most| ("max length", grouped(most))));
    rows.extend(max_bytes.map(|most| ("max bytes", grouped(most))));
    if !rows.is_empty() {
        let text = match overflow {
            _ if effective[key::OVERFLOW] == "reject-publish-dlx" => {
                "new ones are refused and dead-lettered (reject-publish-dlx)"
            }
            Overflow::DropHead => "the oldest are removed (drop-head)",
            Overflow::RejectPublish => "new ones are refused (reject-publish)",
        };
        rows.push(("overflow", text.to_owned()));
    }
    rows
}

fn description_json(
    queue: &QueueSummary,
    stats: &Stats,
    counts: Option<&QueueCounts>,
    bindings: &[Binding],
    taint: Option<&TaintNote>,
) -> Value {
    let mut value = summary_json(queue);
    value["ignored"] = stats.as_ref().ok().map(ignored_json).into();
    value["effective_options"] = effective_options(stats);
    value["option_origins"] = option_origins(stats);
    value["deduplication"] = deduplication_stats(stats).map(deduplication::to_json).into();
    value["counts"] = counts.map(counts_json).into();
    value["bindings"] = bindings.iter().map(binding_json_without_queue).collect();
    value["tainted"] = taint.map(taint_json).into();
    value
}

fn ignored_json(stats: &QueueStats) -> Value {
    stats.ignored.iter().map(|one| json!({ "name": one.name, "reason": one.reason })).collect()
}

fn counts_json(counts: &QueueCounts) -> Value {
    json!({
        "enqueued": counts.enqueued,
        "ready": counts.ready,
        "delivered": counts.delivered,
        "settled": counts.settled,
        "purged": counts.purged,
        "expired": counts.expired,
        "undeliverable": counts.undeliverable,
        "dropped": counts.dropped,
        "dead_lettered": counts.dead_lettered,
        "dead_letters_waiting": counts.dead_letters_waiting,
        "step_messages": counts.step_messages,
        "consumers": counts.consumers,
        "delayed": counts.delayed,
        "bytes": bytes(counts),
        "high_watermark": counts.high_watermark.0,
        "log_end": counts.log_end.0,
    })
}

fn binding_json_without_queue(binding: &Binding) -> Value {
    let mut value = exchange::binding_json(binding);
    if let Some(fields) = value.as_object_mut() {
        fields.remove("queue");
    }
    value
}

fn taint_json(taint: &TaintNote) -> Value {
    json!({
        "epoch": taint.epoch.0,
        "at_ms": taint.at_ms,
        "lost": taint.lost,
        "more": taint.more,
        "cleared": cleared_json(taint),
    })
}

fn description_table(
    queue: &QueueSummary,
    stats: &Stats,
    placement: Option<&Placement>,
    counts: Option<&QueueCounts>,
    bindings: &[Binding],
    taint: Option<&TaintNote>,
) -> Table {
    let mut rows = Table::plain();
    for (what, value) in [
        ("queue", queue.name.to_string()),
        ("id", queue.id.to_string()),
        ("type", type_of(stats).unwrap_or("unknown").to_owned()),
        ("leader", listed(queue.leader)),
        ("epoch", queue.epoch.to_string()),
        ("in sync", listed(&queue.in_sync)),
        ("replicas", listed(&queue.replicas)),
        ("min-isr", queue.min_isr.to_string()),
        ("class", queue.class.to_string()),
        ("delivers to", consumer_mode(queue.single_active_consumer).to_owned()),
    ] {
        rows.add_row([what, &value]);
    }
    if let Some(placement) = placement {
        add_placement_rows(&mut rows, placement, stats);
    }
    add_option_rows(&mut rows, queue, stats);
    if let Some(counts) = counts {
        for (what, value) in counted_rows(counts) {
            rows.add_row([what, &value]);
        }
    }
    if let Some(taint) = taint {
        add_taint_row(&mut rows, taint);
    }
    for binding in bindings {
        let text = format!("{}{}", binding.exchange, exchange::binding_criteria(binding));
        rows.add_row(["bound to", &text]);
    }
    rows
}

/// Adds what `queue move` has changed.
fn add_placement_rows(rows: &mut Table, placement: &Placement, stats: &Stats) {
    if placement.pinned {
        rows.add_row(["pinned", "the balancer leaves its brokers and leader alone"]);
    }
    if let Ok(stats) = stats
        && stats.declared.replicas != placement.replicas
    {
        let text = format!("{} (declared with {})", placement.replicas, stats.declared.replicas);
        rows.add_row(["replica count", &text]);
    }
}

/// Adds the queue's policy and the options in effect.
fn add_option_rows(rows: &mut Table, queue: &QueueSummary, stats: &Stats) {
    let effective = effective_options(stats);
    if let Some(policy) = &queue.policy {
        let mut ignored = stats.iter().flat_map(|stats| &stats.ignored);
        let is_partial = ignored.any(|one| one.name.starts_with(OVERRIDDEN_PREFIX));
        let except = if is_partial { ", except for its ignored keys" } else { "" };
        rows.add_row(["policy", &format!("{policy} (included in the values below{except})")]);
    }
    if let Some(policy) = operator_policy(stats) {
        rows.add_row(["operator policy", &format!("{policy} (included in the values below)")]);
    }
    rows.add_row(["delivery limit", &delivery_limit_text(queue, &effective)]);
    if let Some(ttl) = queue.limits.message_ttl_ms {
        rows.add_row(["message TTL", &DurationArg::from_millis(ttl).to_string()]);
    }
    if let Some(exchange) = &queue.dead_letters.exchange {
        let by = match &queue.dead_letters.routing_key {
            Some(key) => format!("with routing key {key}"),
            None => "with the original routing key".to_owned(),
        };
        let exchange =
            if exchange.is_default() { "the default exchange" } else { exchange.as_str() };
        rows.add_row(["dead-letter exchange", &format!("{exchange}, {by}")]);
    }
    if let Some(max) = queue.limits.max_priority {
        rows.add_row(["delivery order", &format!("by priority, up to {max}")]);
    }
    if let Some(delays) = queue.limits.retries {
        rows.add_row(["retry delay", &retries_text(delays)]);
    }
    if let Some(expires) = queue.lifetime.expires_ms {
        rows.add_row(["expires if unused for", &DurationArg::from_millis(expires).to_string()]);
    }
    if queue.lifetime.auto_delete {
        rows.add_row(["auto-delete", "when its last consumer leaves"]);
    }
    for (what, text) in length_limit_rows(queue.limits, &effective) {
        rows.add_row([what, &text]);
    }
    for (what, text) in further_rows(stats) {
        rows.add_row([what, text]);
    }
}

fn delivery_limit_text(queue: &QueueSummary, effective: &Value) -> String {
    let given_up = if queue.dead_letters.exchange.is_some() { "dead-lettered" } else { "removed" };
    match queue.limits.delivery_limit {
        _ if effective[key::DELIVERY_LIMIT] == 0 => format!("no requeue, {given_up} at once"),
        None | Some(0) => "unlimited".to_owned(),
        Some(1) => format!("1 requeue, then {given_up}"),
        Some(limit) => format!("{} requeues, then {given_up}", grouped(limit.into())),
    }
}

fn add_taint_row(rows: &mut Table, taint: &TaintNote) {
    let at = time(taint.at_ms);
    let lost = grouped(taint.lost);
    let more = if taint.more { ", possibly more" } else { "" };
    let text = format!("unclean leader election at {at}: {lost} confirmed messages lost{more}");
    match &taint.cleared {
        None => rows.add_row(["TAINTED", &text]),
        Some(cleared) => {
            let text = format!("{text}; cleared by {} at {}", cleared.by, time(cleared.at_ms));
            rows.add_row(["was tainted", &text]);
        }
    }
}
