//! What a queue's leader needs to know about a publisher to tell a duplicate from a new message.

use crate::ids::{Offset, OffsetRange};
use crate::names::UserName;
use crate::wire::{wire_enum, wire_struct};

/// A publisher's relation to one queue, at the time of a publish. Publishes and settles take
/// different paths to the leader, so this snapshot stands in for their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sender {
    /// What kind of publisher it is.
    pub role: Role,
    /// `None` for a client without a login, and for the broker itself.
    pub user: Option<UserName>,
    /// The messages that the connection has received and not settled, in ascending order.
    pub held: Vec<OffsetRange>,
    /// The messages that it has acked or rejected without knowing of the commit, in ascending order.
    pub settled: Vec<OffsetRange>,
}

/// The kinds of publishers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// A connection of any protocol but the native one.
    #[default]
    Client,
    /// A native client. It has several connections, so it may be any of the queue's consumers.
    NativeClient,
    /// A delay queue that passes on its clients' messages, which now arrive for the first time.
    Delayed,
    /// A restore, whose messages all arrive.
    Restore,
}

impl Sender {
    /// Whether the connection had acked or rejected the message at `offset`.
    #[must_use]
    pub fn has_settled(&self, offset: Offset) -> bool {
        let at = self.settled.partition_point(|range| range.end <= offset);
        self.settled.get(at).is_some_and(|range| range.first <= offset)
    }
}

wire_struct!(Sender { role, user, held, settled });
wire_enum!(Role "sender role" { Client = 0, NativeClient = 1, Delayed = 2, Restore = 3 });
