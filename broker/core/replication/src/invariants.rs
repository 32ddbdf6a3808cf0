//! What holds for a replica between any two events. Builds with debug assertions check it.

use crate::{Replica, Role};

impl Replica {
    pub(crate) fn assert_invariants(&self) {
        let me = self.identity.member;
        assert!(self.log.durable <= self.log.end, "only appended records are durable");
        match &self.role {
            Role::Follower(following) => {
                assert!(self.is_unfenced(following.epoch), "a fenced epoch is not followed (G1)");
            }
            Role::Candidate(candidate) => {
                assert!(!self.is_unfenced(candidate.old_epoch), "the fence precedes the CAS (G1)");
                assert!(candidate.proposal.epoch > candidate.old_epoch, "epochs ascend (G2)");
                assert!(candidate.proposal.isr.contains(&me), "a candidate stays in the ISR");
            }
            Role::Leader(leading) => {
                assert!(self.incarnation.is_some(), "a leadership ends with its session (G2)");
                assert!(leading.committed_isr.contains(&me), "a leader is in the ISR (G1)");
                assert!(
                    !leading.serves || self.log.high_watermark > leading.start,
                    "a leader serves only after committing all that it inherited (G1)"
                );
            }
            Role::Idle | Role::Removing(_) | Role::Stopped { .. } => {}
        }
    }
}
