//! Queues in RabbitMQ's JSON form. A queue is created as an AMQP client would create it, so an
//! application's later declare with the same arguments succeeds.

use bellwether_amqp::{arguments_json, queue_options};
use bellwether_client::admin::AmqpDeclaration;
use bellwether_client::{Client, DeclareError, QueueName, QueueOptions, QueueUpdate, VirtualHost};
use bellwether_options::{
    ARGUMENT_PREFIX, Compared, Kind, RETRIES, Scope, Settings, Spec, integer, is_further, key,
    parse_earlier_values, settle_further, value_text,
};
use serde_json::{Map, Value, json};

use crate::json::{self, Difference, Fields, Invalid, first_difference, table};
use crate::steps::Operation;
use crate::updates::EarlierValues;

const TYPE: &str = "x-queue-type";

/// The field of an export with the arguments that RabbitMQ would refuse for the queue's type.
pub(crate) const OWN_ARGUMENTS: &str = "bellwether_arguments";

/// The field of an export with an updated queue's [`EarlierValues`].
const EARLIER_VALUES: &str = "bellwether_earlier_values";

/// The field of an export that marks a native queue, whose defaults are not those of a classic one.
const NATIVE: &str = "bellwether_native";

/// The field in which an export of 0.1.9 has the retry delays that an update has set.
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
    is_native: bool,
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
            earlier_values: parse_earlier_values(
                &json!(fields.object(EARLIER_VALUES)?).to_string(),
            )
            .map_err(Invalid)?,
            updated_retries: body.get(UPDATED_RETRIES).cloned(),
            is_native: fields.flag(NATIVE)?.unwrap_or(false),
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
            is_native: declaration.is_none(),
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
        let flags = |queue: &Queue| {
            let auto_delete = queue.options.lifetime.auto_delete;
            json::present([("durable", queue.durable.into()), ("auto_delete", auto_delete.into())])
        };
        let (mut received, mut found) = (flags(self), flags(current));
        let earlier = &current.earlier_values;
        for one in current.compared().differences(&self.compared(), Scope::Amqp, earlier) {
            let name = format!("{ARGUMENT_PREFIX}{}", one.key);
            received.extend(json::present([(name.as_str(), one.asked)]));
            found.extend(json::present([(name.as_str(), one.current)]));
        }
        first_difference(&received, &found)
    }

    /// Adds what the arguments do not say to the queue's `row` in an export.
    pub(crate) fn export_own_fields(&self, row: &mut Value) {
        if !self.earlier_values.is_empty() {
            row[EARLIER_VALUES] = self.earlier_values.clone().into();
        }
        if self.is_native {
            row[NATIVE] = true.into();
            // The arguments omit a chosen limit that equals the default, which a policy may raise.
            if let Some(limit) = self.options.limits.delivery_limit.filter(|limit| *limit > 0) {
                row[OWN_ARGUMENTS]["x-delivery-limit"] = limit.into();
            }
        }
    }

    fn compared(&self) -> Compared {
        Compared::new(self.kind() == "stream", &self.options, Some(&self.arguments))
    }

    /// The options of a native queue. `None` if its arguments have been edited into something that
    /// a native queue cannot have.
    fn native_options(&self) -> Option<QueueOptions> {
        let settings = Settings::of_arguments(&self.arguments);
        let mut options = QueueOptions { limits: settings.limits(), ..self.options.clone() };
        for (key, value) in settings.to_json().iter().filter(|(key, _)| is_further(key)) {
            options = options.with_option(key, value_text(value));
        }
        settle_further(&mut options, None).ok()?;
        (Settings::of_options(&options).to_arguments() == self.arguments).then_some(options)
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
        let (options, amqp) = match self.is_native.then(|| self.native_options()).flatten() {
            Some(native) => (native, None),
            None => (self.options.clone(), Some(self.declaration())),
        };
        let retries = self.updated_retries.iter().map(|value| (RETRIES.to_owned(), value.clone()));
        let values = Map::from_iter(retries);
        let is_updated = !values.is_empty() || !self.earlier_values.is_empty();
        let earlier_values = Some(self.earlier_values.clone());
        let update = is_updated.then(|| Box::new(QueueUpdate::of_json(values, earlier_values)));
        Operation::Queue { name: self.name.clone(), options, amqp, update }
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
    // Beside arguments that lack the exchange, even the default limit counts as a declared one.
    let limit = Settings::of_declaration(options, Some(&declared)).count(key::DELIVERY_LIMIT);
    unstated.extend(limit.map(|limit| ("x-delivery-limit".to_owned(), limit.into())));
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

/// The arguments from which `queue.declare` derives these options.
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
                Queue { is_native: true, ..declared }
            );
        }
    }

    #[test]
    fn an_exported_native_queue_is_imported_with_the_same_options() {
        let mut options = QueueOptions::default().with_option("consumer-timeout", 9);
        options.dead_letters.exchange = Some("dead".parse().unwrap());
        options.limits.retries = Some(bellwether_client::RetryDelays {
            first_ms: 5,
            ..bellwether_options::DEFAULT_RETRIES
        });
        for limit in [None, Some(0), Some(3), Some(20)] {
            options.limits.delivery_limit = limit;
            let queue = Queue::existing("q".parse().unwrap(), options.clone(), None);
            let mut row = json!({ "arguments": queue.arguments });
            queue.export_own_fields(&mut row);
            let imported = Queue::parse("q", &VirtualHost::default(), &row).unwrap();
            assert_eq!(imported.native_options(), Some(options.clone()), "{row}");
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
