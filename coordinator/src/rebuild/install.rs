//! The operator's side of a rebuild: collects the reports, fences the brokers and writes the tree.
//!
//! The tree is marked as outdated from the first write until the last, which also names the new
//! generation. The brokers keep their copies until then, so an interrupted rebuild can start again.
//! Every write checks the mark's version, so of two concurrent rebuilds only the later continues.

use std::collections::BTreeSet;
use std::time::Duration;

use bellwether_protocol::ids::{BrokerId, ClusterId};
use bytes::Bytes;
use tokio::time::Instant;

use super::generation::{Head, Mark, put};
use super::plan::Plan;
use super::report::Upload;
use super::{POLL_INTERVAL, RebuildError, listing, to_json};
use crate::coordinator::{Conflict, Coordinator, Path, Version, Write, WriteError};
use crate::paths;
use crate::state_loss::{self, AcceptError, Waiting};

/// Documents per pipelined read.
const READS_MAX: usize = 1_024;

/// A planned rebuild.
pub struct Rebuild {
    pub cluster: ClusterId,
    pub plan: Plan,
    head: Head,
    uploads: Vec<Upload>,
}

impl Rebuild {
    /// Asks the waiting brokers for their reports, and plans. It changes no metadata.
    ///
    /// # Errors
    /// [`RebuildError::Silent`] until all reports are there, or the reason why this tree must not
    /// be rebuilt.
    pub async fn prepare(session: &dyn Coordinator, now_ms: u64) -> Result<Rebuild, RebuildError> {
        let waiting = waiting(session).await?;
        let head = Head::read(session).await?;
        if let Some(waiting) = &waiting {
            check_cluster(&head, waiting.cluster)?;
        }
        if head.cluster.is_some() && head.mark.is_none() {
            return Err(RebuildError::Current);
        }
        let Waiting { cluster, brokers } = waiting.ok_or(RebuildError::NobodyWaits)?;
        check_stopped(session, &brokers).await?;
        session.make_parents(&paths::rebuild()).await?;
        let names = session.children(&paths::rebuild()).await?;
        let find = |broker| Upload::find(&names, broker).ok_or(RebuildError::Silent(broker));
        let mut uploads = brokers.into_iter().map(find).collect::<Result<Vec<_>, _>>()?;
        let mut reports = Vec::new();
        for upload in &uploads {
            reports.push(upload.download(session).await?);
        }
        let attempted = head.mark.as_ref().and_then(|(mark, _)| mark.next);
        let last = attempted.or(head.generation.map(|(generation, _)| generation));
        let plan = Plan::new(&reports, last.map_or(0, |last| last.number), now_ms)?;
        if last.is_some_and(|last| last.lineage != plan.generation.lineage) {
            return Err(RebuildError::OtherLineage);
        }
        uploads.retain(|upload| plan.present.iter().any(|member| member.broker == upload.broker));
        Ok(Rebuild { cluster, plan, head, uploads })
    }

    /// Checks that the tree which the cluster moves away from is its own and is not in use.
    ///
    /// # Errors
    /// It belongs to another cluster, or a broker is registered there.
    pub async fn check_former(&self, former: &dyn Coordinator) -> Result<Head, RebuildError> {
        former.sync().await?;
        let head = Head::read(former).await?;
        check_cluster(&head, self.cluster)?;
        if head.generation.is_some_and(|(it, _)| it.lineage != self.plan.generation.lineage) {
            return Err(RebuildError::OtherLineage);
        }
        check_stopped(former, &[]).await?;
        Ok(head)
    }

    /// Carries out the plan. The brokers have `timeout` to store the fence.
    ///
    /// # Errors
    /// A broker or the coordinator did not answer, or another rebuild has taken over.
    pub async fn install(
        &self,
        session: &dyn Coordinator,
        timeout: Duration,
    ) -> Result<(), RebuildError> {
        let version = self.fence(session, Instant::now() + timeout).await?;
        let still_ours = [Write::Check { path: paths::outdated(), version }];
        clear(session, &still_ours).await?;
        for batch in Write::batches(&still_ours, self.creates(session).await?) {
            session.write(batch).await?;
        }
        let replaced = self.head.generation.map(|(_, version)| version);
        let generation = put(paths::generation(), to_json(&self.plan.generation), replaced);
        let unmark = Write::Delete { path: paths::outdated(), version: Some(version) };
        session.write(vec![generation, unmark]).await?;
        Ok(())
    }

    /// Waits until no participant can return to an earlier generation (G2).
    async fn fence(
        &self,
        session: &dyn Coordinator,
        deadline: Instant,
    ) -> Result<Version, RebuildError> {
        let brokers = self.uploads.iter().map(|upload| upload.broker.0).collect();
        let mark = Mark { next: Some(self.plan.generation), brokers };
        let version = self.head.set_mark(session, &mark).await?;
        for upload in &self.uploads {
            while session.read(&upload.fence(self.plan.generation.number)).await?.is_none() {
                if Instant::now() >= deadline {
                    return Err(RebuildError::Silent(upload.broker));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(version)
    }

    /// The steps that create the documents and their missing directories, parents first.
    async fn creates(&self, session: &dyn Coordinator) -> Result<Vec<Write>, RebuildError> {
        let mut documents = self.plan.documents.clone();
        let dirs = documents.keys().filter_map(Path::parent).chain([paths::revisions()]);
        let dirs = dirs.flat_map(|dir| std::iter::successors(Some(dir), Path::parent));
        let dirs = BTreeSet::from_iter(dirs.filter(|dir| !documents.contains_key(dir)));
        let found = existing(session, &Vec::from_iter(dirs.iter().cloned())).await?;
        documents.extend(dirs.difference(&found).map(|dir| (dir.clone(), Bytes::new())));
        Ok(documents.into_iter().map(|(path, bytes)| put(path, bytes, None)).collect())
    }
}

async fn waiting(session: &dyn Coordinator) -> Result<Option<Waiting>, RebuildError> {
    match state_loss::waiting(session).await {
        Ok(waiting) => Ok(Some(waiting)),
        Err(AcceptError::NobodyWaits) => Ok(None),
        Err(AcceptError::SeveralClusters(one, other)) => {
            Err(RebuildError::OtherCluster(one, other))
        }
        Err(AcceptError::Read(error)) => Err(error.into()),
        Err(AcceptError::Write(error)) => Err(error.into()),
    }
}

fn check_cluster(head: &Head, ours: ClusterId) -> Result<(), RebuildError> {
    match head.cluster.as_ref().filter(|found| found.cluster != ours) {
        Some(found) => Err(RebuildError::OtherCluster(ours, found.cluster)),
        None => Ok(()),
    }
}

/// A restored tree still holds the old registrations of the `waiting` brokers.
async fn check_stopped(
    session: &dyn Coordinator,
    waiting: &[BrokerId],
) -> Result<(), RebuildError> {
    let names = session.children(&paths::broker_ids()).await?;
    let mut live = names.iter().filter_map(|name| paths::parse_broker_id(name));
    live.find(|it| !waiting.contains(it)).map_or(Ok(()), |it| Err(RebuildError::StillLive(it)))
}

/// Deletes the cluster's documents. It leaves the directories, and all that is not Bellwether's.
async fn clear(session: &dyn Coordinator, conditions: &[Write]) -> Result<(), RebuildError> {
    let mut subtrees = listing::copied();
    subtrees.extend([(paths::names(), 3), (paths::controller(), 0)]);
    subtrees.extend([(paths::broker_ids(), 1), (paths::live_brokers(), 1)]);
    'listing: loop {
        let found = existing(session, &listing::list(session, subtrees.clone()).await?).await?;
        let deletes = found.into_iter().rev().map(|path| Write::Delete { path, version: None });
        for batch in Write::batches(conditions, deletes.collect()) {
            match session.write(batch).await {
                // An ephemeral document has ended with its session.
                Err(WriteError::Refused { index: 1.., conflict: Conflict::Missing }) => {
                    continue 'listing;
                }
                outcome => outcome?,
            };
        }
        return Ok(());
    }
}

async fn existing(session: &dyn Coordinator, all: &[Path]) -> Result<BTreeSet<Path>, RebuildError> {
    let mut found = BTreeSet::new();
    for paths in all.chunks(READS_MAX) {
        let documents = session.read_many(paths).await?;
        found.extend(paths.iter().zip(documents).filter_map(|(path, it)| it.map(|_| path.clone())));
    }
    Ok(found)
}
