//! Broker events for the event exchange, with RabbitMQ's routing keys and headers. Each broker
//! reports what it has done itself, so no event is sent twice.
//!
//! *Invariants:* reporting never waits. While nothing is bound, it costs one atomic load.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::UserName;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tokio::sync::Notify;

/// The events that wait to be published. Further ones are dropped.
const WAITING_MAX: usize = 16_384;

/// The header that names who caused an event.
pub const ACTOR_HEADER: &str = "user_who_performed_action";

/// RabbitMQ's name for the broker itself.
const INTERNAL_USER: &str = "rmq-internal";

tokio::task_local! {
    /// The user whose request this task is executing. `None` in a cluster without users.
    pub static ACTOR: Option<UserName>;
}

pub struct Event {
    pub routing_key: &'static str,
    /// A JSON object.
    pub headers: Value,
    pub at: SystemTime,
}

#[derive(Default)]
pub struct Events {
    is_wanted: AtomicBool,
    waiting: Mutex<Waiting>,
    arrived: Notify,
}

#[derive(Default)]
pub struct Waiting {
    pub events: VecDeque<Event>,
    /// The events that found no room.
    pub dropped: u64,
}

impl Event {
    #[must_use]
    pub fn new(routing_key: &'static str, headers: Value) -> Event {
        Event { routing_key, headers, at: SystemTime::now() }
    }

    /// A change by the [`ACTOR`].
    #[must_use]
    pub fn change(routing_key: &'static str, mut headers: Value) -> Event {
        let actor = ACTOR.try_with(|user| user.as_ref().map_or("guest", UserName::as_str).into());
        headers[ACTOR_HEADER] = actor.unwrap_or_else(|_| INTERNAL_USER.into());
        Event::new(routing_key, headers)
    }
}

impl Events {
    /// Whether the event exchange has a binding.
    pub fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed)
    }

    pub fn report(&self, describe: impl FnOnce() -> Event) {
        if self.is_wanted() {
            self.report_all(vec![describe()]);
        }
    }

    pub fn report_all(&self, events: Vec<Event>) {
        for event in events {
            let mut waiting = self.waiting();
            if waiting.events.len() < WAITING_MAX {
                waiting.events.push_back(event);
            } else {
                waiting.dropped += 1;
            }
            self.arrived.notify_one();
        }
    }

    /// Resolves once [`Events::take`] may have something. Cancel-safe.
    pub async fn arrival(&self) {
        self.arrived.notified().await;
    }

    pub fn take(&self) -> Waiting {
        std::mem::take(&mut self.waiting())
    }

    pub(crate) fn set_wanted(&self, is_wanted: bool) {
        if self.is_wanted.swap(is_wanted, Ordering::Relaxed) != is_wanted {
            self.arrived.notify_one();
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock()
    }
}

/// A broker's name, as in the HTTP API.
#[must_use]
pub fn node_name(broker: BrokerId) -> String {
    format!("bellwether@{broker}")
}

/// A table as RabbitMQ's events show it: a list of Erlang terms, which listeners parse.
#[must_use]
pub fn erlang_table(table: &Value) -> Vec<String> {
    let entries = table.as_object().into_iter().flatten();
    entries.map(|(name, value)| format!("{{<<{name:?}>>,{}}}", erlang_field(value))).collect()
}

fn erlang_field(value: &Value) -> String {
    match value {
        Value::Null => "void,undefined".to_owned(),
        Value::Bool(flag) => format!("bool,{flag}"),
        Value::Number(number) if number.is_f64() => format!("double,{number}"),
        Value::Number(number) => format!("long,{number}"),
        Value::String(text) => format!("longstr,<<{text:?}>>"),
        Value::Array(items) => {
            let items = items.iter().map(|item| format!("{{{}}}", erlang_field(item)));
            format!("array,[{}]", Vec::from_iter(items).join(","))
        }
        Value::Object(_) => format!("table,[{}]", erlang_table(value).join(",")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_described_only_if_wanted_and_counted_if_dropped() {
        let events = Events::default();
        events.report(|| unreachable!("nothing is bound"));
        events.set_wanted(true);
        for _ in 0..WAITING_MAX + 3 {
            events.report(|| Event::new("alarm.set", Value::Null));
        }
        let waiting = events.take();
        assert_eq!((waiting.events.len(), waiting.dropped), (WAITING_MAX, 3));
    }
}
