//! What a queue's leader needs to know about a publisher to tell a duplicate from a new message.

use std::sync::{Arc, LazyLock};

use crate::ids::{Offset, OffsetRange, POSITION_MAX};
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
    /// Not empty if the connection [is retrying](Sender::is_retrying).
    pub held: Vec<OffsetRange>,
    /// The messages that it has acked or rejected without knowing of the commit, in ascending order.
    pub settled: Vec<OffsetRange>,
    /// A link has said that its source is in another virtual host, so its messages are screened.
    pub is_link_from_elsewhere: bool,
    /// The publisher is to be told which of its messages are duplicates.
    pub wants_duplicates: bool,
    /// The publisher's broker has admitted the messages under the virtual host's `max-bytes`.
    pub may_overshoot: bool,
    /// The acks of the deliveries that the connection holds wait for these messages.
    pub delays_acks: bool,
    /// A publisher without confirms cannot wait any longer: it has left, or its broker is stopping.
    pub cannot_wait: bool,
    /// The messages are mandatory, so a delay queue keeps those that have no route when they are due.
    pub is_mandatory: bool,
    /// A topic log refuses the messages that meet a full MQTT session, and reports which they are.
    pub is_refusable: bool,
}

/// The kinds of publishers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// A client that says whether it is retrying.
    #[default]
    Client,
    /// A native client that does not say so. It may be any consumer of any queue.
    NativeClient,
    /// A delay queue that passes on its clients' messages, which now arrive for the first time.
    Delayed,
    /// A restore, or a shovel within one virtual host. All its messages arrive.
    Restore,
}

impl Sender {
    /// The `held` of a connection that is retrying. It covers every offset.
    pub const EVERY_OFFSET: OffsetRange =
        OffsetRange { first: Offset(0), end: Offset(POSITION_MAX) };

    /// The same publisher, for messages whose ids it may have received.
    #[must_use]
    pub fn retrying(self) -> Sender {
        Sender { held: vec![Sender::EVERY_OFFSET], ..self }
    }

    /// `sender` with [`Sender::may_overshoot`].
    #[must_use]
    pub fn overshooting(sender: Option<Arc<Sender>>) -> Arc<Sender> {
        /// A deduplicating queue treats this role like a publish without a sender.
        static ANONYMOUS: LazyLock<Arc<Sender>> = LazyLock::new(|| {
            Arc::new(Sender { role: Role::Delayed, may_overshoot: true, ..Sender::default() })
        });
        match sender {
            Some(own) => Arc::new(Sender { may_overshoot: true, ..Arc::unwrap_or_clone(own) }),
            None => Arc::clone(&ANONYMOUS),
        }
    }

    /// `sender` with [`Sender::is_mandatory`].
    #[must_use]
    pub fn mandatory(sender: Option<Arc<Sender>>) -> Arc<Sender> {
        let anonymous = || Sender { role: Role::Delayed, ..Sender::default() };
        Arc::new(Sender {
            is_mandatory: true,
            ..sender.map_or_else(anonymous, Arc::unwrap_or_clone)
        })
    }

    /// `sender` with [`Sender::is_refusable`].
    #[must_use]
    pub fn refusable(sender: Option<Arc<Sender>>) -> Arc<Sender> {
        let anonymous = || Sender { role: Role::Delayed, ..Sender::default() };
        Arc::new(Sender {
            is_refusable: true,
            ..sender.map_or_else(anonymous, Arc::unwrap_or_clone)
        })
    }

    /// Whether the connection may have received the messages' ids, so that they are no resends.
    #[must_use]
    pub fn is_retrying(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether the connection had acked or rejected the message at `offset`.
    #[must_use]
    pub fn has_settled(&self, offset: Offset) -> bool {
        let at = self.settled.partition_point(|range| range.end <= offset);
        self.settled.get(at).is_some_and(|range| range.first <= offset)
    }
}

wire_struct!(Sender { role, user, held, settled; is_link_from_elsewhere, wants_duplicates, may_overshoot, delays_acks, cannot_wait, is_mandatory, is_refusable });
wire_enum!(Role "sender role" { Client = 0, NativeClient = 1, Delayed = 2, Restore = 3 });
