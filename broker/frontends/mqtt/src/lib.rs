//! Client connections over MQTT 3.1, 3.1.1 and 5.
//!
//! `common` provides the socket, the login and publishing, and `topics` the replicated session.
//! This module translates between those and packets. It keeps nothing that outlasts a connection.

mod answers;
mod connection;
mod errors;
mod handshake;
mod permissions;
mod sys;
mod will_order;

use std::sync::Arc;
use std::time::Instant;

use bellwether_admission::MessageOutline;
use bellwether_mqtt::message::{Imported, Importer};
use bellwether_mqtt::{Error, Message};
use bellwether_protocol::names::ExchangeName;
use bellwether_protocol::topic_log::EXCHANGE;
use bellwether_topics::Content;
use bytes::BytesMut;
use futures::FutureExt;
use futures::future::BoxFuture;

use bellwether_frontends_common::{Arrival, Protocol, Service};
use bellwether_frontends_topics::Topics;

/// Serves the MQTT clients of all ports.
pub struct Server {
    topics: Topics,
    exchange: ExchangeName,
    started_at: Instant,
}

impl Server {
    pub fn new(topics: Topics) -> Arc<Server> {
        let exchange = ExchangeName::new(EXCHANGE).expect("a standard exchange has a valid name");
        Arc::new(Server { topics, exchange, started_at: Instant::now() })
    }
}

impl Protocol for Server {
    /// The form of a CONNACK depends on the version, which is not known yet.
    fn refusal(&self, _reason: &str) -> BytesMut {
        BytesMut::new()
    }

    fn handshake(
        self: Arc<Self>,
        arrival: Arrival,
    ) -> BoxFuture<'static, Option<BoxFuture<'static, ()>>> {
        Box::pin(async move {
            let connection = handshake::accept(&self, arrival).await?;
            Some(connection.run().boxed())
        })
    }
}

fn content(
    service: &Service,
    exchange: &ExchangeName,
    importer: &mut Importer,
    message: &Message,
) -> Result<Content, Error> {
    let imported = importer.import_sparkplug(message, || service.catalog.escapes_sparkplug())?;
    let body = message.payload.clone();
    let Imported { routing_key, headers, properties, address } = imported;
    Ok(Content { exchange: exchange.clone(), routing_key, headers, properties, body, address })
}

/// MQTT has no `user-id`.
fn outline(content: &Content) -> MessageOutline<'_> {
    MessageOutline {
        headers: content.headers.as_ref(),
        user_id: None,
        body_bytes: content.body.len() as u64,
    }
}
