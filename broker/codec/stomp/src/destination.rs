//! RabbitMQ's destinations. `%2F` stands for a slash, which only an exchange's name must escape.

use bellwether_amqp::Exception;

use crate::invalid;

/// The exchange of `/topic`.
pub const TOPIC_EXCHANGE: &str = "amq.topic";
/// A `reply-to` with this prefix names a private queue of the connection.
pub const TEMP_QUEUE_PREFIX: &str = "/temp-queue/";

const FORMS: &str =
    "/queue/NAME, /topic/KEY, /exchange/NAME/KEY, /amq/queue/NAME or /reply-queue/NAME";

/// Where `SEND` publishes, or what `SUBSCRIBE` reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// `/queue`, or a name without a leading slash: a queue that is declared at its first use.
    Queue(String),
    /// `/amq/queue` and `/reply-queue`: a queue that is never declared.
    ExistingQueue(String),
    /// `/exchange` and `/topic`.
    Exchange { name: String, key: String },
}

impl Destination {
    pub fn parse(text: &str) -> Result<Destination, Exception> {
        // Declarations strip them, so a queue would have two names.
        if text.contains(['\r', '\n']) {
            return Err(invalid("destination", text, "no line breaks"));
        }
        Destination::split(text)
    }

    /// Like [`Destination::parse`], but the routing key may have line breaks.
    pub fn parse_for_send(text: &str) -> Result<Destination, Exception> {
        match Destination::split(text)? {
            Destination::Exchange { name, key } if !name.contains(['\r', '\n']) => {
                Ok(Destination::Exchange { name, key })
            }
            _ => Destination::parse(text),
        }
    }

    fn split(text: &str) -> Result<Destination, Exception> {
        let after = |prefix: &str| text.strip_prefix(prefix).filter(|rest| !rest.is_empty());
        let plain = |part: &str| part.replace("%2F", "/");
        let bare = || after("").filter(|name| !name.starts_with('/'));
        if let Some(key) = after("/topic/") {
            Ok(Destination::Exchange { name: TOPIC_EXCHANGE.to_owned(), key: plain(key) })
        } else if let Some(name) = after("/queue/").or_else(bare) {
            Ok(Destination::Queue(plain(name)))
        } else if let Some(name) = after("/amq/queue/").or_else(|| after("/reply-queue/")) {
            Ok(Destination::ExistingQueue(plain(name)))
        } else if let Some(rest) = after("/exchange/").filter(|rest| !rest.starts_with('/')) {
            let (name, key) = rest.split_once('/').unwrap_or((rest, ""));
            Ok(Destination::Exchange { name: plain(name), key: plain(key) })
        } else {
            Err(invalid("destination", text, FORMS))
        }
    }

    /// The exchange and routing key of a message to this destination.
    pub fn address(&self) -> (&str, &str) {
        match self {
            Destination::Queue(name) | Destination::ExistingQueue(name) => ("", name),
            Destination::Exchange { name, key } => (name, key),
        }
    }
}

/// The destination that a message was published to. Slashes in the key are escaped if they are in
/// `subscribed`, the destination of the subscription.
pub fn destination_of(exchange: &str, key: &str, subscribed: &str) -> String {
    let slash = if subscribed.contains("%2F") { "%2F" } else { "/" };
    let key = key.replace('/', slash);
    match exchange.replace('/', "%2F").as_str() {
        "" => format!("/queue/{key}"),
        name if key.is_empty() => format!("/exchange/{name}"),
        TOPIC_EXCHANGE => format!("/topic/{key}"),
        name => format!("/exchange/{name}/{key}"),
    }
}

/// The destination for a `reply-to` property, which is a queue's name unless a STOMP client set it.
pub(crate) fn reply_destination(reply_to: &str) -> String {
    let is_destination = reply_to.starts_with('/') && Destination::parse(reply_to).is_ok();
    if is_destination { reply_to.to_owned() } else { format!("/reply-queue/{reply_to}") }
}
