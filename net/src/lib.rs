//! Name resolution and TCP connects for Bellwether's brokers, coordinator sessions and clients.
//!
//! *Invariants:* a look-up never counts against a connect timeout. A name that has resolved once
//! keeps its addresses until a later look-up succeeds.

mod connect;
mod resolver;
#[cfg(test)]
mod tests;

pub use resolver::{FRESH_WAIT, LOOKUP_WAIT, Resolver};

/// `address` with any `user:password@` part masked, for error messages.
#[must_use]
pub fn mask_credentials(address: &str) -> String {
    let Some((credentials, host)) = address.rsplit_once('@') else { return address.to_owned() };
    match credentials.split_once("://") {
        // With a colon, the supposed scheme is a user and the start of a password.
        Some((scheme, _)) if !scheme.contains(':') => format!("{scheme}://***@{host}"),
        _ => format!("***@{host}"),
    }
}
