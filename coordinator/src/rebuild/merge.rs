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
            let is_stray = reports.iter().any(|other| report.has_strayed_from(other));
            (revision.map(|it| it.generation), !is_stray, !report.followed_outdated(), revision)
        };
        let source = reports.iter().max_by_key(rank).filter(|it| it.copy.revision.is_some());
        let source = source.ok_or(RebuildError::NoCopy)?;
        let position = source.copy.position.ok_or(RebuildError::NoCopy)?;
        if reports.iter().flat_map(|it| it.copy.position).any(|it| it.lineage != position.lineage) {
            return Err(RebuildError::OtherLineage);
        }
        let mut merged = Merged { source, position, documents: Documents::new(), reports: vec![] };
        let (trusted, mut suspects): (Vec<_>, Vec<_>) =
            reports.iter().partition(|it| merged.trusts(it));
        // The others may have left the real history long before the marked tree was copied from it.
        suspects.retain(|report| report.followed_outdated());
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
        (!report.followed_outdated() || self.source.followed_outdated())
            && !report.has_forked_from(self.source)
    }

    /// Whether the broker has another history than the newest copy, with as good a claim.
    pub fn is_rival(&self, report: &Report) -> bool {
        let saw_the_mark = report.followed_outdated() && !self.source.followed_outdated();
        report.has_forked_from(self.source)
            && !report.has_strayed_from(self.source)
            && !saw_the_mark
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
        let mut trusted_first = self.reports.clone();
        trusted_first.sort_by_key(|report| !self.trusts(report));
        for report in trusted_first {
            if !self.has_store_of(report)? {
                continue;
            }
            for id in report.logs.keys().copied().map(QueueId) {
                if !ranked.contains_key(&id) {
                    let rank = if self.trusts(report) { 3 } else { 0 };
                    // An election since the declaration is among the merged writes.
                    let get =
                        |path: &str| self.documents.get(path).or_else(|| report.copy.get(path));
                    let queue = queue_in(id, get)?;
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

/// Normally the copy of `source` and the trusted brokers' later writes. But that copy may be older
/// than the outdated tree, which shows as revisions that no trusted broker wrote. Up to the last
/// such gap, the suspects' copies and writes belong to the real history too.
fn newest_documents(source: &Report, trusted: &[&Report], suspects: &[&Report]) -> Documents {
    let later = writes_after(source.copy.revision, trusted.iter().copied());
    let revisions = Vec::from_iter(source.copy.revision.iter().chain(later.iter().map(|it| &it.0)));
    let is_gap = |pair: &[&Revision]| pair[1].number.0.wrapping_sub(pair[0].number.0) > 1;
    let Some(gap) = revisions.windows(2).rposition(is_gap) else {
        return replay(source, trusted.iter().copied());
    };
    let newer = suspects.iter().copied().filter(|it| it.copy.revision > source.copy.revision);
    let base = newer.max_by_key(|it| it.copy.revision).unwrap_or(source);
    // Where two brokers name the same revision, the trusted one comes last and counts.
    let all = writes_after(base.copy.revision, suspects.iter().chain(trusted).copied());
    let mut writes = BTreeMap::new();
    let before_gap_end = all.iter().filter(|(revision, _)| *revision < later[gap].0);
    writes.extend(before_gap_end.chain(&later[gap..]).map(|(revision, edits)| (revision, edits)));
    let mut documents = base.copy.documents.clone();
    writes.into_values().for_each(|edits| edit(&mut documents, edits.clone()));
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
