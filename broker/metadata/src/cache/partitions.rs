//! Partitioned streams in the cache. They have no documents of their own: a stream is a partition
//! of the exchange to which it is bound with an order.

use std::collections::{BTreeSet, HashSet};

use bellwether_coordinator::records::ExchangeRecord;
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
use bellwether_protocol::partitions::{
    PARTITION_COUNT_ARGUMENT, PARTITIONS_MAX, Partition, PartitionedStream, SUPER_STREAM_ARGUMENT,
    partition_order,
};
use bellwether_routing::Target;
use bellwether_shard::names::QueueKind;

use super::Catalog;
use super::tree::Tree;

impl Catalog {
    /// The exchange with its partitions, if it has any or was declared for them.
    #[must_use]
    pub fn partitioned_stream(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
    ) -> Option<PartitionedStream> {
        let tree = self.tree();
        let (record, _) = tree.exchanges.get(&(host.clone(), name.clone()))?;
        let partitions = tree.partitions(host, name);
        let declared = record
            .amqp
            .as_ref()
            .and_then(|it| it.arguments.get(PARTITION_COUNT_ARGUMENT)?.as_u64());
        let missing = declared.unwrap_or(0).saturating_sub(partitions.len() as u64);
        let is_partitioned = is_marked(record) || !partitions.is_empty();
        is_partitioned.then(|| PartitionedStream::new(name.clone(), partitions, missing))
    }

    /// The names of a virtual host's partitioned streams.
    #[must_use]
    pub fn partitioned_stream_names(&self, host: &VirtualHost) -> BTreeSet<ExchangeName> {
        let tree = self.tree();
        let exchanges = tree.exchanges.range((host.clone(), ExchangeName::default())..);
        let marked = exchanges
            .take_while(|((of, _), _)| of == host)
            .filter(|(_, (record, _))| is_marked(record))
            .map(|((_, name), _)| name);
        let queues = tree.names.get(host).into_iter().flat_map(|names| names.values());
        marked.chain(queues.filter_map(|id| tree.parent_of(*id))).cloned().collect()
    }

    /// The partitioned stream of which this queue is a partition.
    #[must_use]
    pub fn partitioned_stream_of(
        &self,
        host: &VirtualHost,
        queue: &QueueName,
    ) -> Option<ExchangeName> {
        let tree = self.tree();
        tree.parent_of(*tree.names.get(host)?.get(queue)?).cloned()
    }

    /// The stream's position among its siblings, if it is a partition.
    #[must_use]
    pub fn partition_index(&self, stream: QueueId) -> Option<usize> {
        let tree = self.tree();
        let definition = tree.as_declared(stream)?;
        let partitions = tree.partitions(&definition.virtual_host, tree.parent_of(stream)?);
        partitions.iter().position(|partition| partition.stream == definition.name)
    }
}

impl Tree {
    /// The replica sets of a new stream's fellow partitions. The stream is not bound yet, so it
    /// counts as a partition of `NAME` if it is called `NAME-SUFFIX`. AMQP clients, imports and
    /// restores therefore get the same placement as a declaration of the whole stream.
    pub fn sibling_replicas(
        &self,
        id: QueueId,
        host: &VirtualHost,
        name: &QueueName,
    ) -> Vec<&[BrokerId]> {
        let Some(names) = self.names.get(host).filter(|_| QueueKind::of(id).is_stream()) else {
            return Vec::new();
        };
        let Some(prefix) = self.sibling_prefix(host, name) else { return Vec::new() };
        names
            .range(prefix.clone()..)
            .take_while(|(other, _)| other.as_str().starts_with(prefix.as_str()))
            .take(4 * usize::from(PARTITIONS_MAX))
            .filter(|(_, id)| QueueKind::of(**id).is_stream())
            .filter_map(|(_, id)| Some(self.queue(*id)?.1.replicas.as_slice()))
            .collect()
    }

    /// `NAME-`, if a stream of this name is placed as a partition of `NAME`.
    pub fn sibling_prefix(&self, host: &VirtualHost, name: &QueueName) -> Option<QueueName> {
        let name = name.as_str();
        name.rmatch_indices('-').find_map(|(at, _)| {
            let exchange = ExchangeName::new(&name[..at]).ok()?;
            let (record, _) = self.exchanges.get(&(host.clone(), exchange))?;
            QueueName::new(&name[..=at]).ok().filter(|_| is_marked(record))
        })
    }

    fn parent_of(&self, id: QueueId) -> Option<&ExchangeName> {
        if !QueueKind::of(id).is_stream() {
            return None;
        }
        let bindings = self.queue_bindings(id)?.iter();
        let ordered = bindings.filter(|binding| partition_order(&binding.arguments).is_some());
        ordered.map(|binding| &binding.exchange).min()
    }

    fn partitions(&self, host: &VirtualHost, name: &ExchangeName) -> Vec<Partition> {
        let mut ordered = Vec::new();
        for (binding, target) in self.routing.bindings_from(host, name) {
            if matches!(target, Target::Queue(id) if QueueKind::of(*id).is_stream())
                && let Some(order) = partition_order(&binding.arguments)
                && let Some(stream) = binding.destination.queue()
            {
                ordered.push((order, stream, &binding.routing_key));
            }
        }
        ordered.sort_unstable();
        let mut seen = HashSet::new();
        ordered.retain(|(_, stream, _)| seen.insert(*stream));
        ordered
            .into_iter()
            .map(|(_, stream, key)| Partition::new(stream.clone(), key.clone()))
            .collect()
    }
}

fn is_marked(record: &ExchangeRecord) -> bool {
    let mark = record.amqp.as_ref().and_then(|amqp| amqp.arguments.get(SUPER_STREAM_ARGUMENT));
    mark.is_some_and(|mark| mark.as_bool() != Some(false))
}

#[cfg(test)]
mod tests {
    use bellwether_coordinator::records::AmqpDeclaration;
    use bellwether_protocol::client::ExchangeKind;

    use super::*;
    use crate::test_support::{TestBroker, host, options, queue};

    fn declaration(argument: &str, value: serde_json::Value) -> AmqpDeclaration {
        let mut amqp = AmqpDeclaration { durable: true, ..AmqpDeclaration::default() };
        amqp.arguments.insert(argument.to_owned(), value);
        amqp
    }

    #[tokio::test]
    async fn partitions_that_are_created_at_once_avoid_each_other() {
        let broker = TestBroker::new().await;
        broker.declare("earlier").await;
        let _other = TestBroker::join(broker.embedded.clone(), 2, Vec::new()).await;
        broker.until("both are live", |catalog| catalog.live_brokers().len() == 2).await;
        let name = ExchangeName::new("s").unwrap();
        let mark = declaration(SUPER_STREAM_ARGUMENT, true.into());
        let declarations = &broker.declarations;
        declarations
            .create_exchange(&host(), &name, ExchangeKind::Direct.into(), mark)
            .await
            .unwrap();
        let create = async |name: &str| {
            let amqp = Some(declaration("x-queue-type", "stream".into()));
            let created =
                declarations.create_queue(&host(), &queue(name), options(1), amqp, false).await;
            created.unwrap().0.queue
        };
        let (first, second) = tokio::join!(create("s-0"), create("s-1"));
        let tree = broker.catalog.tree();
        assert_ne!(tree.queue(first).unwrap().1.replicas, tree.queue(second).unwrap().1.replicas);
    }
}
