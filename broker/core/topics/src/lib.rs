//! The state behind MQTT and STOMP topics: sessions, subscriptions, retained messages and wills.
//! This crate does no I/O and reads no clock.
//!
//! A virtual host has one *topic log*, a stream that orders published messages and [`Command`]s.
//! Every broker reads it and applies it to a [`Machine`] of its own, as in Balakrishnan et al.,
//! "Tango: Distributed Data Structures over a Shared Log" (2013). Such a reader is a *node*. The
//! machine's effects fill an [`Inbox`] for each connection of that node.
//!
//! *Invariant:* two machines at the same offset have the same snapshot, whichever nodes run them
//! and whichever snapshots they started from.

mod command;
mod filter_tree;
pub mod headers;
mod inbox;
mod limits;
mod machine;
mod message;
mod retained;
mod session;
mod snapshot;
mod store;
mod subscription;
#[cfg(test)]
mod tests;

pub use command::{
    Answer, Command, CommandWriter, Connect, ConnectionId, DelayedWill, LogError, NodeId, Record,
    Resumed, Step, Will, forced_epoch_of,
};
pub use inbox::{Delivery, End, Event, ITEM_BYTES, Inbox, Item, Outgoing};
pub use limits::Limits;
pub use machine::{Count, Effect, Machine, SessionInfo, Totals};
pub use message::{Content, Message};
pub use snapshot::{Loader, Part};
pub use subscription::{Filter, Ids, RetainHandling, Subscription};
