//! Reserved names and built-in exchanges. Every virtual host has the built-in exchanges, which are
//! stored at their first use. Nobody may delete or retype one: other users' bindings, topic
//! permissions and MQTT sessions depend on them. Only native clients may create other `amq.` names.

use bellwether_amqp::STANDARD_EXCHANGES;
use bellwether_cluster::metadata::{Catalog, declared_type};
use bellwether_coordinator::records::AmqpDeclaration;
use bellwether_protocol::client::{self, ExchangeOptions};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};

use crate::{Admission, Refusal, Rule, WayIn};

const RESERVED_PREFIX: &str = "amq.";

/// The most retyped exchanges that the status names.
const RETYPED_NAMED_MAX: usize = 20;

#[must_use]
pub fn is_reserved(name: &str) -> bool {
    name.starts_with(RESERVED_PREFIX)
}

/// The options of a built-in exchange.
#[must_use]
pub fn built_in_exchange(name: &ExchangeName) -> Option<ExchangeOptions> {
    bellwether_amqp::built_in_exchange(name.as_str())
}

/// The first built-in exchanges that an older release has stored with another type.
#[must_use]
pub fn retyped_built_ins(catalog: &Catalog) -> Vec<(VirtualHost, ExchangeName)> {
    let names = STANDARD_EXCHANGES.map(|(name, ..)| ExchangeName::new(name).expect("a valid name"));
    let hosts = catalog.virtual_host_names();
    let all = hosts.iter().flat_map(|host| names.iter().map(move |name| (host, name)));
    let retyped = all.filter(|(host, name)| is_stored_retyped(catalog, host, name));
    retyped.take(RETYPED_NAMED_MAX).map(|(host, name)| (host.clone(), name.clone())).collect()
}

impl Admission {
    pub(crate) fn check_queue_name(&self, name: &QueueName) -> Result<(), Refusal> {
        if self.may_use_name(name.as_str())
            || self.catalog().queue_named(self.host(), name).is_some()
        {
            return Ok(());
        }
        Err(reserved("queue", name.as_str()))
    }

    pub(crate) fn check_exchange_name(
        &self,
        name: &ExchangeName,
        options: &ExchangeOptions,
        amqp: Option<&client::AmqpDeclaration>,
    ) -> Result<(), Refusal> {
        // The declaration of an exchange that exists only compares the options.
        if self.catalog().find_exchange(self.host(), name).is_some() {
            return Ok(());
        }
        let Some(built_in) = built_in_exchange(name) else {
            // Streams and the topic log skip the messages that name the placeholders' exchange.
            let is_allowed =
                self.may_use_name(name.as_str()) && name.as_str() != client::PLACEHOLDER_EXCHANGE;
            return if is_allowed { Ok(()) } else { Err(reserved("exchange", name.as_str())) };
        };
        // The declaration itself reports malformed arguments.
        let arguments = amqp.and_then(|amqp| serde_json::from_str(&amqp.arguments).ok());
        let amqp = arguments.map(|arguments| AmqpDeclaration { arguments, ..Default::default() });
        if !is_retyped(&built_in, options, amqp.as_ref()) {
            return Ok(());
        }
        let text = format!(
            "exchange {name} is built in: it has the type {}, and cannot be made internal or \
             auto-delete; choose another name",
            built_in.kind.name()
        );
        Err(Rule::ReservedName.refusal(ErrorCode::OptionsDiffer, text))
    }

    /// Deleting a built-in exchange that is stored with another type restores the original.
    pub(crate) fn check_exchange_deletion(&self, name: &ExchangeName) -> Result<(), Refusal> {
        let is_intact_built_in = built_in_exchange(name).is_some()
            && !is_stored_retyped(self.catalog(), self.host(), name);
        if self.may_use_name(name.as_str()) && !is_intact_built_in {
            return Ok(());
        }
        let host = self.host();
        let text = format!("deletion of system exchange '{name}' in vhost '{host}' not allowed");
        Err(Rule::ReservedName.refusal(ErrorCode::AccessRefused, text))
    }

    fn may_use_name(&self, name: &str) -> bool {
        match self.connection.way_in {
            WayIn::Native => true,
            WayIn::Http | WayIn::ClientPort | WayIn::Link | WayIn::ImportedLink => {
                !is_reserved(name)
            }
        }
    }
}

/// Whether an exchange with these `options` would behave unlike the built-in one.
#[must_use]
pub fn is_retyped(
    built_in: &ExchangeOptions,
    options: &ExchangeOptions,
    amqp: Option<&AmqpDeclaration>,
) -> bool {
    declared_type(options, amqp) != built_in.kind.name()
        || options.auto_delete
        || (options.internal && !built_in.internal)
}

fn is_stored_retyped(catalog: &Catalog, host: &VirtualHost, name: &ExchangeName) -> bool {
    let both = built_in_exchange(name).zip(catalog.find_exchange(host, name));
    both.is_some_and(|(built_in, (options, amqp))| is_retyped(&built_in, &options, amqp.as_ref()))
}

fn reserved(kind: &str, name: &str) -> Refusal {
    let text = format!("{kind} name '{name}' contains reserved prefix '{RESERVED_PREFIX}*'");
    Rule::ReservedName.refusal(ErrorCode::AccessRefused, text)
}
