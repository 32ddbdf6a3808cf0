//! The `$SYS/broker/` topics of Mosquitto. They describe the broker that the client is connected
//! to, so each connection writes its own, at QoS 0, and nothing is stored.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_mqtt::{Encoder, OutgoingPublish, topic};
use bellwether_telemetry::metrics::Metrics;
use bellwether_topics::{RetainHandling, Subscription, Totals};

use bellwether_frontends_common::Connection;
use bellwether_frontends_topics::TopicLog;

/// How often subscribers get the values that have changed.
const INTERVAL: Duration = Duration::from_secs(10);

/// One connection's subscriptions to these topics.
pub(super) struct SysTopics {
    broker_started_at: Instant,
    /// By filter. The topic log limits their number.
    subscribers: BTreeMap<String, Subscriber>,
    /// The values at the last update.
    values: Vec<(&'static str, String)>,
    due_at: Option<Instant>,
}

struct Subscriber {
    id: Option<u32>,
    retain_as_published: bool,
    /// It gets every value once, like retained messages.
    wants_all: bool,
}

impl SysTopics {
    pub fn new(broker_started_at: Instant) -> SysTopics {
        SysTopics {
            broker_started_at,
            subscribers: BTreeMap::new(),
            values: Vec::new(),
            due_at: None,
        }
    }

    /// Notes a permitted subscription, if it is for these topics.
    pub fn subscribe(&mut self, subscription: &Subscription, retained: RetainHandling) {
        let filter = subscription.filter.as_str();
        if !filter.starts_with("$SYS/") {
            return;
        }
        let earlier = self.subscribers.get(filter);
        let wants_all = match retained {
            RetainHandling::Always => true,
            RetainHandling::IfNew => earlier.is_none_or(|earlier| earlier.wants_all),
            RetainHandling::Never => false,
        };
        let Subscription { id, retain_as_published, .. } = *subscription;
        self.subscribers
            .insert(filter.to_owned(), Subscriber { id, retain_as_published, wants_all });
        self.due_at = Some(self.broker_started_at);
    }

    pub fn unsubscribe(&mut self, filter: &str) {
        self.subscribers.remove(filter);
        if self.subscribers.is_empty() {
            *self = SysTopics::new(self.broker_started_at);
        }
    }

    /// When to call [`SysTopics::write`]. An update that is overdue waits for another event.
    pub fn wake_at(&self, now: Instant) -> Option<Instant> {
        self.due_at.filter(|at| *at > now)
    }

    /// Writes the values that are due.
    pub fn write(&mut self, log: &TopicLog, encoder: Encoder, transport: &mut Connection) {
        let now = transport.now;
        if self.due_at.is_none_or(|at| at > now) || transport.is_output_full() {
            return;
        }
        let uptime = now - self.broker_started_at;
        let values = values(uptime, &log.totals(), &transport.client.service.metrics);
        for (at, (name, value)) in values.iter().enumerate() {
            let has_changed = self.values.get(at).is_some_and(|(_, earlier)| earlier != value);
            let topic = &format!("$SYS/broker/{name}");
            let matching = self.subscribers.iter().filter(|(it, _)| topic::matches(it, topic));
            let due: Vec<_> =
                matching.map(|(_, it)| it).filter(|it| has_changed || it.wants_all).collect();
            let ids: Vec<_> = due.iter().filter_map(|it| it.id).collect();
            let publish = OutgoingPublish {
                topic,
                retain: due.iter().any(|it| it.wants_all || it.retain_as_published),
                subscription_ids: &ids,
                payload: value.as_bytes(),
                ..OutgoingPublish::default()
            };
            if !due.is_empty() && !encoder.publish(&mut transport.output, &publish) {
                transport.client.service.metrics.topic_dropped_too_large.increment();
            }
        }
        for subscriber in self.subscribers.values_mut() {
            subscriber.wants_all = false;
        }
        self.values = values;
        self.due_at = Some(now + INTERVAL);
    }
}

fn values(uptime: Duration, totals: &Totals, metrics: &Metrics) -> Vec<(&'static str, String)> {
    let offline = totals.sessions.saturating_sub(totals.connected);
    let counts = [
        ("clients/total", totals.sessions),
        ("clients/connected", totals.connected),
        ("clients/active", totals.connected),
        ("clients/disconnected", offline),
        ("clients/inactive", offline),
        ("subscriptions/count", totals.subscriptions),
        ("retained messages/count", totals.retained),
        ("messages/stored", totals.retained + totals.pending),
        ("store/messages/count", totals.retained + totals.pending),
        ("publish/messages/dropped", totals.dropped),
        ("messages/received", metrics.published_messages.get()),
        ("publish/messages/received", metrics.published_messages.get()),
        ("bytes/received", metrics.published_bytes.get()),
        ("publish/bytes/received", metrics.published_bytes.get()),
        ("messages/sent", metrics.topic_delivered.get()),
        ("publish/messages/sent", metrics.topic_delivered.get()),
        ("heap/current", metrics.memory.total()),
    ];
    let mut values = vec![
        ("version", format!("bellwether version {}", env!("CARGO_PKG_VERSION"))),
        ("uptime", format!("{} seconds", uptime.as_secs())),
    ];
    values.extend(counts.map(|(name, count)| (name, count.to_string())));
    values
}
