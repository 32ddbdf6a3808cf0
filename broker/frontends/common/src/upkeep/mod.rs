//! Connection upkeep: the work that every open connection needs, whatever its protocol.
//!
//! A connection owns one of each type and drives it from its loop. The types know nothing of frames
//! or channels. They report what they find, and the protocol picks the close code and the text.
//!
//! | Type | Job | When the connection calls it |
//! |---|---|---|
//! | [`SavedLogin`] | Reauthorizes after a change of the user | Before it handles input |
//! | [`Health`] | Finds a client that is silent or does not read | After each wait |
//! | [`FloodLimit`] | Pauses reading after a flood of cheap frames | For each such frame or read |
//! | [`OutputMemory`] | Charges the output and limits deliveries | Before each wait |
//! | [`Unwritten`] | Tracks the deliveries that are still in the output | For each delivery |

mod flood;
mod health;
mod output_memory;
mod saved_login;
mod unwritten;

pub use flood::FloodLimit;
pub use health::{Fault, Health, QUIET_AFTER, UNREAD_TIMEOUT};
pub use output_memory::OutputMemory;
pub use saved_login::{ReauthorizeError, Reauthorized, SavedLogin};
pub use unwritten::Unwritten;
