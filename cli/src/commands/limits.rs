//! What a queue can be declared with and get from a policy, by the same flags.

use bellwether_client::{
    DeadLetters, ExchangeName, Overflow, QueueLimits, RetryDelays, RoutingKey,
};
use bellwether_protocol::message::PRIORITY_MAX;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use crate::values::{ByteSize, Span};

/// See [`QueueLimits`] and [`DeadLetters`].
#[derive(Args, Debug)]
pub struct LimitArgs {
    /// How long a message waits before it expires, such as 30s or 7d [default: for ever]
    #[arg(long, value_name = "TIME")]
    message_ttl: Option<Span>,
    /// How often a message may come back, because a consumer returns it or leaves with it: once more, and it is removed. All that a consumer holds
    /// comes back when it leaves: keep prefetches small. 0: any number of times [default: 20 with a dead-letter exchange, else any number of times]
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = whole::<u32>)]
    delivery_limit: Option<u32>,
    /// How many messages may wait for a consumer [default: any number]
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = whole::<u64>)]
    max_length: Option<u64>,
    /// How many bytes these may have together, such as 500MiB [default: any number]
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<ByteSize>,
    /// What happens when there is more: the oldest are removed, or what is new is refused
    #[arg(long, value_enum, default_value_t = OnOverflow::DropHead, requires_if("dead-letter", "dead_letter_exchange"))]
    overflow: OnOverflow,
    /// Hand messages out by their priorities, up to this one: 1 to 9 [default: in the order in which they came]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(PRIORITY_MAX)))]
    max_priority: Option<u8>,
    #[command(flatten)]
    retries: RetryArgs,
    /// The exchange that gets what the queue gives up: messages that are rejected, expire, come back too often, or are too many. '' is the default
    /// exchange [default: they are gone]
    #[arg(long, value_name = "EXCHANGE")]
    dead_letter_exchange: Option<ExchangeName>,
    /// The routing key that they get [default: the one that each came with]
    #[arg(long, value_name = "KEY")]
    dead_letter_routing_key: Option<RoutingKey>,
    /// Delete it, with what it holds, when it had no consumer and was not declared again for so long, such as 1h [default: never]
    #[arg(long, value_name = "TIME")]
    expires: Option<Span>,
}

impl LimitArgs {
    pub fn limits(&self) -> QueueLimits {
        QueueLimits {
            message_ttl_ms: self.message_ttl.map(Span::as_millis),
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

    /// After how long the queue goes that nobody uses.
    pub fn expires_ms(&self) -> Option<u64> {
        self.expires.map(Span::as_millis)
    }
}

/// See [`RetryDelays`].
#[derive(Args, Debug)]
struct RetryArgs {
    /// Hand out again what a consumer gives back no sooner than this, such as 5s [default: at once]
    #[arg(long, value_name = "TIME")]
    retry_delay: Option<Span>,
    /// So many times as long each further time
    #[arg(long, value_name = "N", default_value_t = 2.0, requires = "retry_delay", value_parser = factor)]
    retry_factor: f64,
    /// Longer or shorter by chance by up to this part, so that not all come at once: 0 to 1
    #[arg(long, value_name = "PART", default_value_t = 0.1, requires = "retry_delay", value_parser = part)]
    retry_jitter: f64,
    /// Never longer than this [default: 10m, or the first delay if that is longer]
    #[arg(long, value_name = "TIME", requires = "retry_delay")]
    retry_delay_max: Option<Span>,
}

/// Ten minutes.
const RETRY_DELAY_MAX_MS: u64 = 600_000;

impl RetryArgs {
    fn delays(&self) -> Option<RetryDelays> {
        let first_ms = self.retry_delay?.as_millis();
        Some(RetryDelays {
            first_ms,
            factor_percent: (self.retry_factor * 100.0).round() as u32,
            jitter_percent: (self.retry_jitter * 100.0).round() as u8,
            most_ms: self.retry_delay_max.map_or(RETRY_DELAY_MAX_MS.max(first_ms), Span::as_millis),
        })
    }
}

fn whole<N: std::str::FromStr>(text: &str) -> Result<N, String> {
    let bits = 8 * size_of::<N>();
    text.parse().map_err(|_| {
        format!("a whole number is wanted, not negative and below 2^{bits}, such as 20")
    })
}

fn factor(text: &str) -> Result<f64, String> {
    let factor = text.parse().ok().filter(|factor| (1.0..=100.0).contains(factor));
    factor.ok_or_else(|| "a number from 1 to 100 is wanted, such as 1.5".to_owned())
}

fn part(text: &str) -> Result<f64, String> {
    let part = text.parse().ok().filter(|part| (0.0..=1.0).contains(part));
    part.ok_or_else(|| "a number from 0 to 1 is wanted, such as 0.1".to_owned())
}

/// See [`Overflow`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum OnOverflow {
    /// The oldest messages that wait are removed
    #[default]
    DropHead,
    /// New messages are refused: their producers wait until there is room, or give up
    RejectPublish,
    /// The oldest become dead letters: drop-head, with a --dead-letter-exchange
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

pub fn retries_json(delays: RetryDelays) -> Value {
    let RetryDelays { first_ms, factor_percent, jitter_percent, most_ms } = delays;
    json!({
        "first_ms": first_ms, "factor_percent": factor_percent, "jitter_percent": jitter_percent, "most_ms": most_ms,
    })
}

/// After how long messages are tried again, in words.
pub fn retries_text(delays: RetryDelays) -> String {
    let RetryDelays { first_ms, factor_percent, jitter_percent, most_ms } = delays;
    let longer = match factor_percent {
        100 => "each time".to_owned(),
        _ => format!(
            "then {} times as long each time, {} at most",
            f64::from(factor_percent) / 100.0,
            Span::from_millis(most_ms)
        ),
    };
    let chance = if jitter_percent > 0 { format!(", ±{jitter_percent} %") } else { String::new() };
    format!("{}, {longer}{chance}", Span::from_millis(first_ms))
}
