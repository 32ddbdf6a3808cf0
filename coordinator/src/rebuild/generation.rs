//! Cluster generations, their write counters, and the mark of an outdated tree.
//!
//! A broker's write also rewrites two empty znodes, whose versions count. One is shared and gives
//! the write its revision. The other, its *stamp*, is the broker's own, so other brokers' writes
//! cannot make a rolled-back tree look current. Marking a tree as outdated deletes the shared
//! counter, which makes every later write of every broker fail (G2).

use bellwether_protocol::ids::BrokerId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::copy::Counter;
use super::{RebuildError, from_json, to_json};
use crate::coordinator::{Conflict, Coordinator, Path, Version, Write, WriteError};
use crate::paths;
use crate::records::ClusterRecord;

/// A tree of a lower metadata format was last used by brokers that kept no copy of it.
const FIRST_FORMAT_WITH_COPIES: u32 = 11;

/// `/generation`
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// Random, and kept by a rebuild. It tells a cluster from a later one with the same id.
    pub lineage: Uuid,
    /// Starts at 1, and rises with every attempt to rebuild.
    pub number: u64,
}

/// `/outdated`: no broker may use this tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The generation that a rebuild is installing.
    pub next: Option<Generation>,
    /// The brokers that take part in that rebuild.
    pub brokers: Vec<u32>,
}

/// The documents that identify a tree.
#[derive(Clone, Debug)]
pub struct Head {
    pub mark: Option<(Mark, Version)>,
    pub generation: Option<(Generation, Version)>,
    pub cluster: Option<ClusterRecord>,
}

impl Head {
    /// # Errors
    /// The coordinator did not answer, or a document cannot be parsed.
    pub async fn read(session: &dyn Coordinator) -> Result<Head, RebuildError> {
        // The mark comes first, so that the end of a rebuild cannot show the old generation unmarked.
        let all = [paths::outdated(), paths::generation(), paths::cluster()];
        let mut documents = session.read_many(&all).await?.into_iter();
        let mut head = Head { mark: None, generation: None, cluster: None };
        if let Some(mark) = documents.next().flatten() {
            head.mark = Some((from_json("mark of an outdated tree", &mark.bytes)?, mark.version));
        }
        if let Some(found) = documents.next().flatten() {
            head.generation = Some((from_json("cluster generation", &found.bytes)?, found.version));
        }
        if let Some(cluster) = documents.next().flatten() {
            head.cluster = Some(ClusterRecord::parse(&cluster.bytes)?);
        }
        Ok(head)
    }

    /// Whether the cluster's format keeps out brokers that neither count writes nor keep a copy.
    #[must_use]
    pub fn has_copies(&self) -> bool {
        self.cluster.as_ref().is_some_and(|it| it.format >= FIRST_FORMAT_WITH_COPIES)
    }

    /// Marks the tree as outdated or replaces its mark, and returns the mark's version.
    ///
    /// # Errors
    /// The head has changed since it was read, or the coordinator did not answer.
    pub async fn set_mark(
        &self,
        session: &dyn Coordinator,
        mark: &Mark,
    ) -> Result<Version, RebuildError> {
        let version = self.mark.as_ref().map(|(_, version)| *version);
        let mut steps = vec![put(paths::outdated(), to_json(mark), version)];
        match self.generation {
            Some((generation, version)) => {
                steps.push(Write::Check { path: paths::generation(), version });
                let path = paths::revision(generation.number);
                match session.read(&path).await? {
                    Some(_) => steps.push(Write::Delete { path, version: None }),
                    None => steps.extend(Write::absent(path)),
                }
            }
            None => steps.extend(Write::absent(paths::generation())),
        }
        Ok(session.write(steps).await?.first().copied().flatten().unwrap_or_default())
    }

    /// Creates the generation and the counters of `broker` where missing. Returns the generation
    /// and the broker's stamp, or `None` if the head must be read again.
    ///
    /// # Errors
    /// The coordinator did not answer.
    pub async fn join(
        &self,
        session: &dyn Coordinator,
        broker: BrokerId,
    ) -> Result<Option<(Generation, Counter)>, RebuildError> {
        let first = Generation { lineage: Uuid::new_v4(), number: 1 };
        let (generation, step) = match self.generation {
            Some((found, version)) => (found, Write::Check { path: paths::generation(), version }),
            None => (first, put(paths::generation(), to_json(&first), None)),
        };
        let number = generation.number;
        let counters = [paths::revisions(), paths::revision(number), paths::stamp(number, broker)];
        let found = session.read_many(&counters).await?;
        let stamp = found.last().and_then(Option::as_ref).map_or(0, |stamp| stamp.version.0);
        let missing = counters.into_iter().zip(found).filter(|(_, found)| found.is_none());
        let creates = missing.map(|(path, _)| put(path, Bytes::new(), None));
        let steps = Write::absent(paths::outdated()).into_iter().chain([step]).chain(creates);
        match session.write(steps.collect()).await {
            Ok(_) => Ok(Some((generation, Counter(stamp)))),
            Err(WriteError::Refused {
                conflict: Conflict::Exists | Conflict::VersionMoved,
                ..
            }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// The steps that advance the shared counter and then the stamp of `broker`.
#[must_use]
pub fn count_steps(generation: u64, broker: BrokerId) -> [Write; 2] {
    [paths::revision(generation), paths::stamp(generation, broker)]
        .map(|path| put(path, Bytes::new(), Some(Version::ANY)))
}

/// Replaces the document of this version, or creates a persistent one.
pub(super) fn put(path: Path, bytes: Bytes, version: Option<Version>) -> Write {
    match version {
        Some(version) => Write::Set { path, bytes, version },
        None => Write::Create { path, bytes, ephemeral: false },
    }
}
