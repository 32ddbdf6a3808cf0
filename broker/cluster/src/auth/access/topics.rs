//! Topic permissions: the routing keys with which a user may publish to an exchange or bind to it.

use std::borrow::Cow;

use bellwether_coordinator::users::Pattern;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::sparkplug;

use super::{Operation, Rights};

/// `{client_id}`, as a stored pattern has it.
const CLIENT_ID: &str = r"\{client_id\}";

impl Rights {
    /// Whether the permission to publish to an exchange may differ between routing keys.
    #[must_use]
    pub fn depends_on_key(&self, exchange: &ExchangeName) -> bool {
        exchange.is_default()
            || (self.service().is_some() && self.may_be_topic_exchange(exchange))
            || self.outside().is_some_and(|outside| {
                outside.identity.grants.restricts_keys(self.host_name(), exchange.as_str())
            })
            || self.user.as_ref().is_some_and(|user| user.topics(&self.host, exchange).is_some())
    }

    pub(super) fn check_topic(
        &self,
        operation: Operation,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<(), ErrorBody> {
        let Some(user) = &self.user else { return Ok(()) };
        if user.service().is_some() && !self.may_be_topic_exchange(exchange) {
            return Ok(());
        }
        let key = self.permission_spelling(key.as_str());
        match user.outside() {
            Some(outside) => self.check_outside_key(outside, operation, exchange.as_str(), &key),
            None => self.check_stored_key(operation, exchange, &key),
        }
    }

    /// Both Sparkplug spellings reach the same devices, so the dotted one must get around no rule.
    fn permission_spelling<'a>(&self, key: &'a str) -> Cow<'a, str> {
        let escapes = || self.catalog.as_ref().is_some_and(|it| it.0.escapes_sparkplug());
        let escaped = sparkplug::escaped(key, '.').filter(|_| escapes());
        escaped.map_or(Cow::Borrowed(key), Cow::Owned)
    }

    fn check_stored_key(
        &self,
        operation: Operation,
        exchange: &ExchangeName,
        key: &str,
    ) -> Result<(), ErrorBody> {
        let Some(user) = &self.user else { return Ok(()) };
        let Some(keys) = user.topics(&self.host, exchange) else { return Ok(()) };
        let client_id = self.client_id.as_deref();
        if operation.of(keys).is_some_and(|pattern| permits(pattern, client_id, key)) {
            return Ok(());
        }
        let text = format!(
            "user {} may not {} topic {:?} of exchange {exchange} in virtual host {}; an \
             administrator can change its topic permissions in the HTTP API",
            user.name,
            operation.name(),
            key,
            self.host,
        );
        Err(ErrorBody::not_done(ErrorCode::AccessRefused, text))
    }
}

/// Whether a topic permission names the Sparkplug namespace, and so applies to both its spellings.
#[must_use]
pub fn names_sparkplug_namespace(pattern: &str) -> bool {
    let (names_dotted, names_escaped) = named_spellings(pattern);
    names_dotted || names_escaped
}

/// A Sparkplug key in its other spelling, if `pattern` is written for that one alone. A change of
/// `mqtt-sparkplug` then neither revokes nor widens the permission.
fn in_spelling_of(pattern: &str, key: &str) -> Option<String> {
    let other = sparkplug::other_spelling(key)?;
    let is_escaped = sparkplug::unescaped(key, '.').is_some();
    let (names_dotted, names_escaped) = named_spellings(pattern);
    (names_dotted != names_escaped && names_escaped != is_escaped).then_some(other)
}

/// Whether `pattern` has the namespace with a dot, and whether it has the escaped one.
fn named_spellings(pattern: &str) -> (bool, bool) {
    // Reduces forms such as `v1\.`, `v1[.]` and `v\d+\.` to `v0\.`.
    let plain = pattern.replace(r"\d", "0").replace("[0-9]", "0").replace("[.]", r"\.");
    let plain =
        plain.replace(|it: char| it.is_ascii_digit(), "0").replace(['(', ')', '+', '*'], "");
    let names_dotted = plain.contains("sp") && (plain.contains(r"v0\.") || plain.contains("v0.0"));
    (names_dotted, plain.contains("v0___"))
}

/// Matches `key` with the client's id in place of the variable. An id with a separator or a wildcard
/// is not expanded, because it would reach into the topics of other clients.
fn permits(pattern: &Pattern, client_id: Option<&str>, key: &str) -> bool {
    let respelled = in_spelling_of(pattern.as_str(), key);
    let key = respelled.as_deref().unwrap_or(key);
    let is_one_level = |id: &&str| !id.is_empty() && !id.contains(['.', '/', '*', '#', '+']);
    let Some(id) = client_id.filter(is_one_level).filter(|_| pattern.as_str().contains(CLIENT_ID))
    else {
        return pattern.permits(key);
    };
    // A compiled pattern is larger than the rest of a connection, so only the result is cached.
    let expanded = pattern.as_str().replace(CLIENT_ID, &format!("(?u:{})", Pattern::escape(id)));
    Pattern::new(&expanded).is_ok_and(|pattern| pattern.permits(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_id_is_literal_text_and_stays_within_one_level() {
        let pattern = Pattern::new(r"\{client_id\}\..*|public").unwrap();
        for (id, key, expected) in [
            (Some("a"), "a.x", true),
            (Some("a"), "b.x", false),
            (Some("a|b"), "b.x", false),
            (Some("a|ü"), "a|ü.x", true),
            (Some("a.b"), "a.b.x", false),
            (Some("*"), "*.x", false),
            (Some("*"), "public", true),
            (None, "a.x", false),
        ] {
            assert_eq!(permits(&pattern, id, key), expected, "{id:?} {key}");
        }
    }
}
