//! Queue deletion, fenced like an election. Only a leader that has stopped serving the queue
//! deletes it, conditional on the state version under which it leads. That leader is always told
//! the outcome eventually. The exception is a queue that has stopped, which any broker deletes.
//!
//! The tombstone lists every store in the cluster, including former ones, read after a sync. An
//! unreadable store record fails the delete. The write checks that the queue state is unchanged and
//! that the replicas' brokers have not registered since. A broker records its store in the write
//! that makes it live, so no replica is missed.

use std::collections::BTreeSet;
use std::sync::Arc;

use bellwether_coordinator::coordinator::{Conflict, Coordinator, Path, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{HoldingStore, TombstoneRecord, UnknownFields};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::names::QueueKind;
use bellwether_shard::publish::Leadership;
use bellwether_shard::shard::input::{DeletePermit, ShardInput};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::{info, warn};

use super::Declarations;
use super::binding_pages::delete_steps;
use super::queues::{RACES_MAX, create, raced};
use super::tombstones::KnownStores;
use super::writes::Decision;
use crate::cache::refresh::{REQUEST_TIMEOUT, RETRY_DELAY, unavailable};
use crate::cache::tree::Tree;

/// The condition under which a queue is deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DeleteCondition {
    Unless {
        used: bool,
        not_empty: bool,
        is_amqp: bool,
    },
    /// The queue is unused and has expired or is auto-delete.
    AutoDelete,
}

/// The outcome of a delete that was not refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deletion {
    /// Confirmed by the tombstone.
    Done,
    /// The queue's state is missing and there is no tombstone. This delete may have caused that: a
    /// fully acknowledged tombstone can be removed before the deleting broker reads it. Either way,
    /// no broker may lead the queue any more.
    NoTombstone,
}

impl Declarations {
    /// Deletes a queue that this broker leads or that has stopped. Runs to completion even if the
    /// caller is dropped, because a leader that has stopped for the delete must learn the outcome.
    ///
    /// # Errors
    /// The queue is in use or not led here, or the coordinator is unreachable. The outcome is
    /// unknown if the connection was lost during the write.
    pub async fn delete_queue(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<(), ErrorBody> {
        let condition =
            DeleteCondition::Unless { used: if_unused, not_empty: if_empty, is_amqp: false };
        self.delete_on(host, name, condition).await
    }

    /// Like [`Declarations::delete_queue`], with AMQP's meaning of `if_empty`.
    ///
    /// # Errors
    /// As for that method.
    pub async fn delete_queue_for_amqp(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<(), ErrorBody> {
        let condition =
            DeleteCondition::Unless { used: if_unused, not_empty: if_empty, is_amqp: true };
        self.delete_on(host, name, condition).await
    }

    async fn delete_on(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        condition: DeleteCondition,
    ) -> Result<(), ErrorBody> {
        // Without a leader, nobody can tell whether a condition holds.
        let is_unconditional =
            matches!(condition, DeleteCondition::Unless { used: false, not_empty: false, .. });
        let stopped = self.permit_if_stopped(host, name).filter(|_| is_unconditional);
        let queue = match &stopped {
            Some((queue, _)) => *queue,
            None => self.catalog.led_here(host, name)?,
        };
        if self.catalog.connected().is_none() {
            return Err(unavailable());
        }
        let (result_tx, decided) = oneshot::channel();
        let (declarations, tombstone) = (self.clone(), tombstone(queue, host, name));
        // Run every step in a separate task, because the caller may be dropped at any point.
        match stopped {
            Some((_, permit)) => {
                tokio::spawn(declarations.execute_delete(tombstone, permit, result_tx))
            }
            None => tokio::spawn(declarations.begin_delete(tombstone, condition, result_tx)),
        };
        decided.await.map_err(|_| shutting_down(name))?
    }

    /// A queue that has stopped would otherwise keep its name forever. No replica serves it at this
    /// version of its state, and an election would change the version, so nothing is confirmed
    /// after the delete (G1, G8).
    fn permit_if_stopped(
        &self,
        host: &VirtualHost,
        name: &QueueName,
    ) -> Option<(QueueId, DeletePermit)> {
        let queue = self.catalog.queue_named(host, name)?;
        let tree = self.catalog.tree();
        let (_, state, version) = tree.queue(queue)?;
        let permit = DeletePermit { version, epoch: state.epoch, declared: None };
        (tree.leader(queue) == Leadership::Stopped).then_some((queue, permit))
    }

    pub(crate) async fn begin_delete(
        self,
        tombstone: TombstoneRecord,
        condition: DeleteCondition,
        result_tx: oneshot::Sender<Result<(), ErrorBody>>,
    ) {
        let queue = tombstone.queue;
        let (reply, prepared) = oneshot::channel();
        let shard = self.catalog.shards().shard_of(queue);
        let prepare = match condition {
            DeleteCondition::Unless { used: if_unused, not_empty: if_empty, is_amqp } => {
                match is_amqp {
                    true => ShardInput::PrepareAmqpDelete { queue, if_unused, if_empty, reply },
                    false => ShardInput::PrepareDelete { queue, if_unused, if_empty, reply },
                }
            }
            DeleteCondition::AutoDelete => ShardInput::PrepareAutoDelete { queue, reply },
        };
        self.catalog.shards().send(shard, prepare).await;
        let name = tombstone.name.clone();
        match prepared.await.unwrap_or_else(|_| Err(shutting_down(&name))) {
            // Nothing can refuse this delete, so the leader stays stopped until it is done.
            Ok(_) if QueueKind::of(queue).is_ephemeral() => {
                let deleted = match self.try_defer_delete(queue).await {
                    true => Ok(()),
                    false => self.delete_ephemeral_unreported(queue).await,
                };
                let _gone = result_tx.send(deleted);
            }
            Ok(deletable) => self.execute_delete(tombstone, deletable, result_tx).await,
            Err(error) => {
                let _gone = result_tx.send(Err(error));
            }
        }
    }

    /// Retries the multi-write until its outcome is known. The caller gets a result within the
    /// request deadline, which may be "unknown".
    async fn execute_delete(
        self,
        tombstone: TombstoneRecord,
        deletable: DeletePermit,
        result_tx: oneshot::Sender<Result<(), ErrorBody>>,
    ) {
        let (queue, shard) = (tombstone.queue, self.catalog.shards().shard_of(tombstone.queue));
        self.state.tombstones.set_deleting(queue, true);
        let sources = self.catalog.tree().binding_sources(queue);
        let mut result_tx = Some(result_tx);
        let mut in_doubt = false;
        let decided = loop {
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            let decided = self.try_delete(in_doubt, &tombstone, &deletable, deadline).await;
            match decided {
                Err(error) if error.outcome == Outcome::Unknown => {
                    if !std::mem::replace(&mut in_doubt, true) {
                        warn!(
                            queue = %tombstone.name,
                            "queue delete outcome unknown; the queue stays stopped until the \
                             coordinator answers"
                        );
                    }
                    if let Some(result_tx) = result_tx.take() {
                        // The delete continues even if the client is gone.
                        let _gone = result_tx.send(Err(error));
                    }
                }
                decided => break decided,
            }
        };
        self.state.tombstones.set_deleting(queue, false);
        // The leader resumes only if the delete was refused. A leader that resumed without a state
        // would confirm messages for a queue that no longer exists (G1).
        let (deleted, epoch) = (decided.is_ok(), deletable.epoch);
        self.catalog
            .shards()
            .send(shard, ShardInput::DeleteDecided { queue, epoch, deleted })
            .await;
        if decided == Ok(Deletion::Done) {
            info!(queue = %tombstone.name, queue.id = %queue, "queue deleted");
            let name = paths::name(&tombstone.virtual_host, &tombstone.name);
            let written = vec![paths::deleted(queue), name];
            let is_loaded = move |tree: &Tree| tree.tombstones.contains_key(&queue);
            self.catalog.load_written(written, is_loaded, Instant::now() + REQUEST_TIMEOUT).await;
            // Before the response, so that the client finds its auto-delete exchanges gone.
            self.delete_unbound(&tombstone.virtual_host, sources).await;
        }
        if let Some(result_tx) = result_tx {
            let _gone = result_tx.send(match decided {
                Ok(Deletion::Done) => Ok(()),
                Ok(Deletion::NoTombstone) => Err(missing_without_tombstone(&tombstone.name)),
                Err(error) => Err(error),
            });
        }
        if deleted {
            // The queue may have got the last binding of an auto-delete exchange during the delete.
            self.delete_unbound_exchanges().await;
        }
    }

    /// `in_doubt`: an earlier attempt was sent and its outcome is unknown.
    async fn try_delete(
        &self,
        in_doubt: bool,
        tombstone: &TombstoneRecord,
        deletable: &DeletePermit,
        deadline: Instant,
    ) -> Result<Deletion, ErrorBody> {
        let queue = tombstone.queue;
        let bindings = paths::bindings(queue);
        for _ in 0..RACES_MAX {
            let DeleteInputs { bindings_deletes, stores, checks } =
                match self.read_delete_inputs(queue, &bindings, deadline).await {
                    Ok(read) => read,
                    Err(error) if in_doubt => {
                        tokio::time::sleep(RETRY_DELAY).await;
                        return Err(ErrorBody { outcome: Outcome::Unknown, ..error });
                    }
                    Err(error) => return Err(error),
                };
            let tombstone = TombstoneRecord { stores: Some(stores), ..tombstone.clone() };
            let mut writes = vec![
                Write::Delete { path: paths::queue_state(queue), version: Some(deletable.version) },
                Write::Delete { path: paths::queue(queue), version: deletable.declared },
                Write::Delete {
                    path: paths::name(&tombstone.virtual_host, &tombstone.name),
                    version: None,
                },
                create(&paths::deleted(queue), tombstone.to_bytes()),
            ];
            writes.extend(bindings_deletes);
            // An assigned broker that registers with a new disk starts a replica there under this
            // same state version. Without these checks the tombstone would not list that disk.
            writes.extend(checks);
            let is_deleted = |session: Arc<dyn Coordinator>| async move {
                Ok(session.read(&paths::deleted(queue)).await?.is_some())
            };
            match self.writer.decide_after(in_doubt, writes, deadline, is_deleted).await? {
                Decision::Done => {
                    self.sweep_bindings(queue, &bindings).await;
                    return Ok(Deletion::Done);
                }
                Decision::Refused { index: 0, conflict: Conflict::Missing } => {
                    warn!(
                        queue = %tombstone.name, queue.id = %queue,
                        "the queue to delete is missing from the coordinator and has no tombstone"
                    );
                    return Ok(Deletion::NoTombstone);
                }
                Decision::Refused { index: 0, .. } => {
                    let text = "the queue's state changed during the delete (a failover or another \
                                delete); check the queue and try again";
                    return Err(ErrorBody::not_done(ErrorCode::NotLeader, text));
                }
                // The client that redeclared the queue was told that it exists.
                Decision::Refused { index: 1, conflict: Conflict::VersionMoved } => {
                    let text = "the queue was just declared again";
                    return Err(ErrorBody::not_done(ErrorCode::InUse, text));
                }
                Decision::Refused { index: 3, conflict: Conflict::Missing } => {
                    self.writer.create_parents(&[paths::deleted(queue)]).await?;
                }
                // The bindings changed in the meantime, or a broker registered.
                Decision::Refused { .. } => {}
            }
        }
        let error = raced();
        Err(if in_doubt { ErrorBody { outcome: Outcome::Unknown, ..error } } else { error })
    }

    /// Removes bindings that were added during the delete. They route nothing, so this is best
    /// effort.
    async fn sweep_bindings(&self, queue: QueueId, bindings: &Path) {
        let Some(session) = self.catalog.connected() else { return };
        if let Ok(Some(first)) = session.read(bindings).await
            && let Err(error) = session.write(delete_steps(queue, &first)).await
        {
            info!(path = %bindings, %error, "could not remove the bindings of a deleted queue; they have no effect");
        }
    }

    /// Reads the page table and the stores that may hold a replica. A broker that starts a
    /// replica after this read either changes the state version or registers a different store, and
    /// both make the delete fail its checks.
    async fn read_delete_inputs(
        &self,
        queue: QueueId,
        bindings: &Path,
        deadline: Instant,
    ) -> Result<DeleteInputs, ErrorBody> {
        let catalog = &self.catalog;
        let read = |session: Arc<dyn Coordinator>| async move {
            let known = KnownStores::read(catalog, &session).await?;
            Ok((session.read(bindings).await?, known))
        };
        let (document, mut known) = self.catalog.read_with_retry(deadline, read).await?;
        let mut checks = self.delay_queue_delete_checks(queue, deadline).await?;
        let mut never_held = Vec::new();
        if let Some((definition, state, _)) = catalog.tree().queue(queue) {
            let members = state.isr.iter().chain(&state.given_up).map(|member| member.broker);
            let holders: BTreeSet<BrokerId> =
                members.chain(state.replicas.iter().copied()).collect();
            checks.extend(holders.iter().flat_map(|broker| known.unchanged(*broker)));
            // A broker that has been offline for the queue's whole life has no replica (G8).
            let still_absent = known.absent().into_iter();
            let always_absent = still_absent.filter(|it| definition.absent_stores.contains(it));
            never_held.extend(always_absent.map(|it| it.broker).filter(|it| !holders.contains(it)));
            checks.extend(never_held.iter().flat_map(|broker| known.unchanged(*broker)));
            known.stores.counted.extend(holders);
        }
        let mut stores = known.stores.possible_holders();
        stores.retain(|store| !never_held.contains(&store.broker));
        Ok(DeleteInputs {
            bindings_deletes: document.map(|first| delete_steps(queue, &first)).unwrap_or_default(),
            stores,
            checks,
        })
    }
}

/// The values that a delete is conditional on.
struct DeleteInputs {
    /// The steps that delete the queue's bindings.
    bindings_deletes: Vec<Write>,
    /// The stores that may hold a replica.
    stores: Vec<HoldingStore>,
    /// Checks that the assigned brokers still have the stores that were read, and that no delayed
    /// exchange needs the queue.
    checks: Vec<Write>,
}

pub(crate) fn tombstone(queue: QueueId, host: &VirtualHost, name: &QueueName) -> TombstoneRecord {
    TombstoneRecord {
        queue,
        virtual_host: host.clone(),
        name: name.clone(),
        stores: None,
        unknown: UnknownFields::new(),
    }
}

/// The error for a queue that is gone, whether through this delete or not.
fn missing_without_tombstone(name: &QueueName) -> ErrorBody {
    let text = format!(
        "queue {name} no longer exists, and it is unknown whether this request deleted it; if a \
         queue of that name exists now, it was declared afterwards"
    );
    ErrorBody::unknown(ErrorCode::NotLeader, text)
}

/// The error for a request whose shard has stopped.
fn shutting_down(name: &QueueName) -> ErrorBody {
    ErrorBody::not_done(
        ErrorCode::ShuttingDown,
        format!("this broker is stopping; send the request for queue {name} to another broker"),
    )
}
