//! Coordinator connection setup: selects ZooKeeper or the embedded coordinator, and configures
//! ZooKeeper authentication and TLS.

use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::Connector;
use bellwether_coordinator::embedded::EmbeddedConnector;
use bellwether_coordinator::zookeeper::{Digest, Login, ZooKeeperConfig, ZooKeeperConnector};

use super::ServeArgs;
use super::settings::ZooKeeperTlsArgs;
use crate::outcome::Failure;

/// Builds the connector for the configured ensemble, or for the embedded coordinator of `dev` and
/// `demo`.
pub fn connector(args: &ServeArgs) -> Result<Arc<dyn Connector>, Failure> {
    let timeout = Duration::from_millis(args.settings.timing.session_timeout_ms);
    if let Some(address) = &args.embedded_coordinator {
        return Ok(Arc::new(EmbeddedConnector::new(address.clone(), timeout)));
    }
    let Some(ensemble) = &args.settings.zookeeper else {
        return Err(Failure::usage(
            "no ZooKeeper ensemble: set --zookeeper h1:2181,h2:2181/chroot, BELLWETHER_ZOOKEEPER \
             or `zookeeper = …` in the config file; without ZooKeeper, run one broker with \
             --standalone, or try a cluster with `bellwether dev`",
        ));
    };
    let config = ZooKeeperConfig::new(ensemble, timeout)
        .map_err(|error| Failure::usage(format!("--zookeeper: {error}")))?;
    let tls = &args.settings.tls.zookeeper;
    let auth = Auth::read(
        args.settings.zookeeper_auth.as_deref(),
        args.settings.zookeeper_auth_scheme,
        tls,
    )?;
    if auth.is_none() && args.settings.forbids_login_bypass() && !config.is_on_this_machine() {
        return Err(Failure::usage(missing_auth_message(&config)));
    }
    // `open_ports` warns about an ensemble on other machines.
    if args.settings.is_coordinator_open() && config.is_on_this_machine() {
        tracing::warn!(
            "--zookeeper-auth open: clients must log in, but anyone who can reach {config} can \
             modify all metadata and create administrators"
        );
    }
    Ok(Arc::new(ZooKeeperConnector::new(with_auth_and_tls(config, auth, tls)?)))
}

/// Refuses the hidden flags of `dev` outside its clusters, because `guest` has full access.
pub fn check_development_flags(args: &ServeArgs) -> Result<(), Failure> {
    let is_local_cluster = args.embedded_coordinator.is_some()
        || args.settings.zookeeper.as_deref().is_some_and(crate::local::chroot::is_local);
    if (args.amqp_guest || args.report_clients) && !is_local_cluster {
        return Err(Failure::usage(
            "--amqp-guest and --report-clients are only for the brokers of `bellwether dev`; \
             create a user with `bellwether user add`",
        ));
    }
    Ok(())
}

/// The secret that encrypts the password verifiers in the broker's metadata copy.
pub fn metadata_secret(args: &ServeArgs) -> Option<String> {
    let settings = &args.settings;
    if settings.is_standalone() || args.embedded_coordinator.is_some() {
        return Some(bellwether_cluster::metadata::copy::PUBLIC_SECRET.to_owned());
    }
    let login = settings.zookeeper_auth.as_deref().filter(|auth| auth.contains(':'));
    let secret = settings.metadata_secret.as_deref().filter(|it| !it.is_empty()).or(login);
    if secret.is_none() && settings.zookeeper.is_some() && settings.is_login_required() {
        tracing::warn!(
            "neither metadata-secret nor a ZooKeeper password is set: if ZooKeeper loses its data, \
             `bellwether cluster rebuild` restores users without their passwords"
        );
    }
    secret.map(str::to_owned)
}

/// Returns a warning if the chroot seems to include servers. Only ZooKeeper can tell whether a
/// start would refuse it.
pub fn warn_if_ambiguous(ensemble: &str) -> Option<String> {
    let config = ZooKeeperConfig::new(ensemble, Duration::ZERO).ok()?;
    let chroot = config.chroot();
    let is_odd = chroot.contains(',') || (chroot.contains(':') && chroot.contains([' ', ';']));
    // With an `@`, the text may be part of a password.
    (is_odd && !chroot.contains('@')).then(|| {
        format!(
            "zookeeper: a broker refuses the chroot {chroot:?} unless it already holds a cluster; \
             separate the servers with commas, and give one chroot, at the end"
        )
    })
}

/// The error for requiring client logins while anyone could modify the user records in ZooKeeper.
fn missing_auth_message(ensemble: &ZooKeeperConfig) -> String {
    format!(
        "clients must log in, but users are stored in ZooKeeper without authentication, so \
         anyone who can reach {ensemble} could create administrators. Give all brokers the same \
         --zookeeper-auth user:password (preferably in BELLWETHER_ZOOKEEPER_AUTH), or \
         --zookeeper-auth certificate if all their ZooKeeper client certificates have the same \
         subject. Enabling this on an existing cluster requires stopping all brokers; until then, \
         or if nobody else can reach the ensemble, pass --zookeeper-auth open"
    )
}

/// How a user name and password are presented to ZooKeeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum AuthScheme {
    /// ZooKeeper's digest scheme, which needs no server configuration.
    Digest,
    /// SASL DIGEST-MD5.
    Sasl,
}

/// The parsed value of `--zookeeper-auth`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Auth {
    /// Authenticate, and restrict the znodes to the brokers' identity.
    Login(Login),
    /// Explicitly unauthenticated: anyone who can reach the ensemble can modify the znodes.
    Open,
}

impl Auth {
    /// Parses the setting. Returns `None` if it is not set.
    pub fn read(
        given: Option<&str>,
        scheme: AuthScheme,
        tls: &ZooKeeperTlsArgs,
    ) -> Result<Option<Auth>, Failure> {
        match given {
            None | Some(OPEN | "certificate") if scheme == AuthScheme::Sasl => Err(Failure::usage(
                "--zookeeper-auth-scheme sasl needs --zookeeper-auth user:password",
            )),
            None => Ok(None),
            Some(OPEN) => Ok(Some(Auth::Open)),
            Some("certificate") if tls.zookeeper_tls_cert.is_none() => Err(Failure::usage(
                "--zookeeper-auth certificate needs a ZooKeeper client certificate: also pass \
                 --zookeeper-tls-ca FILE, --zookeeper-tls-cert FILE and --zookeeper-tls-key FILE",
            )),
            Some("certificate") => Ok(Some(Auth::Login(Login::Certificate))),
            Some(auth) => match auth.split_once(':') {
                Some((user, password)) if !user.is_empty() && !password.is_empty() => {
                    let digest = Digest { user: user.to_owned(), password: password.to_owned() };
                    Ok(Some(Auth::Login(match scheme {
                        AuthScheme::Digest => Login::Digest(digest),
                        AuthScheme::Sasl => Login::Sasl(digest),
                    })))
                }
                // Do not echo the value, which may be a password.
                _ => Err(Failure::usage(
                    "--zookeeper-auth must be user:password, `certificate` or `open`",
                )),
            },
        }
    }
}

/// The `--zookeeper-auth` value that explicitly disables authentication.
pub const OPEN: &str = "open";

/// Adds the authentication and TLS settings to `config`.
pub fn with_auth_and_tls(
    config: ZooKeeperConfig,
    auth: Option<Auth>,
    tls: &ZooKeeperTlsArgs,
) -> Result<ZooKeeperConfig, Failure> {
    let config = match auth {
        Some(Auth::Login(login)) => config.with_login(login),
        Some(Auth::Open) | None => config,
    };
    Ok(match tls.open()? {
        Some(tls) => config.with_tls(tls),
        None => config,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(given: &str) -> Result<Option<Auth>, Failure> {
        Auth::read(Some(given), AuthScheme::Digest, &ZooKeeperTlsArgs::default())
    }

    #[test]
    fn credentials_that_are_not_user_and_password_are_refused_and_not_shown() {
        for wrong in ["hunter2", ":hunter2", "hunter2:"] {
            let Err(Failure::Usage(text)) = read(wrong) else { panic!("{wrong} was accepted") };
            assert!(!text.contains("hunter2"), "{text}");
        }
        let Ok(Some(Auth::Login(Login::Digest(digest)))) = read("u:p:q") else { panic!() };
        assert_eq!(digest.password, "p:q");
    }

    #[test]
    fn sasl_needs_a_user_and_a_password() {
        let read = |given| Auth::read(given, AuthScheme::Sasl, &ZooKeeperTlsArgs::default());
        assert!(matches!(read(Some("u:p")), Ok(Some(Auth::Login(Login::Sasl(_))))));
        assert!(read(None).is_err() && read(Some(OPEN)).is_err());
    }

    #[test]
    fn certificate_login_needs_a_certificate() {
        let Err(Failure::Usage(text)) = read("certificate") else {
            panic!("the login was accepted without a certificate")
        };
        assert!(text.contains("--zookeeper-tls-cert FILE"), "{text}");
        let tls = ZooKeeperTlsArgs {
            zookeeper_tls_cert: Some("broker.crt".into()),
            ..ZooKeeperTlsArgs::default()
        };
        let auth = Auth::read(Some("certificate"), AuthScheme::Digest, &tls).ok().flatten();
        assert_eq!(auth, Some(Auth::Login(Login::Certificate)));
    }
}
