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

/// Splits a URI's login into the user and the password, without decoding them. Parsing and masking
/// both use this, so that no password can pass for a part of the user's name and be shown.
///
/// A login without a colon is split at an encoded one, as tools encode `user:password` as a whole,
/// and sometimes twice.
#[must_use]
pub fn split_login(login: &str) -> (&str, Option<&str>) {
    let at_encoded_colon = |(at, _): (usize, &str)| {
        let (code, password) = login[at + 1..].trim_start_matches("25").split_at_checked(2)?;
        code.eq_ignore_ascii_case("3A").then_some((&login[..at], password))
    };
    match login.split_once(':').or_else(|| login.match_indices('%').find_map(at_encoded_colon)) {
        Some((user, password)) => (user, Some(password)),
        None => (login, None),
    }
}
