//! Queues in RabbitMQ's JSON form. A queue is created as an AMQP client would create it, so an
//! application's later declare with the same arguments succeeds.

use bellwether_amqp::{arguments_json, queue_options};
use bellwether_client::admin::AmqpDeclaration;
use bellwether_client::{Client, DeclareError, QueueName, QueueOptions, QueueUpdate, VirtualHost};
use bellwether_options::{Kind, RETRIES, Settings, Spec, earlier, integer, retries_json};
use bellwether_protocol::groups::GROUP_BY_ARGUMENT;
use serde_json::{Map, Value, json};

use crate::json::{self, Difference, Fields, Invalid, first_difference, table};
use crate::steps::Operation;
use crate::updates::EarlierValues;

const TYPE: &str = "x-queue-type";

/// The field of an export with the arguments that RabbitMQ would refuse for the queue's type.
pub(crate) const OWN_ARGUMENTS: &str = "bellwether_arguments";

/// The field of an export with an updated queue's [`EarlierValues`].
const EARLIER_VALUES: &str = "bellwether_earlier_values";

/// The field of an export with the retry delays that an update has set. No argument states them.
const UPDATED_RETRIES: &str = "bellwether_retries";

/// A queue's declaration.
#[derive(Clone, Debug, PartialEq)]
pub struct Queue {
    pub name: QueueName,
    pub durable: bool,
    /// As declared over AMQP, or the equivalent of a native queue's options.
    pub arguments: Map<String, Value>,
    /// The declared options, without the effect of a policy.
    pub options: QueueOptions,
    /// Empty unless the queue was updated. [`Queue::existing`] leaves them to the caller.
    pub earlier_values: EarlierValues,
    /// From a file: the value of `retries` for the update that follows the queue's creation.
    updated_retries: Option<Value>,
}

impl Queue {
    /// Reads `durable`, `auto_delete`, `type` and `arguments`.
    ///
    /// # Errors
    /// [`Invalid`] for whatever `queue.declare` would refuse, except a reserved name.
    pub fn parse(name: &str, host: &VirtualHost, body: &Value) -> Result<Queue, Invalid> {
        let fields = Fields::of(body)?;
        let mut arguments = fields.object("arguments")?;
        arguments.extend(fields.object(OWN_ARGUMENTS)?);
        normalize(&mut arguments);
        if let Some(kind) = fields.nonempty("type")?.filter(|kind| *kind != "classic") {
            arguments.entry(TYPE).or_insert_with(|| kind.into());
        }
        let arguments = table(&arguments);
        let auto_delete = fields.flag("auto_delete")?.unwrap_or(false);
        Ok(Queue {
            name: QueueName::new(name)?,
            durable: fields.flag("durable")?.unwrap_or(true),
            options: queue_options(name, host, auto_delete, &arguments)?,
            arguments: arguments_json(&arguments)?,
            earlier_values: earlier::parse(&json!(fields.object(EARLIER_VALUES)?).to_string())
                .map_err(Invalid)?,
            updated_retries: body.get(UPDATED_RETRIES).cloned(),
        })
    }

    /// A queue of the cluster, with its AMQP declaration if it has one.
    #[must_use]
    pub fn existing(
        name: QueueName,
        options: QueueOptions,
        declaration: Option<&AmqpDeclaration>,
    ) -> Queue {
        let declared = declaration.and_then(|found| serde_json::from_str(&found.arguments).ok());
        let arguments = match declared {
            Some(declared) => with_unstated_options(&name, declared, &options),
            None => equivalent_arguments(&options),
        };
        Queue {
            name,
            durable: declaration.is_none_or(|found| found.durable),
            arguments,
            options,
            earlier_values: EarlierValues::new(),
            updated_retries: None,
        }
    }

    /// `classic`, `quorum` or `stream`, as declared. The first two are the same replicated queue.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.arguments.get(TYPE).and_then(Value::as_str).unwrap_or("classic")
    }

    /// What would make an AMQP declare of this queue fail if `current` exists.
    #[must_use]
    pub fn difference(&self, current: &Queue) -> Option<Difference> {
        let mut rewound = current.clone();
        earlier::rewind(&current.earlier_values, &mut rewound.options, &self.options);
        first_difference(&self.compared(), &rewound.compared())
    }

    /// Adds what the arguments do not say about an updated queue to its `row` in an export.
    pub(crate) fn export_update(&self, row: &mut Value) {
        if !self.earlier_values.is_empty() {
            row[EARLIER_VALUES] = self.earlier_values.clone().into();
        }
        let is_updated = self.earlier_values.contains_key(RETRIES);
        if let Some(delays) = self.options.limits.retries.filter(|_| is_updated) {
            row[UPDATED_RETRIES] = retries_json(delays);
        }
    }

    fn compared(&self) -> Map<String, Value> {
        let mut values = equivalent_arguments(&self.options);
        let exact: &[&str] =
            if self.kind() == "stream" { &[TYPE, "x-max-age"] } else { &[GROUP_BY_ARGUMENT] };
        let found = exact.iter().filter_map(|name| self.arguments.get_key_value(*name));
        values.extend(found.map(|(name, value)| (name.clone(), value.clone())));
        values.insert("durable".to_owned(), self.durable.into());
        values.insert("auto_delete".to_owned(), self.options.lifetime.auto_delete.into());
        values
    }

    /// Creates the queue.
    ///
    /// # Errors
    /// [`DeclareError::OptionsDiffer`] if it exists with other arguments, even equivalent ones.
    /// [`Queue::difference`] then tells whether that matters.
    pub async fn declare(&self, client: &Client) -> Result<(), DeclareError> {
        client.declare_amqp_queue(&self.name, self.options.clone(), self.declaration()).await
    }

    /// [`Queue::declare`] as the operation of a step.
    pub(crate) fn operation(&self) -> Operation {
        let amqp = Some(self.declaration());
        let retries = self.updated_retries.iter().map(|value| (RETRIES.to_owned(), value.clone()));
        let values = Map::from_iter(retries);
        let is_updated = !values.is_empty() || !self.earlier_values.is_empty();
        let earlier_values = Some(self.earlier_values.clone());
        let update = is_updated.then(|| Box::new(QueueUpdate::of_json(values, earlier_values)));
        Operation::Queue { name: self.name.clone(), options: self.options.clone(), amqp, update }
    }

    fn declaration(&self) -> AmqpDeclaration {
        AmqpDeclaration { durable: self.durable, arguments: json!(self.arguments).to_string() }
    }
}

fn normalize(arguments: &mut Map<String, Value>) {
    // Some 3.13 and 4.0 releases export "undefined" for a queue that was declared without a type.
    if arguments.get(TYPE).is_some_and(|kind| kind == "undefined" || kind == "" || kind.is_null()) {
        arguments.remove(TYPE);
    }
    // Hand-written files often give numbers and flags as strings.
    for (name, value) in arguments {
        let typed = match Spec::of_argument(name).map(|spec| spec.kind) {
            Some(Kind::Flag) => json::boolean(value).map(Value::from),
            Some(Kind::Count(..) | Kind::Limit) => integer(value).map(Value::from),
            _ => None,
        };
        if let Some(typed) = typed {
            *value = typed;
        }
    }
}

/// The native client's arguments state only what its options cannot, such as deduplication.
fn with_unstated_options(
    name: &QueueName,
    mut declared: Map<String, Value>,
    options: &QueueOptions,
) -> Map<String, Value> {
    let mut unstated = equivalent_arguments(options);
    unstated.retain(|argument, _| !declared.contains_key(argument));
    if unstated.is_empty() {
        return declared;
    }
    // Arguments that only an earlier release accepted are shown as they are.
    if let Ok(stated) =
        queue_options(name.as_str(), &VirtualHost::default(), false, &table(&declared))
    {
        let implied = equivalent_arguments(&stated);
        unstated.retain(|argument, value| implied.get(argument) != Some(value));
        declared.extend(unstated);
    }
    declared
}

/// The arguments from which `queue.declare` derives these options. Options that RabbitMQ lacks,
/// such as retry delays, are left out.
fn equivalent_arguments(options: &QueueOptions) -> Map<String, Value> {
    Settings::of_options(options).without_implied_delivery_limit().to_arguments()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(arguments: &Value) -> Queue {
        Queue::parse("q", &VirtualHost::default(), &json!({ "arguments": arguments })).unwrap()
    }

    #[test]
    fn a_native_queue_is_shown_with_the_arguments_that_declare_it() {
        for arguments in [
            json!({}),
            json!({"x-dead-letter-exchange": "dead"}),
            json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "k", "x-delivery-limit": -1}),
            json!({"x-message-ttl": 1, "x-expires": 2, "x-max-length": 3, "x-max-length-bytes": 4}),
            json!({"x-overflow": "reject-publish", "x-max-priority": 5, "x-delivery-limit": 20}),
            json!({"x-single-active-consumer": true}),
        ] {
            let declared = parse(&arguments);
            assert_eq!(
                Queue::existing(declared.name.clone(), declared.options.clone(), None),
                declared
            );
        }
    }

    #[test]
    fn grouped_queue_differs_from_one_with_other_or_no_groups() {
        let by_key = parse(&json!({"x-group-by": "routing-key"}));
        assert_eq!(by_key.difference(&by_key), None);
        for other in [json!({}), json!({"x-group-by": "header:tenant"})] {
            assert_eq!(by_key.difference(&parse(&other)).unwrap().argument, "x-group-by");
        }
    }

    #[test]
    fn only_what_an_amqp_redeclare_compares_is_a_difference() {
        let plain = parse(&json!({}));
        assert_eq!(
            parse(&json!({"x-queue-type": "quorum", "x-queue-mode": "lazy"})).difference(&plain),
            None
        );
        let difference = parse(&json!({"x-max-length": 3})).difference(&plain).unwrap();
        assert_eq!(
            difference.inequivalent("queue 'q'"),
            "inequivalent arg 'x-max-length' for queue 'q': received '3' but current is none"
        );
    }
}
