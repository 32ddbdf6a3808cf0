//! Routing keys with slashes. A topic permission sees `cmd/valve` as one word, but MQTT subscribers
//! see two levels, which the permission calls `cmd.valve`.

use bellwether_identity::KeyForms;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::service::CatalogHandle;
use super::{Operation, Rights};

/// Replacements for a slash: a character that permissions do not name, and a dot between altered
/// words. A permission that allows one of them, but not the dotted key, forbids that topic.
const CONTROL_SEPARATORS: [&str; 2] = ["~", "x.x"];

impl Rights {
    /// Whether a permitted key must not reach topic subscribers.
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
        let asks_service = user.service().is_some() && self.may_be_topic_exchange(exchange);
        let has_rules = pattern.is_some() || asks_service;
        if !has_rules || !catalog.leads_to_topics(&self.host, exchange) {
            return Ok(false);
        }
        let log = catalog.topic_log(&self.host);
        // Without MQTT and STOMP, a service gets only the requests that RabbitMQ sends.
        if log.is_none() && asks_service {
            return Ok(true);
        }
        let is_wanted = || log.map_or(Some(false), |log| catalog.is_wanted(&[log], [key], None));
        let is_unwanted = asks_service && is_wanted() == Some(false);
        let mut refusal = match self.evaded_refusal(exchange, key, is_unwanted) {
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
    fn evaded_refusal(
        &self,
        exchange: &ExchangeName,
        key: &RoutingKey,
        is_unwanted: bool,
    ) -> Result<Option<ErrorBody>, ErrorBody> {
        let with = |separator: &str| {
            self.permission_spelling(&key.as_str().replace('/', separator)).into_owned()
        };
        let forms = KeyForms { dotted: with("."), controls: CONTROL_SEPARATORS.map(with) };
        if let Some(outside) = self.outside() {
            let published = self.permission_spelling(key.as_str());
            return self.outside_refusal_of_forms(
                outside,
                exchange.as_str(),
                &published,
                &forms,
                is_unwanted,
            );
        }
        let check = |form: &String| self.check_stored_key(Operation::Publish, exchange, form);
        let is_evaded = |_: &ErrorBody| forms.controls.iter().any(|form| check(form).is_ok());
        Ok(check(&forms.dotted).err().filter(is_evaded))
    }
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
            (r"(?!cmd\.)[\w./]+", "cmd/valve", true),
            (r"sensor/.*|\w+\.\w+", "sensor/a/b", false),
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
            let refusal = access.rights().evaded_refusal(&exchange, &key, false).unwrap();
            assert_eq!(refusal.is_some(), is_evaded, "{write} {key}");
        }
    }
}
