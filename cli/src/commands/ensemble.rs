//! Direct access to ZooKeeper, for the `cluster` commands that run while no broker serves clients.

use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::{ConnectError, Connector as _, Coordinator};
use bellwether_coordinator::zookeeper::{ZooKeeperConfig, ZooKeeperConnector};
use clap::Args;

use super::ClientArgs;
use crate::outcome::Failure;
use crate::secrets::Secret;
use crate::serve::coordination::{Auth, AuthScheme, with_auth_and_tls};
use crate::serve::settings::ZooKeeperTlsArgs;

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// How to reach ZooKeeper.
#[derive(Args, Debug)]
pub struct EnsembleArgs {
    /// ZooKeeper ensemble and chroot, the same as the brokers use: h1:2181,h2:2181/chroot
    #[arg(long, value_name = "ENSEMBLE", env = "BELLWETHER_ZOOKEEPER")]
    zookeeper: String,
    /// ZooKeeper credentials, the same as the brokers use (prefer the environment variable)
    #[arg(long, value_name = "AUTH", env = "BELLWETHER_ZOOKEEPER_AUTH", hide_env_values = true)]
    zookeeper_auth: Option<Secret>,
    /// How to log in with the user:password of --zookeeper-auth
    #[arg(
        long,
        value_name = "SCHEME",
        env = "BELLWETHER_ZOOKEEPER_AUTH_SCHEME",
        default_value = "digest"
    )]
    zookeeper_auth_scheme: AuthScheme,
    #[command(flatten)]
    zookeeper_tls: ZooKeeperTlsArgs,
}

impl EnsembleArgs {
    /// Opens a session with the existing chroot of `--zookeeper`.
    pub async fn connect(&self, client: &ClientArgs) -> Result<Arc<dyn Coordinator>, Failure> {
        self.connect_to("--zookeeper", &self.zookeeper, client).await
    }

    /// Opens a session with the `ensemble` that `flag` names, with the same login and TLS settings.
    pub async fn connect_to(
        &self,
        flag: &str,
        ensemble: &str,
        client: &ClientArgs,
    ) -> Result<Arc<dyn Coordinator>, Failure> {
        let config = ZooKeeperConfig::new(ensemble, SESSION_TIMEOUT)
            .map_err(|error| Failure::usage(format!("{flag}: {error}")))?;
        let tls = &self.zookeeper_tls;
        let auth = Auth::read(self.zookeeper_auth.as_deref(), self.zookeeper_auth_scheme, tls)?;
        let config = with_auth_and_tls(config, auth, tls)?.with_existing_chroot();
        let silent =
            format!("the ZooKeeper ensemble {config} did not respond within {}", client.timeout);
        let connector = ZooKeeperConnector::new(config);
        let connected = tokio::time::timeout(client.timeout.0, connector.connect()).await;
        connected.map_err(|_| Failure::NotDone(silent))?.map_err(|error| match error {
            ConnectError::NoChroot(_) => {
                Failure::NotDone(format!("{error}: check {flag}, and start the brokers first"))
            }
            error => Failure::not_done(error),
        })
    }
}

/// Closes the session. A failure is harmless, because the session then expires.
pub async fn close(session: &dyn Coordinator) {
    if let Err(error) = session.close().await {
        tracing::debug!(%error, "failed to close the session");
    }
}
