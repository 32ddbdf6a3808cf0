//! What holds for the journal's segments after every sync and every maintenance. Builds with debug
//! assertions check it.

use super::Segments;

impl Segments {
    pub fn assert_invariants(&self) {
        for open in std::iter::once(&self.active).chain(&self.cold) {
            let seq = open.segment.seq;
            assert!(open.position <= open.capacity, "a group ends within its segment");
            assert!(open.listed <= open.position, "the manifest lists only what is written (G1)");
            assert!(!self.sealed.contains_key(&seq), "a sealed segment is never written to");
            assert!(seq < self.next_seq, "an open segment's number is not used again");
        }
        let last_sealed = self.sealed.keys().next_back();
        assert!(last_sealed < Some(&self.next_seq), "a sealed segment's number is not used again");
        assert!(!self.sync_failed, "nothing becomes durable after a failed sync (G1)");
    }
}
