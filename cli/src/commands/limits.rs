//! Queue option flags shared by `queue declare` and `policy set`: TTL, length and delivery limits,
//! priorities, retry delays and dead-lettering.

use bellwether_client::{
    Client, DeadLetters, ExchangeName, Overflow, QueueLimits, QueueName, RetryDelays, RoutingKey,
};
use bellwether_options::{DEFAULT_RETRIES, Home, Object, RETRY_KEYS, Spec, key};
use bellwether_protocol::message::PRIORITY_MAX;
use clap::{Args, ValueEnum};
use serde_json::Value;

use super::table::print_warning;
use crate::values::{ByteSize, DurationArg};

/// See [`QueueLimits`] and [`DeadLetters`].
#[derive(Args, Debug)]
pub struct LimitArgs {
    /// Message TTL: how long a message may stay queued before it expires, such as 30s or 7d
    /// [default: unlimited]
    #[arg(long, value_name = "TIME")]
    message_ttl: Option<DurationArg>,
    /// How many times a message may be requeued; one more removes it as a poison message. A
    /// disconnecting consumer requeues all its unacknowledged messages, so keep the prefetch small.
    /// 0 means unlimited [default: 20 with a dead-letter exchange, otherwise unlimited]
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = parse_unsigned::<u32>)]
    delivery_limit: Option<u32>,
    /// Maximum number of ready messages [default: unlimited]
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = parse_unsigned::<u64>)]
    max_length: Option<u64>,
    /// Maximum total size of ready messages, such as 500MiB [default: unlimited]
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<ByteSize>,
    /// What to do when --max-length or --max-bytes is reached
    #[arg(long, value_enum, default_value_t = OnOverflow::DropHead, requires_if("dead-letter", "dead_letter_exchange"))]
    overflow: OnOverflow,
    /// Deliver by message priority, with this as the highest priority: 1 to 9 [default: deliver in
    /// publish order]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(PRIORITY_MAX)))]
    max_priority: Option<u8>,
    #[command(flatten)]
    retries: RetryArgs,
    /// Exchange that receives messages that are rejected, expire, exceed the delivery limit or
    /// overflow the queue. '' is the default exchange [default: drop them]
    #[arg(long, value_name = "EXCHANGE")]
    dead_letter_exchange: Option<ExchangeName>,
    /// Routing key for dead letters [default: each message's original key]
    #[arg(long, value_name = "KEY")]
    dead_letter_routing_key: Option<RoutingKey>,
    /// Delete the queue and its messages after this long without a consumer or a redeclaration,
    /// such as 1h [default: never]
    #[arg(long, value_name = "TIME")]
    expires: Option<DurationArg>,
}

impl LimitArgs {
    pub fn limits(&self) -> QueueLimits {
        QueueLimits {
            message_ttl_ms: self.message_ttl.map(DurationArg::as_millis),
            delivery_limit: self.delivery_limit,
            max_length: self.max_length,
            max_bytes: self.max_bytes.map(|size| size.0),
            overflow: self.overflow.into(),
            max_priority: self.max_priority,
            retries: self.retries.delays(),
        }
    }

    pub fn dead_letters(&self) -> DeadLetters {
        DeadLetters {
            exchange: self.dead_letter_exchange.clone(),
            routing_key: self.dead_letter_routing_key.clone(),
        }
    }

    /// How long the queue may stay unused before it is deleted.
    pub fn expires_ms(&self) -> Option<u64> {
        self.expires.map(DurationArg::as_millis)
    }
}

/// The options that are set by their keys.
#[derive(Args, Debug)]
pub struct FurtherArgs {
    /// How long a consumer may hold a message before it is requeued, such as 5m
    #[arg(long, value_name = "TIME", value_parser = timeout)]
    consumer_timeout: Option<u64>,
    /// Set an option by its policy key, such as delayed-retry-type=failed; repeatable. In an update,
    /// an empty value removes the option
    #[arg(long, value_name = "KEY=VALUE", value_parser = named_option)]
    option: Vec<(&'static str, Value)>,
}

impl FurtherArgs {
    /// `null` stands for an empty value.
    pub fn values(&self) -> Object {
        let timeout = self.consumer_timeout.map(|ms| (key::CONSUMER_TIMEOUT, ms.into()));
        let all = self.option.iter().cloned().chain(timeout);
        all.map(|(key, value)| (key.to_owned(), value)).collect()
    }

    /// Warns of the options that the queue ignores, among these and those that they work with.
    pub async fn warn_of_ignored(&self, client: &Client, queue: &QueueName) {
        let mut keys = Vec::from_iter(self.option.iter().map(|(key, _)| *key));
        if keys.is_empty() {
            return;
        }
        if keys.iter().any(|key| RETRY_KEYS.contains(key)) {
            keys.extend(RETRY_KEYS);
        }
        match client.queue_detail(queue).await {
            Ok(detail) => {
                for one in detail.stats.ignored.iter().filter(|one| keys.contains(&&*one.name)) {
                    print_warning(&format!("{} has no effect: {}", one.name, one.reason));
                }
            }
            Err(error) => print_warning(&format!("the options in effect are unknown: {error}")),
        }
    }

    /// For a declaration or a policy, where an empty value sets nothing.
    pub fn set_values(&self) -> Object {
        self.values().into_iter().filter(|(_, value)| !value.is_null()).collect()
    }
}

fn timeout(text: &str) -> Result<u64, String> {
    match text.parse::<DurationArg>().map_err(|error| error.to_string())?.as_millis() {
        0 => Err("it must be at least 1ms".to_owned()),
        ms => Ok(ms),
    }
}

fn named_option(text: &str) -> Result<(&'static str, Value), String> {
    let (name, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    let spec = Spec::of_key(name.strip_prefix("x-").unwrap_or(name));
    match spec.filter(|spec| !spec.meaning.is_empty()) {
        None => {
            Err("there is no such option; the manual's page of queue options lists them".into())
        }
        Some(Spec { key, home, names: [flag, _], .. })
            if *home != Home::Further && !flag.is_empty() =>
        {
            Err(format!("{key} has the flag {flag}, in the commands that can set it"))
        }
        Some(Spec { key, home: Home::Field, .. }) => Err(format!("{key} cannot be set here")),
        Some(spec) if value.is_empty() => Ok((spec.key, Value::Null)),
        Some(spec) => {
            Ok((spec.key, spec.kind.read(&value.into()).map_err(|why| format!("it {why}"))?))
        }
    }
}

/// See [`RetryDelays`].
#[derive(Args, Debug)]
struct RetryArgs {
    /// Delay before a requeued message is redelivered, such as 5s [default: no delay]
    #[arg(long, value_name = "TIME")]
    retry_delay: Option<DurationArg>,
    /// Exponential backoff: multiply the delay by this factor for each further retry
    #[arg(long, value_name = "N", default_value_t = 2.0, requires = "retry_delay", value_parser = factor)]
    retry_factor: f64,
    /// Vary each delay randomly by up to this fraction, to spread retries out: 0 to 1
    #[arg(long, value_name = "PART", default_value_t = 0.1, requires = "retry_delay", value_parser = part)]
    retry_jitter: f64,
    /// Maximum retry delay [default: 10m, or --retry-delay if that is longer]
    #[arg(long, value_name = "TIME", requires = "retry_delay")]
    retry_delay_max: Option<DurationArg>,
}

impl RetryArgs {
    fn delays(&self) -> Option<RetryDelays> {
        let first_ms = self.retry_delay?.as_millis();
        Some(RetryDelays {
            first_ms,
            factor_percent: (self.retry_factor * 100.0).round() as u32,
            jitter_percent: (self.retry_jitter * 100.0).round() as u8,
            most_ms: self
                .retry_delay_max
                .map_or(DEFAULT_RETRIES.most_ms.max(first_ms), DurationArg::as_millis),
        })
    }
}

pub(super) fn parse_unsigned<N: std::str::FromStr>(text: &str) -> Result<N, String> {
    let bits = 8 * size_of::<N>();
    text.parse().map_err(|_| format!("expected a non-negative integer below 2^{bits}, such as 20"))
}

pub(super) fn factor(text: &str) -> Result<f64, String> {
    let factor = text.parse().ok().filter(|factor| (1.0..=100.0).contains(factor));
    factor.ok_or_else(|| "expected a number from 1 to 100, such as 1.5".to_owned())
}

pub(super) fn part(text: &str) -> Result<f64, String> {
    let part = text.parse().ok().filter(|part| (0.0..=1.0).contains(part));
    part.ok_or_else(|| "expected a number from 0 to 1, such as 0.1".to_owned())
}

/// See [`Overflow`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum OnOverflow {
    /// Remove the oldest ready messages
    #[default]
    DropHead,
    /// Refuse new messages; producers wait for space or time out
    RejectPublish,
    /// Dead-letter the oldest messages: drop-head with a required --dead-letter-exchange
    DeadLetter,
}

impl From<OnOverflow> for Overflow {
    fn from(overflow: OnOverflow) -> Overflow {
        match overflow {
            OnOverflow::DropHead | OnOverflow::DeadLetter => Overflow::DropHead,
            OnOverflow::RejectPublish => Overflow::RejectPublish,
        }
    }
}
