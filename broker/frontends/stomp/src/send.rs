//! `SEND`: converts, checks, routes and publishes a message.

use std::sync::Arc;

use bellwether_admission::{MessageOutline, MessagePermit};
use bellwether_amqp::message::{self, Imported};
use bellwether_protocol::names::RoutingKey;
use bellwether_protocol::sent_key;
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_stomp::{Destination, Frame, QueueOptions, TEMP_QUEUE_PREFIX, properties_of};
use bytes::{Bytes, BytesMut};
use futures::FutureExt;

use super::declare;
use super::session::{Session, Stop};
use bellwether_frontends_common::errors::{
    exception, exchange_name, publish_key, queue_name, refused, routing_key,
};
use bellwether_frontends_common::outbound::{Message, Route};
use bellwether_frontends_topics::TopicLog;

/// A message that has passed every check.
pub(super) struct Publish {
    route: Arc<Route>,
    imported: Imported,
    body: Bytes,
    permit: MessagePermit,
}

impl Publish {
    pub fn is_deduplicated(&self) -> bool {
        !self.route.deduplicating.is_empty()
    }

    fn message(&self) -> Message<'_> {
        let Imported { headers, properties, .. } = &self.imported;
        Message {
            headers: headers.as_deref(),
            properties: *properties,
            body: &self.body,
            permit: self.permit,
        }
    }
}

impl Session {
    pub async fn prepare(&mut self, frame: Frame) -> Result<Publish, Stop> {
        let destination = Destination::parse_for_send(frame.required("destination")?)?;
        let mut properties = properties_of(&frame)?;
        if let Some(name) = frame.header("reply-to").filter(|to| to.starts_with(TEMP_QUEUE_PREFIX))
        {
            properties.reply_to = Some(Box::pin(self.temp_queue(name)).await?.into());
        }
        let mut encoded = BytesMut::new();
        properties.encode(&mut encoded);
        let mut imported = message::import(&encoded.freeze(), None)?;
        let key = match &destination {
            Destination::Exchange { key, .. } => publish_key(key)?,
            Destination::Queue(name) | Destination::ExistingQueue(name) => routing_key(name)?,
        };
        sent_key::keep(&mut imported.headers, &key);
        let route = self.route(&frame, &destination, key, imported.headers.as_ref()).await?;
        if let Some(log) = self.lagging_log(&route) {
            self.drive(async move { log.caught_up().await }.map(Ok).boxed()).await?;
        }
        let outline = MessageOutline {
            headers: imported.headers.as_ref(),
            user_id: imported.user_id.as_ref(),
            body_bytes: frame.body.len() as u64,
        };
        let permit = self.connection.admit_message(&route, outline)?;
        Ok(Publish { route, imported, body: frame.body, permit })
    }

    /// Confirms arrive in order, so the tag only asks for one.
    pub fn publish(&mut self, publish: &Publish) {
        self.connection.publish(&publish.route, &publish.message(), Some(0));
        self.receipts.count_publish();
    }

    /// Whether `/queue/NAME` is served by the topic log.
    pub fn is_session_queue(&self, name: &str) -> bool {
        let pattern = self.connection.config.protocols.stomp_session_queues.as_ref();
        pattern.is_some_and(|pattern| pattern.permits(name))
    }

    /// The route's topic log, if this broker is behind with its messages.
    fn lagging_log(&self, route: &Route) -> Option<TopicLog> {
        route.queues.iter().find(|queue| is_topic_log_id(**queue))?;
        let loaded = self.topics.open(&self.connection.client.host).now_or_never()?;
        loaded.ok().filter(TopicLog::is_behind)
    }

    async fn route(
        &mut self,
        frame: &Frame,
        destination: &Destination,
        key: RoutingKey,
        headers: Option<&Bytes>,
    ) -> Result<Arc<Route>, Stop> {
        let exchange = exchange_name(destination.address().0)?;
        match (self.connection.route(&exchange, &key, headers)?, destination) {
            (_, Destination::Queue(name)) if self.is_session_queue(name) => {
                let permit = self
                    .connection
                    .client
                    .admission
                    .cached_address(&exchange, &key)
                    .map_err(refused)?;
                let (topics, host) = (self.topics.clone(), self.connection.client.host.clone());
                let open = async move { topics.open(&host).await.map_err(exception) }.boxed();
                let queues = vec![self.drive(open).await?.id()];
                return Ok(Arc::new(Route::new(permit, exchange, key, queues)));
            }
            (Some(route), _) => return Ok(route),
            (None, Destination::Queue(name)) => {
                let (name, options) = (queue_name(name)?, QueueOptions::of(frame)?);
                let client = self.connection.client.clone();
                let declared =
                    async move { declare::if_missing(&client, &name, &options).await }.boxed();
                self.drive(declared).await?;
            }
            (None, Destination::ExistingQueue(_) | Destination::Exchange { .. }) => {}
        }
        let routed = self.connection.route_caught_up(exchange, key, headers.cloned());
        self.drive(routed).await
    }
}
