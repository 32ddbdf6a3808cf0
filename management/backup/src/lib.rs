//! Backups and restores, made through the client: of definitions, of messages, of MQTT sessions and
//! of a whole cluster. The caller supplies the clients and shows the results.
//!
//! *Invariants:*
//! - A backup never overwrites a file, and has its name only once it is complete.
//! - A restore validates the whole backup and checks it with the cluster before it changes anything.
//! - An interrupted restore can be run again, and stores nothing twice (guarantee G7).

mod caller;
pub mod cluster;
pub mod data;
pub mod definitions;
pub mod own_permissions;
mod selection;
pub mod series;
pub mod sessions;
pub mod stopped;
mod users;

use bellwether_management::operations::failure::Failure;
pub use caller::{Console, Interrupts, Meter, RestoreOptions, SettingRules};
pub use selection::Selection;
