//! Topic names, filters and aliases, and the routing keys that stand for them on `amq.topic`.

use bellwether_protocol::names::RoutingKey;
use mqtt_proto::TopicName;

use crate::error::require;
use crate::{Error, Publish, Reason};

/// The topic aliases that a client may define. Each holds up to 255 bytes.
pub const ALIASES_MAX: u16 = 64;

/// The routing key of a topic: `/` becomes `.`.
pub fn routing_key(topic: &str) -> Result<RoutingKey, Error> {
    RoutingKey::new(topic.replace('/', "."))
        .map_err(|error| Reason::TopicNameInvalid.because(format!("invalid topic: {error}")))
}

/// The binding key that topic permissions see for a filter: `/` becomes `.`, `+` becomes `*`, and
/// the prefix of a shared subscription is left out.
pub fn binding_key(filter: &str) -> Result<RoutingKey, Error> {
    let invalid = |error| Reason::TopicFilterInvalid.because(format!("invalid filter: {error}"));
    // The whole filter must be within a key's limits too, including a share name.
    RoutingKey::new(filter).map_err(invalid)?;
    let key = without_group(filter).replace('/', ".").replace('+', "*");
    RoutingKey::new(key).map_err(invalid)
}

/// Whether a valid filter, which may be shared, matches `topic`.
pub fn matches(filter: &str, topic: &str) -> bool {
    let filter = without_group(filter);
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    let mut levels = topic.split('/');
    for wanted in filter.split('/') {
        if wanted == "#" {
            return true;
        }
        if !levels.next().is_some_and(|level| wanted == "+" || wanted == level) {
            return false;
        }
    }
    levels.next().is_none()
}

fn without_group(filter: &str) -> &str {
    let shared = filter.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
    shared.map_or(filter, |(_group, filter)| filter)
}

/// The topic aliases of one connection (MQTT-3.3.2-7).
#[derive(Debug, Default)]
pub struct Aliases(Vec<Option<TopicName>>);

impl Aliases {
    /// Records the alias that `publish` defines, or fills in the topic that it stands for.
    pub fn resolve(&mut self, publish: &mut Publish) -> Result<(), Error> {
        let topic = &mut publish.message.topic;
        let Some(alias) = publish.alias.take() else {
            return require(!topic.is_empty(), Reason::ProtocolError, "a PUBLISH needs a topic");
        };
        if !(1..=ALIASES_MAX).contains(&alias) {
            let text = format!("invalid topic alias {alias}; use 1 to {ALIASES_MAX}");
            return Err(Reason::TopicAliasInvalid.because(text));
        }
        let index = usize::from(alias) - 1;
        if index >= self.0.len() {
            self.0.resize(index + 1, None);
        }
        let slot = &mut self.0[index];
        if topic.is_empty() {
            let unknown = || Reason::ProtocolError.because(format!("unknown topic alias {alias}"));
            *topic = slot.clone().ok_or_else(unknown)?;
        } else {
            routing_key(topic)?;
            *slot = Some(topic.clone());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::tests::message;

    #[test]
    fn filters_match_whole_levels() {
        for (filter, topic) in [("a/#", "a"), ("+/+", "/"), ("$share/g/+", "a.b"), ("$a/#", "$a/b")]
        {
            assert!(matches(filter, topic), "{filter} {topic}");
        }
        for (filter, topic) in [("a/+", "a"), ("a", "a/"), ("#", "$a"), ("a/b", "a.b"), ("*", "a")]
        {
            assert!(!matches(filter, topic), "{filter} {topic}");
        }
    }

    #[test]
    fn a_group_name_cannot_satisfy_a_topic_permission() {
        assert_eq!(binding_key("$share/mine/a/+/#").unwrap().as_str(), "a.*.#");
        let long = format!("$share/{}/a", "g".repeat(255));
        assert_eq!(binding_key(&long).unwrap_err().reason, Reason::TopicFilterInvalid);
    }

    #[test]
    fn an_alias_stands_for_its_latest_topic() {
        let mut aliases = Aliases::default();
        let mut resolve = |topic: &str, alias| {
            let mut publish = Publish { id: 0, alias, message: message(topic) };
            let resolved = aliases.resolve(&mut publish).map_err(|error| error.reason);
            resolved.map(|()| publish.message.topic.to_string())
        };
        for topic in ["a", "b"] {
            assert_eq!(resolve(topic, Some(ALIASES_MAX)).as_deref(), Ok(topic));
            assert_eq!(resolve("", Some(1)), Err(Reason::ProtocolError));
            assert_eq!(resolve("", Some(ALIASES_MAX)).as_deref(), Ok(topic));
        }
        assert_eq!(resolve("", None), Err(Reason::ProtocolError));
        assert_eq!(resolve("a", Some(0)), Err(Reason::TopicAliasInvalid));
        assert_eq!(resolve("a", Some(ALIASES_MAX + 1)), Err(Reason::TopicAliasInvalid));
        assert_eq!(resolve(&"a".repeat(256), Some(1)), Err(Reason::TopicNameInvalid));
    }
}
