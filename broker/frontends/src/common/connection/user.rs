//! Applies changes of a connection's user. The connection ends only if its access was withdrawn.

use std::net::IpAddr;
use std::sync::Arc;
use std::task::{self, Poll};

use bellwether_cluster::auth::{Login, LoginProof, User};
use futures::FutureExt;
use futures::future::BoxFuture;

use super::{Connection, Ending, Event};

/// What it takes to check a connection's login again.
pub(in crate::common) struct SavedLogin {
    logins: Arc<Login>,
    address: Option<IpAddr>,
    /// The version of the users that the connection was last authorized against.
    users_version: u64,
    state: State,
}

enum State {
    /// With the future that resolves when an outside login changes or expires.
    Valid(LoginProof, Option<BoxFuture<'static, ()>>),
    /// The check is kept here, so that a cancelled wait does not restart a key derivation.
    Checking(BoxFuture<'static, Result<(Arc<User>, LoginProof), String>>),
    Ended,
}

impl State {
    fn valid(proof: LoginProof) -> State {
        let changed =
            matches!(proof, LoginProof::Outside(_)).then(|| proof.changed().fuse().boxed());
        State::Valid(proof, changed)
    }
}

impl SavedLogin {
    pub fn new(
        logins: Arc<Login>,
        proof: LoginProof,
        address: Option<IpAddr>,
        users_version: u64,
    ) -> SavedLogin {
        SavedLogin { logins, address, users_version, state: State::valid(proof) }
    }

    pub(super) fn poll_changed(&mut self, task: &mut task::Context<'_>) -> Poll<()> {
        match &mut self.state {
            State::Valid(_, Some(changed)) => changed.poll_unpin(task),
            State::Valid(_, None) | State::Checking(_) | State::Ended => Poll::Pending,
        }
    }
}

impl Connection {
    /// Whether [`Connection::apply_user_changes`] must run before anything is served.
    pub(super) fn has_user_changes(&self) -> bool {
        self.client.service.catalog.users_version() != self.saved.users_version
            || !matches!(&self.saved.state, State::Valid(proof, _) if !proof.has_changed())
    }

    /// Waits only if the user has new SCRAM keys, for one key derivation. Cancel-safe.
    pub(super) async fn apply_user_changes(&mut self) -> Result<Event, Ending> {
        if matches!(self.saved.state, State::Valid(..)) {
            self.begin_check()?;
        }
        let checked = match &mut self.saved.state {
            State::Valid(..) => return Ok(Event::Progress),
            State::Checking(check) => check.await,
            State::Ended => Err("the login has ended".to_owned()),
        };
        self.saved.state = State::Ended;
        let (user, proof) = checked.map_err(Ending::NotAuthorized)?;
        if !user.may_open_vhost(&self.client.host) {
            return Err(Ending::NotAuthorized("the user lost access to the vhost".to_owned()));
        }
        self.saved.state = State::valid(proof);
        if self.access.user().is_some_and(|before| Arc::ptr_eq(&user, before)) {
            return Ok(Event::Progress);
        }
        self.access.replace(user);
        self.client.rights = Arc::clone(self.access.rights());
        self.publishing.last_route = None;
        Ok(Event::RightsChanged)
    }

    fn begin_check(&mut self) -> Result<(), Ending> {
        let (catalog, host, saved) =
            (&self.client.service.catalog, &self.client.host, &mut self.saved);
        let since = std::mem::replace(&mut saved.users_version, catalog.users_version());
        if catalog.was_deleted_since(host, since) {
            return Err(Ending::NotAuthorized(format!("vhost '{host}' is deleted")));
        }
        let Some(before) = self.access.user().cloned() else { return Ok(()) };
        let users = catalog.users().map_err(|error| Ending::Unavailable(error.message))?;
        let (logins, address) = (Arc::clone(&saved.logins), saved.address);
        if let State::Valid(mut proof, _) = std::mem::replace(&mut saved.state, State::Ended) {
            saved.state = State::Checking(Box::pin(async move {
                let user = logins.revalidate(&users, (&*before, &mut proof), address).await?;
                Ok((user, proof))
            }));
        }
        Ok(())
    }
}
