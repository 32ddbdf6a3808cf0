//! Superseded logs: those that may hold an epoch which was elected in an outdated tree.
//!
//! The real history may have used the same epoch for other records, and log truncation would not
//! notice (G2). A starting broker therefore treats a listed log like a corrupt one. Its replacement
//! has a new store id, so the entry then no longer applies.

use std::collections::BTreeSet;

use bytes::Bytes;
use uuid::Uuid;

use super::copy::{Documents, Value};
use super::{RebuildError, from_json, listing, to_json};
use crate::coordinator::{Coordinator, Path};
use crate::paths;
use crate::records::RecordError;

/// Entries per document, which keeps it at 400 kB.
const PAGE_ENTRIES: usize = 5_000;
const WHAT: &str = "list of superseded logs";

/// The queue id and the store id of each log.
pub type Superseded = BTreeSet<(Uuid, Uuid)>;

/// # Errors
/// The coordinator did not answer, or a document cannot be parsed.
pub async fn read(session: &dyn Coordinator) -> Result<Superseded, RebuildError> {
    let mut all = Superseded::new();
    for path in listing::list(session, vec![(paths::all_superseded(), 1)]).await? {
        if let Some(page) = session.read(&path).await? {
            all.extend(from_json::<Superseded>(WHAT, &page.bytes)?);
        }
    }
    Ok(all)
}

pub(super) fn in_copy(documents: &Documents) -> Result<Superseded, RecordError> {
    let (mut all, prefix) = (Superseded::new(), paths::all_superseded().0);
    for (_, page) in documents.iter().filter(|(path, _)| path.starts_with(&prefix)) {
        if let Value::Plain(bytes) = page {
            all.extend(from_json::<Superseded>(WHAT, bytes)?);
        }
    }
    Ok(all)
}

/// The documents, whose names begin with `prefix`.
pub(super) fn pages(all: &Superseded, prefix: &str) -> Vec<(Path, Bytes)> {
    let all = Vec::from_iter(all);
    let path = |number: usize| paths::all_superseded().child(&format!("{prefix}{number}"));
    all.chunks(PAGE_ENTRIES).enumerate().map(|(at, page)| (path(at), to_json(&page))).collect()
}
