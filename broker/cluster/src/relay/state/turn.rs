//! A group member's turns at reading its stream.

use bellwether_protocol::partitions::ReaderRole;

/// The member's current or last turn. A failover continues it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::relay) struct Turn {
    /// Counts the turns from 1.
    pub number: u64,
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::relay) enum Stage {
    #[default]
    Standby,
    Active,
    SteppingDown,
    /// The member has finished, and its next attachment is a standby's.
    Released,
}

impl Turn {
    /// A member that has begun to step down goes through with it, whatever a new leader says.
    pub fn on_role(&mut self, role: ReaderRole) {
        if self.stage == Stage::Standby {
            *self = Turn { number: self.number + 1, stage: Stage::Active };
        }
        if self.stage == Stage::Active && role == ReaderRole::SteppingDown {
            self.stage = Stage::SteppingDown;
        }
    }
}
