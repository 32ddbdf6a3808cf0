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
    /// The rules of release 0.1.5, from [`crate::Command::UseRules3`] on. They have a simpler eviction policy
    /// and quotas, protect a session from every connect of another user, and ignore copied MQTT
    /// headers.
    V3,
    /// Today's rules, from [`crate::Command::UseRules4`] on. A waiting message counts 24 bytes of
    /// memory, and backlogs also hold *expendable* entries: those of lagging clean sessions, and
    /// transient AMQP messages.
    V4,
}

impl Rules {
    pub(crate) const ALL: [Rules; 4] = [Rules::V1, Rules::V2, Rules::V3, Rules::V4];

    /// The first byte of a snapshot.
    pub(crate) const fn snapshot_version(self) -> u8 {
        match self {
            Rules::V1 => 1,
            Rules::V2 => 2,
            Rules::V3 => 3,
            Rules::V4 => 4,
        }
    }
}
