//! Topic names, filters and aliases, and the routing keys that stand for them on `amq.topic`.

use bellwether_protocol::names::RoutingKey;
use mqtt_proto::TopicName;

use crate::error::require;
use crate::{Error, Publish, Reason};

/// The topic aliases that a client may define.
pub const ALIASES_MAX: u16 = 64;

/// The size of the topics that all aliases of a client stand for.
const ALIASED_BYTES_MAX: usize = 256 * 1024;

/// The whole key of a topic: `/` becomes `.`. It may be too long to send.
pub fn routing_key(topic: &str) -> Result<RoutingKey, Error> {
    RoutingKey::for_matching(&topic.replace('/', "."))
        .map_err(|error| Reason::TopicNameInvalid.because(format!("invalid topic: {error}")))
}

/// The binding key that topic permissions see for a filter: `/` becomes `.`, `+` becomes `*`, and
/// the prefix of a shared subscription is left out.
pub fn binding_key(filter: &str) -> Result<RoutingKey, Error> {
    let invalid = |error| Reason::TopicFilterInvalid.because(format!("invalid filter: {error}"));
    // A share name may not contain control characters either.
    RoutingKey::for_matching(filter).map_err(invalid)?;
    let key = without_group(filter).replace('/', ".").replace('+', "*");
    RoutingKey::for_matching(&key).map_err(invalid)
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

/// If a filter matches a routing key as a binding pattern, the key as a topic with the filter's
/// dots. The key `v1.0.a.b` is `v1.0/a/b` for the filter `v1.0/#`.
pub fn spelled_as(filter: &str, key: &str) -> Option<String> {
    let mut words = key.split('.');
    let mut topic = String::new();
    let mut separator = "";
    for level in without_group(filter).split('/') {
        if level == "#" {
            for word in words {
                topic.extend([separator, word]);
                separator = "/";
            }
            return Some(topic);
        }
        for wanted in level.split('.') {
            let word = words.next().filter(|word| ["+", "*", word].contains(&wanted))?;
            topic.extend([separator, word]);
            separator = ".";
        }
        separator = "/";
    }
    words.next().is_none().then_some(topic)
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
            let bytes: usize = self.0.iter().flatten().map(|topic| topic.len()).sum();
            if bytes > ALIASED_BYTES_MAX {
                let text = format!("the topics of all aliases exceed {ALIASED_BYTES_MAX} bytes");
                return Err(Reason::QuotaExceeded.because(text));
            }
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
        assert_eq!(binding_key("$share/\n/a").unwrap_err().reason, Reason::TopicFilterInvalid);
    }

    #[test]
    fn an_alias_stands_for_its_latest_topic() {
        let mut aliases = Aliases::default();
        let mut resolve = |topic: &str, alias| {
            let mut publish = Publish { id: 0, is_dup: false, alias, message: message(topic) };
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
        assert_eq!(resolve("\n", Some(1)), Err(Reason::TopicNameInvalid));
        let longest = "a".repeat(u16::MAX.into());
        assert!((1..=4).all(|alias| resolve(&longest, Some(alias)).is_ok()));
        assert_eq!(resolve(&longest, Some(5)), Err(Reason::QuotaExceeded));
    }

    #[test]
    fn a_key_gets_the_dots_of_the_filter_that_it_matches() {
        for (filter, key, topic) in [
            ("v1.0/#", "v1.0.a.b", Some("v1.0/a/b")),
            ("v1.0/#", "v1.0", Some("v1.0")),
            ("$share/g.h/+/a.*", "x.a.b", Some("x/a.b")),
            ("a.b", "a.b.c", None),
            ("a.b/+", "a.b", None),
        ] {
            assert_eq!(spelled_as(filter, key).as_deref(), topic, "{filter} {key}");
        }
    }
}
