//! Delegated logins. A broker that has checked an HTTP caller's password opens sessions for that
//! user, on itself and through the peer port on other brokers.
//!
//! *Invariant:* only a relay connection accepts a delegation, and only with the id of the user's
//! present credentials. Reaching the peer port is therefore not enough to act as a user.
//! An outside user's token or password is passed on, and the other broker verifies it again.

use std::net::IpAddr;

use bellwether_protocol::client::LoginStart;
use bellwether_protocol::names::UserName;
use serde::{Deserialize, Serialize};

use super::OutsideCredentials;

const MECHANISM: &str = "BELLWETHER-DELEGATED";

/// What one broker asserts to another about a caller.
#[derive(Clone, Serialize, Deserialize)]
pub struct Delegation {
    pub user: String,
    /// `None` for the guest of a development cluster.
    pub credentials_id: Option<[u8; 32]>,
    /// The caller's address, for the audit log.
    pub from: IpAddr,
    /// Whether password hashes may be sent to the caller.
    pub secured: bool,
    /// The credentials of an outside user. `credentials_id` is then one that matches no user, so
    /// that the delegation grants nothing without them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outside: Option<OutsideCredentials>,
}

impl Delegation {
    pub fn to_login(&self) -> LoginStart {
        let json = serde_json::to_string(self).expect("a delegation has no map keys");
        LoginStart { mechanism: MECHANISM.to_owned(), initial_response: json.into() }
    }

    pub fn from_login(login: &LoginStart) -> Option<(UserName, Delegation)> {
        if login.mechanism != MECHANISM {
            return None;
        }
        let delegation: Delegation = serde_json::from_slice(&login.initial_response.0).ok()?;
        Some((UserName::new(&delegation.user).ok()?, delegation))
    }
}
