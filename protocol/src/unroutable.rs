//! The fate of a dead letter that no queue matches.

/// What a queue does with a dead letter that has no route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unroutable {
    /// The dead letter stays pending until it has a route.
    #[default]
    Wait,
    /// Nobody has chosen a strategy. The queue keeps failed jobs, and the mandatory messages of a
    /// delayed exchange, within bounds, and drops the others.
    KeepFailures,
    /// The dead letter is dropped.
    Drop,
}
