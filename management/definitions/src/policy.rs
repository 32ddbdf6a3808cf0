//! Policies in RabbitMQ's JSON form.

use bellwether_client::{
    ApplyTo, ExchangeName, Overflow, Policy, PolicyDetails, PolicyName, PolicyOptions, RoutingKey,
    VirtualHost,
};
use bellwether_protocol::ids::POSITION_MAX;
use bellwether_protocol::message::TTL_MS_MAX;
use serde_json::{Map, Value, json};

use crate::json::{Fields, Invalid, present};
use crate::pattern;

/// A converted policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedPolicy {
    /// What to put. A policy without options is stored too, because it hides those of lower
    /// priority.
    pub details: PolicyDetails,
    /// One sentence for each key that has no effect or a different one.
    pub remarks: Vec<String>,
}

/// Reads `pattern`, `definition`, `priority` and `apply-to`.
///
/// # Errors
/// [`Invalid`] if a field is malformed or the pattern cannot be converted.
pub fn parse(name: &str, body: &Value) -> Result<ParsedPolicy, Invalid> {
    let fields = Fields::of(body)?;
    let pattern = pattern::to_native(fields.required("pattern")?)?;
    let apply_to = apply_to(fields)?;
    let definition = fields.object("definition")?;
    let mut reader = Reader { fields: Fields(&definition), remarks: Vec::new() };
    let options = reader.options(apply_to).map_err(|error| error.at("\"definition\""))?;
    let asked = fields.integer("priority")?.unwrap_or(0);
    let priority = asked.clamp(i16::MIN.into(), i16::MAX.into()) as i16;
    if i64::from(priority) != asked {
        reader.remarks.push(format!("priority {asked} is out of range and becomes {priority}"));
    }
    let policy = Policy { name: PolicyName::new(name)?, pattern, priority, options };
    let mut details = PolicyDetails::from(policy);
    details.apply_to = Some(apply_to);
    let source =
        json!({ "pattern": fields.get("pattern"), "definition": definition, "priority": asked });
    details.source = Some(source.to_string());
    Ok(ParsedPolicy { details, remarks: reader.remarks })
}

/// The policy as in a definitions file. A converted policy is shown as it was given. Of a native
/// one, the options that RabbitMQ's policies lack (priorities and retry delays) are left out.
#[must_use]
pub fn to_json(details: &PolicyDetails, host: &VirtualHost) -> Value {
    let PolicyDetails { policy, apply_to, source, .. } = details;
    let options = &policy.options;
    let apply_to =
        apply_to.unwrap_or(match (options.concerns_queues(), options.concerns_exchanges()) {
            (true, true) => ApplyTo::All,
            (false, true) => ApplyTo::Exchanges,
            (_, false) => ApplyTo::Queues,
        });
    let source = source.as_deref().and_then(|source| serde_json::from_str(source).ok());
    let mut shown: Map<String, Value> = source.unwrap_or_else(|| {
        present([
            ("pattern", pattern::from_native(&policy.pattern).into()),
            ("definition", definition(options).into()),
            ("priority", policy.priority.into()),
        ])
    });
    shown.extend(present([
        ("vhost", host.as_str().into()),
        ("name", policy.name.as_str().into()),
        ("apply-to", apply_to.name().into()),
    ]));
    shown.into()
}

/// A policy's options under RabbitMQ's keys.
#[must_use]
pub fn definition(options: &PolicyOptions) -> Map<String, Value> {
    let PolicyOptions { limits, dead_letters, expires_ms, alternate } = options;
    let overflow = Some(limits.overflow).filter(|overflow| *overflow != Overflow::default());
    let delivery_limit = limits.delivery_limit.map(|n| if n == 0 { -1 } else { i64::from(n) });
    present([
        ("message-ttl", limits.message_ttl_ms.into()),
        ("expires", (*expires_ms).into()),
        ("max-length", limits.max_length.into()),
        ("max-length-bytes", limits.max_bytes.into()),
        ("overflow", overflow.map(Overflow::name).into()),
        ("delivery-limit", delivery_limit.into()),
        ("dead-letter-exchange", dead_letters.exchange.as_ref().map(ExchangeName::as_str).into()),
        (
            "dead-letter-routing-key",
            dead_letters.routing_key.as_ref().map(RoutingKey::as_str).into(),
        ),
        ("alternate-exchange", alternate.as_ref().map(ExchangeName::as_str).into()),
    ])
}

fn apply_to(fields: Fields<'_>) -> Result<ApplyTo, Invalid> {
    let name = fields.text("apply-to")?.or(fields.text("apply_to")?).unwrap_or("all");
    ApplyTo::from_name(name).ok_or_else(|| {
        Invalid(format!(
            "\"apply-to\" is {name:?}; use all, exchanges, queues, classic_queues, quorum_queues or \
             streams"
        ))
    })
}

const QUEUE_KEYS: [&str; 8] = [
    "message-ttl",
    "expires",
    "max-length",
    "max-length-bytes",
    "overflow",
    "delivery-limit",
    "dead-letter-exchange",
    "dead-letter-routing-key",
];

struct Reader<'a> {
    fields: Fields<'a>,
    remarks: Vec<String>,
}

impl Reader<'_> {
    fn options(&mut self, apply_to: ApplyTo) -> Result<PolicyOptions, Invalid> {
        let for_exchanges = matches!(apply_to, ApplyTo::All | ApplyTo::Exchanges);
        let for_queues = !matches!(apply_to, ApplyTo::Exchanges | ApplyTo::Streams);
        for key in self.fields.0.keys().map(String::as_str) {
            let why = match key {
                "alternate-exchange" if for_exchanges => continue,
                _ if QUEUE_KEYS.contains(&key) && for_queues => continue,
                _ if apply_to == ApplyTo::Streams => "streams are not supported",
                "alternate-exchange" => "the policy does not apply to exchanges",
                _ if QUEUE_KEYS.contains(&key) => "the policy does not apply to queues",
                _ if key.starts_with("ha-") => "queues are always replicated",
                _ if key.starts_with("federation-") => "federation is not supported",
                "queue-mode" | "queue-version" => "all queues are stored on disk in one format",
                _ => "it has no equivalent",
            };
            self.ignore(key, why);
        }
        let mut options = PolicyOptions::default();
        if for_queues {
            self.read_dead_letters(&mut options)?;
            self.read_limits(&mut options)?;
        }
        if for_exchanges {
            let alternate = self.fields.text("alternate-exchange")?.filter(|name| !name.is_empty());
            options.alternate = alternate.map(ExchangeName::new).transpose()?;
        }
        Ok(options)
    }

    fn read_dead_letters(&mut self, options: &mut PolicyOptions) -> Result<(), Invalid> {
        let key = self.fields.text("dead-letter-routing-key")?;
        match (self.fields.text("dead-letter-exchange")?, key) {
            (None, None) => {}
            (None, Some(_)) => {
                self.ignore("dead-letter-routing-key", "the policy has no dead-letter-exchange");
            }
            (Some(""), None) => self.ignore(
                "dead-letter-exchange",
                "in a policy, the default exchange needs a dead-letter-routing-key",
            ),
            (Some(exchange), key) => {
                options.dead_letters.exchange = Some(ExchangeName::new(exchange)?);
                options.dead_letters.routing_key = key.map(RoutingKey::new).transpose()?;
            }
        }
        Ok(())
    }

    fn read_limits(&mut self, options: &mut PolicyOptions) -> Result<(), Invalid> {
        options.expires_ms = self.positive("expires", TTL_MS_MAX)?;
        let limits = &mut options.limits;
        limits.message_ttl_ms = self.positive("message-ttl", TTL_MS_MAX)?;
        limits.max_length = self.positive("max-length", POSITION_MAX)?;
        limits.max_bytes = self.positive("max-length-bytes", POSITION_MAX)?;
        limits.delivery_limit = match self.fields.integer("delivery-limit")? {
            // Unlimited, which is the default without a dead-letter exchange.
            Some(..0) => options.dead_letters.exchange.is_some().then_some(0),
            _ => self.positive("delivery-limit", u32::MAX.into())?.map(|limit| limit as u32),
        };
        let has_length = limits.max_length.is_some() || limits.max_bytes.is_some();
        match self.fields.text("overflow")? {
            None | Some("drop-head") => {}
            Some("reject-publish" | "reject-publish-dlx") if !has_length => {
                self.ignore("overflow", "the policy has no max-length or max-length-bytes");
            }
            Some("reject-publish") => limits.overflow = Overflow::RejectPublish,
            Some("reject-publish-dlx") => {
                limits.overflow = Overflow::RejectPublish;
                self.remarks.push("overflow reject-publish-dlx becomes reject-publish".to_owned());
            }
            Some(other) => {
                return Err(Invalid(format!(
                    "\"overflow\" is {other:?}; use drop-head, reject-publish or reject-publish-dlx"
                )));
            }
        }
        Ok(())
    }

    /// A limit from 1 to `max`. RabbitMQ also allows 0 and larger values.
    fn positive(&mut self, key: &str, max: u64) -> Result<Option<u64>, Invalid> {
        let Some(asked) = self.fields.integer(key)? else { return Ok(None) };
        let asked = u64::try_from(asked)
            .map_err(|_| Invalid(format!("{key:?} is {asked}; it may not be negative")))?;
        let value = asked.clamp(1, max);
        if value != asked {
            self.remarks.push(format!("{key} {asked} is out of range and becomes {value}"));
        }
        Ok(Some(value))
    }

    fn ignore(&mut self, key: &str, why: &str) {
        self.remarks.push(format!("{key} has no effect: {why}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_is_shown_as_it_was_given_and_keys_without_effect_are_named() {
        let body = json!({
            "vhost": "/", "name": "p", "pattern": "^a", "apply-to": "quorum_queues", "priority": 70_000,
            "definition": {"ha-mode": "all", "message-ttl": 0, "alternate-exchange": "x", "max-length": 5},
        });
        let ParsedPolicy { details, remarks } = parse("p", &body).unwrap();
        assert_eq!(to_json(&details, &VirtualHost::default()), body);
        assert_eq!(
            json!(definition(&details.policy.options)),
            json!({"message-ttl": 1, "max-length": 5})
        );
        let keys: Vec<_> = remarks.iter().filter_map(|remark| remark.split(' ').next()).collect();
        assert_eq!(keys, ["alternate-exchange", "ha-mode", "message-ttl", "priority"]);
    }

    #[test]
    fn every_supported_key_converts_in_both_directions() {
        let keys = json!({
            "message-ttl": 1, "expires": 2, "max-length": 3, "max-length-bytes": 4,
            "overflow": "reject-publish", "delivery-limit": -1, "dead-letter-exchange": "",
            "dead-letter-routing-key": "dead", "alternate-exchange": "lost",
        });
        let parsed = parse("p", &json!({"pattern": "", "definition": keys})).unwrap();
        assert_eq!(parsed.remarks, [""; 0]);
        let shown = to_json(&parsed.details.policy.into(), &VirtualHost::default());
        assert_eq!((&shown["definition"], &shown["apply-to"]), (&keys, &json!("all")));
    }
}
