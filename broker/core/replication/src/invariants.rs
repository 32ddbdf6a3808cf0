//! What holds for a replica between any two events, and across each. Builds with debug assertions
//! check it.

use bellwether_protocol::ids::{Epoch, Member, Offset};

use crate::{Replica, Role};

/// What may only grow, as it was before an event.
pub(crate) struct Marks {
    high_watermark: Offset,
    epoch: Option<Epoch>,
    was_leading: bool,
}

impl Replica {
    pub(crate) fn marks(&self) -> Marks {
        Marks {
            high_watermark: self.log.high_watermark,
            epoch: self.metadata.as_ref().map(|seen| seen.state.epoch),
            was_leading: matches!(self.role, Role::Leader(_)),
        }
    }

    pub(crate) fn assert_progress(&self, before: Marks) {
        let now = self.marks();
        assert!(now.epoch >= before.epoch, "the epoch never decreases (G2)");
        // Only a rebuild discards the log, and the replica then joins as a new member.
        assert!(
            now.high_watermark >= before.high_watermark || self.log.end == Offset(0),
            "the high watermark never decreases (G1)"
        );
        let Role::Leader(leading) = &self.role else { return };
        let has_synced = |member: &Member| match *member == self.identity.member {
            true => self.log.durable >= now.high_watermark,
            false => {
                leading.progress(*member).and_then(|it| it.durable) >= Some(now.high_watermark)
            }
        };
        assert!(
            !before.was_leading
                || now.high_watermark == before.high_watermark
                || leading.committed_isr.iter().all(has_synced),
            "the high watermark advances only to what every in-sync replica has synced (G1)"
        );
    }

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
