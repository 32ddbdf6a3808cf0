//! Renames the backlogs of a cluster's own links for the cluster that they are restored into.
//!
//! A link from an exchange reads a queue whose name has the id of the link's cluster. Under its old
//! name, that queue would have no consumer, and would keep receiving messages.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use bellwether_client::QueueName;
use bellwether_protocol::federation::DOWNSTREAM_NAME;
use bellwether_shovel::Link;

use crate::data::Contents;
use crate::definitions::Definitions;

/// Renames those queues and their exchanges in the backup of one virtual host. The backlogs of
/// other clusters' links keep their names, and so do the `source_queues` that shovels drain.
pub fn adopt(
    definitions: &mut Definitions,
    messages: &mut Contents,
    source_queues: &BTreeSet<String>,
    cluster_id: &str,
) {
    let from = format!("bellwether-{}", messages.cluster_id());
    let to = format!("bellwether-{cluster_id}");
    let mut queues = BTreeMap::new();
    for old in definitions.queues.keys().filter(|name| !source_queues.contains(*name)) {
        let new = Link::moved_identity(old, &from, &to).and_then(|new| QueueName::new(new).ok());
        if let Some(new) = new.filter(|new| !definitions.queues.contains_key(new.as_str())) {
            queues.insert(old.clone(), new);
        }
    }
    let queue = |name: String| queues.get(&name).map_or(name, ToString::to_string);
    // The name of a link's exchange is that of its queue, and one more word.
    let exchange = |name: String| {
        let parts = name.rsplit_once(' ');
        let new = parts.and_then(|(queue, word)| Some(format!("{} {word}", queues.get(queue)?)));
        new.unwrap_or(name)
    };
    // The link declares its exchange again, and a repeated restore must find it unchanged.
    for (name, declaration) in &mut definitions.amqp.exchanges {
        if let Some(downstream) = declaration.arguments.get_mut(DOWNSTREAM_NAME)
            && exchange(name.clone()) != *name
        {
            *downstream = to.as_str().into();
        }
    }
    rename_keys(&mut definitions.queues, queue);
    rename_keys(&mut definitions.amqp.queues, queue);
    rename_keys(&mut definitions.placements, queue);
    rename_keys(&mut definitions.earlier_values, queue);
    rename_keys(&mut definitions.exchanges, exchange);
    rename_keys(&mut definitions.amqp.exchanges, exchange);
    definitions.paused = take(&mut definitions.paused).into_iter().map(queue).collect();
    for mut binding in take(&mut definitions.bindings) {
        binding.exchange = exchange(binding.exchange);
        binding.destination = binding.destination.map(exchange);
        binding.queue = queue(binding.queue);
        definitions.bindings.insert(binding);
    }
    rename_keys(&mut messages.queues, queue);
    messages.new_names = queues;
}

fn rename_keys<T>(map: &mut BTreeMap<String, T>, rename: impl Fn(String) -> String) {
    *map = take(map).into_iter().map(|(name, value)| (rename(name), value)).collect();
}
