//! Publishes this broker's events to the event exchange, and watches its alarms.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bellwether_admission::{AddressPermit, MessagePermit};
use bellwether_amqp::message::import_decoded;
use bellwether_amqp::{BasicProperties, table_of};
use bellwether_cluster::metadata::EVENT_ADDRESS;
use bellwether_cluster::metadata::events::{Event, node_name};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::headers::Headers;
use bellwether_protocol::names::RoutingKey;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use serde_json::json;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use super::{Message, Route, Service};

/// The headers of events that their queues have not confirmed. Further events are dropped.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
const ALARM_INTERVAL: Duration = Duration::from_millis(500);
/// How long a stopping broker waits for its last events.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const PERSISTENT: u8 = 2;

/// An event's size, and the answer of its queues.
type Answer = (usize, Result<(), ErrorBody>);

struct EventPublisher {
    service: Arc<Service>,
    in_flight: FuturesUnordered<BoxFuture<'static, Answer>>,
    in_flight_bytes: usize,
    /// Whether the memory alarm and the disk alarm were last reported as set.
    alarms: [bool; 2],
}

/// Runs until `stop`, and then publishes what is left.
pub(super) async fn run(service: Arc<Service>, stop: CancellationToken) {
    let events = Arc::clone(service.catalog.events());
    let in_flight = FuturesUnordered::new();
    let mut publisher =
        EventPublisher { service, in_flight, in_flight_bytes: 0, alarms: [false; 2] };
    let mut ticks = interval(ALARM_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = events.arrival() => publisher.publish_waiting().await,
            Some(answer) = publisher.in_flight.next() => publisher.handle_answer(answer),
            _ = ticks.tick(), if events.is_wanted() => publisher.report_alarms(),
            () = stop.cancelled() => break,
        }
    }
    publisher.publish_waiting().await;
    if timeout(FLUSH_TIMEOUT, publisher.in_flight.count()).await.is_err() {
        tracing::warn!("stopping before all events were confirmed");
    }
}

impl EventPublisher {
    async fn publish_waiting(&mut self) {
        let waiting = self.service.catalog.events().take();
        self.service.metrics.events_dropped.add(waiting.dropped);
        for event in waiting.events {
            while let Some(Some(answer)) = self.in_flight.next().now_or_never() {
                self.handle_answer(answer);
            }
            if let Err(reason) = self.publish(event) {
                self.count_dropped(&reason);
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    fn publish(&mut self, mut event: Event) -> Result<(), String> {
        let at = event.at.duration_since(UNIX_EPOCH).unwrap_or_default();
        event.headers["timestamp_in_ms"] = json!(at.as_millis() as u64);
        let properties = BasicProperties {
            headers: event.headers.as_object().map(table_of),
            delivery_mode: Some(PERSISTENT),
            timestamp: Some(at.as_secs()),
            ..BasicProperties::default()
        };
        let imported = import_decoded(properties).map_err(|error| error.text)?;
        let headers = imported.headers.unwrap_or_default();
        let decoded = Headers::decode(&headers).map_err(|error| error.to_string())?;
        let key = RoutingKey::new(event.routing_key).expect("the keys of events are valid");
        let queues =
            self.service.catalog.route_event(&key, &decoded).map_err(|error| error.message)?;
        if queues.is_empty() {
            return Ok(());
        }
        let bytes = headers.len();
        if self.in_flight_bytes + bytes > IN_FLIGHT_BYTES_MAX {
            return Err("too many events wait for their queues".to_owned());
        }
        let (host, exchange) = &*EVENT_ADDRESS;
        let route = Arc::new(Route::new(AddressPermit::OF_BROKER, exchange.clone(), key, queues));
        let message = Message {
            headers: Some(&headers),
            properties: imported.properties,
            body: &[],
            permit: MessagePermit::OF_BROKER,
        };
        let published = self.service.publish(host, &route, &message);
        self.in_flight_bytes += bytes;
        self.in_flight.push(published.map(move |result| (bytes, result)).boxed());
        Ok(())
    }

    fn handle_answer(&mut self, (bytes, result): Answer) {
        self.in_flight_bytes -= bytes;
        if let Err(error) = result {
            self.count_dropped(&error.message);
        }
    }

    fn count_dropped(&self, reason: &str) {
        self.service.metrics.events_dropped.increment();
        tracing::debug!(reason, "an event was dropped");
    }

    fn report_alarms(&mut self) {
        let Service { metrics, catalog, .. } = &*self.service;
        let now = [("memory", metrics.has_memory_alarm()), ("disk", metrics.disk_full.get() > 0)];
        for ((source, is_set), was_set) in now.into_iter().zip(&mut self.alarms) {
            if std::mem::replace(was_set, is_set) != is_set {
                let key = if is_set { "alarm.set" } else { "alarm.cleared" };
                let headers = json!({"node": node_name(catalog.me()), "source": source});
                catalog.events().report(|| Event::new(key, headers));
            }
        }
    }
}
