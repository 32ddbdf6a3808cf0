//! Compares the segments that recovery finds with those that the manifest lists.

use std::collections::BTreeSet;

use tracing::{error, info};

use super::OpenedSegment;
use super::scan::Scan;
use crate::format::{BLOCK, SegmentHeader, SegmentSeq};
use crate::manifest::{ListedSegment, Manifest, StoredManifest};
use crate::segment::segment_name;

pub struct ExpectedSegments {
    manifest: Option<Manifest>,
    is_maintained: bool,
    /// The journal was written to in a way that the manifest cannot account for.
    is_outdated: bool,
    found: BTreeSet<SegmentSeq>,
}

impl ExpectedSegments {
    pub fn new(stored: &mut StoredManifest) -> ExpectedSegments {
        if let Some(what) = &stored.damage {
            error!(
                what,
                "the journal's manifest is damaged and is written again. No queue needs it, but \
                 this start may not notice a lost file; check the disk"
            );
        }
        ExpectedSegments {
            manifest: stored.manifest.take(),
            is_maintained: stored.is_maintained,
            is_outdated: false,
            found: BTreeSet::new(),
        }
    }

    /// A number above that of every listed segment, including lost ones.
    pub fn next_segment(&self) -> SegmentSeq {
        self.manifest.as_ref().map_or(SegmentSeq(0), Manifest::next_segment)
    }

    /// The header that a segment was written with.
    pub fn header(&self, seq: SegmentSeq) -> Option<SegmentHeader> {
        let listed = self.manifest.as_ref()?.segment(seq)?;
        // An older release may have removed an empty segment, and used its number again.
        (self.is_maintained || listed.synced > BLOCK).then(|| listed.header(seq))
    }

    /// The position up to which a segment was synced. That stays true if the manifest is outdated.
    pub fn synced(&self, one: &OpenedSegment) -> u64 {
        self.listed(one).map_or(0, |listed| listed.synced)
    }

    /// Notes a segment that exists.
    pub fn add(&mut self, one: &OpenedSegment, scan: &Scan) {
        let seq = one.segment.seq;
        let Some(listed) = self.listed(one).copied() else {
            let is_replaced = self.manifest.as_ref().is_some_and(|it| it.segment(seq).is_some());
            self.is_outdated |= is_replaced || (!self.is_maintained && seq >= self.next_segment());
            return;
        };
        self.found.insert(seq);
        let last = scan.entries.last().map(|entry| u64::from(entry.position));
        let has_grown = last.is_some_and(|position| position > listed.synced);
        self.is_outdated |= has_grown && (listed.is_complete || !self.is_maintained);
    }

    /// Logs the lost segments and returns their number. Also returns the manifest, unless it is
    /// outdated.
    pub fn finish(self) -> (Option<Manifest>, u64) {
        let Some(manifest) = self.manifest else { return (None, 0) };
        let mut lost = 0;
        for (seq, listed) in manifest.segments() {
            // Recovery removes empty segments.
            if self.is_maintained && listed.synced > BLOCK && !self.found.contains(&seq) {
                lost += 1;
                error!(
                    file = segment_name(seq),
                    bytes = listed.synced,
                    "synced data on this broker's disk is damaged: a segment file is missing. Data \
                     that is still needed is fetched from other replicas; check the disk"
                );
            }
        }
        if self.is_outdated {
            info!("the journal's manifest is outdated, as after a downgrade, and is written again");
            return (None, lost);
        }
        (Some(manifest), lost)
    }

    fn listed(&self, one: &OpenedSegment) -> Option<&ListedSegment> {
        let listed = self.manifest.as_ref()?.segment(one.segment.seq)?;
        (Some(listed.nonce) == one.nonce()).then_some(listed)
    }
}
