//! Updating a queue's options: what would change and what that would destroy, before it is done.

use std::collections::BTreeSet;

use bellwether_client::admin::AmqpDeclaration;
use bellwether_client::stats::QueueStats;
use bellwether_client::{Client, QueueUpdate};
use bellwether_definitions::Invalid;
use bellwether_definitions::policy_effect::{DeclaredQueue, Loss};
use bellwether_options::{RETRIES, RETRY_KEYS, Update, key, updatable_values};
use serde_json::{Map, Value, json};

/// Options by key, in the form of an update.
pub type Values = Map<String, Value>;

/// An update and its effect.
pub struct UpdatePreview {
    values: Values,
    pub changes: Vec<Change>,
    /// The changed options that a policy also sets, in sentences without a full stop.
    remarks: Vec<String>,
    pub loss: Loss,
}

/// An option's declared value before and after. `null` means that it is not set.
pub struct Change {
    pub option: String,
    pub from: Value,
    pub to: Value,
}

/// The options of a queue that an update can change, as declared or last updated.
#[must_use]
pub fn current_values(queue: &QueueStats) -> Values {
    updatable_values(&queue.declared, arguments(queue).as_ref())
}

impl UpdatePreview {
    /// Changes nothing. The broker may still refuse the values.
    ///
    /// # Errors
    /// [`Invalid`] for an unknown option or an invalid value.
    pub async fn new(
        client: &Client,
        queue: &QueueStats,
        mut values: Values,
    ) -> Result<UpdatePreview, Invalid> {
        let current = current_values(queue);
        complete_dead_letters(&mut values, &current);
        let update = Update::read(&values).map_err(Invalid)?;
        let (mut options, mut arguments) = (queue.declared.clone(), arguments(queue));
        update.apply(&mut options, arguments.as_mut()).map_err(Invalid)?;
        let updated = updatable_values(&options, arguments.as_ref());
        let mut named = BTreeSet::from_iter(values.keys().map(String::as_str));
        let has_other_delays = |all: &&Values| {
            !all.contains_key(RETRIES) && RETRY_KEYS.iter().any(|key| all.contains_key(*key))
        };
        if named.contains(RETRIES) && [&current, &updated].iter().any(has_other_delays) {
            named.remove(RETRIES);
            named.extend(RETRY_KEYS);
        }
        let changes = named.into_iter().map(|option| Change {
            option: option.to_owned(),
            from: value(&current, option),
            to: value(&updated, option),
        });
        let changes = Vec::from_iter(changes.filter(|change| change.from != change.to));

        let amqp = queue.amqp.as_ref().map(|amqp| AmqpDeclaration {
            durable: amqp.durable,
            arguments: json!(arguments).to_string(),
        });
        let before = DeclaredQueue::from(queue);
        let after = DeclaredQueue { options: &options, amqp: amqp.as_ref(), ..before };
        let loss = Box::pin(Loss::of_update(client, &update, before, after)).await;
        Ok(UpdatePreview { values, remarks: remarks(queue, &changes), changes, loss })
    }

    /// The argument of [`Client::update_queue`].
    pub fn update(&self) -> QueueUpdate {
        QueueUpdate::of_json(self.values.clone(), None)
    }

    pub fn warnings(&self) -> impl Iterator<Item = &String> {
        self.remarks.iter().chain(&self.loss.warnings)
    }

    /// The form of the command's `--json` and of the HTTP API.
    #[must_use]
    pub fn to_json(&self, dry_run: bool) -> Value {
        let change = |it: &Change| json!({ "option": it.option, "from": it.from, "to": it.to });
        let mut answer = self.loss.to_json();
        answer["changes"] = self.changes.iter().map(change).collect();
        answer["warnings"] = json!(Vec::from_iter(self.warnings()));
        answer["dry_run"] = dry_run.into();
        answer
    }
}

fn arguments(queue: &QueueStats) -> Option<Map<String, Value>> {
    let amqp = queue.amqp.as_ref()?;
    Some(serde_json::from_str(&amqp.arguments).unwrap_or_default())
}

/// The broker changes the exchange and its routing key together. The one that is not given keeps
/// its value, except that the key ends with the exchange.
fn complete_dead_letters(values: &mut Values, current: &Values) {
    let (exchange, routing_key) = (key::DEAD_LETTER_EXCHANGE, key::DEAD_LETTER_KEY);
    let (missing, kept) = match (values.get(exchange), values.get(routing_key)) {
        (Some(Value::Null), None) => (routing_key, Value::Null),
        (Some(_), None) => (routing_key, value(current, routing_key)),
        (None, Some(_)) => (exchange, value(current, exchange)),
        (Some(_), Some(_)) | (None, None) => return,
    };
    values.insert(missing.to_owned(), kept);
}

fn remarks(queue: &QueueStats, changes: &[Change]) -> Vec<String> {
    let effective = queue.effective.as_deref().and_then(|text| text.parse::<Value>().ok());
    let effective = effective.unwrap_or_default();
    let remark = |Change { option, from, .. }: &Change| {
        let in_effect = effective.get(option).filter(|in_effect| *in_effect != from)?;
        Some(format!("a policy sets {option} to {in_effect}, and may take precedence"))
    };
    let has_policy = queue.summary.policy.is_some() || queue.operator_policy.is_some();
    changes.iter().filter(|_| has_policy).filter_map(remark).collect()
}

fn value(values: &Values, option: &str) -> Value {
    values.get(option).cloned().unwrap_or_default()
}
