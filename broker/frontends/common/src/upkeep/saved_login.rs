//! Reauthorization: checks an open connection's login again after its user has changed. The
//! connection ends only if its access was withdrawn.

use std::net::IpAddr;
use std::sync::Arc;
use std::task::{self, Poll};

use bellwether_cluster::auth::{Login, LoginProof, User};
use bellwether_protocol::error::ErrorBody;
use futures::FutureExt;
use futures::future::{BoxFuture, Either};

use crate::topology::Client;

/// What it takes to check a connection's login again.
pub struct SavedLogin {
    logins: Arc<Login>,
    address: Option<IpAddr>,
    /// The version of the users that the connection was last authorized against.
    users_version: u64,
    state: State,
}

/// The result of a reauthorization after which the connection stays open.
#[derive(Debug, PartialEq, Eq)]
pub enum Reauthorized {
    SameRights,
    /// The caller must drop its cached routes, so that the login service is asked again.
    ExpiredAnswers,
    /// The caller must drop its cached routes, and check its consumers against the new rights.
    NewRights,
}

/// Why a reauthorization ends the connection.
pub enum ReauthorizeError {
    /// The user, its password, its token or its virtual host is gone. The text says which.
    Withdrawn(String),
    /// The users could not be read.
    Unavailable(ErrorBody),
}

enum State {
    Valid {
        proof: LoginProof,
        /// For an outside login, resolves when the login changes or expires.
        changed: Option<BoxFuture<'static, ()>>,
    },
    /// The check is kept here, so that a cancelled wait does not restart a key derivation.
    Checking(BoxFuture<'static, Result<(Arc<User>, LoginProof), String>>),
    Ended,
}

impl SavedLogin {
    /// A `users_version` that no catalog has, which forces a reauthorization.
    pub const UNKNOWN_USERS_VERSION: u64 = u64::MAX;

    /// `users_version` must have been read before the login, so that a change during the login is
    /// noticed.
    pub fn new(
        logins: Arc<Login>,
        proof: LoginProof,
        address: Option<IpAddr>,
        users_version: u64,
    ) -> SavedLogin {
        SavedLogin { logins, address, users_version, state: State::valid(proof) }
    }

    /// Whether [`SavedLogin::reauthorize`] must run before anything is served.
    pub fn needs_check(&self, client: &Client) -> bool {
        if client.service.catalog.users_version() != self.users_version {
            return true;
        }
        match &self.state {
            State::Valid { proof, .. } => proof.has_changed(),
            State::Checking(_) | State::Ended => true,
        }
    }

    /// Resolves when an outside login changes or expires. The future borrows nothing.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + use<> {
        match &self.state {
            State::Valid { proof, .. } => Either::Left(proof.changed()),
            State::Checking(_) | State::Ended => Either::Right(std::future::pending::<()>()),
        }
    }

    /// Like [`SavedLogin::changed`], for a loop that polls. It is ready once for each change.
    pub fn poll_changed(&mut self, task: &mut task::Context<'_>) -> Poll<()> {
        match &mut self.state {
            State::Valid { changed: Some(changed), .. } => changed.poll_unpin(task),
            State::Valid { changed: None, .. } | State::Checking(_) | State::Ended => Poll::Pending,
        }
    }

    /// The size limit for a frame that may hold a new token, given the limit for other frames.
    pub fn token_frame_bytes_max(&self, usual: usize) -> usize {
        self.logins.frame_bytes_max(usual)
    }

    /// Replaces the token or password of an outside login. The new rights take effect at the next
    /// [`SavedLogin::reauthorize`].
    pub async fn renew(&mut self, client: &Client, secret: &str) -> Result<(), ErrorBody> {
        // A client that sends many secrets at once must not hold the thread.
        tokio::task::yield_now().await;
        let Some(before) = client.admission.user() else { return Ok(()) };
        let users = client.service.catalog.users()?;
        let user = self.logins.renew(&users, self.address, before, secret).await?;
        self.state = State::valid(self.logins.proof(&user, secret));
        Ok(())
    }

    /// Checks the login against the current users, and updates the rights in `client`.
    /// Waits only if the user has new SCRAM keys, for one key derivation. Cancel-safe.
    pub async fn reauthorize(
        &mut self,
        client: &mut Client,
    ) -> Result<Reauthorized, ReauthorizeError> {
        if matches!(self.state, State::Valid { .. }) {
            self.begin_check(client)?;
        }
        let checked = match &mut self.state {
            // A connection with full access has no user to check.
            State::Valid { .. } => return Ok(Reauthorized::SameRights),
            State::Checking(check) => check.await,
            State::Ended => Err("the login has ended".to_owned()),
        };
        self.state = State::Ended;
        let (user, proof) = checked.map_err(ReauthorizeError::Withdrawn)?;
        if !user.may_open_vhost(&client.host) {
            let text = "the user lost access to the vhost";
            return Err(ReauthorizeError::Withdrawn(text.to_owned()));
        }
        self.state = State::valid(proof);
        if user.service().is_some() {
            client.admission.replace_user(user);
            return Ok(Reauthorized::ExpiredAnswers);
        }
        if client.admission.user().is_some_and(|before| Arc::ptr_eq(&user, before)) {
            return Ok(Reauthorized::SameRights);
        }
        client.admission.replace_user(user);
        Ok(Reauthorized::NewRights)
    }

    /// Checks the virtual host, and starts the check of the user if there is one.
    fn begin_check(&mut self, client: &Client) -> Result<(), ReauthorizeError> {
        let catalog = &client.service.catalog;
        let host = &client.host;
        let checked_version = self.users_version;
        self.users_version = catalog.users_version();
        if catalog.was_deleted_since(host, checked_version) {
            return Err(ReauthorizeError::Withdrawn(format!("vhost '{host}' is deleted")));
        }
        let Some(before) = client.admission.user().cloned() else { return Ok(()) };
        let users = catalog.users().map_err(ReauthorizeError::Unavailable)?;
        let logins = Arc::clone(&self.logins);
        let address = self.address;
        if let State::Valid { mut proof, .. } = std::mem::replace(&mut self.state, State::Ended) {
            self.state = State::Checking(Box::pin(async move {
                let user = logins.revalidate(&users, (&*before, &mut proof), address).await?;
                Ok((user, proof))
            }));
        }
        Ok(())
    }
}

impl State {
    fn valid(proof: LoginProof) -> State {
        let is_outside = matches!(proof, LoginProof::Outside(_));
        let changed = is_outside.then(|| proof.changed().fuse().boxed());
        State::Valid { proof, changed }
    }
}
