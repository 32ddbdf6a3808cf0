//! Rules: the versions of the state machine's behaviour. All nodes must compute the same state from
//! a log, so a changed rule applies only after a command in that log has switched to it.
//! `machine/versions/` holds everything that differs between them.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rules {
    /// The rules of release 0.1.3, with which every log starts. The state holds whole messages.
    #[default]
    V1,
    /// The rules of release 0.1.4, from the first [`crate::Command::UseDisk`] on. The state holds
    /// positions in the log.
    V2,
    /// Today's rules, from [`crate::Command::UseRules3`] on. They have a simpler eviction policy
    /// and quotas, protect a session from every connect of another user, and ignore copied MQTT
    /// headers.
    V3,
}

impl Rules {
    pub(crate) const ALL: [Rules; 3] = [Rules::V1, Rules::V2, Rules::V3];

    /// The first byte of a snapshot.
    pub(crate) const fn snapshot_version(self) -> u8 {
        match self {
            Rules::V1 => 1,
            Rules::V2 => 2,
            Rules::V3 => 3,
        }
    }
}
