//! Built-in exchanges in a backup. A backup may hold one with another type,
//! which brokers now refuse.

use bellwether_admission::{built_in_exchange, is_retyped};
use bellwether_amqp::routing_arguments;
use bellwether_client::{ExchangeKind, ExchangeName};
use bellwether_coordinator::records::AmqpDeclaration;

use super::document::{Definitions, Exchange};
use crate::Failure;

/// Gives the backup's retyped built-in exchanges their original type, unless the cluster (`found`)
/// has them as they were saved. Returns a remark on each change.
pub fn reset_retyped(
    wanted: &mut Definitions,
    found: &Definitions,
) -> Result<Vec<String>, Failure> {
    let mut remarks = Vec::new();
    for (name, saved) in wanted.exchanges.clone() {
        let built_in = ExchangeName::new(&name).ok().as_ref().and_then(built_in_exchange);
        let Some(built_in) = built_in else { continue };
        let saved_type = wanted.amqp.type_of(&name);
        let exists_as_saved =
            found.exchanges.get(&name) == Some(&saved) && found.amqp.type_of(&name) == saved_type;
        let arguments = wanted.amqp.exchanges.get(&name).map(|amqp| amqp.arguments.clone());
        let amqp = arguments.map(|arguments| AmqpDeclaration { arguments, ..Default::default() });
        if exists_as_saved || !is_retyped(&built_in, &saved.options()?, amqp.as_ref()) {
            continue;
        }
        remarks.push(format!(
            "exchange {name} is {} in the backup, but it is built in and stays a {} exchange: check \
             that its bindings still route as intended",
            saved_type.unwrap_or_else(|| saved.to_string()),
            built_in.kind.name()
        ));
        if saved.options()?.kind == ExchangeKind::Headers {
            remarks.extend(remove_unsuitable_bindings(wanted, &name, built_in.kind)?);
        }
        wanted.amqp.exchanges.remove(&name);
        wanted.exchanges.insert(name, Exchange::from(built_in));
    }
    Ok(remarks)
}

/// Removes the bindings from `source` whose conditions an exchange of this `kind` would ignore,
/// with a remark each.
fn remove_unsuitable_bindings(
    wanted: &mut Definitions,
    source: &str,
    kind: ExchangeKind,
) -> Result<Vec<String>, Failure> {
    let own: Vec<_> = wanted.bindings.iter().filter(|it| it.exchange == source).cloned().collect();
    let mut remarks = Vec::new();
    for bound in own {
        let arguments = bound.binding()?.arguments;
        if routing_arguments(kind, &arguments) != arguments {
            remarks.push(format!("the {bound} is left out: only headers exchanges match headers"));
            wanted.bindings.remove(&bound);
        }
    }
    Ok(remarks)
}
