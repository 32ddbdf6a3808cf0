//! `bellwether queue update`: changes a queue's options in place.

use bellwether_client::{Client, ExchangeName, QueueName, RetryDelays, RoutingKey};
use bellwether_management::operations::option_text::retries_text;
use bellwether_management::operations::queue_update::{Change, UpdatePreview, Values};
use bellwether_options::{RETRIES, key};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::limits::{FurtherArgs, factor, parse_unsigned, part};
use super::policy_change::Consent;
use super::table::{print_json, print_line, print_warning};
use crate::outcome::Failure;
use crate::values::{ByteSize, DurationArg};

#[derive(Args, Debug)]
pub struct UpdateArgs {
    /// Queue name
    name: QueueName,
    /// TTL of the messages that arrive from now on, such as 30s or 7d
    #[arg(long, value_name = "TIME")]
    message_ttl: Option<DurationArg>,
    /// How many times a message may be requeued; 0 means unlimited
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = parse_unsigned::<u32>)]
    delivery_limit: Option<u32>,
    /// Maximum number of ready messages
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = parse_unsigned::<u64>)]
    max_length: Option<u64>,
    /// Maximum total size of ready messages, such as 500MiB
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<ByteSize>,
    /// What to do when --max-length or --max-bytes is reached
    #[arg(long, value_parser = ["drop-head", "reject-publish", "reject-publish-dlx"])]
    overflow: Option<String>,
    #[command(flatten)]
    retries: RetryChanges,
    /// Exchange that receives dead letters. '' is the default exchange
    #[arg(long, value_name = "EXCHANGE")]
    dead_letter_exchange: Option<ExchangeName>,
    /// Routing key for dead letters
    #[arg(long, value_name = "KEY")]
    dead_letter_routing_key: Option<RoutingKey>,
    /// Whether a dead letter that has no route stays pending or is dropped
    #[arg(long, value_name = "STRATEGY", value_parser = ["at-least-once", "at-most-once"])]
    dead_letter_strategy: Option<String>,
    /// Delete the queue and its messages after this long without a consumer or a redeclaration
    #[arg(long, value_name = "TIME")]
    expires: Option<DurationArg>,
    /// Keep a deduplication key for this long after its message was stored, such as 10m
    #[arg(long, value_name = "TIME")]
    cache_ttl: Option<DurationArg>,
    /// Keep at most this many deduplication keys after their messages have left
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    cache_size: Option<u32>,
    #[command(flatten)]
    further: FurtherArgs,
    /// Remove an option, as if the declaration had omitted it; repeatable
    #[arg(long, value_enum, value_name = "OPTION")]
    unset: Vec<Unset>,
    /// Show what would change and what that would destroy, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Args, Debug)]
struct RetryChanges {
    /// Delay before a requeued message is redelivered, such as 5s
    #[arg(long, value_name = "TIME")]
    retry_delay: Option<DurationArg>,
    /// Exponential backoff: multiply the delay by this factor for each further retry
    #[arg(long, value_name = "N", value_parser = factor)]
    retry_factor: Option<f64>,
    /// Vary each delay randomly by up to this fraction: 0 to 1
    #[arg(long, value_name = "PART", value_parser = part)]
    retry_jitter: Option<f64>,
    /// Maximum retry delay. A longer --retry-delay raises it too
    #[arg(long, value_name = "TIME")]
    retry_delay_max: Option<DurationArg>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Unset {
    MessageTtl,
    DeliveryLimit,
    MaxLength,
    MaxBytes,
    Overflow,
    RetryDelay,
    DeadLetterExchange,
    DeadLetterRoutingKey,
    DeadLetterStrategy,
    Expires,
    CacheTtl,
    CacheSize,
    ConsumerTimeout,
}

pub async fn run(client: &Client, args: &UpdateArgs, json: bool) -> Result<(), Failure> {
    let values = args.values()?;
    let queue = client.queue_detail(&args.name).await?.stats;
    let preview = UpdatePreview::new(client, &queue, values).await.map_err(Failure::usage)?;
    for warning in preview.warnings() {
        print_warning(warning);
    }
    if !args.dry_run {
        args.consent.require(&preview.loss)?;
        client.update_queue(&args.name, preview.update()).await?;
        args.further.warn_of_ignored(client, &args.name).await;
    }
    if json {
        let mut answer = preview.to_json(args.dry_run);
        answer["queue"] = args.name.as_str().into();
        return print_json(&answer);
    }
    if preview.changes.is_empty() {
        return print_line(&format!("queue {} already has these options", args.name));
    }
    let verb = if args.dry_run { "would be" } else { "is" };
    print_line(&format!("queue {} {verb} updated:", args.name))?;
    for Change { option, from, to } in &preview.changes {
        print_line(&format!("  {option}: {} -> {}", text(from), text(to)))?;
    }
    Ok(())
}

impl UpdateArgs {
    fn values(&self) -> Result<Values, Failure> {
        let millis = |time: Option<DurationArg>| json!(time.map(DurationArg::as_millis));
        let delivery_limit = self.delivery_limit.map(|n| if n == 0 { -1 } else { i64::from(n) });
        let exchange = self.dead_letter_exchange.as_ref().map(ExchangeName::as_str);
        let routing_key = self.dead_letter_routing_key.as_ref().map(RoutingKey::as_str);
        let mut values = given([
            (key::MESSAGE_TTL, millis(self.message_ttl)),
            (key::DELIVERY_LIMIT, json!(delivery_limit)),
            (key::MAX_LENGTH, json!(self.max_length)),
            (key::MAX_BYTES, json!(self.max_bytes.map(|size| size.0))),
            (key::OVERFLOW, json!(self.overflow)),
            (RETRIES, self.retries.value()),
            (key::DEAD_LETTER_EXCHANGE, json!(exchange)),
            (key::DEAD_LETTER_KEY, json!(routing_key)),
            (key::DEAD_LETTER_STRATEGY, json!(self.dead_letter_strategy)),
            (key::EXPIRES, millis(self.expires)),
            (key::CACHE_TTL, millis(self.cache_ttl)),
            (key::CACHE_SIZE, json!(self.cache_size)),
        ]);
        values.extend(self.further.values());
        for key in self.unset.iter().map(|option| option.key()) {
            if values.insert(key.to_owned(), Value::Null).is_some_and(|set| !set.is_null()) {
                return Err(Failure::usage(format!("{key} is both set and unset; choose one")));
            }
        }
        if values.is_empty() {
            return Err(Failure::usage("name an option to change, such as --retry-delay 30s"));
        }
        Ok(values)
    }
}

impl RetryChanges {
    /// `null` without any of the flags.
    fn value(&self) -> Value {
        let percent = |ratio: Option<f64>| json!(ratio.map(|it| (it * 100.0).round() as u32));
        let fields = given([
            ("first_ms", json!(self.retry_delay.map(DurationArg::as_millis))),
            ("factor_percent", percent(self.retry_factor)),
            ("jitter_percent", percent(self.retry_jitter)),
            ("most_ms", json!(self.retry_delay_max.map(DurationArg::as_millis))),
        ]);
        if fields.is_empty() { Value::Null } else { fields.into() }
    }
}

impl Unset {
    fn key(self) -> &'static str {
        match self {
            Unset::MessageTtl => key::MESSAGE_TTL,
            Unset::DeliveryLimit => key::DELIVERY_LIMIT,
            Unset::MaxLength => key::MAX_LENGTH,
            Unset::MaxBytes => key::MAX_BYTES,
            Unset::Overflow => key::OVERFLOW,
            Unset::RetryDelay => RETRIES,
            Unset::DeadLetterExchange => key::DEAD_LETTER_EXCHANGE,
            Unset::DeadLetterRoutingKey => key::DEAD_LETTER_KEY,
            Unset::DeadLetterStrategy => key::DEAD_LETTER_STRATEGY,
            Unset::Expires => key::EXPIRES,
            Unset::CacheTtl => key::CACHE_TTL,
            Unset::CacheSize => key::CACHE_SIZE,
            Unset::ConsumerTimeout => key::CONSUMER_TIMEOUT,
        }
    }
}

fn given<const N: usize>(entries: [(&str, Value); N]) -> Values {
    let set = entries.into_iter().filter(|(_, value)| !value.is_null());
    set.map(|(key, value)| (key.to_owned(), value)).collect()
}

fn retry_delays(value: &Value) -> Option<RetryDelays> {
    fn field<N: TryFrom<u64>>(value: &Value, name: &str) -> Option<N> {
        N::try_from(value.get(name)?.as_u64()?).ok()
    }
    Some(RetryDelays {
        first_ms: field(value, "first_ms")?,
        factor_percent: field(value, "factor_percent")?,
        jitter_percent: field(value, "jitter_percent")?,
        most_ms: field(value, "most_ms")?,
    })
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::Object(_) => retry_delays(value).map_or_else(|| value.to_string(), retries_text),
        other if *other == -1 => "unlimited".to_owned(),
        other => other.to_string(),
    }
}
