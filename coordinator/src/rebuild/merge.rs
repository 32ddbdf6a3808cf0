//! The tree that the reports describe: the newest copy, whole, and what happened after it. Pure.

use std::collections::BTreeMap;

use bellwether_protocol::ids::{BrokerId, QueueId};

use super::RebuildError;
use super::copy::{Documents, Edits, Position, Revision, Value, edit};
use super::report::Report;
use crate::coordinator::Path;
use crate::paths::{self, PathKind};
use crate::records::{QueueDefinition, QueueState, RecordError, StoreRecord};

pub(super) struct Merged<'a> {
    /// The report with the newest copy.
    pub source: &'a Report,
    pub position: Position,
    pub documents: Documents,
    /// The reports without those of data directories that an earlier rebuild left out.
    pub reports: Vec<&'a Report>,
}

pub(super) type Queue = (QueueDefinition, QueueState);

impl<'a> Merged<'a> {
    pub fn new(reports: &'a [Report]) -> Result<Merged<'a>, RebuildError> {
        // Revisions that were counted in an outdated tree say nothing about the real history.
        let rank = |report: &&Report| {
            let revision = report.copy.revision;
            (revision.map(|it| it.generation), !report.followed_outdated(), revision)
        };
        let source = reports.iter().max_by_key(rank).filter(|it| it.copy.revision.is_some());
        let source = source.ok_or(RebuildError::NoCopy)?;
        let position = source.copy.position.ok_or(RebuildError::NoCopy)?;
        if reports.iter().flat_map(|it| it.copy.position).any(|it| it.lineage != position.lineage) {
            return Err(RebuildError::OtherLineage);
        }
        let mut merged = Merged { source, position, documents: Documents::new(), reports: vec![] };
        let (trusted, suspects): (Vec<_>, Vec<_>) =
            reports.iter().partition(|it| merged.trusts(it));
        merged.documents = newest_documents(source, &trusted, &suspects);
        for report in reports {
            let joined = report.copy.position.map_or(0, |position| position.generation);
            if position.generation <= joined.max(1) || merged.has_store_of(report)? {
                merged.reports.push(report);
            }
        }
        Ok(merged)
    }

    /// Whether the broker's writes and elections belong to the same history as the newest copy.
    pub fn trusts(&self, report: &Report) -> bool {
        !report.followed_outdated() || self.source.followed_outdated()
    }

    /// Whether the report is of the data directory with which its broker last registered.
    pub fn has_store_of(&self, report: &Report) -> Result<bool, RecordError> {
        let stored = self.documents.get(&paths::store(BrokerId(report.broker)).0);
        Ok(parsed(stored, StoreRecord::parse)?.is_some_and(|it| it.store.0 == report.store))
    }

    pub fn kinds(&self) -> impl Iterator<Item = PathKind> {
        self.documents.keys().filter_map(|path| paths::parse(&Path(path.clone())))
    }

    /// The queues, and those that have lost their name to a later one.
    pub fn queues(&self) -> Result<(Vec<Queue>, Vec<Queue>), RecordError> {
        // A higher rank means declared later, except that an outdated tree's queues rank lowest.
        let mut ranked = BTreeMap::new();
        for kind in self.kinds() {
            if let PathKind::Queue(id) = kind
                && let Some(queue) = queue_in(id, |path| self.documents.get(path))?
            {
                let is_later = !self.source.copy.documents.contains_key(&paths::queue(id).0);
                ranked.insert(id, (1 + u8::from(is_later), queue));
            }
        }
        // A tombstone stays while a registered store has a log (G8). A log without one therefore
        // belongs to a queue that is newer than the copy, and its broker has the definition.
        for report in &self.reports {
            if !self.has_store_of(report)? {
                continue;
            }
            for id in report.logs.keys().copied().map(QueueId) {
                if !ranked.contains_key(&id) {
                    let rank = if self.trusts(report) { 3 } else { 0 };
                    let queue = queue_in(id, |path| report.copy.get(path))?;
                    ranked.extend(queue.map(|queue| (id, (rank, queue))));
                }
            }
        }
        ranked.retain(|id, _| !self.documents.contains_key(&paths::deleted(*id).0));
        let mut ranked = Vec::from_iter(ranked.into_values());
        ranked.sort_by_key(|(rank, _)| *rank);
        let (mut named, mut displaced) = (BTreeMap::new(), Vec::new());
        for (_, queue) in ranked {
            let name = (queue.0.virtual_host.clone(), queue.0.name.clone());
            displaced.extend(named.insert(name, queue));
        }
        Ok((named.into_values().collect(), displaced))
    }
}

/// Normally the copy of `source`. But a broker that has just returned writes before it has read what
/// it missed, and its copy is then older than the outdated tree. That shows as revisions which no
/// trusted broker wrote, and only a suspect's copy has those.
fn newest_documents(source: &Report, trusted: &[&Report], suspects: &[&Report]) -> Documents {
    let later = writes_after(source.copy.revision, trusted.iter().copied());
    let revisions = Vec::from_iter(source.copy.revision.iter().chain(later.iter().map(|it| &it.0)));
    let is_gap = |pair: &[&Revision]| pair[1].number.0.wrapping_sub(pair[0].number.0) > 1;
    let newer = suspects.iter().filter(|it| it.copy.revision > source.copy.revision);
    let newest = newer.max_by_key(|it| it.copy.revision);
    let Some((gap, base)) = revisions.windows(2).rposition(is_gap).zip(newest) else {
        return replay(source, trusted.iter().copied());
    };
    let mut documents = replay(base, suspects.iter().copied());
    later[gap..].iter().for_each(|(_, edits)| edit(&mut documents, edits.clone()));
    documents
}

/// The documents of `base` after the later writes of `writers`.
pub(super) fn replay<'a>(base: &Report, writers: impl Iterator<Item = &'a Report>) -> Documents {
    let mut documents = base.copy.documents.clone();
    for (_, edits) in writes_after(base.copy.revision, writers) {
        edit(&mut documents, edits.clone());
    }
    documents
}

fn writes_after<'a>(
    after: Option<Revision>,
    writers: impl Iterator<Item = &'a Report>,
) -> Vec<&'a (Revision, Edits)> {
    let mut writes = Vec::from_iter(writers.flat_map(|report| &report.copy.writes));
    writes.retain(|(revision, _)| Some(*revision) > after);
    writes.sort_by_key(|(revision, _)| *revision);
    writes
}

pub(super) fn parsed<T>(
    value: Option<&Value>,
    parse: fn(&[u8]) -> Result<T, RecordError>,
) -> Result<Option<T>, RecordError> {
    match value {
        Some(Value::Plain(bytes)) => parse(bytes).map(Some),
        Some(Value::Secret { .. }) | None => Ok(None),
    }
}

/// Documents are read one by one, so a copy can hold half of a queue that was being created or
/// deleted. That counts as none.
fn queue_in<'a>(
    id: QueueId,
    get: impl Fn(&str) -> Option<&'a Value>,
) -> Result<Option<Queue>, RecordError> {
    let definition = parsed(get(&paths::queue(id).0), QueueDefinition::parse)?;
    Ok(definition.zip(parsed(get(&paths::queue_state(id).0), QueueState::parse)?))
}
