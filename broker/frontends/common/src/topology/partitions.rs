//! Declaring, deleting and finding partitioned streams, for every protocol. Such a stream consists
//! of an exchange, streams and bindings. All of them are admitted before the first is changed.
//!
//! The exchange is created first and deleted last, and it records the number of partitions. A change
//! that was interrupted is therefore visible, and repeating it completes it.

use std::collections::BTreeSet;

use bellwether_admission::Admission;
use bellwether_cluster::metadata::{Catalog, Declarations, Unless, check_redeclared};
use bellwether_coordinator::records::{AmqpDeclaration, QueueDefinition};
use bellwether_protocol::client::{Binding, ExchangeKind, QueueOptions, Request};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, VirtualHost};
use bellwether_protocol::partitions::{
    PARTITION_COUNT_ARGUMENT, PARTITIONS_MAX, Partition, PartitionedStream, SUPER_STREAM_ARGUMENT,
};
use bellwether_protocol::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;

use super::service::{COORDINATOR_WAIT, Topology};

/// The partitions that are deleted together. Hundreds would delay a slow coordinator's heartbeats.
const DELETES_AT_ONCE: usize = 16;

/// A page ends once it lists this many streams and partitions.
const PAGE_ENTRIES: usize = 1024;

/// A partitioned stream as a client wants it.
pub struct PartitionedDeclaration {
    pub name: ExchangeName,
    pub partitions: Vec<Partition>,
    /// The options and the declaration of each partition.
    pub options: QueueOptions,
    pub declaration: AmqpDeclaration,
}

/// What one declaration has created so far.
#[derive(Default)]
struct Created {
    exchange: bool,
    streams: Vec<QueueId>,
}

/// The partitioned streams of one connection's virtual host.
#[derive(Clone, Copy)]
pub struct Partitions<'a> {
    topology: &'a Topology,
    admission: &'a Admission,
}

impl Topology {
    #[must_use]
    pub fn partitions<'a>(&'a self, admission: &'a Admission) -> Partitions<'a> {
        Partitions { topology: self, admission }
    }
}

impl<'a> Partitions<'a> {
    /// Creates a partitioned stream, or the parts that it lacks. Returns `false` if it was complete.
    pub fn declare(
        self,
        wanted: &'a PartitionedDeclaration,
    ) -> BoxFuture<'a, Result<bool, ErrorBody>> {
        Box::pin(async move {
            wanted.validate()?;
            self.admit_parts(wanted)?;
            if let Err(error) = self.catch_up().await {
                // Nothing can have changed while the coordinator is down for everyone.
                self.topology.relay()?.check_coordinator_is_down().await?;
                if !self.is_declared(wanted)? {
                    return Err(error);
                }
                return Ok(false);
            }
            if self.is_declared(wanted)? {
                // The earlier declaration may have ended before all brokers had its bindings.
                let parts = wanted.parts();
                let mut confirms = Vec::new();
                for (_, binding) in &parts {
                    confirms.push(self.topology.confirm_binding(self.host(), binding));
                }
                join_all(confirms).await;
                return Ok(false);
            }
            let mut created = Created::default();
            let result = match self.create_parts(wanted, &mut created).await {
                Ok(()) => Ok(true),
                Err(error) => Err(self.undo(&wanted.name, created, error).await),
            };
            self.topology.propagate().await;
            result
        })
    }

    /// Deletes the partitions and their exchange.
    pub fn delete(self, name: &'a ExchangeName) -> BoxFuture<'a, Result<(), ErrorBody>> {
        Box::pin(async move {
            let host = self.host();
            let exchange = self
                .admission
                .request(Request::DeleteExchange { exchange: name.clone(), if_unused: false })?;
            self.catch_up().await?;
            let mut streams = Vec::new();
            for partition in self.cached(name)?.partitions {
                let queue = partition.stream;
                let Some(id) = self.catalog().queue_named(host, &queue) else { continue };
                let request = Request::DeleteQueue { queue, if_unused: false, if_empty: false };
                streams.push((id, self.admission.request(request)?));
            }
            let mut deletes = Vec::new();
            for (id, admitted) in streams {
                deletes.push(
                    admitted.execute(move |_| self.topology.delete_by_id(host, id, false, false)),
                );
            }
            while !deletes.is_empty() {
                let together = deletes.split_off(deletes.len().saturating_sub(DELETES_AT_ONCE));
                for deleted in join_all(together).await {
                    unless_gone(deleted.map(drop))?;
                }
            }
            let delete = self.declarations().delete_exchange(host, name, Unless::Nothing);
            unless_gone(exchange.execute(|_| delete).await)?;
            self.topology.propagate().await;
            Ok(())
        })
    }

    /// Looks up a partitioned stream, which another broker may have declared a moment ago. The user
    /// needs some permission on it or on one of its partitions.
    pub async fn find(&self, name: &ExchangeName) -> Result<PartitionedStream, ErrorBody> {
        let is_complete = self.cached(name).is_ok_and(|found| found.missing == 0);
        if !self.catalog().is_complete() || !is_complete && self.catalog().is_connected() {
            self.catch_up().await?;
        }
        let found = self.cached(name);
        if !found.as_ref().is_ok_and(|found| self.can_see(found)) {
            self.admission.passive_declare(name.as_str())?;
        }
        found
    }

    /// A page of the visible partitioned streams that follow `after`.
    #[must_use]
    pub fn list(&self, after: Option<&ExchangeName>) -> Vec<PartitionedStream> {
        let mut page = Vec::new();
        let mut entries = 0;
        for name in self.catalog().partitioned_stream_names(self.host()) {
            if Some(&name) > after
                && entries < PAGE_ENTRIES
                && let Ok(found) = self.cached(&name)
                && self.can_see(&found)
            {
                entries += 1 + found.partitions.len();
                page.push(found);
            }
        }
        page
    }

    fn admit_parts(&self, wanted: &PartitionedDeclaration) -> Result<(), ErrorBody> {
        let exchange = wanted.name.clone();
        self.admission
            .request(Request::DeclareExchange { exchange, options: ExchangeKind::Direct.into() })?;
        for (partition, binding) in wanted.parts() {
            let queue = partition.stream.clone();
            self.admission
                .request(Request::DeclareQueue { queue, options: wanted.options.clone() })?;
            self.admission.request(Request::Bind(binding))?;
        }
        Ok(())
    }

    /// Whether all parts exist. Fails if one that exists contradicts the declaration.
    fn is_declared(&self, wanted: &PartitionedDeclaration) -> Result<bool, ErrorBody> {
        let catalog = self.catalog();
        let host = self.host();
        for partition in &wanted.partitions {
            if let Some(found) = catalog.find_queue(host, &partition.stream) {
                wanted.check_same(&found)?;
            }
        }
        if catalog.find_exchange(host, &wanted.name).is_none() {
            return Ok(false);
        }
        if let Some(found) = catalog.partitioned_stream(host, &wanted.name) {
            if found.missing == 0 && found.partitions == wanted.partitions {
                return Ok(true);
            }
            let is_in_place = |(partition, binding): &(&Partition, Binding)| {
                found.partitions.contains(partition) && catalog.has_binding(host, binding)
            };
            let in_place = wanted.parts().into_iter().filter(is_in_place).count();
            let lacking = (wanted.partitions.len() - in_place) as u64;
            if in_place == found.partitions.len() && lacking == found.missing {
                return Ok(false);
            }
        }
        let text = format!(
            "exchange {} exists, but does not have these {} partitions; delete it first",
            wanted.name,
            wanted.partitions.len()
        );
        Err(ErrorBody::not_done(ErrorCode::OptionsDiffer, text))
    }

    /// Creates the streams one by one, so that each placement sees the earlier ones.
    async fn create_parts(
        &self,
        wanted: &PartitionedDeclaration,
        created: &mut Created,
    ) -> Result<(), ErrorBody> {
        let declarations = self.declarations();
        let host = self.host();
        let mut amqp = AmqpDeclaration { durable: true, ..AmqpDeclaration::default() };
        amqp.arguments.insert(SUPER_STREAM_ARGUMENT.to_owned(), true.into());
        amqp.arguments.insert(PARTITION_COUNT_ARGUMENT.to_owned(), wanted.partitions.len().into());
        let direct = ExchangeKind::Direct.into();
        (_, _, created.exchange) =
            declarations.create_exchange(host, &wanted.name, direct, amqp).await?;
        // Another client may have created the exchange first.
        self.is_declared(wanted)?;
        for (partition, binding) in wanted.parts() {
            let options = wanted.options.clone();
            let amqp = Some(wanted.declaration.clone());
            match declarations.create_queue(host, &partition.stream, options, amqp, false).await? {
                (stream, true) => created.streams.push(stream.queue),
                (stream, false) => wanted.check_same(&stream)?,
            }
            declarations.bind(host, &binding).await?;
        }
        Ok(())
    }

    /// Removes what a refused declaration has created, unless it is in use already. Returns the
    /// error for the client, whose outcome is unknown if anything remains (guarantee G11).
    async fn undo(&self, name: &ExchangeName, created: Created, error: ErrorBody) -> ErrorBody {
        if !created.exchange && created.streams.is_empty() {
            return error;
        }
        let remove = async {
            for stream in &created.streams {
                self.topology.delete_by_id(self.host(), *stream, true, true).await?;
            }
            match created.exchange {
                true => {
                    self.declarations().delete_exchange(self.host(), name, Unless::Nothing).await
                }
                false => Ok(()),
            }
        };
        let is_final = error.outcome == Outcome::NotDone && !error.code.is_worth_retrying();
        if is_final && remove.await.is_ok() {
            return error;
        }
        let text =
            format!("{}; {name} is incomplete, so declare it again or delete it", error.message);
        ErrorBody::unknown(error.code, text)
    }

    fn cached(&self, name: &ExchangeName) -> Result<PartitionedStream, ErrorBody> {
        self.catalog().partitioned_stream(self.host(), name).ok_or_else(|| {
            let text = format!("there is no partitioned stream {name}");
            ErrorBody::not_done(ErrorCode::NoSuchExchange, text)
        })
    }

    fn can_see(&self, stream: &PartitionedStream) -> bool {
        let partitions = stream.partitions.iter().map(|partition| partition.stream.as_str());
        partitions.chain([stream.name.as_str()]).any(|name| self.admission.rights().can_see(name))
    }

    async fn catch_up(&self) -> Result<(), ErrorBody> {
        self.catalog().catch_up(Instant::now() + COORDINATOR_WAIT).await
    }

    fn host(&self) -> &'a VirtualHost {
        self.admission.rights().host()
    }

    fn declarations(&self) -> &'a Declarations {
        &self.topology.declarations
    }

    fn catalog(&self) -> &'a Catalog {
        self.topology.catalog()
    }
}

impl PartitionedDeclaration {
    fn validate(&self) -> Result<(), ErrorBody> {
        let count = self.partitions.len();
        let names = || BTreeSet::from_iter(self.partitions.iter().map(|one| &one.stream));
        let kind = self.declaration.arguments.get(QUEUE_TYPE_ARGUMENT);
        let text = if !(1..=usize::from(PARTITIONS_MAX)).contains(&count) {
            format!("a partitioned stream has 1 to {PARTITIONS_MAX} partitions, not {count}")
        } else if names().len() < count {
            "each partition needs a name of its own".to_owned()
        } else if kind.is_none_or(|kind| kind != STREAM_TYPE) {
            format!("partitions must have the {QUEUE_TYPE_ARGUMENT} {STREAM_TYPE}")
        } else {
            return Ok(());
        };
        Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
    }

    fn parts(&self) -> Vec<(&Partition, Binding)> {
        let numbered = self.partitions.iter().enumerate();
        numbered.map(|(index, one)| (one, one.binding(&self.name, index))).collect()
    }

    fn check_same(&self, found: &QueueDefinition) -> Result<(), ErrorBody> {
        check_redeclared(found, &self.options, Some(&self.declaration))
    }
}

/// The result of one step of a delete. Earlier steps may have succeeded (guarantee G11).
fn unless_gone(deleted: Result<(), ErrorBody>) -> Result<(), ErrorBody> {
    match deleted {
        Ok(())
        | Err(ErrorBody { code: ErrorCode::NoSuchQueue | ErrorCode::NoSuchExchange, .. }) => Ok(()),
        Err(error) => Err(ErrorBody { outcome: Outcome::Unknown, ..error }),
    }
}
