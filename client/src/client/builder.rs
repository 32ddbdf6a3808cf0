//! Client configuration: name, virtual host, deadline, heartbeat, TLS and login, and the client's
//! own limits.

use std::error::Error;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bellwether_net::{Resolver, mask_credentials};
use bellwether_protocol::names::{UserName, VirtualHost};
use bellwether_protocol::scram::Password;
use bellwether_tls::TlsError;
use futures::{FutureExt, TryFutureExt};

use super::Client;
use crate::config::Config;
use crate::dialer::{self, Dialer};
use crate::error::ConnectError;
use crate::login::{KeyCache, Login, PasswordLogin};
use crate::runtime::FOREVER;
use crate::tls::TlsOptions;
use crate::token::{Callback, TokenLogin};

/// Default of [`ClientBuilder::deadline`].
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// Default of [`ClientBuilder::heartbeat`]. The client abandons a frozen broker after two
/// intervals, which is less than the cluster takes to replace it.
const HEARTBEAT: Duration = Duration::from_millis(600);

/// Configures a [`Client`]. Created by [`Client::builder`].
///
/// ```no_run
/// # async fn example() -> Result<(), bellwether_client::ConnectError> {
/// use std::time::Duration;
/// let client = bellwether_client::Client::builder()
///     .name("billing")
///     .virtual_host("invoices")
///     .deadline(Duration::from_secs(10))
///     .connect(["broker-1:7400", "broker-2:7400"])
///     .await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct ClientBuilder {
    name: String,
    virtual_host: String,
    deadline: Duration,
    heartbeat: Duration,
    pub(crate) tls: Option<TlsOptions>,
    login: Option<LoginMethod>,
    sends_password: bool,
}

/// The configured login, not yet validated.
#[derive(Clone)]
enum LoginMethod {
    /// The clones of a builder derive the key once.
    Password {
        user: String,
        password: String,
        file: Option<PathBuf>,
        cache: KeyCache,
    },
    Certificate,
    Token(String),
    TokenFrom(Callback),
}

/// Omits the password.
impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder")
            .field("name", &self.name)
            .field("virtual_host", &self.virtual_host)
            .field("deadline", &self.deadline)
            .field("heartbeat", &self.heartbeat)
            .field("tls", &self.tls)
            .field("user", &self.login.as_ref().map(LoginMethod::display_name))
            .finish()
    }
}

impl LoginMethod {
    /// The user name for debug output, without the password.
    fn display_name(&self) -> &str {
        match self {
            LoginMethod::Password { user, .. } => user,
            LoginMethod::Certificate => "(from the certificate)",
            LoginMethod::Token(_) | LoginMethod::TokenFrom(_) => "(from the token)",
        }
    }
}

impl Default for ClientBuilder {
    fn default() -> Self {
        ClientBuilder {
            name: "bellwether-client".to_owned(),
            virtual_host: "/".to_owned(),
            deadline: DEADLINE,
            heartbeat: HEARTBEAT,
            tls: None,
            login: None,
            sends_password: false,
        }
    }
}

impl ClientBuilder {
    /// Sets the client name shown to operators. Default: `bellwether-client`.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Sets the virtual host in which queue and exchange names are resolved. Default: `/`.
    #[must_use]
    pub fn virtual_host(mut self, virtual_host: impl Into<String>) -> Self {
        self.virtual_host = virtual_host.into();
        self
    }

    /// Sets how long an operation may take, including connecting, before it fails with the outcome
    /// "not done" or "unknown". Default: 30 s.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline.min(FOREVER);
        self
    }

    /// Sets the heartbeat interval, clamped to between 50 ms and 1 hour. If a broker is silent for
    /// two intervals, the client disconnects and tries another. Default: 600 ms.
    #[must_use]
    pub fn heartbeat(mut self, heartbeat: Duration) -> Self {
        self.heartbeat = heartbeat.clamp(Duration::from_millis(50), Duration::from_hours(1));
        self
    }

    /// Enables TLS for broker connections. Default: plaintext.
    #[must_use]
    pub fn tls(mut self, tls: TlsOptions) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Authenticates with SCRAM-SHA-256. The password is never sent, and the broker must prove that
    /// it holds the user's credentials. Default: no login.
    #[must_use]
    pub fn login(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        let (user, password) = (user.into(), password.into());
        self.login =
            Some(LoginMethod::Password { user, password, file: None, cache: KeyCache::default() });
        self
    }

    /// Reads the password of the preceding [`ClientBuilder::login`] from the first line of `path`
    /// before each login, so that a running client follows a change of the password. If the file is
    /// missing, empty or a pipe, the client keeps the last password.
    #[must_use]
    pub fn reread_password(mut self, path: impl Into<PathBuf>) -> Self {
        if let Some(LoginMethod::Password { file, .. }) = &mut self.login {
            let path = path.into();
            // The program may change its working directory later.
            *file = Some(std::path::absolute(&path).unwrap_or(path));
        }
        self
    }

    /// Makes [`ClientBuilder::login`] send the password itself (SASL PLAIN) on connections that use
    /// TLS or loopback. A user of an LDAP directory always needs this, and one that was imported
    /// from RabbitMQ needs it for its first login. The broker then does not prove that it holds the
    /// user's credentials. Default: never.
    #[must_use]
    pub fn send_password(mut self) -> Self {
        self.sends_password = true;
        self
    }

    /// Authenticates as the user named in the client certificate set with
    /// [`TlsOptions::certificate`] (SASL EXTERNAL). No password is needed. Default: no login.
    #[must_use]
    pub fn login_by_certificate(mut self) -> Self {
        self.login = Some(LoginMethod::Certificate);
        self
    }

    /// Authenticates with an OAuth 2 access token, which is sent only over TLS or loopback. The
    /// client loses its access when the token expires; [`ClientBuilder::token_from`] renews it.
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.login = Some(LoginMethod::Token(token.into()));
        self
    }

    /// Like [`ClientBuilder::token`], with a callback that returns an access token. The client calls
    /// it before connecting, and again when half of the token's remaining time has passed. Open
    /// connections change to the new token, so consumers keep their messages. A later call that
    /// fails or exceeds the deadline is repeated after a second.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), bellwether_client::ConnectError> {
    /// let client = bellwether_client::Client::builder()
    ///     .token_from(|| async { std::fs::read_to_string("/run/secrets/token") })
    ///     .connect(["localhost:7400"])
    ///     .await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn token_from<F, E>(mut self, callback: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        let callback: Callback = Arc::new(move || callback().map_err(E::into).boxed());
        self.login = Some(LoginMethod::TokenFrom(callback));
        self
    }

    /// Connects to any of the bootstrap `brokers`, each given as `host:port`, and discovers the
    /// rest of the cluster from it.
    ///
    /// # Errors
    /// Returns [`ConnectError`] if the configuration is invalid or no connection can be
    /// established.
    pub async fn connect<A: AsRef<str>>(
        self,
        brokers: impl IntoIterator<Item = A>,
    ) -> Result<Client, ConnectError> {
        let addresses = brokers
            .into_iter()
            .map(|address| validate_address(address.as_ref()))
            .collect::<Result<Vec<String>, ConnectError>>()?;
        Client::start(self.into_config().await?, addresses).await
    }

    /// Connects through a custom dialer. This is not part of the supported API.
    #[doc(hidden)]
    pub async fn connect_through(self, dialer: Arc<dyn Dialer>) -> Result<Client, ConnectError> {
        let home = dialer::address_of(dialer.home()).address;
        Client::start(Config { dialer: Some(dialer), ..self.into_config().await? }, vec![home])
            .await
    }

    async fn into_config(self) -> Result<Config, ConnectError> {
        let login = match self.login {
            Some(LoginMethod::Password { user, password, file, cache }) => {
                let login = PasswordLogin::new(UserName::new(user)?, Password::new(&password)?)
                    .with_file(file)
                    .with_cache(cache);
                let login = if self.sends_password { login.with_plain(&password) } else { login };
                Some(Login::Password(login))
            }
            Some(LoginMethod::Certificate) => {
                if !self.tls.as_ref().is_some_and(TlsOptions::has_certificate) {
                    let text = "certificate login requires a client certificate and its key";
                    return Err(ConnectError::InvalidTls { message: text.to_owned() });
                }
                Some(Login::Certificate)
            }
            Some(LoginMethod::Token(token)) => Some(Login::Token(TokenLogin::fixed(&token))),
            Some(LoginMethod::TokenFrom(callback)) => {
                let login = TokenLogin::renewing(callback, self.deadline).await;
                Some(Login::Token(login.map_err(|message| ConnectError::NoToken { message })?))
            }
            None => None,
        };
        Ok(Config {
            dialer: None,
            received: Default::default(),
            monitor: Arc::default(),
            resolver: Resolver::default(),
            login,
            name: self.name,
            virtual_host: VirtualHost::new(self.virtual_host)?,
            deadline: self.deadline,
            heartbeat: self.heartbeat,
            tls: match self.tls {
                Some(tls) => Some(Arc::new(tls.open().map_err(invalid_tls)?)),
                None => None,
            },
        })
    }
}

fn invalid_tls(error: TlsError) -> ConnectError {
    ConnectError::InvalidTls { message: error.to_string() }
}

/// Returns the trimmed address if it has the form `host:port`.
fn validate_address(address: &str) -> Result<String, ConnectError> {
    let address = address.trim();
    match address.rsplit_once(':') {
        Some((host, port))
            if !host.is_empty() && !host.contains('@') && port.parse::<u16>().is_ok() =>
        {
            Ok(address.to_owned())
        }
        _ => {
            // A URL's parameters may hold a password too.
            let mut address = mask_credentials(address);
            address.truncate(address.find('?').unwrap_or(address.len()));
            Err(ConnectError::InvalidAddress { address })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_with_a_password_is_refused_without_showing_it() {
        for url in ["amqp://app:hunter2@broker:5672", "app:hunter2@broker"] {
            let error = validate_address(url).unwrap_err();
            assert!(!format!("{error} {error:?}").contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn an_address_without_a_port_is_refused_and_named_in_the_error() {
        assert_eq!(validate_address(" localhost:5701 "), Ok("localhost:5701".to_owned()));
        assert_eq!(validate_address("[::1]:5701"), Ok("[::1]:5701".to_owned()));
        for wrong in ["localhost", ":5701", "localhost:", "localhost:http", ""] {
            assert_eq!(
                validate_address(wrong),
                Err(ConnectError::InvalidAddress { address: wrong.to_owned() })
            );
        }
    }
}
