//! The record of a sole survivor: a restarted ISR member that was elected although no other member
//! could verify its log. It tells a replica that returns later whether the survivor lacked records.

use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset};
use serde::{Deserialize, Serialize};

use super::history::life;
use super::{LeaderHistory, UnknownFields};

/// Maximum number of sole survivors kept per queue. Each takes a rare double fault.
const SOLE_SURVIVORS_MAX: usize = 4;

/// The election of a sole survivor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SoleSurvivor {
    /// The epoch that it won.
    pub epoch: Epoch,
    pub by: BrokerIncarnation,
    /// The rank of its log then: the last epoch with more than a start record, and that epoch's end.
    pub last_epoch: Epoch,
    pub end: Offset,
    pub unknown: UnknownFields,
}

impl LeaderHistory {
    /// Records a sole survivor's election, and drops the oldest record beyond the limit.
    pub fn add_sole_survivor(&mut self, survivor: SoleSurvivor) {
        self.sole_survivors.push(survivor);
        let surplus = self.sole_survivors.len().saturating_sub(SOLE_SURVIVORS_MAX);
        self.sole_survivors.drain(..surplus);
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct SoleSurvivorJson {
    epoch: u64,
    by: String,
    last_epoch: u64,
    end: u64,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl From<&SoleSurvivor> for SoleSurvivorJson {
    fn from(survivor: &SoleSurvivor) -> SoleSurvivorJson {
        SoleSurvivorJson {
            epoch: survivor.epoch.0,
            by: survivor.by.to_string(),
            last_epoch: survivor.last_epoch.0,
            end: survivor.end.0,
            unknown: survivor.unknown.clone(),
        }
    }
}

impl TryFrom<SoleSurvivorJson> for SoleSurvivor {
    type Error = String;

    fn try_from(json: SoleSurvivorJson) -> Result<SoleSurvivor, String> {
        Ok(SoleSurvivor {
            epoch: Epoch(json.epoch),
            by: life(&json.by)?,
            last_epoch: Epoch(json.last_epoch),
            end: Offset(json.end),
            unknown: json.unknown,
        })
    }
}
