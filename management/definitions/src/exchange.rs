//! Exchanges in RabbitMQ's JSON form.

use bellwether_amqp::{
    STANDARD_EXCHANGES, downstream_of, exchange_arguments, exchange_options, hash_exchange,
    is_deduplicating, is_delayed,
};
use bellwether_client::admin::AmqpDeclaration;
use bellwether_client::{
    Client, DeclareError, ExchangeName, ExchangeOptions, QueueName, VirtualHost,
};
use bellwether_protocol::deduplication::DEDUPLICATING_TYPE;
use bellwether_protocol::delayed_exchange::{DELAYED_TYPE, DELAYED_TYPE_ARGUMENT, delay_queue_of};
use bellwether_protocol::federation::UPSTREAM_TYPE;
use bellwether_protocol::hash_exchange::{HashExchange, TYPE_ARGUMENT};
use serde_json::{Map, Value, json};

use crate::json::{Difference, Fields, Invalid, first_difference, present, table};
use crate::steps::Operation;

/// An exchange's declaration.
#[derive(Clone, Debug, PartialEq)]
pub struct Exchange {
    pub name: ExchangeName,
    pub durable: bool,
    /// As stored for an AMQP declaration, or the equivalent of a native exchange's options.
    pub arguments: Map<String, Value>,
    /// The declared options, without the effect of a policy.
    pub options: ExchangeOptions,
}

impl Exchange {
    /// Reads `type`, `durable`, `auto_delete`, `internal` and `arguments`.
    ///
    /// # Errors
    /// [`Invalid`] for whatever `exchange.declare` would refuse, except a reserved name.
    pub fn parse(name: &str, body: &Value) -> Result<Exchange, Invalid> {
        let fields = Fields::of(body)?;
        let arguments = table(&fields.object("arguments")?);
        let kind = fields.nonempty("type")?.unwrap_or("direct");
        let options = exchange_options(
            kind,
            fields.flag("internal")?.unwrap_or(false),
            fields.flag("auto_delete")?.unwrap_or(false),
            &arguments,
        )?;
        Ok(Exchange {
            name: ExchangeName::new(name)?,
            durable: fields.flag("durable")?.unwrap_or(true),
            arguments: exchange_arguments(kind, &arguments)?,
            options,
        })
    }

    /// An exchange of the cluster, with its AMQP declaration if it has one.
    #[must_use]
    pub fn existing(
        name: ExchangeName,
        options: ExchangeOptions,
        declaration: Option<&AmqpDeclaration>,
    ) -> Exchange {
        let declared = declaration.and_then(|found| serde_json::from_str(&found.arguments).ok());
        let arguments = declared.unwrap_or_else(|| equivalent_arguments(&options));
        let durable = declaration.is_none_or(|found| found.durable);
        Exchange { name, durable, arguments, options }
    }

    /// The `amq.*` exchanges that every virtual host has. Each is stored only from its first use.
    pub fn all_standard() -> impl Iterator<Item = Exchange> {
        STANDARD_EXCHANGES.into_iter().map(|(name, kind, internal)| {
            let name = ExchangeName::new(name).expect("the standard names are valid");
            Exchange::existing(name, ExchangeOptions { internal, ..kind.into() }, None)
        })
    }

    /// The standard exchange of this name, or the event exchange.
    #[must_use]
    pub fn standard(name: &str) -> Option<Exchange> {
        let options = bellwether_amqp::built_in_exchange(name)?;
        Some(Exchange::existing(ExchangeName::new(name).ok()?, options, None))
    }

    /// How it routes, if it is a hash exchange. An invalid type has no effect, as in the broker.
    #[must_use]
    pub fn hash(&self) -> Option<HashExchange> {
        hash_exchange(self.options.kind, &self.arguments).ok()?
    }

    /// The type's name in AMQP.
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        if downstream_of(&self.arguments).is_some() {
            return UPSTREAM_TYPE;
        }
        if is_deduplicating(&self.arguments) {
            return DEDUPLICATING_TYPE;
        }
        if is_delayed(&self.arguments) { DELAYED_TYPE } else { self.routing_type() }
    }

    /// The type that it routes by, if it is a delayed exchange.
    #[must_use]
    pub fn delayed_type(&self) -> Option<&'static str> {
        is_delayed(&self.arguments).then(|| self.routing_type())
    }

    /// The queue in which its messages wait, if it is a delayed exchange.
    #[must_use]
    pub fn delay_queue(&self) -> Option<QueueName> {
        self.delayed_type().and_then(|_| delay_queue_of(&self.name))
    }

    /// The queue that holds its keys, if it is a deduplicating exchange.
    #[must_use]
    pub fn cache_queue(&self) -> Option<QueueName> {
        delay_queue_of(&self.name).filter(|_| is_deduplicating(&self.arguments))
    }

    fn routing_type(&self) -> &'static str {
        self.hash().map_or(self.options.kind.name(), |hash| hash.name())
    }

    /// What would make an AMQP declare of this exchange fail if `current` exists, or make the two
    /// hash different parts of a message.
    #[must_use]
    pub fn difference(&self, current: &Exchange) -> Option<Difference> {
        first_difference(&self.compared(), &current.compared())
    }

    fn compared(&self) -> Map<String, Value> {
        let is_consistent = matches!(self.hash(), Some(HashExchange::Consistent(_)));
        let hashed = |key| self.arguments.get(key).filter(|_| is_consistent).cloned().into();
        let mut values = equivalent_arguments(&self.options);
        values.extend(present([
            ("type", self.type_name().into()),
            (DELAYED_TYPE_ARGUMENT, self.delayed_type().into()),
            ("hash-header", hashed("hash-header")),
            ("hash-property", hashed("hash-property")),
            ("durable", self.durable.into()),
            ("auto_delete", self.options.auto_delete.into()),
            ("internal", self.options.internal.into()),
        ]));
        values
    }

    /// Creates the exchange.
    ///
    /// # Errors
    /// [`DeclareError::OptionsDiffer`] if it exists with other arguments, even equivalent ones.
    /// [`Exchange::difference`] then tells whether that matters.
    pub async fn declare(&self, client: &Client) -> Result<(), DeclareError> {
        client.declare_amqp_exchange(&self.name, self.options.clone(), self.declaration()).await
    }

    /// [`Exchange::declare`] as the operation of a step.
    pub(crate) fn operation(&self) -> Operation {
        let amqp = Some(self.declaration());
        Operation::Exchange { name: self.name.clone(), options: self.options.clone(), amqp }
    }

    pub(crate) fn declaration(&self) -> AmqpDeclaration {
        AmqpDeclaration { durable: self.durable, arguments: json!(self.arguments).to_string() }
    }

    /// The exchange as in a definitions file.
    #[must_use]
    pub fn to_json(&self, host: &VirtualHost) -> Value {
        let mut arguments = self.arguments.clone();
        arguments.remove(TYPE_ARGUMENT);
        json!({
            "name": self.name.as_str(),
            "vhost": host.as_str(),
            "type": self.type_name(),
            "durable": self.durable,
            "auto_delete": self.options.auto_delete,
            "internal": self.options.internal,
            "arguments": arguments,
        })
    }
}

fn equivalent_arguments(options: &ExchangeOptions) -> Map<String, Value> {
    present([("alternate-exchange", options.alternate.as_ref().map(ExchangeName::as_str).into())])
}
