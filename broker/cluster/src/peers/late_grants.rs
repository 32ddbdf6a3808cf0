//! Late lease grants: notices a follower whose grants keep arriving after they have expired (G18).
//!
//! A leader delivers only with the grants of all ISR members. One slow link can therefore stop its
//! deliveries, although the follower keeps within the lag limit and no broker is judged slow. The
//! shards do without such a follower, as they do without a slow broker.

use std::collections::BTreeMap;

use bellwether_protocol::ids::BrokerId;

/// Consecutive checks, 100 ms apart, that change a follower's state. They outlast a short pause.
const CHECKS_TO_CHANGE: u32 = 15;

/// The state of each connected follower.
#[derive(Default)]
pub(super) struct LateGrants {
    followers: BTreeMap<BrokerId, Follower>,
    reported: Vec<BrokerId>,
}

#[derive(Default)]
struct Follower {
    is_late: bool,
    /// Consecutive checks that contradicted `is_late`.
    contradictions: u32,
}

impl LateGrants {
    /// Counts one check of `grants`, which says for each connected follower whether its grant is
    /// valid. Returns the followers to do without, if they have changed.
    pub fn count_check(&mut self, grants: &BTreeMap<BrokerId, bool>) -> Option<Vec<BrokerId>> {
        self.followers.retain(|broker, _| grants.contains_key(broker));
        let mut late = Vec::new();
        for (broker, is_valid) in grants {
            let follower = self.followers.entry(*broker).or_default();
            follower.count_check(*is_valid);
            if follower.is_late {
                late.push(*broker);
            }
        }
        // If most grants are late, the fault is probably this broker's, and it needs successors.
        if late.len() > grants.len() / 2 {
            late.clear();
        }
        if late == self.reported {
            return None;
        }
        self.reported.clone_from(&late);
        Some(late)
    }
}

impl Follower {
    fn count_check(&mut self, is_valid: bool) {
        let contradicts = is_valid == self.is_late;
        self.contradictions = if contradicts { self.contradictions + 1 } else { 0 };
        if self.contradictions == CHECKS_TO_CHANGE {
            *self = Follower { is_late: !self.is_late, contradictions: 0 };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: BrokerId = BrokerId(2);
    const FAR: BrokerId = BrokerId(3);

    /// The reports of `checks` checks that find the grants of `expired` expired.
    fn reports(late: &mut LateGrants, checks: u32, expired: &[BrokerId]) -> Vec<Vec<BrokerId>> {
        let grants = [NEAR, FAR].map(|broker| (broker, !expired.contains(&broker))).into();
        (0..checks).filter_map(|_| late.count_check(&grants)).collect()
    }

    #[test]
    fn follower_is_reported_while_its_grants_stay_late() {
        let mut late = LateGrants::default();
        assert!(reports(&mut late, CHECKS_TO_CHANGE - 1, &[FAR]).is_empty());
        assert!(reports(&mut late, 1, &[]).is_empty());
        assert_eq!(reports(&mut late, CHECKS_TO_CHANGE, &[FAR]), [[FAR]]);
        assert_eq!(reports(&mut late, CHECKS_TO_CHANGE, &[]), [[]]);
    }

    #[test]
    fn nobody_is_reported_if_most_grants_are_late() {
        let mut late = LateGrants::default();
        assert!(reports(&mut late, 2 * CHECKS_TO_CHANGE, &[NEAR, FAR]).is_empty());
    }
}
