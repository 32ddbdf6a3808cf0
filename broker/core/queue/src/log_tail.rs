//! The tail of the leader's log: what the appended records add to the committed state.

use std::collections::{BTreeMap, HashMap};

use bellwether_log::Enqueue;
use bellwether_protocol::ids::{Offset, Seq};
use bellwether_protocol::names::ProducerName;
use bytes::Bytes;

use crate::annotations::Annotations;
use crate::link_origins::LinkOrigins;
use crate::state::State;

/// An empty tail keeps space for at most this many producers, because no pool counts it.
const SPARE_PRODUCERS_MAX: usize = 28;

#[derive(Debug)]
pub(crate) struct LogTail {
    /// The highest appended sequence number of each producer whose last enqueue is uncommitted, for
    /// deduplication. Bounded by the caller's limit on uncommitted records.
    appended: HashMap<ProducerName, Seq>,
    /// The committed origins with the appended records applied.
    links: LinkOrigins,
    /// The latest annotations that are not committed.
    annotations: Annotations,
    /// The offset of each message's last uncommitted `Annotate` record.
    annotated_at: BTreeMap<Offset, Offset>,
    time_ms: u64,
    end: Offset,
}

impl LogTail {
    pub fn new(state: &State) -> LogTail {
        LogTail {
            appended: HashMap::new(),
            links: state.links.clone(),
            annotations: Annotations::default(),
            annotated_at: BTreeMap::new(),
            time_ms: state.time_ms,
            end: state.applied,
        }
    }

    /// The log end offset.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The latest timestamp in any appended record.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    pub fn last_appended_seq(&self, name: &ProducerName) -> Option<Seq> {
        self.appended.get(name).copied()
    }

    pub fn links(&self) -> &LinkOrigins {
        &self.links
    }

    pub fn annotations(&self) -> &Annotations {
        &self.annotations
    }

    pub fn on_annotate_appended(&mut self, base: Offset, entries: &[(Offset, Bytes)]) {
        for (offset, headers) in entries {
            self.annotations.set(*offset, headers.clone());
            self.annotated_at.insert(*offset, base);
        }
    }

    pub fn on_annotate_committed(&mut self, base: Offset, entries: &[(Offset, Bytes)]) {
        for (offset, _) in entries {
            if self.annotated_at.get(offset) == Some(&base) {
                self.annotated_at.remove(offset);
                self.annotations.remove(*offset);
            }
        }
    }

    pub fn extend_to(&mut self, end: Offset) {
        self.end = end;
    }

    pub fn advance_time(&mut self, time_ms: u64) {
        self.time_ms = self.time_ms.max(time_ms);
    }

    pub fn on_appended(&mut self, enqueue: &Enqueue) {
        self.advance_time(enqueue.time_ms);
        if let Some(mark) = &enqueue.producer
            && !self.links.record(enqueue)
        {
            let last = Seq(mark.first.0 + enqueue.sequence_count() - 1);
            self.appended.insert(mark.name.clone(), last);
        }
    }

    pub fn on_committed(&mut self, enqueue: &Enqueue, state: &State) {
        if let Some(mark) = &enqueue.producer
            && self.appended.get(&mark.name).copied() <= state.producers.last_seq(&mark.name)
        {
            self.appended.remove(&mark.name);
            if self.appended.is_empty() {
                self.appended.shrink_to(SPARE_PRODUCERS_MAX);
            }
        }
    }
}
