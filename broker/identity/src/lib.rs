//! Identity providers: logins of users that the cluster does not store, through OAuth 2, LDAP or an
//! HTTP login service.
//!
//! *Invariants:* every call to a provider has a time limit. Permission checks call none but the
//! login service. No error or log line holds a token or a password. A name is never interpreted as
//! a pattern or filter.

#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
mod glob;
mod grants;
mod http;
mod ldap;
mod network;
mod oauth;
mod outage;
mod provider;
mod providers;
mod service;
mod settings;
#[cfg(test)]
mod tests;

pub use grants::{Grants, Permission};
pub use ldap::{LOOK_UPS_MAX, Ldap};
pub use oauth::{OAuth, SignIn, TOKEN_BYTES_MAX, Tokens, contains_token, is_token};
pub use provider::{
    Explanation, Identity, LOGIN_WAIT_MAX, LoginContext, LoginError, Provider, ProviderKind,
};
pub use providers::Providers;
pub use service::{BLOCKED_THREADS_MAX, Lane, LoginService, Questions, ServiceUser, Wait};
pub use settings::{InvalidSettings, Settings};
