//! Routing keys with slashes. A topic permission sees `cmd/valve` as one word, but MQTT subscribers
//! see two levels, which the permission calls `cmd.valve`.

use bellwether_coordinator::users::Pattern;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::service::CatalogHandle;
use super::{Operation, Rights};

impl Rights {
    /// Whether a permitted key needs [`Rights::may_reach_subscribers`] for each message.
    pub fn must_spare_subscribers(&self, exchange: &ExchangeName, key: &RoutingKey) -> bool {
        let Some(CatalogHandle(catalog)) = &self.catalog else { return false };
        let has_slash = key.as_str().contains('/') && !exchange.is_default();
        if !has_slash || !self.depends_on_key(exchange) {
            return false;
        }
        // Without MQTT and STOMP, a service gets only the requests that RabbitMQ sends.
        catalog.leads_to_topics(&self.host, exchange)
            && (catalog.topic_log(&self.host).is_none() && self.service().is_some()
                || self.check_dotted(Operation::PublishTentatively, exchange, key).is_err())
    }

    /// Checks that a permitted key may reach topic subscribers.
    ///
    /// # Errors
    /// Its dotted form is not permitted, or the login service is unavailable.
    pub fn may_reach_subscribers(
        &self,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<(), ErrorBody> {
        self.check_dotted(Operation::Publish, exchange, key)
    }

    fn check_dotted(
        &self,
        operation: Operation,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<(), ErrorBody> {
        let key = key.printable();
        let key = key.as_str();
        let dotted = RoutingKey::for_matching(&key.replace('/', "."))
            .map_err(|error| ErrorBody::not_done(ErrorCode::InvalidName, error.to_string()))?;
        self.check_topic(operation, exchange, &dotted).map_err(|mut error| {
            let pattern = Pattern::escape(dotted.as_str());
            error.message = format!(
                "the key {key:?} reaches topic subscribers only under a permission for \
                 ^{pattern}$: {}",
                error.message
            );
            error
        })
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
    fn a_key_reaches_subscribers_only_if_its_dotted_form_is_permitted() {
        let exchange = ExchangeName::new("amq.topic").unwrap();
        for (write, key, missing) in [
            (r"(?!cmd\.).*", "cmd/valve", Some(r"^cmd\.valve$")),
            (r"(?!cmd\.).*", "state/valve", None),
            (r"(?!site\.cmd\.)site[./].*", "site/cmd/valve", Some(r"^site\.cmd\.valve$")),
            (r"(?!site\.cmd\.)site[./].*", "site/state/valve", None),
            (r"state\.[^.]+", "state.a/b", Some(r"^state\.a\.b$")),
            (r"state/.*", "state/valve", Some(r"^state\.valve$")),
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
            let checked = access.rights().may_reach_subscribers(&exchange, &key);
            match missing {
                Some(pattern) => assert!(checked.unwrap_err().message.contains(pattern), "{key}"),
                None => checked.unwrap(),
            }
        }
    }
}
