//! The management HTTP API and the web UI.
//!
//! This crate is a client of the cluster. Each HTTP caller gets clients that are logged in as that
//! user, so the broker alone checks permissions, follows leaders and writes the audit log. A
//! [`Gateway`] supplies the logins and the clients, and [`Management`] serves the connections.
//!
//! *Invariant:* a route under `/api` runs only after `front` has authenticated the caller and read
//! the whole body within its limit.

mod api;
mod assets;
mod caller;
mod error;
mod front;
mod gateway;
pub mod operations;
mod pool;
mod server;

pub use assets::Assets;
pub use caller::Caller;
pub use error::ApiError;
pub use gateway::{
    AuthorizationCode, AuthorizationServer, Gateway, Identity, Listener, LoginError, Node,
    OutsideLogin, Peer, Roaming, SignIn, Tag,
};
pub use server::{Management, Options};
