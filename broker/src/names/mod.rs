//! Naming rules that several modules share.

pub mod ephemeral;
pub(crate) mod exclusive;
pub mod shell_quote;
