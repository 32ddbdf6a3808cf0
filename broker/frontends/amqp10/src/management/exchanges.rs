//! `/exchanges/NAME`: declaring and deleting an exchange.

use bellwether_amqp::{Method, exchange_options};

use super::request::Fields;
use super::response::{Answer, Response};
use bellwether_frontends_common::topology::Client;

pub(super) async fn declare(client: &Client, exchange: String, fields: Fields<'_>) -> Answer {
    let kind = fields.text("type")?.unwrap_or_else(|| "direct".to_owned());
    let durable = fields.flag("durable")?.unwrap_or(true);
    let auto_delete = fields.flag("auto_delete")?.unwrap_or(false);
    let internal = fields.flag("internal")?.unwrap_or(false);
    let arguments = fields.arguments()?;
    // The method would report an unknown type like a conflict with an existing exchange.
    exchange_options(&kind, internal, auto_delete, &arguments)
        .map_err(|invalid| Response::bad_request(invalid.text))?;
    let method = Method::ExchangeDeclare {
        exchange,
        kind,
        passive: false,
        durable,
        auto_delete,
        internal,
        nowait: false,
        arguments,
    };
    client.execute(method).await?;
    Ok(Response::NO_CONTENT)
}

pub(super) async fn delete(client: &Client, exchange: String) -> Answer {
    client.execute(Method::ExchangeDelete { exchange, if_unused: false, nowait: false }).await?;
    Ok(Response::NO_CONTENT)
}
