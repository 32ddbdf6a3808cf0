//! The queues that deduplicate by message id. Only in their virtual hosts do delay queues have to
//! store who published a message.

use std::collections::{HashMap, HashSet};

use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::deduplication::DeduplicateBy;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::VirtualHost;

/// Has no empty set.
#[derive(Debug, Default)]
pub(crate) struct ByMessageId(HashMap<VirtualHost, HashSet<QueueId>>);

impl ByMessageId {
    pub fn is_used_in(&self, host: &VirtualHost) -> bool {
        self.0.contains_key(host)
    }

    pub fn update(&mut self, effective: &QueueDefinition) {
        let settings = effective.behavior.deduplication.as_ref();
        if settings.is_some_and(|settings| settings.by == DeduplicateBy::MessageId) {
            self.0.entry(effective.virtual_host.clone()).or_default().insert(effective.queue);
        } else {
            self.remove(effective);
        }
    }

    pub fn remove(&mut self, definition: &QueueDefinition) {
        let Some(queues) = self.0.get_mut(&definition.virtual_host) else { return };
        queues.remove(&definition.queue);
        if queues.is_empty() {
            self.0.remove(&definition.virtual_host);
        }
    }
}
