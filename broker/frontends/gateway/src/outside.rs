//! HTTP callers who logged in through an identity provider, and the web UI's sign-in. Tokens stay
//! in the brokers' memory: the browser gets only a session cookie.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_cluster::auth::{Delegation, Outside, PasswordError, User};
use bellwether_identity::{self as identity, OAuth, Permission, SignIn};
use bellwether_protocol::client::{LoginStart, Permissions, tag};
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::VirtualHost;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tracing::debug;
use zeroize::Zeroizing;

use super::{Duplex, Gateway, HttpPeer, LoginError};

/// The pause after the issuer was unavailable for a refresh.
const REFRESH_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A request waits for a refresh only if its token expires within this time.
const REQUEST_TIME: Duration = Duration::from_secs(20);

const NEEDS_PEER_TLS: &str = "tokens and directory passwords need TLS between the brokers: set it \
                              up, or start the broker with --http-plaintext-login";

/// The login of one request, or of one session of the web UI.
pub struct OutsideCaller {
    user: Mutex<Arc<User>>,
    /// Locked during a refresh, because an issuer may accept each refresh token only once.
    refresh: Arc<tokio::sync::Mutex<Option<Refresh>>>,
}

struct Refresh {
    token: Zeroizing<String>,
    due: Instant,
}

impl OutsideCaller {
    /// `None` unless an identity provider has verified the login.
    #[must_use]
    pub fn of(user: &Arc<User>) -> Option<Arc<OutsideCaller>> {
        user.outside_login().map(|_| OutsideCaller::new(Arc::clone(user), None))
    }

    /// The latest version of the user.
    #[must_use]
    pub fn user(&self) -> Arc<User> {
        Arc::clone(&self.lock())
    }

    fn new(user: Arc<User>, refresh_token: Option<String>) -> Arc<OutsideCaller> {
        let refresh = refresh_token.map(|token| Refresh::new(token, &user));
        Arc::new(OutsideCaller { user: Mutex::new(user), refresh: Arc::new(refresh.into()) })
    }

    fn lock(&self) -> MutexGuard<'_, Arc<User>> {
        self.user.lock()
    }
}

impl Refresh {
    fn new(token: String, user: &User) -> Refresh {
        let wait = (time_left(user) / 2).min(Duration::from_hours(1));
        Refresh { token: Zeroizing::new(token), due: Instant::now() + wait }
    }
}

impl Gateway {
    /// A user's permissions, sorted by virtual host. The grants of an outside user are applied to
    /// the virtual hosts that exist.
    #[must_use]
    pub fn permissions(&self, user: &User) -> Vec<(VirtualHost, Permissions)> {
        let Some(outside) = user.outside() else { return user.summary().permissions };
        // A login service has no patterns. It decides each request when that is made.
        let pattern = |permission, host: &VirtualHost| match user.service() {
            Some(_) => ".*".to_owned(),
            None => outside.identity.grants.pattern(permission, host.as_str()),
        };
        let in_host = |host: &VirtualHost| {
            let [configure, write, read] =
                [Permission::Configure, Permission::Write, Permission::Read]
                    .map(|permission| pattern(permission, host));
            (host.clone(), Permissions { configure, write, read })
        };
        let hosts = self.catalog.virtual_host_names();
        hosts.iter().filter(|host| user.is_member_of(host)).map(in_host).collect()
    }

    /// Asks a login service about every virtual host, because listings span them.
    pub(crate) async fn ask_for_vhosts(
        &self,
        user: &User,
        peer: HttpPeer,
    ) -> Result<(), LoginError> {
        if user.service().is_none() || !user.has_any_tag(&tag::HTTP) {
            return Ok(());
        }
        for host in self.catalog.virtual_host_names() {
            let asked = user.ask_for_vhost(&host, Some(peer.login_address())).await;
            asked.map_err(|error| LoginError::Unavailable(error.message))?;
        }
        Ok(())
    }

    /// Whether the web UI may sign in through the OAuth issuer.
    #[must_use]
    pub fn has_sign_in(&self) -> bool {
        self.issuer().is_ok()
    }

    /// Where the web UI sends its user to sign in.
    ///
    /// # Errors
    /// The sign-in is not configured, or the issuer is unavailable.
    pub async fn sign_in(&self) -> Result<SignIn, LoginError> {
        self.issuer()?.sign_in().await.map_err(|error| self.issuer_error(error))
    }

    /// Exchanges an authorization code for a token, and verifies that like any other.
    ///
    /// # Errors
    /// The code or the token is refused, or the issuer is unavailable.
    pub async fn redeem(
        &self,
        (code, verifier, redirect_uri): (&str, &str, &str),
        peer: HttpPeer,
    ) -> Result<Arc<OutsideCaller>, LoginError> {
        let tokens = self.issuer()?.exchange_code(code, verifier, redirect_uri).await;
        let tokens = tokens.map_err(|error| self.issuer_error(error))?;
        if !identity::is_token(&tokens.access_token) {
            let why = "the issuer's access token is no JWT; ui-scopes or \
                       ui-authorization-parameters must name this broker's API";
            return Err(LoginError::Refused(why.to_owned()));
        }
        let users = self.users()?;
        let address = Some(peer.login_address());
        let user = self.login.authenticate(&users, address, "", &tokens.access_token).await?;
        Ok(OutsideCaller::new(user, tokens.refresh_token))
    }

    /// Brings [`OutsideCaller::user`] up to date.
    ///
    /// # Errors
    /// The login has expired or was withdrawn, or its provider has been unavailable for too long.
    pub async fn resume_outside(
        &self,
        caller: &Arc<OutsideCaller>,
        peer: HttpPeer,
    ) -> Result<(), LoginError> {
        self.start_refresh(caller);
        if time_left(&caller.user()) < REQUEST_TIME {
            let may_refresh = caller.refresh.lock().await.is_some();
            if may_refresh && time_left(&caller.user()).is_zero() {
                let why = "the token has expired, and its issuer is unavailable; try again later";
                return Err(LoginError::Unavailable(why.to_owned()));
            }
        }
        self.recheck(caller, peer).await
    }

    /// Like [`Gateway::dial`]. The other broker gets the token or password, so the link must be
    /// safe from eavesdropping, unless the operator allows `plaintext_login`.
    ///
    /// # Errors
    /// The login has ended, or the broker cannot be reached safely.
    pub async fn dial_outside(
        &self,
        broker: BrokerId,
        caller: &OutsideCaller,
        peer: HttpPeer,
        plaintext_login: bool,
    ) -> io::Result<(Box<dyn Duplex>, LoginStart)> {
        self.recheck(caller, peer).await.map_err(io::Error::other)?;
        let user = caller.user();
        // A delegation without an id is the guest's.
        let (stream, delegation) = self.open(broker, user.principal(), Some([0; 32]), peer).await?;
        if !(delegation.secured || plaintext_login || self.is_on_loopback(broker)) {
            return Err(io::Error::other(NEEDS_PEER_TLS));
        }
        let outside = user.outside_login().map(|outside| outside.credentials.clone());
        Ok((stream, Delegation { outside, ..delegation }.to_login()))
    }

    /// The name and the token or password of `caller`, for a broker that has asked on this one's
    /// peer port. That port must be as safe as [`Gateway::dial_outside`] demands.
    ///
    /// # Errors
    /// The peer port is not safe from eavesdropping.
    pub fn share_outside(
        &self,
        caller: &OutsideCaller,
        plaintext_login: bool,
    ) -> Result<(String, String), LoginError> {
        let own_record = self.catalog.members().remove(&self.broker()).flatten();
        let has_tls = own_record.is_some_and(|record| record.peer_tls);
        if !(has_tls || plaintext_login || self.is_on_loopback(self.broker())) {
            return Err(LoginError::Unavailable(NEEDS_PEER_TLS.to_owned()));
        }
        let user = caller.user();
        let credentials = &user.outside_login().ok_or(PasswordError::Refused)?.credentials;
        Ok((credentials.name.clone(), credentials.secret.clone()))
    }

    fn is_on_loopback(&self, broker: BrokerId) -> bool {
        let live = self.catalog.live_brokers();
        let record = live.iter().find(|record| record.incarnation.broker == broker);
        let address = record.and_then(|record| record.peer_address.parse::<SocketAddr>().ok());
        address.is_some_and(|address| address.ip().is_loopback())
    }

    async fn recheck(&self, caller: &OutsideCaller, peer: HttpPeer) -> Result<(), LoginError> {
        let before = caller.user();
        let user = match self.login.outside.recheck(&before).await {
            Ok(user) => user,
            Err(PasswordError::ProviderDown(_)) if !time_left(&before).is_zero() => {
                Arc::clone(&before)
            }
            Err(error) => return Err(error.into()),
        };
        let applied = self.users()?.apply_to_outside_login(&user, Some(peer.login_address()));
        let user = applied.map_err(LoginError::Refused)?;
        // A refresh may have replaced an unchanged user meanwhile.
        if !Arc::ptr_eq(&user, &before) {
            *caller.lock() = user;
        }
        Ok(())
    }

    /// Runs in a task of its own, so that a cancelled request does not lose the new refresh token.
    fn start_refresh(&self, caller: &Arc<OutsideCaller>) {
        let Ok(mut slot) = Arc::clone(&caller.refresh).try_lock_owned() else { return };
        let is_expired = time_left(&caller.user()).is_zero();
        let is_due = |refresh: &mut Refresh| is_expired || refresh.due <= Instant::now();
        let Some(mut refresh) = slot.take_if(is_due) else { return };
        let gateway = self.clone();
        let caller = Arc::clone(caller);
        tokio::spawn(async move {
            *slot = match gateway.refresh(&caller, &mut refresh).await {
                Ok(()) => Some(Refresh::new(refresh.token.to_string(), &caller.user())),
                Err(LoginError::Refused(reason)) => {
                    debug!(reason, "a session's token was not refreshed");
                    None
                }
                Err(LoginError::Throttled | LoginError::Unavailable(_)) => {
                    Some(Refresh { due: Instant::now() + REFRESH_RETRY_INTERVAL, ..refresh })
                }
            };
        });
    }

    async fn refresh(
        &self,
        caller: &OutsideCaller,
        refresh: &mut Refresh,
    ) -> Result<(), LoginError> {
        let tokens = self.issuer()?.refresh(&refresh.token).await;
        let tokens = tokens.map_err(|error| self.issuer_error(error))?;
        if let Some(next) = tokens.refresh_token {
            refresh.token = Zeroizing::new(next);
        }
        let before = caller.user();
        let users = self.users()?;
        let user = self.login.renew(&users, None, &before, &tokens.access_token).await?;
        *caller.lock() = user;
        Ok(())
    }

    fn issuer(&self) -> Result<&OAuth, LoginError> {
        let missing = || LoginError::Refused("signing in needs ui-client-id in [oauth]".to_owned());
        self.login.outside.providers.oauth().filter(|oauth| oauth.has_sign_in()).ok_or_else(missing)
    }

    fn issuer_error(&self, error: identity::LoginError) -> LoginError {
        match error {
            identity::LoginError::Refused(why) | identity::LoginError::WrongCredentials(why) => {
                self.metrics.logins_failed.increment();
                LoginError::Refused(why)
            }
            identity::LoginError::Unavailable { .. } => {
                self.metrics.identity_provider_failures.increment();
                LoginError::Unavailable(error.to_string())
            }
        }
    }
}

fn time_left(user: &User) -> Duration {
    user.outside_login().map_or(Duration::ZERO, Outside::time_left)
}
