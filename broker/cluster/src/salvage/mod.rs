//! Salvage: rebuilds a queue that has no whole replica from what its replicas can still read.
//!
//! A broker with a damaged replica runs it for an operator:
//!
//! 1. Each live replica's broker searches its journal for the log (`remnants.rs`).
//! 2. The batches of one history are merged, each from any broker that has it (`merge.rs`).
//! 3. A replay of them gives the queue's state and the losses. The result must fit on the disk
//!    (`space.rs`). A preview ends here.
//! 4. A second pass stages the batches that this state needs, like a snapshot (`stage.rs`).
//! 5. The coordinator makes this replica the ISR, and one journal record replaces the damaged log.
//!
//! *Invariant:* no log changes before the last step, so an interrupted salvage can be repeated.

mod history;
mod leftovers;
mod local;
mod merge;
mod remnants;
mod source;
mod space;
mod stage;
mod verdict;
mod wire;

use std::sync::Arc;

use bellwether_coordinator::records::QueueState;
use bellwether_journal::disk::Disk;
use bellwether_protocol::client::{RemnantChunk, RemnantRequest, SalvageReport, SalvageRequest};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_queue::{LogUse, Queue, Salvage, Salvaged};
use bellwether_shard::names::QueueKind;
use bellwether_shard::publish::ShardPort;
use bellwether_shard::shard::salvage::SalvageStep;
use bellwether_shard::shard::set_aside::{SetAside, SetAsideError, Successor};
use futures::future::try_join_all;
use tokio::sync::Mutex;

use self::history::History;
pub use self::leftovers::{LeftoverRequests, record_set_aside_files};
use self::local::LocalReplica;
use self::merge::{Merge, Piece};
use self::remnants::{Remnants, blocking};
use self::source::Source;
use self::stage::Staging;
pub use self::verdict::verdict;
pub use self::wire::Head;
use crate::metadata::Declarations;
use crate::relay::Relay;

/// Runs this broker's salvages, and reads its logs for those of other brokers.
pub struct Salvager {
    declarations: Declarations,
    shards: Arc<dyn ShardPort>,
    relay: Relay,
    disk: Arc<dyn Disk>,
    remnants: Arc<Remnants>,
    /// One salvage runs at a time, which bounds their memory.
    turn: Mutex<()>,
}

impl Salvager {
    pub fn new(
        declarations: Declarations,
        shards: Arc<dyn ShardPort>,
        relay: Relay,
        disk: Arc<dyn Disk>,
    ) -> Salvager {
        let remnants = Arc::new(Remnants::new(Arc::clone(&disk), Arc::clone(&shards)));
        Salvager { declarations, shards, relay, disk, remnants, turn: Mutex::default() }
    }

    /// The handler for what recoveries have left in this broker's data directory.
    pub fn leftovers(&self) -> LeftoverRequests<'_> {
        LeftoverRequests {
            declarations: &self.declarations,
            shards: &*self.shards,
            disk: &self.disk,
        }
    }

    pub async fn read_remnant(&self, request: RemnantRequest) -> Result<RemnantChunk, ErrorBody> {
        self.remnants.read(request).await
    }

    /// Previews a salvage, or performs the preview that the request has accepted.
    pub async fn execute(
        &self,
        host: &VirtualHost,
        request: SalvageRequest,
    ) -> Result<SalvageReport, ErrorBody> {
        let _turn = self.turn.lock().await;
        let SalvageRequest { queue: name, accepted } = request;
        let (id, state, live) = self.declarations.state_for_salvage(host, &name).await?;
        let local = LocalReplica::new(Arc::clone(&self.shards), id);
        let brokers = self.choose_sources(&name, &local, &state, &live).await?;
        let ids: Vec<BrokerId> = brokers.iter().map(|broker| broker.broker).collect();
        if accepted.as_ref().is_some_and(|it| (it.epoch, &it.sources) != (state.epoch, &ids)) {
            return Err(outdated("the queue's replicas have changed"));
        }
        let was_in_use = local.step(SalvageStep::Inspect).await?.is_in_use;
        let mut reading = self.read(id, &state, &brokers).await?;
        space::check(&local, &reading).await?;
        let Some(accepted) = accepted else { return Ok(reading.salvaged.report) };
        // Whatever can refuse the salvage comes first, because the discard stops the queue.
        reading.check_losses(&accepted)?;
        self.preserve(id, &mut reading).await?;
        if was_in_use {
            // The first check could not count the set-aside file, and copying files takes time.
            space::check(&local, &reading).await?;
        }
        local.discard().await?;
        // A log that was in use stands still only now.
        let mut reading = (!was_in_use).then_some(reading);
        let attempt = || self.complete(&local, &state, &brokers, &accepted, reading.take());
        let report = space::outlast_full_disk(id, attempt).await.map_err(still_stopped)?;
        let SalvageReport { messages, lost, unreadable, may_lack_tail, may_repeat, .. } = report;
        tracing::warn!(
            queue = %name,
            queue.id = %id,
            messages,
            lost,
            unreadable,
            may_lack_tail,
            may_repeat,
            lost_offsets = ?report.lost_offsets,
            kept_files = ?report.kept_files,
            "an operator salvaged the queue"
        );
        Ok(report)
    }

    /// Replaces a log that is out of use. Without a current `reading`, it reads the logs again.
    async fn complete(
        &self,
        local: &LocalReplica,
        state: &QueueState,
        brokers: &[BrokerIncarnation],
        accepted: &SalvageReport,
        reading: Option<Reading>,
    ) -> Result<SalvageReport, ErrorBody> {
        let reading = match reading {
            Some(reading) => reading,
            None => {
                let mut reading = self.read(local.queue, state, brokers).await?;
                reading.check_losses(accepted)?;
                self.preserve(local.queue, &mut reading).await?;
                reading
            }
        };
        self.install(local.clone(), reading).await
    }

    /// Merges and replays what the `brokers` can read of the queue's log.
    async fn read(
        &self,
        id: QueueId,
        state: &QueueState,
        brokers: &[BrokerIncarnation],
    ) -> Result<Reading, ErrorBody> {
        let open = |broker: &BrokerIncarnation| self.open_source(*broker, id);
        let sources = try_join_all(brokers.iter().map(open)).await?;
        let heads: Vec<_> = sources.iter().map(|source| (source.broker(), source.head())).collect();
        let short = verdict::short_brokers(state, &heads);
        self.check_none_is_whole(state, &sources, &short)?;
        let history = History::of(&sources, state, &short);
        let (mut salvaged, replayed_bytes) = replay(id, &sources, &history).await?;
        salvaged.report.epoch = state.epoch;
        salvaged.report.sources = brokers.iter().map(|broker| broker.broker).collect();
        Ok(Reading { sources, history, salvaged, replayed_bytes })
    }

    /// The live brokers that may have a replica, if a salvage may start on this one.
    async fn choose_sources(
        &self,
        name: &QueueName,
        local: &LocalReplica,
        state: &QueueState,
        live: &[BrokerIncarnation],
    ) -> Result<Vec<BrokerIncarnation>, ErrorBody> {
        let (catalog, status) =
            (self.declarations.catalog(), local.ask(SalvageStep::Inspect).await?);
        let me = catalog.me();
        if !status.is_some_and(|status| status.is_damaged) {
            let text = format!("queue {name} has no damaged replica on broker {me}");
            return Err(ErrorBody::not_done(ErrorCode::NothingToRecover, text));
        }
        if let Some(leader) = state.leader.filter(|it| it.broker != me && live.contains(it)) {
            let text = format!("broker {} leads queue {name} and is alive", leader.broker);
            return Err(ErrorBody::not_done(ErrorCode::InSyncCopyLives, text));
        }
        let has_replica = |broker: BrokerId| {
            let is_member = state.isr.iter().any(|member| member.broker == broker);
            broker == me || is_member || state.replicas.contains(&broker)
        };
        let mut brokers: Vec<_> =
            live.iter().copied().filter(|it| has_replica(it.broker)).collect();
        brokers.sort_unstable();
        Ok(brokers)
    }

    async fn open_source(
        &self,
        broker: BrokerIncarnation,
        queue: QueueId,
    ) -> Result<Source, ErrorBody> {
        let link = match broker.broker == self.declarations.catalog().me() {
            true => source::Link::Local(Arc::clone(&self.remnants)),
            false => source::Link::Remote(self.relay.clone()),
        };
        Source::open(link, broker, queue).await
    }

    /// An in-sync replica that is in use and not short can lead without a loss (G1).
    fn check_none_is_whole(
        &self,
        state: &QueueState,
        sources: &[Source],
        short: &[BrokerId],
    ) -> Result<(), ErrorBody> {
        let me = self.declarations.catalog().me();
        let is_whole = |source: &&Source| {
            let member = source.head().member_in_use(source.broker());
            let is_in_sync = member.is_some_and(|member| state.isr.contains(&member));
            is_in_sync && source.broker() != me && !short.contains(&source.broker())
        };
        let Some(whole) = sources.iter().find(is_whole) else { return Ok(()) };
        let text = format!("broker {} has an in-sync replica that is in use", whole.broker());
        Err(ErrorBody::not_done(ErrorCode::InSyncCopyLives, text))
    }

    /// Keeps the damaged segments, and sets aside the local messages that lie outside the history
    /// (G23). The other replicas set theirs aside when they fetch the salvaged log.
    async fn preserve(&self, queue: QueueId, reading: &mut Reading) -> Result<(), ErrorBody> {
        let Reading { sources, history, salvaged, .. } = reading;
        for source in sources.iter() {
            for name in source.keep_damaged_files().await? {
                salvaged.report.kept_files.push((source.broker(), name));
            }
        }
        let me = self.declarations.catalog().me();
        if sources.iter().any(|source| source.broker() == me && history.includes(source)) {
            return Ok(());
        }
        let successor = Some(Successor {
            epochs: history.epochs(),
            end: history.end(),
            gaps: salvaged.gaps.clone(),
            lossy_epoch: salvaged.report.epoch.next(),
            ..Successor::default()
        });
        let disk = Arc::clone(&self.disk);
        let job = SetAside { disk, queue, tail: None, successor, free_bytes_min: 0 };
        let Err(error) = blocking(move || Ok(job.run())).await? else { return Ok(()) };
        let code = match error {
            SetAsideError::NoSpace { .. } => ErrorCode::DiskFull,
            SetAsideError::Io(_) => ErrorCode::CopyUnusable,
        };
        let text = format!("broker {me} cannot set aside what the salvage leaves out: {error}");
        Err(ErrorBody::not_done(code, text))
    }

    async fn install(
        &self,
        local: LocalReplica,
        reading: Reading,
    ) -> Result<SalvageReport, ErrorBody> {
        let Reading { sources, history, salvaged, .. } = reading;
        let staging = Staging::begin(local, &history, &salvaged).await?;
        staging.copy(&sources, &history, &salvaged).await?;
        let end = salvaged.queue.applied();
        let Salvaged { report, gaps, .. } = salvaged;
        let declarations = self.declarations.clone();
        // These steps finish even if the operator's connection closes.
        let finish = tokio::spawn(async move {
            let member = staging.check().await?;
            declarations.record_salvage(staging.queue(), member, end, &gaps, &report).await?;
            staging.install().await.map(|()| report)
        });
        finish.await.map_err(|error| ErrorBody::unknown(ErrorCode::Internal, error.to_string()))?
    }
}

/// One pass over the replicas' logs.
struct Reading {
    sources: Vec<Source>,
    history: History,
    salvaged: Salvaged,
    /// The size of all replayed batches, which bounds that of the salvaged log.
    replayed_bytes: u64,
}

impl Reading {
    fn check_losses(&self, accepted: &SalvageReport) -> Result<(), ErrorBody> {
        let report = &self.salvaged.report;
        if report.lost > accepted.lost || report.unreadable > accepted.unreadable {
            return Err(outdated("more is lost than the preview showed"));
        }
        Ok(())
    }
}

/// Also returns the size of the replayed batches.
async fn replay(
    id: QueueId,
    sources: &[Source],
    history: &History,
) -> Result<(Salvaged, u64), ErrorBody> {
    let usage = match QueueKind::of(id).is_stream() {
        true if is_topic_log_id(id) => LogUse::TopicLog,
        true => LogUse::Stream,
        false => LogUse::WorkQueue,
    };
    let mut salvage = Salvage::new(newest_checkpoint(sources, history).await?, usage);
    let mut merge = Merge::new(sources, history, salvage.first_needed());
    let mut bytes = 0;
    while let Some(piece) = merge.next().await? {
        match piece {
            Piece::Intact(batch) => {
                bytes += space::stored_bytes(&batch);
                salvage.add(&batch);
            }
            Piece::Lost(offsets, kind) => salvage.skip(offsets, kind),
        }
    }
    Ok((salvage.finish(history.may_lack_tail()), bytes))
}

/// The state of the latest checkpoint that belongs to the history, or an empty one.
async fn newest_checkpoint(sources: &[Source], history: &History) -> Result<Queue, ErrorBody> {
    let each = sources.iter().filter_map(|source| Some((history.checkpoint_of(source)?, source)));
    let mut candidates: Vec<_> = each.collect();
    candidates.sort_by_key(|(at, _)| std::cmp::Reverse(*at));
    for (_, source) in candidates {
        match Queue::restore(&source.checkpoint().await?) {
            Ok(queue) => return Ok(queue),
            Err(error) => {
                tracing::warn!(broker.id = %source.broker(), %error, "a salvage cannot use a checkpoint");
            }
        }
    }
    Ok(Queue::new())
}

fn outdated(what: &str) -> ErrorBody {
    ErrorBody::not_done(ErrorCode::Changed, format!("{what}; run the preview again"))
}

/// Adds that a salvage has failed after its log was taken out of use.
fn still_stopped(error: ErrorBody) -> ErrorBody {
    let message = format!("{}. The queue is stopped until a salvage succeeds", error.message);
    ErrorBody { message, ..error }
}
