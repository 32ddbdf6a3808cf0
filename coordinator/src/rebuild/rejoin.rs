//! The operator's side of a stray broker's return to the real tree.
//!
//! The command lists the logs that may hold another tree's epochs as [`superseded`], and only then
//! permits the broker to discard its copy and join. It changes no ISR, and no state of a queue that
//! another broker could lead.

use std::time::Duration;

use bellwether_protocol::ids::{BrokerId, Epoch, Member, QueueId, StoreId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use tokio::time::Instant;
use uuid::Uuid;

use super::copy::Documents;
use super::generation::put;
use super::merge::{parsed, replay};
use super::replica::{Replica, Suspect};
use super::report::{LogReport, Report, Upload};
use super::superseded::{self, Superseded};
use super::verdict::{Evidence, Verdict};
use super::{POLL_INTERVAL, RebuildError};
use crate::coordinator::{Coordinator, Write};
use crate::election::resigned;
use crate::paths;
use crate::records::{QueueDefinition, QueueState, RecordError};
use crate::state_loss::StateLoss;

/// Queues per pipelined read.
const READS_MAX: usize = 256;

/// A planned return.
pub struct Rejoin {
    /// The logs that the other tree may have changed. All others stay in use.
    pub logs: Vec<StrayLog>,
    upload: Upload,
    writes: Vec<Write>,
}

/// What becomes of one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrayLog {
    pub virtual_host: VirtualHost,
    pub name: QueueName,
    pub fate: Fate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The broker is the ISR's only member, so the real history has not continued without it.
    Kept,
    /// Fetched again from the queue's leader.
    Replaced,
    /// The same, although it may hold messages that were confirmed under the other tree.
    ReplacedWithRecords,
    /// The same, although the real ISR relies on it and may have no other usable member.
    ReplacedInSync,
    /// The real tree has no such queue.
    Unserved,
}

impl Fate {
    /// Whether confirmed messages may become unavailable.
    #[must_use]
    pub fn is_risk(self) -> bool {
        match self {
            Fate::Kept | Fate::Replaced => false,
            Fate::ReplacedWithRecords | Fate::ReplacedInSync | Fate::Unserved => true,
        }
    }
}

impl Rejoin {
    /// Asks `broker` for its report, and plans. It changes no metadata.
    ///
    /// # Errors
    /// [`RebuildError::Silent`] until the report is there, or the broker is not waiting as stray.
    pub async fn prepare(
        session: &dyn Coordinator,
        broker: BrokerId,
    ) -> Result<Rejoin, RebuildError> {
        session.sync().await?;
        session.read(&paths::waiting(broker)).await?.ok_or(RebuildError::NotWaiting(broker))?;
        session.make_parents(&paths::rebuild()).await?;
        let names = session.children(&paths::rebuild()).await?;
        let upload = Upload::find(&names, broker).ok_or(RebuildError::Silent(broker))?;
        let report = upload.download(session).await?;
        let me = Member { broker, store: StoreId(report.store) };
        let (position, history) = (report.copy.position, report.copy.history.clone());
        let evidence = Evidence::read(session, me, position, history).await?;
        if evidence.verdict(true) != Verdict::Wait(StateLoss::Stray) {
            return Err(RebuildError::NotStray(broker));
        }
        let mut rejoin = Rejoin { logs: Vec::new(), upload, writes: Vec::new() };
        rejoin.add_logs(session, &report).await?;
        Ok(rejoin)
    }

    #[must_use]
    pub fn needs_force(&self) -> bool {
        self.logs.iter().any(|log| log.fate.is_risk())
    }

    /// Carries out the plan, and waits until the broker has stopped waiting.
    ///
    /// # Errors
    /// The broker or the coordinator did not answer, or the broker has restarted since its report.
    pub async fn apply(
        &self,
        session: &dyn Coordinator,
        timeout: Duration,
    ) -> Result<(), RebuildError> {
        let (deadline, broker) = (Instant::now() + timeout, self.upload.broker);
        session.make_parents(&paths::all_superseded()).await?;
        let mut conditions = Vec::from(Write::absent(paths::outdated()));
        conditions.push(self.upload.is_current());
        // The permit lasts only as long as this session, and comes after everything else.
        let permit = self.upload.permit();
        let create =
            Write::Create { path: permit.clone(), bytes: Default::default(), ephemeral: true };
        let steps = self.writes.iter().cloned().chain([create]).collect();
        for batch in Write::batches(&conditions, steps) {
            session.write(batch).await?;
        }
        let pending = [permit, paths::waiting(broker)];
        while session.read_many(&pending).await?.iter().any(Option::is_some) {
            if Instant::now() >= deadline {
                return Err(RebuildError::Silent(broker));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn add_logs(
        &mut self,
        session: &dyn Coordinator,
        report: &Report,
    ) -> Result<(), RebuildError> {
        let (own_tree, mut replaced) = (replay(report, [report].into_iter()), Superseded::new());
        let logs = Vec::from_iter(report.logs.iter().map(|(id, log)| (QueueId(*id), log)));
        for logs in logs.chunks(READS_MAX) {
            let paths_of = |id| [paths::queue(id), paths::queue_state(id), paths::deleted(id)];
            let all = Vec::from_iter(logs.iter().flat_map(|(id, _)| paths_of(*id)));
            for (&(id, log), real) in logs.iter().zip(session.read_many(&all).await?.chunks(3)) {
                let (own_definition, replica) = own_view(report, &own_tree, id, log)?;
                let (definition, fate) = match real {
                    [Some(definition), Some(stored), _] => {
                        let state = QueueState::parse(&stored.bytes)?;
                        let fate = fate(&replica, &state);
                        if let Some(raised) = raised(&replica, &state, fate) {
                            let path = paths::queue_state(id);
                            self.writes.push(put(path, raised.to_bytes(), Some(stored.version)));
                        }
                        (Some(QueueDefinition::parse(&definition.bytes)?), fate)
                    }
                    [_, _, None] if replica.content_end() > 0 => {
                        (own_definition, Some(Fate::Unserved))
                    }
                    _ => continue,
                };
                if matches!(
                    fate,
                    Some(Fate::Replaced | Fate::ReplacedWithRecords | Fate::ReplacedInSync)
                ) {
                    replaced.insert((id.0, log.store));
                }
                if let Some((QueueDefinition { virtual_host, name, .. }, fate)) =
                    definition.zip(fate)
                {
                    self.logs.push(StrayLog { virtual_host, name, fate });
                }
            }
        }
        let pages = superseded::pages(&replaced, &format!("{}-", Uuid::new_v4()));
        self.writes.extend(pages.into_iter().map(|(path, bytes)| put(path, bytes, None)));
        Ok(())
    }
}

/// The queue's definition and the log, as the stray broker last saw them.
fn own_view<'a>(
    report: &Report,
    own_tree: &Documents,
    id: QueueId,
    log: &'a LogReport,
) -> Result<(Option<QueueDefinition>, Replica<'a>), RecordError> {
    let get = |path: &str| own_tree.get(path).or_else(|| report.copy.get(path));
    let definition = parsed(get(&paths::queue(id).0), QueueDefinition::parse)?;
    let suspect = Some(Suspect::new(parsed(get(&paths::queue_state(id).0), QueueState::parse)?));
    let member = Member { broker: BrokerId(report.broker), store: StoreId(log.store) };
    Ok((definition, Replica { member, log, is_usable: true, suspect }))
}

/// `None` if the log belongs to the real history.
fn fate(replica: &Replica<'_>, real: &QueueState) -> Option<Fate> {
    let alone = [replica.member];
    if real.isr == alone {
        return replica.may_conflict(real).then_some(Fate::Kept);
    }
    let has_confirmed_alone = replica.suspect.as_ref().is_some_and(|own| own.isr == alone);
    if has_confirmed_alone && replica.content_end() > 0 || replica.has_forked_records(real) {
        return Some(Fate::ReplacedWithRecords);
    }
    let is_in_sync = real.isr.contains(&replica.member);
    replica.may_conflict(real).then_some(if is_in_sync {
        Fate::ReplacedInSync
    } else {
        Fate::Replaced
    })
}

/// The state whose next epoch follows those of a log that is kept (G2).
fn raised(replica: &Replica<'_>, real: &QueueState, fate: Option<Fate>) -> Option<QueueState> {
    let epoch = Epoch(replica.position().0);
    (fate == Some(Fate::Kept) && epoch > real.epoch)
        .then(|| QueueState { epoch, ..resigned(real, "it ran on another copy of the tree") })
}
