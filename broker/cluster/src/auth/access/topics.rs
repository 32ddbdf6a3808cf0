//! Topic permissions: the routing keys with which a user may publish to an exchange or bind to it.

use bellwether_coordinator::users::Pattern;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::sparkplug;

use super::service::CatalogHandle;
use super::{Operation, Rights};

/// `{client_id}`, as a stored pattern has it.
const CLIENT_ID: &str = r"\{client_id\}";

/// A character that separates nothing, and that permissions do not name.
const NO_SEPARATOR: &str = "~";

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

    /// Whether a permitted key must not reach topic subscribers. A permission sees `cmd/valve` as one
    /// word, but MQTT sees two levels, which the permission calls `cmd.valve`.
    ///
    /// # Errors
    /// The message would reach a subscriber, or the login service is unavailable.
    pub fn must_spare_subscribers(
        &self,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<bool, ErrorBody> {
        let (Some(user), Some(CatalogHandle(catalog))) = (&self.user, &self.catalog) else {
            return Ok(false);
        };
        if !key.as_str().contains('/') || exchange.is_default() {
            return Ok(false);
        }
        // A scope's wildcard matches a dot wherever it matches a slash.
        let pattern = user.topics(&self.host, exchange).and_then(|keys| keys.write.as_deref());
        let has_rules = pattern.is_some() || user.service().is_some();
        if !has_rules || !catalog.leads_to_topics(&self.host, exchange) {
            return Ok(false);
        }
        let log = catalog.topic_log(&self.host);
        // A service that was written for slashes alone may fail on other forms of a key.
        if log.is_none() && user.service().is_some() {
            return Ok(true);
        }
        let is_wanted = || log.map_or(Some(false), |log| catalog.is_wanted(&[log], [key], None));
        let mut refusal = match self.evaded_refusal(exchange, key) {
            Ok(Some(refusal)) => refusal,
            Ok(None) => return Ok(false),
            Err(_) if is_wanted() == Some(false) => return Ok(true),
            Err(outage) => return Err(outage),
        };
        if is_wanted() != Some(true) {
            return Ok(true);
        }
        refusal.message +=
            &format!(". Subscribers would get the key {:?} as that topic", key.as_str());
        Err(refusal)
    }

    /// The refusal of a permitted key's dotted form, unless the permission is written with slashes.
    /// Such a permission also refuses the key with another character in their place.
    fn evaded_refusal(
        &self,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<Option<ErrorBody>, ErrorBody> {
        let refusal_with = |separator: &str| {
            let respelled = RoutingKey::for_matching(&key.as_str().replace('/', separator));
            match self.check_topic(Operation::Publish, exchange, respelled.as_ref().unwrap_or(key))
            {
                Err(refusal) if refusal.code == ErrorCode::AccessRefused => Ok(Some(refusal)),
                checked => checked.map(|()| None),
            }
        };
        let Some(refusal) = refusal_with(".")? else { return Ok(None) };
        let names_slashes = refusal_with(NO_SEPARATOR)?.is_some();
        Ok((!names_slashes).then_some(refusal))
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
        // Both spellings reach the same devices, so the dotted one must get around no rule.
        let escapes = || self.catalog.as_ref().is_some_and(|it| it.0.escapes_sparkplug());
        let escaped = sparkplug::escaped(key.as_str(), '.').filter(|_| escapes());
        let key = escaped.as_deref().unwrap_or(key.as_str());
        if let Some(outside) = user.outside() {
            return self.check_outside_key(outside, operation, exchange.as_str(), key);
        }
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
    use std::sync::Arc;

    use bellwether_coordinator::users::UserRecord;
    use bellwether_protocol::client::TopicPermission;
    use bellwether_protocol::names::{UserName, VirtualHost};

    use super::*;
    use crate::auth::{Access, User};

    #[test]
    fn a_slash_evades_only_a_pattern_that_does_not_permit_it_by_name() {
        let exchange = ExchangeName::new("amq.topic").unwrap();
        for (write, key, is_evaded) in [
            (r"(?!cmd\.).*", "cmd/valve", true),
            (r"(?!cmd\.).*", "state/valve", false),
            (r"(?!cmd\.|tmp/).*", "cmd/valve", true),
            (r"state\.[^.]+", "state.a/b", true),
            (r"state/.*", "state/valve", false),
            (r"[^/]+/state", "valve/state", false),
            (r"[\w/]+", "state/valve", false),
        ] {
            let host = VirtualHost::default();
            let permission = TopicPermission {
                virtual_host: host.clone(),
                exchange: exchange.clone(),
                write: write.to_owned(),
                read: String::new(),
                rabbitmq: Default::default(),
            };
            let mut record = UserRecord::default();
            record.topics.insert((host.clone(), exchange.clone()), permission);
            let user = User::new(UserName::new("u").unwrap(), record);
            let access = Access::new(Some(Arc::new(user)), host);
            let key = RoutingKey::new(key).unwrap();
            access.rights().check_topic(Operation::Publish, &exchange, &key).unwrap();
            let refusal = access.rights().evaded_refusal(&exchange, &key).unwrap();
            assert_eq!(refusal.is_some(), is_evaded, "{write} {key}");
        }
    }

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
