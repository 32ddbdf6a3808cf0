//! Policies in RabbitMQ's JSON form.

use bellwether_client::admin::{ApplyTo, PolicyDetails};
use bellwether_client::{
    ExchangeName, Policy, PolicyName, PolicyOptions, QueueLimits, VirtualHost,
};
use bellwether_coordinator::users::Pattern;
use bellwether_options::{
    DEDUPLICATION_KEYS, Kind, PolicySettings, READS_DEDUPLICATION, RETRY_KEYS, Settings, Spec,
    UPSTREAM_KEYS, integer, key, set_further_keys, upstream_choice,
};
use serde_json::{Map, Value, json};

use crate::json::{Fields, Invalid, present};
use crate::pattern;

/// The only policy key for exchanges.
const ALTERNATE: &str = "alternate-exchange";

/// The field that marks a native policy, which does not apply to streams. It holds the highest
/// priority, which has no key. RabbitMQ ignores the field.
pub(crate) const NATIVE: &str = "bellwether_native";

/// The field of an export with the keys that have no effect. They still decide to which queue types
/// the policy applies.
pub(crate) const OTHER_KEYS: &str = "bellwether_definition";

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
    let mut definition = fields.object(OTHER_KEYS)?;
    definition.extend(fields.object("definition")?);
    let own_limits = fields.get(NATIVE).map(native_limits).transpose()?;
    // An export has the backoff of a native policy only there.
    if !RETRY_KEYS.iter().any(|key| definition.contains_key(*key)) {
        let mut delays = Settings::default();
        delays.set_backoff(own_limits.and_then(|limits| limits.retries));
        definition.extend(delays.to_json());
    }
    let read = options(&definition, apply_to);
    let (options, mut remarks) = read.map_err(|error| error.at("\"definition\""))?;
    let asked = fields.integer("priority")?.unwrap_or(0);
    let priority = asked.clamp(i16::MIN.into(), i16::MAX.into()) as i16;
    if i64::from(priority) != asked {
        remarks.push(format!("priority {asked} is out of range and becomes {priority}"));
    }
    let policy = Policy { name: PolicyName::new(name)?, pattern, priority, options };
    let mut details = PolicyDetails::from(policy);
    details.apply_to = Some(apply_to);
    let mut source =
        json!({ "pattern": fields.get("pattern"), "definition": definition, "priority": asked });
    if DEDUPLICATION_KEYS.iter().any(|key| definition.contains_key(*key)) {
        source[READS_DEDUPLICATION] = true.into();
    }
    details.source = Some(source.to_string());
    let native = own_limits.and_then(|limits| as_native(&details, limits.max_priority));
    Ok(ParsedPolicy { details: native.unwrap_or(details), remarks })
}

/// Makes `body` an edit of the native policy `current`, for tools that drop unknown fields.
pub fn keep_native(body: &mut Value, current: &PolicyDetails) {
    if let Some(fields) = body.as_object_mut().filter(|_| current.apply_to.is_none()) {
        fields.entry(NATIVE).or_insert_with(|| native_field(current));
    }
}

fn native_field(details: &PolicyDetails) -> Value {
    let max_priority = details.policy.options.limits.max_priority;
    json!(details.apply_to.is_none().then_some(QueueLimits { max_priority, ..Default::default() }))
}

fn native_limits(field: &Value) -> Result<QueueLimits, Invalid> {
    serde_json::from_value(field.clone())
        .map_err(|error| Invalid(format!("{NATIVE:?} is invalid: {error}")))
}

/// The native policy that was shown as `details`. `None` if it has been edited into something that
/// a native policy cannot express.
fn as_native(details: &PolicyDetails, max_priority: Option<u8>) -> Option<PolicyDetails> {
    let given = definition(details);
    let retries = Settings::of_definition(&given).whole_backoff();
    let mut native = PolicyDetails::from(details.policy.clone());
    let options = &mut native.policy.options;
    options.limits = QueueLimits { max_priority, retries, ..options.limits };
    let has_same_targets =
        *options != PolicyOptions::default() && details.apply_to == Some(implied_apply_to(options));
    if options.concerns_queues() {
        let mut further = given.clone();
        further.retain(|key, _| retries.is_none() || !RETRY_KEYS.contains(&key.as_str()));
        set_further_keys(&mut native, &further);
    }
    (has_same_targets && definition(&native) == given).then_some(native)
}

fn implied_apply_to(options: &PolicyOptions) -> ApplyTo {
    match (options.concerns_queues(), options.concerns_exchanges()) {
        (true, true) => ApplyTo::All,
        (false, true) => ApplyTo::Exchanges,
        (_, false) => ApplyTo::Queues,
    }
}

/// The policy as in a definitions file. A converted policy is shown as it was given.
#[must_use]
pub fn to_json(details: &PolicyDetails, host: &VirtualHost) -> Value {
    let PolicyDetails { policy, apply_to, source, .. } = details;
    let apply_to = apply_to.unwrap_or(implied_apply_to(&policy.options));
    let source = source.as_deref().and_then(|source| serde_json::from_str(source).ok());
    let mut shown: Map<String, Value> = source.unwrap_or_else(|| {
        present([
            ("pattern", pattern::from_native(&policy.pattern).into()),
            ("definition", definition(details).into()),
            ("priority", policy.priority.into()),
        ])
    });
    shown.remove(READS_DEDUPLICATION);
    shown.extend(present([
        ("vhost", host.as_str().into()),
        ("name", policy.name.as_str().into()),
        ("apply-to", apply_to.name().into()),
        (NATIVE, native_field(details)),
    ]));
    shown.into()
}

/// The keys of a policy that have an effect.
#[must_use]
pub fn definition(details: &PolicyDetails) -> Map<String, Value> {
    let mut definition = PolicySettings::of(details).settings.to_definition();
    definition.extend(upstream_choice(details).map(|(key, value)| (key.to_owned(), value.into())));
    let alternate = details.policy.options.alternate.as_ref();
    definition.extend(present([(ALTERNATE, alternate.map(ExchangeName::as_str).into())]));
    definition
}

/// A policy's definition merged with `caps`, the JSON definition of an operator policy.
#[must_use]
pub fn capped(definition: &Value, caps: &str) -> Value {
    let mut merged = definition.as_object().cloned().unwrap_or_default();
    // A negative limit is no limit.
    let size = |value: &Value| Some(u64::try_from(integer(value)?).unwrap_or(u64::MAX));
    for (key, cap) in serde_json::from_str::<Map<String, Value>>(caps).unwrap_or_default() {
        let sizes = merged.get(&key).and_then(size).zip(size(&cap));
        if sizes.is_none_or(|(own, cap)| cap < own) {
            merged.insert(key, cap);
        }
    }
    merged.into()
}

/// Whether this is a policy key of RabbitMQ or of Bellwether.
#[must_use]
pub fn is_known_key(key: &str) -> bool {
    key == ALTERNATE || Spec::of_policy_key(key).is_some()
}

fn apply_to(fields: Fields<'_>) -> Result<ApplyTo, Invalid> {
    let name = fields.nonempty("apply-to")?.or(fields.nonempty("apply_to")?).unwrap_or("all");
    ApplyTo::from_name(name).ok_or_else(|| {
        Invalid(format!(
            "\"apply-to\" is {name:?}; use all, exchanges, queues, classic_queues, quorum_queues or \
             streams"
        ))
    })
}

/// The native options to store, and the remarks.
fn options(
    definition: &Map<String, Value>,
    apply_to: ApplyTo,
) -> Result<(PolicyOptions, Vec<String>), Invalid> {
    check_upstreams(Fields(definition))?;
    let for_exchanges = matches!(apply_to, ApplyTo::All | ApplyTo::Exchanges);
    let for_queues = !matches!(apply_to, ApplyTo::Exchanges | ApplyTo::Streams);
    let mut remarks = Vec::new();
    for (key, value) in definition.iter().filter(|(_, value)| !value.is_null()) {
        let why = match Spec::of_policy_key(key).map(|spec| spec.kind) {
            None if key == ALTERNATE && for_exchanges => continue,
            None if key == ALTERNATE => "the policy does not apply to exchanges",
            None => "it has no equivalent",
            Some(Kind::Ignored(why)) => why,
            Some(Kind::Upstreams) => continue,
            Some(_) if apply_to == ApplyTo::Exchanges => "the policy does not apply to queues",
            Some(kind) => {
                let read = kind.read(value).map_err(|why| Invalid(format!("{key:?} {why}")))?;
                if let Some(asked) =
                    integer(value).filter(|n| read.as_i64().is_some_and(|it| it < *n))
                {
                    remarks.push(format!("{key} {asked} is out of range and becomes {read}"));
                }
                continue;
            }
        };
        remarks.push(format!("{key} has no effect: {why}"));
    }
    let mut options = match for_queues {
        true => PolicySettings::of_definition(definition).stored_options(),
        false => PolicyOptions::default(),
    };
    if for_exchanges {
        let alternate = Fields(definition).text(ALTERNATE)?.filter(|name| !name.is_empty());
        options.alternate = alternate.map(ExchangeName::new).transpose()?;
    }
    Ok((options, remarks))
}

fn check_upstreams(definition: Fields<'_>) -> Result<(), Invalid> {
    let mut given = Vec::new();
    for key in UPSTREAM_KEYS {
        given.extend(definition.text(key)?.map(|value| (key, value)));
    }
    match given[..] {
        [(key @ key::UPSTREAM_PATTERN, text)] => Pattern::new(&format!(".*(?:{text}).*"))
            .map(drop)
            .map_err(|error| Invalid(format!("{key:?} is invalid: {error}"))),
        [] | [_] => Ok(()),
        [(one, _), (two, _), ..] => Err(Invalid(format!("set {one:?} or {two:?}, not both"))),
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
        assert_eq!(json!(definition(&details)), json!({"message-ttl": 0, "max-length": 5}));
        let keys: Vec<_> = remarks.iter().filter_map(|remark| remark.split(' ').next()).collect();
        assert_eq!(keys, ["alternate-exchange", "ha-mode", "priority"]);
    }

    #[test]
    fn export_and_import_keep_the_queue_types_to_which_a_policy_applies() {
        let export = |details: &_| crate::export::exported_policy(details, &VirtualHost::default());
        let keys = json!({"ha-mode": "all", "ignore-priorities": true, "max-length-bytes": 5});
        let for_classic =
            parse("p", &json!({"pattern": "^a", "definition": keys})).unwrap().details;
        assert_eq!(export(&for_classic)["definition"], json!({"max-length-bytes": 5}));
        let mut native = PolicyDetails::from(for_classic.policy.clone());
        native.policy.options.limits.max_priority = Some(3);
        for details in [&for_classic, &native] {
            assert_eq!(&parse("p", &export(details)).unwrap().details, details);
        }
        let mut edited = export(&native);
        edited["apply-to"] = "streams".into();
        assert_eq!(parse("p", &edited).unwrap().details.apply_to, Some(ApplyTo::Streams));
    }

    #[test]
    fn a_native_policy_keeps_its_backoff_and_its_queues_when_a_key_is_added() {
        let host = VirtualHost::default();
        let body = json!({"pattern": "^a", "definition": {"delivery-limit": 3}});
        let mut native = PolicyDetails::from(parse("p", &body).unwrap().details.policy);
        let backoff =
            bellwether_client::RetryDelays { first_ms: 5, ..bellwether_options::DEFAULT_RETRIES };
        native.policy.options.limits.retries = Some(backoff);
        let mut shown = to_json(&native, &host);
        shown["definition"]["consumer-timeout"] = 9.into();
        let edited = parse("p", &shown).unwrap().details;
        assert_eq!((&edited.policy, edited.apply_to), (&native.policy, None));
        assert_eq!(json!(definition(&edited)), shown["definition"]);
        assert_eq!(shown["definition"]["delayed-retry-factor"], 2);
        assert_eq!(to_json(&edited, &host), shown);
        let exported = crate::export::exported_policy(&edited, &host);
        assert_eq!(parse("p", &exported).unwrap().details, edited);

        assert_eq!(exported["definition"], json!({"delivery-limit": 3, "consumer-timeout": 9}));
        assert_eq!(
            (&exported[OTHER_KEYS], &exported[NATIVE]),
            (&Value::Null, &json!({"retries": backoff}))
        );

        shown.as_object_mut().unwrap().remove(NATIVE);
        keep_native(&mut shown, &native);
        assert_eq!(parse("p", &shown).unwrap().details, edited);
        shown["apply-to"] = "quorum_queues".into();
        let converted = parse("p", &shown).unwrap().details;
        assert_eq!(PolicySettings::of(&converted).settings.backoff(), Some(backoff));

        let mut of_earlier_release = to_json(&native, &host);
        of_earlier_release["definition"] = json!({"delivery-limit": 3});
        of_earlier_release[NATIVE] = json!({"retries": backoff});
        assert_eq!(parse("p", &of_earlier_release).unwrap().details, native);
    }

    #[test]
    fn export_and_import_keep_whether_a_policy_deduplicates() {
        let keys = json!({"message-deduplication": true, "max-length": 5});
        let body = json!({"pattern": "^a", "definition": keys, "priority": 0});
        let current = parse("p", &body).unwrap().details;
        let mut of_earlier_release = current.clone();
        of_earlier_release.source = Some(body.to_string());
        for (details, in_effect) in
            [(current, keys), (of_earlier_release, json!({"max-length": 5}))]
        {
            let exported = crate::export::exported_policy(&details, &VirtualHost::default());
            assert_eq!(exported["definition"], json!({"max-length": 5}));
            assert_eq!(json!(definition(&details)), in_effect);
            assert_eq!(json!(definition(&parse("p", &exported).unwrap().details)), in_effect);
        }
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
