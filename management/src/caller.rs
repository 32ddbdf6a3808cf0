//! The caller of a route: an authenticated user, and clients that act as that user.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use bellwether_client::{Client, VirtualHost};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::error::ApiError;
use crate::gateway::{Identity, Node, Peer, Tag};
use crate::pool::{IdleProducers, Pool};

/// An extractor for the user who made the request. The user has at least one tag.
#[derive(Clone)]
pub struct Caller {
    identity: Arc<Identity>,
    peer: Peer,
    pool: Arc<Pool>,
    left: CancellationToken,
}

impl Caller {
    pub(crate) fn new(identity: Identity, peer: Peer, pool: Arc<Pool>) -> Caller {
        Caller { identity: Arc::new(identity), peer, pool, left: CancellationToken::new() }
    }

    pub(crate) fn admits_guest(&self) -> bool {
        self.pool.gateway().admits_guest()
    }

    /// A guard to hold while the HTTP client waits for the response.
    pub(crate) fn waiting(&self) -> DropGuard {
        self.left.clone().drop_guard()
    }

    /// Whether the HTTP client has disconnected, so that nobody will read the response.
    pub(crate) fn has_left(&self) -> bool {
        self.left.is_cancelled()
    }

    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The broker that received the request.
    #[must_use]
    pub fn node(&self) -> Node {
        self.pool.gateway().node()
    }

    /// Checks that one of the user's tags includes `tag`.
    ///
    /// # Errors
    /// Status 401, as in RabbitMQ.
    pub fn require(&self, tag: Tag) -> Result<(), ApiError> {
        match self.identity.has(tag) {
            true => Ok(()),
            false => Err(ApiError::missing_tag(tag)),
        }
    }

    /// A client that acts as this user in `host`. Other requests share it, so do not close it.
    ///
    /// # Errors
    /// The user may not use the virtual host, or no broker can be reached.
    pub async fn client(&self, host: &VirtualHost) -> Result<Client, ApiError> {
        Ok(self.pool.client(&self.identity, host, self.peer).await?)
    }

    /// Like [`Caller::client`], for a request that visits each virtual host once.
    pub(crate) async fn passing_client(&self, host: &VirtualHost) -> Result<Client, ApiError> {
        Ok(self.pool.passing_client(&self.identity, host, self.peer).await?)
    }

    /// The unused producers of [`Caller::client`].
    pub(crate) fn idle_producers(&self, host: &VirtualHost) -> IdleProducers {
        self.pool.producers(&self.identity, host, self.peer)
    }

    /// A client for requests that concern no particular virtual host.
    ///
    /// # Errors
    /// The user may not use any virtual host, or no broker can be reached.
    pub async fn any_client(&self) -> Result<Client, ApiError> {
        match self.identity.permissions.first() {
            Some((host, _)) if !self.identity.has(Tag::Monitoring) => self.client(host).await,
            _ => self.client(&VirtualHost::new("/")?).await,
        }
    }
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Caller, ApiError> {
        parts.extensions.get().cloned().ok_or_else(|| ApiError::login_required("log in first"))
    }
}
