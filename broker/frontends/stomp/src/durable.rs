//! The queues of durable subscriptions: their expiry and their names. Clients find their messages by
//! those names, so they must never change.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bellwether_amqp::Field;
use bellwether_cluster::metadata::DEFAULT_EXPIRES_ARGUMENT;
use bellwether_protocol::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE};
use bellwether_stomp::QueueOptions;
use md5::Md5;
use sha2::{Digest, Sha256};

/// RabbitMQ's prefix for the queue of a subscription, which imported permissions may name.
pub(super) const QUEUE_PREFIX: &str = "stomp-subscription-";

const EXPIRES_ARGUMENT: &str = "x-expires";

/// By default, a subscription's queue is deleted after seven days without a consumer.
const DEFAULT_EXPIRES_MS: i64 = 7 * 24 * 60 * 60 * 1_000;

/// The version, the tag of a tuple and its size, in Erlang's external term format.
const PAIR: [u8; 3] = [131, 104, 2];
const EMPTY_LIST: u8 = 106;
const STRING: u8 = 107;
const BINARY: u8 = 109;

/// Bounds the life of an abandoned queue, unless its subscriber has chosen that life.
pub(super) fn add_default_expiry(options: &mut QueueOptions) {
    let arguments = &mut options.arguments;
    let is_stream = arguments.get(QUEUE_TYPE_ARGUMENT).and_then(Field::as_str) == Some(STREAM_TYPE);
    let is_chosen = options.auto_delete.is_some() || arguments.get(EXPIRES_ARGUMENT).is_some();
    if !is_chosen && !is_stream {
        arguments.set(EXPIRES_ARGUMENT, Field::I64(DEFAULT_EXPIRES_MS));
        arguments.set(DEFAULT_EXPIRES_ARGUMENT, Field::Bool(true));
    }
}

/// Bellwether's own name, unless only a queue that was imported from RabbitMQ exists.
pub(super) fn name([exchange, key, id]: [&str; 3], exists: impl Fn(&str) -> bool) -> String {
    let digest = hex::encode(Sha256::digest([exchange, key, id].join("\0")));
    let own = format!("{QUEUE_PREFIX}{digest:.32}");
    if exists(&own) {
        return own;
    }
    // RabbitMQ hashes the key and the id as strings or as binaries, depending on its release.
    let imported = [as_string, as_binary].map(|term| {
        let digest = Md5::digest([PAIR.to_vec(), term(key), term(id)].concat());
        format!("{QUEUE_PREFIX}{}", URL_SAFE_NO_PAD.encode(digest))
    });
    imported.into_iter().find(|name| exists(name)).unwrap_or(own)
}

fn as_string(text: &str) -> Vec<u8> {
    match text.len() {
        0 => vec![EMPTY_LIST],
        length => [&[STRING][..], &(length as u16).to_be_bytes(), text.as_bytes()].concat(),
    }
}

fn as_binary(text: &str) -> Vec<u8> {
    [&[BINARY][..], &(text.len() as u32).to_be_bytes(), text.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBSCRIPTION: [&str; 3] = ["amq.topic", "news", "s"];

    #[test]
    fn a_durable_subscription_keeps_its_queue_name_across_releases() {
        for exists in [false, true] {
            let name = name(SUBSCRIPTION, |_| exists);
            assert_eq!(name, "stomp-subscription-94af738a42d63615681a7e24cc1a35d6");
        }
    }

    #[test]
    fn a_durable_subscription_finds_the_queue_that_rabbitmq_gave_it() {
        let imported = "stomp-subscription-gPl-j5_ZR0tueFW5toiPjQ";
        assert_eq!(name(SUBSCRIPTION, |name| name == imported), imported);
    }
}
